//! Ropes on their way between owners, piece by piece. Both ends count the memory that this takes.
//!
//! The source *pins* a snapshot, so writes go on meanwhile; its log keeps them for the receiver.

use super::Shard;
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::{Kind, Rope};
use crate::hash::KeyHash;
use crate::store::item::{ItemId, ItemView};
use crate::store::patch_log::LoggedPatch;
use crate::store::shared::{Large, StoredRope};
use crate::store::{Attributes, TooLarge};

/// How many snapshots a shard holds at once.
const PINS_MAX: usize = 4;
/// A snapshot goes when no piece was asked for in this time.
const PIN_MS: u64 = 10_000;

type Stamp = (Version, Origin);

#[derive(Default)]
pub(super) struct Transit {
    /// The pieces so far of the one rope that is being received.
    received: Option<Rope>,
    pins: Vec<Pin>,
    /// The part of the shard's own bytes that these take.
    bytes: usize,
}

impl Transit {
    pub(super) fn is_active(&self) -> bool {
        self.received.is_some() || !self.pins.is_empty()
    }
}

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

impl Shard {
    fn stored_rope(&self, hash: KeyHash, key: &[u8]) -> Option<(&StoredRope, ItemView<'_>)> {
        let item = self.slab.item(self.find(hash, key)?);
        match item.large()? {
            Large::Rope(stored, _) => Some((stored, item.view())),
            Large::Bytes(_) | Large::Patched(..) => None,
        }
    }

    /// The patches that lead from `base` to the key's rope or string; `None` if they are not known.
    pub fn patches_since(
        &self,
        hash: KeyHash,
        key: &[u8],
        base: Stamp,
    ) -> Option<impl Iterator<Item = &LoggedPatch>> {
        let log = match self.slab.item(self.find(hash, key)?).large()? {
            Large::Rope(stored, _) => &stored.log,
            Large::Patched(string, _) => &string.log,
            Large::Bytes(_) => return None,
        };
        log.since(base)
    }

    /// A snapshot of the key's rope as it is now, or as it was at an `earlier` call. `None` if there is
    /// no room for another, or if the receiver could not catch up from that one any more.
    pub fn pin(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        earlier: Option<Stamp>,
        now: UnixMs,
    ) -> Option<&mut Pin> {
        if self.transit.pins.len() == PINS_MAX {
            self.drop_pins(|pin| pin.is_sent);
        }
        let (stored, item) = self.stored_rope(hash, key)?;
        let (current, pins) = (stored.rope.base(), &self.transit.pins);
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
                self.transit.pins.push(pin);
                self.transit.pins.len() - 1
            }
        };
        self.transit.pins[number].used = now;
        Some(&mut self.transit.pins[number])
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
        while let Some(number) = self.transit.pins.iter().position(&goes) {
            let pin = self.transit.pins.swap_remove(number);
            self.bury_rope(pin.rope);
            self.count_transit();
        }
    }

    pub(super) fn is_pinned(&self, hash: KeyHash) -> bool {
        self.transit.pins.iter().any(|pin| pin.hash == hash)
    }

    /// Call it when a key's rope has changed.
    pub(super) fn charge_pins(&mut self, hash: KeyHash, rope: &Rope) {
        for pin in self.transit.pins.iter_mut().filter(|pin| pin.hash == hash) {
            pin.bytes = rope.bytes_replaced_since(&pin.rope);
        }
        self.count_transit();
    }

    fn count_transit(&mut self) {
        let Transit {
            received,
            pins,
            bytes,
        } = &mut self.transit;
        self.own_bytes -= *bytes;
        *bytes = pins
            .iter()
            .map(|pin| pin.bytes)
            .chain(received.iter().map(Rope::charge))
            .sum();
        self.own_bytes += *bytes;
    }

    /// Adds a piece to the rope that is being received, and makes room for it. Returns how many
    /// elements there are so far: none if the piece is malformed, or the room was needed.
    ///
    /// # Errors
    ///
    /// If the rope is too large for this shard. It is then dropped.
    pub fn receive(&mut self, key: &[u8], kind: Kind, piece: &[u8]) -> Result<usize, TooLarge> {
        let is_added = match &mut self.transit.received {
            Some(rope) => rope.extend(piece),
            None => {
                self.transit.received = Rope::of(kind, piece);
                true
            }
        };
        let bytes = self.transit.received.as_ref().map_or(0, Rope::charge);
        let size = self.transit.received.as_ref().map_or(0, Rope::size);
        let stored_max = self.limits.rope_charge_max(&self.inventory, key);
        // One that fits only without its index is stored flat.
        let bytes_max = match size <= stored_max.min(self.limits.value_bytes_max()) {
            true => stored_max.max(self.limits.bytes_max() / 4 * 3),
            false => stored_max,
        };
        self.stats.too_large += u64::from(bytes > bytes_max);
        if !is_added || bytes > bytes_max {
            self.drop_received();
        }
        self.count_transit();
        // The outdated rope stays meanwhile. Without it, this owner would report its floor, which can outrank the newer rope too.
        self.make_room(self.limits.items_max(), &mut ItemId::default());
        self.free_ropes_for(|| piece.len());
        match bytes > bytes_max {
            true => Err(TooLarge { bytes, bytes_max }),
            false => Ok(self.received_len()),
        }
    }

    /// How many elements of a rope have been received.
    pub fn received_len(&self) -> usize {
        self.transit
            .received
            .as_ref()
            .map_or(0, |rope| rope.whole().len())
    }

    /// Declares the received rope complete. Returns its stub, whose write stores it.
    pub fn complete_received(&mut self, stamp: Stamp) -> Option<Vec<u8>> {
        let rope = self.transit.received.as_mut()?;
        rope.set_base(stamp);
        Some(rope.stub().to_vec())
    }

    pub(super) fn take_received(&mut self, stamp: Stamp) -> Option<Rope> {
        let is_meant = |rope: &mut Rope| rope.base() == stamp && stamp.0 > Version::ZERO;
        let rope = self.transit.received.take_if(is_meant)?;
        self.count_transit();
        Some(rope)
    }

    /// Drops the pieces so far.
    pub fn drop_received(&mut self) {
        if let Some(rope) = self.transit.received.take() {
            self.bury_rope(rope);
            self.count_transit();
        }
    }

    /// The last way to make room. Returns whether there was anything to drop.
    pub(super) fn drop_transit(&mut self) -> bool {
        let was_active = self.transit.is_active();
        self.drop_received();
        self.drop_pins(|_| true);
        was_active
    }
}
