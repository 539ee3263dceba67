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
