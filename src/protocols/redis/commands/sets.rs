//! Commands on sets.

use std::ops::Range;

use super::algebra::{self, Operator, with_operands};
use super::collection::check_type;
use super::collection::{
    self, Changed, Draw, Layout, Replied, Sources, at_least, count_reply, edited, is, open,
    open_key, pop_count, push_count, push_each, push_set, sample,
};
use crate::collections::{Collection, Editor, Finder, Kind, Value, first_mentions};
use crate::redis::execution::Lookup;
use crate::redis::execution::procedure::{Keys, Running, undo};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, push_bulk, push_integer, push_null};
use crate::redis::table;

fn set<'a>(lookup: &Lookup<'a>) -> Result<Collection<'a>, Error> {
    open_key(lookup, Kind::Set)
}

/// SADD
pub fn sadd(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (set, members) = (set(lookup)?, lookup.args.without(2));
    let (mut editor, mut added) = (Editor::new(set), 0);
    let finder = Finder::new(set, members.len());
    for (index, first) in first_mentions(members.len(), |it| members.get(it)).enumerate() {
        if first == index && finder.find(members.get(index)).is_none() {
            editor.push(members.get(index), Value::None);
            added += 1;
        }
    }
    push_count(out, added);
    edited(lookup, editor)
}

/// SREM
pub fn srem(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    edited(lookup, collection::remove(lookup.args, set(lookup)?, out))
}

/// SPOP
pub fn spop(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (count, set) = (pop_count(lookup.args)?, set(lookup)?);
    Layout::Names.check_run(set, count.unwrap_or(1))?;
    match count {
        Some(count) => push_set(out, count.min(set.len()), lookup.resp),
        None if set.is_empty() => push_null(out, lookup.resp),
        None => {}
    }
    let mut editor = Editor::new(set);
    sample(set, count.unwrap_or(1), lookup.seed, |member| {
        push_bulk(out, member.name);
        editor.remove(member);
    });
    edited(lookup, editor)
}

/// SCARD
pub fn scard(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_count(out, set(lookup)?.len());
    Ok(())
}

/// SISMEMBER
pub fn sismember(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_integer(out, set(lookup)?.find(lookup.args.get(2)).is_some().into());
    Ok(())
}

/// SMISMEMBER
pub fn smismember(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_each(lookup, set(lookup)?, out, |out, member| {
        push_integer(out, member.is_some().into());
    })
}

/// SMEMBERS
pub fn smembers(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    Layout::Names.reply_as(lookup, (set(lookup)?, false), out, |out, len| {
        push_set(out, len, lookup.resp)
    })
}

/// SRANDMEMBER
pub fn srandmember(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    Draw::parse(lookup.args, None)?.reply(lookup, set(lookup)?, out)
}

/// SSCAN
pub fn sscan(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let cursor = collection::cursor(lookup.args)?;
    collection::scan(lookup, cursor, set(lookup)?, out)
}

/// SMOVE
pub fn smove(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let (args, items) = (keys.args(), keys.look_at(1..3).await?);
        if items[0].is_none() {
            return Ok(count_reply(0));
        }
        items
            .iter()
            .try_for_each(|item| check_type(item.as_ref(), Kind::Set))?;
        let on = |name: &'static str, key| [name.as_bytes(), args.get(key), args.get(3)];
        if args.get(1) == args.get(2) {
            return keys.run(table::find, on("SISMEMBER", 1)).await;
        }
        let taken = keys.run(table::find, on("SREM", 1)).await?;
        if taken == count_reply(0) {
            return Ok(taken);
        }
        match keys.run(table::find, on("SADD", 2)).await {
            Ok(_) => Ok(taken),
            Err(error) => Err(undo(error, keys.run(table::find, on("SADD", 1))).await),
        }
    })
}

fn sets<'a>(sources: &Sources<'a>) -> Result<Vec<Collection<'a>>, Error> {
    sources.iter().map(|&it| open(it, Kind::Set)).collect()
}

/// Reads the sets in `sources`, and calls `run` with the members of the command's result.
async fn combined<T>(
    keys: &mut Keys<'_>,
    sources: Range<usize>,
    run: impl FnOnce(Vec<&[u8]>) -> T,
) -> Result<T, Error> {
    let operator = Operator::of(keys.args().get(0));
    let operands = operator.operands(keys.args(), sources);
    with_operands(keys, operator, operands, |it, _| {
        Ok(run(operator.members(&sets(it)?)))
    })
    .await
}

/// SUNION, SINTER and SDIFF
pub fn combine(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let (sources, resp) = (1..keys.args().len(), keys.resp);
        let reply = |members: Vec<&[u8]>| {
            let mut out = Vec::new();
            push_set(&mut out, members.len(), resp);
            members.iter().for_each(|name| push_bulk(&mut out, name));
            out
        };
        combined(&mut keys, sources, reply).await
    })
}

/// SUNIONSTORE, SINTERSTORE and SDIFFSTORE
pub fn store(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let (args, operator) = (keys.args(), Operator::of(keys.args().get(0)));
        let operands = operator.operands(args, 2..args.len());
        let encode = move |_: Args<'_>, sources: &Sources<'_>, _: &[usize]| {
            let members = operator.members(&sets(sources)?).into_iter();
            Ok(Editor::build(
                Kind::Set,
                members.map(|it| (it, Value::None)),
            ))
        };
        algebra::store(&mut keys, Kind::Set, operator, operands, encode).await
    })
}

/// SINTERCARD
pub fn sintercard(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let count = at_least(1, args.get(1), "numkeys should be greater than 0")?;
        if count > args.len() - 2 {
            return Err(Error::new(
                "Number of keys can't be greater than number of args",
            ));
        }
        let limit = cardinality_limit(args.from(2 + count))?;
        let count = combined(&mut keys, 2..2 + count, |members| members.len()).await?;
        Ok(count_reply(count.min(limit)))
    })
}

/// Parses the options of SINTERCARD and ZINTERCARD.
pub fn cardinality_limit<'a>(mut options: impl Iterator<Item = &'a [u8]>) -> Result<usize, Error> {
    let mut limit = 0;
    while let Some(option) = options.next() {
        let number = options.next().filter(|_| is(option, "LIMIT"));
        limit = at_least(
            0,
            number.ok_or_else(Error::syntax)?,
            "LIMIT can't be negative",
        )?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}
