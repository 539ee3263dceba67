//! Applies one request to drafts of its keys. Transactions and scripts all come here, so they have the
//! same rules.

use super::combined::Combined;
use super::command::{Combine, Command, Run, Table};
use super::draft::{self, Drafts};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, Resp, push_integer};

/// Appends the reply to a request that is no script.
///
/// # Errors
///
/// The command's, or if it exceeds the work limit.
#[inline]
pub fn run<'d>(
    drafts: &mut impl Drafts<'d>,
    table: &Table,
    (command, args): (&Command, Args<'_>),
    resp: Resp,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    match command.run {
        Run::OnEachKey(_, combine) => run_on_each(drafts, (command, args), combine, resp, reply),
        Run::Across(procedure)
            if !command.has_one_key(args) && drafts.has_keys_of(command, args) =>
        {
            for key in command.named_keys(args).filter(|_| !command.writes()) {
                drafts.draft(key)?.look_up(command, args);
            }
            let first = drafts.draft(command.key(args))?;
            first.charge(args.size())?;
            let moment = first.moment();
            reply.extend(draft::run_on(
                drafts,
                (command, procedure),
                args,
                moment,
                resp,
            )?);
            Ok(())
        }
        _ if command.is_all_or_none(args) && drafts.has_keys_of(command, args) => {
            set_all_or_none(drafts, table, (command, args), reply)
        }
        _ => {
            let draft = drafts.draft(command.key(args))?;
            draft.set_resp(resp);
            draft.look_up(command, args);
            draft.request(command, args, reply)
        }
    }
}

fn run_on_each(
    drafts: &mut dyn Drafts<'_>,
    (command, args): (&Command, Args<'_>),
    combine: Combine,
    resp: Resp,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let count = command.key_count(args)?;
    if combine == Combine::AllOk {
        check_pairs(drafts, command, args)?;
    }
    let mut combined = Combined::begin(combine, count, reply);
    for args in (0..count).map(|index| command.for_key(args, index)) {
        let draft = drafts.draft(args.get(1))?;
        draft.set_resp(resp);
        draft.look_up(command, args);
        combined.add(draft.request_for_key(command, args, reply)?);
    }
    combined.end(command, args, reply)
}

/// Checks that every key of an MSET or MSETNX can take its value, before the first one does.
fn check_pairs(
    drafts: &mut dyn Drafts<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    let mut pairs = (0..command.key_count(args)?).map(|index| command.for_key(args, index));
    pairs.try_for_each(|pair| {
        drafts
            .draft(pair.get(1))?
            .check_value(pair.get(2).len(), false)
    })
}

fn set_all_or_none(
    drafts: &mut dyn Drafts<'_>,
    table: &Table,
    (command, args): (&Command, Args<'_>),
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let exists = (table.find)(b"exists")?;
    let mset = (table.find)(b"mset")?;
    check_pairs(drafts, command, args)?;
    let pairs = (0..command.key_count(args)?).map(|index| command.for_key(args, index));
    let mut is_new = true;
    for pair in pairs.clone() {
        is_new &= !drafts
            .draft(pair.get(1))?
            .request_for_key(exists, pair.first(2), reply)?;
    }
    for pair in pairs.filter(|_| is_new) {
        drafts
            .draft(pair.get(1))?
            .request_for_key(mset, pair, reply)?;
    }
    push_integer(reply, is_new.into());
    Ok(())
}
