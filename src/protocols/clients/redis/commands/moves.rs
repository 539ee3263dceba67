//! Commands that move or copy a whole item to another key.

use super::collection::{count_reply, is};
use super::connection::database;
use crate::budget::working::COUNTED_BYTES_MIN;
use crate::clients::keyspace::keys::check;
use crate::clients::redis::execution::Lookup;
use crate::clients::redis::execution::procedure::{Item, Key, Keys, Running, undo, working_bytes};
use crate::clients::redis::reply::{Error, OK};
use crate::commands::Event;
use crate::commands::change::Made;

/// RENAME and RENAMENX
///
/// The source is taken first. If it were copied first, two renames could both succeed, and a
/// concurrent delete could be undone.
pub fn rename(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let replaces = is(args.get(0), "RENAME");
        let reply = |is_moved: bool| match replaces {
            true => Ok(OK.to_vec()),
            false => Ok(count_reply(is_moved.into())),
        };
        let no_such_key = || Error::new("no such key");
        check(&keys.database.unwrap_or_default(), args.get(2))?;
        if !replaces || args.get(1) == args.get(2) {
            match &keys.look_at(1..3).await?[..] {
                [None, _] => return Err(no_such_key()),
                [_, Some(_)] => return reply(false),
                _ => {}
            }
        }
        let item = take(&mut keys).await?.ok_or_else(no_such_key)?;
        let stored = put(&mut keys, 2.into(), &item, replaces).await;
        let restore = put(&mut keys, 1.into(), &item, false);
        match stored {
            Ok(true) => reply(true),
            // Another client has created the destination since it was read.
            Ok(false) => restore.await.map_err(Error::of_some_keys).and(reply(false)),
            Err(error) => Err(undo(error, restore).await),
        }
    })
}

/// Removes the first key's item, and returns it. A large one stays until there is memory for its copies.
async fn take(keys: &mut Keys<'_>) -> Result<Option<Item>, Error> {
    let (mut has_memory, bytes_max) = (false, keys.copied_bytes_max);
    loop {
        let take = move |lookup: &Lookup<'_>| match lookup.present {
            None => Ok((None, Ok(None))),
            Some(large) if large.size() >= COUNTED_BYTES_MIN && !has_memory => {
                Ok((None, Err(working_bytes(large))))
            }
            Some(present) => {
                let item = Item::within(present, bytes_max)?;
                Ok((
                    Some(Made::default().announcing(Event::RenameFrom)),
                    Ok(Some(item)),
                ))
            }
        };
        match keys.change(1, take).await? {
            Ok(item) => return Ok(item),
            Err(bytes) => keys.reserve(bytes).await,
        }
        has_memory = true;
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
                return Err(Error::new("a script cannot copy to another database"));
            }
            destination.database = other.filter(|_| other != keys.database);
        }
        if args.get(1) == args.get(2) && destination.database.is_none() {
            return Err(Error::new("source and destination objects are the same"));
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
    keys.change(key, put).await
}
