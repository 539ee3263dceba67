//! Queues the requests between MULTI and EXEC.

use super::Session;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::redis::execution::Command;
use crate::clients::redis::execution::transaction::slot;
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::Error;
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
        if !self.watched.is_empty()
            && command.is_barrier(args)
            && slot::keys_of(command, args).is_none()
        {
            let name = command.name;
            return Err(Error::new(format!(
                "'{name}' is not allowed in a transaction after WATCH"
            ))
            .refused(Refusal::WatchedKeys));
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
