//! Runs commands. It gets them as rows of the table.
//!
//! | file | |
//! |---|---|
//! | [`command`] | what a row says about a command |
//! | [`effect`] | what the function of a command on a key returns |
//! | [`call`], [`session`] | a request, and the state of its connection |
//! | [`acknowledged`] | how many owners have a connection's writes |
//! | [`draft`], [`plan`] | atomic execution on one key |
//! | [`dispatch`] | a request on the drafts of a transaction or script |
//! | [`query`] | reads of a part of a value, here or at an owner |
//! | [`delegation`] | changes of a large collection that an owner computes for this node |
//! | [`multi_key`], [`combined`] | requests on each of several keys, and their one reply |
//! | [`across`] | requests that carry data between keys |
//! | [`listing`], [`flush`] | requests on all keys |
//! | [`hash_tag`] | which keys commit together |
//! | [`script`] | runs and stores scripts |
//! | [`transaction`] | MULTI and EXEC, which may contain scripts |
//! | [`eval`] | a script that comes alone, which may become a transaction |
//! | [`mod@answer`] | chooses among all of these |
//!
//! Most requests map to one internal command and run immediately. The rest run as a [`Job`].

pub mod acknowledged;
pub mod across;
mod answer;
pub mod call;
pub mod combined;
pub mod command;
pub mod delegation;
pub mod dispatch;
pub mod draft;
pub mod effect;
mod eval;
pub mod flush;
pub mod hash_tag;
pub mod listing;
pub mod multi_key;
pub mod plan;
pub mod query;
pub mod script;
pub mod session;
pub mod transaction;

pub use answer::answer;
pub use call::{Call, Called, Job, Steps, job};
pub use command::{Command, Table};
pub use effect::{Decision, Effect, Lookup, Translated};
pub use session::Session;
