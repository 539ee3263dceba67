//! The Redis protocol: the string commands that caching clients and frameworks use.
//!
//! | file | |
//! |---|---|
//! | [`parser`] | bytes to requests |
//! | [`connection`] | the requests of one connection, also between MULTI and EXEC |
//! | [`commands`] | the table of commands |
//! | [`one_key`], [`render`] | single-key commands and their replies |
//! | [`change`] | read-modify-write commands |
//! | [`atomic`] | atomic execution of those commands, of [`scripts`] (in [`lua`]) and of [`transactions`] on a watched key |
//! | [`hash`] | entries of .NET's cache |
//! | [`several`] | requests on several keys |
//! | [`keyspace`] | key listings and flushes |
//! | [`connected`], [`login`] | handshakes, authentication, introspection |
//!
//! Most requests map to one internal command and run immediately. The rest run as a [`Job`].

mod atomic;
mod change;
mod commands;
mod connected;
mod connection;
mod decimal;
mod hash;
mod keyspace;
mod login;
mod lua;
mod one_key;
mod parser;
mod render;
mod reply;
mod scripts;
mod several;
mod transactions;

pub use connection::Connection;
pub use render::RedisFormat;

use super::service::{self, Answer, Step};
use super::update::Update;
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};
use crate::telemetry::latency::Operation;

/// The response to connections beyond those that a node takes.
pub const TOO_MANY_CONNECTIONS: &[u8] = b"-ERR max number of clients reached\r\n";

/// Work for one request that takes more than one command.
#[derive(Debug)]
pub enum Job {
    /// A key is looked at to change it.
    Change(Update<atomic::Plan>),
    /// A script is looked up, and run.
    Script(scripts::Work),
    /// Several keys are counted, or written.
    Several(several::Work),
    /// All keys are asked for.
    Keys(keyspace::Work),
    /// A database, or all of them, is emptied.
    Clear(Option<Namespace>),
}

impl service::Job<RedisFormat> for Job {
    fn operation(&self) -> Operation {
        match self {
            Self::Change(_) | Self::Script(_) => Operation::Put,
            Self::Several(work) => work.counts.operation(),
            Self::Keys(_) => Operation::List,
            Self::Clear(_) => Operation::BatchDelete,
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Change(update) => update.decides.weight(),
            Self::Script(work) => work.weight(),
            Self::Several(work) => work.weight(),
            Self::Keys(work) => work.weight(),
            Self::Clear(_) => 0,
        }
    }

    fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Step {
        match self {
            Self::Change(update) => update.step(pipeline, answer, context),
            Self::Script(work) => work.step(pipeline, context),
            Self::Several(work) => work.step(pipeline),
            Self::Keys(work) => work.step(pipeline, answer, context),
            Self::Clear(database) => keyspace::clear(*database, answer, pipeline),
        }
    }
}
