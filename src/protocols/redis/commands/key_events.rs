//! `notify-keyspace-events`, which is one value for the whole cluster.
//!
//! Running nodes pass it to each other. An item among the scripts, which FLUSHALL keeps, brings it through
//! a stop of all nodes.

use crate::auth::Scope;
use crate::bytes::Reader;
use crate::cluster::key_events::Choice;
use crate::commands::{Action, Command, Condition, Consistency, EventFlags, Outcome};
use crate::redis::execution::script::script_key;
use crate::redis::execution::{Call, Called, Steps, job};
use crate::redis::reply::{Error, OK};
use crate::store::{Attributes, ValueIn};
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

pub const PARAMETER: &str = "notify-keyspace-events";

pub fn is_named(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(PARAMETER.as_bytes())
}

/// CONFIG SET of this parameter
pub fn set(call: &Call<'_, '_>, value: &[u8]) -> Called {
    let may_set = |scope| (call.context.caller).is_none_or(|it| it.scopes.contains(scope));
    if !may_set(Scope::Write) && !may_set(Scope::Admin) {
        return Err(Error::coded(
            "NOPERM",
            "notify-keyspace-events affects all clients, and requires the write scope for all keys or the admin scope",
        ).refused(Refusal::KeyspaceEvents));
    }
    let flags = str::from_utf8(value).ok().and_then(EventFlags::parse);
    let flags = flags.ok_or_else(|| {
        Error::new("notify-keyspace-events takes the letters KEAg$lshzxetd; misses (m) and new keys (n) are not announced")
    })?;
    job(Operation::Put, 0, async move |steps| {
        let stored = read(steps).await?;
        let known = steps.core.listen(stored).await;
        let choice = known.next(flags, steps.core.context().now);
        write(choice, steps).await?;
        steps.core.listen(choice).await;
        tracing::info!(%flags, "a client has set notify-keyspace-events");
        steps.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(())
    })
}

/// Brings the item and the nodes' memory in step. Returns the choice, and whether the item could be read.
pub async fn refresh(steps: &mut Steps<'_>) -> (Choice, bool) {
    let stored = read(steps).await.ok();
    let known = steps.core.listen(stored.unwrap_or_default()).await;
    if stored.is_some_and(|stored| stored < known) {
        // SCRIPT FLUSH has removed it. If this fails, the next reader tries again.
        let _ = write(known, steps).await;
    }
    (known, stored.is_some())
}

/// The flags that a choice puts in force here.
pub fn in_force(choice: Choice, steps: &mut Steps<'_>) -> EventFlags {
    choice.flags_or(steps.core.context().settings.redis_key_events)
}

async fn read(steps: &mut Steps<'_>) -> Result<Choice, Error> {
    let key = script_key(PARAMETER.as_bytes());
    let get = Command::new(&key, Action::Get, Consistency::Quorum);
    match steps.ask(get).await {
        Outcome::Found(it) => Ok(Choice::read(&mut Reader(it.value.bytes())).unwrap_or_default()),
        other => Error::of(&other, true).map_or(Ok(Choice::default()), Err),
    }
}

async fn write(choice: Choice, steps: &mut Steps<'_>) -> Result<(), Error> {
    let (key, mut value) = (script_key(PARAMETER.as_bytes()), Vec::new());
    choice.write(&mut value);
    let kept = Some(ValueIn::Bytes(Attributes::KEPT.bytes()));
    let put = Action::put_if(Condition::Any, ValueIn::Bytes(&value), kept, None);
    let outcome = steps
        .ask(Command::new(&key, put, Consistency::Quorum))
        .await;
    Error::of(&outcome, true).map_or(Ok(()), Err)
}
