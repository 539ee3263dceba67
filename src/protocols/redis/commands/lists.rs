//! Commands on lists.

use super::collection::{
    Changed, Layout, Replied, at_least, edited, either, indexes, integer, is, open_key, pop_count,
    pop_first, push_count, push_optional, signed_count, wrong_arity,
};
use super::collection::{check_reply_size, check_type};
use crate::collections::{Collection, Editor, Element, Kind, Value};
use crate::commands::Event;
use crate::commands::change::Made;
use crate::redis::execution::procedure::{Keys, Running, undo};
use crate::redis::execution::{Decision, Lookup};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, OK, push_array, push_integer, push_no_array, push_null};
use crate::redis::table;

/// The names of the front and the back.
const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

fn list<'a>(lookup: &Lookup<'a>) -> Result<Collection<'a>, Error> {
    open_key(lookup, Kind::List)
}

/// Whether the command works on the back of the list, as RPUSH and RPOP do.
fn is_at_back(args: Args<'_>) -> bool {
    matches!(args.get(0), [b'R' | b'r', ..])
}

/// The element at the index in argument 2. A negative one counts from the end.
fn at_index<'a>(args: Args<'_>, list: Collection<'a>) -> Result<Option<Element<'a>>, Error> {
    let index = integer(args.get(2))?;
    Ok(list.slice(indexes(index, index, list.len())).iter().next())
}

/// The list, and the range of it in arguments 2 and 3.
fn in_range<'a>(lookup: &Lookup<'a>) -> Result<(Collection<'a>, Collection<'a>), Error> {
    let (first, last) = (integer(lookup.args.get(2))?, integer(lookup.args.get(3))?);
    let list = list(lookup)?;
    Ok((list, list.slice(indexes(first, last, list.len()))))
}

/// LPUSH and RPUSH
pub fn push(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (args, list) = (lookup.args, list(lookup)?);
    let mut editor = Editor::new(list);
    for index in 2..args.len() {
        match is_at_back(args) {
            true => editor.push(args.get(index), Value::None),
            false => editor.insert(list.start(), args.get(args.len() + 1 - index), Value::None),
        }
    }
    push_count(out, list.len() + args.len() - 2);
    edited(lookup, editor)
}

/// LPUSHX and RPUSHX
pub fn push_if_present(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    if lookup.present.is_some() {
        return push(lookup, out);
    }
    push_count(out, 0);
    Ok(None)
}

/// LPOP and RPOP
pub fn pop(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (args, resp) = (lookup.args, lookup.resp);
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let (count, list) = (pop_count(args)?, list(lookup)?);
    let popped = list.take(count.unwrap_or(1), is_at_back(args));
    match count {
        None => push_optional(out, popped.get(0).map(|element| element.name), resp),
        Some(_) if list.is_empty() => push_no_array(out, resp),
        Some(_) => Layout::Names.reply(lookup, popped, is_at_back(args), out)?,
    }
    let mut editor = Editor::new(list);
    editor.remove_all(popped);
    edited(lookup, editor)
}

/// LLEN
pub fn llen(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_count(out, list(lookup)?.len());
    Ok(())
}

/// LINDEX
pub fn lindex(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let element = match list(lookup)? {
        list if list.is_empty() => None,
        list => at_index(lookup.args, list)?,
    };
    push_optional(out, element.map(|element| element.name), lookup.resp);
    Ok(())
}

/// LRANGE
pub fn lrange(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    Layout::Names.reply(lookup, in_range(lookup)?.1, false, out)
}

/// LSET
pub fn lset(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let list = list(lookup)?;
    if list.is_empty() {
        return Err(Error::new("no such key"));
    }
    let old = at_index(lookup.args, list)?.ok_or_else(|| Error::new("index out of range"))?;
    let mut editor = Editor::new(list);
    editor.put(Some(old), lookup.args.get(3), Value::None);
    out.extend_from_slice(OK);
    edited(lookup, editor)
}

/// LTRIM
pub fn ltrim(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (list, kept) = in_range(lookup)?;
    let mut editor = Editor::new(list);
    editor.remove_all(list.split_at(kept.start().index).0);
    editor.remove_all(list.split_at(kept.end().index).1);
    out.extend_from_slice(OK);
    edited(lookup, editor)
}

/// LINSERT
pub fn linsert(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let args = lookup.args;
    let (is_after, list) = (either(args.get(2), ["BEFORE", "AFTER"])?, list(lookup)?);
    let Some(pivot) = list.find(args.get(3)) else {
        push_integer(out, if list.is_empty() { 0 } else { -1 });
        return Ok(None);
    };
    let mut editor = Editor::new(list);
    let at = if is_after { pivot.end() } else { pivot.at };
    editor.insert(at, args.get(4), Value::None);
    push_count(out, list.len() + 1);
    edited(lookup, editor)
}

