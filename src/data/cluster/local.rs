//! One core's items and the clock that stamps their versions.

use std::sync::Arc;

use super::invalidation::Forget;
use super::leases::{LeaseAnswer, Leases};
use super::message::WriteOp;
use super::records::Records;
use super::scripts::StoredScripts;
use crate::clock::{HybridClock, Origin, UnixMs, Version};
use crate::commands::lease::{LeaseAsk, LeaseToken};
use crate::commands::{Action, Batch, Command, is_second_read};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::Misses;
use crate::store::{
    Applied, Arrival, Attributes, Content, HotKeys, ItemView, Mark, Marks, Resident, Shard, Spare,
    TagMarks, TooLarge, ValueIn, Write,
};

/// One core's items and clock. Invariant: the clock is never behind a version applied here.
#[derive(Debug)]
pub struct LocalStore {
    shard: Shard,
    clock: HybridClock,
    origin: Origin,
    hot: HotKeys,
    pub misses: Misses,
    leases: Leases,
    scripts: StoredScripts,
    records: Records,
    invalidations: u32,
}

impl LocalStore {
    /// Creates the store for one core of the node `origin`.
    pub fn new(shard: Shard, origin: Origin) -> Self {
        Self {
            shard,
            clock: HybridClock::new(origin),
            origin,
            misses: Misses::default(),
            hot: HotKeys::new(u64::from(origin.0)),
            leases: Leases::default(),
            scripts: StoredScripts::default(),
            records: Records::default(),
            invalidations: 0,
        }
    }

    /// The keys that are used most, by clients and by other nodes.
    pub fn hot_keys(&self) -> &HotKeys {
        &self.hot
    }

    /// Mutable access, to age the counts.
    pub fn hot_keys_mut(&mut self) -> &mut HotKeys {
        &mut self.hot
    }

    /// This core's leases and waiting readers.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Mutable access, to queue or wake readers.
    pub fn leases_mut(&mut self) -> &mut Leases {
        &mut self.leases
    }

    /// Grants a key's lease if its value needs recomputing and no other reader has the lease.
    pub fn ask_lease(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        ask: &LeaseAsk,
        now: UnixMs,
    ) -> LeaseAnswer {
        self.shard.heed_soft_marks(hash, key, now);
        let item = self.shard.peek(hash, key, now);
        let is_due = item.map_or(ask.of_missing, |item| {
            ask.is_due(item.version, item.attributes, item.expires_at, now)
        });
        if !is_due {
            return LeaseAnswer::NotDue;
        }
        let known = self
            .shard
            .resident(hash, key)
            .map(|item| as_written(item, now));
        let attributes = item.map_or(Attributes::NONE, |item| item.attributes);
        let unmarked_from = self.shard.invalidations().unmarked_from(key, attributes);
        // A lease granted before an invalidation can no longer store its value.
        self.leases
            .end_if(hash, |given| given.is_void(known, unmarked_from));
        // Whatever was forgotten of the key counts as gone, like what was cleared.
        let denied = self.shard.denial(hash, key).filter(|_| known.is_none());
        let kept_from = self.shard.invalidations().kept_from(key);
        let kept_from = denied.map_or(kept_from, |denial| denial.version);
        let token = LeaseToken::new(
            known,
            kept_from,
            self.shard.invalidations().after_partial_marks(),
            now,
        );
        self.leases.ask(hash, ask.lease_ms, token, now)
    }

    /// Whether a key, and the tags in `attributes`, are certainly untouched since the lease was
    /// granted. `newest` is the newest item known to a quorum, even if deleted or expired.
    pub fn is_untouched(
        &self,
        token: LeaseToken,
        key: &[u8],
        attributes: Attributes<'_>,
        newest: Option<Resident>,
        now: UnixMs,
    ) -> bool {
        let unmarked_from = self.shard.invalidations().unmarked_from(key, attributes);
        let remembered_ms = self
            .shard
            .limits()
            .tombstone_expiry(now)
            .0
            .saturating_sub(now.0);
        // A denial may stand for a write since the grant only if it is newer than the token.
        let newest =
            newest.filter(|item| item.origin != Origin::DENIAL || item.version > token.version());
        let newest = newest.map(|item| as_written(item, now));
        token.holds(newest, unmarked_from, now, remembered_ms)
            || planted(Mutation::FillWhateverCame)
    }

