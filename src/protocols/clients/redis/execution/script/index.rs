//! *Index updates*: members that a script adds to, or removes from, a collection that it may not read.
//! They are sent as commands, so they cannot conflict with other writers.

use std::sync::Arc;

use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::command::{Group, InScripts};
use crate::clients::redis::execution::plan::{Plan, Work};
use crate::clients::redis::execution::{Command, Steps, Table};
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::update;
use crate::namespace::Namespace;

/// How many one step sends. Those of one key wait for each other.
const UPDATES_AT_ONCE: usize = 64;

#[derive(Clone, Debug)]
pub struct IndexUpdate(Arc<OwnedArgs>);

impl PartialEq for IndexUpdate {
    fn eq(&self, other: &Self) -> bool {
        self.0.get().from(0).eq(other.0.get().from(0))
    }
}

impl IndexUpdate {
    pub fn new(request: Args<'_>) -> Self {
        Self(Arc::new(OwnedArgs::new(request)))
    }

    pub fn key(&self) -> &[u8] {
        self.0.get().get(1)
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.0.held()
    }
}

/// Whether a request only adds or removes members, and replies with their number.
pub fn is_update(command: &Command, args: Args<'_>) -> bool {
    // ZADD's INCR comes before one score and one member.
    let increments = || {
        let mut options = args.first(args.len() - 2).from(2);
        options.any(|it| it.eq_ignore_ascii_case(b"INCR"))
    };
    match command.in_scripts {
        InScripts::RemovesMembers => true,
        InScripts::AddsMembers => command.group != Group::SortedSets || !increments(),
        _ => false,
    }
}

/// Sends updates in their order, and returns their replies.
///
/// # Errors
///
/// If the cluster fails to make one.
pub async fn send(
    updates: &[IndexUpdate],
    table: &Table,
    database: Namespace,
    steps: &mut Steps<'_>,
) -> Result<Vec<Vec<u8>>, Error> {
    let mut replies = Vec::with_capacity(updates.len());
    for updates in updates.chunks(UPDATES_AT_ONCE) {
        let moment = Moment::of(&steps.core.context());
        let fanout = steps.fanout();
        let mut asked = Vec::new();
        for args in updates.iter().map(|it| it.0.get()) {
            let work = Work::Command((table.find)(args.get(0))?, OwnedArgs::new(args));
            let plan = Arc::new(Plan::new(work, moment, Resp::V2));
            let key = keys::stored(&database, args.get(1))?;
            asked.push((
                fanout.ask(update::command(&key, Arc::clone(&plan) as _)),
                plan,
            ));
        }
        steps.run(IfOverBudget::Fail).await;
        for (id, plan) in asked {
            Error::of(&steps.outcome(Some(id)), false).map_or(Ok(()), Err)?;
            replies.push(plan.take_reply());
        }
    }
    Ok(replies)
}
