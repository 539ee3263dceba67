//! The operations of a batch (`cluster::batches`).

use super::codec::{STAMP_BYTES, put_length, put_stamp};
use super::operation::INSTALL;
use super::{Frames, InstallOp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};
use crate::hash::PartitionId;

/// Names a batch, and says where its keys are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHead<'a> {
    /// The stamp of all its writes.
    pub stamp: (Version, Origin),
    /// The partitions of all its keys, in two bytes each.
    pub partitions: &'a [u8],
}

impl<'a> BatchHead<'a> {
    pub fn partitions(self) -> impl Iterator<Item = PartitionId> + 'a {
        let numbers = self.partitions.as_chunks().0.iter();
        numbers.filter_map(|&it| PartitionId::new(u16::from_le_bytes(it).into()))
    }

    /// Begins an operation, of which `rest` bytes follow.
    pub(super) fn encode(&self, kind: &[u8], rest: usize, out: &mut Vec<u8>) {
        let bytes = self.partitions.len();
        out.reserve(bytes + rest + 32);
        put_length(out, kind.len() + STAMP_BYTES + 2 + bytes + rest);
        out.extend_from_slice(kind);
        put_stamp(out, self.stamp);
        out.extend_from_slice(&(bytes as u16).to_le_bytes());
        out.extend_from_slice(self.partitions);
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (stamp, bytes) = (reader.stamp()?, reader.u16()?);
        let partitions = reader.take(bytes.into())?;
        let head = Self { stamp, partitions };
        head.partitions().next().map(|_| head).ok_or(Malformed)
    }
}

/// The writes that one owner has of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageOp<'a> {
    pub batch: BatchHead<'a>,
    pub writes: BatchWrites<'a>,
}

/// Encoded Installs, one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchWrites<'a>(pub &'a [u8]);

impl<'a> Iterator for BatchWrites<'a> {
    type Item = InstallOp<'a>;

    /// Ends at anything else.
    #[inline(always)]
    fn next(&mut self) -> Option<InstallOp<'a>> {
        let mut bodies = Frames(Reader(self.0));
        let mut reader = Reader(bodies.next()?.ok()?);
        let (INSTALL, attributes) = reader.kind_of_item().ok()? else {
            return None;
        };
        let op = InstallOp::decode(&mut reader, attributes).ok()?;
        self.0 = bodies.0.0;
        Some(op)
    }
}

/// What an owner is to do with its share of a batch. The numbers are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Store its writes.
    Commit = 0,
    /// Forget it, because all owners have stored theirs.
    Forget = 1,
    /// Drop it, unless a poll has counted it.
    Withdraw = 2,
    /// Drop it, and fetch its keys before their holds end.
    Abort = 3,
}

impl Ending {
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let all = [Self::Commit, Self::Forget, Self::Withdraw, Self::Abort];
        all.get(usize::from(reader.u8()?)).copied().ok_or(Malformed)
    }
}

/// An owner's answer to a poll on one partition of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareState {
    /// It has no write of the batch there, and will never stage one.
    Lacking,
    /// It has staged them, and will not withdraw them.
    Staged {
        /// A hash of the items that the writes replace. 0 if it does not know them.
        replaced: u64,
    },
    /// It knows that the batch is committed.
    Committed,
}

impl ShareState {
    pub(super) fn bytes(self) -> [u8; 9] {
        let (code, replaced) = match self {
            Self::Lacking => (0, 0),
            Self::Staged { replaced } => (1, replaced),
            Self::Committed => (2, 0),
        };
        let mut bytes = [code; 9];
        bytes[1..].copy_from_slice(&replaced.to_le_bytes());
        bytes
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match (reader.u8()?, reader.u64()?) {
            (0, _) => Ok(Self::Lacking),
            (1, replaced) => Ok(Self::Staged { replaced }),
            (2, _) => Ok(Self::Committed),
            _ => Err(Malformed),
        }
    }
}

/// For each write of a Stage, a hash of the stamp of the value that it replaces. It is 0 if the key has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprints<'a>(pub &'a [u8]);

impl<'a> Fingerprints<'a> {
    pub fn iter(self) -> impl ExactSizeIterator<Item = u64> + 'a {
        (self.0.as_chunks().0.iter()).map(|&it| u64::from_le_bytes(it))
    }
}
