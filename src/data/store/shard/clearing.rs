//! Clears and marks ([`super::super::marks`]): what they hide at once, and the rounds that free it.

use std::sync::Arc;

use super::super::attributes::Attributes;
use super::super::block::Block;
use super::super::item::{Body, ItemId, NewItem, Resident};
use super::super::marks::{Fate, Mark, Marks, Name};
use super::super::span::Position;
use super::super::tag_marks::TagMarks;
use super::super::write::{Content, Write};
use super::deferral::{Deferral, SAMPLE_FINDS_MIN, SAMPLE_ITEMS};
use super::{Replaces, Shard};
use crate::clock::{UnixMs, Version};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// The pause after a round, as a multiple of its duration. Bounds the cost of frequent marks.
pub(super) const REST_PER_ROUND: u64 = 16;

/// The longest pause between rounds.
pub(super) const REST_MS_MAX: u64 = 60_000;

/// While the tag log is in use, marks never stop coming. Rounds for tags then begin only this often,
/// and at the same cluster time on all replicas, whose digests differ until all have had theirs.
const PERIOD_MS_MAX: u64 = 15_000;

/// The fewest such periods in the life of a tombstone. A mark cannot expire before its round.
const PERIODS_PER_TOMBSTONE: u64 = 16;

/// Which items a change of the marks can concern.
#[derive(Clone, Copy, Debug)]
enum Scope {
    Tagged,
    Any,
}

/// Background passes over all partitions that apply clears and marks.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Where the current round goes on; `None` between rounds.
    pub(super) next: Option<Position>,
    /// When the current or last round began.
    pub(super) began: UnixMs,
    /// The earliest start of the next round.
    pub(super) rests_until: UnixMs,
    /// The same if only tag marks wait for it.
    tags_wait_until: UnixMs,
    /// Makes tag marks wait longer while rounds find little.
    pub(super) deferral: Deferral,
    /// Whether a clear, or a mark of something other than a tag, waits for it.
    is_urgent: bool,
    /// Arrival time of the oldest clear or mark that the current round applies.
    pub(super) covers: Option<UnixMs>,
    /// Arrival time of the oldest clear or mark waiting for the next round.
    pub(super) waits: Option<UnixMs>,
}

impl Rounds {
    pub(super) fn is_due(&self, now: UnixMs) -> bool {
        self.next.is_none()
            && self.waits.is_some()
            && now >= self.rests_until
            && (self.is_urgent || now >= self.tags_wait_until && !self.deferral.holds(now))
    }

    pub(super) fn begin_if_due(&mut self, now: UnixMs) {
        if self.is_due(now) {
            self.deferral = Deferral::new(now.0.saturating_sub(self.began.0));
            (self.next, self.began) = (Some(Position::START), now);
            (self.covers, self.is_urgent) = (self.waits.take(), false);
        }
    }

    /// Moves on to `next`. At the end, tag marks wait for a multiple of `period_ms`.
    fn go_on(&mut self, next: Position, now: UnixMs, period_ms: u64) {
        self.next = Some(next).filter(|next| *next < Position::END);
        if self.next.is_none() {
            self.covers = None;
            let took_ms = now.0.saturating_sub(self.began.0);
            self.rests_until = UnixMs(now.0 + REST_MS_MAX.min(REST_PER_ROUND * took_ms));
            self.tags_wait_until = UnixMs(self.rests_until.0.next_multiple_of(period_ms));
        }
    }
}

/// Whether a planted fault makes the rounds skip items with this fate.
pub(super) fn is_left_out(fate: Fate) -> bool {
    fate == Fate::Stale && planted(Mutation::FreshenStale)
}

impl Shard {
    /// Flags the key's item as stale if a soft mark covers it. [`Shard::peek`] does not do this.
    pub fn heed_soft_marks(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) {
        if (self.all_marks().into_iter().any(Marks::has_soft) || self.tag_marks.has_soft())
            && let Some((id, item)) = self.partitions.find(&self.slab, hash, key)
            && self.fate_of(&item) == Fate::Stale
        {
            self.make_stale(id, now);
        }
    }

    #[inline]
    pub(super) fn fate_of(&self, item: &Block) -> Fate {
        if item.version() >= self.all_kept_from {
            return Fate::Kept;
        }
        self.fate_by_marks(item)
    }

    pub(super) fn fate_by_marks(&self, item: &Block) -> Fate {
        match self.fate(item.key(), item.version(), item.attributes()) {
            Fate::Stale if item.is_tombstone() => Fate::Kept,
            fate => fate,
        }
    }

