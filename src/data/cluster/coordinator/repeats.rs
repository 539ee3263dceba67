//! Lets the reads of one large value in one frame share an answer.
//!
//! The owner answers the first of them, and refuses the others with [`Refusal::Later`](crate::cluster::message::Refusal::Later).
//! The coordinator gives those the first answer. All of them were asked before the frame left, so none gets a value
//! that is older than its request. Another operation on the key in between ends the sharing.

use crate::cluster::message::PeerOp;

/// How many values of one frame can be shared. Each read of the frame is compared with them.
const SHARED_MAX: usize = 32;

/// The large answers that the reads of a frame have had so far. `T` stands for an answer.
pub(super) struct Repeats<'a, T> {
    bytes_min: usize,
    reads: Vec<(PeerOp<'a>, T)>,
}

impl<'a, T: Copy> Repeats<'a, T> {
    pub(super) fn new(bytes_min: usize) -> Self {
        let reads = Vec::new();
        Self { bytes_min, reads }
    }

    /// Whether no answer can be shared so far, so that a write needs no [note](Self::note).
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// The answer to an earlier read that is the same as `op`.
    #[inline]
    pub(super) fn find(&self, op: &PeerOp<'_>) -> Option<T> {
        let same = self.reads.iter().find(|(read, _)| read == op);
        same.map(|&(_, answer)| answer)
    }

    /// Records the next operation of the frame that was carried out, and its answer of so many bytes.
    #[inline]
    pub(super) fn note(&mut self, op: &PeerOp<'a>, answer: T, bytes: usize) {
        if !matches!(op, PeerOp::Get { .. } | PeerOp::Read { value: true, .. }) {
            self.reads.retain(|(read, _)| read.key() != op.key());
        } else if bytes >= self.bytes_min && self.reads.len() < SHARED_MAX {
            self.reads.push((*op, answer));
        }
    }
}
