//! How the memory limit for items follows a container that is resized while it runs.
//!
//! The main thread reads the cgroup's limit and publishes the result. Each core then resizes its
//! shard in short steps.

use std::time::{Duration, Instant};

use super::limits::Memory;
use super::report;
use super::resident::ResidentWatcher;
use crate::node::LocalNode;
use crate::runtime;
use crate::settings::MemoryLimit;
use crate::telemetry::snapshot::MemoryLimits;

/// How often the limit of the process is read.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The kernel rounds a cgroup's limit down to a page, of at most this size.
const ROUNDING_BYTES: u64 = 64 << 10;

/// The limit for items once the limit of the process has changed from `first` to `now`.
fn items_limit(setting: MemoryLimit, first: u64, now: u64) -> u64 {
    let at_first = setting.bytes_of(first);
    match setting {
        _ if now == first => at_first,
        MemoryLimit::Share { of: None, .. } => setting.bytes_of(now),
        // The chart passes the container's limit this way, and the variable never changes.
        MemoryLimit::Share {
            percent,
            of: Some(of),
        } if of.0.abs_diff(first) < ROUNDING_BYTES => {
            MemoryLimit::Share { percent, of: None }.bytes_of(now)
        }
        // A fixed limit never grows. It gives way only where the process would be killed otherwise:
        // beyond both the default share and the share that it had at first.
        _ => {
            let same_share = u128::from(at_first) * u128::from(now) / u128::from(first.max(1));
            let same_share = u64::try_from(same_share).unwrap_or(u64::MAX);
            at_first.min(same_share.max(MemoryLimit::AUTO.bytes_of(now)))
        }
    }
}

/// Notices changes of the limit of the process.
pub(super) struct LimitWatcher {
    /// The limit at startup; 0 if there was none.
    first: u64,
    /// The last reading.
    read: u64,
    read_at: Instant,
    /// The limit for items while memory is under no pressure.
    items: u64,
    resident: ResidentWatcher,
}

impl LimitWatcher {
    pub(super) fn new(limits: &MemoryLimits) -> Self {
        let first = limits.process.get();
        Self {
            first,
            read: first,
            read_at: Instant::now(),
            items: limits.items.get(),
            resident: ResidentWatcher::new(),
        }
    }

    /// How long until the next [`LimitWatcher::follow`].
    pub(super) fn interval(&self) -> Duration {
        self.resident.interval().unwrap_or(LOOK_INTERVAL)
    }

    pub(super) fn follow(&mut self, node: &LocalNode) {
        if self.read_at.elapsed() >= LOOK_INTERVAL {
            self.read_at = Instant::now();
            self.follow_container(node);
        }
        let memory = Memory {
            process: Some(node.memory.process.get()).filter(|&bytes| bytes > 0),
            items: self.items,
        };
        self.resident.look(node, memory);
    }

    fn follow_container(&mut self, node: &LocalNode) {
        let reading = runtime::memory_limit_bytes();
        let current = node.memory.process.get();
        let Some(process) = reading.filter(|&read| self.is_change(current, read)) else {
            return;
        };
        let items = items_limit(node.settings.memory_limit, self.first, process);
        let memory = Memory {
            process: Some(process),
            items,
        };
        memory.publish(&node.memory);
        self.items = items;
        tracing::info!(
            process_bytes = process,
            items_bytes = items,
            "the memory available to this node has changed"
        );
        report::warn_of_too_little_memory(&node.settings, items, process);
    }

    /// A lower limit counts at once. A higher one must be read twice, because a cgroup file that
    /// could not be opened looks like no limit.
    fn is_change(&mut self, current: u64, read: u64) -> bool {
        let before = std::mem::replace(&mut self.read, read);
        read < current || read > current && read == before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The limits for items in MiB, when 1000 MiB become 500 and 2000.
    fn after_resizes(setting: &str) -> [u64; 2] {
        let setting = MemoryLimit::parse(setting).unwrap();
        [500, 2000].map(|now| items_limit(setting, 1000 * MIB, now * MIB) / MIB)
    }

    #[test]
    fn a_share_of_the_container_follows_it_both_ways() {
        assert_eq!(after_resizes("auto"), [350, 1400]);
        assert_eq!(after_resizes("50%"), [250, 1000]);
        assert_eq!(after_resizes("50% of 1048576000"), [250, 1000]);
    }

    #[test]
    fn a_fixed_limit_never_grows_and_shrinks_only_to_fit() {
        assert_eq!(after_resizes("100MiB"), [100, 100]);
        assert_eq!(after_resizes("600MiB"), [350, 600]);
        assert_eq!(after_resizes("900MiB"), [450, 900]);
        assert_eq!(after_resizes("50% of 400MiB"), [200, 200]);
    }

    #[test]
    fn one_high_reading_does_not_raise_the_limit() {
        let limits = MemoryLimits::default();
        limits.process.set(5);
        let mut watcher = LimitWatcher::new(&limits);
        let changes = [9, 5, 9, 9, 4].map(|read| watcher.is_change(5, read));
        assert_eq!(changes, [false, false, false, true, true]);
    }
}
