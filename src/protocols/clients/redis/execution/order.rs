//! The [order](crate::commands::order) of a Redis request.

use super::Command;
use super::command::{Group, Run};
use crate::clients::redis::parser::Args;
use crate::clients::redis::time::{Moment, expiry_argument};
use crate::commands::Event;
use crate::commands::order::{Order, Rank};

/// Whether a request deletes keys, or members that it names. Only the `EXPIRE` family needs the `moment`, and
/// is never a job.
pub fn deletes(command: &Command, args: Args<'_>, moment: Option<&Moment>) -> bool {
    let ends_now = |moment: &Moment| {
        args.len() > 2 && expiry_argument(args, moment).is_ok_and(|end| end <= moment.now)
    };
    command.removes()
        || command.event == Some(Event::Del)
        || command.group == Group::Expiry && moment.is_some_and(ends_now)
}

/// The order of a request that is part of no transaction's group.
#[inline(never)]
pub fn of(
    command: &Command,
    args: Args<'_>,
    moment: Option<&Moment>,
    is_in_transaction: bool,
) -> Order {
    let deletes = deletes(command, args, moment);
    if matches!(command.run, Run::Script(_)) || command.writes() && !command.has_one_key(args) {
        return Order::compound(deletes);
    }
    let rank = match (is_in_transaction, deletes) {
        (true, true) => Rank::DeletionInTransaction,
        (true, false) => Rank::InTransaction,
        (false, _) => Rank::Plain,
    };
    Order { rank, deletes }
}
