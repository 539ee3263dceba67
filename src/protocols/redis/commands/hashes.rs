//! Commands on hashes. An [`Entry`] of .NET's cache stays in its own form while its fields fit.

use super::collection::{
    self, Changed, Draw, Layout, Replied, edited, holding, integer, open_key, push_count,
    push_each, push_optional, wrong_arity,
};
use crate::collections::{Collection, Editor, Entry, Finder, Kind, Value, first_mentions};
use crate::redis::decimal::{Decimal, NotDecimal};
use crate::redis::execution::{Decision, Lookup};
use crate::redis::reply::{Error, OK, push_array, push_bulk, push_integer, push_map};

/// The entry of .NET's cache that the key holds, if it holds one.
#[inline]
pub(super) fn entry<'a>(lookup: &Lookup<'a>) -> Option<Entry<'a>> {
    let string = lookup.present.filter(|it| !it.attributes.is_collection());
    Entry::of(string?.value)
}

/// Calls `run` with the key's hash, in whichever form it is stored.
#[inline]
pub(super) fn with_hash<T>(
    lookup: &Lookup<'_>,
    run: impl FnOnce(Collection<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let Some(entry) = entry(lookup) else {
        return run(open_key(lookup, Kind::Hash)?);
    };
    let fields = entry.fields().map(|(name, it)| (name, Value::Bytes(it)));
    let value = Editor::build(Kind::Hash, fields).unwrap_or_default();
    run(Collection::parse(Kind::Hash, &value).ok_or_else(Error::wrong_type)?)
}

/// Like [`edited`], but an entry that still fits stays one.
fn hash_edited(lookup: &Lookup<'_>, editor: Editor<'_>) -> Changed {
    if entry(lookup).is_none() || !editor.has_edits() {
        return edited(lookup, editor);
    }
    let value = editor.finish();
    let hash = value
        .as_ref()
        .and_then(|it| Collection::parse(Kind::Hash, it));
    let fields = hash.map(|hash| hash.iter().map(|field| (field.name, field.value)));
    match fields.and_then(Entry::of_fields) {
        Some(entry) => Ok(Some(lookup.revised(entry.value()).into_owned())),
        None => holding(lookup, Kind::Hash, value),
    }
}

fn field_of<'a>(entry: Entry<'a>, name: &[u8]) -> Option<&'a [u8]> {
    let mut fields = entry.fields().into_iter();
    fields.find_map(|(own, value)| (own == name).then_some(value))
}

/// The value of the field in argument 2.
#[inline]
fn field<'a>(lookup: &Lookup<'a>) -> Result<Option<&'a [u8]>, Error> {
    let name = lookup.args.get(2);
    Ok(match entry(lookup) {
        Some(entry) => field_of(entry, name),
        None => (open_key(lookup, Kind::Hash)?.find(name)).map(|field| field.value),
    })
}

/// HGET
pub fn hget(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_optional(out, field(lookup)?, lookup.resp);
    Ok(())
}

/// HEXISTS
pub fn hexists(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_integer(out, field(lookup)?.is_some().into());
    Ok(())
}

/// HSTRLEN
pub fn hstrlen(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_count(out, field(lookup)?.map_or(0, <[u8]>::len));
    Ok(())
}

/// HMGET
pub fn hmget(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let (names, resp) = (lookup.args.without(2), lookup.resp);
    // .NET reads its entries this way, and that needs no conversion.
    if let Some(entry) = entry(lookup).filter(|_| names.len() <= 3) {
        push_array(out, names.len());
        (names.from(0)).for_each(|name| push_optional(out, field_of(entry, name), resp));
        return Ok(());
    }
    with_hash(lookup, |hash| {
        push_each(lookup, hash, out, |out, field| {
            push_optional(out, field.map(|field| field.value), resp);
        })
    })
}

/// HLEN
pub fn hlen(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_count(out, with_hash(lookup, |hash| Ok(hash.len()))?);
    Ok(())
}

/// HGETALL
pub fn hgetall(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    with_hash(lookup, |hash| {
        Layout::Flat.reply_as(lookup, (hash, false), out, |out, len| {
            push_map(out, len, lookup.resp)
        })
    })
}

/// HKEYS
pub fn hkeys(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    with_hash(lookup, |hash| Layout::Names.reply(lookup, hash, false, out))
}

