//! The Redis protocol: the commands that caching clients and frameworks use.
//!
//! Each part uses only those below it:
//!
//! | part | |
//! |---|---|
//! | [`connection`], [`login`], [`pushing`] | the requests of one connection, their authorization, and pushes between them |
//! | [`table`] | one row for each command |
//! | [`commands`] | one function for each command, by family |
//! | [`execution`] | runs a command: alone, on many keys, in a transaction or in a script |
//! | [`cluster`] | the slot map, and redirects |
//! | [`messaging`] | subscriptions and client tracking |
//! | [`render`], [`lua`] | outcomes as replies; the script interpreter |
//! | [`unsupported`] | the commands of Redis that this server lacks |
//! | [`time`], [`decimal`], [`hyperloglog`] | expiries, decimal numbers, the format of HyperLogLogs |
//! | [`parser`], [`reply`] | the wire format |
//!
//! To add a command, write its function in the file of its family, and its row in the table. A
//! function on a key returns an [`Effect`](execution::Effect) or a
//! [`Decision`](execution::Decision), and then also works in transactions and scripts. A test in
//! `reference.rs` writes the reference page from the table.

pub mod cluster;
mod commands;
mod connection;
mod decimal;
mod execution;
pub mod hyperloglog;
mod login;
mod lua;
pub mod messaging;
mod parser;
mod pushing;
#[cfg(test)]
mod reference;
mod render;
mod reply;
mod table;
mod time;
mod unsupported;

pub use commands::dump::dump_of;
pub use connection::Connection;
pub use execution::Job;
pub use lua::{between_large_runs as between_large_scripts, set_room as set_script_room};
pub use render::RedisFormat;
pub use table::{command_names, command_syntaxes};

/// Answers the queries of other nodes.
pub const ANSWER_QUERY: crate::commands::AnswerQuery = |request, key, item, snapshot| {
    execution::query::answer_peer(&table::TABLE, request, key, item, snapshot)
};

/// Rebuilds the changes that other nodes delegate.
pub const READ_CHANGE: crate::commands::ReadChange =
    |request| execution::delegated_change::read_change(&table::TABLE, request).ok();

/// The response to a connection over the node's limit.
pub const TOO_MANY_CONNECTIONS: &[u8] = b"-ERR max number of clients reached\r\n";
