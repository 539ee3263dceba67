//! Peers whose release or placement has another membership format, or whose protocol is too old.
//!
//! Such a peer may belong to a running cluster that holds the data. A node that founded its own
//! beside it would serve misses, and a rolling upgrade would go on until the data is gone. So no
//! cluster is founded while one is known. It is forgotten once a compatible node speaks from its
//! address, nothing listens there, or it has been silent for [`SILENT_HEARTBEATS`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::MEMBERS_MAX;
use super::members::Members;

/// Several times the interval at which any release pings unknown seeds and dead members.
pub(super) const SILENT_HEARTBEATS: u64 = 60;

/// The addresses of incompatible peers, and when each is forgotten.
#[derive(Debug, Default)]
pub struct IncompatiblePeers(BTreeMap<Arc<str>, u64>);

impl IncompatiblePeers {
    /// Returns whether the peer is new.
    pub(super) fn meet(&mut self, members: &Members, address: Arc<str>) -> bool {
        let has_room = self.0.len() < MEMBERS_MAX;
        if !has_room && !self.0.contains_key(&address) {
            return false;
        }
        let until_ms = members.heartbeats_from_now(SILENT_HEARTBEATS);
        self.0.insert(address, until_ms).is_none()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, until_ms| *until_ms > now_ms);
    }

    /// Reports that no incompatible peer listens at `address`.
    pub fn forget(&mut self, address: &str) {
        self.0.remove(address);
    }

    /// The addresses of the incompatible peers.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|address| &**address)
    }
}
