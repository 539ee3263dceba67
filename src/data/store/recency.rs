//! What a shard tells its co-owners about reads and evictions, so that all of them evict the same items.
//!
//! A hit is noted if it changes the item's standing with the eviction policy, or is its first in an
//! epoch of that policy. Few hits of a hot item are either, and a co-owner may take more writes, so a
//! sample of all reads is noted too. So are the reads that matter to the hit ratio curve.

use std::collections::VecDeque;

use super::item::ItemId;
use super::slab::Slab;
use crate::clock::{Origin, Version};
use crate::hash::KeyHash;

/// Maximum hits noted between two calls of [`Recency::take_hits`]. Further ones are dropped.
const HITS_MAX: usize = 1 << 14;

/// So many victims of co-owners wait at most.
const FOLLOWED_MAX: usize = 1 << 15;

/// At most 1/N of a shard is presumed used. More would push out the items that are known to be.
const PRESUMED_SHARE: usize = 4;

/// The hits and victims on their way to and from co-owners.
#[derive(Default)]
pub struct Recency {
    /// Hits that co-owners have yet to hear of; `None` if there are no co-owners to tell.
    hits: Option<Vec<KeyHash>>,
    /// The values and tombstones that made room, which they have yet to hear of too.
    victims: Vec<(KeyHash, Version, Origin)>,
    /// The victims of co-owners that have yet to go here.
    followed: VecDeque<(KeyHash, (Version, Origin))>,
    /// What [`presume_used`](super::Shard::presume_used) has spent of its share.
    presumed_bytes: usize,
}

impl Recency {
    /// Starts or stops noting hits for co-owners.
    pub fn share_hits(&mut self, shares: bool) {
        let hits = self.hits.take();
        self.hits = shares.then(|| hits.unwrap_or_else(|| Vec::with_capacity(HITS_MAX)));
    }

    /// Notes a hit for the key's co-owners. Returns false if too many are waiting.
    #[inline]
    pub(super) fn note_hit(&mut self, hash: KeyHash) -> bool {
        match &mut self.hits {
            Some(hits) if hits.len() < HITS_MAX => hits.push(hash),
            Some(_) => return false,
            None => {}
        }
        true
    }

    /// Whether any hit was noted since the last [`Recency::take_hits`].
    #[inline]
    pub fn has_hits(&self) -> bool {
        self.hits.as_ref().is_some_and(|hits| !hits.is_empty())
    }

    /// Takes the noted hits, the oldest first.
    pub fn take_hits(&mut self) -> impl Iterator<Item = KeyHash> {
        self.hits.iter_mut().flat_map(|hits| hits.drain(..))
    }

    /// Notes for the key's co-owners that an item is about to go for lack of room.
    #[inline]
    pub(super) fn note_victim(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) {
        if self.hits.is_some() && self.victims.len() < HITS_MAX {
            let item = slab.item(id);
            self.victims.push((hash, item.version(), item.origin()));
        }
    }

    /// Whether any was noted since the last [`Recency::take_victims`].
    #[inline]
    pub fn has_victims(&self) -> bool {
        !self.victims.is_empty()
    }

    /// Takes the key hashes and stamps of the noted victims.
    pub fn take_victims(&mut self) -> impl Iterator<Item = (KeyHash, Version, Origin)> {
        self.victims.drain(..)
    }

    /// Queues the victim of a co-owner. The queue must not [be full](Self::is_follow_queue_full).
    pub(super) fn queue_followed(&mut self, hash: KeyHash, stamp: (Version, Origin)) {
        self.followed.push_back((hash, stamp));
    }

    pub(super) fn is_follow_queue_full(&self) -> bool {
        self.followed.len() == FOLLOWED_MAX
    }

    pub(super) fn has_followed(&self) -> bool {
        !self.followed.is_empty()
    }

    /// Takes the oldest victim of a co-owner.
    #[inline]
    pub(super) fn next_followed(&mut self) -> Option<(KeyHash, (Version, Origin))> {
        self.followed.pop_front()
    }

    /// Whether a shard with this limit may presume a further item used.
    pub(super) fn may_presume(&self, bytes_max: usize) -> bool {
        self.presumed_bytes < bytes_max / PRESUMED_SHARE
    }

    pub(super) fn count_presumed(&mut self, bytes: usize) {
        self.presumed_bytes += bytes;
    }

    /// Gives [`presume_used`](super::Shard::presume_used) its whole share again. Call it when all partitions are copied.
    pub fn reset_presumed(&mut self) {
        self.presumed_bytes = 0;
    }
}
