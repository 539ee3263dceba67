//! Commands that begin, guard and end a [transaction](crate::redis::execution::transaction).

use std::collections::btree_map::Entry;
use std::sync::Arc;

use crate::auth::Scope;
use crate::job::IfOverBudget;
use crate::keyspace::batch::ITEM_BYTES;
use crate::redis::execution::job;
use crate::redis::execution::listing::Sample;
use crate::redis::execution::plan::Plan;
use crate::redis::execution::plan::{Seen, Work};
use crate::redis::execution::read_level;
use crate::redis::execution::transaction::{Exec, Queue};
use crate::redis::execution::{Call, Called};
use crate::redis::messaging::channels::Publisher;
use crate::redis::reply::Error;
use crate::redis::reply::OK;
use crate::redis::time::Moment;
use crate::telemetry::latency::Operation;
use crate::update;

/// MULTI
pub fn multi(call: Call<'_, '_>) -> Called {
    if call.session.queue.is_some() {
        return Err(Error::new("MULTI calls can not be nested"));
    }
    call.session.queue = Some(Box::new(Queue::new(call.session.database)));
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
    let versions = (watched.into_iter()).map(|(key, seen)| Some((key, (*seen.get())?)));
    // After a null the client would try again, but it may not know that it has a transaction without a guard.
    let watched = versions
        .collect::<Option<_>>()
        .filter(|_| !has_refused_watch);
    let watched =
        watched.ok_or_else(|| Error::new("an earlier WATCH has failed").aborting_exec())?;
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
    exec.sample = Some(Sample::of(call.cluster));
    session.exec = Some(Box::new(exec));
    Ok(None)
}

/// DISCARD
pub fn discard(call: Call<'_, '_>) -> Called {
    if call.session.queue.is_none() {
        return Err(Error::new("DISCARD without MULTI"));
    }
    call.session.discard();
    call.ok()
}

/// WATCH
pub fn watch(call: Call<'_, '_>) -> Called {
    let keys = call.args.from(1).map(|key| call.session.stored(key));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    if call.session.queue.is_some() {
        return Err(Error::new("WATCH inside MULTI is not allowed"));
    }
    call.check_keys(call.session.watched.len() + keys.len())?;
    let (moment, resp, mut plans) = (call.moment(), call.session.resp, Vec::new());
    for key in keys {
        // Watching a key again keeps the version seen first.
        if let Entry::Vacant(place) = call.session.watched.entry((&*key).into()) {
            let seen = Arc::clone(place.insert(Seen::default()));
            plans.push((Box::from(key), Plan::new(Work::Watch(seen), moment, resp)));
        }
    }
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
    call.session.unwatch();
    call.ok()
}
