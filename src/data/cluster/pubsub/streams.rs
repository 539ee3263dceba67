//! The receiving side: frames, and how far a core has followed each publishing core.

use std::collections::BTreeMap;

use super::Messages;
use crate::bytes::{Malformed, Reader};
use crate::cluster::membership::ProcessId;
use crate::mutation::{Mutation, planted};

/// A publishing core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub process: ProcessId,
    pub core: u16,
}

impl StreamId {
    pub fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.core.to_le_bytes());
        out.extend_from_slice(&self.process.0.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            core: reader.u16()?,
            process: ProcessId(reader.u64()?),
        })
    }
}

/// What a frame says before its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) stream: StreamId,
    /// The last batch that the receiving node has confirmed.
    pub(super) confirmed: u64,
    /// The number of the first batch. Those between `confirmed` and this one will never come.
    pub(super) first: u64,
    /// How long ago the newest of those was published.
    pub(super) loss_age_ms: u64,
}

impl Head {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        self.stream.write(out);
        for number in [self.confirmed, self.first, self.loss_age_ms] {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            stream: StreamId::read(reader)?,
            confirmed: reader.u64()?,
            first: reader.u64()?,
            loss_age_ms: reader.u64()?,
        })
    }
}

/// Consecutive batches of one stream. It has none if it only reports a loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    head: Head,
    batches: Vec<Messages>,
}

impl Frame {
    /// # Errors
    ///
    /// If `bytes` are no frame.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let (head, mut batches) = (Head::read(&mut reader)?, Vec::new());
        while !reader.0.is_empty() {
            batches.push(Messages::read(&mut reader)?);
        }
        match head.confirmed < head.first && head.first.checked_add(batches.len() as u64).is_some()
        {
            true => Ok(Self { head, batches }),
            false => Err(Malformed),
        }
    }

    pub fn message_count(&self) -> usize {
        self.batches.iter().map(Messages::len).sum()
    }
}

/// What a core has to do for a frame, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted<'a> {
    /// Disconnect the subscribers that have been there for this long: they have missed a message.
    pub loss_age_ms: Option<u64>,
    /// Deliver these. They are the last of the frame; the others were delivered before.
    pub batches: &'a [Messages],
}

/// The last batch of each stream that one core has seen. A core without subscribers may be left out
/// of frames: it takes its position from what its node has confirmed.
#[derive(Debug, Default)]
pub struct Streams(BTreeMap<StreamId, u64>);

impl Streams {
    pub fn accept<'a>(&mut self, frame: &'a Frame) -> Accepted<'a> {
        let (head, batches) = (frame.head, &frame.batches[..]);
        let position = self.0.entry(head.stream).or_default();
        let seen = head.confirmed.max(*position);
        *position = seen.max(head.first - 1 + batches.len() as u64);
        let repeated = match planted(Mutation::DeliverDuplicates) {
            true => 0,
            false => seen.saturating_sub(head.first - 1) as usize,
        };
        let has_gap = seen < head.first - 1 && !planted(Mutation::IgnoreGaps);
        // The two nodes' clocks round, and may run at slightly different rates.
        let age_ms = (head.loss_age_ms - head.loss_age_ms / 64).saturating_sub(2);
        Accepted {
            loss_age_ms: has_gap.then_some(age_ms),
            batches: batches.get(repeated..).unwrap_or_default(),
        }
    }

    /// Forgets the streams of other processes, whose frames the node refuses.
    pub fn retain(&mut self, is_member: impl Fn(ProcessId) -> bool) {
        self.0.retain(|stream, _| is_member(stream.process));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_bytes_make_a_receiver_panic(head: [u8; 34], rest in prop::collection::vec(0..4_u8, 0..24)) {
            if let Ok(frame) = Frame::decode(&[&head[..], &rest].concat()) {
                let mut streams = Streams::default();
                streams.accept(&frame);
                prop_assert!(streams.accept(&frame).batches.is_empty());
            }
        }
    }
}
