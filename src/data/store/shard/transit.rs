//! Sends and receives ropes piece by piece. See [`super::super::detached_ropes`].

use super::Shard;
use crate::clock::UnixMs;
use crate::collections::Kind;
use crate::hash::KeyHash;
use crate::store::TooLarge;
use crate::store::detached_ropes::{Pin, Stamp};
use crate::store::item::ItemId;
use crate::store::patch_log::LoggedPatch;
use crate::store::shared::Large;

impl Shard {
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
        self.detached_ropes.make_room_for_pin();
        let item = self.slab.item(self.find(hash, key)?);
        let Large::Rope(stored, _) = item.large()? else {
            return None;
        };
        self.detached_ropes
            .pin(hash, stored, item.view(), earlier, now)
    }

    /// Adds a piece to the rope that is being received, and makes room for it. Returns how many
    /// elements there are so far: none if the piece is malformed, or the room was needed.
    ///
    /// # Errors
    ///
    /// If the rope is too large for this shard. It is then dropped.
    pub fn receive(&mut self, key: &[u8], kind: Kind, piece: &[u8]) -> Result<usize, TooLarge> {
        let stored_max = self.limits.rope_charge_max(&self.inventory, key);
        // One that fits only without its index is stored flat.
        let bytes_max = |size| match size <= stored_max.min(self.limits.value_bytes_max()) {
            true => stored_max.max(self.limits.bytes_max() / 4 * 3),
            false => stored_max,
        };
        let received = self.detached_ropes.receive(kind, piece, bytes_max);
        self.stats.too_large += u64::from(received.is_err());
        // The outdated rope stays meanwhile. Without it, this owner would report its floor, which can outrank the newer rope too.
        self.make_room(self.limits.items_max(), &mut ItemId::default());
        self.detached_ropes.free_for(|| piece.len());
        received.map(|()| self.detached_ropes.received_len())
    }
}
