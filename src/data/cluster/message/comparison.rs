//! Wire encoding of the lists that replicas exchange during anti-entropy.
//!
//! Incoming lists are length-checked, then read in place. Outgoing lists are built in the caller's
//! buffer.

use super::codec::put_length;
use super::{Frames, PeerOp, WriteOp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Digest, Position, Span};

/// Leaves a span's digest is split into.
pub const LEAVES: usize = 64;

/// Which leaf a key of this span falls into.
#[inline]
pub fn leaf_of(span: Span, hash: KeyHash) -> usize {
    debug_assert!(span.contains(hash));
    let offset = Position::of(hash).offset() - span.offsets().start;
    (offset * LEAVES as u32 / span.width()) as usize
}

/// Set in a partition's number if the offsets of a span follow.
const WITH_OFFSETS: u16 = 1 << 15;

/// Encodes a span. A whole partition is only its number.
pub(super) fn span_bytes(span: Span) -> Vec<u8> {
    let number = span.partition().index() as u16;
    if span.is_whole() {
        return number.to_le_bytes().into();
    }
    let offsets = [span.offsets().start, span.offsets().end].map(u32::to_le_bytes);
    [
        &(number | WITH_OFFSETS).to_le_bytes(),
        offsets.as_flattened(),
    ]
    .concat()
}

/// The inverse of [`span_bytes`].
pub(super) fn read_span(reader: &mut Reader<'_>) -> Result<Span, Malformed> {
    let number = reader.u16()?;
    let partition = PartitionId::new(usize::from(number & !WITH_OFFSETS)).ok_or(Malformed)?;
    match number & WITH_OFFSETS {
        0 => Ok(partition.into()),
        _ => Span::new(partition, reader.u32()?..reader.u32()?).ok_or(Malformed),
    }
}

/// One or more partitions with their digests, in ascending order. Each entry is the number of
/// partitions skipped (LEB128), then the digest (8 bytes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionDigests<'a> {
    pub(super) first: PartitionId,
    pub(super) bytes: &'a [u8],
    /// If the digests are of live items, the sender's floor of each partition (8 bytes). Otherwise empty.
    pub(super) floors: &'a [u8],
}

impl<'a> PartitionDigests<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut walk = DigestWalk::of(bytes);
        let (first, _) = walk.next()?;
        while !walk.reader.0.is_empty() {
            walk.next()?;
        }
        Ok(Self {
            first,
            bytes,
            floors: &[],
        })
    }

    /// Makes them digests of live items, unless `floors` is empty.
    #[must_use]
    pub fn with_floors(self, floors: &'a [u8]) -> Self {
        Self { floors, ..self }
    }

    /// The floor that comes with each digest of live items, and then `None` forever.
    pub fn floors(self) -> impl Iterator<Item = Option<Version>> + 'a {
        let mut reader = Reader(self.floors);
        std::iter::repeat_with(move || reader.version().ok())
    }

    /// Iterates over the partitions and their digests.
    pub fn iter(self) -> impl Iterator<Item = (PartitionId, Digest)> + 'a {
        let mut walk = DigestWalk::of(self.bytes);
        std::iter::from_fn(move || walk.next().ok())
    }
}

struct DigestWalk<'a> {
    reader: Reader<'a>,
    /// The lowest possible index of the next partition.
    next: usize,
}

impl<'a> DigestWalk<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        Self {
            reader: Reader(bytes),
            next: 0,
        }
    }

    fn next(&mut self) -> Result<(PartitionId, Digest), Malformed> {
        let index = self.next + self.reader.length()?;
        let partition = PartitionId::new(index).ok_or(Malformed)?;
        self.next = index + 1;
        Ok((partition, Digest(self.reader.u64()?)))
    }
}

/// Appends partitions with their digests, which must be in ascending order.
pub fn put_partition_digests(out: &mut Vec<u8>, digests: &[(PartitionId, Digest)]) {
    debug_assert!(digests.is_sorted_by_key(|(partition, _)| partition.index()));
    let mut next = 0;
    for (partition, digest) in digests {
        put_length(out, partition.index().saturating_sub(next));
        out.extend_from_slice(&digest.0.to_le_bytes());
        next = partition.index() + 1;
    }
}

/// Parses the output of [`put_partition_digests`]. `None` if it is empty or malformed.
pub fn partition_digests(bytes: &[u8]) -> Option<PartitionDigests<'_>> {
    PartitionDigests::parse(bytes).ok()
}

/// How the digests of one partition compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The receiver does not own the partition, or does not know its cluster yet.
    Refused,
    /// The digests differ.
    Differs,
    /// The digests match.
    Same {
        /// Whether the receiver holds the whole partition.
        holding: bool,
    },
}

const VERDICT_BITS: usize = 2;
const VERDICTS_PER_BYTE: usize = 8 / VERDICT_BITS;

impl Verdict {
    fn code(self) -> u8 {
        match self {
            Self::Refused => 0,
            Self::Differs => 1,
            Self::Same { holding: false } => 2,
            Self::Same { holding: true } => 3,
        }
    }

