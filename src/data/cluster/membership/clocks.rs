//! The clocks of one node, from which members agree on [the time](super::time).

use super::message::Message;
use crate::clock::UnixMs;

/// A node's clocks, as millisecond offsets from this machine's boot clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Clocks {
    pub(super) cluster: i64,
    pub(super) wall: i64,
    /// Whether it had joined when it told them. Otherwise `cluster` may be only its proposal.
    pub(super) has_joined: bool,
}

impl Clocks {
    /// The sender's offsets, from a message received at `boot_ms`.
    pub(super) fn told(message: &Message, boot_ms: u64) -> Self {
        let ahead = |time: UnixMs| (time.0 as i64).wrapping_sub(boot_ms as i64);
        Self {
            cluster: ahead(message.time),
            wall: ahead(message.wall),
            has_joined: message.joined,
        }
    }
}
