//! The automatic budgets beside the items, which share what the items leave of the container's memory, and the
//! size limits that fit into them.

use super::{ByteSize, MemoryLimit};

const MIB: u64 = 1 << 20;

/// What a node takes beside its budgets: code, stacks, tables and the allocator's caches.
pub const PROCESS_BYTES: u64 = 32 * MIB;

pub(super) const BUFFERS_MAX: u64 = 256 * MIB;
const HINTS_MIN: u64 = 4 * MIB;
const HINTS_MAX: u64 = 128 * MIB;

/// How many of the largest bodies must fit into the buffer limit: a batch request takes three
/// times its body, and a part of the limit is for small requests only.
pub(super) const BUFFERED_BODIES_MIN: u64 = 4;

/// The largest string, collection and request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SizeLimits {
    pub(super) value: ByteSize,
    pub(super) collection: ByteSize,
    pub(super) body: ByteSize,
}

impl SizeLimits {
    /// A request that names all members takes up to twice the collection's size. The largest collections are
    /// beyond that, but a restore still sends each in one body.
    const RAISED: [Self; 5] = [
        Self::in_mib(32, 256, 256),
        Self::in_mib(16, 128, 128),
        Self::in_mib(8, 32, 64),
        Self::in_mib(4, 16, 32),
        Self::in_mib(4, 8, 16),
    ];
    pub(super) const LEAST: Self = Self::in_mib(4, 4, 4);

    const fn in_mib(value: u64, collection: u64, body: u64) -> Self {
        Self {
            value: ByteSize(value * MIB),
            collection: ByteSize(collection * MIB),
            body: ByteSize(body * MIB),
        }
    }

    /// The largest limits whose requests fit into so many bytes of buffers.
    pub(super) fn within(buffers: u64) -> Self {
        let fits = |it: &Self| BUFFERED_BODIES_MIN * it.body.0 <= buffers;
        Self::RAISED.into_iter().find(fits).unwrap_or(Self::LEAST)
    }
}

/// What `auto` stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AutoBudgets {
    pub(super) buffers: ByteSize,
    pub(super) hints: ByteSize,
    /// How far the buffers may grow for the [`SizeLimits`], without taking memory from the items.
    pub(super) room_for_bodies: u64,
}

impl AutoBudgets {
    /// `process` is the memory of the container or the machine, if it is known.
    pub(super) fn of(items: MemoryLimit, process: Option<u64>) -> Self {
        let declared = match items {
            MemoryLimit::Share { of, .. } => of.map(|of| of.0),
            MemoryLimit::Bytes(_) => None,
        };
        let known = process.into_iter().chain(declared).min();
        let container = known.unwrap_or(u64::MAX);
        // A fixed limit that leaves less than any share does is a mistake, which gets a warning.
        let rest = (container.saturating_sub(items.bytes_of(container))).max(container / 10);
        let spare = rest.saturating_sub(PROCESS_BYTES);
        // The last quarter is for the outboxes, the frames of peers and scripts.
        let part = |share: u64| spare / share / MIB * MIB;
        Self {
            buffers: ByteSize(part(2).min(BUFFERS_MAX)),
            hints: ByteSize(part(4).clamp(HINTS_MIN, HINTS_MAX)),
            // A collection must fit into one core, so a node with little memory for items keeps small limits.
            room_for_bodies: known.map_or(0, |it| part(2).min(items.bytes_of(it) / 4)),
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
