//! Items that are kept from eviction, such as locks, and their tombstones.
//!
//! A write can ask for its item to be kept ([`Attributes::is_kept`](super::Attributes::is_kept)).
//! The eviction policy never sees such an item, but it can be deleted, overwritten or expire as
//! usual. Expiry also leaves a tombstone, with the item's version. Otherwise an older value could
//! reappear from an owner that missed the write.
//!
//! **Room.** An item's [`Tier`] follows from its life, and from whether its client has asked to keep it. Each tier has
//! a share of the shard's limits, and the same share of a namespace's quota. A full tier does one of two things:
//!
//! - A tier of brief locks, or of items that were asked for, *refuses* further ones. With a TTL they are also admitted
//!   while these tiers together have less than 1/[`COMMON_SHARE`].
//! - Any other tier *yields*: its oldest item becomes an ordinary one. Commands that take locks also fill caches,
//!   and nothing tells the two apart.
//!
//! A lock that only one owner keeps is not protected. So the coordinator of a conditional write
//! decides for all owners, from what a quorum reports ([`Tiers`]), and an owner follows that
//! decision up to 1/[`SLACK_SHARE`] beyond its limits. A write that finds no room even so is stored as an ordinary
//! one, and counted ([`ShardStats::unkept`](super::ShardStats::unkept)).
//!
//! Tombstones have a separate limit, so held locks never displace the tombstones of
//! released ones. A 1 GiB shard remembers about 3,000 locks a second for five minutes.

use super::attributes::Attributes;
use super::item::{Item, ItemId, Resident};
use super::list::List;
use super::slab::Slab;
use super::write::{Content, Write};
use crate::clock::{Origin, UnixMs, Version};
use crate::mutation::{Mutation, planted};
use crate::namespace;

/// Tombstones, commit records and most tiers may each use 1/N of the limits, whatever the others have.
const OWN_SHARE: usize = 10;

/// Together the tiers that refuse may use 1/N for items with a TTL.
const COMMON_SHARE: usize = 2;

/// How far an owner exceeds its limits for a write that a coordinator has admitted.
const SLACK_SHARE: usize = 20;

/// An item of over 1/N of the limit has only its tier's own share. A few such items would leave no room for a large value.
const LARGE_SHARE: usize = 64;

/// The longest life of an item in the tiers for locks.
pub const LOCK_MS_MAX: u64 = 15 * 60_000;

/// An item that lives no longer than a minute is a lock, whoever asks to keep it. A write's version can be a
/// little older than the moment from which its TTL counts.
const BRIEF_MS_MAX: u64 = 60_500;

/// The kinds of kept value, in the order in which they give way as a last resort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// A number with a TTL.
    Counter,
    PresumedLasting,
    /// This covers a lock that gets its expiry from a second command.
    PresumedEndless,
    PresumedLock,
    /// It lives longer than [`LOCK_MS_MAX`].
    Lasting,
    /// It has no TTL.
    Endless,
    Lock,
    /// It lives for at most [`BRIEF_MS_MAX`].
    Brief,
}

const TIERS: usize = Tier::Brief as usize + 1;

impl Tier {
    const YIELDING: [Self; 4] = [
        Self::Counter,
        Self::PresumedLasting,
        Self::PresumedEndless,
        Self::PresumedLock,
    ];
    const REFUSING: [Self; 4] = [Self::Lasting, Self::Endless, Self::Lock, Self::Brief];

    /// The tier of a value, if it asks to be kept or is presumed to be a lock.
    pub fn of(
        attributes: Attributes<'_>,
        version: Version,
        expires_at: Option<UnixMs>,
    ) -> Option<Self> {
        (attributes.is_presumed_lock() || attributes.is_kept())
            .then(|| Self::of_kept(attributes, version, expires_at))
    }

    fn of_kept(attributes: Attributes<'_>, version: Version, expires_at: Option<UnixMs>) -> Self {
        match Self::of_life(version, expires_at) {
            asked if !attributes.is_presumed_lock() => asked,
            _ if attributes.is_counter() => Self::Counter,
            Self::Lock => Self::PresumedLock,
            Self::Lasting => Self::PresumedLasting,
            Self::Endless => Self::PresumedEndless,
            brief => brief,
        }
    }

