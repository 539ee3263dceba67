//! Pub/sub between nodes.
//!
//! Every message goes to every node. Subscriptions stay on their node, so none can race with the
//! news of itself.
//!
//! ```text
//!  publishing core                                      each core of another node
//!  Broadcast::publish ─► log ─► poll_frame ─► Frame ─►  Streams::accept ─► its subscribers
//!  poll_counts ◄──────────────── answered ◄─────────── how many got each message
//! ```
//!
//! A core numbers its batches of [`Messages`], and keeps them until all nodes have confirmed them or
//! its log is full. Frames are sent again after a failure, so receivers skip what they have seen. A
//! frame also tells which batches were lost; subscribers learn of that by being disconnected.

mod broadcast;
mod census;
mod messages;
mod streams;
mod unsent;

pub use broadcast::{Broadcast, BroadcastLimits, Sequence, Ticket};
pub use census::{Census, Question, Selection, Topic};
pub use messages::{Counts, Message, MessageKind, Messages};
pub use streams::{Accepted, Frame, StreamId, Streams};
pub use unsent::{Inquiry, Oldest, Unsent, UnsentId};

/// The longest channel name or pattern.
pub const CHANNEL_BYTES_MAX: usize = 1024;
