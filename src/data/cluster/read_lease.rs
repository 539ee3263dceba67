//! For how long a node may answer reads from its own items, on the default level.
//!
//! No notice can tell a node that it is behind once it is cut off. So it needs recent answers from as many peers as
//! [contact](super::membership) takes, and its reads go to a quorum without them. A writer that leaves a silent owner
//! behind holds its replies back until that lease has surely ended. `env::renewal` has both sides.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::clock::UnixMs;

/// A lease ends so long after the frames were sent whose answers have renewed it.
pub const READ_LEASE_MS: u64 = 240;

/// A node renews its lease for about so long after a read. An idle one sends nothing.
const WANTED_MS: u64 = 10_000;
/// Reads note their time only so often, because all cores share it.
const NOTED_EVERY_MS: u64 = 1_000;

/// Shared by all cores and views of a node.
#[derive(Debug, Default)]
pub struct ReadLease {
    end: AtomicU64,
    read_at: AtomicU64,
}

impl ReadLease {
    /// Whether it covers a read. Asking has it renewed.
    #[inline]
    pub(super) fn covers(&self, now: UnixMs) -> bool {
        if now.0.abs_diff(self.read_at.load(Relaxed)) > NOTED_EVERY_MS {
            self.read_at.store(now.0, Relaxed);
        }
        self.left_ms(now) > 0
    }

    /// An end that is too far ahead stems from before a step of the cluster time.
    #[inline]
    pub(super) fn left_ms(&self, now: UnixMs) -> u64 {
        let left_ms = self.end.load(Relaxed).saturating_sub(now.0);
        if left_ms > 2 * READ_LEASE_MS {
            0
        } else {
            left_ms
        }
    }

    pub(super) fn is_wanted(&self, now: UnixMs) -> bool {
        now.0.abs_diff(self.read_at.load(Relaxed)) < WANTED_MS
    }

    pub(super) fn extend(&self, left_ms: u64, now: UnixMs) {
        if left_ms > self.left_ms(now) {
            self.end.store(now.0 + left_ms, Relaxed);
        }
    }
}
