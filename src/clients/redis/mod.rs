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

/// The response to a connection over the node's limit.
pub const TOO_MANY_CONNECTIONS: &[u8] = b"-ERR max number of clients reached\r\n";

/// A request that takes more than one command.
#[derive(Debug)]
pub enum Job {
    /// A read-modify-write on one key.
    Change(Update<atomic::Plan>),
    /// EVAL, EVALSHA or SCRIPT LOAD.
    Script(scripts::Work),
    /// A multi-key command with one combined reply.
    Several(several::Work),
    /// A key listing.
    Keys(keyspace::Work),
    /// A flush of one database, or of all.
    Clear(Option<Namespace>),
}

impl service::Job<RedisFormat> for Job {
    fn operation(&self) -> Operation {
        match self {
            Self::Change(_) | Self::Script(_) => Operation::Put,
            Self::Several(work) => work.kind.operation(),
            Self::Keys(_) => Operation::List,
            Self::Clear(_) => Operation::BatchDelete,
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Change(update) => update.decides.weight(),
            Self::Script(work) => work.weight(),
            Self::Several(work) => work.weight(),
            Self::Keys(work) => work.weight,
            Self::Clear(_) => 0,
        }
    }

    fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Step {
        let step = match self {
            Self::Change(update) => Ok(update.step(pipeline, context)),
            Self::Script(work) => work.step(pipeline, context),
            Self::Several(work) => work.step(pipeline),
            Self::Keys(work) => work.step(pipeline, answer, context),
            Self::Clear(database) => keyspace::clear(*database, answer, pipeline),
        };
        step.unwrap_or_else(|error| {
            error.write(&mut pipeline.responses.bytes);
            Step::Done
        })
    }
}
