//! Requests on several keys that commit one by one. `transaction::slot` has the others.
//!
//! A request that returns an array runs as a sequence of commands. One with a combined reply is
//! a job: its keys are processed concurrently and the outcomes counted. Reads are checked, and see one moment.
//! Writes are not atomic, so a failed request may have changed some keys.
//!
//! Both go in steps, so the number of keys is limited only by the memory for the request itself.
//! A key that cannot exist is a miss.

use super::array::{ArrayRest, Reads};
use super::combined::Combined;
use super::command::Combine;
use super::effect::Translate;
use super::transaction::slot;
use super::{Call, Called, Effect, job};
use crate::commands::{Action, Command as KeyCommand, Outcome};
use crate::job::IfOverBudget;
use crate::joint_reads::{self, Check};
use crate::keyspace::batch::{ITEM_BYTES, Kind};
use crate::keyspace::keys;
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::render::{RedisFormat, Reply};
use crate::redis::reply::{Error, push_array};
use crate::redis::time::Moment;
use crate::store::ValueIn;

/// The most keys that one step writes. More would only queue up, and use up their time to wait.
const STEP_KEYS_MAX: usize = 2048;

/// And so many for each core, which handles its part of a step in one turn.
const CORE_KEYS_MAX: usize = 512;

/// A step ends once its keys and values have this size.
const STEP_BYTES: usize = 4 << 20;

/// Translates the arguments for one key.
#[inline]
fn action<'a>(
    translate: Translate,
    args: Args<'a>,
    moment: &Moment,
) -> Result<(Action<'a>, Reply), Error> {
    match translate(args, moment)? {
        Effect::Action(action, reply) => Ok((action, reply)),
        Effect::Decided(_) | Effect::Queried(_) | Effect::Edited(_) => {
            Err(Error::new("this command takes only one key"))
        }
    }
}

/// Reads each key, and replies with an array. Keys beyond the batch limit are left in the session.
pub fn array(call: Call<'_, '_>, translate: Translate) -> Called {
    let count = call.command.key_count(call.args)?;
    let step = count.min(call.context.settings.batch_limit);
    let rest_bytes = if step < count { call.args.held() } else { 0 };
    call.budget.admit(step * ITEM_BYTES + rest_bytes)?;
    // A read differs only in its key, so one translation serves all.
    let first = call.command.for_key(call.args, 0);
    let (_, reply) = action(translate, first, &call.moment())?;
    let reads = Reads {
        database: call.session.database,
        format: RedisFormat {
            reply,
            resp: call.session.resp,
        },
        consistency: call.read_level(),
    };
    push_array(&mut call.pipeline.responses.bytes, count);
    let keys = call.args.without(1);
    if step == count && count > 1 && call.session.exec.is_none() {
        call.pipeline.begin_joint_read();
    }
    reads.run(keys.first(step), call.cluster, call.pipeline, call.context);
    let again = joint_reads::again([reads.format; 2], reads.consistency);
    call.pipeline.end_joint_read(call.context.now, again);
    if step < count {
        let keys = OwnedArgs::new(keys);
        call.session.array = Some(Box::new(ArrayRest {
            reads,
            keys,
            next: step,
        }));
    }
    Ok(None)
}

/// Runs the command on each key, and replies once.
pub fn combined(call: &Call<'_, '_>, translate: Translate, combine: Combine) -> Called {
    let (command, database, moment) = (call.command, call.session.database, call.moment());
    let count = command.key_count(call.args)?;
    let (kind, level) = match combine {
        Combine::AllOk => (Kind::Put, call.write_level()),
        _ if command.writes() => (Kind::Delete, call.write_level()),
        _ => (Kind::Get, call.read_level()),
    };
    if kind == Kind::Put {
        for key in command.concerns(call.args) {
            keys::check(&database, key)?;
        }
    }
    // Ask before the arguments are copied.
    call.budget.admit(call.args.held())?;
    let request = OwnedArgs::new(call.args);
    let step_keys = count.min(call.context.settings.batch_limit.min(STEP_KEYS_MAX));
    let step_keys = step_keys.min(CORE_KEYS_MAX * call.cluster.config().cores.get());
    // The request, and the copies and overhead of one step.
    let weight = request.held() + request.held().min(2 * STEP_BYTES) + step_keys * ITEM_BYTES;
    let (table, resp) = (call.table, call.session.resp);
    let is_joint = kind == Kind::Get && call.session.exec.is_none();
    job(kind.operation(), weight, async move |steps| {
        let mut check = Check::begin(steps);
        let mut combined = Combined::begin(combine, count, &mut steps.pipeline.responses.bytes);
        let (mut next, mut asked) = (0, Vec::with_capacity(step_keys));
        while next < count && !combined.has_failed() {
            let (fanout, end, mut bytes) = (steps.fanout(), count.min(next + step_keys), 0);
            while next < end && bytes < STEP_BYTES {
                let args = command.for_key(request.get(), next);
                next += 1;
                bytes += args.from(1).map(<[u8]>::len).sum::<usize>();
                if let Ok(key) = keys::stored(&database, args.get(1)) {
                    let action = match action(translate, args, &moment)? {
                        // An empty request asks for nothing of the value.
                        (Action::Get, _) => Action::Query(ValueIn::Bytes(&[])),
                        (action, _) => action,
                    };
                    asked.push(fanout.ask(KeyCommand::new(&key, action, level)));
                }
            }
            match is_joint {
                true => check.run(steps).await,
                false => steps.run(IfOverBudget::Retry).await,
            }
            for asked in asked.drain(..) {
                let outcome = steps.outcome(asked);
                let existed = !matches!(outcome, Outcome::Missing | Outcome::Unmet { .. });
                match Error::of(&outcome, kind == Kind::Put) {
                    None => combined.add(existed),
                    Some(error) => combined.fail(error, &mut steps.pipeline.responses.bytes),
                }
            }
        }
        if is_joint
            && !combined.has_failed()
            && !check.has_passed()
            && joint_reads::fits(count, 0, &steps.core.context())
            && let again = slot::read(
                (command, request.get()),
                (database, resp),
                (table, moment),
                level,
                steps,
            )
            && let Some(reply) = Box::pin(again).await
        {
            steps.pipeline.responses.bytes.extend_from_slice(&reply);
            return Ok(());
        }
        combined.end(command, request.get(), &mut steps.pipeline.responses.bytes)
    })
}