    fn from_code(code: u8) -> Self {
        match code {
            1 => Self::Differs,
            2 => Self::Same { holding: false },
            3 => Self::Same { holding: true },
            _ => Self::Refused,
        }
    }
}

/// Verdicts, four to a byte, the first in the lowest bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdicts<'a>(pub &'a [u8]);

impl<'a> Verdicts<'a> {
    /// Yields the verdicts, then `Refused` forever.
    pub fn iter(self) -> impl Iterator<Item = Verdict> + 'a {
        let codes = self.0.iter().flat_map(|byte| {
            (0..VERDICTS_PER_BYTE).map(move |place| byte >> (VERDICT_BITS * place) & 3)
        });
        codes
            .map(Verdict::from_code)
            .chain(std::iter::repeat(Verdict::Refused))
    }
}

/// Packs verdicts for an answer.
pub fn pack_verdicts(verdicts: impl Iterator<Item = Verdict>) -> Vec<u8> {
    let mut packed = Vec::new();
    for (index, verdict) in verdicts.enumerate() {
        let place = index % VERDICTS_PER_BYTE;
        if place == 0 {
            packed.push(0);
        }
        if let Some(byte) = packed.last_mut() {
            *byte |= verdict.code() << (VERDICT_BITS * place);
        }
    }
    packed
}

/// A span's encoded leaf digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leaves<'a>(pub(super) &'a [u8]);

impl<'a> Leaves<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        if bytes.len() != 8 * LEAVES {
            return Err(Malformed);
        }
        Ok(Self(bytes))
    }

    /// Bitmask of the leaves that differ from `own`.
    pub fn differing(self, own: &[Digest; LEAVES]) -> u64 {
        let theirs = self
            .0
            .as_chunks()
            .0
            .iter()
            .map(|&it| u64::from_le_bytes(it));
        let pairs = own.iter().zip(theirs).enumerate();
        pairs
            .filter(|(_, (own, theirs))| *theirs != own.0)
            .fold(0, |bits, (leaf, _)| bits | 1 << leaf)
    }
}

/// A replica's summary of one item, used to find differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key's hash.
    pub hash: KeyHash,
    /// The version the sender holds.
    pub version: Version,
    /// Who stamped it.
    pub origin: Origin,
}

pub(super) const ENTRY_BYTES: usize = 20;

/// A list of entries, as [`put_entry`] writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entries<'a>(pub &'a [u8]);

impl<'a> Entries<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        if !bytes.len().is_multiple_of(ENTRY_BYTES) {
            return Err(Malformed);
        }
        Ok(Self(bytes))
    }

    /// Iterates over the entries, skipping those with an out-of-range version.
    pub fn iter(self) -> impl Iterator<Item = Entry> + 'a {
        let (chunks, _) = self.0.as_chunks::<ENTRY_BYTES>();
        chunks.iter().filter_map(|chunk| {
            let mut reader = Reader(chunk);
            Some(Entry {
                hash: KeyHash(reader.u64().ok()?),
                version: reader.version().ok()?,
                origin: Origin(reader.u32().ok()?),
            })
        })
    }
}

/// Appends an entry.
pub fn put_entry(out: &mut Vec<u8>, entry: Entry) {
    out.extend_from_slice(&entry.hash.0.to_le_bytes());
    out.extend_from_slice(&entry.version.get().to_le_bytes());
    out.extend_from_slice(&entry.origin.0.to_le_bytes());
}

pub(super) const HASH_BYTES: usize = 8;

/// Hashes of keys, as [`put_hash`] writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes<'a>(pub &'a [u8]);

impl<'a> Hashes<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        if !bytes.len().is_multiple_of(HASH_BYTES) {
            return Err(Malformed);
        }
        Ok(Self(bytes))
    }

    /// Iterates over the hashes.
    pub fn iter(self) -> impl Iterator<Item = KeyHash> + 'a {
        let (chunks, _) = self.0.as_chunks::<HASH_BYTES>();
        chunks.iter().map(|&it| KeyHash(u64::from_le_bytes(it)))
    }
}

impl<'a> Reader<'a> {
    pub(super) fn hashes(&mut self, count: u32) -> Result<Hashes<'a>, Malformed> {
        let length = (count as usize).checked_mul(HASH_BYTES);
        Hashes::parse(self.take(length.ok_or(Malformed)?)?)
    }
}

/// Appends a hash.
pub fn put_hash(out: &mut Vec<u8>, hash: KeyHash) {
    out.extend_from_slice(&hash.0.to_le_bytes());
}

/// A list of writes, as [`WriteOp::encode`] writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a>(pub &'a [u8]);

impl<'a> Items<'a> {
    /// Iterates over the writes, stopping at the first malformed one.
    pub fn iter(self) -> impl Iterator<Item = WriteOp<'a>> + 'a {
        Frames(Reader(self.0)).map_while(|body| match PeerOp::decode(body.ok()?).ok()? {
            PeerOp::Apply(write) => Some(write),
            _ => None,
        })
    }
}
