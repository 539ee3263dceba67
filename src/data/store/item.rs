//! Types for writing items to the slab and reading them. See [`super::block`] for the layout.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use super::attributes::Attributes;
use super::block::{Block, SHARED_VALUE_BYTES, Shape};
use super::digest::Digest;
use super::heat::Heat;
use super::origins::Origins;
use super::shared::{Large, SharedValues};
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::Rope;
use crate::hash::KeyHash;

/// An item as a reader sees it.
#[derive(Clone, Copy, Debug)]
pub struct ItemView<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: ValueView<'a>,
    /// The item's attributes.
    pub attributes: Attributes<'a>,
    /// When it was written.
    pub version: Version,
    /// The node that stamped the version.
    pub origin: Origin,
    /// When it stops being visible, if ever.
    pub expires_at: Option<UnixMs>,
}

/// A value as a reader sees it.
#[derive(Clone, Copy, Debug)]
pub enum ValueView<'a> {
    /// A small value: copy it into the answer.
    Bytes(&'a [u8]),
    /// A large value: clone the handle rather than the bytes.
    Shared(&'a Arc<[u8]>),
    /// A large collection, on the core that stores it.
    Rope(&'a Rope),
}

impl<'a> ValueView<'a> {
    /// The bytes, however they are held. Those of a rope are its [stub](crate::collections::patch).
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Shared(shared) => shared,
            Self::Rope(rope) => rope.stub(),
        }
    }

    #[inline]
    pub fn rope(self) -> Option<&'a Rope> {
        match self {
            Self::Rope(rope) => Some(rope),
            _ => None,
        }
    }

    /// The bytes, with a rope flattened unless it exceeds `bytes_max`.
    #[inline]
    pub fn flat(self, bytes_max: usize) -> Cow<'a, [u8]> {
        match self {
            Self::Rope(rope) if rope.size() <= bytes_max => rope.flatten().into(),
            _ => self.bytes().into(),
        }
    }
}

/// The metadata of a stored item, visible or not. Last-writer-wins compares against it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resident {
    /// When it was written.
    pub version: Version,
    /// The node that stamped the version.
    pub origin: Origin,
    /// Whether it is a deletion.
    pub tombstone: bool,
    /// When it expires, if ever; possibly past.
    pub expires_at: Option<UnixMs>,
}

impl Resident {
    /// What an absent key counts as under this floor. It has expired already, so an owner that
    /// stores it forgets it as soon as it may.
    pub fn denial(floor: Version) -> Self {
        Self {
            version: floor,
            origin: Origin::DENIAL,
            tombstone: true,
            expires_at: Some(UnixMs(0)),
        }
    }

    /// Whether the item has not expired at `now`.
    #[inline]
    pub fn is_current(&self, now: UnixMs) -> bool {
        self.expires_at.is_none_or(|at| at > now)
    }

    /// Whether it is a value that has expired, and that nothing has replaced yet.
    pub fn is_expired_value(&self, now: UnixMs) -> bool {
        !self.tombstone && !self.is_current(now)
    }
}

/// A stored item, visible or not. Fields are decoded on demand.
#[derive(Clone, Copy)]
pub struct StoredItem<'a> {
    item: Item<'a>,
    /// If a mark has deleted the item, the expiry of the implied tombstone.
    deleted: Option<UnixMs>,
    heat: Heat,
}

impl<'a> StoredItem<'a> {
    pub(super) fn new(item: Item<'a>, deleted: Option<UnixMs>, heat: Heat) -> Self {
        Self {
            item,
            deleted,
            heat,
        }
    }

    /// The same item, but as a tombstone if it is a value that has expired at `now`.
    #[must_use]
    pub fn as_of(self, now: UnixMs) -> Self {
        let expired_at = self.item.expires_at().filter(|at| *at <= now);
        Self {
            deleted: self.deleted.or(expired_at),
            ..self
        }
    }

    /// The item's standing with the eviction policy.
    pub fn heat(self) -> Heat {
        self.heat
    }

    /// The key.
    #[inline]
    pub fn key(self) -> &'a [u8] {
        self.item.block.key()
    }

    /// The metadata for last-writer-wins.
    #[inline]
    pub fn resident(self) -> Resident {
        let resident = self.item.resident();
        match self.deleted {
            None => resident,
            Some(_) => Resident {
                tombstone: true,
                expires_at: self.deleted,
                ..resident
            },
        }
    }

    /// The value, expired or not; `None` for a tombstone.
    #[inline]
    pub fn value(self) -> Option<ValueView<'a>> {
        (!self.is_tombstone()).then(|| self.item.value())
    }

    /// The item's attributes.
    #[inline]
    pub fn attributes(self) -> Attributes<'a> {
        match self.deleted {
            None => self.item.block.attributes(),
            Some(_) if self.is_kept() => Attributes::KEPT,
            Some(_) => Attributes::NONE,
        }
    }

    /// Whether the item is kept on this shard, or is the tombstone of a kept item.
    #[inline]
    pub fn is_kept(self) -> bool {
        self.item.is_kept()
    }

    /// The item's contribution to its partition's digest.
    #[inline]
    pub fn digest(self) -> Digest {
        let (version, origin) = (self.item.version(), self.item.origin());
        Digest::of(self.item.hash(), version, origin, self.is_tombstone())
    }

    #[inline]
    fn is_tombstone(self) -> bool {
        self.deleted.is_some() || self.item.is_tombstone()
    }
}

