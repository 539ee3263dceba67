//! The peer protocol: messages between the cores of two nodes, and their encoding.
//!
//! A *frame* is the body of one request: a version byte, then length-prefixed operations. The
//! response has the version byte, the receiver's [`Terms`], and one length-prefixed answer per
//! operation, in order. Each operation concerns one partition, so a node with a different core
//! count can [`split()`] a frame and [`join`] the answers without interpreting them. The exceptions are
//! [`PeerOp::CompareMany`], [`PeerOp::Touch`], [`PeerOp::Evicted`], [`PeerOp::Chosen`], [`PeerOp::Waypoints`], [`PeerOp::Stage`] and [`PeerOp::End`], which name many partitions and are themselves split, and
//! [`PeerOp::Behind`] and its relayed form, which go to every core.
//!
//! The answers may be followed by the [waypoints](WaypointsOp) of their keys, and by [the receiver's time](put_work). No release
//! reads more answers than it has sent operations, so one that does not know of those ignores them.
//!
//! Numbers are little endian; lengths are LEB128 (one byte up to 127). A receiver refuses any
//! version but [`FORMAT`]. Input is untrusted: every length is bounds-checked, and none determines
//! the size of an allocation.
//!
//! **Mixed releases.** A receiver answers unknown operation kinds with [`Refusal::Unknown`] and
//! ignores unknown flags. A new feature is therefore a kind or a flag, relied on once all nodes support
//! it ([`View::has_older_member`](super::View::has_older_member)). An item with attributes uses a separate kind
//! ([`codec::WITH_ATTRIBUTES`]), and so does a patch, which an older release would store as it is.

use super::membership::{RosterId, Terms};
use crate::bytes::Reader;

mod answer;
mod batch;
mod codec;
mod comparison;
mod hold;
mod operation;
mod split;
mod testimony;
mod tour;
mod vouch;
mod waypoints;

pub use crate::bytes::Malformed;
pub use answer::{Answer, Held, HeldBody, Refusal, put_differs, put_work, work_ns};
pub use batch::{BatchHead, BatchWrites, Ending, Fingerprints, ShareState, StageOp};
pub use comparison::{
    Entries, Entry, Hashes, Items, LEAVES, Leaves, PartitionDigests, Verdict, Verdicts, leaf_of,
    pack_verdicts, partition_digests, put_entry, put_hash, put_partition_digests,
};
pub use hold::{AgainOp, HoldOp, InstallOp, Installs};
pub use operation::{
    DeltaOp, ExchangeOp, LeaseOp, PeerOp, PrepareOp, ProposeOp, PullOp, QueryOp, Takes, WriteOp,
};
pub use split::{Place, Split, join, split};
pub use testimony::{InquireOp, Testimony, Vote, VoteKind};
pub use tour::{Lap, Stop, TourOp};
pub use vouch::VouchOp;
pub use waypoints::{PassedOp, WaypointsOp};

/// The first byte of every frame.
pub const FORMAT: u8 = 2;

/// Iterates over a frame's bodies, without length prefixes. Stops after the first error.
#[derive(Clone, Debug)]
pub struct Frames<'a>(Reader<'a>);

impl<'a> Frames<'a> {
    /// The body of one encoded operation.
    pub fn only(encoded: &'a [u8]) -> Option<&'a [u8]> {
        Self(Reader(encoded)).next()?.ok()
    }

    /// Starts reading a frame. For a response, use `answers`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] when it does not begin with [`FORMAT`].
    pub fn new(frame: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(frame);
        if reader.u8()? != FORMAT {
            return Err(Malformed);
        }
        Ok(Self(reader))
    }

    /// The next body, whose last `absent` bytes are kept elsewhere.
    pub fn next_without(&mut self, absent: usize) -> Option<&'a [u8]> {
        let length = self.0.length().ok()?;
        self.0.take(length.checked_sub(absent)?).ok()
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<&'a [u8], Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.0.is_empty() {
            return None;
        }
        let body = self.0.length().and_then(|length| self.0.take(length));
        if body.is_err() {
            self.0.0 = &[];
        }
        Some(body)
    }
}

/// Begins the answer to a frame.
pub fn begin_answers(out: &mut Vec<u8>, terms: Terms) {
    out.push(FORMAT);
    out.extend_from_slice(&terms.reading.0.to_le_bytes());
    out.extend_from_slice(&terms.also.0.to_le_bytes());
}

/// Parses the response to a frame into the responder's terms and the answers.
///
/// # Errors
///
/// [`Malformed`] if the header written by [`begin_answers`] is missing or invalid.
pub fn answers(bytes: &[u8]) -> Result<(Terms, Frames<'_>), Malformed> {
    let mut frames = Frames::new(bytes)?;
    let reading = RosterId(frames.0.u64()?);
    let also = RosterId(frames.0.u64()?);
    Ok((Terms { reading, also }, frames))
}

#[cfg(test)]
mod tests;
