//! The automatic budgets beside the items. They share what the items leave of the container's memory.

use super::{ByteSize, MemoryLimit};

const MIB: u64 = 1 << 20;

/// What a node takes beside its budgets: code, stacks, tables and the allocator's caches.
pub const PROCESS_BYTES: u64 = 32 * MIB;

pub(super) const BUFFERS_MAX: u64 = 256 * MIB;
const HINTS_MIN: u64 = 4 * MIB;
const HINTS_MAX: u64 = 128 * MIB;

/// What `auto` stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AutoBudgets {
    pub(super) buffers: ByteSize,
    pub(super) hints: ByteSize,
}

impl AutoBudgets {
    /// `process` is the memory of the container or the machine, if it is known.
    pub(super) fn of(items: MemoryLimit, process: Option<u64>) -> Self {
        let declared = match items {
            MemoryLimit::Share { of, .. } => of.map(|of| of.0),
            MemoryLimit::Bytes(_) => None,
        };
        let container = process.into_iter().chain(declared).min();
        let container = container.unwrap_or(u64::MAX);
        // A fixed limit that leaves less than any share does is a mistake, which gets a warning.
        let rest = (container.saturating_sub(items.bytes_of(container))).max(container / 10);
        let spare = rest.saturating_sub(PROCESS_BYTES);
        // The last quarter is for the outboxes, the frames of peers and scripts.
        let part = |share: u64| spare / share / MIB * MIB;
        Self {
            buffers: ByteSize(part(2).min(BUFFERS_MAX)),
            hints: ByteSize(part(4).clamp(HINTS_MIN, HINTS_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Buffers and hints in MiB.
    fn budgets(items: &str, process_mib: Option<u64>) -> [u64; 2] {
        let items = MemoryLimit::parse(items).unwrap();
        let it = AutoBudgets::of(items, process_mib.map(|mib| mib * MIB));
        [it.buffers.0 / MIB, it.hints.0 / MIB]
    }

    #[test]
    fn budgets_follow_the_container() {
        assert_eq!(budgets("auto", Some(256)), [22, 11]);
        assert_eq!(budgets("auto", Some(512)), [60, 30]);
        assert_eq!(budgets("auto", Some(2048)), [256, 128]);
        assert_eq!(budgets("auto", None), [256, 128]);
    }

    #[test]
    fn budgets_take_what_items_leave() {
        assert_eq!(budgets("90%", Some(2048)), [86, 43]);
        assert_eq!(budgets("100MiB", Some(512)), [190, 95]);
        assert_eq!(budgets("64GiB", Some(8192)), [256, 128]);
    }

    #[test]
    fn a_declared_container_counts_without_a_cgroup() {
        assert_eq!(budgets("70% of 512Mi", Some(65_536)), [60, 30]);
    }
}
