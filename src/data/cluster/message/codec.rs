//! The flags and fields that operations and answers share.

use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::PartitionId;
use crate::store::{Age, Attributes, KEY_BYTES_MAX};

/// Set in the kind byte of an operation or answer if a 1-byte length and item attributes follow.
pub(super) const WITH_ATTRIBUTES: u8 = 0x80;
pub(super) const TOMBSTONE: u8 = 1;
pub(super) const EXPIRES: u8 = 2;
pub(super) const HOLDING: u8 = 4;
pub(super) const WITH_VALUE: u8 = 8;
pub(super) const DOUBTFUL: u8 = 16;
pub(super) const PROMISED: u8 = 16;
pub(super) const ABSENT_HERE: u8 = 32;
pub(super) const MADE_FROM: u8 = 64;
pub(super) const RESERVES: u8 = 1;
pub(super) const TAKES_STUB: u8 = 2;
pub(super) const IS_RETRY: u8 = 4;
pub(super) const QUEUES: u8 = 32;
pub(super) const IN_TRANSACTION: u8 = 64;
pub(super) const IS_BEHIND: u8 = 128;
pub(super) const UNLESS_BEHIND: u8 = 32;
pub(super) const OF_MISSING: u8 = 16;
pub(super) const WITH_CONFIGURATION: u8 = 16;
pub(super) const WITH_FLOOR: u8 = 16;
pub(super) const WITH_FULL_TIERS: u8 = 128;

/// A write's three highest flags are its heat.
pub(super) const HEAT_SHIFT: u32 = 5;

/// The flags of a read's answer that hold the three bits of its age.
const AGE_FLAGS: [u8; 2] = [0b0011_0000, 0b1000_0000];

pub(super) fn flags_of_age(age: Option<Age>) -> u8 {
    let code = Age::code(age);
    code << 4 & AGE_FLAGS[0] | code << 5 & AGE_FLAGS[1]
}

pub(super) fn age_in(flags: u8) -> Option<Age> {
    Age::from_code((flags & AGE_FLAGS[0]) >> 4 | (flags & AGE_FLAGS[1]) >> 5)
}

/// Appends the kind of an operation or answer, and its item's attributes.
#[inline]
pub(super) fn put_kind(out: &mut Vec<u8>, kind: u8, attributes: Attributes<'_>) {
    if attributes.is_empty() {
        return out.push(kind);
    }
    let bytes = attributes.bytes();
    // The length of attributes always fits in a byte.
    out.extend_from_slice(&[kind | WITH_ATTRIBUTES, bytes.len() as u8]);
    out.extend_from_slice(bytes);
}

/// Bytes appended by [`put_kind`].
pub(super) fn kind_len(attributes: Attributes<'_>) -> usize {
    match attributes.bytes().len() {
        0 => 1,
        len => 2 + len,
    }
}

pub(super) fn flag(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

/// Appends an operation or answer that consists of `parts`, after its length.
pub(super) fn put_body(out: &mut Vec<u8>, parts: &[&[u8]]) {
    put_length(out, parts.iter().map(|part| part.len()).sum());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Bytes appended by [`put_stamp`].
pub(super) const STAMP_BYTES: usize = 12;

#[inline]
pub(super) fn put_stamp(out: &mut Vec<u8>, (version, origin): (Version, Origin)) {
    let both = u128::from(version.get()) | u128::from(origin.0) << 64;
    out.extend_from_slice(&both.to_le_bytes()[..STAMP_BYTES]);
}

/// Appends a length: seven bits to a byte, the lowest first (LEB128).
pub(super) fn put_length(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

impl<'a> Reader<'a> {
    pub(super) fn holding(&mut self) -> Result<bool, Malformed> {
        Ok(self.u8()? & HOLDING != 0)
    }

    pub(super) fn holding_and_floor(&mut self) -> Result<(bool, Version), Malformed> {
        let flags = self.u8()?;
        let floor = match flags & WITH_FLOOR {
            0 => Version::ZERO,
            _ => self.version()?,
        };
        Ok((flags & HOLDING != 0, floor))
    }

    pub(in crate::cluster) fn version(&mut self) -> Result<Version, Malformed> {
        Version::new(self.u64()?).ok_or(Malformed)
    }

    /// The inverse of [`put_stamp`].
    pub(super) fn stamp(&mut self) -> Result<(Version, Origin), Malformed> {
        Ok((self.version()?, Origin(self.u32()?)))
    }

    /// The inverse of [`put_kind`].
    pub(super) fn kind_of_item(&mut self) -> Result<(u8, Attributes<'a>), Malformed> {
        let kind = self.u8()?;
        if kind & WITH_ATTRIBUTES == 0 {
            return Ok((kind, Attributes::NONE));
        }
        let len = usize::from(self.u8()?);
        Ok((kind & !WITH_ATTRIBUTES, Attributes::of(self.take(len)?)))
    }

    pub(super) fn partition(&mut self) -> Result<PartitionId, Malformed> {
        PartitionId::new(usize::from(self.u16()?)).ok_or(Malformed)
    }

    pub(super) fn expiry(&mut self, flags: u8) -> Result<Option<UnixMs>, Malformed> {
        if flags & EXPIRES == 0 {
            return Ok(None);
        }
        self.u64().map(UnixMs).map(Some)
    }

    pub(super) fn key(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        if !(1..=KEY_BYTES_MAX).contains(&length) {
            return Err(Malformed);
        }
        self.take(length)
    }

    pub(super) fn length(&mut self) -> Result<usize, Malformed> {
        let mut length = 0_usize;
        for shift in (0..35).step_by(7) {
            let byte = self.u8()?;
            length |= usize::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Ok(length);
            }
        }
        Err(Malformed)
    }
}