    /// The effect of clears and marks on a value with this key, version and attributes.
    pub fn fate(&self, key: &[u8], version: Version, attributes: Attributes<'_>) -> Fate {
        match version {
            _ if version >= self.all_kept_from => Fate::Kept,
            _ if version < self.kept_from => Fate::Forgotten,
            _ => {
                let fates = self.all_marks();
                let [fate, own] = fates.map(|marks| marks.fate(key, version, attributes));
                fate.max(own).max(self.tag_marks.fate(version, attributes))
            }
        }
    }

    /// Whether the key can be stored at this version, given clears and marks.
    pub fn keeps(&self, key: &[u8], version: Version) -> bool {
        version >= self.all_kept_from || version >= self.kept_from(key)
    }

    pub(super) fn all_marks(&self) -> [&Marks; 2] {
        [&self.marks, &self.own_marks]
    }

    /// The lowest version at which the key can be stored.
    pub fn kept_from(&self, key: &[u8]) -> Version {
        let [from, own] = self.all_marks().map(|marks| marks.kept_from(key));
        self.kept_from.max(from).max(own)
    }

    /// The lowest version of this key and attributes that no clear or mark, hard or soft, covers.
    pub fn unmarked_from(&self, key: &[u8], attributes: Attributes<'_>) -> Version {
        let marks = self.all_marks();
        let [from, own] = marks.map(|marks| marks.unmarked_from(key, attributes));
        let logged = self.tag_marks.unmarked_from(attributes);
        self.kept_from.max(from).max(own).max(logged)
    }

    /// The first version after all partial marks: tag marks and soft marks.
    pub fn after_partial_marks(&self) -> Version {
        let [newest, own] = self.all_marks().map(Marks::newest_partial);
        match newest.max(own).max(self.tag_marks.newest()) {
            Version::ZERO => Version::ZERO,
            newest => newest.next(),
        }
    }

