//! RENAME, RENAMENX and COPY of a large item, which [moves by reference](crate::commands::moves).
//!
//! Such a command first runs as any transaction, because most items are small. If it comes alone and meets a large one,
//! it ends without a change, and goes on here.

use std::sync::Arc;

use super::{Command, Steps};
use crate::commands::Outcome;
use crate::commands::change::Present;
use crate::commands::moves::{Move, Moved};
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::redis::parser::Args;
use crate::redis::reply::{Error, OK, push_integer};
use crate::redis::time::Moment;
use crate::telemetry::refusals::Refusal;

/// Indexing a collection of this size takes an owner about a millisecond.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// Ends the first run. No client gets it.
pub fn is_large() -> Error {
    Error::new("this item is better moved by reference")
}

/// # Errors
///
/// If the item is to move by reference.
pub fn check(item: Present<'_>, moment: &Moment) -> Result<(), Error> {
    match moment.may_refer && item.attributes.is_collection() && item.size() > COPIED_BYTES_MAX {
        true => Err(is_large()),
        false => Ok(()),
    }
}

pub fn no_such_key() -> Error {
    Error::new("no such key")
}

/// The reply to one of these commands.
pub fn reply(args: Args<'_>, is_moved: bool) -> Vec<u8> {
    if args.get(0).eq_ignore_ascii_case(b"RENAME") {
        return OK.to_vec();
    }
    let mut reply = Vec::new();
    push_integer(&mut reply, is_moved.into());
    reply
}

/// Commits a request whose arguments its first run has checked, and returns its reply.
///
/// # Errors
///
/// The command's, or if the commit fails.
pub async fn run(
    (command, args): (&Command, Args<'_>),
    database: Namespace,
    steps: &mut Steps<'_>,
) -> Result<Vec<u8>, Error> {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let destination = command
        .concerns_elsewhere(args)
        .last()
        .map_or(database, |it| it.0);
    let moving = Arc::new(Move {
        from: keys::stored(&database, args.get(1))?.into(),
        to: keys::stored(&destination, args.get(2))?.into(),
        keeps_source: is(args.get(0), "COPY"),
        replaces: is(args.get(0), "RENAME") || args.from(3).any(|it| is(it, "REPLACE")),
        result: Default::default(),
    });
    let mut tries = 0;
    loop {
        match steps.ask(moving.command(tries)).await {
            Outcome::Unmet { .. } => tries += 1,
            Outcome::TooLarge(size) => {
                let text = format!(
                    "a core has too little memory to move the item: {size}; nothing was changed; raise HYPERCACHE_MEMORY_LIMIT or the quota"
                );
                return Err(Error::new(text).refused(Refusal::WorkLimit));
            }
            outcome => break Error::of(&outcome, false).map_or(Ok(()), Err)?,
        }
    }
    match moving.result() {
        Moved::NoSource if !moving.keeps_source => Err(no_such_key()),
        result => Ok(reply(args, result == Moved::Done)),
    }
}