    /// The live commit records.
    #[inline]
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// See [`Records::ask_to_finish`]. The next ballot is above this one.
    pub fn ask_to_finish(&mut self, partition: PartitionId, ballot: Version) -> bool {
        self.clock.observe(ballot);
        self.records.ask_to_finish(&self.shard, partition, ballot)
    }

    /// See [`Records::note_retired`].
    pub fn note_retired(&mut self, partition: PartitionId, version: Version) {
        self.records.note_retired(partition, version);
    }

    /// Reaps all but the collections that a live record, or a transaction that `has_promise`, may patch,
    /// and the values that are spared.
    pub fn reap(
        &mut self,
        now: UnixMs,
        steps_max: usize,
        has_promise: impl Fn(KeyHash, (Version, Origin)) -> bool,
        spare: Option<Spare<'_>>,
    ) -> bool {
        self.shard
            .reap_sparing(now, steps_max, spare, |hash, item| {
                (self.records.version(hash.partition()).is_some() || has_promise(hash, item))
                    && !planted(Mutation::ReapAwaitedBase)
            })
    }

    /// See [`Records::take_abandoned`].
    pub fn take_abandoned_records(
        &mut self,
        now: UnixMs,
        rank: impl Fn(PartitionId) -> usize,
    ) -> Vec<(PartitionId, Version)> {
        self.records.take_abandoned(&self.shard, now, rank)
    }

    /// This node's origin.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// The items themselves.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The items themselves, for housekeeping (reaping, eviction, clearing).
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// A version newer than all that was applied or observed here.
    #[inline]
    pub fn stamp(&mut self, now: UnixMs) -> Version {
        self.clock.stamp(now)
    }

    /// Like `stamp`, for a conditional write.
    pub fn stamp_conditional(&mut self, now: UnixMs) -> Version {
        self.clock.stamp_conditional(now)
    }

    /// The newest version that was stamped or observed here.
    pub fn newest(&self) -> Version {
        self.clock.newest()
    }

    /// Sets this node's number in the cluster, which keeps its versions apart from its peers'.
    pub fn set_number(&mut self, (number, count): (usize, usize)) {
        self.clock.set_number(number, count);
    }

    /// See [`HybridClock::leave_gap`].
    pub fn leave_gap(&mut self, count: usize, now: UnixMs) {
        self.clock.leave_gap(count as u64, now);
    }

    /// Advances the clock to a version seen elsewhere.
    pub fn observe(&mut self, seen: Version) {
        self.clock.observe(seen);
    }

    fn observe_invalidation(&mut self, version: Version) {
        self.clock.observe(version);
        self.invalidations = self.invalidations.wrapping_add(1);
    }

    /// A number that changes whenever this core may have learned of a clear or a mark.
    pub fn invalidations(&self) -> u32 {
        self.invalidations
    }

    /// When a tombstone written now expires.
    pub fn tombstone_expiry(&self, now: UnixMs) -> UnixMs {
        self.shard.limits().tombstone_expiry(now)
    }

    /// Clears everything written up to `version`, except scripts. Such writes that arrive later are
    /// stale.
    pub fn clear(&mut self, version: Version, now: UnixMs) {
        self.observe_invalidation(version);
        if !self.shard.invalidations().has_cleared(version)
            && self.scripts.carry_over(&mut self.shard, version, now)
        {
            self.clock.observe(version.next());
        }
        self.shard.clear(version, now);
    }

    /// Stamps a version, clears or marks up to it, and returns it. This is one step, so no
    /// conditional write can read an invalidated item and get a newer version.
    pub fn forget(&mut self, what: &Forget, now: UnixMs) -> Version {
        let version = self.clock.stamp(now).max(what.mark.version);
        self.observe_invalidation(version);
        if what.everything {
            self.clear(version, now);
        }
        let mark = Mark {
            version,
            ..what.mark
        };
        self.shard.mark(&what.names, mark, now);
        version
    }

    /// Applies the cluster's marks; see [`Shard::follow_marks`].
    pub fn follow_marks(&mut self, marks: &Arc<Marks>, now: UnixMs) {
        self.observe_invalidation(marks.newest());
        self.shard.follow_marks(marks, now);
    }

    /// Applies the marks of the cluster's tag log.
    pub fn follow_tag_marks(&mut self, marks: TagMarks, now: UnixMs) {
        self.observe_invalidation(marks.newest());
        self.shard.follow_tag_marks(marks, now);
    }

