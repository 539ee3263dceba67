//! What a node knows of the network to each of its peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// Of one core, or of all. Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct PeerCounts {
    /// The moving average for frames of clients' operations; `None` before the first answer.
    pub round_trip_us: Option<u64>,
    /// Packets of frames that the kernel has sent again.
    pub retransmissions: u64,
    /// Silent connections that were replaced.
    pub redials: u64,
    /// Whether writes have stopped waiting for the peer.
    pub left_behind: bool,
}

impl PeerCounts {
    /// The sums of both, and the longer round trip.
    pub fn with(self, other: Self) -> Self {
        Self {
            round_trip_us: self.round_trip_us.max(other.round_trip_us),
            retransmissions: self.retransmissions + other.retransmissions,
            redials: self.redials + other.redials,
            left_behind: self.left_behind || other.left_behind,
        }
    }
}

/// Counts by the IDs of peers.
type ByPeer = Vec<(Arc<str>, PeerCounts)>;

/// Where each core leaves its counts. No core waits: it skips those that are in use.
#[derive(Debug)]
pub struct SharedPeerCounts(Vec<Mutex<ByPeer>>);

impl SharedPeerCounts {
    pub fn new(cores: usize) -> Self {
        Self((0..cores).map(|_| Mutex::default()).collect())
    }

    pub fn publish(&self, core: usize, counts: ByPeer) {
        if let Ok(mut shared) = self.0[core].try_lock() {
            *shared = counts;
        }
    }

    /// The counts of all cores together.
    pub fn read(&self) -> BTreeMap<String, PeerCounts> {
        let cores = self.0.iter();
        merged(cores.flat_map(|core| core.lock().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    /// The same for a data core. It rarely lacks the part of another core.
    pub fn read_without_waiting(&self) -> BTreeMap<String, PeerCounts> {
        let cores = self.0.iter().filter_map(|core| core.try_lock().ok());
        merged(cores.flat_map(|core| core.clone()))
    }
}

fn merged(parts: impl Iterator<Item = (Arc<str>, PeerCounts)>) -> BTreeMap<String, PeerCounts> {
    let mut peers = BTreeMap::<String, PeerCounts>::new();
    for (id, counts) in parts {
        let all = peers.entry(id.to_string()).or_default();
        *all = all.with(counts);
    }
    peers
}