/// LREM
pub fn lrem(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (count, list) = (signed_count(lookup.args.get(2))?, list(lookup)?);
    let (mut editor, mut removed) = (Editor::new(list), 0);
    let name = lookup.args.get(3);
    for element in list.iter_from(count < 0).filter(|one| one.name == name) {
        editor.remove(element);
        removed += 1;
        if removed == count.abs() {
            break;
        }
    }
    push_integer(out, removed);
    edited(lookup, editor)
}

/// LPOS
pub fn lpos(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let (mut rank, mut count, mut compared) = (1, None, 0);
    let mut options = lookup.args.from(3);
    while let Some(option) = options.next() {
        match options.next() {
            Some(number) if is(option, "RANK") => rank = signed_count(number)?,
            Some(number) if is(option, "COUNT") => {
                count = Some(at_least(0, number, "COUNT can't be negative")?);
            }
            Some(number) if is(option, "MAXLEN") => {
                compared = at_least(0, number, "MAXLEN can't be negative")?;
            }
            _ => return Err(Error::syntax()),
        }
        if rank == 0 {
            return Err(Error::new(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
            ));
        }
    }
    let or_all = |limit| if limit == 0 { usize::MAX } else { limit };
    let elements = list(lookup)?.iter_from(rank < 0).take(or_all(compared));
    let matches = elements.filter(|element| element.name == lookup.args.get(2));
    let mut found = (matches.skip(rank.unsigned_abs() as usize - 1)).map(|one| one.at.index);
    match count {
        None => match found.next() {
            Some(index) => push_count(out, index),
            None => push_null(out, lookup.resp),
        },
        Some(count) => {
            let found = Vec::from_iter(found.take(or_all(count)).map(|it| it as u32));
            check_reply_size(found.len() * b":1000000\r\n".len())?;
            push_array(out, found.len());
            found
                .into_iter()
                .for_each(|index| push_integer(out, index.into()));
        }
    }
    Ok(())
}

/// LMPOP
pub fn lmpop(keys: Keys<'_>) -> Running<'_> {
    Box::pin(pop_first(keys, Kind::List, ENDS))
}

/// LMOVE and RPOPLPUSH
pub fn lmove(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let (from_back, to_back) = match args.len() {
            3 => (true, false),
            _ => (either(args.get(3), ENDS)?, either(args.get(4), ENDS)?),
        };
        let moved = match args.get(1) == args.get(2) {
            true => {
                let rotate = move |lookup: &Lookup<'_>| take(lookup, from_back, Some(to_back));
                keys.change(1, rotate).await?
            }
            false => move_one(&mut keys, from_back, to_back).await?,
        };
        let mut reply = Vec::new();
        push_optional(&mut reply, moved.as_deref(), keys.resp);
        Ok(reply)
    })
}

/// Moves an element from the first key to the second, and returns it.
async fn move_one(
    keys: &mut Keys<'_>,
    from_back: bool,
    to_back: bool,
) -> Result<Option<Vec<u8>>, Error> {
    let (args, items) = (keys.args(), keys.look_at(1..3).await?);
    if items[0].is_none() {
        return Ok(None);
    }
    check_type(items[1].as_ref(), Kind::List)?;
    let pop: &[u8] = if from_back { b"RPOP" } else { b"LPOP" };
    let popped = keys.run(table::find, [pop, args.get(1)]).await?;
    // A bulk string is a line with its length, and then its bytes; a null is only one line.
    let Some(element) = popped
        .splitn(2, |&byte| byte == b'\n')
        .nth(1)
        .and_then(|it| it.strip_suffix(b"\r\n"))
    else {
        return Ok(None);
    };
    let push = |key, at_back| {
        [
            if at_back { b"RPUSH" } else { b"LPUSH" },
            args.get(key),
            element,
        ]
    };
    if let Err(error) = keys.run(table::find, push(2, to_back)).await {
        return Err(undo(error, keys.run(table::find, push(1, from_back))).await);
    }
    Ok(Some(element.to_vec()))
}

/// Pops an element and returns it. With `to_back` it is pushed again, at the end that this names.
fn take(
    lookup: &Lookup<'_>,
    from_back: bool,
    to_back: Option<bool>,
) -> Result<(Decision<'static>, Option<Vec<u8>>), Error> {
    let list = list(lookup)?;
    let Some(element) = list.iter_from(from_back).next() else {
        return Ok((None, None));
    };
    let mut editor = Editor::new(list);
    editor.remove(element);
    if let Some(to_back) = to_back {
        let at = if to_back { list.end() } else { list.start() };
        editor.insert(at, element.name, Value::None);
    }
    let pushed = to_back.map(|to_back| if to_back { Event::Rpush } else { Event::Lpush });
    let popped = if from_back { Event::Rpop } else { Event::Lpop };
    let announce = |made| {
        pushed
            .into_iter()
            .chain([popped])
            .fold(made, Made::announcing)
    };
    Ok((
        edited(lookup, editor)?.map(announce),
        Some(element.name.to_vec()),
    ))
}
