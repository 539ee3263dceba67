//! An MGET on one hash tag sees all of a transaction or none of it.
//!
//! | its plain reads | it replies with |
//! |---|---|
//! | all run in one step of one owner | those, since a transaction holds all its keys there before it writes any |
//! | find no miss, and no conditional write unless that has made all items | those, since they show no part of a transaction |
//! | otherwise | the result of a transaction that only reads, which costs several times as much |

use super::hash_tag::{self, KEYS_MAX};
use super::transaction::slot;
use super::{Call, Called, Steps, job};
use crate::clients::job::{IfOverBudget, outcome};
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Resp, push_array};
use crate::clock::Version;
use crate::commands::{Action, Command, CommandId, Consistency, Outcome, Via};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::pipeline::Format;
use crate::settings::Multi;
use crate::slot::hash_tag as tag_of;
use crate::telemetry::latency::Operation;

/// Whether an MGET has several keys of one hash tag, and may have to wait for some of them.
#[inline]
pub fn needs_job(call: &Call<'_, '_>) -> bool {
    call.args.len() > 2 && tag_of(call.args.get(1)).is_some_and(|tag| needs_job_on(tag, call))
}

#[inline(never)]
fn needs_job_on(tag: &[u8], call: &Call<'_, '_>) -> bool {
    let (keys, moment) = (call.args.without(1), call.moment());
    let is_here = |key: &[u8]| {
        let (hash, level) = (KeyHash::of(key), call.read_level());
        call.pipeline.answers_at_once() && call.cluster.reads_at_once(hash, level, moment.now)
    };
    let stored = call.session.stored(keys.get(0));
    !(hash_tag::is_enabled() && stored.is_ok_and(|key| is_here(&key)))
        && moment.multi == Multi::Atomic
        && call.session.exec.is_none()
        && keys.len() <= KEYS_MAX
        && keys.from(1).all(|key| tag_of(key) == Some(tag))
}

/// The job of such an MGET.
#[inline(never)]
pub fn begin(call: &Call<'_, '_>) -> Called {
    let (command, table, moment, level) =
        (call.command, call.table, call.moment(), call.read_level());
    let (database, resp) = (call.session.database, call.session.resp);
    let weight = 2 * call.args.held() + call.args.len() * ITEM_BYTES;
    let args = OwnedArgs::new(call.args);
    job(Operation::BatchGet, weight, async move |steps| {
        let keys = args.get().without(1);
        let mut asked = read(keys, database, level, steps).await;
        let needs_transaction = !is_one_step(steps) && may_be_torn(&asked, steps);
        if needs_transaction && !slot::is_too_large_to_read(keys.len(), &moment, steps) {
            let (request, client) = ((command, args.get()), (database, resp));
            if Box::pin(slot::read(request, client, (table, moment), level, steps)).await? {
                return Ok(());
            }
            asked = read(keys, database, level, steps).await;
        }
        reply(keys, &asked, resp, steps);
        Ok(())
    })
}

/// A key that cannot exist gets no command.
async fn read(
    keys: Args<'_>,
    database: Namespace,
    level: Consistency,
    steps: &mut Steps<'_>,
) -> Vec<Option<CommandId>> {
    let fanout = steps.fanout();
    let ask = |key| {
        let key = keys::stored(&database, key).ok()?;
        Some(fanout.ask(Command::new(&key, Action::Get, level)))
    };
    let asked = keys.from(0).map(ask).collect();
    steps.run(IfOverBudget::Retry).await;
    asked
}

fn is_one_step(steps: &Steps<'_>) -> bool {
    steps.via < Via::Forwarded && steps.pipeline.fanout.is_one_batch()
}

fn may_be_torn(asked: &[Option<CommandId>], steps: &Steps<'_>) -> bool {
    let mut versions: Vec<Option<Version>> = Vec::with_capacity(asked.len());
    for &asked in asked.iter().flatten() {
        match steps.outcome(asked) {
            Outcome::Found(found) => versions.push(Some(found.version)),
            Outcome::Missing => versions.push(None),
            // The reply has that error, and so claims nothing.
            _ => return false,
        }
    }
    let is_plain = |it: &Option<Version>| it.is_some_and(|it| !it.is_conditional());
    let is_first = |it: &Option<Version>| it.is_some() && *it == versions[0];
    !versions.iter().all(is_plain) && !versions.iter().all(is_first)
}

fn reply(keys: Args<'_>, asked: &[Option<CommandId>], resp: Resp, steps: &mut Steps<'_>) {
    let (pipeline, context) = (&mut *steps.pipeline, steps.core.context());
    let reply = Reply::ValueOrNull;
    push_array(&mut pipeline.responses.bytes, asked.len());
    for (key, asked) in keys.from(0).zip(asked) {
        let found = asked.map_or(Outcome::Missing, |it| outcome(&pipeline.fanout, it));
        RedisFormat { reply, resp }.write(key, found, &mut pipeline.responses, &context);
    }
}
