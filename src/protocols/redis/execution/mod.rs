//! Runs commands. It gets them as rows of the table.
//!
//! A module imports only those below it in this list. The one exception is that a row of [`command`] names
//! the types of its functions, whose arguments in turn name rows.
//!
//! | file | |
//! |---|---|
//! | [`mod@answer`] | chooses among the next six |
//! | [`eval`] | a script that comes alone, which may become a transaction |
//! | [`incremental`] | one that deletes too many keys for that, in steps |
//! | [`across`] | requests that carry data between keys |
//! | [`multi_key`] | requests on each of several keys |
//! | [`flush`] | removes all keys |
//! | [`query`] | reads of a part of a value, here or at an owner |
//! | [`call`], [`session`] | a request, and the state of its connection |
//! | [`delegated_change`] | a change that this owner computes for another node |
//! | [`transaction`] | MULTI and EXEC, which may contain scripts |
//! | [`script`] | runs and stores scripts |
//! | [`listing`], [`mod@array`] | all keys, and the named ones, in steps |
//! | [`plan`] | atomic execution on one key |
//! | [`dispatch`] | a request on the drafts of a transaction or script |
//! | [`draft`] | a key's value while commands change it |
//! | [`by_reference`] | moves and copies of large items |
//! | [`procedure`] | what the function of a command across keys gets |
//! | [`delegation`] | the request for a change that an owner computes |
//! | [`requests`], `ties` | a list of requests, and the keys that they tie together |
//! | [`combined`] | one reply for several keys |
//! | `admission` | the working memory of a large command |
//! | [`acknowledged`] | how many owners have a connection's writes |
//! | [`command`] | what a row says about a command |
//! | [`effect`] | what the function of a command on a key returns |
//! | [`long_reply`] | a reply that is written in pieces |
//! | [`hash_tag`] | which keys share a partition |
//! | [`mod@job`] | a request of several steps |
//!
//! Most requests map to one internal command and run immediately. The rest run as a [`Job`].

pub mod acknowledged;
pub mod across;
mod admission;
mod answer;
mod array;
pub mod by_reference;
pub mod call;
pub mod combined;
pub mod command;
pub mod delegated_change;
pub mod delegation;
pub mod dispatch;
pub mod draft;
pub mod effect;
mod eval;
pub mod flush;
pub mod hash_tag;
mod incremental;
mod job;
pub mod listing;
pub mod long_reply;
pub mod multi_key;
pub mod order;
pub mod plan;
pub mod procedure;
pub mod query;
pub mod requests;
pub mod script;
pub mod session;
mod ties;
pub mod transaction;

pub use answer::answer;
pub use call::Call;
pub use command::{Command, Table};
pub use effect::{Decision, Effect, Lookup, Translated};
pub use job::{Called, Job, Steps, job, read_level};
pub use session::Session;
