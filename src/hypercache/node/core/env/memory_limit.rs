//! Resizes a core's shard when the node's memory limit changes, and lends what is free to requests, sockets and
//! scripts.

use std::time::Duration;

use super::Env;
use crate::cluster::Coordinator;
use crate::node::limits;
use crate::redis::set_script_room;
use crate::runtime;
use crate::settings::PROCESS_BYTES;
use crate::store::Allocator;
use crate::telemetry::work::Work;

/// How many items or pages are freed between two looks at the clock.
const STEPS: usize = 16;

/// How long one tick shrinks the shard at most.
const RESIZE_MAX: Duration = Duration::from_millis(50);

/// A shard can fill between two ticks, so its loan is renewed whenever it has grown by so much.
const LOAN_STEP_BYTES: usize = 1 << 20;

/// Requests borrow 1/N of what a shard has free, because they may all become items.
const LOAN_SHARE: usize = 2;

/// Scripts leave 1/N of the container alone.
const MARGIN_SHARE: u64 = 32;

/// Sockets get 1/N of the buffer limit even if nothing is left for them.
const SOCKET_SHARE_MIN: usize = 4;

/// A core's part of the memory that the process, the items and the base of the buffers leave. No byte of
/// it is promised twice.
struct FreeMemory {
    /// What items have yet to take. Requests borrow from it, because they end soon.
    until_full: usize,
    /// What items never take. It is for sockets, whose buffers do not shrink.
    when_full: usize,
}

impl FreeMemory {
    /// Items take `item_bytes` of `total`, and may take `items_limit`.
    fn of(total: usize, item_bytes: usize, items_limit: usize) -> Self {
        let free = total.saturating_sub(item_bytes);
        let until_full = free.min(items_limit.saturating_sub(item_bytes));
        Self {
            until_full,
            when_full: free - until_full,
        }
    }
}

impl Env {
    #[inline]
    pub fn follow_shard_size(&self) {
        if self.cluster.borrow().local().shard().bytes() > self.size_at_loan.get() + LOAN_STEP_BYTES
        {
            self.lend_free_memory();
        }
    }

    #[cold]
    pub fn lend_free_memory(&self) {
        let (node, cores, mut cluster) = (&self.node, self.cores.get(), self.cluster.borrow_mut());
        let (bytes, base) = (
            cluster.local().shard().bytes(),
            node.settings.buffer_limit.0 as usize,
        );
        self.size_at_loan.set(bytes);
        self.counters
            .bytes
            .set(cluster.local().shard().touched_bytes() as u64);
        set_script_room(self.script_room() as usize, cores);
        let beside_process = match node.memory.process.get() {
            0 => u64::MAX,
            process => process.saturating_sub(PROCESS_BYTES),
        };
        let usable = node.memory.usable.get().min(beside_process) as usize;
        let total = usable.saturating_sub(base + node.buffers.overdraft()) / cores;
        let total = total.saturating_sub(cluster.config().copies_bytes_max);
        let free = FreeMemory::of(total, bytes, self.shard_limit(&cluster));
        // Subscriptions last. Within the base, those of a node that has filled up would crowd it for good.
        let lasting = self.counters.subscription_bytes.get() as usize;
        self.budget.set_loan(free.until_full / LOAN_SHARE + lasting);
        runtime::set_socket_room(free.when_full.max(base / SOCKET_SHARE_MIN / cores));
        if node.buffers.overdraft() > 0 {
            let limit = self.shard_limit(&cluster);
            cluster.local_mut().shard_mut().resize_step(limit, 0);
        }
    }

    fn shard_limit(&self, cluster: &Coordinator) -> usize {
        let items =
            (self.node.memory.items.get() as usize).saturating_sub(self.node.buffers.overdraft());
        let share = limits::core_share(items, self.id, self.cores);
        share.saturating_sub(cluster.config().copies_bytes_max)
    }

    /// The limit that the shard should have; `None` if it has it.
    pub fn new_shard_limit(&self) -> Option<usize> {
        let cluster = self.cluster.borrow();
        let limit = self.shard_limit(&cluster);
        cluster
            .local()
            .shard()
            .limits()
            .needs_resize(limit)
            .then_some(limit)
    }

    fn script_room(&self) -> u64 {
        let margin = self.node.memory.process.get() / MARGIN_SHARE;
        let taken = margin + self.node.item_bytes() + self.node.buffers.in_flight() as u64;
        self.node.memory.usable.get().saturating_sub(taken)
    }

    pub async fn follow_memory_limit(&self) {
        self.lend_free_memory();
        if let Some(limit) = self.new_shard_limit() {
            let cache = limits::allocator_cache(&self.node.settings, self.cores, limit);
            Allocator::cache_on_this_thread(cache);
            self.in_slices(Work::Evict, RESIZE_MAX, |cluster| {
                // It can fall again meanwhile.
                let limit = self.shard_limit(cluster);
                let shard = cluster.local_mut().shard_mut();
                let has_more = shard.resize_step(limit, STEPS);
                // The next limit follows from this, and may come before the next tick.
                self.counters.bytes.set(shard.touched_bytes() as u64);
                has_more
            })
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free(total: usize, item_bytes: usize, items_limit: usize) -> [usize; 2] {
        let it = FreeMemory::of(total, item_bytes, items_limit);
        [it.until_full, it.when_full]
    }

    #[test]
    fn requests_and_sockets_divide_what_is_free() {
        assert_eq!(free(201, 0, 179), [179, 22]);
        assert_eq!(free(201, 179, 179), [0, 22]);
        assert_eq!(free(150, 100, 179), [50, 0]);
    }

    #[test]
    fn sockets_gain_nothing_when_items_give_way() {
        assert_eq!(free(161, 179, 139), [0, 0]);
        assert_eq!(free(161, 139, 139), [0, 22]);
    }
}
