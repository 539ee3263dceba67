//! Commands that move or copy a whole item to another key.

use super::collection::{count_reply, is};
use super::connection::database;
use crate::budget::working::COUNTED_BYTES_MIN;
use crate::clients::keyspace::keys::check;
use crate::clients::redis::execution::Lookup;
use crate::clients::redis::execution::procedure::{Item, Key, Keys, Running, undo, working_bytes};
use crate::clients::redis::reply::{Error, OK};
use crate::clients::redis::time::Moment;
use crate::commands::Event;
use crate::commands::change::{Made, Present};

/// RENAME and RENAMENX
///
/// The source is taken first. If it were copied first, two renames could both succeed, and a
/// concurrent delete could be undone. But a [bulky](Moment::bulky_bytes) item can keep its owners too busy to
/// store or restore it in time. So that leaves its source only once the destination has a copy.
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
        let mut bytes_max = COUNTED_BYTES_MIN;
        let item = loop {
            match take(&mut keys, bytes_max).await? {
                Taken::Nothing => return Err(no_such_key()),
                Taken::Item(item) => break item,
                Taken::Larger { bytes, needs } => {
                    keys.reserve(needs).await;
                    if bytes > keys.moment.bulky_bytes() {
                        let copy = keys
                            .read(1..2)
                            .await?
                            .swap_remove(0)
                            .ok_or_else(no_such_key)?;
                        return reply(move_bulky(&mut keys, copy, replaces).await?);
                    }
                    (bytes_max, keys.moment.is_retry) = (usize::MAX, true);
                }
            }
        };
        keys.moment.is_retry = false;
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

/// Stores a copy of the source, and then removes the source. Returns whether the destination was free.
async fn move_bulky(keys: &mut Keys<'_>, copy: Item, replaces: bool) -> Result<bool, Error> {
    if !put(keys, 2.into(), &copy, replaces).await? {
        return Ok(false);
    }
    let (copied, bytes_max) = (copy.present().version, keys.copied_bytes_max);
    drop(copy);
    let remove = move |lookup: &Lookup<'_>| {
        let changed = match lookup.present {
            None => return Err(Error::new("the source was removed while it was copied")),
            Some(same) if same.version == copied => None,
            Some(changed) => Some(Item::within(changed, bytes_max)?),
        };
        Ok((Some(Made::default().announcing(Event::RenameFrom)), changed))
    };
    let after_copy = |error: Error| error.after("the destination has a copy");
    let Some(changed) = keys.change(1, remove).await.map_err(after_copy)? else {
        return Ok(true);
    };
    match put(keys, 2.into(), &changed, true).await {
        Err(error) => Err(after_copy(
            undo(error, put(keys, 1.into(), &changed, false)).await,
        )),
        stored => stored,
    }
}

enum Taken {
    Nothing,
    Item(Item),
    /// The item has stayed. Its copies take `needs` bytes of working memory.
    Larger {
        bytes: usize,
        needs: usize,
    },
}

/// Removes the first key's item, if it has at most `bytes_max` and can be stored again.
async fn take(keys: &mut Keys<'_>, bytes_max: usize) -> Result<Taken, Error> {
    let copied_bytes_max = keys.copied_bytes_max;
    let take = move |lookup: &Lookup<'_>| {
        let Some(present) = lookup.present else {
            return Ok((None, Taken::Nothing));
        };
        let bytes = present.size();
        Item::check_size(bytes, copied_bytes_max)?;
        check_limit(present, &lookup.moment)?;
        if bytes > bytes_max {
            let needs = working_bytes(present);
            return Ok((None, Taken::Larger { bytes, needs }));
        }
        let item = Item::within(present, copied_bytes_max)?;
        Ok((
            Some(Made::default().announcing(Event::RenameFrom)),
            Taken::Item(item),
        ))
    };
    keys.change(1, take).await
}

/// Refuses an item from before its limit was lowered, which no key would take again.
fn check_limit(item: Present<'_>, moment: &Moment) -> Result<(), Error> {
    let bytes_max = match item.attributes.is_collection() {
        true => moment.collection_bytes_max.max(moment.value_bytes_max),
        false => moment.value_bytes_max,
    } as usize;
    match item.size() {
        bytes if bytes > bytes_max => Err(Error::too_large(bytes, bytes_max)),
        _ => Ok(()),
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
