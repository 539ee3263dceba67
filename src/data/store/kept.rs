//! Items that are kept from eviction, such as locks, and their tombstones.
//!
//! A write can ask for its item to be kept ([`Attributes::is_kept`](super::Attributes::is_kept)).
//! The eviction policy never sees such an item, but it can be deleted, overwritten or expire as
//! usual. Expiry also leaves a tombstone, with the item's version. Otherwise an older value could
//! reappear from an owner that missed the write.
//!
//! **Room.** Items that live for at most [`LOCK_MS_MAX`] have a pool of their own, so long-lived
//! ones never take a lock's place. Each pool admits items up to 1/[`KEPT_SHARE`] of the shard's item
//! and byte limits. Commands that take locks also fill caches, so items that are only presumed to be
//! locks stop earlier ([`Tier`]). Items that find no room are stored as ordinary ones and counted
//! ([`ShardStats::unkept`](super::ShardStats::unkept)).
//!
//! A lock that only one owner keeps is not protected. So the coordinator of a conditional write
//! decides for all owners, from what a quorum reports ([`Tiers`]), and an owner follows that
//! decision up to half as much again as its limit.
//!
//! Tombstones have a separate limit of the same size, so held locks never displace the tombstones of
//! released ones. A 1 GiB shard remembers about 3,000 locks a second for five minutes.

use super::attributes::Attributes;
use super::item::{Item, ItemId};
use super::list::List;
use super::slab::Slab;
use super::write::{Content, Write};
use crate::clock::{Origin, UnixMs, Version};
use crate::mutation::{Mutation, planted};
use crate::namespace;

/// Each pool may use 1/N of the shard's limits.
const KEPT_SHARE: usize = 10;

/// The longest life of an item in the pool for locks.
pub const LOCK_MS_MAX: u64 = 15 * 60_000;

/// An item that lives no longer than this is a lock, whoever asks to keep it.
const BRIEF_MS_MAX: u64 = 60_000;

/// How far into its pool an item is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The whole pool for locks.
    Lock,
    /// Half of it.
    PresumedLock,
    /// The whole pool for long-lived items.
    Lasting,
    /// A quarter of it. This covers a lock that gets its expiry from a second command.
    PresumedLasting,
}

impl Tier {
    const ALL: [Self; 4] = [
        Self::Lock,
        Self::PresumedLock,
        Self::Lasting,
        Self::PresumedLasting,
    ];

    /// The tier of a value, if it asks to be kept or is presumed to be a lock.
    pub fn of(
        attributes: Attributes<'_>,
        version: Version,
        expires_at: Option<UnixMs>,
    ) -> Option<Self> {
        let is_presumed = attributes.is_presumed_lock();
        let tier = match life_ms(version, expires_at) {
            life_ms if life_ms <= BRIEF_MS_MAX => Self::Lock,
            ..=LOCK_MS_MAX if is_presumed => Self::PresumedLock,
            ..=LOCK_MS_MAX => Self::Lock,
            _ if is_presumed => Self::PresumedLasting,
            _ => Self::Lasting,
        };
        (is_presumed || attributes.is_kept()).then_some(tier)
    }

    /// Whether the tier is in the pool for locks.
    pub fn is_lock(self) -> bool {
        matches!(self, Self::Lock | Self::PresumedLock)
    }

    fn limit(self, of_pool: usize) -> usize {
        match self {
            Self::Lock | Self::Lasting => of_pool,
            Self::PresumedLock => of_pool / 2,
            Self::PresumedLasting => of_pool / 4,
        }
    }
}

fn life_ms(version: Version, expires_at: Option<UnixMs>) -> u64 {
    expires_at.map_or(u64::MAX, |at| at.0.saturating_sub(version.stamped_at().0))
}

/// A set of tiers. The bits are sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiers(pub u8);

impl Tiers {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// No tier: commit records have used up their share, so further transactions have to wait.
    pub const RECORDS: Self = Self(1 << Tier::ALL.len());

    /// Whether the set has this tier.
    pub fn contains(self, tier: Tier) -> bool {
        self.0 & 1 << tier as u8 != 0
    }

    /// The union of two sets.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The lists of [`Kept`], in the order in which they give way as a last resort.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pool {
    Tombstones,
    Lasting,
    /// Each stands for a kept value of another owner, which bounds their number.
    Doubts,
    Locks,
    /// The commit records of transactions. An owner always keeps them; see [`Tiers::RECORDS`].
    Records,
}

impl Pool {
    #[inline(always)]
    pub(super) fn of(item: Item<'_>) -> Self {
        match item.is_tombstone() {
            true if item.origin() == Origin::DOUBT => Self::Doubts,
            true => Self::Tombstones,
            false if namespace::is_record(item.key()) => Self::Records,
            false => Self::of_value(life_ms(item.version(), item.expires_at()) <= LOCK_MS_MAX),
        }
    }

