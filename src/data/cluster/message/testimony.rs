//! An inquiry into the outcome of a write (`cluster::inquiry`), and an owner's answer to it.

use super::codec::{HOLDING, STAMP_BYTES, flag, put_length, put_stamp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};
use crate::cluster::view::Configuration;

const IS_TAKEN: u8 = 1;
const IS_RESERVED: u8 = 2;

const ACCEPTED: u8 = 0;
const SHOWN: u8 = 1;
const POSSIBLE: u8 = 2;
const REFUSED: u8 = 3;
const PROPOSED: u8 = 4;

/// A request for an owner's votes on a key, from one write on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InquireOp<'a> {
    /// The sender's view of the owners when it sent the write.
    pub configuration: Configuration,
    pub key: &'a [u8],
    pub write: (Version, Origin),
}

/// An owner's word that a write was its item, and that no higher ballot had seen an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub write: (Version, Origin),
    pub kind: VoteKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteKind {
    /// The owner accepted the write under its ballot. The write was computed from `base`.
    Accepted { base: (Version, Origin) },
    /// The owner gave its word to an operation that may have answered its client from it.
    Shown,
    /// An operation whose outcome the owner does not know may rely on the write.
    Possible,
    /// No vote for the write, but the owner has learned its base.
    Refused { base: (Version, Origin) },
    /// The same for a proposal. Unlike the other bases, no quorum has promised over this one.
    Proposed { base: (Version, Origin) },
}

impl VoteKind {
    /// The write's predecessor, if the write has come under a ballot that this owner may have promised.
    pub fn offered_base(self) -> Option<(Version, Origin)> {
        match self {
            Self::Accepted { base } | Self::Refused { base } => Some(base),
            Self::Shown | Self::Possible | Self::Proposed { .. } => None,
        }
    }
}

impl Vote {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_stamp(out, self.write);
        match self.kind {
            VoteKind::Accepted { base } => {
                out.push(ACCEPTED);
                put_stamp(out, base);
            }
            VoteKind::Refused { base } => {
                out.push(REFUSED);
                put_stamp(out, base);
            }
            VoteKind::Proposed { base } => {
                out.push(PROPOSED);
                put_stamp(out, base);
            }
            VoteKind::Shown => out.push(SHOWN),
            VoteKind::Possible => out.push(POSSIBLE),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let write = reader.stamp()?;
        let kind = match reader.u8()? {
            ACCEPTED => VoteKind::Accepted {
                base: reader.stamp()?,
            },
            REFUSED => VoteKind::Refused {
                base: reader.stamp()?,
            },
            PROPOSED => VoteKind::Proposed {
                base: reader.stamp()?,
            },
            SHOWN => VoteKind::Shown,
            POSSIBLE => VoteKind::Possible,
            _ => return Err(Malformed),
        };
        Ok(Self { write, kind })
    }
}

/// An owner's answer to an [`InquireOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Testimony<'a> {
    /// Whether the owner holds the whole partition.
    pub holding: bool,
    /// Whether another conditional write has its turn on the key.
    pub is_taken: bool,
    /// Whether the owner refuses plain writes of the key.
    pub is_reserved: bool,
    /// The owner's item is at least this new. It has listed every vote that it will cast below it.
    pub sealed: (Version, Origin),
    /// The highest ballot that the owner has promised, and that was not withdrawn.
    pub promised: (Version, Origin),
    /// Encoded [`Vote`]s.
    pub votes: &'a [u8],
}

impl<'a> Testimony<'a> {
    pub fn votes(&self) -> impl Iterator<Item = Vote> + use<'a> {
        let mut reader = Reader(self.votes);
        std::iter::from_fn(move || Vote::decode(&mut reader).ok())
    }

    pub(super) fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        let flags = flag(HOLDING, self.holding)
            | flag(IS_TAKEN, self.is_taken)
            | flag(IS_RESERVED, self.is_reserved);
        put_length(out, 2 + 2 * STAMP_BYTES + self.votes.len());
        out.extend_from_slice(&[kind, flags]);
        put_stamp(out, self.sealed);
        put_stamp(out, self.promised);
        out.extend_from_slice(self.votes);
    }

    pub(super) fn decode(mut reader: Reader<'a>) -> Result<Self, Malformed> {
        let flags = reader.u8()?;
        let testimony = Self {
            holding: flags & HOLDING != 0,
            is_taken: flags & IS_TAKEN != 0,
            is_reserved: flags & IS_RESERVED != 0,
            sealed: reader.stamp()?,
            promised: reader.stamp()?,
            votes: reader.0,
        };
        // A vote that was skipped would pass for one that was never cast.
        while !reader.0.is_empty() {
            Vote::decode(&mut reader)?;
        }
        Ok(testimony)
    }
}
