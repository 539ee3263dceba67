//! Queues the requests between MULTI and EXEC.

use super::Session;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::redis::execution::Command;
use crate::clients::redis::execution::command::Run;
use crate::clients::redis::execution::hash_tag;
use crate::clients::redis::execution::transaction::{Watched, slot};
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::Error;
use crate::namespace;
use crate::telemetry::refusals::Refusal;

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
        (self.watched, self.has_refused_watch) = (Vec::new(), false);
        self.queue.take().is_some()
    }

    /// Queues a request if a transaction is open. Returns whether it was queued.
    ///
    /// # Errors
    ///
    /// If the memory budget is exceeded, or a key is watched and the request cannot commit together with it.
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
        let commits_with = |watched: &Watched| {
            slot::keys_of(command, args).is_some_and(|keys| {
                let keys = [namespace::split(&watched.key).1].into_iter().chain(keys);
                watched.spans_slots || hash_tag::common_slot(keys).is_some()
            })
        };
        if let Some(watched) = self.watched.first().filter(|it| !commits_with(it)) {
            if command.is_barrier(args)
                && (watched.spans_slots || !matches!(command.run, Run::Across(_)))
            {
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
        budget.admit(args.size())?;
        queue.requests.push(command, args);
        if let Some(scope) = command.scope
            && !queue.scopes.contains(&scope)
        {
            queue.scopes.push(scope);
        }
        Ok(true)
    }
}
