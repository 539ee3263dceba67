//! Wire encoding of the notice with which an owner vouches for a partition (`repair::vouching`).

use crate::bytes::{Malformed, Reader};
use crate::cluster::membership::{ProcessId, RosterId};
use crate::hash::PartitionId;

/// The sender has what all other owners of a partition had when the receiver started. A release without this
/// operation refuses it, and loses nothing by that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VouchOp {
    /// The partition that the receiver lacks.
    pub partition: PartitionId,
    /// The roster that names those owners.
    pub roster: RosterId,
    /// The sender.
    pub voucher: ProcessId,
    /// The receiver.
    pub owner: ProcessId,
}

impl VouchOp {
    pub(super) fn bytes(&self) -> Vec<u8> {
        let partition = (self.partition.index() as u16).to_le_bytes();
        let ids = [self.roster.0, self.voucher.0, self.owner.0].map(u64::to_le_bytes);
        [&partition, ids.as_flattened()].concat()
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let op = Self {
            partition: PartitionId::new(usize::from(reader.u16()?)).ok_or(Malformed)?,
            roster: RosterId(reader.u64()?),
            voucher: ProcessId(reader.u64()?),
            owner: ProcessId(reader.u64()?),
        };
        reader.end().map(|()| op)
    }
}
