//! Tells co-owners which keys were read here, so that all owners evict the same items.
//!
//! One owner's eviction removes an item from all of them, through its floor. Without touches, a key
//! that is hot on one node would be evicted by an owner that serves no reads of it.
//!
//! Touches may be lost, and are never forwarded.

use super::{Call, Coordinator, Lane};
use crate::cluster::message::{Hashes, PeerOp, put_hash};
use crate::cluster::view::NodeIx;

impl Coordinator {
    /// Sends the hits since the last call to the co-owners of their keys.
    pub(super) fn send_touches(&mut self, lane: Lane) {
        for hash in self.local.shard_mut().take_hits() {
            for owner in self.view.co_owners(hash.partition()) {
                if let Some(link) = self.peers.links.get_mut(owner.index()) {
                    put_hash(&mut link.touches, hash);
                }
            }
            self.counters.touches += 1;
        }
        for index in 0..self.peers.links.len() {
            let mut touches = std::mem::take(&mut self.peers.links[index].touches);
            if !touches.is_empty() {
                let hashes = Hashes(&touches);
                self.push(
                    NodeIx(index as u16),
                    lane,
                    Call::Repair,
                    &PeerOp::Touch { hashes },
                );
                touches.clear();
            }
            self.peers.links[index].touches = touches;
        }
    }

    /// Sends pending touches ahead of a write, whose evictions must take them into account.
    #[inline]
    pub(super) fn touch_before_write(&mut self) {
        if self.local.shard().has_hits() {
            self.send_touches(Lane::Data);
        }
    }

    /// Counts a co-owner's hits as uses of the local items.
    pub(in crate::cluster) fn handle_touch(&mut self, hashes: Hashes<'_>) {
        let shard = self.local.shard_mut();
        hashes.iter().for_each(|hash| shard.touch(hash));
    }
}
