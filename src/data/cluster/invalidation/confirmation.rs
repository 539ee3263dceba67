//! The wire form of a confirmation.
//!
//! A node sends one only to a peer that asks for it.

use crate::bytes::{Malformed, Reader};
use crate::clock::Version;

/// The first byte of a confirmation. No format of [`Message`](super::Message) has this number.
const FORMAT: u8 = 0xC0;

/// The reply to a message that [wants one](super::Message::wants_confirmation): all cores of the
/// replying node have applied its clear and marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Confirmation {
    /// The newest version on those cores before they did.
    pub(super) newest: Version,
}

impl Confirmation {
    /// The byte `C0`, then the version as a little-endian u64.
    pub(super) fn encoded(self) -> Vec<u8> {
        [&[FORMAT][..], &self.newest.get().to_le_bytes()].concat()
    }

    /// Decodes a reply. Ignores trailing bytes, which a later release may add.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        if reader.u8()? != FORMAT {
            return Err(Malformed);
        }
        let newest = reader.version()?;
        Ok(Self { newest })
    }
}
