//! The items of a shard, by 32-bit ids.
//!
//! An id addresses a block of the [`Pool`], so no pointer is stored per item. The price is that
//! **an item's id changes when it moves**: on an overwrite of a different size, and when its page
//! is evacuated. The shard then updates the item's table, its list and the timing wheel.
//!
//! Blocks are plain bytes. They refer to origins and to shared values by number, and the slab has
//! the tables for both. `slab[id]` is the block, [`Slab::item`] the whole item.
//!
//! A dangling id is a bug but never undefined behaviour. Reading a free block panics.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use super::block::{Block, Form};
use super::class::Class;
use super::item::{Body, Item, ItemId, NewItem};
use super::origins::Origins;
use super::pool::{Pool, block_bytes};
use super::shared::{Large, SharedValues, StoredRope};

/// The items of a shard by id.
#[derive(Default)]
pub(super) struct Slab {
    pub(super) pool: Pool,
    origins: Origins,
    pub(super) shared: SharedValues,
    /// Whether each item stands for another, and has that one's charge as its value.
    is_miniature: bool,
}

impl Slab {
    /// A slab for the items of the hit ratio curve.
    pub(super) fn miniature() -> Self {
        Self {
            is_miniature: true,
            ..Self::default()
        }
    }

    /// The bytes that an eviction policy counts for an item.
    #[inline(always)]
    pub(super) fn weight(&self, id: ItemId) -> usize {
        match self.is_miniature {
            false => self.item(id).charge(),
            true => (self[id].inline_value().try_into()).map_or(0, u32::from_le_bytes) as usize,
        }
    }

    #[inline]
    pub(super) fn item(&self, id: ItemId) -> Item<'_> {
        Item {
            block: &self[id],
            origins: &self.origins,
            shared: &self.shared,
        }
    }

    /// Stores an item, which is in no list yet.
    ///
    /// # Panics
    /// If it fits no block. The shard refuses long keys and shares long values.
    pub(super) fn insert(&mut self, new: &NewItem<'_>) -> ItemId {
        let form = Form::short(new, &mut self.origins).unwrap_or(Form::Long);
        let id = self.pool.take(new.shape().bytes(form));
        self.fill(id, new, form);
        id
    }

    /// Frees an item. Returns its value if that was shared.
    pub(super) fn remove(&mut self, id: ItemId) -> Option<Large> {
        let shared = self.release_numbers(id);
        self.pool.give(id);
        shared
    }

    /// Replaces an item, in its own block if that has the right size. The new item takes over the
    /// list links and the eviction state. Returns its id, and the old value if that was shared.
    #[inline(always)]
    pub(super) fn replace(&mut self, mut id: ItemId, new: &NewItem<'_>) -> (ItemId, Option<Large>) {
        let old = &self[id];
        let (prev, next, state, old_bytes) =
            (old.prev(), old.next(), old.state(), old.bytes().len());
        let shared = self.release_numbers(id);
        let form = Form::short(new, &mut self.origins).unwrap_or(Form::Long);
        let bytes = new.shape().bytes(form);
        if block_bytes(bytes) != old_bytes {
            self.pool.give(id);
            id = self.pool.take(bytes);
        }
        let block = self.fill(id, new, form);
        block.set_prev(prev);
        block.set_next(next);
        block.set_state(state);
        (id, shared)
    }

    /// Writes a small value over one of the same layout, so that all links stay valid. Returns false,
    /// and changes nothing, if the layouts differ.
    #[inline(always)]
    pub(super) fn overwrite(&mut self, id: ItemId, new: &NewItem<'_>) -> bool {
        let block = Block::of_mut(self.pool.block_mut(id));
        let is_alike = !block.is_tombstone()
            && block.shared_number().is_none()
            && block.is_kept() == new.kept
            && Class::of_block(block) == Class::of(new.expires_at.is_none(), new.attributes);
        let (Body::Inline(value), true) = (&new.body, is_alike) else {
            return false;
        };
        let form = Form::short(new, &mut self.origins).unwrap_or(Form::Long);
        let mut unused = form.origin_number();
        let fits = unused.is_some() == block.origin_number().is_some()
            && block_bytes(new.shape().bytes(form)) == block.bytes().len();
        if fits {
            unused = block.origin_number();
            let state = block.state();
            block.fill(new, form, value);
            block.set_state(state);
        }
        if let Some(number) = unused {
            self.origins.release(number);
        }
        fits
    }

    /// An item's large value, to change in place. The item must be replaced afterwards.
    pub(super) fn large_mut(&mut self, id: ItemId) -> Option<&mut Large> {
        self.shared.get_mut(self[id].shared_number()?)
    }

    /// The same for a rope.
    pub(super) fn rope_mut(&mut self, id: ItemId) -> Option<&mut Arc<StoredRope>> {
        match self.large_mut(id)? {
            Large::Rope(stored, _) => Some(stored),
            _ => None,
        }
    }

    /// The items' memory use, including free blocks.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.pool.bytes() + self.shared.bytes()
    }

    #[inline(always)]
    fn fill(&mut self, id: ItemId, new: &NewItem<'_>, form: Form) -> &mut Block {
        let value = match &new.body {
            Body::Tombstone => &[],
            Body::Inline(value) => *value,
            Body::Shared(value) => &self.shared.insert(new.key, value.clone()).to_le_bytes(),
        };
        let block = &mut self[id];
        block.fill(new, form, value);
        block
    }

    #[inline(always)]
    fn release_numbers(&mut self, id: ItemId) -> Option<Large> {
        let block = Block::of(self.pool.block(id));
        if let Some(number) = block.origin_number() {
            self.origins.release(number);
        }
        self.shared.remove(block.shared_number()?)
    }
}

