//! Ropes that are no item's value: those on their way between owners, piece by piece, and dead ones.
//!
//! The source *pins* a snapshot, so writes go on meanwhile; its log keeps them for the receiver. Both
//! ends count the memory that this takes.

use super::attributes::Attributes;
use super::item::ItemView;
use super::shared::StoredRope;
use super::write::TooLarge;
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::rope::Remains;
use crate::collections::{Kind, Rope};
use crate::hash::KeyHash;

/// How many snapshots a shard holds at once.
const PINS_MAX: usize = 4;
/// A snapshot goes when no piece was asked for in this time.
const PIN_MS: u64 = 10_000;
/// A write frees a step of dead ropes, and another for each so many bytes that it takes.
const WRITTEN_BYTES_PER_STEP: usize = 64 << 10;

pub(super) type Stamp = (Version, Origin);

/// A snapshot of an item.
pub struct Pin {
    hash: KeyHash,
    pub rope: Rope,
    attributes: Box<[u8]>,
    pub expires_at: Option<UnixMs>,
    /// What it no longer shares with the item.
    bytes: usize,
    used: UnixMs,
    /// Whether the last piece that was asked for was the last one.
    pub is_sent: bool,
}

impl Pin {
    pub fn attributes(&self) -> Attributes<'_> {
        Attributes::of(&self.attributes)
    }
}

/// The ropes that a shard is receiving, sending or freeing.
#[derive(Default)]
pub struct DetachedRopes {
    /// The pieces so far of the one rope that is being received.
    received: Option<Rope>,
    pins: Vec<Pin>,
    /// The memory of `received` and `pins`.
    bytes: usize,
    /// Not counted: they are freed at least as fast as memory is taken.
    dead: Vec<Remains>,
}

