//! Commands that begin, guard and end a [transaction](crate::clients::redis::execution::transaction).

use std::sync::Arc;

use crate::auth::Scope;
use crate::clients::redis::execution::plan::{Seen, Work};
use crate::clients::redis::execution::transaction::{Exec, Watched};
use crate::clients::redis::execution::{Call, Called};
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::reply::{Error, push_no_array};
use crate::clients::redis::time::Moment;
use crate::telemetry::refusals::Refusal;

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
    let queue = queue.ok_or_else(|| Error::new("EXEC without MULTI"))?;
    let watched = session.watched.take();
    if queue.is_refused {
        return Err(Error::coded(
            "EXECABORT",
            "Transaction discarded because of previous errors.",
        ));
    }
    if !queue.scopes.is_empty() && session.refuses_while_loading(call.context, call.pipeline) {
        return Ok(None);
    }
    let watched = match watched.map(|watched| (*watched.seen.get(), watched.key.clone())) {
        None => None,
        Some((Some(seen), key)) => Some((key, seen)),
        Some((None, _)) => {
            // WATCH failed and already replied with an error.
            push_no_array(&mut call.pipeline.responses.bytes, session.resp);
            return Ok(None);
        }
    };
    if queue.scopes.iter().any(|&scope| scope != Scope::Read) {
        (session.acknowledged).note(call.command, call.args, call.context);
    }
    call.pipeline.responses.is_for_lone_request = false;
    let out = &mut call.pipeline.responses.bytes;
    let moment = Moment::of(call.context);
    let mut exec = Exec::new(queue.requests, watched, call.table, moment, out);
    exec.publisher = Publisher::of(call.context.caller);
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
    let key = call.session.stored(call.args.get(1))?;
    if call.session.queue.is_some() {
        return Err(Error::new("WATCH inside MULTI is not allowed"));
    }
    let watched = call.session.watched.as_ref();
    if call.args.len() > 2 || watched.is_some_and(|watched| *watched.key != *key) {
        return Err(Error::new(
            "WATCH supports only one key: multi-key transactions are not atomic",
        )
        .refused(Refusal::WatchedKeys));
    }
    if watched.is_some() {
        // Watching the key again keeps the version seen first.
        return call.ok();
    }
    let seen = Seen::default();
    call.session.watched = Some(Box::new(Watched {
        key: (&*key).into(),
        seen: Arc::clone(&seen),
    }));
    Ok(Some(call.update(&key, Work::Watch(seen))))
}

/// UNWATCH
pub fn unwatch(call: Call<'_, '_>) -> Called {
    call.session.watched = None;
    call.ok()
}
