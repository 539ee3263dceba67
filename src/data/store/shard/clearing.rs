//! Clears and marks ([`super::super::marks`]): what they hide at once, and the rounds that free it.

use std::sync::Arc;

use super::super::attributes::Attributes;
use super::super::item::{Body, ItemId, NewItem, Resident};
use super::super::marks::{Fate, Mark, Marks, Name};
use super::super::sweeper::{SAMPLE_FINDS_MIN, Scope};
use super::super::tag_marks::TagMarks;
use super::super::write::{Content, Write};
use super::{Replaces, Shard};
use crate::clock::{UnixMs, Version};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// Whether a planted fault makes the rounds skip items with this fate.
fn is_left_out(fate: Fate) -> bool {
    fate == Fate::Stale && planted(Mutation::FreshenStale)
}

impl Shard {
    /// Flags the key's item as stale if a soft mark covers it. [`Shard::peek`] does not do this.
    pub fn heed_soft_marks(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) {
        if self.invalidations.has_soft_marks()
            && let Some((id, item)) = self.partitions.find(&self.slab, hash, key)
            && self.invalidations.fate_of(&item) == Fate::Stale
        {
            self.make_stale(id, now);
        }
    }

    /// Flags an item as stale, keeping its version, origin and eviction position.
    pub(super) fn make_stale(&mut self, id: ItemId, now: UnixMs) -> ItemId {
        let item = self.slab.item(id);
        let (attributes, kept) = (item.attributes().made_stale(), item.is_kept());
        self.relabel(id, attributes.get(), kept, now)
    }

    /// Gives a value other attributes, but no other version.
    pub(super) fn relabel(
        &mut self,
        id: ItemId,
        attributes: Attributes<'_>,
        kept: bool,
        now: UnixMs,
    ) -> ItemId {
        let item = self.slab.item(id);
        let (hash, key, known) = (item.hash(), item.key().to_vec(), item.resident());
        let copied;
        let noted = NewItem {
            key: &key,
            version: known.version,
            origin: known.origin,
            expires_at: known.expires_at,
            attributes,
            kept,
            body: match item.large() {
                Some(value) => Body::Shared(value.clone()),
                None => {
                    copied = item.value().bytes().to_vec();
                    Body::Inline(&copied)
                }
            },
        };
        self.replace(id, hash, &noted, Replaces::Itself, now)
    }

    /// Inserts a tombstone for a removed item.
    pub(super) fn bury(
        &mut self,
        key: &[u8],
        item: Resident,
        expires_at: UnixMs,
        kept: bool,
        now: UnixMs,
    ) {
        let hash = KeyHash::of(key);
        let write = Write {
            hash,
            key,
            version: item.version,
            origin: item.origin,
            content: Content::Tombstone { expires_at, kept },
        };
        self.insert(hash, &write.item(kept), now);
    }

    /// Clears all writes up to `version`. They become invisible at once, [`Shard::clear_step`]
    /// frees them, and late arrivals are rejected as stale.
    pub fn clear(&mut self, version: Version, now: UnixMs) {
        if self.invalidations.clear(version) {
            self.sweeper.end_rest();
            self.curve.clear(None);
            self.begin_clearing(Scope::Any, now);
        }
    }

    /// Like [`Shard::clear`], for items covered by `marks`, which must be the full set. A mark
    /// leaves the set only once this shard has applied it ([`removing_since`](crate::store::Sweeper::removing_since)) or everything
    /// is cleared.
    pub fn follow_marks(&mut self, marks: &Arc<Marks>, now: UnixMs) {
        let known = self.invalidations.marks();
        if marks != known {
            let scope = match marks.digest_by_key() == known.digest_by_key() {
                true => Scope::Tagged,
                false => Scope::Any,
            };
            // The ledger renews an unapplied mark only after three quarters of its life. One that
            // arrives with less left could expire during a deferral, and its items would return.
            let renewed_at = UnixMs(now.0.saturating_add(self.limits.tombstone_ttl_ms() / 4 * 3));
            if marks.adds_expiring(known, renewed_at) {
                self.sweeper.deferral().end();
            }
            self.invalidations.set_marks(marks);
            self.begin_clearing(scope, now);
        }
    }

