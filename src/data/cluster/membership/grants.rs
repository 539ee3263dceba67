//! What one peer and this node have granted each other for their [leases](super::lease).

use crate::clock::UnixMs;

/// The grants between this node and one peer.
#[derive(Debug)]
pub(super) struct Grants {
    /// When this node last gave one, or its former process may have.
    pub(super) given_ms: u64,
    /// When the last one that it received ends.
    pub(super) received_until: UnixMs,
}

impl Grants {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            given_ms: now_ms,
            received_until: UnixMs(0),
        }
    }

    pub(super) fn give(&mut self, now_ms: u64) {
        debug_assert!(now_ms >= self.given_ms, "a grant is waited out in full");
        self.given_ms = now_ms;
    }

    /// Grants may arrive out of order.
    pub(super) fn receive(&mut self, until: UnixMs) {
        self.received_until = self.received_until.max(until);
    }
}
