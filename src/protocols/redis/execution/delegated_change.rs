//! An owner's side of a [delegation](super::delegation).

use super::command::Table;
use super::delegation::{Delegated, read_beginning, read_command};
use super::plan::{Plan, Work};
use super::script::Invocation;
use super::transaction::Group;
use crate::bytes::{Malformed, Reader};
use crate::commands::Change;
use crate::redis::parser::OwnedArgs;
use crate::store::ValueIn;
use std::sync::Arc;

/// Rebuilds a change from its request.
///
/// # Errors
///
/// If that is malformed, or of a later release.
pub fn read_change(
    table: &'static Table,
    request: &[u8],
) -> Result<Change<ValueIn<'static>>, Malformed> {
    let reader = &mut Reader(request);
    let (kind, resp, moment) = read_beginning(reader)?;
    if kind == Delegated::Slot as u8 {
        return Ok(Change::Transaction(Arc::new(Group::read_in_slot(
            table, moment, resp, reader,
        )?)));
    }
    Ok(Change::Decided(match kind {
        0 => {
            let (command, args) = read_command(table, reader)?;
            Arc::new(Plan::new(
                Work::Command(command, OwnedArgs::new(args.get())),
                moment,
                resp,
            ))
        }
        1 => Arc::new(Invocation::read(table, moment, resp, reader)?),
        2 => Arc::new(Group::read(table, moment, resp, reader)?),
        _ => return Err(Malformed),
    }))
}