    /// The tier of a value that its client has asked to keep.
    fn of_life(version: Version, expires_at: Option<UnixMs>) -> Self {
        match expires_at.map(|at| at.0.saturating_sub(version.stamped_at().0)) {
            Some(life_ms) if life_ms <= BRIEF_MS_MAX => Self::Brief,
            Some(life_ms) if life_ms <= LOCK_MS_MAX => Self::Lock,
            Some(_) => Self::Lasting,
            None => Self::Endless,
        }
    }

    /// Whether an item of this tier takes the place of a kept one, and so needs no room.
    pub fn replaces(self, kept: Resident) -> bool {
        self == Self::of_life(kept.version, kept.expires_at)
    }

    /// Whether a new item takes the place of the oldest when the tier is full.
    pub fn yields(self) -> bool {
        Self::YIELDING.contains(&self)
    }

    /// It may use 1/N of the limits, whatever the other tiers have.
    fn own_share(self) -> usize {
        match self {
            Self::Counter | Self::PresumedLasting => 2 * OWN_SHARE,
            Self::PresumedEndless => 4 * OWN_SHARE,
            _ => OWN_SHARE,
        }
    }

    /// Its bit in [`Tiers`]. Bits 1, 3 and 7 are those of tiers that yield, and mean nothing.
    fn bit(self) -> u8 {
        match self {
            Self::Lock => 1 << 0,
            Self::Lasting => 1 << 2,
            Self::Brief => 1 << 5,
            Self::Endless => 1 << 6,
            _ => 0,
        }
    }
}

/// A set of tiers that refuse. The bits are sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiers(pub u8);

impl Tiers {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// No tier: commit records have used up their share, so further transactions have to wait.
    pub const RECORDS: Self = Self(1 << 4);

    /// Whether the set has this tier.
    pub fn contains(self, tier: Tier) -> bool {
        self.0 & tier.bit() != 0
    }

    /// The union of two sets.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The list that a kept item is in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pool {
    Tombstones,
    /// Each stands for a kept value of another owner, which bounds their number.
    Doubts,
    /// The commit records of transactions. An owner always keeps them; see [`Tiers::RECORDS`].
    Records,
    Values(Tier),
}

impl Pool {
    pub(super) fn of(item: Item<'_>) -> Self {
        match item.is_tombstone() {
            true if item.origin() == Origin::DOUBT => Self::Doubts,
            true => Self::Tombstones,
            false if namespace::is_of_transaction(item.key()) => Self::Records,
            false => Self::Values(Tier::of_kept(
                item.attributes(),
                item.version(),
                item.expires_at(),
            )),
        }
    }

    pub(super) fn yields(self) -> bool {
        matches!(self, Self::Values(tier) if tier.yields())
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

    fn exceeds(self, limit: Self) -> bool {
        self.items > limit.items || self.bytes > limit.bytes
    }
}

/// What a value needs to be kept.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub(super) tier: Tier,
    pub(super) charge: usize,
    /// The charge of the item of the same tier that it overwrites.
    pub(super) replaced: Option<usize>,
    /// Whether a coordinator has admitted it already.
    pub(super) is_admitted: bool,
}

impl Need {
    /// The charge of `item`, if that is kept in `tier`.
    pub(super) fn freed_in(tier: Tier, item: Option<Item<'_>>) -> Option<usize> {
        item.filter(|item| item.is_kept() && Pool::of(*item) == Pool::Values(tier))
            .map(Item::charge)
    }
}

/// How much each tier has of a limit: the shard's, or a quota.
#[derive(Default)]
struct Room {
    limit: Amount,
    used: [Amount; TIERS],
}

impl Room {
    fn sum(&self, tiers: [Tier; 4]) -> Amount {
        let amounts = tiers.map(|tier| self.used[tier as usize]);
        amounts.into_iter().fold(Amount::default(), Amount::plus)
    }

    fn values(&self) -> Amount {
        self.sum(Tier::YIELDING).plus(self.sum(Tier::REFUSING))
    }

    fn admits(&self, need: Need) -> bool {
        let is_large = need.charge > self.limit.bytes / LARGE_SHARE;
        if need.tier.yields() {
            return !is_large;
        }
        let slack = match need.is_admitted {
            true => self.limit.share(SLACK_SHARE),
            false => Amount::default(),
        };
        let own = self.limit.share(OWN_SHARE).plus(slack);
        let common = match need.tier == Tier::Endless || is_large {
            true => own,
            false => self.limit.share(COMMON_SHARE).plus(slack),
        };
        let used = self.used[need.tier as usize];
        match need.replaced.map(|old| need.charge.saturating_sub(old)) {
            // The other tiers may have grown since it was admitted.
            Some(growth) => growth == 0 || used.bytes + growth <= common.bytes,
            None => {
                used.leaves(need.charge, own)
                    || self.sum(Tier::REFUSING).leaves(need.charge, common)
            }
        }
    }

