//! Tells co-owners which keys were read or evicted here, so that all owners evict the same items.
//!
//! One owner's eviction removes an item from all of them, through its floor. Without touches, a key
//! that is hot on one node would be evicted by an owner that serves no reads of it. Without
//! word of an eviction, anti-entropy would scan the partition to find it.
//!
//! The news that a conditional write is chosen travels the same way (`replica::tentative`).
//!
//! Touches wait for a frame of client operations, and go first in it: the evictions that a write
//! causes must take them into account. If no frame leaves for a whole tick, they get their own.
//! They may be lost, and are never forwarded.

use super::calls::{Call, Lane};
use super::{Env, Stamp};
use crate::cluster::message::{Entries, Entry, Hashes, PeerOp, put_entry, put_hash};
use crate::cluster::outbox::{Delivery, Outbox};
use crate::cluster::view::NodeIx;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::PREFETCHED_MAX;

/// One large value evicts thousands of small ones. A frame waits for only so many of them.
const FOLLOWED_AT_ONCE: usize = 128;

/// The hits and victims that one peer has not been told of: those of two ticks at most.
#[derive(Debug, Default)]
pub struct Touches {
    hashes: Vec<u8>,
    victims: Vec<u8>,
    chosen: Vec<u8>,
    /// See [`PeerOp::Overwritten`]. One partition stands for all of this core.
    overwritten: Option<(PartitionId, u32, u32)>,
    /// Whether the last tick found some of them waiting.
    has_waited: bool,
}

impl Touches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
            && self.victims.is_empty()
            && self.chosen.is_empty()
            && self.overwritten.is_none()
    }

    /// Queues them in `outbox`, or drops them if that refuses.
    pub fn send(&mut self, outbox: &mut Outbox<Call>) {
        if !self.hashes.is_empty() {
            let hashes = Hashes(&self.hashes);
            let _ = outbox.push_as(Call::Repair, &PeerOp::Touch { hashes }, Delivery::UNAWAITED);
        }
        if !self.victims.is_empty() {
            let op = PeerOp::Evicted(Entries(&self.victims));
            let _ = outbox.push_as(Call::Repair, &op, Delivery::UNAWAITED);
        }
        if !self.chosen.is_empty() {
            let op = PeerOp::Chosen(Entries(&self.chosen));
            let _ = outbox.push_as(Call::Repair, &op, Delivery::UNAWAITED);
        }
        if let Some((partition, sets, removes)) = self.overwritten {
            let op = PeerOp::Overwritten {
                partition,
                sets,
                removes,
            };
            let _ = outbox.push_as(Call::Repair, &op, Delivery::UNAWAITED);
        }
        self.clear();
    }

    fn clear(&mut self) {
        self.hashes.clear();
        self.victims.clear();
        self.chosen.clear();
        (self.overwritten, self.has_waited) = (None, false);
    }

    /// Whether they have waited since the last tick.
    fn tick(&mut self) -> bool {
        !self.is_empty() && std::mem::replace(&mut self.has_waited, true)
    }
}

impl Env {
    /// Hands the hits since the last call to the links of their keys' co-owners.
    fn sort_hits(&mut self) {
        for hash in self.local.shard_mut().recency_mut().take_hits() {
            for owner in self.view.co_owners(hash.partition()) {
                if let Some(link) = self.peers.links.get_mut(owner.index()) {
                    put_hash(&mut link.touches.hashes, hash);
                }
            }
            self.counters.touches += 1;
        }
    }

    /// The same for the victims. A former owner does not speak for a key. One that takes over does:
    /// all members need room then, and should not evict further keys to keep those that it will deny.
    /// In a join the owners need no room, and still have the keys if the newcomer dies.
    fn sort_victims(&mut self) {
        let view = &self.view;
        for (hash, version, origin) in self.local.shard_mut().recency_mut().take_victims() {
            let speaks = view.owns(hash.partition()) || view.takes_over(hash.partition());
            if !speaks || planted(Mutation::EvictSilently) {
                continue;
            }
            for owner in view.co_owners(hash.partition()) {
                if let Some(link) = self.peers.links.get_mut(owner.index()) {
                    put_entry(
                        &mut link.touches.victims,
                        Entry {
                            hash,
                            version,
                            origin,
                        },
                    );
                }
            }
        }
    }

    /// Tells one owner of a use that the others know of.
    pub fn share_hit(&mut self, owner: NodeIx, hash: KeyHash) {
        if let Some(link) = self.peers.links.get_mut(owner.index()) {
            put_hash(&mut link.touches.hashes, hash);
        }
    }

    /// Tells the other owners that a conditional write is chosen.
    #[inline]
    pub fn share_chosen(&mut self, owners: &[NodeIx], hash: KeyHash, (version, origin): Stamp) {
        let entry = Entry {
            hash,
            version,
            origin,
        };
        for &owner in owners.iter().filter(|&&it| it != self.view.me()) {
            if let Some(link) = self.peers.links.get_mut(owner.index()) {
                put_entry(&mut link.touches.chosen, entry);
            }
        }
    }

    /// Has all owners count the writes that a group has replaced, as if each had come alone.
    pub fn count_overwritten(&mut self, partition: PartitionId, (sets, removes): (u32, u32)) {
        for &owner in self.view.owners(partition) {
            if owner == self.view.me() {
                self.local.shard_mut().count_writes(sets, removes);
            } else if let Some(link) = self.peers.links.get_mut(owner.index()) {
                let untold = link.touches.overwritten.get_or_insert((partition, 0, 0));
                *untold = (partition, untold.1 + sets, untold.2 + removes);
            }
        }
    }

    /// Sends the touches that no frame has taken along.
    pub fn tick_touches(&mut self) {
        self.sort_hits();
        self.sort_victims();
        for (index, link) in self.peers.links.iter_mut().enumerate() {
            let node = NodeIx(index as u16);
            if !self.view.reachable(node) {
                link.touches.clear();
            } else if link.touches.tick() {
                link.touches.send(&mut link.bulk);
                self.peers.dirty.push((node, Lane::Bulk));
            }
        }
    }

    /// Has the latest touches go ahead of a write.
    #[inline]
    pub fn touch_before_write(&mut self) {
        if self.local.shard().recency().has_hits() {
            self.sort_hits();
        }
    }

    /// Gives up what a co-owner has evicted.
    pub fn handle_evicted(&mut self, entries: Entries<'_>) {
        let shard = self.local.shard_mut();
        for (number, entry) in entries.iter().enumerate() {
            let stamp = (entry.version, entry.origin);
            match number < FOLLOWED_AT_ONCE {
                true => shard.follow_eviction(entry.hash, stamp),
                false => shard.follow_eviction_later(entry.hash, stamp),
            }
        }
    }

    /// Counts a co-owner's hits as uses of the local items.
    pub fn handle_touch(&mut self, hashes: Hashes<'_>) {
        let own = Vec::from_iter(hashes.iter().filter(|hash| self.is_here(hash.partition())));
        let shard = self.local.shard_mut();
        for chunk in own.chunks(PREFETCHED_MAX) {
            shard.contents().prefetch_heads(chunk);
            chunk.iter().for_each(|&hash| shard.touch(hash));
        }
    }
}
