//! Runs and stores scripts.
//!
//! | file | |
//! |---|---|
//! | [`request`] | which script a client has asked for, and in what setting |
//! | [`invocation`] | a script with its arguments, as a change of its first key |
//! | [`host`] | the commands that it calls, on drafts of its keys |
//! | [`read_set`] | the keys that a transaction's scripts have found |
//! | [`trace`] | the commands of scripts that use too many keys for drafts |
//! | [`deletes`] | the deletes of one that is too large for a transaction |
//! | [`questions`] | its listings, and how many clients would get its messages |
//! | [`read_ahead`] | predicts the keys of a script in a slot |
//! | [`named_keys`] | the keys that a script can use, by its text |
//! | [`recent`] | the scripts that a connection need not look up again |
//!
//! Scripts are stored as cache items under their SHA-1, which makes them visible on every node. One
//! from SCRIPT LOAD is protected from eviction. Those from EVAL evict each other within a quota, as
//! in Redis: programs that generate scripts would fill any memory. Both outlive FLUSHALL.

pub(super) mod deletes;
mod host;
mod invocation;
mod named_keys;
pub(super) mod questions;
pub(super) mod read_ahead;
mod read_set;
mod recent;
mod request;
mod trace;

use std::sync::Arc;

#[cfg(test)]
pub use host::runs_without_key;
pub use host::{Effects, Reach, Restart, lists_keys, too_many_keys};
pub use invocation::{Invocation, fresh_seed};
pub use named_keys::{may_delete, only_cleans_up};
pub use questions::{Answers, Question};
pub use read_set::{Name, ReadSet, STAND_IN};
pub use recent::Recent;
pub use request::Request;
pub use trace::{Next, Trace};

pub use super::command::Source;
use super::listing::Sample;
use super::{Job, Steps, Table};
use crate::cluster::pubsub::Messages;
use crate::commands::schedule::{Access, Footprint};
use crate::commands::{Action, Command, Condition, Consistency, Outcome};
use crate::commit_order::Ticket;
use crate::keyspace::keys::value_in;
use crate::namespace::Namespace;
use crate::redis::lua::{self, NamedKeys, Script};
pub use crate::redis::lua::{HASH_DIGITS, hash_of};
use crate::redis::parser::{Args, integer};
use crate::redis::reply::Error;
use crate::redis::time::Moment;
use crate::settings::Scripts;
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

/// The stored key of the script with this SHA-1.
pub fn script_key(hash: &[u8]) -> Vec<u8> {
    let hash = hash.to_ascii_lowercase();
    Namespace::SCRIPTS.stored(&hash).into_owned()
}

/// Stores a script's text, unless it is there: that item may be protected from eviction.
pub fn put_if_missing(text: &[u8]) -> Action<'_> {
    Action::put_if(Condition::Absent, value_in(text), None, None)
}

/// Checks that the operator allows scripts.
pub fn check_enabled(moment: &Moment) -> Result<(), Error> {
    match moment.scripts {
        Scripts::Off => Err(Error::new(
            "scripts are turned off on this server; see HYPERCACHE_SCRIPTS",
        )
        .refused(Refusal::ScriptsOff)),
        Scripts::Auto => Ok(()),
    }
}

/// Compiles a script, if scripts are allowed.
pub fn parse(text: &[u8], moment: &Moment) -> Result<Arc<Script>, Error> {
    check_enabled(moment)?;
    lua::compile(hash_of(text), text)
}

/// The error for a SHA-1 that names no stored script.
pub fn no_script() -> Error {
    Error::coded("NOSCRIPT", "No matching script. Please use EVAL.")
}

/// The keys that a request for a script declares.
///
/// # Errors
///
/// If their number is not between 0 and the number of arguments.
pub fn declared_keys(args: Args<'_>) -> Result<Args<'_>, Error> {
    match usize::try_from(integer(args.get(2))?) {
        Ok(count) if count <= args.len() - 3 => Ok(args.without(3).first(count)),
        Ok(_) => Err(Error::new(
            "Number of keys can't be greater than number of args",
        )),
        Err(_) => Err(Error::new("Number of keys can't be negative")),
    }
}

/// Whether a script can use only its declared keys, as far as its text tells.
pub fn names_only_declared_keys(script: &Script, table: &Table) -> bool {
    named_keys::of(script, table) == NamedKeys::Declared
}

/// Whether a script may use keys that it does not declare, but neither lists keys nor selects a database.
pub fn only_computes_keys(script: &Script, table: &Table) -> bool {
    named_keys::of(script, table) == NamedKeys::Computed
}

/// Whether this core knows that a script uses only its declared keys, and asks no [`Question`].
pub fn uses_declared_keys(source: Source<'_>, moment: &Moment, table: &Table) -> bool {
    let script = match source {
        Source::Text(text) => parse(text, moment).ok(),
        Source::Hash(hash) => lua::compiled(hash),
    };
    script.is_some_and(|it| names_only_declared_keys(&it, table) && !it.counts_receivers())
}

/// Whether a script's text names a command that works on parts of a string. That decides only what
/// travels between nodes: any other script is likely to need the whole string, so it gets that at once.
pub fn names_command_on_parts(text: &[u8], table: &Table) -> bool {
    let mut words = text.split(|byte| !byte.is_ascii_alphabetic() && *byte != b'_');
    let on_parts = Vec::from_iter(table.commands.iter().filter(|it| it.works_on_parts));
    words.any(|word| (on_parts.iter()).any(|it| word.eq_ignore_ascii_case(it.name.as_bytes())))
}

/// What a script needs to reach keys besides its first.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub database: Namespace,
    pub sample: Sample,
}

/// Stores the text that came with EVAL if it is missing. Returns whether it is now stored.
/// If it `follows_search`, an earlier EVALSHA must not find it.
pub(super) async fn store(script: &Script, follows_search: bool, steps: &mut Steps<'_>) -> bool {
    let key = script_key(&script.hash);
    let mut outcome = (steps.ask(Command::new(&key, Action::Get, Consistency::One))).await;
    if matches!(outcome, Outcome::Missing) {
        if follows_search {
            steps.wait_for_turn().await;
        }
        let put = put_if_missing(&script.text);
        outcome = (steps.ask(Command::new(&key, put, Consistency::Quorum))).await;
    }
    Error::of(&outcome, true).is_none()
}

/// Compiles a stored script. Scripts are content-addressed, so any one replica that has it will do.
pub(super) async fn fetch(
    key: &[u8],
    moment: &Moment,
    steps: &mut Steps<'_>,
) -> Result<Arc<Script>, Error> {
    for level in [Consistency::One, Consistency::Quorum] {
        match steps.ask(Command::new(key, Action::Get, level)).await {
            Outcome::Found(found) => return parse(found.value.bytes(), moment),
            other => Error::of(&other, true).map_or(Ok(()), Err)?,
        }
    }
    Err(no_script())
}

/// Sends a script's messages. That comes last, once it is committed and has replied.
pub(super) async fn publish(messages: Messages, ticket: Option<Ticket>, steps: &mut Steps<'_>) {
    if !messages.is_empty() {
        steps.core.publish(Arc::new(messages), ticket).await;
    }
}

/// The job that sends the messages of a script that has replied.
pub fn publish_job(messages: Messages, ticket: Option<Ticket>) -> Job {
    Job::new(Operation::Put, 0, async |steps| {
        steps.wait_for_turn().await;
        publish(messages, ticket, steps).await
    })
    .naming(Some(Footprint::Keys(Vec::new(), Access::Write)))
}
