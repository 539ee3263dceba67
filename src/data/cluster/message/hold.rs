//! The operations that concern holds (`replica::holds`).

use super::{Frames, PeerOp, WriteOp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};
use crate::cluster::view::Configuration;
use crate::hash::PartitionId;
use crate::store::Attributes;

/// What makes the promise of a Prepare a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldOp {
    /// The partition of the transaction's record.
    pub home: PartitionId,
    /// Whether plain reads have to wait.
    pub may_write: bool,
    /// Whether it is for a [part](crate::commands::staged) of a transaction, and so lasts long.
    pub is_staged: bool,
}

/// A write of a committed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallOp<'a> {
    /// The sender's view of the owners. A record has none.
    pub configuration: Configuration,
    /// The newest item that the owners had reported.
    pub base: (Version, Origin),
    /// The write. Its stamp is the ballot of its hold.
    pub write: WriteOp<'a>,
}

impl<'a> InstallOp<'a> {
    #[inline(always)]
    pub(super) fn decode(
        reader: &mut Reader<'a>,
        attributes: Attributes<'a>,
    ) -> Result<Self, Malformed> {
        Ok(Self {
            configuration: Configuration(reader.u64()?),
            base: reader.stamp()?,
            write: reader.write(attributes)?.1,
        })
    }

    /// For a write of an [unheld](Installs::is_unheld) record. Only a patch tells what it was made from.
    fn without_base(write: WriteOp<'a>) -> Self {
        let patch = write.value.and_then(|it| write.attributes.patch(it));
        let unknown = (write.version.previous(), Origin::DENIAL);
        Self {
            configuration: Configuration::default(),
            base: patch.map_or(unknown, |head| head.base),
            write,
        }
    }
}

/// The value of a commit record.
///
/// That of a [part](crate::commands::staged) also has a Withdraw for each key that it does not write. While it is staged,
/// it begins with a Finish, which names its verdict.
#[derive(Clone, Copy, Debug)]
pub struct Installs<'a>(pub &'a [u8]);

impl<'a> Installs<'a> {
    /// Iterates over its operations.
    pub fn entries(self) -> impl Iterator<Item = PeerOp<'a>> + 'a {
        self.stored_entries().map_while(|op| match op {
            PeerOp::Install(_) | PeerOp::Withdraw { .. } | PeerOp::Finish { .. } => Some(op),
            PeerOp::Apply(write) => Some(PeerOp::Install(InstallOp::without_base(write))),
            _ => None,
        })
    }

    fn stored_entries(self) -> impl Iterator<Item = PeerOp<'a>> + 'a {
        Frames(Reader(self.0)).map_while(|body| PeerOp::decode(body.ok()?).ok())
    }

    /// Whether it has the form of releases up to 0.11.0, which their snapshots keep: bare writes, whose keys were not held.
    pub fn is_unheld(self) -> bool {
        matches!(self.stored_entries().next(), Some(PeerOp::Apply(_)))
    }

    /// Iterates over the writes.
    pub fn iter(self) -> impl Iterator<Item = InstallOp<'a>> + 'a {
        self.entries().filter_map(|op| match op {
            PeerOp::Install(op) => Some(op),
            _ => None,
        })
    }

    /// The key of the verdict that it waits for, if it is staged.
    pub fn verdict_key(self) -> Option<&'a [u8]> {
        match self.entries().next()? {
            PeerOp::Finish { key, .. } => Some(key),
            _ => None,
        }
    }
}

/// A read that the receiver has refused for a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgainOp<'a> {
    /// The ballot of that hold. The read waits for no other.
    pub met: (Version, Origin),
    pub key: &'a [u8],
    /// The encoded read.
    pub body: &'a [u8],
}

impl<'a> AgainOp<'a> {
    /// Checks the body of the read.
    ///
    /// # Errors
    ///
    /// If that is no read.
    pub fn of(met: (Version, Origin), body: &'a [u8]) -> Result<Self, Malformed> {
        // Before decoding, so that these cannot nest.
        if !body.first().is_some_and(|&kind| PeerOp::is_read(kind)) {
            return Err(Malformed);
        }
        let key = PeerOp::decode(body)?.key().ok_or(Malformed)?;
        Ok(Self { met, key, body })
    }
}
