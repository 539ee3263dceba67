//! What cores ask each other about their subscribers, and what they answer.

use std::sync::Arc;

use crate::cluster::key_events::Notice;
use crate::cluster::pubsub::{Census, Counts, Frame, Messages, Question};
use crate::cluster::tracking::Relay;

/// What a core can be asked about its subscribers.
#[derive(Clone, Debug)]
pub enum Request {
    /// Deliver the messages of a publisher on this node.
    Deliver(Arc<Messages>),
    /// Deliver what is new in a frame of another node.
    Receive(Arc<Frame>),
    Count(Arc<Question>),
    /// Note which key events another core wants. All cores get this request and the next.
    Hear(Arc<Notice>),
    /// Deliver redirected invalidations. The one count tells whether their target has got them.
    Relay(Arc<Relay>),
}

/// The answer of one core, or the sum of several.
#[derive(Debug, Default)]
pub struct Tally {
    pub counts: Counts,
    pub census: Census,
    /// For measuring only: how long the deliveries have taken.
    pub(super) worked_ns: u64,
}

/// A request on its way to another core, and back with the answer.
#[derive(Debug)]
pub struct Exchange {
    pub request: Request,
    pub tally: Tally,
}
