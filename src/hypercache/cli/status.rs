//! `hypercache status`: a verdict on the cluster, and a row for each member.

use std::thread;
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::access::Access;
use super::arguments::Management;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output::{self, printable};
use super::server::Server;
use crate::admin::key_count;
use crate::admin::status::{Member, Status};
use crate::admin::verdict::{Health, Verdict};
use crate::admin::wording::describe;
use crate::node::figures::Figures;
use crate::node::traffic::Period;

/// Between the two readings that give the rate of requests.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const MAJORITY_CURE: &str =
    "start the lost nodes again or, if they have stopped for good, use POST /cluster/recover";

const WINDOWS: &str = "REQ/S covers the last second; HIT RATIO, P50 and P99 the last minute; \
    EVICTED, FOR COPIES and RETRANS the time since the node's start.";

const HEADINGS: [&str; 14] = [
    "NODE",
    "ZONE",
    "VERSION",
    "STATE",
    "MEMORY",
    "ITEMS",
    "REQ/S",
    "HIT RATIO",
    "P50",
    "P99",
    "EVICTED",
    "FOR COPIES",
    "RTT",
    "RETRANS",
];

pub fn run(options: &Management, json: bool) -> Result<Answer, Failure> {
    let access = Access::of(&options.connection)?;
    let server = local::server(options.url(), Listener::Management, &access)?;
    let before = ask(&server)?;
    thread::sleep(SAMPLE_INTERVAL);
    let status = ask(&server)?;
    let verdict = Verdict::of(&status);
    let word = word(verdict.health);
    let problems = explain(&status, &verdict, |health| health != Health::Healthy);
    let mut notes = explain(&status, &verdict, |health| health == Health::Healthy);
    notes.extend(members_behind(&status));
    notes.extend(status.majority_lost.then(|| MAJORITY_CURE.to_owned()));
    let rates = status.members.iter().map(|member| rate(&before, member));
    let members: Vec<(&Member, Option<f64>)> = status.members.iter().zip(rates).collect();
    let keys = Keys::of(&status);
    let printed = if json {
        output::json(&json!({
            "verdict": word,
            "problems": problems,
            "notes": notes,
            "refusals": status.refusals,
            "node": status.node,
            "replication": status.replication,
            "keys": keys.count,
            "evicted_keys": keys.evicted,
            "expired_keys": keys.expired,
            "members": Vec::from_iter(members.iter().map(|it| member_json(&status, it))),
        }))
    } else {
        let summary = Vec::from_iter(problems.is_empty().then(|| summary(&status)));
        let reason = printable([summary, problems, notes].concat().join("; ").as_bytes());
        let rows = [HEADINGS.map(str::to_owned)]
            .into_iter()
            .chain(members.iter().map(|it| row(&status, it)));
        output::line(&format!(
            "{word}: {reason}\n\n{}\n\n{}{}",
            output::table(&Vec::from_iter(rows)),
            keys.line().unwrap_or_default(),
            windows(&status)
        ))
    };
    match printed {
        // `status | head -1` must not pass for healthy.
        Ok(()) | Err(Failure::OutputClosed) => Ok(Answer::of(verdict.health == Health::Healthy)),
        Err(failure) => Err(failure),
    }
}

/// The totals of the cluster, without replicas.
struct Keys {
    count: Option<u64>,
    is_estimate: bool,
    evicted: u64,
    expired: u64,
}

impl Keys {
    fn of(status: &Status) -> Self {
        let figures = status.members.iter().flat_map(|it| &it.figures);
        let counted = figures.clone().filter_map(|it| it.keys);
        Self {
            count: key_count::without_replicas(counted.clone()),
            is_estimate: key_count::is_estimate(counted),
            evicted: figures.clone().filter_map(|it| it.evicted_keys).sum(),
            expired: figures.filter_map(|it| it.expired_keys).sum(),
        }
    }

    fn line(&self) -> Option<String> {
        Some(format!(
            "Keys without replicas: {}{} stored; {} evicted and {} expired since the nodes' starts.\n",
            if self.is_estimate { "about " } else { "" },
            HumanCount(self.count?),
            HumanCount(self.evicted),
            HumanCount(self.expired)
        ))
    }
}

fn ask(server: &Server) -> Result<Status, Failure> {
    match server.get("/cluster/status")? {
        response if response.status == 404 => Err(server.wrong_listener("management", 8081)),
        response => response.json(),
    }
}

fn word(health: Health) -> &'static str {
    match health {
        Health::Healthy => "healthy",
        Health::Rebalancing | Health::Draining | Health::Degraded => "degraded",
        Health::Joining | Health::Critical => "unavailable",
    }
}

fn explain(status: &Status, verdict: &Verdict<'_>, is_meant: fn(Health) -> bool) -> Vec<String> {
    let mut reasons = Vec::from_iter(verdict.reasons.iter().filter(|it| is_meant(it.health)));

    // The critical reasons come first and mostly have one origin, so one of them is enough.
    reasons
        .dedup_by(|next, last| next.health == Health::Critical && last.health == Health::Critical);
    reasons
        .iter()
        .map(|it| describe(status, it.cause))
        .collect()
}

