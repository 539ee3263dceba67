//! Keeps the resident memory near what the budgets count, and within the container.
//!
//! Budgets bound what can grow within milliseconds. This covers the rest, from the main thread:
//!
//! * **Holes.** Malloc keeps freed memory that lies between blocks in use, such as that of evicted
//!   collections. Items cannot reuse it, so it is returned to the system.
//! * **Pressure.** Connections, the tag log and outboxes rarely take much, so no memory is set aside
//!   for their worst case. When they do, items give way, which costs less than a killed node.

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::memory::Memory;
use crate::node::LocalNode;
use crate::runtime;

/// Malloc is trimmed when uncounted memory has grown by 1/N of the limit for items.
const HOLES_SHARE: u64 = 32;
const HOLES_BYTES_MIN: u64 = 2 << 20;

/// A trim locks each core's heap in turn. So the next one waits this many times its CPU time.
const TRIM_PAUSE_FACTOR: u32 = 100;

/// Items never fall below 1/N of their limit: what has taken the memory may not give it back.
const ITEMS_SHARE_MIN: u64 = 8;

/// What the kernel charges the container for an idle socket.
const SOCKET_BYTES: u64 = 4 << 10;

/// The memory of the process, in bytes.
#[derive(Clone, Copy)]
struct Usage {
    /// Resident, with sockets, but without requests in flight and files, which the kernel can drop.
    lasting: u64,
    items: u64,
}

impl Usage {
    fn of(node: &LocalNode) -> Option<Self> {
        let anonymous = runtime::anonymous_bytes()?;
        let sockets = node.connections.load(Ordering::Relaxed) as u64 * SOCKET_BYTES;
        let items = node.counters.iter();
        Some(Self {
            lasting: (anonymous + sockets).saturating_sub(node.buffers.taken() as u64),
            items: items.map(|it| it.bytes.get() + it.copy_bytes.get()).sum(),
        })
    }

    fn uncounted(self) -> u64 {
        self.lasting.saturating_sub(self.items)
    }
}

/// See the [module](self).
pub(super) struct ResidentWatcher {
    /// The least uncounted memory since the last trim; 0 before the first.
    uncounted_min: u64,
    /// Whether the last look has found holes. One look may be wrong: the cores' counts are a tick old.
    has_holes: bool,
    next_trim: Instant,
    is_large: bool,
}

impl ResidentWatcher {
    pub(super) fn new() -> Self {
        Self {
            uncounted_min: 0,
            has_holes: false,
            next_trim: Instant::now(),
            is_large: false,
        }
    }

    /// Whether the next look should come soon.
    pub(super) fn is_alert(&self) -> bool {
        self.is_large || self.has_holes
    }

    /// `memory` has the limit that items get without pressure.
    pub(super) fn look(&mut self, node: &LocalNode, memory: Memory) {
        let Some(usage) = Usage::of(node) else {
            return;
        };
        self.is_large = usage.lasting > memory.items.min(memory.process.unwrap_or(u64::MAX)) / 2;
        self.trim_holes(node, usage, memory.items);
        let current = node.memory.items.get();
        let limit = limit_under_pressure(memory, current, usage);
        node.memory.items.set(limit);
        if limit < current && current == memory.items {
            tracing::warn!(
                resident_bytes = usage.lasting,
                process_bytes = memory.process,
                "memory is nearly used up: the limit for items is lowered until there is room again"
            );
        }
    }

    fn trim_holes(&mut self, node: &LocalNode, usage: Usage, items_limit: u64) {
        self.uncounted_min = self.uncounted_min.min(usage.uncounted());
        let grown = usage.uncounted() - self.uncounted_min;
        let had_holes = self.has_holes;
        self.has_holes = grown > (items_limit / HOLES_SHARE).max(HOLES_BYTES_MIN);
        if had_holes && self.has_holes && Instant::now() >= self.next_trim {
            let before = runtime::thread_cpu();
            trim_malloc();
            self.next_trim = Instant::now() + (runtime::thread_cpu() - before) * TRIM_PAUSE_FACTOR;
            self.uncounted_min = Usage::of(node).unwrap_or(usage).uncounted();
            self.has_holes = false;
        }
    }
}

/// The next limit for items, after `current`.
fn limit_under_pressure(memory: Memory, current: u64, usage: Usage) -> u64 {
    let Some(process) = memory.process else {
        return memory.items;
    };
    // Room for a burst of requests.
    let headroom = (process.saturating_sub(memory.items) / 2).clamp(process / 32, process / 8);
    let ceiling = process - headroom;
    let limit = match usage.lasting.checked_sub(ceiling) {
        // From what items take, so that looks do not add up while the cores have yet to follow.
        Some(excess) => current.min(usage.items.saturating_sub(excess)),
        None => current + (ceiling - usage.lasting) / 2,
    };
    limit.clamp(memory.items / ITEMS_SHARE_MIN, memory.items)
}

/// Returns the free pages within malloc's heaps. Other C libraries than glibc do so by themselves.
fn trim_malloc() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes a plain number, and locks each heap that it changes.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a container of 1000, whose items may take 700.
    fn next_limit(current: u64, lasting: u64, items: u64) -> u64 {
        let memory = Memory {
            process: Some(1000),
            items: 700,
        };
        limit_under_pressure(memory, current, Usage { lasting, items })
    }

    #[test]
    fn items_keep_their_limit_while_there_is_room() {
        assert_eq!(next_limit(700, 874, 700), 700);
        assert_eq!(next_limit(700, 800, 10), 700);
    }

    #[test]
    fn items_give_up_the_excess_once() {
        assert_eq!(next_limit(700, 900, 700), 675);
        assert_eq!(next_limit(675, 900, 700), 675);
        assert_eq!(next_limit(700, 990, 100), 87);
    }

    #[test]
    fn the_limit_returns_with_the_room() {
        assert_eq!(next_limit(500, 675, 500), 600);
        assert_eq!(next_limit(650, 675, 650), 700);
    }
}
