//! Commands that move or copy a whole item to another key.

use super::collection::{count_reply, is};
use crate::commands::Event;
use crate::commands::change::{Made, Present};
use crate::keyspace::keys::check;
use crate::redis::execution::by_reference::{no_such_key, reply};
use crate::redis::execution::command::database;
use crate::redis::execution::procedure::{Item, Key, Keys, Needs, Running, undo};
use crate::redis::execution::{Lookup, by_reference};
use crate::redis::reply::Error;
use crate::redis::time::Moment;

/// RENAME and RENAMENX
pub fn rename(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let replaces = is(args.get(0), "RENAME");
        let reply = |is_moved| Ok(reply(args, is_moved));
        check(&keys.database.unwrap_or_default(), args.get(2))?;
        if !replaces || args.get(1) == args.get(2) {
            match &keys.look_at(1..3).await?[..] {
                [None, _] => return Err(no_such_key()),
                [_, Some(_)] => return reply(false),
                _ => {}
            }
        }
        let item = take(&mut keys).await?.ok_or_else(no_such_key)?;
        match put(&mut keys, 2.into(), &item, true).await {
            Ok(_) => reply(true),
            Err(error) => Err(undo(error, put(&mut keys, 1.into(), &item, true)).await),
        }
    })
}

/// Removes the first key's item, if it can be stored again.
async fn take(keys: &mut Keys<'_>) -> Result<Option<Item>, Error> {
    let copied_bytes_max = keys.copied_bytes_max;
    let take = move |lookup: &Lookup<'_>| {
        let Some(present) = lookup.present else {
            return Ok((None, None));
        };
        check_source(present, &lookup.moment)?;
        Item::check_size(present.size(), copied_bytes_max)?;
        let removal = Made::default().announcing(Event::RenameFrom);
        Ok((
            Some(removal),
            Some(Item::within(present, copied_bytes_max)?),
        ))
    };
    keys.change(1, take).await
}

/// Refuses an item from before its limit was lowered, which no key would take again, and one that is to move by reference.
fn check_source(item: Present<'_>, moment: &Moment) -> Result<(), Error> {
    let bytes_max = match item.attributes.is_collection() {
        true => moment.collection_bytes_max.max(moment.value_bytes_max),
        false => moment.value_bytes_max,
    } as usize;
    match item.size() {
        bytes if bytes > bytes_max => {
            Err(Error::too_large(bytes, bytes_max).after("nothing was changed"))
        }
        _ => by_reference::check(item, moment),
    }
}

/// COPY
pub fn copy(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let (mut destination, mut replaces) = (Key::from(2), false);
        let mut options = args.from(3);
        while let Some(option) = options.next() {
            if is(option, "REPLACE") {
                replaces = true;
                continue;
            }
            let number = options.next().filter(|_| is(option, "DB"));
            let other = Some(database(number.ok_or_else(Error::syntax)?)?);
            if keys.database.is_none() {
                return Err(Error::new(
                    "this transaction cannot copy to another database",
                ));
            }
            destination.database = other.filter(|_| other != keys.database);
        }
        if args.get(1) == args.get(2) && destination.database.is_none() {
            return Err(Error::new("source and destination objects are the same"));
        }
        if keys.moment.may_refer {
            let check = |lookup: &Lookup<'_>| {
                let checked = (lookup.present).map(|it| check_source(it, &lookup.moment));
                checked.transpose().map(|_| (None, ()))
            };
            keys.change_with(Needs::Stub, 1, check).await?;
        }
        let is_copied = match &keys.read(1..2).await?[0] {
            Some(item) => put(&mut keys, destination, item, replaces).await?,
            None => false,
        };
        Ok(count_reply(is_copied.into()))
    })
}

/// Stores an item with its type, expiry and attributes. Returns whether it did.
async fn put(keys: &mut Keys<'_>, key: Key, item: &Item, replaces: bool) -> Result<bool, Error> {
    let item = item.clone();
    let put = move |lookup: &Lookup<'_>| {
        let is_free = replaces || lookup.present.is_none();
        Ok((is_free.then(|| item.made()), is_free))
    };
    keys.change_with(Needs::Stub, key, put).await
}
