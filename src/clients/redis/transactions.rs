//! MULTI and EXEC. Queued requests run in order but without isolation: other clients' requests can
//! interleave.
//!
//! After WATCH, all requests must use the watched key. [`atomic`](super::atomic) applies them
//! together, and only if the key is unchanged.

use std::sync::Arc;

use super::Job;
use super::atomic::{Seen, Work};
use super::commands::{Call, Called, Command};
use super::connection::Session;
use super::parser::{Args, OwnedArgs, Parsed, Parser};
use super::reply::{Error, push_array, push_no_array};
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::keyspace::keys::check_right;
use crate::server::ApiError;

/// Requests that are waiting for EXEC, or being replayed by it.
#[derive(Debug, Default)]
pub struct Queue {
    /// The raw requests, concatenated.
    requests: Vec<u8>,
    count: usize,
    /// The distinct scopes that the requests need.
    scopes: Vec<Scope>,
    /// The offset of the next request to replay.
    at: usize,
    /// Whether a request was rejected, which aborts the transaction.
    pub is_refused: bool,
}

/// A watched key and the version that WATCH saw.
#[derive(Debug)]
pub struct Watched {
    /// The key in stored form.
    key: Box<[u8]>,
    seen: Seen,
}

impl Queue {
    /// The requests left to replay.
    pub fn rest(&self) -> &[u8] {
        &self.requests[self.at..]
    }

    /// Advances past a replayed request of length `bytes`.
    pub fn advance(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.requests.capacity()
    }

    /// Parses the queue into separate requests.
    fn split(&self) -> Vec<OwnedArgs> {
        let mut parser = Parser::default();
        let mut rest = self.rest();
        let mut requests = Vec::with_capacity(self.count);
        while let Ok(Parsed::Whole(length)) = parser.parse(rest, usize::MAX) {
            requests.push(OwnedArgs::new(parser.args(rest)));
            rest = &rest[length..];
        }
        requests
    }
}

impl Session {
    /// For EXEC, the scopes of the queued requests. Empty for other commands.
    #[inline]
    pub fn scopes_to_run(&self, command: &Command) -> &[Scope] {
        match &self.queue {
            Some(queue) if command.name == "exec" => &queue.scopes,
            _ => &[],
        }
    }

    /// Drops the queue and the watch. Returns whether a transaction was open.
    pub fn discard(&mut self) -> bool {
        self.watched = None;
        self.queue.take().is_some()
    }

    /// Queues a request if a transaction is open. Returns whether it was queued.
    ///
    /// # Errors
    ///
    /// If the memory budget is exceeded, or a key is watched and the request is not on that key.
    #[inline]
    pub fn queues(
        &mut self,
        command: &Command,
        args: Args<'_>,
        request: &[u8],
        budget: &ConnectionBudget,
    ) -> Result<bool, Error> {
        let Some(queue) = self.queue.as_mut().filter(|_| !command.is_never_queued) else {
            return Ok(false);
        };
        if let Some(watched) = &self.watched {
            command.check_part()?;
            if !command.has_one_key(args) || *self.database.stored(args.get(1)) != *watched.key {
                return Err(Error::new(
                    "after WATCH, a transaction may access only the watched key",
                ));
            }
        }
        if !budget.may_grow(request.len()) {
            return Err(ApiError::over_budget().into());
        }
        queue.requests.extend_from_slice(request);
        queue.count += 1;
        if let Some(scope) = command.scope
            && !queue.scopes.contains(&scope)
        {
            queue.scopes.push(scope);
        }
        Ok(true)
    }
}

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
    if call.context.draining && queue.scopes.iter().any(|scope| *scope != Scope::Read) {
        return Err(ApiError::draining().into());
    }
    let out = &mut call.pipeline.responses.bytes;
    let Some(watched) = watched else {
        push_array(out, queue.count);
        session.running = Some(queue).filter(|queue| queue.count > 0);
        return Ok(None);
    };
    let seen = *watched.seen.get();
    let Some(seen) = seen else {
        // WATCH failed and already replied with an error.
        push_no_array(out, session.resp);
        return Ok(None);
    };
    // The policy may have changed since the requests were queued.
    let key = session.database.key(&watched.key).unwrap_or_default();
    for &scope in &queue.scopes {
        check_right(call.context.caller, scope, &session.database, key)?;
    }
    let work = Work::Transaction(seen, queue.split());
    Ok(Some(Job::Change(call.update(&watched.key, work))))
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
        ));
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
    Ok(Some(Job::Change(call.update(&key, Work::Watch(seen)))))
}

/// UNWATCH
pub fn unwatch(call: Call<'_, '_>) -> Called {
    call.session.watched = None;
    call.ok()
}
