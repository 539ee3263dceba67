//! The wire format of a key listing between nodes. Numbers are little-endian.
//!
//! The first byte is 1 if the list is truncated. The keys follow in order, each prefixed with its
//! length (2 bytes). Each key is followed by its version (8), its origin (4),
//! and a byte that is 1 if it is deleted.

use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};

/// The last write of a key that one replica has. Entries sort by key, then with the winning write last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub key: Box<[u8]>,
    pub version: Version,
    pub origin: Origin,
    /// Also true if it has expired.
    pub deleted: bool,
}

/// Appends a listing of at most about `bytes_max`.
pub fn encode(truncated: bool, entries: &[Entry], bytes_max: usize, out: &mut Vec<u8>) {
    let flag_at = out.len();
    out.push(u8::from(truncated));
    for entry in entries {
        if out.len() - flag_at > bytes_max {
            out[flag_at] = 1;
            return;
        }
        out.extend_from_slice(&(entry.key.len() as u16).to_le_bytes());
        out.extend_from_slice(&entry.key);
        out.extend_from_slice(&entry.version.get().to_le_bytes());
        out.extend_from_slice(&entry.origin.0.to_le_bytes());
        out.push(u8::from(entry.deleted));
    }
}

/// Whether keys were left out, and the entries.
pub fn decode(bytes: &[u8]) -> Result<(bool, Vec<Entry>), Malformed> {
    let mut reader = Reader(bytes);
    let truncated = reader.u8()? != 0;
    let mut entries = Vec::new();
    while !reader.0.is_empty() {
        let length = reader.u16()?;
        entries.push(Entry {
            key: reader.take(length.into())?.into(),
            version: Version::new(reader.u64()?).ok_or(Malformed)?,
            origin: Origin(reader.u32()?),
            deleted: reader.u8()? != 0,
        });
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
        let mut bytes = Vec::new();
        encode(false, &entries(), 1 << 20, &mut bytes);
        assert_eq!(decode(&bytes), Ok((false, entries().into())));
        assert!(decode(&bytes[..bytes.len() - 1]).is_err());
        assert!(decode(b"").is_err());
    }

    #[test]
    fn a_listing_that_is_too_long_is_cut_and_says_so() {
        let (entries, mut bytes) = (vec![entries()[2].clone(); 10], Vec::new());
        encode(false, &entries, 700, &mut bytes);
        let (truncated, entries) = decode(&bytes).unwrap();
        assert_eq!((truncated, entries.len()), (true, 3));
    }
}
