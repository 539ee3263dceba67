//! Items that are kept from eviction, such as locks, and their tombstones.
//!
//! A write can ask for its item to be kept ([`Attributes::is_kept`](super::Attributes::is_kept)).
//! The eviction policy never sees such an item, but it can be deleted, overwritten or expire as
//! usual. Expiry also leaves a tombstone, with the item's version. Otherwise an older value could
//! reappear from an owner that missed the write.
//!
//! **Room.** Items have a [`Pool`] for each length of life, so long-lived ones never take a lock's place. Each
//! pool admits items up to 1/[`OWN_SHARE`] of the shard's item and byte limits. Commands that take locks also
//! fill caches, so items that are only presumed to be locks stop earlier ([`Tier`]). Beyond that, items with a TTL are
//! admitted while all pools together have less than 1/[`COMMON_SHARE`]. Items that find no room are stored as
//! ordinary ones and counted ([`ShardStats::unkept`](super::ShardStats::unkept)), but a new brief lock is refused.
//!
//! A lock that only one owner keeps is not protected. So the coordinator of a conditional write
//! decides for all owners, from what a quorum reports ([`Tiers`]), and an owner follows that
//! decision up to half a pool's own share beyond its limits.
//!
//! Tombstones have a separate limit, as large as a pool's own share, so held locks never displace the tombstones of
//! released ones. A 1 GiB shard remembers about 3,000 locks a second for five minutes.

use super::attributes::Attributes;
use super::item::{Item, ItemId, Resident};
use super::list::List;
use super::slab::Slab;
use super::write::{Content, Write};
use crate::clock::{Origin, UnixMs, Version};
use crate::mutation::{Mutation, planted};
use crate::namespace;

/// Each pool may use 1/N of the shard's limits, whatever the others have.
const OWN_SHARE: usize = 10;

/// Together they may use 1/N for items with a TTL.
const COMMON_SHARE: usize = 2;

/// An item of over 1/N of the shard has only its pool's own share. A few such items would leave no room for a large value.
const LARGE_SHARE: usize = 64;

/// The longest life of an item in the pools for locks.
pub const LOCK_MS_MAX: u64 = 15 * 60_000;

/// An item that lives no longer than a minute is a lock, whoever asks to keep it. A write's version can be a
/// little older than the moment from which its TTL counts.
const BRIEF_MS_MAX: u64 = 60_500;

/// An item's pool, and how much of that pool's own share it may use. The numbers are those of its bit in [`Tiers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    Brief = 5,
    Lock = 0,
    /// Half of the share.
    PresumedLock = 1,
    Lasting = 2,
    /// A quarter of the share.
    PresumedLasting = 3,
    Endless = 6,
    /// A quarter of the share. This covers a lock that gets its expiry from a second command.
    PresumedEndless = 7,
}

impl Tier {
    const ALL: [Self; 7] = [
        Self::Brief,
        Self::Lock,
        Self::PresumedLock,
        Self::Lasting,
        Self::PresumedLasting,
        Self::Endless,
        Self::PresumedEndless,
    ];

    /// The tier of a value, if it asks to be kept or is presumed to be a lock.
    pub fn of(
        attributes: Attributes<'_>,
        version: Version,
        expires_at: Option<UnixMs>,
    ) -> Option<Self> {
        let is_presumed = attributes.is_presumed_lock();
        let tier = match (Pool::of_value(version, expires_at), is_presumed) {
            (Pool::Brief, _) => Self::Brief,
            (Pool::Locks, false) => Self::Lock,
            (Pool::Locks, true) => Self::PresumedLock,
            (Pool::Lasting, false) => Self::Lasting,
            (Pool::Lasting, true) => Self::PresumedLasting,
            (_, false) => Self::Endless,
            (_, true) => Self::PresumedEndless,
        };
        (is_presumed || attributes.is_kept()).then_some(tier)
    }

    /// Whether an item of this tier takes the place of a kept one, and so needs no room.
    pub fn replaces(self, kept: Resident) -> bool {
        self.pool() == Pool::of_value(kept.version, kept.expires_at)
    }

    fn pool(self) -> Pool {
        match self {
            Self::Brief => Pool::Brief,
            Self::Lock | Self::PresumedLock => Pool::Locks,
            Self::Lasting | Self::PresumedLasting => Pool::Lasting,
            Self::Endless | Self::PresumedEndless => Pool::Endless,
        }
    }

    /// It may use 1/N of the shard, whatever the other pools have.
    fn own_share(self) -> usize {
        match self {
            Self::Brief | Self::Lock | Self::Lasting | Self::Endless => OWN_SHARE,
            Self::PresumedLock => 2 * OWN_SHARE,
            Self::PresumedLasting | Self::PresumedEndless => 4 * OWN_SHARE,
        }
    }
}

/// A set of tiers. The bits are sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiers(pub u8);

impl Tiers {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// No tier: commit records have used up their share, so further transactions have to wait.
    pub const RECORDS: Self = Self(1 << 4);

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
    /// Values that live longer than [`LOCK_MS_MAX`].
    Lasting,
    /// Values without a TTL.
    Endless,
    /// Each stands for a kept value of another owner, which bounds their number.
    Doubts,
    Locks,
    /// Values that live for at most [`BRIEF_MS_MAX`].
    Brief,
    /// The commit records of transactions. An owner always keeps them; see [`Tiers::RECORDS`].
    Records,
}