/// The block of an item in the pool. Ids are below [`ItemId::LIMIT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub(super) struct ItemId(pub(super) u32);

impl Default for ItemId {
    fn default() -> Self {
        Self::NONE
    }
}

impl ItemId {
    /// No item: the end of a list.
    pub(super) const NONE: Self = Self(u32::MAX);
    /// The marker at the start of a free block. No link has this value.
    pub(super) const FREE: Self = Self(u32::MAX - 1);
    /// Above every id. The timing wheel numbers its slots from here.
    pub(super) const LIMIT: u32 = u32::MAX - 1023;

    /// The id, unless it is [`ItemId::NONE`].
    #[inline]
    pub(super) fn some(self) -> Option<Self> {
        (self != Self::NONE).then_some(self)
    }
}

/// What an item holds besides its key.
pub(super) enum Body<'a> {
    Tombstone,
    Inline(&'a [u8]),
    Shared(Large),
}

impl<'a> Body<'a> {
    #[inline]
    pub(super) fn of(value: &'a [u8]) -> Self {
        match value.len() {
            ..SHARED_VALUE_BYTES => Self::Inline(value),
            _ => Self::Shared(Large::Bytes(value.into())),
        }
    }
}

/// Everything a new item is made of.
pub(super) struct NewItem<'a> {
    pub(super) key: &'a [u8],
    pub(super) version: Version,
    pub(super) origin: Origin,
    pub(super) expires_at: Option<UnixMs>,
    pub(super) attributes: Attributes<'a>,
    /// Whether the item is actually kept. Its attributes may ask for that when there is no room.
    pub(super) kept: bool,
    pub(super) body: Body<'a>,
}

impl NewItem<'_> {
    #[inline]
    pub(super) fn shape(&self) -> Shape {
        Shape {
            key_len: self.key.len(),
            value_len: match &self.body {
                Body::Tombstone => 0,
                Body::Inline(value) => value.len(),
                Body::Shared(value) => value.view().bytes().len(),
            },
            attributes_len: self.attributes.bytes().len(),
            expiring: self.expires_at.is_some(),
            shared: matches!(self.body, Body::Shared(_)),
        }
    }
}

/// The hash bits that replicas use to identify a key.
const HASH_MASK: u64 = !0xFFFF;

/// A block with the tables that its numbers refer to.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub(super) block: &'a Block,
    pub(super) origins: &'a Origins,
    pub(super) shared: &'a SharedValues,
}

impl Deref for Item<'_> {
    type Target = Block;

    #[inline]
    fn deref(&self) -> &Block {
        self.block
    }
}

impl<'a> Item<'a> {
    /// The item's memory use, including a shared value.
    #[inline(always)]
    pub(super) fn charge(self) -> usize {
        self.bytes().len() + self.large().map_or(0, Large::charge)
    }

    /// The value, if it is outside the block.
    #[inline]
    pub(super) fn large(self) -> Option<&'a Large> {
        self.shared_number().map(|number| self.shared.get(number))
    }

    /// The value; empty for a tombstone.
    #[inline(always)]
    pub(super) fn value(self) -> ValueView<'a> {
        match self.shared_number() {
            Some(number) => self.shared.get(number).view(),
            None => ValueView::Bytes(self.block.inline_value()),
        }
    }

    #[inline]
    pub(super) fn origin(self) -> Origin {
        self.block.origin(self.origins)
    }

    /// The item as a reader sees it.
    #[inline(always)]
    pub(super) fn view(self) -> ItemView<'a> {
        ItemView {
            key: self.block.key(),
            value: self.value(),
            attributes: self.block.attributes(),
            version: self.version(),
            origin: self.origin(),
            expires_at: self.expires_at(),
        }
    }

    /// The metadata for last-writer-wins.
    #[inline(always)]
    pub(super) fn resident(self) -> Resident {
        Resident {
            version: self.version(),
            origin: self.origin(),
            tombstone: self.is_tombstone(),
            expires_at: self.expires_at(),
        }
    }

    /// The item's contribution to its partition's digest. `hash` must be its key's hash.
    #[inline(always)]
    pub(super) fn digest(self, hash: KeyHash) -> Digest {
        Digest::of(hash, self.version(), self.origin(), self.is_tombstone())
    }

    /// Whether the key's hash matches in the 48 bits that replicas compare.
    #[inline]
    pub(super) fn has(self, hash: KeyHash) -> bool {
        (self.hash().0 ^ hash.0) & HASH_MASK == 0
    }
}
