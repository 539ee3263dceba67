//! Queues the requests between MULTI and EXEC.

use super::Session;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::namespace::Namespace;
use crate::redis::execution::Command;
use crate::redis::execution::command::database;
use crate::redis::execution::transaction::slot;
use crate::redis::parser::Args;
use crate::redis::reply::Error;
use crate::telemetry::refusals::Refusal;

/// The subcommands that Valkey has. It queues no other, and a node answers each of these in its turn.
const SUBCOMMANDS: [(&str, &str); 11] = [
    (
        "acl",
        "cat deluser dryrun genpass getuser help list load log save setuser users whoami",
    ),
    (
        "client",
        "caching capa getname getredir help id import-source info kill list no-evict no-touch pause reply setinfo setname tracking trackinginfo unblock unpause",
    ),
    (
        "cluster",
        "addslots addslotsrange bumpepoch cancelslotmigrations count-failure-reports countkeysinslot delslots delslotsrange failover flushslot flushslots forget getkeysinslot getslotmigrations help info keyslot links meet migrateslots myid myshardid nodes replicas replicate reset saveconfig set-config-epoch setslot shards slaves slot-stats slots syncslots",
    ),
    (
        "command",
        "count docs getkeys getkeysandflags help info list",
    ),
    ("config", "get help resetstat rewrite set"),
    (
        "function",
        "delete dump flush help kill list load restore stats",
    ),
    ("memory", "doctor help malloc-stats purge stats usage"),
    ("object", "encoding freq help idletime refcount"),
    (
        "pubsub",
        "channels help numpat numsub shardchannels shardnumsub",
    ),
    ("script", "debug exists flush help kill load show"),
    ("slowlog", "get help len reset"),
];

fn check_subcommand(command: &Command, args: Args<'_>) -> Result<(), Error> {
    let known = SUBCOMMANDS.iter().find(|it| it.0 == command.name);
    let (Some((name, known)), Some(given)) = (known, args.from(1).next()) else {
        return Ok(());
    };
    if known
        .split(' ')
        .any(|it| given.eq_ignore_ascii_case(it.as_bytes()))
    {
        return Ok(());
    }
    let given = given[..given.len().min(128)].escape_ascii();
    Err(Error::new(format!(
        "unknown subcommand '{given}' of '{name}'"
    )))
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

    /// The database in which the next request runs, or is queued.
    #[inline]
    pub fn next_database(&self) -> &Namespace {
        match &self.queue {
            Some(queue) => queue.requests.database(queue.requests.count()),
            None => &self.database,
        }
    }

    /// Drops the queue and the watch.
    pub fn discard(&mut self) {
        self.unwatch();
        self.queue = None;
    }

    pub fn unwatch(&mut self) {
        (self.watched, self.has_refused_watch) = Default::default();
    }

    /// Queues a request if a transaction is open. Returns whether it was queued.
    ///
    /// # Errors
    ///
    /// If its subcommand is unknown, the memory budget is exceeded, or a key is watched and the request cannot commit together with it.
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
        check_subcommand(command, args)?;
        if !self.watched.is_empty() && command.is_barrier(args) && !slot::may_group(command) {
            let name = command.name;
            return Err(Error::new(format!(
                "'{name}' is not allowed in a transaction after WATCH"
            ))
            .refused(Refusal::WatchedKeys));
        }
        budget.admit(args.size())?;
        queue.requests.push(command, args);
        if command.selects()
            && let Ok(database) = database(args.get(1))
        {
            queue.requests.select(&database);
        }
        if let Some(scope) = command.scope
            && !queue.scopes.contains(&scope)
        {
            queue.scopes.push(scope);
        }
        Ok(true)
    }
}