impl DetachedRopes {
    /// The memory of the ropes in transit.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn has_transit(&self) -> bool {
        self.received.is_some() || !self.pins.is_empty()
    }

    /// Call it before [`Self::pin`].
    pub(super) fn make_room_for_pin(&mut self) {
        if self.pins.len() == PINS_MAX {
            self.drop_pins(|pin| pin.is_sent);
        }
    }

    /// See [`Shard::pin`](super::Shard::pin).
    pub(super) fn pin(
        &mut self,
        hash: KeyHash,
        stored: &StoredRope,
        item: ItemView<'_>,
        earlier: Option<Stamp>,
        now: UnixMs,
    ) -> Option<&mut Pin> {
        let (current, pins) = (stored.rope.base(), &self.pins);
        let stamp = earlier.unwrap_or(current);
        let number = match pins
            .iter()
            .position(|it| (it.hash, it.rope.base()) == (hash, stamp))
        {
            Some(_) if stamp != current && stored.log.since(stamp).is_none() => {
                self.unpin(hash, stamp);
                return None;
            }
            Some(number) => number,
            None if stamp != current || pins.len() == PINS_MAX => return None,
            None => {
                let pin = Pin {
                    hash,
                    rope: stored.rope.without_index(),
                    attributes: item.attributes.bytes().into(),
                    expires_at: item.expires_at,
                    bytes: 0,
                    used: now,
                    is_sent: false,
                };
                self.pins.push(pin);
                self.pins.len() - 1
            }
        };
        self.pins[number].used = now;
        Some(&mut self.pins[number])
    }

    /// Lets go of a snapshot.
    fn unpin(&mut self, hash: KeyHash, stamp: Stamp) {
        self.drop_pins(|pin| (pin.hash, pin.rope.base()) == (hash, stamp));
    }

    /// Call it when a receiver has caught up on a key. Until then its snapshot keeps the log long.
    pub fn release_pins(&mut self, hash: KeyHash) {
        self.drop_pins(|pin| pin.hash == hash && pin.is_sent);
    }

    /// Lets go of the snapshots whose receivers have gone away.
    pub fn expire_pins(&mut self, now: UnixMs) {
        self.drop_pins(|pin| pin.used.0.abs_diff(now.0) > PIN_MS);
    }

    /// Lets go of the snapshots of a rope that has gone, which would hold all its memory.
    pub(super) fn drop_pins_of(&mut self, hash: KeyHash) {
        self.drop_pins(|pin| pin.hash == hash);
    }

    fn drop_pins(&mut self, goes: impl Fn(&Pin) -> bool) {
        while let Some(number) = self.pins.iter().position(&goes) {
            let pin = self.pins.swap_remove(number);
            self.bury(pin.rope);
            self.count_transit();
        }
    }

    pub(super) fn is_pinned(&self, hash: KeyHash) -> bool {
        self.pins.iter().any(|pin| pin.hash == hash)
    }

    /// Call it when a key's rope has changed.
    pub(super) fn charge_pins(&mut self, hash: KeyHash, rope: &Rope) {
        for pin in self.pins.iter_mut().filter(|pin| pin.hash == hash) {
            pin.bytes = rope.bytes_replaced_since(&pin.rope);
        }
        self.count_transit();
    }

    fn count_transit(&mut self) {
        let pinned = self.pins.iter().map(|pin| pin.bytes);
        self.bytes = pinned.chain(self.received.iter().map(Rope::charge)).sum();
    }

    /// Adds a piece to the rope that is being received. Drops that rope if the piece is malformed, or if
    /// its memory exceeds `bytes_max` of its size.
    pub(super) fn receive(
        &mut self,
        kind: Kind,
        piece: &[u8],
        bytes_max: impl FnOnce(usize) -> usize,
    ) -> Result<(), TooLarge> {
        let is_added = match &mut self.received {
            Some(rope) => rope.extend(piece),
            None => {
                self.received = Rope::of(kind, piece);
                true
            }
        };
        let bytes = self.received.as_ref().map_or(0, Rope::charge);
        let bytes_max = bytes_max(self.received.as_ref().map_or(0, Rope::size));
        if !is_added || bytes > bytes_max {
            self.drop_received();
        }
        self.count_transit();
        match bytes > bytes_max {
            true => Err(TooLarge { bytes, bytes_max }),
            false => Ok(()),
        }
    }

    /// How many elements of a rope have been received.
    pub fn received_len(&self) -> usize {
        self.received.as_ref().map_or(0, |rope| rope.whole().len())
    }

    /// Declares the received rope complete. Returns its stub, whose write stores it.
    pub fn complete_received(&mut self, stamp: Stamp) -> Option<Vec<u8>> {
        let rope = self.received.as_mut()?;
        rope.set_base(stamp);
        Some(rope.stub().to_vec())
    }

    pub(super) fn take_received(&mut self, stamp: Stamp) -> Option<Rope> {
        let is_meant = |rope: &mut Rope| rope.base() == stamp && stamp.0 > Version::ZERO;
        let rope = self.received.take_if(is_meant)?;
        self.count_transit();
        Some(rope)
    }

    /// Drops the pieces so far.
    pub fn drop_received(&mut self) {
        if let Some(rope) = self.received.take() {
            self.bury(rope);
            self.count_transit();
        }
    }

    /// The last way to make room. Returns whether there was anything to drop.
    pub(super) fn drop_transit(&mut self) -> bool {
        let was_active = self.has_transit();
        self.drop_received();
        self.drop_pins(|_| true);
        was_active
    }

    /// Queues a rope to be freed in steps.
    pub(super) fn bury(&mut self, rope: Rope) {
        self.dead.push(rope.into_remains());
        self.free(2);
    }

    /// Frees dead ropes for a write of so many bytes.
    #[inline]
    pub(super) fn free_for(&mut self, bytes: impl FnOnce() -> usize) {
        if !self.dead.is_empty() {
            self.free(1 + bytes() / WRITTEN_BYTES_PER_STEP);
        }
    }

    /// Frees about a quarter of a megabyte of dead ropes in each step.
    #[cold]
    pub fn free(&mut self, steps: usize) {
        for _ in 0..steps {
            self.dead.pop_if(|remains| !remains.free_some());
        }
    }

    /// Whether ropes wait to be freed, or are on their way to or from another owner.
    pub fn has_work(&self) -> bool {
        !self.dead.is_empty() || self.has_transit()
    }
}