impl Index<ItemId> for Slab {
    type Output = Block;

    #[inline]
    fn index(&self, id: ItemId) -> &Block {
        Block::of(self.pool.block(id))
    }
}

impl IndexMut<ItemId> for Slab {
    #[inline]
    fn index_mut(&mut self, id: ItemId) -> &mut Block {
        Block::of_mut(self.pool.block_mut(id))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::attributes::{ATTRIBUTES_BYTES_MAX, Attributes};
    use super::super::block::{KEY_BYTES_MAX, SHARED_VALUE_BYTES};
    use super::super::pool::BLOCK_BYTES_MAX;
    use super::*;
    use crate::clock::{Origin, UnixMs, Version};
    use crate::hash::KeyHash;

    const NOW: u64 = 1_800_000_000_000;

    pub(in super::super) fn add(
        slab: &mut Slab,
        number: u64,
        expires_at: Option<UnixMs>,
    ) -> ItemId {
        slab.insert(&NewItem {
            expires_at,
            ..plain(&number.to_le_bytes(), b"")
        })
    }

    fn plain<'a>(key: &'a [u8], value: &'a [u8]) -> NewItem<'a> {
        NewItem {
            key,
            version: Version::at(UnixMs(NOW)).next(),
            origin: Origin(u32::MAX),
            expires_at: None,
            attributes: Attributes::NONE,
            kept: false,
            body: Body::Inline(value),
        }
    }

    /// Stores an item, sets its links and state, and reads everything back.
    fn round_trip(slab: &mut Slab, new: &NewItem<'_>, value: &[u8]) {
        let id = slab.insert(new);
        let block = &mut slab[id];
        assert_eq!(block.state(), 0);
        block.set_state(0xFF);
        block.set_prev(ItemId(1));
        block.set_next(ItemId::NONE);
        if new.expires_at.is_some() {
            block.set_wheel_prev(ItemId(3));
            block.set_wheel_next(ItemId::NONE);
            assert_eq!(block.wheel_links(), (ItemId(3), ItemId::NONE));
        }
        let (item, view) = (slab.item(id), slab.item(id).view());
        assert_eq!(
            (item.state(), item.prev(), item.next()),
            (0xFF, ItemId(1), ItemId::NONE)
        );
        assert_eq!((view.key, view.value.bytes()), (new.key, value));
        assert_eq!((view.version, view.origin), (new.version, new.origin));
        assert_eq!(
            (view.expires_at, item.is_kept()),
            (new.expires_at, new.kept)
        );
        assert_eq!(view.attributes.bytes(), new.attributes.bytes());
        assert_eq!(item.is_tombstone(), matches!(new.body, Body::Tombstone));
        let most = new.shape().charge();
        assert!(item.charge() == most || item.charge() < most && !new.kept);
        assert_eq!(slab.remove(id).is_some(), new.shape().shared);
    }

    #[test]
    fn keys_values_and_attributes_of_any_length_are_read_back() {
        let mut slab = Slab::default();
        let bytes: Vec<u8> = (0..=250).cycle().take(SHARED_VALUE_BYTES).collect();
        for key_len in [0, 127, 128, KEY_BYTES_MAX] {
            for value_len in [0, 255, 256, SHARED_VALUE_BYTES - 1] {
                for attributes_len in [0, 1, ATTRIBUTES_BYTES_MAX] {
                    let value = &bytes[1..][..value_len];
                    let mut new = plain(&bytes[2..][..key_len], value);
                    new.attributes = Attributes::of(&bytes[3..][..attributes_len]);
                    round_trip(&mut slab, &new, value);
                    new.expires_at = Some(UnixMs(NOW + 1));
                    round_trip(&mut slab, &new, value);
                    new.body = Body::Shared(Large::Bytes(value.into()));
                    round_trip(&mut slab, &new, value);
                }
            }
        }
    }

    #[test]
    fn any_version_and_expiry_are_read_back_exactly() {
        let mut slab = Slab::default();
        let short_max = NOW + u64::from(u32::MAX);
        for version in [Version::ZERO, Version::at(UnixMs(NOW)), Version::MAX] {
            for at in [0, NOW - 1, NOW, short_max, short_max + 1, u64::MAX] {
                for kept in [false, true] {
                    let mut new = plain(b"key", b"value");
                    (new.version, new.expires_at, new.kept) = (version, Some(UnixMs(at)), kept);
                    round_trip(&mut slab, &new, b"value");
                    new.body = Body::Tombstone;
                    round_trip(&mut slab, &new, b"");
                }
            }
        }
    }

    #[test]
    fn more_origins_than_numbers_are_told_apart_and_numbers_are_used_again() {
        let mut slab = Slab::default();
        let from = |origin| NewItem {
            origin: Origin(origin),
            ..plain(b"key", b"value")
        };
        for origins in [0..500, 500..1000] {
            let ids: Vec<_> = origins.clone().map(|n| slab.insert(&from(n))).collect();
            let numbered = ids.iter().filter_map(|&id| slab[id].origin_number());
            assert_eq!(numbered.count(), 256);
            for (origin, id) in origins.zip(ids) {
                assert_eq!(slab.item(id).origin(), Origin(origin));
                let (id, _) = slab.replace(id, &from(!origin));
                assert_eq!(slab.item(id).origin(), Origin(!origin));
                slab.remove(id);
            }
        }
    }

    #[test]
    fn a_replaced_item_keeps_its_id_unless_its_size_changes() {
        let mut slab = Slab::default();
        add(&mut slab, 0, None);
        let id = slab.insert(&plain(b"key", b"one"));
        assert_eq!(slab.replace(id, &plain(b"key", b"two")).0, id);
        assert_eq!(slab[id].inline_value(), b"two");
        assert_ne!(slab.replace(id, &plain(b"key", &[3; 100])).0, id);
    }

    #[test]
    fn a_hash_is_compared_as_far_as_replicas_do() {
        let mut slab = Slab::default();
        let id = slab.insert(&plain(b"key", b""));
        let (item, hash) = (slab.item(id), KeyHash::of(b"key"));
        assert!(item.has(hash) && item.has(KeyHash(hash.0 ^ 0xFFFF)));
        assert!(!item.has(KeyHash(hash.0 ^ 1 << 16)));
    }

    #[test]
    #[should_panic]
    fn a_key_that_does_not_fit_its_length_field_is_never_stored() {
        Slab::default().insert(&plain(&[0; 1 << 13], b""));
    }

    #[test]
    #[should_panic]
    fn a_value_that_fits_no_block_is_never_stored_beside_its_key() {
        Slab::default().insert(&plain(b"key", &[0; BLOCK_BYTES_MAX]));
    }

    #[test]
    #[should_panic = "no item"]
    fn a_dangling_id_is_caught() {
        let mut slab = Slab::default();
        let id = add(&mut slab, 1, None);
        add(&mut slab, 2, None);
        slab.remove(id);
        let _ = &slab[id];
    }
}
