//! The wire format of a key listing between nodes. Numbers are little-endian.
//!
//! The first byte is 1 if the list is truncated. The keys follow in order, each prefixed with its
//! length (2 bytes). In [`Format::Versions`], each key is followed by its version (8), its origin (4),
//! and a byte that is 1 if it is deleted.

use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};

/// The [`PROTOCOL`](crate::cluster::membership::PROTOCOL) that added [`Format::Versions`].
const KNOWS_VERSIONS: u8 = 7;
/// The protocol that added [`KEYS_RECEIVER`](super::KEYS_RECEIVER).
pub const KNOWS_RECEIVER: u8 = 8;

/// What a listing says of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Only that it exists.
    Keys,
    /// Its whole [`Entry`].
    Versions,
}

impl Format {
    /// The best format that nodes with this protocol know.
    pub fn of_protocol(protocol: u8) -> Self {
        match protocol {
            KNOWS_VERSIONS.. => Self::Versions,
            _ => Self::Keys,
        }
    }
}

/// The last write of a key that one replica has. Entries sort by key, then with the winning write last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub key: Box<[u8]>,
    pub version: Version,
    pub origin: Origin,
    /// Also true if it has expired.
    pub deleted: bool,
}

impl Entry {
    /// A key whose version is unknown. No delete hides it.
    pub fn unversioned(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            version: Version::MAX,
            origin: Origin(0),
            deleted: false,
        }
    }
}

/// Appends a listing of at most about `bytes_max`.
pub fn encode(
    format: Format,
    truncated: bool,
    entries: &[Entry],
    bytes_max: usize,
    out: &mut Vec<u8>,
) {
    let flag_at = out.len();
    out.push(u8::from(truncated));
    let has_versions = format == Format::Versions;
    for entry in entries
        .iter()
        .filter(|entry| has_versions || !entry.deleted)
    {
        if out.len() - flag_at > bytes_max {
            out[flag_at] = 1;
            return;
        }
        out.extend_from_slice(&(entry.key.len() as u16).to_le_bytes());
        out.extend_from_slice(&entry.key);
        if has_versions {
            out.extend_from_slice(&entry.version.get().to_le_bytes());
            out.extend_from_slice(&entry.origin.0.to_le_bytes());
            out.push(u8::from(entry.deleted));
        }
    }
}

/// Whether keys were left out, and the entries.
pub fn decode(format: Format, bytes: &[u8]) -> Result<(bool, Vec<Entry>), Malformed> {
    let mut reader = Reader(bytes);
    let truncated = reader.u8()? != 0;
    let mut entries = Vec::new();
    while !reader.0.is_empty() {
        let length = reader.u16()?;
        let mut entry = Entry::unversioned(reader.take(length.into())?);
        if format == Format::Versions {
            entry.version = Version::new(reader.u64()?).ok_or(Malformed)?;
            entry.origin = Origin(reader.u32()?);
            entry.deleted = reader.u8()? != 0;
        }
        entries.push(entry);
    }
    Ok((truncated, entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> [Entry; 3] {
        [&b"a"[..], b"", &[0xFF; 300]].map(|key| Entry {
            key: key.into(),
            version: Version::ZERO.next(),
            origin: Origin(7),
            deleted: key.len() > 1,
        })
    }

    #[test]
    fn a_listing_comes_back_as_it_was() {
        let (format, mut bytes) = (Format::Versions, Vec::new());
        encode(format, false, &entries(), 1 << 20, &mut bytes);
        assert_eq!(decode(format, &bytes), Ok((false, entries().into())));
        assert!(decode(format, &bytes[..bytes.len() - 1]).is_err());
        assert!(decode(format, b"").is_err());
    }

    #[test]
    fn an_older_release_gets_the_keys_that_exist_and_nothing_else() {
        let (format, mut bytes) = (Format::of_protocol(KNOWS_VERSIONS - 1), Vec::new());
        encode(format, false, &entries(), 1 << 20, &mut bytes);
        assert_eq!(bytes, b"\0\x01\0a\0\0");
        let keys = vec![Entry::unversioned(b"a"), Entry::unversioned(b"")];
        assert_eq!(decode(format, &bytes), Ok((false, keys)));
    }

    #[test]
    fn a_listing_that_is_too_long_is_cut_and_says_so() {
        let (entries, mut bytes) = (vec![Entry::unversioned(&[1; 100]); 10], Vec::new());
        encode(Format::Versions, false, &entries, 250, &mut bytes);
        let (truncated, entries) = decode(Format::Versions, &bytes).unwrap();
        assert_eq!((truncated, entries.len()), (true, 3));
    }
}
