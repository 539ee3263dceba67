//! What is going wrong on this node, or has gone wrong lately. The cluster's verdict rests on it.
//!
//! The control thread keeps the [`History`] of the counters, and leaves the result in atomics, because a
//! data core answers a peer's request for it and must not wait.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::LocalNode;
use super::lost::Losses;
use crate::cluster::View;
use crate::runtime;
use crate::telemetry::cluster::{ClusterCounts, SharedCounts};
use crate::telemetry::counters::{CoreCounters, note_used_bytes};
use crate::telemetry::hung_cores::Watchdog;
use crate::telemetry::refusals::Refusal;

const READING_INTERVAL: Duration = Duration::from_secs(1);

/// Failures are remembered for this long.
const LAST_MINUTE: Duration = Duration::from_secs(60);

/// What has happened in this time is still going on.
const JUST_NOW: Duration = Duration::from_secs(10);

/// Scaling, and a new list of members on its way to a pod, take less than this.
const SIZE_DIFFERS_HEARTBEATS: u32 = 180;

macro_rules! symptoms {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Nodes exchange this as JSON, so fields can be added.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(default)]
        pub struct Symptoms {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Debug, Default)]
        pub struct SharedSymptoms {
            $($name: AtomicU64,)*
        }

        impl SharedSymptoms {
            fn publish(&self, symptoms: Symptoms) {
                $(self.$name.store(symptoms.$name, Ordering::Relaxed);)*
            }

            pub fn read(&self) -> Symptoms {
                Symptoms { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

symptoms! {
    /// This and the next four count the last minute.
    quorum_failures,
    hints_dropped,
    bootstrap_timeouts,
    versions_refused,
    collection_writes_refused,
    /// This and the next two count the last ten seconds.
    requests_now,
    quorum_failures_now,
    peer_failures_now,
    /// The hints that wait, if there are more than a minute ago.
    hints_queued,
    /// The partitions that it has yet to copy.
    partitions_missing,
    /// Shares of their limits; 0 without a limit.
    buffers_percent,
    resident_percent,
    /// The [size that founders assume](crate::settings::Settings::founding_size), if the cluster has long had another.
    outdated_founding_size,
}

/// The counters at one moment.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    requests: u64,
    quorum_failures: u64,
    hints_dropped: u64,
    hints_kept: u64,
    bootstrap_timeouts: u64,
    versions_refused: u64,
    refusals: [u64; Refusal::ALL.len()],
    peer_failures: u64,
    partitions_missing: u64,
}

impl Reading {
    fn of(node: &LocalNode) -> Self {
        let cores = Vec::from_iter(node.cluster_counts.iter().map(SharedCounts::read));
        let sum = |read: fn(&ClusterCounts) -> u64| cores.iter().map(read).sum();
        Self {
            requests: node.counters.iter().map(|it| it.requests.get()).sum(),
            quorum_failures: sum(|it| it.coordinator.failed_requests()),
            hints_dropped: sum(|it| it.hints.dropped + it.hints.global_dropped),
            hints_kept: sum(|it| it.hints_kept),
            bootstrap_timeouts: sum(|it| it.sync.bootstrap_timeouts),
            versions_refused: sum(|it| it.coordinator.versions_refused),
            refusals: Refusal::ALL.map(Refusal::count),
            peer_failures: sum(|it| it.coordinator.peer_failures),
            partitions_missing: sum(|it| it.partitions_missing),
        }
    }
}

/// See [`Watchdog::watch`].
fn progress(core: &CoreCounters) -> Option<u64> {
    let ticks = core.ticks.get();
    (ticks > 0).then(|| ticks + core.received_bytes.get() + core.sent_bytes.get())
}

#[derive(Debug, Default)]
pub struct History {
    /// Those of the last minute and the one before them, the oldest first.
    readings: VecDeque<(Instant, Reading)>,
    watchdog: Watchdog,
    losses: Losses,
    view_version: u64,
    size_differs_since: Option<Instant>,
}

impl History {
    /// Publishes the node's symptoms, if a reading is due.
    pub fn update(&mut self, node: &LocalNode, view: &View, now: Instant) {
        let is_due = (self.readings.back()).is_none_or(|&(at, _)| now >= at + READING_INTERVAL);
        // A removed member must not lack its name for a moment.
        if std::mem::replace(&mut self.view_version, view.version()) != view.version() || is_due {
            let lost = self.losses.follow(view, &node.settings, now);
            *node.lost_members() = lost;
        }
        if !is_due {
            return;
        }
        let cores = node.counters.iter().map(|it| progress(it));
        self.watchdog.watch(&Vec::from_iter(cores));
        note_used_bytes(node.counters.iter().map(|it| it.bytes.get()).sum());
        let percent =
            |used: u64, limit: u64| used.saturating_mul(100).checked_div(limit).unwrap_or(0);
        let buffered = node.counters.iter().map(|it| it.buffered_bytes.get()).sum();
        let resident_percent = match node.memory.process.get() {
            0 => 0,
            limit => percent(runtime::cpu_and_memory_usage().resident_bytes, limit),
        };
        node.symptoms.publish(Symptoms {
            buffers_percent: percent(buffered, node.buffers.limit() as u64),
            resident_percent,
            outdated_founding_size: self.outdated_founding_size(node, view, now).unwrap_or(0),
            ..self.add(Reading::of(node), now)
        });
    }

    fn outdated_founding_size(
        &mut self,
        node: &LocalNode,
        view: &View,
        now: Instant,
    ) -> Option<u64> {
        let since = self.size_differs_since.take().unwrap_or(now);
        let size = view.members().iter().filter(|it| !it.draining).count();
        let is_settled = view.joined() && !view.is_rebalancing();
        let assumed = node
            .settings
            .founding_size()
            .filter(|&it| is_settled && it != size)?;
        self.size_differs_since = Some(since);
        (now - since >= node.settings.heartbeat * SIZE_DIFFERS_HEARTBEATS).then_some(assumed as u64)
    }

    fn add(&mut self, reading: Reading, now: Instant) -> Symptoms {
        self.readings.push_back((now, reading));
        while (self.readings.get(1)).is_some_and(|&(at, _)| at + LAST_MINUTE <= now) {
            self.readings.pop_front();
        }
        let before = |period: Duration| {
            let found = self.readings.iter().rfind(|&&(at, _)| at + period <= now);
            found.map(|it| it.1).unwrap_or_default()
        };
        let growth = |period, read: fn(&Reading) -> u64| {
            read(&reading).saturating_sub(read(&before(period)))
        };
        let refused =
            |it: Refusal| reading.refusals[it as usize] - before(LAST_MINUTE).refusals[it as usize];
        for refusal in Refusal::ALL {
            refusal.set_last_minute(refused(refusal));
        }
        let hints_grow = growth(LAST_MINUTE, |it| it.hints_kept) > 0;
        Symptoms {
            quorum_failures: growth(LAST_MINUTE, |it| it.quorum_failures),
            hints_dropped: growth(LAST_MINUTE, |it| it.hints_dropped),
            bootstrap_timeouts: growth(LAST_MINUTE, |it| it.bootstrap_timeouts),
            versions_refused: growth(LAST_MINUTE, |it| it.versions_refused),
            collection_writes_refused: refused(Refusal::CollectionLimit),
            requests_now: growth(JUST_NOW, |it| it.requests),
            quorum_failures_now: growth(JUST_NOW, |it| it.quorum_failures),
            peer_failures_now: growth(JUST_NOW, |it| it.peer_failures),
            hints_queued: if hints_grow { reading.hints_kept } else { 0 },
            partitions_missing: reading.partitions_missing,
            ..Symptoms::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_current_for_ten_seconds_and_remembered_for_a_minute() {
        let (start, mut history) = (Instant::now(), History::default());
        for second in 0..200 {
            let reading = Reading {
                quorum_failures: if second < 5 { 0 } else { 11 },
                ..Reading::default()
            };
            let symptoms = history.add(reading, start + Duration::from_secs(second));
            let during = |seconds: std::ops::Range<u64>| 11 * u64::from(seconds.contains(&second));
            assert_eq!(symptoms.quorum_failures_now, during(5..15), "{second}");
            assert_eq!(symptoms.quorum_failures, during(5..65), "{second}");
            assert!(history.readings.len() <= 61);
        }
    }
}
