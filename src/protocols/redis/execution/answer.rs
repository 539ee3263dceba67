//! Chooses how a request of a connection runs.

use super::command::{Combine, Run};
use super::transaction::slot;
use super::{Call, Called, Effect, Job, across, eval, multi_key, query};
use crate::branches::{Branch, reached};
use crate::commands::Action;
use crate::redis::render::Reply;

/// A read shares a commit only if it has at most so many keys, or is one of these.
const SHARED_READS_MAX: usize = 4;
const BRIEF_QUERIES: [&str; 12] = [
    "hexists",
    "hget",
    "hlen",
    "hmget",
    "lindex",
    "llen",
    "scard",
    "sismember",
    "zcard",
    "zcount",
    "zrank",
    "zscore",
];

/// Runs a request.
///
/// # Errors
///
/// If the arguments are invalid.
#[inline]
pub fn answer(mut call: Call<'_, '_>) -> Called {
    if call.pipeline.is_deep()
        && let Some(job) = shared(&mut call)
    {
        return Ok(Some(job));
    }
    match call.command.run {
        Run::Handler(respond) => respond(call),
        Run::Script(source) => {
            let source = source(call.args);
            eval::begin(call, source)
        }
        Run::ReadModifyWrite(_) => call.read_modify_write(),
        Run::Query(reply) => query::run(call, reply),
        Run::Across(_) if call.command.writes() && call.command.has_one_key(call.args) => {
            call.read_modify_write()
        }
        Run::Across(procedure) => call.on_its_keys(across::begin(&call, procedure), true),
        Run::OnEachKey(translate, Combine::Array) => multi_key::array(call, translate),
        Run::OnEachKey(translate, combine) if !call.command.has_one_key(call.args) => {
            match in_one_slot(&call) {
                Some(called) => call.on_its_keys(called, true),
                None => call.on_its_keys(multi_key::combined(&call, translate, combine), false),
            }
        }
        Run::OnKey(translate) | Run::OnEachKey(translate, _) => {
            match translate(call.args, &call.moment()) {
                Ok(Effect::Action(Action::Get, Reply::Value)) => call.read(Reply::Value),
                Ok(Effect::Action(Action::Get, reply)) => query::describe(call, reply),
                Ok(Effect::Action(action, reply)) => call.run(action, reply),
                Ok(Effect::Decided(_) | Effect::Edited(_)) => call.read_modify_write(),
                Ok(Effect::Queried(reply)) => query::run(call, reply),
                // MSETNX of several keys has no other form.
                Err(error) => call.on_its_keys(in_one_slot(&call).unwrap_or(Err(error)), true),
            }
        }
    }
}

/// The job of a request in a deep pipeline, if that can share a commit. Otherwise each would take a round trip.
#[cold]
fn shared(call: &mut Call<'_, '_>) -> Option<Job> {
    let (command, args, session) = (call.command, call.args, &call.session);
    let is_plain = match command.run {
        Run::Handler(_) | Run::Script(_) | Run::Across(_) => false,
        // The reply to a read of a whole collection may be too large for a transaction.
        Run::Query(_) => BRIEF_QUERIES.contains(&command.name),
        Run::OnEachKey(..) if !command.writes() => args.len() <= 1 + SHARED_READS_MAX,
        _ => command.has_one_key(args),
    };
    let is_valid = command.key_count(args).is_ok()
        && command
            .named_keys(args)
            .all(|it| session.stored(it).is_ok());
    let is_alike = !session.is_tracked() && session.watched.is_empty();
    (is_plain && is_valid && is_alike && call.may_share()).then_some(())?;
    reached(Branch::ShareInDeepPipeline);
    let client = (session.database, session.resp);
    let job = slot::of_one((command, args), client, call.table, call.moment());
    Some(call.in_turn(job))
}

/// See [`slot::begin`].
#[inline(never)]
fn in_one_slot(call: &Call<'_, '_>) -> Option<Called> {
    let client = (call.session.database, call.session.resp);
    slot::begin(
        (call.command, call.args),
        client,
        call.table,
        call.moment(),
        call.session.exec.is_some(),
    )
}