/// HVALS
pub fn hvals(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    with_hash(lookup, |hash| {
        Layout::Values.reply(lookup, hash, false, out)
    })
}

/// HRANDFIELD
pub fn hrandfield(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let draw = Draw::parse(lookup.args, Some("WITHVALUES"))?;
    with_hash(lookup, |hash| draw.reply(lookup, hash, out))
}

/// HSCAN
pub fn hscan(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let cursor = collection::cursor(lookup.args)?;
    with_hash(lookup, |hash| collection::scan(lookup, cursor, hash, out))
}

/// HSET
pub fn hset(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (decision, added) = set_fields(lookup)?;
    push_count(out, added);
    Ok(decision)
}

/// HMSET
pub fn hmset(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (decision, _) = set_fields(lookup)?;
    out.extend_from_slice(OK);
    Ok(decision)
}

/// Stores the pairs after the key. Also returns the number of new fields.
fn set_fields(lookup: &Lookup<'_>) -> Result<(Decision<'static>, usize), Error> {
    let args = lookup.args;
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity(args));
    }
    let pairs = (2..args.len()).step_by(2);
    let pairs = pairs.map(|place| (args.get(place), args.get(place + 1)));
    let is_new = lookup.present.is_none();
    if (is_new || entry(lookup).is_some())
        && let Some(entry) = Entry::of_fields(pairs.clone())
    {
        let made = lookup.revised(entry.value()).into_owned();
        return Ok((Some(made), if is_new { 3 } else { 0 }));
    }
    with_hash(lookup, |hash| {
        let (count, name_of) = (pairs.len(), |pair: usize| args.get(2 + 2 * pair));
        // A repeated field has the place of its first mention and the value of its last.
        let mut values = vec![0_u32; count];
        for (pair, first) in first_mentions(count, name_of).enumerate() {
            values[first] = 3 + 2 * pair as u32;
        }
        let (mut editor, finder, mut added) = (Editor::new(hash), Finder::new(hash, count), 0);
        for ((name, _), value) in pairs.zip(values).filter(|&(_, value)| value > 0) {
            let old = finder.find(name);
            editor.put(old, name, Value::Bytes(args.get(value as usize)));
            added += usize::from(old.is_none());
        }
        Ok((hash_edited(lookup, editor)?, added))
    })
}

/// Changes the field in argument 2. `next` makes its value from the current one, or leaves it.
fn update(
    lookup: &Lookup<'_>,
    next: impl FnOnce(Option<&[u8]>) -> Result<Option<Vec<u8>>, Error>,
) -> Changed {
    with_hash(lookup, |hash| {
        let name = lookup.args.get(2);
        let old = hash.find(name);
        let Some(value) = next(old.map(|field| field.value))? else {
            return Ok(None);
        };
        let mut editor = Editor::new(hash);
        editor.put(old, name, Value::Bytes(&value));
        hash_edited(lookup, editor)
    })
}

/// HSETNX
pub fn hsetnx(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    update(lookup, |old| {
        push_integer(out, old.is_none().into());
        Ok(old.is_none().then(|| lookup.args.get(3).to_vec()))
    })
}

/// HINCRBY
pub fn hincrby(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let by = integer(lookup.args.get(3))?;
    update(lookup, |old| {
        let old = old.map_or(Ok(0), integer);
        let old = old.map_err(|_| Error::new("hash value is not an integer"))?;
        let sum = old.checked_add(by);
        let sum = sum.ok_or_else(|| Error::new("increment or decrement would overflow"))?;
        push_integer(out, sum);
        Ok(Some(sum.to_string().into_bytes()))
    })
}

/// HINCRBYFLOAT
pub fn hincrbyfloat(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let by = match Decimal::parse(lookup.args.get(3)) {
        Err(NotDecimal::Infinite) => return Err(Error::new("value is NaN or Infinity")),
        by => by?,
    };
    update(lookup, |old| {
        let sum = match Decimal::parse(old.unwrap_or(b"0")) {
            Err(NotDecimal::Malformed) => return Err(Error::new("hash value is not a float")),
            old => old?.plus(by)?,
        };
        let text = sum.to_string().into_bytes();
        push_bulk(out, &text);
        Ok(Some(text))
    })
}

/// HDEL
pub fn hdel(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    with_hash(lookup, |hash| {
        hash_edited(lookup, collection::remove(lookup.args, hash, out))
    })
}
