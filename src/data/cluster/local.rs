//! One core's items and the clock that stamps their versions.

use std::sync::Arc;

use super::leases::{LeaseAnswer, Leases};
use crate::clock::{HybridClock, Origin, UnixMs, Version};
use crate::commands::lease::{LeaseAsk, LeaseToken};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{
    Applied, Attributes, Content, HotKeys, ItemView, Mark, Marks, Name, Resident, Shard, TooLarge,
    ValueIn, Write,
};

/// What the cores of a node clear or mark before others hear of it.
#[derive(Clone, Debug)]
pub struct Forget {
    /// Whether it is everything.
    pub everything: bool,
    /// Or what these names concern.
    pub names: Vec<Name>,
    /// Up to this version at least, and until when that is remembered.
    pub mark: Mark,
}

/// The items of one core, and its clock. Invariant: the clock is behind nothing
/// that was ever applied here.
#[derive(Debug)]
pub struct LocalStore {
    shard: Shard,
    clock: HybridClock,
    origin: Origin,
    hot: HotKeys,
    leases: Leases,
}

impl LocalStore {
    /// The store of one core of the node called by `origin`.
    pub fn new(shard: Shard, origin: Origin) -> Self {
        Self {
            shard,
            clock: HybridClock::new(origin),
            origin,
            hot: HotKeys::new(u64::from(origin.0)),
            leases: Leases::default(),
        }
    }

    /// The keys that are used most, by clients and by other nodes.
    pub fn hot_keys(&self) -> &HotKeys {
        &self.hot
    }

    /// The same, to be aged.
    pub fn hot_keys_mut(&mut self) -> &mut HotKeys {
        &mut self.hot
    }

    /// Who computes what is missing here, and who waits for it.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// The same, for those who begin to wait, or go on.
    pub fn leases_mut(&mut self) -> &mut Leases {
        &mut self.leases
    }

    /// Gives the lease of a key whose value is to be computed, unless somebody has it.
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
        let known = self.shard.resident(hash, key);
        let attributes = item.map_or(Attributes::NONE, |item| item.attributes);
        let unmarked_from = self.shard.unmarked_from(key, attributes);
        // Whoever has the lease since before the value was invalidated computes it in vain.
        self.leases
            .end_if(hash, |given| given.is_void(known, unmarked_from));
        let kept_from = self.shard.kept_from(key);
        let token = LeaseToken::new(known, kept_from, self.shard.after_partial_marks(), now);
        self.leases.ask(hash, ask.lease_ms, token, now)
    }

    /// Whether nothing can have happened to a key since its lease was given, if this is the newest that a quorum of its owners knows of
    /// it, deleted and expired items too; nor to the tags of what is to be put.
    pub fn is_untouched(
        &self,
        token: LeaseToken,
        key: &[u8],
        attributes: Attributes<'_>,
        newest: Option<Resident>,
        now: UnixMs,
    ) -> bool {
        let unmarked_from = self.shard.unmarked_from(key, attributes);
        let remembered_ms = self.shard.tombstone_expiry(now).0.saturating_sub(now.0);
        token.holds(newest, unmarked_from, now, remembered_ms)
            || planted(Mutation::FillWhateverCame)
    }

    /// Who this node is in versions.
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

    /// The same for a conditional write.
    pub fn stamp_conditional(&mut self, now: UnixMs) -> Version {
        self.clock.stamp_conditional(now)
    }

    /// The newest version that was stamped or observed here.
    pub fn newest(&self) -> Version {
        self.clock.newest()
    }

    /// Tells the number of this node among all, by which it stamps other versions than they do.
    pub fn set_number(&mut self, number: usize) {
        self.clock.set_number(number);
    }

    /// Learns of a version that exists elsewhere.
    pub fn observe(&mut self, seen: Version) {
        self.clock.observe(seen);
    }

    /// Until when a delete stamped now is remembered.
    pub fn tombstone_expiry(&self, now: UnixMs) -> UnixMs {
        self.shard.tombstone_expiry(now)
    }

    /// Forgets everything written up to `version`; what comes later under such a version is
    /// stale.
    pub fn clear(&mut self, version: Version, now: UnixMs) {
        self.clock.observe(version);
        self.shard.clear(version, now);
    }

    /// Clears everything, or marks names, in the turn in which the version is stamped: so no change sees what is forgotten
    /// and comes out newer. Says up to which version.
    pub fn forget(&mut self, what: &Forget, now: UnixMs) -> Version {
        let version = self.clock.stamp(now).max(what.mark.version);
        self.clock.observe(version);
        if what.everything {
            self.shard.clear(version, now);
        }
        let mark = Mark {
            version,
            ..what.mark
        };
        self.shard.mark(&what.names, mark, now);
        version
    }

    /// The same for what marks concern; see [`Shard::follow_marks`].
    pub fn follow_marks(&mut self, marks: &Arc<Marks>, now: UnixMs) {
        self.clock.observe(marks.newest());
        self.shard.follow_marks(marks, now);
    }

    /// Reads a key.
    #[inline]
    pub fn get(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        self.hot.touch(hash, key);
        self.shard.get(hash, key, now)
    }

    /// Hears of what other cores have read from their copies.
    pub fn sweep_permits(&mut self) {
        let Self { shard, hot, .. } = self;
        shard.sweep_permits(|hash, key, uses| hot.add(hash, key, u64::from(uses)));
    }

    /// What is known of a key, even if it is deleted or expired.
    pub fn resident(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        self.shard.resident(hash, key)
    }

    /// Takes in a write of this node under a fresh version.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] when the value does not fit; what the key held stays.
    pub fn write(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        content: Content<'_>,
        now: UnixMs,
    ) -> Result<Version, TooLarge> {
        let version = self.clock.stamp(now);
        let applied = self.apply(hash, key, version, self.origin, content, now)?;
        debug_assert!(
            applied == Applied::Stored,
            "a fresh stamp is newer than all before it"
        );
        Ok(version)
    }

    /// Writes a key and tells the version it got.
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

    /// What a value leaves that is written now. One that has expired already leaves a tombstone: without it, an owner that
    /// misses the write could show again what the key held before.
    #[inline]
    pub fn content<'a>(
        &self,
        value: ValueIn<'a>,
        attributes: Attributes<'a>,
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> Content<'a> {
        match expires_at {
            Some(at) if at <= now => Content::Tombstone {
                expires_at: self.tombstone_expiry(now),
                kept: false,
            },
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
        let content = Content::Tombstone {
            expires_at: self.tombstone_expiry(now),
            kept: false,
        };
        self.write(hash, key, content, now)
    }

    /// Takes in what this node held before it was stopped, unless it is too large by now. Nobody uses the key by that.
    pub fn restore(&mut self, write: Write<'_>, now: UnixMs) {
        self.clock.observe(write.version);
        let _ = self.shard.apply(write, now);
    }

    /// Takes in a write that was stamped here or elsewhere.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] when it does not fit; what the key held stays.
    pub fn apply(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        version: Version,
        origin: Origin,
        content: Content<'_>,
        now: UnixMs,
    ) -> Result<Applied, TooLarge> {
        self.hot.touch(hash, key);
        let is_value = matches!(content, Content::Value { .. });
        let write = Write {
            hash,
            key,
            version,
            origin,
            content,
        };
        let applied = self.shard.apply(write, now)?;
        self.clock.observe(version);
        if applied == Applied::Stored {
            self.leases.written(hash, version, is_value);
        }
        Ok(applied)
    }
}
