//! Large collections, which a shard holds as [ropes](Rope) and changes by [patches](patch).
//!
//! A collection becomes a rope when it is written or read, and flat again once it has shrunk to half
//! the size for that. One that is kept, or whose rope would exceed the item limit, stays flat. So does
//! one from a snapshot until it is written, or read while there is room: a snapshot needs no more memory than its node had.

use std::sync::Arc;

use super::{Replaces, Shard};
use crate::clock::UnixMs;
use crate::collections::patch::{self, Head};
use crate::collections::{Collection, Kind, Rope};
use crate::mutation::{Mutation, planted};
use crate::store::attributes::Attributes;
use crate::store::detached_ropes::DetachedRopes;
use crate::store::item::{Body, Item, ItemId, NewItem, ValueView};
use crate::store::patch_log::{LoggedPatch, PatchLog};
use crate::store::rope_rules::RopeRules;
use crate::store::shared::{Large, PatchedString, StoredRope};
use crate::store::slab::Slab;
use crate::store::write::{Content, Write};

/// So many copies of a flat collection cost about as much as its index.
const FLAT_STEPS_MAX: usize = 32;

/// The form of a value that is about to be stored.
pub(super) enum Form {
    /// The write's own bytes.
    AsWritten,
    Flat(Vec<u8>),
    Rope(Arc<StoredRope>),
    /// The result of a string's patch, and its attributes.
    String(Arc<PatchedString>, Vec<u8>),
}

impl Form {
    /// `None` for the write's own bytes.
    #[inline]
    pub(super) fn body(&self) -> Option<Body<'_>> {
        match self {
            Self::AsWritten => None,
            Self::Flat(flat) => Some(Body::of(flat)),
            Self::Rope(stored) => Some(Body::Shared(Large::Rope(
                Arc::clone(stored),
                stored.charge(),
            ))),
            Self::String(string, _) => Some(Body::Shared(Large::Patched(
                Arc::clone(string),
                string.charge(),
            ))),
        }
    }
}

fn stored(rope: Rope) -> Arc<StoredRope> {
    let log = PatchLog::default();
    Arc::new(StoredRope { rope, log })
}

impl Shard {
    /// Limits collections, which otherwise have the limit of values.
    #[must_use]
    pub fn with_collection_limit(mut self, bytes_max: usize) -> Self {
        self.limits.set_collection_bytes_max(bytes_max);
        self
    }

    /// Sets the size from which collections become ropes. Those above the value limit always do.
    pub fn set_rope_rules(&mut self, bytes_min: usize, keeps_logs: bool) {
        self.rope_rules = RopeRules::new(bytes_min, self.limits.value_bytes_max(), keeps_logs);
    }

    /// Runs `restore` with collections staying as flat as they come.
    pub fn while_flat<T>(&mut self, restore: impl FnOnce(&mut Self) -> T) -> T {
        let rules = self.rope_rules;
        self.rope_rules = rules.flat_up_to(self.limits.value_bytes_max());
        let restored = restore(self);
        self.rope_rules = rules;
        restored
    }