impl Pool {
    const OF_VALUES: [Self; 4] = [Self::Brief, Self::Locks, Self::Lasting, Self::Endless];

    #[inline(always)]
    pub(super) fn of(item: Item<'_>) -> Self {
        match item.is_tombstone() {
            true if item.origin() == Origin::DOUBT => Self::Doubts,
            true => Self::Tombstones,
            false if namespace::is_of_transaction(item.key()) => Self::Records,
            false => Self::of_value(item.version(), item.expires_at()),
        }
    }

    fn of_value(version: Version, expires_at: Option<UnixMs>) -> Self {
        match expires_at.map(|at| at.0.saturating_sub(version.stamped_at().0)) {
            Some(life_ms) if life_ms <= BRIEF_MS_MAX => Self::Brief,
            Some(life_ms) if life_ms <= LOCK_MS_MAX => Self::Locks,
            Some(_) => Self::Lasting,
            None => Self::Endless,
        }
    }
}

/// An amount of items, or a limit on them.
#[derive(Clone, Copy, Default)]
struct Amount {
    items: usize,
    bytes: usize,
}

impl Amount {
    fn share(self, one_in: usize) -> Self {
        Self {
            items: self.items / one_in,
            bytes: self.bytes / one_in,
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            items: self.items + other.items,
            bytes: self.bytes + other.bytes,
        }
    }

    /// Whether another item of `charge` bytes stays within `limit`.
    fn leaves(self, charge: usize, limit: Self) -> bool {
        self.items < limit.items && self.bytes + charge <= limit.bytes
    }
}

/// The kept items of a shard. See the module's comment.
pub(super) struct Kept {
    /// One for each [`Pool`], with the oldest item first.
    groups: [Group; 7],
    /// The limits of the shard.
    shard: Amount,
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
            shard: Amount {
                items: items_max,
                bytes: bytes_max,
            },
        }
    }

    /// Follows a change of the shard's byte limit. Items that are kept stay so.
    pub(super) fn set_shard_bytes(&mut self, bytes_max: usize) {
        self.shard.bytes = bytes_max;
    }

    /// How many items are kept, tombstones not counted.
    pub(super) fn len(&self) -> usize {
        self.values().items
    }

    fn amount(&self, pool: Pool) -> Amount {
        let group = self.group(pool);
        Amount {
            items: group.list.len(),
            bytes: group.bytes,
        }
    }

    fn values(&self) -> Amount {
        let amounts = Pool::OF_VALUES.map(|pool| self.amount(pool));
        amounts.into_iter().fold(Amount::default(), Amount::plus)
    }

    /// The largest value that displaces no brief lock. A quarter of the shard is left for tables and partly filled pages.
    #[inline]
    pub(super) fn charge_max(&self) -> usize {
        let (shard, brief) = (self.shard.bytes, self.group(Pool::Brief).bytes);
        // A shard that has shrunk below its locks still takes small values.
        (shard - shard / 4).saturating_sub(brief).max(shard / 8)
    }

    /// The number of tombstones of kept items.
    pub(super) fn tombstones(&self) -> usize {
        self.group(Pool::Tombstones).list.len() + self.group(Pool::Doubts).list.len()
    }

    /// The tiers that admit no more items.
    pub(super) fn full_tiers(&self) -> Tiers {
        let has_common_room = self.values().leaves(1, self.shard.share(COMMON_SHARE));
        let has_room = |tier: Tier| {
            has_common_room && tier.pool() != Pool::Endless
                || (self.amount(tier.pool())).leaves(1, self.shard.share(tier.own_share()))
        };
        let full = Tier::ALL.into_iter().filter(|&tier| !has_room(tier));
        let records = match self.group(Pool::Records).bytes >= self.shard.bytes / OWN_SHARE {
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
        if namespace::is_of_transaction(write.key) {
            return !planted(Mutation::EvictRecord);
        }
        let (pool, charge) = (
            Pool::of_value(write.version, expires_at),
            write.shape().charge(),
        );
        let slack = match write.version.is_conditional() {
            true => self.shard.share(2 * OWN_SHARE),
            false => Amount::default(),
        };
        let own = self.shard.share(OWN_SHARE).plus(slack);
        let common = match pool == Pool::Endless || charge > self.shard.bytes / LARGE_SHARE {
            true => own,
            false => self.shard.share(COMMON_SHARE).plus(slack),
        };
        let amount = self.amount(pool);
        match replaced.filter(|item| item.is_kept() && Pool::of(*item) == pool) {
            // The other pools may have grown since it was admitted.
            Some(old) => {
                let growth = charge.saturating_sub(old.charge());
                growth == 0 || amount.bytes + growth <= common.bytes
            }
            None => amount.leaves(charge, own) || self.values().leaves(charge, common),
        }
    }

    /// The oldest tombstone, if it must be purged to fit a new one of `charge` bytes.
    pub(super) fn surplus(&self, charge: usize) -> Option<ItemId> {
        let tombstones = self.group(Pool::Tombstones);
        let is_over = tombstones.bytes + charge > self.shard.bytes / OWN_SHARE;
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
