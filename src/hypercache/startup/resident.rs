//! Keeps the resident memory near what the budgets count, and within the container.
//!
//! Budgets bound what can grow within milliseconds. This covers the rest, from the main thread:
//!
//! * **Holes.** Malloc keeps freed memory that lies between blocks in use, such as that of evicted
//!   collections. Items cannot reuse it, so it is returned to the system.
//! * **Pressure.** Connections, the tag log and outboxes rarely take much, so no memory is set aside
//!   for their worst case. When they do, items give way, which costs less than a killed node.
//! * **Sockets.** What waits in the kernel is pressure too, and arrives at the network's speed. So the
//!   watcher looks more often while the connections could fill the container that way.
//! * **Room.** New connections and scripts can take memory faster than items give way. So they get
//!   only what is left.
//!
//! Returning holes locks a core's heap, and the core may wait for that lock at length.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::limits::Memory;
use crate::node::LocalNode;
use crate::node::messages::CoreMessage;
use crate::redis::between_large_scripts;
use crate::runtime::{self, SOCKET_BYTES_FREE, SocketMemory};

/// How often the watcher looks while memory is large, and while sockets could take all that is left.
const ALERT_INTERVAL: Duration = Duration::from_millis(100);
const EXPOSED_INTERVAL: Duration = Duration::from_millis(10);

/// Items take time to give way. So they make room for so many more looks' growth of the sockets, as
/// far as it has lasted for two. One step does not show that more will follow.
const LOOKS_AHEAD: u64 = 2;

/// Malloc is trimmed when uncounted memory has grown by 1/N of the limit for items.
const HOLES_SHARE: u64 = 32;
const HOLES_BYTES_MIN: u64 = 2 << 20;

/// A trim locks each core's heap in turn. So the next one waits this many times its CPU time.
const TRIM_PAUSE_FACTOR: u32 = 100;

/// Items never fall below 1/N of their limit: what has taken the memory may not give it back.
const ITEMS_SHARE_MIN: u64 = 8;

/// What the kernel charges the container for an idle socket.
const SOCKET_BYTES: u64 = 4 << 10;

/// The most that an idle connection takes, with its socket and TLS, and what its buffer may yet grow by.
const CONNECTION_BYTES: u64 = 16 << 10;
const CONNECTION_GROWTH_BYTES: u64 = 1 << 10;

/// The memory of the process, in bytes.
#[derive(Clone, Copy)]
struct Usage {
    /// Resident, with idle sockets, but without requests in flight and files, which the kernel can drop.
    lasting: u64,
    /// Those requests, at the same moment. One that came later would count twice.
    buffers: u64,
    items: u64,
    connections: u64,
}

