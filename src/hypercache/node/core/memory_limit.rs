//! Resizes a core's shard when the node's memory limit changes, and gives its scripts the rest.

use std::time::Duration;

use super::Core;
use crate::clients::redis::set_script_room;
use crate::cluster::Coordinator;
use crate::node::limits;
use crate::store::Allocator;
use crate::telemetry::work::Work;

/// How many items or pages are freed between two looks at the clock.
const STEPS: usize = 16;

/// How long one tick shrinks the shard at most.
const RESIZE_MAX: Duration = Duration::from_millis(50);

impl Core {
    fn shard_limit(&self, cluster: &Coordinator) -> usize {
        let items = self.node.memory.items.get() as usize;
        let share = limits::core_share(items, self.id, self.cores);
        share.saturating_sub(cluster.config().copies_bytes_max)
    }

    /// The limit that the shard should have; `None` if it has it.
    pub(super) fn new_shard_limit(&self) -> Option<usize> {
        let cluster = self.cluster.borrow();
        let limit = self.shard_limit(&cluster);
        cluster.local().shard().needs_resize(limit).then_some(limit)
    }

    fn script_room(&self) -> u64 {
        let taken = self.node.item_bytes() + self.node.buffers.taken() as u64;
        self.node.memory.usable.get().saturating_sub(taken)
    }

    pub(super) async fn follow_memory_limit(&self) {
        set_script_room(self.script_room() as usize, self.cores.get());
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
