//! Commands that run and manage scripts.

use crate::auth::Scope;
use crate::commands::{Action, Command, Condition, Consistency};
use crate::execute;
use crate::keyspace::keys::value_in;
use crate::namespace::Namespace;
use crate::redis::execution::script::{self, HASH_DIGITS, Source, script_key};
use crate::redis::execution::{Call, Called, flush, job};
use crate::redis::parser::Args;
use crate::redis::render::{RedisFormat, Reply};
use crate::redis::reply::{Error, push_array, push_bulk};
use crate::store::{Attributes, ValueIn};
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

/// EVAL and EVAL_RO
pub fn eval(args: Args<'_>) -> Source<'_> {
    Source::Text(args.get(1))
}

/// EVALSHA and EVALSHA_RO
pub fn evalsha(args: Args<'_>) -> Source<'_> {
    Source::Hash(args.get(1))
}

/// SCRIPT
pub fn script(call: Call<'_, '_>) -> Called {
    let args = call.args;
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"LOAD" if args.len() == 3 => load(&call, args.get(2)),
        b"EXISTS" if args.len() > 2 => {
            call.check_keys(args.len() - 2)?;
            push_array(&mut call.pipeline.responses.bytes, args.len() - 2);
            for hash in args.from(2) {
                let key = script_key(&hash[..hash.len().min(HASH_DIGITS)]);
                let command = Command::new(&key, Action::Get, Consistency::Quorum);
                let format = RedisFormat {
                    reply: Reply::IsThere,
                    resp: call.session.resp,
                };
                execute(&command, format, call.cluster, call.pipeline, call.context);
            }
            Ok(None)
        }
        b"FLUSH" => {
            // Scripts belong to no database, so a right to some keys does not cover them.
            let caller = call.context.caller;
            if caller.is_some_and(|caller| !caller.scopes.contains(Scope::Write)) {
                return Err(Error::coded(
                    "NOPERM",
                    "SCRIPT FLUSH affects all clients and requires the write scope for all keys",
                )
                .refused(Refusal::ForbiddenWrite));
            }
            flush::flush(&call, 2, Some(Namespace::SCRIPTS))
        }
        b"KILL" if args.len() == 2 => Err(not_busy()),
        b"DEBUG" if args.len() == 3 && args.get(2).eq_ignore_ascii_case(b"NO") => call.ok(),
        _ => Err(Error::new(
            "SCRIPT supports only LOAD script, EXISTS sha1, FLUSH and KILL",
        )),
    }
}

/// FUNCTION. Tools flush and list functions while they set up or inspect a server.
pub fn function(call: Call<'_, '_>) -> Called {
    let args = call.args;
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"SYNC") || word.eq_ignore_ascii_case(b"ASYNC");
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"FLUSH" if args.len() <= 3 && args.from(2).all(is_mode) => call.ok(),
        b"FLUSH" => Err(Error::new("FUNCTION FLUSH only supports SYNC|ASYNC option")),
        b"LIST" => {
            push_array(&mut call.pipeline.responses.bytes, 0);
            Ok(None)
        }
        b"KILL" => Err(not_busy()),
        _ => Err(Error::new(
            "functions are not supported; use EVAL, or SCRIPT LOAD and EVALSHA",
        )),
    }
}

/// Scripts end by themselves before a request to kill one could arrive.
fn not_busy() -> Error {
    Error::coded("NOTBUSY", "No scripts in execution right now.")
}

/// Stores a script, if it compiles.
fn load(call: &Call<'_, '_>, text: &[u8]) -> Called {
    let script = script::parse(text, &call.moment())?;
    job(Operation::Put, 2 * text.len(), async move |steps| {
        let kept = Some(ValueIn::Bytes(Attributes::KEPT.bytes()));
        let put = Action::put_if(Condition::Any, value_in(&script.text), kept, None);
        let key = script_key(&script.hash);
        let outcome = (steps.ask(Command::new(&key, put, Consistency::Quorum))).await;
        Error::of(&outcome, true).map_or(Ok(()), Err)?;
        push_bulk(&mut steps.pipeline.responses.bytes, &script.hash);
        Ok(())
    })
}
