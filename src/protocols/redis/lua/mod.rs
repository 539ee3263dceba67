//! Runs the Lua scripts of Redis clients in Luau, a sandboxed descendant of Lua 5.1.
//!
//! | file | |
//! |---|---|
//! | [`script`], [`lenient`], [`varargs`], [`tokens`] | a script's text, and the source that is compiled for it |
//! | [`interpreter`] | one interpreter for each thread, with its compiled scripts; and one for each script that pauses |
//! | [`values`] | replies as Lua values, and Lua values as replies |
//! | [`library`], `prelude.lua` | the globals that scripts see |
//! | [`native`] | the arguments, results and errors of library functions |
//! | [`adapters`] | library functions whose arguments Luau reads otherwise |
//! | [`cjson`], [`cmsgpack`], [`structs`], [`bit`] | the libraries that Redis adds to Lua |
//! | [`meter`], [`garbage`] | the limits of a run |
//! | [`numbers`] | numbers as text |
//! | [`stack`] | the calls into Luau that are too frequent for mlua |
//! | `allocations`, `out_of_memory` | tests in which each allocation fails in turn |
//!
//! A run affects only its [`Host`] and its reply, so it may be repeated or discarded. Nothing that
//! a script can reach is writable, except what it made itself.

mod adapters;
#[cfg(wraps_allocations)]
mod allocations;
mod bit;
mod cjson;
mod cmsgpack;
mod garbage;
mod interpreter;
mod lenient;
mod library;
mod meter;
mod native;
mod numbers;
#[cfg(test)]
#[cfg(wraps_allocations)]
mod out_of_memory;
mod room;
mod script;
mod stack;
mod structs;
#[cfg(test)]
mod tests;
pub mod tokens;
mod values;
mod varargs;

pub use interpreter::{Coroutine, Progress, compile, compiled, run};
pub use meter::{exceeded_limit, last_cpu_time, was_put_off};
pub use room::{between_large_runs, set_room, wait_to_run};
pub use script::{HASH_DIGITS, NamedKeys, Script, hash_of};

use super::parser::Args;
use super::reply::{Error, Resp};
use crate::settings::ScriptCpuLimit;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::refusals::Refusal;

/// Runs the commands of a script.
pub trait Host {
    /// Runs a command and appends its reply, which may be an error.
    ///
    /// # Errors
    ///
    /// To end the script: it cannot catch these.
    fn call(&mut self, request: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Error>;

    /// The last refusal among those replies, and its command.
    fn take_refusal(&mut self) -> Option<(Refusal, CommandIndex)> {
        None
    }

    /// Whether a [`Coroutine`] should pause before this command.
    fn waits(&mut self, _request: Args<'_>, _resp: Resp) -> bool {
        false
    }

    /// Accounts for a part of the script's own reply.
    ///
    /// # Errors
    ///
    /// If the reply is too long.
    fn charge(&mut self, bytes: usize) -> Result<(), Error>;
}

/// What one run of a script gets.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    pub keys: Args<'a>,
    pub arguments: Args<'a>,
    /// The client's protocol version.
    pub resp: Resp,
    /// Where `math.random` starts.
    pub seed: u64,
    pub cpu_limit: ScriptCpuLimit,
    /// The size of the largest value that a command can return.
    pub value_bytes_max: usize,
    /// Whether its request runs again if it [is put off](was_put_off).
    pub may_be_put_off: bool,
}