    /// Like [`Shard::follow_marks`], for the marks of the tag log.
    pub fn follow_tag_marks(&mut self, marks: TagMarks, now: UnixMs) {
        if self.invalidations.set_tag_marks(marks) {
            // These marks do not say when each expires, so they wait only for their own period.
            self.sweeper.deferral().end();
            self.begin_clearing(Scope::Tagged, now);
        }
    }

    /// Marks these names locally, ahead of the cluster. Older marks in flight do not undo this.
    pub fn mark(&mut self, names: &[Name], mark: Mark, now: UnixMs) {
        if !names.is_empty() {
            self.invalidations.add_own_marks(names, mark);
            let scope = match names.iter().all(|name| name.as_tag().is_some()) {
                true => Scope::Tagged,
                false => Scope::Any,
            };
            self.begin_clearing(scope, now);
        }
    }

    fn begin_clearing(&mut self, scope: Scope, now: UnixMs) {
        match scope {
            Scope::Tagged => {
                self.permits.revoke_tagged();
                self.changes.log_tagged_reads();
            }
            Scope::Any => {
                self.permits.revoke_all();
                self.changes.log_everything();
            }
        }
        self.sweeper.request(scope, now);
    }

    /// Applies clears and marks: removes, or flags as stale, at most `steps_max` items. Scans about
    /// as many, give or take a table and a sample.
    ///
    /// Returns whether there is more to do.
    pub fn clear_step(&mut self, steps_max: usize, now: UnixMs) -> bool {
        if self.sweeper.deferral_mut().take_due_sample(now) {
            let sample = self.contents().sample_marked();
            self.stats.swept += sample.sampled as u64;
            if sample.marked >= SAMPLE_FINDS_MIN {
                self.sweeper.deferral().end();
            }
        }
        if self.sweeper.begin_if_due(now) {
            self.notice_flush();
        }
        let mut left = steps_max;
        while left > 0
            && let Some((span, looked_at)) = self
                .sweeper
                .position()
                .and_then(|next| self.contents().step_from(next))
        {
            self.partitions.fetch_keys(&self.slab, span);
            let ids = self.contents().ids(span);
            let fates = ids.map(|id| (id, self.invalidations.fate_of(&self.slab[id])));
            let marked = fates.filter(|(_, fate)| *fate != Fate::Kept && !is_left_out(*fate));
            let marked: Vec<_> = marked.take(left).collect();
            let (mut deleted, mut stale) = (Vec::new(), Vec::new());
            for &(id, fate) in &marked {
                let item = self.slab.item(id);
                match fate {
                    Fate::Stale => {
                        stale.push(item.key().to_vec());
                        continue;
                    }
                    Fate::Deleted(until) => {
                        let known = (item.resident(), until, item.is_kept());
                        deleted.push((item.key().to_vec(), known));
                    }
                    Fate::Kept | Fate::Forgotten => {}
                }
                if self.curve.keys() > 0 && self.curve.samples(item.hash()) {
                    self.curve.remove(item.hash());
                }
                self.remove(id);
            }
            for (key, (item, until, kept)) in deleted {
                self.bury(&key, item, until, kept, now);
            }
            // By key, not id: making room for one item may move or evict another.
            for key in stale {
                self.heed_soft_marks(KeyHash::of(&key), &key, now);
            }
            self.tidy(marked.len());
            self.sweeper.deferral_mut().note_finds(marked.len());
            // The span may have more marked items, so the next step revisits it.
            if marked.len() == left {
                return true;
            }
            if !self.sweeper.go_on(span.end()) {
                let (items, life_ms) = (
                    self.inventory.stored_total(),
                    self.limits.tombstone_ttl_ms(),
                );
                let uses_tag_log = self.invalidations.uses_tag_log();
                self.sweeper.finish(now, items, life_ms, uses_tag_log);
            }
            self.stats.swept += looked_at as u64;
            left = left.saturating_sub(looked_at);
        }
        self.sweeper.position().is_some()
    }
}
