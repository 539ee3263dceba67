//! MULTI and EXEC. Queued requests run in order but without isolation: other clients' requests can
//! interleave.
//!
//! After WATCH, all requests must use the watched key. A [`plan`](super::plan) applies them
//! together, and only if the key is unchanged.

use super::plan::Seen;
use super::{Command, Session, Table};
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::redis::parser::{Args, OwnedArgs, Parsed, Parser};
use crate::clients::redis::reply::Error;
use crate::server::ApiError;

/// Requests that are waiting for EXEC, or being replayed by it.
#[derive(Debug, Default)]
pub struct Queue {
    /// The raw requests, concatenated.
    requests: Vec<u8>,
    pub count: usize,
    /// The distinct scopes that the requests need.
    pub scopes: Vec<Scope>,
    /// The offset of the next request to replay.
    at: usize,
    /// Whether a request was rejected, which aborts the transaction.
    pub is_refused: bool,
}

/// A watched key and the version that WATCH saw.
#[derive(Debug)]
pub struct Watched {
    /// The key in stored form.
    pub key: Box<[u8]>,
    pub seen: Seen,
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
    pub fn split(&self, table: &Table) -> Result<Vec<(&'static Command, OwnedArgs)>, Error> {
        let mut parser = Parser::default();
        let mut rest = self.rest();
        let mut requests = Vec::with_capacity(self.count);
        while let Ok(Parsed::Whole(length)) = parser.parse(rest, usize::MAX) {
            let args = parser.args(rest);
            requests.push(((table.find)(args.get(0))?, OwnedArgs::new(args)));
            rest = &rest[length..];
        }
        Ok(requests)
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
            if !command.has_one_key(args)
                || *self.database.stored(command.key(args)) != *watched.key
            {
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
