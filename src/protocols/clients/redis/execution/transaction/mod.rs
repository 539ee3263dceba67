//! MULTI and EXEC. The commands on several keys form one group, which commits them together ([`slot`]).
//!
//! The rest of this describes transactions on one key, and those that commit key by key: under `HYPERCACHE_MULTI=per-key`.
//!
//! EXEC answers the queued requests in order. A request whose keys no other one uses runs as if it
//! had just arrived, so a transaction that is only a batch costs what a pipeline does.
//! All commands
//! on a key that is used repeatedly form a [`group`]. They are applied to one draft and committed
//! as one write, when the first of them is due. Their replies wait for their turn.
//!
//! ```text
//!  MULTI   GET a   SET b   DEL a   KEYS *   GET a   EXEC
//!          └─── one group ───┘     barrier  next segment
//! ```
//!
//! A [barrier](super::Command::is_barrier) ends a segment, and groups do not reach across it.
//!
//! If a segment changes only one key, its PUBLISH requests join that key's group, which sends all
//! messages right after its write, in [the order of commits](crate::clients::commit_order). Otherwise
//! each message is sent in its request's turn.
//!
//! After WATCH there is one segment and one group, which commits only if the keys are unchanged.
//!
//! | file | |
//! |---|---|
//! | [`queue`] | the requests between MULTI and EXEC |
//! | [`exec`] | finds the segments and their groups |
//! | [`flushes`] | the writes that a flush is about to remove |
//! | [`segment`] | writes the replies of groups in order |
//! | [`group`] | the commands on one key, as one conditional write |
//! | [`one_key`] | a transaction that is one such group |
//! | [`slot`] | the commands on several keys, as one group |
//! | [`staged`] | commits a large one of those in parts |
//! | [`traced`] | does so for one whose scripts find their keys as they run |
//! | [`split`] | divides its requests, and joins their replies |
//! | [`delegated`] | a group that an owner runs for this node |
//! | [`commit`] | the job that runs groups |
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