    fn full_tiers(&self) -> Tiers {
        let has_common_room = (self.sum(Tier::REFUSING)).leaves(1, self.limit.share(COMMON_SHARE));
        let has_room = |tier: Tier| {
            has_common_room && tier != Tier::Endless
                || self.used[tier as usize].leaves(1, self.limit.share(OWN_SHARE))
        };
        let full = Tier::REFUSING.into_iter().filter(|&tier| !has_room(tier));
        Tiers(full.fold(0, |bits, tier| bits | tier.bit()))
    }

    fn is_over(&self, tier: Tier) -> bool {
        self.used[tier as usize].exceeds(self.limit.share(tier.own_share()))
    }

    fn add(&mut self, tier: Tier, charge: usize) {
        let used = &mut self.used[tier as usize];
        (used.items, used.bytes) = (used.items + 1, used.bytes + charge);
    }

    fn subtract(&mut self, tier: Tier, charge: usize) {
        let used = &mut self.used[tier as usize];
        (used.items, used.bytes) = (used.items - 1, used.bytes - charge);
    }
}

/// The kept values of one [group](super::groups), each tier with its oldest first.
pub(super) struct KeptValues {
    lists: [List; TIERS],
    room: Room,
    has_quota: bool,
}

impl KeptValues {
    pub(super) fn new(quota: Option<usize>) -> Self {
        let limit = Amount {
            // No limit, but with room for the slack.
            items: usize::MAX / 2,
            bytes: quota.unwrap_or(0),
        };
        Self {
            lists: Default::default(),
            room: Room {
                limit,
                ..Room::default()
            },
            has_quota: quota.is_some(),
        }
    }

    fn quota(&self) -> Option<&Room> {
        self.has_quota.then_some(&self.room)
    }

    /// How much of a quota they take.
    pub(super) fn charged_bytes(&self) -> usize {
        self.quota().map_or(0, |room| room.values().bytes)
    }

    fn oldest(&self, tier: Tier) -> Option<ItemId> {
        self.lists[tier as usize].front()
    }
}

/// Kept items that are no values of clients, the oldest first.
#[derive(Default)]
struct Charged {
    list: List,
    /// The total charge of the list's items.
    bytes: usize,
}

/// The kept items of a shard. See the module's comment. Methods that take [`KeptValues`] need those of the item's group.
#[derive(Default)]
pub(super) struct Kept {
    room: Room,
    tombstones: Charged,
    doubts: Charged,
    records: Charged,
}

impl Kept {
    /// For a shard with these bounds.
    pub(super) fn new(items_max: usize, bytes_max: usize) -> Self {
        let mut kept = Self::default();
        kept.room.limit = Amount {
            items: items_max,
            bytes: bytes_max,
        };
        kept
    }

    /// Follows a change of the shard's byte limit. Items that are kept stay so.
    pub(super) fn set_shard_bytes(&mut self, bytes_max: usize) {
        self.room.limit.bytes = bytes_max;
    }

    /// How many items are kept, tombstones not counted.
    pub(super) fn len(&self) -> usize {
        self.room.values().items
    }

    /// The largest value that displaces no brief lock. A quarter of the shard is left for tables and partly filled pages.
    #[inline]
    pub(super) fn charge_max(&self) -> usize {
        let shard = self.room.limit.bytes;
        let brief = self.room.used[Tier::Brief as usize].bytes;
        // A shard that has shrunk below its locks still takes small values.
        (shard - shard / 4).saturating_sub(brief).max(shard / 8)
    }

    /// The number of tombstones of kept items.
    pub(super) fn tombstones(&self) -> usize {
        self.tombstones.list.len() + self.doubts.list.len()
    }

    /// The tiers that admit no more items.
    pub(super) fn full_tiers(&self, values: &KeptValues) -> Tiers {
        let records = match self.records.bytes >= self.room.limit.bytes / OWN_SHARE {
            true => Tiers::RECORDS,
            false => Tiers::NONE,
        };
        let of_quota = values.quota().map_or(Tiers::NONE, Room::full_tiers);
        self.room.full_tiers().with(of_quota).with(records)
    }

