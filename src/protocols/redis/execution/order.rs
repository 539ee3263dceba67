//! Which Redis requests are [deletions](crate::commands::schedule::Order::Deletion).

use super::Command;
use super::command::Group;
use crate::commands::Event;
use crate::redis::parser::Args;
use crate::redis::time::{Moment, expiry_argument};

/// Whether a request deletes keys, or members that it names.
pub fn deletes(command: &Command, args: Args<'_>, moment: &Moment) -> bool {
    let ends_now =
        || args.len() > 2 && expiry_argument(args, moment).is_ok_and(|end| end <= moment.now);
    always_deletes(command) || command.group == Group::Expiry && ends_now()
}

/// Whether a command does so, whatever its arguments are.
pub fn always_deletes(command: &Command) -> bool {
    command.removes() || command.event == Some(Event::Del)
}
