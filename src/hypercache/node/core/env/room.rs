//! Evicts in slices ahead of a large write, which would otherwise evict thousands of small items in one turn.
//!
//! Only latency depends on it: the write still makes whatever room it lacks.

use super::Env;
use crate::commands::Batch;
use crate::telemetry::work::Work;

/// Smaller writes make their own room.
const LARGE_BYTES_MIN: usize = 64 << 10;

/// A write waits for at most 1/N of the peer timeout.
const TIMEOUT_SHARE: u32 = 4;

impl Env {
    /// The room to [make](Env::make_room) before a batch runs on this core.
    #[inline]
    pub fn room_for_batch(&self, batch: &Batch) -> Option<usize> {
        self.lacked(batch.shared_bytes(0), || {
            self.cluster.borrow().room_for_batch(batch)
        })
    }

    /// The same for a frame.
    #[inline]
    pub fn room_for_frame(&self, frame: &[u8]) -> Option<usize> {
        self.lacked(frame.len(), || {
            self.cluster.borrow().room_for_frame(frame, LARGE_BYTES_MIN)
        })
    }

    #[inline]
    fn lacked(&self, bytes: usize, room: impl FnOnce() -> usize) -> Option<usize> {
        let lacks = |bytes| self.cluster.borrow().local().shard().lacks_room(bytes);
        (bytes >= LARGE_BYTES_MIN && lacks(bytes))
            .then(room)
            .filter(|&room| lacks(room))
    }

    /// The write must follow without a wait, or others take the room.
    pub async fn make_room(&self, bytes: usize) {
        let limit = self.node.settings.peer_timeout / TIMEOUT_SHARE;
        self.in_slices(Work::Evict, limit, |cluster| {
            cluster.local_mut().shard_mut().room_step(bytes)
        })
        .await;
    }
}
