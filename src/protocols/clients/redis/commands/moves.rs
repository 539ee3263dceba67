//! Commands that move or copy a whole item to another key.

use super::collection::{count_reply, is};
use super::connection::database;
use crate::clients::keyspace::keys::check;
use crate::clients::redis::execution::by_reference::{no_such_key, reply};
use crate::clients::redis::execution::procedure::{Item, Key, Keys, Needs, Running};
use crate::clients::redis::execution::{Lookup, by_reference};
use crate::clients::redis::reply::Error;
use crate::clients::redis::time::Moment;
use crate::clock::Version;
use crate::commands::Event;
use crate::commands::change::{Made, Present};

/// How often an item is offered to its destination if it cannot go back to its source.
const PUTS_MAX: usize = 4;

/// RENAME and RENAMENX
///
/// Beside release 0.11.0 its changes are separate writes. The source is taken first. If it were copied first, two renames could both succeed, and a
/// concurrent delete could be undone. But a [bulky](Moment::bulky_bytes) item can keep its owners too busy to
/// store or restore it in time. So that leaves its source only once the destination has a copy.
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
        let bulky_bytes = keys.moment.bulky_bytes();
        let item = take(&mut keys, bulky_bytes)
            .await?
            .ok_or_else(no_such_key)?;
        reply(match item.present().size() > bulky_bytes {
            true => move_bulky(&mut keys, item, replaces).await?,
            false => deliver(&mut keys, &item, replaces).await??,
        })
    })
}

/// Stores an item that has left its source, or else puts it back. Returns how the destination has answered.
///
/// # Errors
///
/// If neither key may have the item.
async fn deliver(
    keys: &mut Keys<'_>,
    item: &Item,
    replaces: bool,
) -> Result<Result<bool, Error>, Error> {
    for _ in 0..PUTS_MAX {
        let stored = match put(keys, 2.into(), item, replaces).await {
            Ok(true) => return Ok(Ok(true)),
            // Putting it back could duplicate it.
            Err(error) if error.is_unknown() => return Err(error.of_some_keys()),
            refused => refused,
        };
        let is_restored = put(keys, 1.into(), item, false)
            .await
            .map_err(Error::of_some_keys)?;
        // A new string replaces the old one, but a new collection lacks the elements that it was to extend.
        if is_restored || !item.present().attributes.is_collection() {
            return Ok(stored);
        }
    }
    Err(Error::new(
        "the collection is lost: the destination refused it, and another client has created the source anew",
    ))
}

/// Stores a copy of the source, and then removes the source. If that has to stay, the destination gets its old item
/// back. Returns whether the destination was free.
async fn move_bulky(keys: &mut Keys<'_>, copy: Item, replaces: bool) -> Result<bool, Error> {
    keys.add_source(1, &copy);
    let (copied, size, bytes_max) = (
        copy.present().version,
        copy.present().size(),
        keys.copied_bytes_max,
    );
    let swap = move |lookup: &Lookup<'_>| match lookup.present {
        Some(_) if !replaces => Ok((None, None)),
        old => Ok((
            Some(copy.made()),
            Some(old.map(|it| Item::within(it, bytes_max))),
        )),
    };
    let Some(old) = keys.change_with(Needs::Copy, 2, swap).await? else {
        return Ok(false);
    };
    let written = keys.written;
    let after_copy = |error: Error| error.after("the destination has a copy");
    let error = match leave_source(keys, copied).await.map_err(after_copy)? {
        Ok(is_moved) => return Ok(is_moved),
        Err(error) => error,
    };
    let swap_back = move |lookup: &Lookup<'_>| {
        // Another client's change of the destination must stay.
        let is_copy = |it: Present<'_>| Some(it.version) == written && it.size() == size;
        let made = match &old {
            _ if !lookup.present.is_some_and(is_copy) => None,
            Some(old) => old.as_ref().ok().map(Item::made),
            None => Some(Made::default().announcing(Event::Del)),
        };
        let is_undone = made.is_some();
        Ok((made, is_undone))
    };
    match keys.change_with(Needs::Stub, 2, swap_back).await {
        Ok(true) => Err(error),
        _ => Err(after_copy(error)),
    }
}

/// Removes a source whose version was `copied` to the destination. A later version is delivered too.
///
/// # Errors
///
/// If the source may be gone. After the inner error it has stayed.
async fn leave_source(keys: &mut Keys<'_>, copied: Version) -> Result<Result<bool, Error>, Error> {
    let remove = move |lookup: &Lookup<'_>| {
        let is_same = lookup.present.is_some_and(|it| it.version == copied);
        Ok((
            is_same.then(|| Made::default().announcing(Event::RenameFrom)),
            is_same,
        ))
    };
    let changed = match keys.change_with(Needs::Stub, 1, remove).await {
        Ok(true) => return Ok(Ok(true)),
        Ok(false) => take(keys, usize::MAX).await,
        Err(error) => Err(error),
    };
    match changed {
        Ok(Some(item)) => deliver(keys, &item, true).await,
        Ok(None) => Err(Error::new("the source was removed while it was copied")),
        Err(error) if error.is_unknown() => Err(error),
        Err(error) => Ok(Err(error)),
    }
}

/// Copies the first key's item if it can be stored again, and removes it if it has at most `bytes_max`.
async fn take(keys: &mut Keys<'_>, bytes_max: usize) -> Result<Option<Item>, Error> {
    let copied_bytes_max = keys.copied_bytes_max;
    let take = move |lookup: &Lookup<'_>| {
        let Some(present) = lookup.present else {
            return Ok((None, None));
        };
        check_source(present, &lookup.moment)?;
        Item::check_size(present.size(), copied_bytes_max)?;
        let remove = || Made::default().announcing(Event::RenameFrom);
        let item = Item::within(present, copied_bytes_max)?;
        Ok(((present.size() <= bytes_max).then(remove), Some(item)))
    };
    keys.change_with(Needs::Copy, 1, take).await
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
                return Err(Error::new("a script cannot copy to another database"));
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