    /// Reads a key.
    #[inline]
    pub fn get(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        if self.hot.touch(hash, key) {
            self.sample_read(hash, key, now);
        }
        self.shard.get(hash, key, now)
    }

    /// Reads the key of a command.
    #[inline]
    pub fn get_for(&mut self, command: &Command<'_>, now: UnixMs) -> Option<ItemView<'_>> {
        match &command.action {
            Action::Query(request) => self.query(command.hash, command.key, request.bytes(), now),
            _ => self.get(command.hash, command.key, now),
        }
    }

    /// Reads the key of a query.
    pub fn query(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        request: &[u8],
        now: UnixMs,
    ) -> Option<ItemView<'_>> {
        if !is_second_read(request) {
            return self.get(hash, key, now);
        }
        self.shard.heed_soft_marks(hash, key, now);
        self.shard.peek(hash, key, now)
    }

    /// Reads a key for a proposer. A change counts its hits and misses itself.
    #[inline]
    pub fn fetch(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        is_for_change: bool,
        now: UnixMs,
    ) -> Option<ItemView<'_>> {
        match is_for_change {
            true => self.shard.get_for_change(hash, key, now),
            false => self.get(hash, key, now),
        }
    }

    #[cold]
    fn sample_read(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) {
        self.shard.note_hit(hash);
        if self.shard.peek(hash, key, now).is_none() && !is_record(key) {
            self.misses.add(key);
        }
    }

    /// Sweeps copy permits, adding other cores' reads of their copies to the hot key counts.
    pub fn sweep_permits(&mut self) {
        let Self { shard, hot, .. } = self;
        shard.sweep_permits(|hash, key, uses| hot.add(hash, key, u64::from(uses)));
    }

    /// A key's metadata, even if it is deleted or expired.
    pub fn resident(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        self.shard.resident(hash, key)
    }

    /// The latest time at which a key's item or tombstone was stored.
    pub fn stored_by(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> UnixMs {
        let item = self.resident(hash, key);
        self.arrival(item.map(|it| it.version), now).stored_by
    }

    #[inline]
    fn arrival(&mut self, version: Option<Version>, now: UnixMs) -> Arrival {
        version.map_or(Arrival::NONE, |version| Arrival {
            version,
            stored_by: self.shard.arrivals_mut().stored_by(version, now),
        })
    }

    /// Notes that time for what a read has just found here, or has not found.
    #[inline]
    pub fn note_arrival(&mut self, batch: &mut Batch, index: usize, now: UnixMs) {
        if batch.is_plain_read(index) {
            let version = batch.found_version(index).or_else(|| {
                let gone = self.resident(batch.hash(index), batch.command(index).key);
                gone.map(|it| it.version)
            });
            batch.set_arrival(index, self.arrival(version, now));
        }
    }

    /// What this owner knows of a key: its item's metadata, or else its denial.
    pub fn known(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        self.resident(hash, key)
            .or_else(|| self.shard.denial(hash, key))
    }

    /// Raises a partition's floor to a version from elsewhere. Its items stay.
    pub fn raise_floor(&mut self, partition: PartitionId, floor: Version) {
        self.clock.observe(floor);
        self.shard.floors_mut().raise(partition, floor);
    }

    /// Stamps and applies a local write.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] if the value does not fit. The old item stays.
    pub fn write(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        content: Content<'_>,
        now: UnixMs,
    ) -> Result<Version, TooLarge> {
        let version = self.clock.stamp(now);
        let applied = self.apply(self.own_write(hash, key, version, content), now)?;
        debug_assert!(
            applied == Applied::Stored,
            "a fresh stamp is newer than all before it"
        );
        Ok(version)
    }

    /// Writes a key and returns its new version.
    ///
    /// # Errors
    ///
    /// As [`LocalStore::write`].
    pub fn put(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: ValueIn<'_>,
        attributes: Attributes<'_>,
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> Result<Version, TooLarge> {
        let content = self.content(value, attributes, expires_at, now);
        self.write(hash, key, content, now)
    }

    /// The content to store for a value. An already expired value becomes a tombstone; otherwise an
    /// owner that misses the write could resurrect the old value.
    #[inline]
    pub fn content<'a>(
        &self,
        value: ValueIn<'a>,
        attributes: Attributes<'a>,
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> Content<'a> {
        match expires_at {
            Some(at) if at <= now => self.tombstone(now),
            _ => Content::Value {
                value,
                attributes,
                expires_at,
            },
        }
    }

    /// Deletes a key, leaving a tombstone.
    ///
    /// # Errors
    ///
    /// As [`LocalStore::write`].
    pub fn delete(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Result<Version, TooLarge> {
        self.write(hash, key, self.tombstone(now), now)
    }

    /// The content to store for a delete.
    #[inline]
    pub fn tombstone(&self, now: UnixMs) -> Content<'static> {
        Content::Tombstone {
            expires_at: self.tombstone_expiry(now),
            kept: false,
        }
    }

    /// A write whose version was stamped here.
    #[inline]
    pub fn own_write<'a>(
        &self,
        hash: KeyHash,
        key: &'a [u8],
        version: Version,
        content: Content<'a>,
    ) -> Write<'a> {
        Write {
            hash,
            key,
            version,
            origin: self.origin,
            content,
        }
    }

    /// Restores an item after a restart. Does not count as key use. Returns whether it fits.
    pub fn restore(&mut self, write: Write<'_>, now: UnixMs) -> bool {
        let Write { hash, key, .. } = write;
        let version = write.version;
        self.clock.observe(version);
        self.scripts.note(&self.shard, key);
        let fits = self
            .shard
            .while_flat(|shard| shard.apply_admitted(write, now))
            .is_ok();
        if is_record(key) {
            self.records.follow(&self.shard, hash.partition(), now);
        }
        if !fits {
            let _ = self.shard.apply(eviction(hash, key, version), now);
        }
        fits
    }

    /// Applies a client's write, which was stamped here.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] if the write exceeds the value limit or does not fit. The old item stays.
    pub fn apply(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        self.apply_as_used(Shard::apply, write, now)
    }

    /// Applies a write that its coordinator has checked against its own value limit.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] if the write does not fit. The old item stays.
    #[inline(always)]
    pub fn apply_admitted(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        self.apply_as_used(Shard::apply_admitted, write, now)
    }

    /// Applies an item from anti-entropy, which comes with its heat. One that does not fit counts as
    /// evicted here: otherwise its partition would never be complete.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] if not even its key fits.
    pub fn apply_copied(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        let evicted = eviction(write.hash, write.key, write.version);
        self.apply_with(Shard::apply_admitted, write, now)
            .or_else(|_| self.apply_with(Shard::apply, evicted, now))
    }

    fn apply_as_used(
        &mut self,
        apply: impl FnOnce(&mut Shard, Write<'_>, UnixMs) -> Result<Applied, TooLarge>,
        write: Write<'_>,
        now: UnixMs,
    ) -> Result<Applied, TooLarge> {
        let Write { hash, key, .. } = write;
        let applied = self.apply_with(apply, write, now)?;
        if applied == Applied::Stored {
            self.shard.presume_used(hash, key);
        }
        Ok(applied)
    }

    #[inline(always)]
    fn apply_with(
        &mut self,
        apply: impl FnOnce(&mut Shard, Write<'_>, UnixMs) -> Result<Applied, TooLarge>,
        write: Write<'_>,
        now: UnixMs,
    ) -> Result<Applied, TooLarge> {
        let Write {
            hash, key, version, ..
        } = write;
        let is_record = is_record(key);
        if !is_record {
            self.hot.touch(hash, key);
        }
        self.scripts.note(&self.shard, write.key);
        let is_value = matches!(write.content, Content::Value { .. });
        let applied = apply(&mut self.shard, write, now)?;
        self.clock.observe(version);
        if applied == Applied::Stored {
            self.leases.written(hash, version, is_value);
            if is_record {
                self.records.follow(&self.shard, hash.partition(), now);
            }
        }
        Ok(applied)
    }
}

/// The denial that takes the place of an item which does not fit, so that no older value returns.
fn eviction(hash: KeyHash, key: &[u8], version: Version) -> Write<'_> {
    WriteOp::tombstone(key, Resident::denial(version)).for_store(hash)
}

/// Undoes the reaping of an expired value. Its tombstone is no delete, and voids no lease.
fn as_written(item: Resident, now: UnixMs) -> Resident {
    let has_expired = !item.is_current(now) && item.origin != Origin::DENIAL;
    Resident {
        tombstone: item.tombstone && !has_expired,
        ..item
    }
}
