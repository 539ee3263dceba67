//! Commands that begin, guard and end a [transaction](crate::clients::redis::execution::transaction).

use std::collections::HashSet;
use std::sync::Arc;

use crate::auth::Scope;
use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::redis::execution::job;
use crate::clients::redis::execution::plan::Plan;
use crate::clients::redis::execution::plan::{Seen, Work};
use crate::clients::redis::execution::read_level;
use crate::clients::redis::execution::transaction::{Exec, Watched};
use crate::clients::redis::execution::{Call, Called};
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::reply::OK;
use crate::clients::redis::reply::{Error, push_no_array};
use crate::clients::redis::time::Moment;
use crate::clients::update;
use crate::telemetry::latency::Operation;

/// MULTI
pub fn multi(call: Call<'_, '_>) -> Called {
    if call.session.queue.is_some() {
        return Err(Error::new("MULTI calls can not be nested"));
    }
    call.session.queue = Some(Box::default());
    call.ok()
}

/// EXEC
pub fn exec(call: Call<'_, '_>) -> Called {
    let session = &mut *call.session;
    let queue = session.queue.take();
    let mut queue = queue.ok_or_else(|| Error::new("EXEC without MULTI"))?;
    queue.requests.working_memory = session.admission.grant.take();
    let watched = std::mem::take(&mut session.watched);
    let has_refused_watch = std::mem::take(&mut session.has_refused_watch);
    if queue.is_refused {
        return Err(Error::coded(
            "EXECABORT",
            "Transaction discarded because of previous errors.",
        ));
    }
    if !queue.scopes.is_empty() && session.refuses_while_loading(call.context, call.pipeline) {
        return Ok(None);
    }
    let versions = watched.into_iter().map(|watched| {
        let seen = (*watched.seen.get())?;
        Some((watched.key, seen))
    });
    let Some(watched) = versions
        .collect::<Option<_>>()
        .filter(|_| !has_refused_watch)
    else {
        // WATCH failed and already replied with an error.
        push_no_array(&mut call.pipeline.responses.bytes, session.resp);
        return Ok(None);
    };
    if queue.scopes.iter().any(|&scope| scope != Scope::Read) {
        (session.acknowledged).note(call.command, call.args, call.context);
    }
    call.pipeline.responses.is_for_lone_request = false;
    let out = &mut call.pipeline.responses.bytes;
    let moment = Moment::of(call.context);
    let mut exec = Exec::new(queue.requests, watched, call.table, moment, out);
    exec.publisher = Publisher::of(call.context.caller);
    exec.reads = session.script_reads();
    exec.read_level = read_level(call.context, false);

    session.exec = Some(Box::new(exec));
    Ok(None)
}

/// DISCARD
pub fn discard(call: Call<'_, '_>) -> Called {
    match call.session.discard() {
        true => call.ok(),
        false => Err(Error::new("DISCARD without MULTI")),
    }
}

/// WATCH
pub fn watch(call: Call<'_, '_>) -> Called {
    let keys = call.args.from(1).map(|key| call.session.stored(key));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    if call.session.queue.is_some() {
        return Err(Error::new("WATCH inside MULTI is not allowed"));
    }
    let watched = &call.session.watched;
    call.check_keys(watched.len() + keys.len())?;
    let (moment, resp) = (call.moment(), call.session.resp);
    // Watching a key again keeps the version seen first.
    let mut known: HashSet<&[u8]> = watched.iter().map(|it| &*it.key).collect();
    let new = keys.iter().filter(|key| known.insert(key));
    let new = Vec::from_iter(new.map(|key| Watched {
        key: (&**key).into(),
        seen: Seen::default(),
    }));

    let plan = |it: &Watched| {
        (
            it.key.clone(),
            Plan::new(Work::Watch(Arc::clone(&it.seen)), moment, resp),
        )
    };
    let plans = Vec::from_iter(new.iter().map(plan));
    call.session.watched.extend(new);
    job(
        Operation::Put,
        plans.len() * ITEM_BYTES,
        async move |steps| {
            let fanout = steps.fanout();
            let ask =
                |(key, plan): (Box<[u8]>, _)| fanout.ask(update::command(&key, Arc::new(plan)));
            let asked = Vec::from_iter(plans.into_iter().map(ask));
            steps.run(IfOverBudget::Retry).await;
            let failure = asked
                .into_iter()
                .find_map(|it| Error::of(&steps.outcome(it), false));
            failure.map_or(Ok(()), Err)?;
            steps.pipeline.responses.bytes.extend_from_slice(OK);
            Ok(())
        },
    )
}

/// UNWATCH
pub fn unwatch(call: Call<'_, '_>) -> Called {
    (call.session.watched, call.session.has_refused_watch) = (Vec::new(), false);
    call.ok()
}
