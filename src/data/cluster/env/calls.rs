//! Which connection an operation takes to a peer, and who gets its answer.

use crate::clock::{SteadyMs, Version};

/// One of the two connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Client operations and read repair.
    Data,
    /// Hint replay and anti-entropy, which may be slow, and [large writes](Env::push_write).
    Bulk,
}

impl Lane {
    /// Both lanes.
    pub const ALL: [Self; 2] = [Self::Data, Self::Bulk];
}

/// Routes the response to an operation in an outbox.
#[derive(Clone, Copy, Debug)]
pub enum Call {
    /// The operation in `slot` awaits the response, unless the slot's generation has changed.
    Pending { slot: u32, generation: u32 },
    /// Fire and forget: a read repair, a Withdraw or a Touch.
    Repair,
    /// The replay of a hint.
    Hint { number: u64 },
    /// Asks whether a late peer answers promptly on its other connection.
    Ping { sent: SteadyMs },
    /// Asks whether the peer has left this core behind during a gap between its ticks.
    Standing { gap: u32 },
    /// Part of a sync session.
    Sync { session: u32 },
    /// A step of `cluster::finishing`, for the holds of this ballot.
    Hold { ballot: Version },
    /// A step of `cluster::batches` that no client waits for.
    Batch,
    /// The one request of `repair::pull`.
    Pull,
    /// Asks whether waypoints are passed.
    Passed,
}