    /// The form in which a write that is newer than its key's item is stored. A patch is applied, to
    /// the item's own rope if it has one. `None` if the item is not the patch's base.
    #[inline(never)]
    pub(super) fn form_of(&mut self, write: &Write<'_>, old: Option<ItemId>) -> Option<Form> {
        let Content::Value {
            value,
            attributes,
            expires_at,
        } = &write.content
        else {
            return Some(Form::AsWritten);
        };
        let (value, stamp) = (value.bytes(), (write.version, write.origin));
        let Some(head) = attributes.patch(value) else {
            let room = || self.limits.rope_charge_max(&self.inventory, write.key);
            let rope = self.rope_rules.rope_for(value, *attributes, room);
            return Some(rope.map_or(Form::AsWritten, |mut rope| {
                rope.set_base(stamp);
                Form::Rope(stored(rope))
            }));
        };
        if patch::referred_key(value).is_some() {
            return None;
        }
        if attributes.is_string_patch() {
            return self.patch_string(write, (value, head, *expires_at), old?);
        }
        let is_pinned = self.detached_ropes.is_pinned(write.hash);
        let log_bytes_max = self.rope_rules.rope_log_bytes_max(head.size, is_pinned);
        let kind = attributes.collection_kind()?;
        if Rope::charge_max(kind, head.size, head.len)
            > self.limits.rope_charge_max(&self.inventory, write.key)
            && let Some(flat) =
                old.and_then(|old| patch_flat(self.slab.item(old), head, kind, value))
        {
            return Some(Form::Flat(flat));
        }
        let mut made = base_made_for(&self.slab, &mut self.detached_ropes, head, kind, old)?;
        let base = match &mut made {
            Some(made) => made,
            None => self.slab.rope_mut(old?)?,
        };
        let StoredRope { rope, log } = Arc::get_mut(base)?;
        if rope.kind() != kind || !patch::fits(value, rope.whole().len(), kind.has_values()) {
            return None;
        }
        rope.apply(patch::steps(value));
        rope.set_base(stamp);
        match log_bytes_max.filter(|_| head.base != stamp) {
            Some(bytes_max) => log.push(
                LoggedPatch::new(stamp, *expires_at, *attributes, value),
                bytes_max,
            ),
            None => *log = PatchLog::default(),
        }
        let patched = Arc::clone(base);
        self.detached_ropes.charge_pins(write.hash, &patched.rope);
        let stays = self.rope_rules.stays_rope(&patched.rope)
            && patched.charge() <= self.limits.rope_charge_max(&self.inventory, write.key);
        Some(match stays && !attributes.is_kept() {
            true => Form::Rope(patched),
            false => Form::Flat(patched.rope.flatten()),
        })
    }

    /// Makes a rope of an item, if it is a collection that is to be one. Returns its id.
    #[cold]
    pub(super) fn make_rope(&mut self, id: ItemId, now: UnixMs) -> ItemId {
        let item = self.slab.item(id);
        // A read evicts nothing.
        let quota =
            self.inventory.groups()[self.inventory.group_of(&self.slab, id)].room_in_quota();
        let room = self
            .limits
            .bytes_max()
            .saturating_sub(self.bytes())
            .min(quota)
            .saturating_add(item.charge());
        let room = || {
            room.min(
                self.limits
                    .rope_charge_max(&self.inventory, item.block.key()),
            )
        };
        let Some(mut rope) =
            self.rope_rules
                .rope_for(item.value().bytes(), item.attributes(), room)
        else {
            return id;
        };
        rope.set_base((item.version(), item.origin()));
        self.reform(id, &Form::Rope(stored(rope)), now)
    }

    fn reform(&mut self, id: ItemId, form: &Form, now: UnixMs) -> ItemId {
        let (Some(body), item) = (form.body(), self.slab.item(id)) else {
            return id;
        };
        let (hash, key, known) = (item.hash(), item.key().to_vec(), item.resident());
        let attributes = item.attributes().bytes().to_vec();
        let new = NewItem {
            key: &key,
            version: known.version,
            origin: known.origin,
            expires_at: known.expires_at,
            attributes: Attributes::of(&attributes),
            kept: item.is_kept(),
            body,
        };
        self.replace(id, hash, &new, Replaces::Another, now)
    }
}

/// Applies a short patch to a flat item. That is far cheaper than an index which cannot stay.
fn patch_flat(old: Item<'_>, head: Head, kind: Kind, patch: &[u8]) -> Option<Vec<u8>> {
    let ValueView::Shared(flat) = old.value() else {
        return None;
    };
    let applies = (old.version(), old.origin()) == head.base
        && old.attributes().collection_kind() == Some(kind)
        && patch::fits(
            patch,
            Collection::parse(kind, flat)?.len(),
            kind.has_values(),
        )
        && patch::step_count(patch) <= FLAT_STEPS_MAX;
    applies.then(|| patch::apply_flat(kind, flat, patch))?
}

/// `None` if the shard lacks the base of a patch, and `Some(None)` if it is the item's rope.
fn base_made_for(
    slab: &Slab,
    detached: &mut DetachedRopes,
    head: Head,
    kind: Kind,
    old: Option<ItemId>,
) -> Option<Option<Arc<StoredRope>>> {
    if let Some(received) = detached.take_received(head.base) {
        return Some(Some(stored(received)));
    }
    let old = slab.item(old?);
    if (old.version(), old.origin()) != head.base && !planted(Mutation::PatchAnyBase) {
        return None;
    }
    match old.value() {
        ValueView::Rope(_) => Some(None),
        _ if old.attributes().collection_kind() != Some(kind) => None,
        flat => Some(Some(stored(Rope::of(kind, flat.bytes())?))),
    }
}
