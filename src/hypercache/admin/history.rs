//! `/cluster/history`: the cluster's totals in the last ten minutes, with which the dashboard's charts begin.
//!
//! Each member keeps its own [`Timeline`], so nodes exchange nothing until somebody looks. Periods are placed by their
//! age, which needs no common clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::key_count;
use super::rankings::elements;
use crate::node::traffic::{Period, Traffic};
use crate::node::usage::CountedKeys;

const INTERVAL_SECONDS: u64 = 10;

/// How many intervals are kept.
const INTERVALS: u64 = 60;

/// A node at one moment.
pub struct Reading {
    pub traffic: Traffic,
    pub memory_bytes: u64,
    pub replicas: CountedKeys,
}

/// The time between two readings. Nodes exchange this as JSON, so fields can be added.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Interval {
    /// When it ended.
    seconds_ago: f64,
    period: Period,
    /// See [`Counts::filled`](crate::telemetry::histogram::Counts::filled).
    latencies: Vec<(u64, u64)>,
    memory_bytes: u64,
    replicas: CountedKeys,
}

/// This node's readings, the oldest first. There is always one.
pub struct Timeline(VecDeque<Reading>);

impl Timeline {
    pub fn new(traffic: Traffic) -> Self {
        Self(VecDeque::from([Reading {
            traffic,
            memory_bytes: 0,
            replicas: CountedKeys::default(),
        }]))
    }

    pub fn is_due(&self, now: Instant) -> bool {
        let interval = Duration::from_secs(INTERVAL_SECONDS);
        self.0
            .back()
            .is_none_or(|it| now >= it.traffic.at + interval)
    }

    /// Returns the traffic with which the last minute begins, until the next reading is due.
    pub fn add(&mut self, reading: Reading) -> &Traffic {
        if self.0.len() as u64 > INTERVALS {
            self.0.pop_front();
        }
        self.0.push_back(reading);
        let in_minute = (60 / INTERVAL_SECONDS) as usize;
        &self.0[self.0.len().saturating_sub(in_minute)].traffic
    }

    /// This node's part of the history, up to a reading of `now`.
    pub fn report(&self, now: &Reading) -> Value {
        let ends = self.0.iter().skip(1).chain([now]);
        let intervals = self.0.iter().zip(ends).map(|(start, end)| Interval {
            seconds_ago: (now.traffic.at - end.traffic.at).as_secs_f64(),
            period: end.traffic.since(&start.traffic),
            latencies: end
                .traffic
                .latencies
                .since(&start.traffic.latencies)
                .filled(),
            memory_bytes: end.memory_bytes,
            replicas: end.replicas,
        });
        json!({"intervals": Vec::from_iter(intervals)})
    }
}

/// Takes the reports of all members.
pub fn of(cluster: &Value) -> Value {
    let members = elements(&cluster["members"]);
    let read = |member: &Value| Vec::<Interval>::deserialize(&member["report"]["intervals"]).ok();
    let timelines = Vec::from_iter(members.clone().filter_map(read));
    let ages = (0..INTERVALS)
        .rev()
        .map(|it| it * INTERVAL_SECONDS + INTERVAL_SECONDS / 2);
    let points = ages.filter_map(|seconds_ago| {
        let covers = |it: &&Interval| {
            (it.seconds_ago..it.seconds_ago + it.period.seconds).contains(&(seconds_ago as f64))
        };
        let intervals = Vec::from_iter(timelines.iter().filter_map(|it| it.iter().find(covers)));
        (!intervals.is_empty()).then(|| point(seconds_ago, &intervals))
    });
    let silent = members.filter(|it| it["report"].is_null());
    json!({
        "node": cluster["node"],
        "points": Vec::from_iter(points),
        "not_reporting": Vec::from_iter(silent.map(|it| &it["id"])),
    })
}

fn point(seconds_ago: u64, intervals: &[&Interval]) -> Value {
    let rate = |read: fn(&Period) -> u64| {
        let rates = intervals
            .iter()
            .map(|it| read(&it.period) as f64 / it.period.seconds);
        rates.sum::<f64>()
    };
    let reads = rate(|it| it.gets);
    json!({
        "seconds_ago": seconds_ago,
        "members": intervals.len(),
        "requests_per_second": rate(|it| it.requests),
        "hit_ratio": (reads > 0.0).then(|| rate(|it| it.hits) / reads),
        "latency_p99_ns": p99(intervals),
        "keys": key_count::without_replicas(intervals.iter().map(|it| it.replicas)),
        "memory_bytes": intervals.iter().map(|it| it.memory_bytes).sum::<u64>(),
        "evictions_per_second": rate(|it| it.evicted),
        "errors_per_second": rate(|it| it.errors),
    })
}

/// The upper bound of its bucket, as the dashboard shows it for the present.
fn p99(intervals: &[&Interval]) -> Option<u64> {
    let mut buckets = Vec::from_iter(intervals.iter().flat_map(|it| &it.latencies));
    buckets.sort_unstable();
    let requests: u64 = buckets.iter().map(|(_, count)| count).sum();
    let mut left = requests - requests / 100;
    let last = buckets.into_iter().find(|(_, count)| {
        left = left.saturating_sub(*count);
        left == 0
    });
    last.map(|&(bound, _)| bound)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that gets 100 reads a second, of which half miss from its 1,000th second on.
    fn reading(start: &Traffic, second: u64) -> Reading {
        let traffic = Traffic {
            at: start.at + Duration::from_secs(second),
            requests: 100 * second,
            gets: 100 * second,
            hits: 50 * (second + second.min(1000)),
            ..start.clone()
        };
        let (keys, partitions) = (7, 4096);
        Reading {
            traffic,
            memory_bytes: second,
            replicas: CountedKeys {
                keys,
                partitions,
                is_estimate: false,
            },
        }
    }

    fn member(uptime: u64) -> Value {
        let start = Traffic::none();
        let mut timeline = Timeline::new(start.clone());
        for second in (10..=uptime).step_by(10) {
            timeline.add(reading(&start, second));
        }
        json!({"report": timeline.report(&reading(&start, uptime))})
    }

    #[test]
    fn the_members_add_up_over_the_last_ten_minutes() {
        let history = of(&json!({"members": [member(1203), member(30), {"id": "old"}]}));
        assert_eq!(history["not_reporting"], json!(["old"]));
        let points = history["points"].as_array().unwrap();
        let fields = ["seconds_ago", "requests_per_second", "hit_ratio", "keys"];
        let shown = |at: usize| json!(fields.map(|field| &points[at][field]));
        assert_eq!(points.len(), 60);
        assert_eq!(shown(0), json!([595, 100.0, 1.0, 7]));
        assert_eq!(shown(50), json!([95, 100.0, 0.5, 7]));
        assert_eq!(shown(59), json!([5, 200.0, 0.75, 7]));
    }

    #[test]
    fn the_last_minute_never_reaches_further_back() {
        let start = Traffic::none();
        let mut timeline = Timeline::new(start.clone());
        for second in (10..2000).step_by(10) {
            let begins = timeline.add(reading(&start, second)).at - start.at;
            assert_eq!(begins.as_secs(), second.saturating_sub(50));
        }
    }

    #[test]
    fn the_p99_is_that_of_all_members_together() {
        let interval = |latencies: &[(u64, u64)]| Interval {
            latencies: latencies.to_vec(),
            ..Interval::default()
        };
        let (quick, slow) = (interval(&[(128, 980)]), interval(&[(512, 10), (4096, 10)]));
        assert_eq!(p99(&[&slow, &quick]), Some(512));
        assert_eq!(p99(&[&interval(&[])]), None);
    }
}