impl Usage {
    fn of(node: &LocalNode) -> Option<Self> {
        let anonymous = between_large_scripts(runtime::anonymous_bytes)?;
        let connections = node.connections.load(Ordering::Relaxed) as u64;
        let sockets = connections * SOCKET_BYTES;
        let buffers = node.buffers.in_flight() as u64;
        Some(Self {
            lasting: (anonymous + sockets).saturating_sub(buffers),
            buffers,
            items: node.item_bytes(),
            connections,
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
    /// Whether connections have used over half of the room that the last look has given them.
    has_storm: bool,
    connections: u64,
    sockets: Option<SocketMemory>,
    /// What the sockets held at the last look and had grown by, and whether they could take all that is left.
    socket_bytes: u64,
    socket_growth: u64,
    is_exposed: bool,
}

impl ResidentWatcher {
    pub(super) fn new() -> Self {
        Self {
            uncounted_min: 0,
            has_holes: false,
            next_trim: Instant::now(),
            is_large: false,
            has_storm: false,
            connections: 0,
            sockets: SocketMemory::find(),
            socket_bytes: 0,
            socket_growth: 0,
            is_exposed: false,
        }
    }

    /// How long until the next look; `None` if it need not come soon.
    pub(super) fn interval(&self) -> Option<Duration> {
        match self.is_exposed {
            true => Some(EXPOSED_INTERVAL),
            false => (self.is_large || self.has_holes || self.has_storm).then_some(ALERT_INTERVAL),
        }
    }

    /// `memory` has the limit that items get without pressure.
    pub(super) fn look(&mut self, node: &LocalNode, memory: Memory) {
        let Some(usage) = Usage::of(node) else {
            return;
        };
        self.is_large = usage.lasting > memory.items.min(memory.process.unwrap_or(u64::MAX)) / 2;
        self.trim_holes(node, usage, memory.items);
        let usage = self.with_socket_data(usage, memory);
        self.publish_room(node, usage, memory);
        let current = node.memory.items.get();
        let limit = limit_under_pressure(memory, current, usage);
        node.memory.items.set(limit);
        if limit < current {
            for mailbox in &node.mailboxes {
                // A core that misses it follows at its tick.
                let _ = mailbox.try_send(CoreMessage::Shrink);
            }
        }
        if limit < current && current == memory.items {
            tracing::warn!(
                resident_bytes = usage.lasting,
                process_bytes = memory.process,
                "memory is nearly used up: the limit for items is lowered until there is room again"
            );
        }
    }

    fn with_socket_data(&mut self, usage: Usage, memory: Memory) -> Usage {
        let bytes = self.sockets.as_ref().and_then(SocketMemory::bytes);
        let Some((bytes, process)) = bytes.zip(memory.process) else {
            return usage;
        };
        let growth = bytes.saturating_sub(std::mem::replace(&mut self.socket_bytes, bytes));
        let steady = growth.min(std::mem::replace(&mut self.socket_growth, growth));
        let lasting = usage.lasting + bytes + LOOKS_AHEAD * steady;
        let when_full = usage.connections * SOCKET_BYTES_FREE as u64;
        self.is_exposed =
            usage.lasting + when_full > process - headroom(process, memory.items) && self.is_large;
        Usage { lasting, ..usage }
    }

    fn publish_room(&mut self, node: &LocalNode, usage: Usage, memory: Memory) {
        let (Some(process), limits) = (memory.process, &node.memory) else {
            return;
        };
        let before = std::mem::replace(&mut self.connections, usage.connections);
        self.has_storm = usage.connections > before.midpoint(limits.connections_now.get());
        let [now, at_most] = room_for_connections(process, memory.items, usage);
        limits.connections_now.set(now);
        limits.connections_max.set(at_most);
        limits.usable.set(process.saturating_sub(usage.uncounted()));
    }

    fn trim_holes(&mut self, node: &LocalNode, usage: Usage, items_limit: u64) {
        self.uncounted_min = self.uncounted_min.min(usage.uncounted());
        let grown = usage.uncounted() - self.uncounted_min;
        let had_holes = self.has_holes;
        self.has_holes = grown > (items_limit / HOLES_SHARE).max(HOLES_BYTES_MIN);
        if had_holes && self.has_holes && Instant::now() >= self.next_trim {
            let before = runtime::thread_cpu();
            runtime::trim_malloc();
            self.next_trim = Instant::now() + (runtime::thread_cpu() - before) * TRIM_PAUSE_FACTOR;
            self.uncounted_min = Usage::of(node).unwrap_or(usage).uncounted();
            self.has_holes = false;
        }
    }
}

/// Room for a burst of requests, which items leave in a container.
fn headroom(process: u64, items_limit: u64) -> u64 {
    (process.saturating_sub(items_limit) / 2).clamp(process / 32, process / 8)
}

/// How many connections fit until the next look, and how many once items have given way.
fn room_for_connections(process: u64, items_limit: u64, usage: Usage) -> [u64; 2] {
    let headroom = headroom(process, items_limit);
    // Beyond where items begin to give way, or they never would.
    let bound = process - headroom + headroom / 4;
    // Items may fill up before the next look.
    let now = bound.saturating_sub(usage.lasting).min(headroom);
    let kept = usage.items.min(items_limit / ITEMS_SHARE_MIN);
    let taken = usage.uncounted() + kept + usage.connections * CONNECTION_GROWTH_BYTES;
    [now, bound.saturating_sub(taken)].map(|room| usage.connections + room / CONNECTION_BYTES)
}

/// The next limit for items, after `current`.
fn limit_under_pressure(memory: Memory, current: u64, usage: Usage) -> u64 {
    let Some(process) = memory.process else {
        return memory.items;
    };
    let headroom = headroom(process, memory.items);
    // A burst must not end at the container's limit, where the kernel drops packets.
    let ceiling = process.saturating_sub(headroom.max(usage.buffers + headroom / 2));
    let limit = match usage.lasting.checked_sub(ceiling) {
        // From what items take, so that looks do not add up while the cores have yet to follow.
        Some(excess) => current.min(usage.items.saturating_sub(excess)),
        None => current + (ceiling - usage.lasting) / 2,
    };
    limit.clamp(memory.items / ITEMS_SHARE_MIN, memory.items)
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
        limit_under_pressure(
            memory,
            current,
            Usage {
                lasting,
                items,
                connections: 0,
                buffers: 0,
            },
        )
    }

    /// In a container of 256 MiB. Sizes are in MiB.
    fn connections(lasting: u64, items: u64, connections: u64) -> [u64; 2] {
        let (lasting, items) = (lasting << 20, items << 20);
        let usage = Usage {
            lasting,
            buffers: 0,
            items,
            connections,
        };
        room_for_connections(256 << 20, 176 << 20, usage)
    }

    #[test]
    fn connections_come_in_steps_for_which_items_make_room() {
        assert_eq!(connections(16, 0, 0), [2_048, 13_824]);
        assert_eq!(connections(224, 176, 4_000), [4_512, 14_118]);
    }

    #[test]
    fn no_connection_comes_once_items_have_given_all_they_can() {
        assert_eq!(connections(220, 22, 14_000)[1], 14_000);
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