/// A member that is behind serves all requests, so that is only a note.
fn members_behind(status: &Status) -> impl Iterator<Item = String> {
    let is_behind = |member: &&Member| status.network_to(member).is_some_and(|it| it.left_behind);
    let behind = status
        .members
        .iter()
        .filter(|it| it.figures.is_some())
        .filter(is_behind);
    behind.map(|member| format!("{} is behind, and forwards its reads", member.id))
}

fn summary(status: &Status) -> String {
    match status.members.len() {
        1 => "1 node, so each key has 1 replica".to_owned(),
        nodes => format!(
            "{nodes} nodes, {} replicas of each key",
            status.replication.min(nodes)
        ),
    }
}

/// Requests per second since the first reading. `None` if the member has restarted meanwhile.
fn rate(before: &Status, member: &Member) -> Option<f64> {
    let then = before.members.iter().find(|other| other.id == member.id)?;
    let (then, now) = (then.figures.as_ref()?, member.figures.as_ref()?);
    let elapsed_ms = now.at_ms.checked_sub(then.at_ms).filter(|&ms| ms > 0)?;
    Some(now.requests.checked_sub(then.requests)? as f64 * 1000.0 / elapsed_ms as f64)
}

fn windows(status: &Status) -> String {
    let lacks_window = |it: &&Member| {
        it.figures
            .as_ref()
            .is_some_and(|it| it.last_minute.is_none())
    };
    let ids = Vec::from_iter(status.members.iter().filter(lacks_window).map(|it| &*it.id));
    match ids.is_empty() {
        true => WINDOWS.to_owned(),
        false => format!(
            "{WINDOWS}\nOn {}, HIT RATIO, P50 and P99 also cover the time since the start.",
            printable(ids.join(", ").as_bytes())
        ),
    }
}

/// The last minute, or else all that the member tells.
fn recent(figures: &Figures) -> Period {
    figures.last_minute.clone().unwrap_or(Period {
        gets: figures.gets,
        hits: figures.hits,
        latency_p50_ns: figures.latency_p50_ns,
        latency_p99_ns: figures.latency_p99_ns,
        ..Period::default()
    })
}

fn hit_ratio(figures: &Figures) -> Option<f64> {
    let Period { gets, hits, .. } = recent(figures);
    (gets > 0).then(|| hits as f64 / gets as f64)
}

fn member_json(status: &Status, &(member, rate): &(&Member, Option<f64>)) -> Value {
    let (figures, network) = (member.figures.as_ref(), status.network_to(member));
    json!({
        "id": member.id,
        "zone": Some(&member.zone).filter(|zone| !zone.is_empty()),
        "version": figures.map(|figures| &figures.version),
        "state": member.condition(),
        "memory_bytes": figures.map(|figures| figures.memory_bytes),
        "memory_limit_bytes": figures.map(|figures| figures.memory_limit_bytes),
        "items": figures.map(|figures| figures.items),
        "evicted": figures.and_then(|figures| figures.evicted),
        "evicted_for_copies": figures.and_then(|figures| figures.evicted_for_copies),
        "requests": figures.map(|figures| figures.requests),
        "requests_per_second": rate,
        "window_seconds": figures.and_then(|figures| Some(figures.last_minute.as_ref()?.seconds)),
        "hit_ratio": figures.and_then(hit_ratio),
        "latency_p50_ns": figures.and_then(|figures| recent(figures).latency_p50_ns),
        "latency_p99_ns": figures.and_then(|figures| recent(figures).latency_p99_ns),
        "round_trip_us": network.and_then(|network| network.round_trip_us),
        "retransmissions": network.map(|network| network.retransmissions),
        "behind": network.map(|network| network.left_behind),
        "peers": figures.map(|figures| &figures.peers),
    })
}

fn row(status: &Status, &(member, rate): &(&Member, Option<f64>)) -> [String; HEADINGS.len()] {
    let (figures, network) = (member.figures.as_ref(), status.network_to(member));
    let memory = |figures: &Figures| {
        format!(
            "{} / {}",
            HumanBytes(figures.memory_bytes),
            HumanBytes(figures.memory_limit_bytes)
        )
    };
    let latency = |nanos| format!("{:.1?}", Duration::from_nanos(nanos));
    let count = |read: fn(&Figures) -> Option<u64>| Some(HumanCount(read(figures?)?).to_string());
    let cells = [
        Some(member.id.clone()),
        Some(member.zone.clone()).filter(|zone| !zone.is_empty()),
        figures.map(|figures| figures.version.clone()),
        Some(member.condition().to_owned()),
        figures.map(memory),
        figures.map(|figures| HumanCount(figures.items).to_string()),
        rate.map(|rate| HumanCount(rate.round() as u64).to_string()),
        figures
            .and_then(hit_ratio)
            .map(|ratio| format!("{:.1}%", 100.0 * ratio)),
        figures
            .and_then(|figures| recent(figures).latency_p50_ns)
            .map(latency),
        figures
            .and_then(|figures| recent(figures).latency_p99_ns)
            .map(latency),
        count(|figures| figures.evicted),
        count(|figures| figures.evicted_for_copies),
        network
            .and_then(|network| network.round_trip_us)
            .map(|micros| latency(1_000 * micros)),
        network.map(|network| HumanCount(network.retransmissions).to_string()),
    ];
    cells.map(|cell| cell.map_or_else(|| "-".to_owned(), |text| printable(text.as_bytes())))
}
