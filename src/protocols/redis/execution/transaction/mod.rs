//! MULTI and EXEC.
//!
//! EXEC answers the queued requests in order. The commands of a segment form one [`group`], which commits when
//! the first of them is due. Their replies wait for their turn. A group on one key is one conditional write,
//! and a group on several is a transaction of the cluster ([`slot`]).
//!
//! ```text
//!  MULTI   GET a   SET b   DEL a   KEYS *   GET a   EXEC
//!          └─── one group ───┘     barrier  next segment
//! ```
//!
//! A [barrier](super::Command::is_barrier) ends a segment. After WATCH there is one segment, whose group commits
//! only if the keys are unchanged.
//!
//! A segment's PUBLISH requests join its group, which sends all messages right after its write, in
//! [the order of commits](crate::commit_order).
//!
//! Under `HYPERCACHE_MULTI=per-key` a batch has no group: each of its requests runs as if it had just arrived.
//!
//! | file | |
//! |---|---|
//! | [`queue`] | the requests between MULTI and EXEC |
//! | [`exec`] | finds the segments and their groups |
//! | [`flushes`] | the writes that a flush is about to remove |
//! | [`segment`] | writes a group's replies in order |
//! | [`group`] | the commands on one key, as one conditional write |
//! | [`one_key`] | a transaction that is one such group |
//! | [`slot`] | the commands on several keys, as one group |
//! | [`staged`] | commits a large one of those in parts |
//! | [`traced`] | does so for one whose scripts find their keys as they run |
//! | [`split`] | divides its requests, and joins their replies |
//! | [`delegated`] | a group that an owner runs for this node |
//! | [`commit`] | the job that runs a group |
//! | [`waiting`] | the requests that wait on one connection, as one group |
//! | [`watch`] | aborts a contended transaction before it takes any hold |

mod commit;
mod delegated;
mod exec;
mod flushes;
mod group;
mod one_key;
mod queue;
mod segment;
pub mod slot;
mod split;
mod staged;
mod traced;
mod waiting;
mod watch;

use super::requests::Requests;
pub use exec::{Exec, Turn};
pub use group::Group;
pub use queue::{Queue, Watched};
pub use segment::Client;
pub use waiting::{LastWaiting, SHARED_BYTES_MAX, Waiting};
