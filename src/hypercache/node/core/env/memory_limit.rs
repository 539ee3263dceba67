//! Resizes a core's shard when the node's memory limit changes, and lends what is free to requests, sockets and
//! scripts.

use std::time::Duration;

use super::Env;
use crate::clients::redis::set_script_room;
use crate::cluster::Coordinator;
use crate::node::limits;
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

/// Sockets may hold 1/N of the free memory, for each direction and for clients and peers each.
const SOCKET_SHARE: usize = 4;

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
        let free = match node.settings.buffer_limit_max {
            Some(_) => ((node.memory.usable.get() as usize).saturating_sub(base) / cores)
                .saturating_sub(bytes),
            None => 0,
        };
        let unused = free.min(self.shard_limit(&cluster).saturating_sub(bytes));
        // Subscriptions last. Within the base, those of a node that has filled up would crowd it for good.
        let lasting = self.counters.subscription_bytes.get() as usize;
        self.budget.set_loan(unused / LOAN_SHARE + lasting);
        runtime::set_socket_allowance(free.max(base / cores) / SOCKET_SHARE);
        if let process @ 1.. = node.memory.process.get() {
            let spare = process.saturating_sub(node.memory.items.get() + PROCESS_BYTES) as usize;
            runtime::set_socket_reserve(
                spare.saturating_sub(base).max(base / SOCKET_SHARE) / cores,
            );
        }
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
        cluster.local().shard().needs_resize(limit).then_some(limit)
    }

    fn script_room(&self) -> u64 {
        let taken = self.node.item_bytes() + self.node.buffers.taken() as u64;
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
