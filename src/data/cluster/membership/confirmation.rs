//! Confirmations of a clear or a mark, which prove that it covers every acknowledged write.
//!
//! The node that takes the request picks a version 1.5 seconds ahead of the clock. That is only a
//! guess: an earlier mark has moved all clocks as far ahead, and a burst of writes moves one core's
//! clock further. So each peer confirms with the newest version that its cores had *before* they
//! applied the mark. If one is newer than the mark, the node repeats the round above all of them.
//!
//! One repeat is enough. Every write acknowledged before the request was on some core when the
//! first round arrived. Whatever overtakes the second round was written during the request.
//!
//! A node sends a confirmation only to a peer that asks for one. Before peer protocol 8, nodes
//! neither ask nor understand the question, and reply with nothing.

use super::{Malformed, Membership};
use crate::bytes::Reader;
use crate::clock::Version;
use crate::mutation::{Mutation, planted};

/// The first byte of a confirmation. No format of [`Message`](super::Message) has this number.
const FORMAT: u8 = 0xC0;

/// The reply to a message that [wants one](super::Message::wants_confirmation): all cores of the
/// replying node have applied its clear and marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The newest version on those cores before they did.
    pub newest: Version,
}

impl Confirmation {
    /// Appends the wire form: the byte `C0`, then the version as a little-endian u64.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.extend(self.newest.get().to_le_bytes());
    }

    /// Decodes a reply. Ignores trailing bytes, which a later release may add.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        if reader.u8()? != FORMAT {
            return Err(Malformed);
        }
        let newest = reader.version()?;
        Ok(Self { newest })
    }
}

impl Membership {
    /// Handles a peer's confirmation. Later clears and marks cover its version.
    pub fn confirm(&mut self, Confirmation { newest }: Confirmation) {
        if !newest.is_credible(self.cluster_time()) {
            self.counters.clears_refused += 1;
            return;
        }
        self.cleared.confirmed = newest.max(self.cleared.confirmed);
        self.cleared.newest = newest.max(self.cleared.newest);
    }

    /// Whether a peer had a write newer than the clear or mark at `version`, so that the round must
    /// be repeated. Ask once the peers have confirmed it.
    pub fn is_overtaken(&self, version: Version) -> bool {
        self.cleared.confirmed > version && !planted(Mutation::SkipRepeat)
    }
}
