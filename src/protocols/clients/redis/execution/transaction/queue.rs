//! The requests between MULTI and EXEC.

use super::slot;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::redis::execution::command::Run;
use crate::clients::redis::execution::hash_tag;
use crate::clients::redis::execution::plan::Seen;
use crate::clients::redis::execution::{Command, Session};
use crate::clients::redis::parser::{Args, ArgsList};
use crate::clients::redis::reply::Error;
use crate::namespace;
use crate::server::ApiError;
use crate::telemetry::refusals::Refusal;

/// Requests that are waiting for EXEC.
#[derive(Debug, Default)]
pub struct Queue {
    pub requests: Requests,
    /// The distinct scopes that the requests need.
    pub scopes: Vec<Scope>,
    /// Whether a request was rejected, which aborts the transaction.
    pub is_refused: bool,
}

/// The requests of a transaction.
#[derive(Debug, Default)]
pub struct Requests {
    commands: Vec<&'static Command>,
    args: ArgsList,
}

impl Requests {
    pub fn push(&mut self, command: &'static Command, args: Args<'_>) {
        self.commands.push(command);
        self.args.push(args);
    }

    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// The request at `index`, which must be below [`Requests::count`].
    pub fn get(&self, index: usize) -> (&'static Command, Args<'_>) {
        (self.commands[index], self.args.get(index))
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.commands.capacity() * size_of::<&Command>() + self.args.held()
    }
}

/// A watched key and the version that WATCH saw.
#[derive(Debug)]
pub struct Watched {
    /// The key in stored form.
    pub key: Box<[u8]>,
    pub seen: Seen,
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
        self.watched = Vec::new();
        self.queue.take().is_some()
    }

    /// Queues a request if a transaction is open. Returns whether it was queued.
    ///
    /// # Errors
    ///
    /// If the memory budget is exceeded, or a key is watched and the request is not on its slot.
    #[inline]
    pub fn queues(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        budget: &ConnectionBudget,
    ) -> Result<bool, Error> {
        let Some(queue) = self.queue.as_mut().filter(|_| !command.is_never_queued) else {
            return Ok(false);
        };
        let shares_slot = |watched: &Watched| {
            let keys = slot::keys_of(command, args);
            keys.is_some_and(|keys| {
                hash_tag::common_slot([namespace::split(&watched.key).1].into_iter().chain(keys))
                    .is_some()
            })
        };
        if let Some(watched) = self.watched.first().filter(|it| !shares_slot(it)) {
            if command.is_barrier(args) && !matches!(command.run, Run::Across(_)) {
                let name = command.name;
                return Err(Error::new(format!(
                    "'{name}' is not allowed in a transaction after WATCH"
                ))
                .refused(Refusal::WatchedKeys));
            }
            let is_watched = || {
                command.has_one_key(args)
                    && *self.database.stored(command.key(args)) == *watched.key
            };
            if command.uses_data() && !command.is_script_without_keys(args) && !is_watched() {
                return Err(hash_tag::refusal(
                    "after WATCH, a transaction may access only the watched key",
                )
                .refused(Refusal::WatchedKeys));
            }
        }
        if !budget.may_grow(args.size()) {
            return Err(ApiError::over_budget().into());
        }
        queue.requests.push(command, args);
        if let Some(scope) = command.scope
            && !queue.scopes.contains(&scope)
        {
            queue.scopes.push(scope);
        }
        Ok(true)
    }
}
