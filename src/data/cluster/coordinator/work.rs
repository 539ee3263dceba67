//! For measuring only: which batches an event has worked for.
//!
//! The coordinator reads no clock. The shell times each event, and [charges](Coordinator::charge) that time to the
//! batches, which take it back to their clients. The operations of a frame share it by *weights*, which estimate
//! their work in bytes copied.

use super::Coordinator;
use crate::cluster::env::{Call, Operations};
use crate::cluster::message::PeerOp;

const PLAIN: usize = 256;

/// A query or a script may search a whole value, however short its answer is.
const COMPUTED: usize = 64 << 10;

/// The last batch that was left waiting, or the last frame that was answered.
#[derive(Debug, Default)]
pub(super) struct LastEvent {
    /// The slots of batches, each with a weight. `None` for work that no client waits for.
    weights: Vec<(Option<usize>, usize)>,
    /// What the peer has [reported](crate::cluster::message::put_work) with its answers.
    pub(super) peer_ns: u64,
}

impl LastEvent {
    #[inline]
    pub(super) fn clear(&mut self) {
        self.weights.clear();
        self.peer_ns = 0;
    }

    #[inline]
    pub(super) fn set_batch(&mut self, slot: usize) {
        self.clear();
        self.weights.push((Some(slot), 1));
    }

    /// Call it before the answer is handled, which may end its operation.
    #[inline]
    pub(super) fn add_answer(
        &mut self,
        operations: &Operations,
        (call, op): (Call, &PeerOp<'_>),
        answer_bytes: usize,
    ) {
        let work = match op {
            PeerOp::Query(_) | PeerOp::Run(_) => COMPUTED,
            PeerOp::Stage(op) => PLAIN + op.writes.0.len(),
            _ => PLAIN + op.write().and_then(|it| it.value).map_or(0, <[u8]>::len),
        };
        self.add(operations.batch_of(call), work + answer_bytes);
    }

    /// Adds a write of so many bytes that an owner has stored for a batch.
    #[inline]
    pub(super) fn add_stored(&mut self, batch: usize, bytes: usize) {
        self.add(Some(batch), PLAIN + bytes);
    }

    #[inline]
    fn add(&mut self, batch: Option<usize>, weight: usize) {
        match self.weights.last_mut() {
            Some((last, sum)) if *last == batch => *sum += weight,
            _ => self.weights.push((batch, weight)),
        }
    }
}

impl Coordinator {
    /// How long the peer has worked for the frame that was just answered, if it has told.
    #[inline]
    pub fn peer_work_ns(&self) -> u64 {
        self.last_event.peer_ns
    }

    /// Adds time to the batch that [`Coordinator::run`] has just kept, or divides it among the batches of the frame
    /// that was just answered. Call it before [`Coordinator::take_finished`].
    pub fn charge(&mut self, nanos: u64) {
        let (weights, operations) = (&self.last_event.weights, &mut self.env.operations);
        let total: usize = weights.iter().map(|(_, weight)| weight).sum();
        for &(slot, weight) in weights {
            if let Some(batch) = slot.and_then(|slot| operations.held_or_finished(slot)) {
                batch.worked_ns += nanos.saturating_mul(weight as u64) / total as u64;
            }
        }
    }
}
