//! *Index updates*: members that a script adds to, or removes from, a collection that it has not read.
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

/// Sends an update, and returns its reply.
///
/// # Errors
///
/// If the cluster fails to make it.
pub async fn send(
    args: Args<'_>,
    table: &Table,
    database: Namespace,
    steps: &mut Steps<'_>,
) -> Result<Vec<u8>, Error> {
    let work = Work::Command((table.find)(args.get(0))?, OwnedArgs::new(args));
    let plan = Arc::new(Plan::new(work, Moment::of(&steps.core.context()), Resp::V2));
    let key = keys::stored(&database, args.get(1))?;
    let asked = steps
        .fanout()
        .ask(update::command(&key, Arc::clone(&plan) as _));
    steps.run(IfOverBudget::Fail).await;
    Error::of(&steps.outcome(Some(asked)), false).map_or_else(|| Ok(plan.take_reply()), Err)
}
