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
use crate::clients::http::key_requests::check_right;
use crate::server::ApiError;

/// Requests that wait for EXEC, or are carried out since.
#[derive(Debug, Default)]
pub struct Queue {
    /// As they came.
    requests: Vec<u8>,
    count: usize,
    /// What they need, each once.
    scopes: Vec<Scope>,
    /// Where the next to be carried out begins.
    at: usize,
    /// Whether one was refused: then none is carried out.
    pub is_refused: bool,
}

/// The key that a transaction is about.
#[derive(Debug)]
pub struct Watched {
    /// As it is stored.
    key: Box<[u8]>,
    seen: Seen,
}

impl Queue {
    /// What is yet to be carried out.
    pub fn rest(&self) -> &[u8] {
        &self.requests[self.at..]
    }

    /// The next request, of so many bytes, is carried out.
    pub fn advance(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// What it holds.
    pub fn held(&self) -> usize {
        self.requests.capacity()
    }

    /// The requests, each for itself.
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
    /// What a command needs besides its own scope: EXEC does what was queued.
    #[inline]
    pub fn scopes_to_run(&self, command: &Command) -> &[Scope] {
        match &self.queue {
            Some(queue) if command.name == "exec" => &queue.scopes,
            _ => &[],
        }
    }

    /// Forgets what was queued and watched; whether MULTI came before.
    pub fn discard(&mut self) -> bool {
        self.watched = None;
        self.queue.take().is_some()
    }

    /// Queues a request if MULTI came before it; whether it did.
    ///
    /// # Errors
    ///
    /// If there is no room, or the request is not about the key that is watched.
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
                    "a transaction is about the key that is watched, and no other",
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
        // WATCH has failed, and has said so.
        push_no_array(out, session.resp);
        return Ok(None);
    };
    // The policy may have changed since they were queued.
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
            "WATCH keeps one key here: several cannot be changed together or not at all",
        ));
    }
    if watched.is_some() {
        // What counts is what it held at first.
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
