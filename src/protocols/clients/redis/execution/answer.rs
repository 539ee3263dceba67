//! Chooses how a request of a connection runs.

use super::command::{Combine, Run};
use super::transaction::slot;
use super::{Call, Called, Effect, across, eval, multi_key, query};
use crate::clients::redis::render::Reply;
use crate::commands::Action;

/// Runs a request.
///
/// # Errors
///
/// If the arguments are invalid.
#[inline]
pub fn answer(call: Call<'_, '_>) -> Called {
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
        Run::Across(procedure) => call.on_its_keys(across::begin(&call, procedure)),
        Run::OnEachKey(translate, Combine::Array) => multi_key::array(call, translate),
        Run::OnEachKey(translate, combine) if !call.command.has_one_key(call.args) => {
            let key_by_key = || multi_key::combined(&call, translate, combine);
            call.on_its_keys(in_one_slot(&call).unwrap_or_else(key_by_key))
        }
        Run::OnKey(translate) | Run::OnEachKey(translate, _) => {
            match translate(call.args, &call.moment()) {
                Ok(Effect::Action(Action::Get, Reply::Value)) => call.read(Reply::Value),
                Ok(Effect::Action(Action::Get, reply)) => query::describe(call, reply),
                Ok(Effect::Action(action, reply)) => call.run(action, reply),
                Ok(Effect::Decided(_) | Effect::Edited(_)) => call.read_modify_write(),
                Ok(Effect::Queried(reply)) => query::run(call, reply),
                // MSETNX of several keys has no other form.
                Err(error) => call.on_its_keys(in_one_slot(&call).unwrap_or(Err(error))),
            }
        }
    }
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