    /// Flags an item as stale, keeping its version, origin and eviction position.
    pub(super) fn make_stale(&mut self, id: ItemId, now: UnixMs) -> ItemId {
        let item = self.slab.item(id);
        let (hash, key, known) = (item.hash(), item.key().to_vec(), item.resident());
        let attributes = item.attributes().made_stale();
        let copied;
        let noted = NewItem {
            key: &key,
            version: known.version,
            origin: known.origin,
            expires_at: known.expires_at,
            attributes: attributes.get(),
            kept: item.is_kept(),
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

    /// Whether [`Shard::clear_step`] has work at `now`.
    pub fn is_clearing(&self, now: UnixMs) -> bool {
        self.rounds.next.is_some() || self.rounds.is_due(now)
    }

    /// Arrival time of the oldest clear or mark that is not yet applied to every item.
    pub fn removing_since(&self) -> Option<UnixMs> {
        self.rounds.covers.or(self.rounds.waits)
    }

    /// Whether a clear up to `version` would change nothing.
    pub fn has_cleared(&self, version: Version) -> bool {
        version < self.kept_from
    }

    /// Clears all writes up to `version`. They become invisible at once, [`Shard::clear_step`]
    /// frees them, and late arrivals are rejected as stale.
    pub fn clear(&mut self, version: Version, now: UnixMs) {
        if !self.has_cleared(version) {
            self.kept_from = version.next();
            self.rounds.rests_until = UnixMs(0);
            self.curve.clear(None);
            self.begin_clearing(Scope::Any, now);
        }
    }

    /// Like [`Shard::clear`], for items covered by `marks`, which must be the full set. A mark
    /// leaves the set only once this shard has applied it ([`Shard::removing_since`]) or everything
    /// is cleared.
    pub fn follow_marks(&mut self, marks: &Arc<Marks>, now: UnixMs) {
        if *marks != self.marks {
            let scope = match marks.digest_by_key() == self.marks.digest_by_key() {
                true => Scope::Tagged,
                false => Scope::Any,
            };
            // The ledger renews an unapplied mark only after three quarters of its life. One that
            // arrives with less left could expire during a deferral, and its items would return.
            let renewed_at = UnixMs(now.0.saturating_add(self.tombstone_ttl_ms / 4 * 3));
            if marks.adds_expiring(&self.marks, renewed_at) {
                self.rounds.deferral.end();
            }
            self.marks = Arc::clone(marks);
            self.drop_known_marks();
            self.begin_clearing(scope, now);
        }
    }

    /// Like [`Shard::follow_marks`], for the marks of the tag log.
    pub fn follow_tag_marks(&mut self, marks: TagMarks, now: UnixMs) {
        let has_grown = marks.has_grown_since(&self.tag_marks);
        self.tag_marks = marks;
        self.drop_known_marks();
        if has_grown {
            // These marks do not say when each expires, so they wait only for their own period.
            self.rounds.deferral.end();
            self.begin_clearing(Scope::Tagged, now);
        }
    }

    /// Drops the marks of this core that the cluster's cover.
    fn drop_known_marks(&mut self) {
        self.own_marks.retain(|name, own| {
            let logged = name.as_tag();
            let logged = logged.and_then(|(tag, is_soft)| self.tag_marks.get(tag, is_soft));
            let known = self.marks.get(name).map(|mark| mark.version).max(logged);
            Some(own.version) > known && own.version >= self.kept_from
        });
    }

    /// Marks these names locally, ahead of the cluster. Older marks in flight do not undo this.
    pub fn mark(&mut self, names: &[Name], mark: Mark, now: UnixMs) {
        if !names.is_empty() {
            for name in names {
                self.own_marks.add(name.clone(), mark);
            }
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
                self.revoke_tagged_permits();
                self.log_tagged_reads();
                self.rounds.deferral.note_mark();
            }
            Scope::Any => {
                self.permits.revoke_all();
                self.log_everything();
                self.rounds.is_urgent = true;
            }
        }
        let marks = self.all_marks().into_iter();
        let marks = marks.filter(|marks| !marks.is_empty());
        let logged = Some(&self.tag_marks).filter(|marks| !marks.is_empty());
        let newest = marks.map(Marks::newest).chain(logged.map(TagMarks::newest));
        let after_marks = newest.max().map_or(Version::ZERO, Version::next);
        self.all_kept_from = self.kept_from.max(after_marks);
        self.rounds.waits.get_or_insert(now);
    }

    fn round_period_ms(&self) -> u64 {
        match self.tag_marks.is_empty() {
            true => 1,
            false => (self.tombstone_ttl_ms / PERIODS_PER_TOMBSTONE).clamp(1, PERIOD_MS_MAX),
        }
    }

    /// Counts the marked items in a sample. It has the same share of each table, because a hash tag
    /// puts similar keys together.
    fn sample_marked(&mut self) -> usize {
        let stored = self.stored_total().max(SAMPLE_ITEMS);
        let (mut next, mut passed, mut sampled, mut marked) = (Position::START, 0, 0, 0);
        while let Some((span, len)) = self.step_from(next) {
            (next, passed) = (span.end(), passed + len);
            let due = passed * SAMPLE_ITEMS / stored;
            for id in self.ids(span).take(due - sampled) {
                marked += usize::from(self.fate_of(&self.slab[id]) != Fate::Kept);
            }
            sampled = due;
        }
        self.stats.swept += sampled as u64;
        marked
    }

    /// Applies clears and marks: removes, or flags as stale, at most `steps_max` items. Scans about
    /// as many, give or take a table and a sample.
    ///
    /// Returns whether there is more to do.
    pub fn clear_step(&mut self, steps_max: usize, now: UnixMs) -> bool {
        if self.rounds.deferral.take_due_sample(now) && self.sample_marked() >= SAMPLE_FINDS_MIN {
            self.rounds.deferral.end();
        }
        self.rounds.begin_if_due(now);
        let mut left = steps_max;
        while left > 0
            && let Some((span, looked_at)) = self.rounds.next.and_then(|next| self.step_from(next))
        {
            self.partitions.fetch_keys(&self.slab, span);
            let ids = self.ids(span);
            let fates = ids.map(|id| (id, self.fate_of(&self.slab[id])));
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
            self.rounds.deferral.note_finds(marked.len());
            // The span may have more marked items, so the next step revisits it.
            if marked.len() == left {
                return true;
            }
            self.rounds.go_on(span.end(), now, self.round_period_ms());
            if self.rounds.next.is_none() {
                let (items, life_ms) = (self.stored_total(), self.tombstone_ttl_ms);
                self.rounds
                    .deferral
                    .begin(self.rounds.began, items, life_ms);
            }
            self.stats.swept += looked_at as u64;
            left = left.saturating_sub(looked_at);
        }
        self.rounds.next.is_some()
    }
}