    fn of_value(is_lock: bool) -> Self {
        if is_lock { Self::Locks } else { Self::Lasting }
    }
}

/// The kept items of a shard. See the module's comment.
pub(super) struct Kept {
    /// One for each [`Pool`], with the oldest item first.
    groups: [Group; 5],
    items_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Group {
    list: List,
    /// The total charge of the list's items.
    bytes: usize,
}

impl Kept {
    /// For a shard with these bounds.
    pub(super) fn new(items_max: usize, bytes_max: usize) -> Self {
        Self {
            groups: Default::default(),
            items_max: items_max / KEPT_SHARE,
            bytes_max: bytes_max / KEPT_SHARE,
        }
    }

    /// Follows a change of the shard's byte limit. Items that are kept stay so.
    pub(super) fn set_shard_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max / KEPT_SHARE;
    }

    /// How many items are kept, tombstones not counted.
    pub(super) fn len(&self) -> usize {
        self.group(Pool::Locks).list.len() + self.group(Pool::Lasting).list.len()
    }

    /// The number of tombstones of kept items.
    pub(super) fn tombstones(&self) -> usize {
        self.group(Pool::Tombstones).list.len() + self.group(Pool::Doubts).list.len()
    }

    /// The tiers that admit no more items.
    pub(super) fn full_tiers(&self) -> Tiers {
        let is_full = |tier: &Tier| {
            let group = self.group(Pool::of_value(tier.is_lock()));
            group.list.len() >= tier.limit(self.items_max)
                || group.bytes >= tier.limit(self.bytes_max)
        };
        let full = Tier::ALL.into_iter().filter(is_full);
        let records = match self.group(Pool::Records).bytes >= self.bytes_max {
            true => Tiers::RECORDS,
            false => Tiers::NONE,
        };
        Tiers(full.fold(records.0, |bits, tier| bits | 1 << tier as u8))
    }

    /// Whether there is room to keep a value that overwrites `replaced`.
    pub(super) fn has_room(&self, write: &Write<'_>, replaced: Option<Item<'_>>) -> bool {
        let Content::Value { expires_at, .. } = write.content else {
            return true;
        };
        if namespace::is_record(write.key) {
            return !planted(Mutation::EvictRecord);
        }
        let pool = Pool::of_value(life_ms(write.version, expires_at) <= LOCK_MS_MAX);
        let replaced = replaced.filter(|item| item.is_kept() && Pool::of(*item) == pool);
        let (freed, freed_bytes) = replaced.map_or((0, 0), |item| (1, item.charge()));
        let limit = |max: usize| match write.version.is_conditional() {
            true => max + max / 2,
            false => max,
        };
        let group = self.group(pool);
        // Items grow when they are made stale, which can take them beyond the bound.
        let bytes_left = limit(self.bytes_max).saturating_sub(group.bytes - freed_bytes);
        group.list.len() - freed < limit(self.items_max) && write.shape().charge() <= bytes_left
    }

    /// The oldest tombstone, if it must be purged to fit a new one of `charge` bytes.
    pub(super) fn surplus(&self, charge: usize) -> Option<ItemId> {
        let tombstones = self.group(Pool::Tombstones);
        let is_over = tombstones.bytes + charge > self.bytes_max;
        tombstones.list.front().filter(|_| is_over)
    }

    /// The victim of last resort: the oldest tombstone, or else the oldest item.
    pub(super) fn oldest(&self) -> Option<ItemId> {
        self.groups.iter().find_map(|group| group.list.front())
    }

    /// Adds an item that is in no list.
    pub(super) fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        let group = self.group_of(slab.item(id));
        group.bytes += slab.item(id).charge();
        group.list.push_back(slab, id);
    }

    /// Removes an item, which must be present.
    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        let group = self.group_of(slab.item(id));
        group.bytes -= slab.item(id).charge();
        group.list.remove(slab, id);
    }

    /// Makes an item of the pool `from` the newest, after it was overwritten in its block.
    pub(super) fn renew(&mut self, slab: &mut Slab, id: ItemId, from: Pool) {
        let group = &mut self.groups[from as usize];
        group.bytes -= slab.item(id).charge();
        group.list.remove(slab, id);
        self.insert(slab, id);
    }

    /// Relinks an item that has moved to `id`.
    pub(super) fn moved(&mut self, slab: &mut Slab, id: ItemId) {
        self.group_of(slab.item(id)).list.moved(slab, id);
    }

    fn group(&self, pool: Pool) -> &Group {
        &self.groups[pool as usize]
    }

    fn group_of(&mut self, item: Item<'_>) -> &mut Group {
        &mut self.groups[Pool::of(item) as usize]
    }
}