    pub(super) fn admits(&self, values: &KeptValues, need: Need) -> bool {
        self.room.admits(need) && values.quota().is_none_or(|room| room.admits(need))
    }

    /// Whether there is room to keep a value that overwrites `replaced`.
    pub(super) fn has_room(
        &self,
        values: &KeptValues,
        write: &Write<'_>,
        replaced: Option<Item<'_>>,
    ) -> bool {
        let Content::Value { expires_at, .. } = write.content else {
            return true;
        };
        if namespace::is_of_transaction(write.key) {
            return !planted(Mutation::EvictRecord);
        }
        let tier = Tier::of_kept(write.attributes(), write.version, expires_at);
        let need = Need {
            tier,
            charge: write.shape().charge(),
            replaced: Need::freed_in(tier, replaced),
            is_admitted: write.version.is_conditional(),
        };
        self.admits(values, need)
    }

    /// The oldest tombstone, if it must be purged to fit a new one of `charge` bytes.
    pub(super) fn surplus(&self, charge: usize) -> Option<ItemId> {
        let is_over = self.tombstones.bytes + charge > self.room.limit.bytes / OWN_SHARE;
        self.tombstones.list.front().filter(|_| is_over)
    }

    /// The value that has to yield after a write to the group of `values`, if a tier has more than its share.
    pub(super) fn yielding<'a>(
        &self,
        values: &KeptValues,
        all: impl Iterator<Item = &'a KeptValues> + Clone,
    ) -> Option<(Tier, ItemId)> {
        Tier::YIELDING.into_iter().find_map(|tier| {
            let id = if values.quota().is_some_and(|room| room.is_over(tier)) {
                values.oldest(tier)
            } else if self.room.is_over(tier) {
                let bytes = |values: &&KeptValues| values.room.used[tier as usize].bytes;
                all.clone().max_by_key(bytes)?.oldest(tier)
            } else {
                None
            };
            Some((tier, id?))
        })
    }

    /// The victim of last resort: the oldest tombstone, or else the oldest item.
    pub(super) fn oldest<'a>(
        &self,
        all: impl Iterator<Item = &'a KeptValues> + Clone,
    ) -> Option<ItemId> {
        let of = |tiers: &[Tier]| {
            let oldest = |&tier| all.clone().find_map(|values| values.oldest(tier));
            tiers.iter().find_map(oldest)
        };
        (self.tombstones.list.front())
            .or_else(|| of(&Tier::YIELDING))
            .or_else(|| of(&[Tier::Lasting, Tier::Endless]))
            .or_else(|| self.doubts.list.front())
            .or_else(|| of(&[Tier::Lock, Tier::Brief]))
            .or_else(|| self.records.list.front())
    }

    /// Adds an item that is in no list.
    pub(super) fn insert(&mut self, values: &mut KeptValues, slab: &mut Slab, id: ItemId) {
        let (pool, charge) = (Pool::of(slab.item(id)), slab.item(id).charge());
        if let Pool::Values(tier) = pool {
            self.room.add(tier, charge);
            values.room.add(tier, charge);
        } else {
            self.charged(pool).bytes += charge;
        }
        self.list(values, pool).push_back(slab, id);
    }

    /// Removes an item from `pool`, in which it must be.
    pub(super) fn remove(
        &mut self,
        values: &mut KeptValues,
        slab: &mut Slab,
        id: ItemId,
        pool: Pool,
    ) {
        let charge = slab.item(id).charge();
        if let Pool::Values(tier) = pool {
            self.room.subtract(tier, charge);
            values.room.subtract(tier, charge);
        } else {
            self.charged(pool).bytes -= charge;
        }
        self.list(values, pool).remove(slab, id);
    }

    /// Relinks an item that has moved to `id`.
    pub(super) fn moved(&mut self, values: &mut KeptValues, slab: &mut Slab, id: ItemId) {
        self.list(values, Pool::of(slab.item(id))).moved(slab, id);
    }

    fn list<'a>(&'a mut self, values: &'a mut KeptValues, pool: Pool) -> &'a mut List {
        match pool {
            Pool::Values(tier) => &mut values.lists[tier as usize],
            _ => &mut self.charged(pool).list,
        }
    }

    fn charged(&mut self, pool: Pool) -> &mut Charged {
        debug_assert!(!matches!(pool, Pool::Values(_)));
        match pool {
            Pool::Tombstones => &mut self.tombstones,
            Pool::Doubts => &mut self.doubts,
            _ => &mut self.records,
        }
    }
}
