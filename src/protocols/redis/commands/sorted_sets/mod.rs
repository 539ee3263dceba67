//! Commands on the members of a sorted set. Those on [`ranges`] and those that [`combine`] several
//! keys have their own files.

pub mod combine;
pub mod ranges;

use super::collection::{
    self, Changed, Draw, Layout, Replied, edited, is, open_key, pop_count, pop_first, push_count,
    push_each, push_score, wrong_arity,
};
use crate::collections::{Collection, Editor, Element, Finder, Kind, Value, first_mentions, score};
use crate::commands::Event;
use crate::redis::execution::Lookup;
use crate::redis::execution::procedure::{Keys, Running};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, Resp, push_array, push_no_array, push_null};

fn sorted_set<'a>(lookup: &Lookup<'a>) -> Result<Collection<'a>, Error> {
    open_key(lookup, Kind::SortedSet)
}

fn push_optional_score(out: &mut Vec<u8>, score: Option<f64>, resp: Resp) {
    match score {
        Some(score) => push_score(out, score, resp),
        None => push_null(out, resp),
    }
}

/// The options of ZADD.
#[derive(Clone, Copy, Debug, Default)]
struct AddOptions {
    /// NX
    only_adds: bool,
    /// XX
    only_updates: bool,
    /// GT
    only_raises: bool,
    /// LT
    only_lowers: bool,
    /// CH
    counts_updates: bool,
    /// INCR
    increments: bool,
}

impl AddOptions {
    /// Returns the options, and the scores and members after them.
    fn parse(args: Args<'_>) -> Result<(Self, Args<'_>), Error> {
        let (mut options, mut pairs) = (Self::default(), args.without(2));
        loop {
            *match pairs.get(0) {
                name if is(name, "NX") => &mut options.only_adds,
                name if is(name, "XX") => &mut options.only_updates,
                name if is(name, "GT") => &mut options.only_raises,
                name if is(name, "LT") => &mut options.only_lowers,
                name if is(name, "CH") => &mut options.counts_updates,
                name if is(name, "INCR") => &mut options.increments,
                _ => break,
            } = true;
            pairs = pairs.without(1);
        }
        let limits = [options.only_adds, options.only_raises, options.only_lowers];
        let conflict = if pairs.len() == 0 || !pairs.len().is_multiple_of(2) {
            "syntax error"
        } else if options.only_adds && options.only_updates {
            "XX and NX options at the same time are not compatible"
        } else if limits.into_iter().filter(|&is_set| is_set).count() > 1 {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if options.increments && pairs.len() > 2 {
            "INCR option supports a single increment-element pair"
        } else {
            return Ok((options, pairs));
        };
        Err(Error::new(conflict))
    }

    /// A member's next score, or `None` if the options leave it alone.
    fn next(self, old: Option<f64>, given: f64) -> Result<Option<f64>, Error> {
        let Some(old) = old else {
            return Ok((!self.only_updates).then_some(given));
        };
        if self.only_adds {
            return Ok(None);
        }
        let new = if self.increments { old + given } else { given };
        if new.is_nan() {
            return Err(Error::new("resulting score is not a number (NaN)"));
        }
        let is_refused = self.only_raises && new <= old || self.only_lowers && new >= old;
        Ok((!is_refused).then_some(new))
    }
}

/// ZADD
pub fn zadd(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (options, pairs) = AddOptions::parse(lookup.args)?;
    let event = if options.increments {
        Event::Zincr
    } else {
        Event::Zadd
    };
    Ok(add(lookup, options, pairs, out)?.map(|made| made.announcing(event)))
}

/// ZINCRBY
pub fn zincrby(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let options = AddOptions {
        increments: true,
        ..AddOptions::default()
    };
    add(lookup, options, lookup.args.without(2), out)
}

/// A pair of ZADD.
struct Added {
    /// As given. In the first pair of a member that `has_changed`, its score so far.
    score: f64,
    number: u32,
    has_changed: bool,
}

fn add(lookup: &Lookup<'_>, options: AddOptions, pairs: Args<'_>, out: &mut Vec<u8>) -> Changed {
    let (len, name_of) = (pairs.len() / 2, |number: usize| pairs.get(2 * number + 1));
    let mut added = Vec::with_capacity(len);
    for number in 0..len {
        let score = score::parse(pairs.get(2 * number));
        added.push(Added {
            score: score.ok_or_else(|| Error::new("value is not a valid float"))?,
            number: number as u32,
            has_changed: false,
        });
    }
    let set = sorted_set(lookup)?;
    let (mut editor, finder) = (Editor::new(set), Finder::new(set, len));
    let (mut count, mut last) = (0, None);
    for (number, first) in first_mentions(len, name_of).enumerate() {
        let (given, member) = (added[number].score, &mut added[first]);
        let changed = member.has_changed.then_some(member.score);
        let stored = finder.find(name_of(number)).filter(|_| changed.is_none());
        let old = changed.or(stored.map(|stored| stored.score()));
        last = options.next(old, given)?;
        let Some(new) = last.filter(|_| last != old) else {
            continue;
        };
        count += usize::from(old.is_none() || options.counts_updates);
        if let Some(stored) = stored {
            editor.remove(stored);
        }
        (member.score, member.has_changed) = (new, true);
    }
    match options.increments {
        true => push_optional_score(out, last, lookup.resp),
        false => push_count(out, count),
    }
    let member = |it: &Added| (it.score, name_of(it.number as usize));
    added.retain(|it| it.has_changed);
    added.sort_unstable_by(|one, other| score::order(member(one), member(other)));
    insert_sorted(&mut editor, set, added.into_iter().map(|it| member(&it)));
    edited(lookup, editor)
}

/// Inserts members that are in order themselves, each at its place in `set`.
fn insert_sorted<'a>(
    editor: &mut Editor<'a>,
    set: Collection<'a>,
    new: impl Iterator<Item = (f64, &'a [u8])>,
) {
    let mut new = new.peekable();
    let is_before = |old: &Element<'_>, new| score::order((old.score(), old.name), new).is_lt();
    // One binary search suits the usual single member, and one pass over the rest any number.
    let skipped = new
        .peek()
        .map_or(0, |&first| set.partition_point(|old| is_before(old, first)));
    let mut rest = set.split_at(skipped).1.iter().peekable();
    for (score, name) in new {
        while rest.next_if(|old| is_before(old, (score, name))).is_some() {}
        let at = rest.peek().map_or(set.end(), |next| next.at);
        editor.insert(at, name, Value::score(score));
    }
}

/// ZREM
pub fn zrem(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let set = sorted_set(lookup)?;
    edited(lookup, collection::remove(lookup.args, set, out))
}

/// ZPOPMIN and ZPOPMAX
pub fn pop(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (count, set) = (pop_count(lookup.args)?, sorted_set(lookup)?);
    let from_back = is(lookup.args.get(0), "ZPOPMAX");
    let popped = set.take(count.unwrap_or(1), from_back);
    let layout = count.map_or(Layout::Flat, |_| Layout::of(true, lookup.resp));
    layout.reply(lookup, popped, from_back, out)?;
    let mut editor = Editor::new(set);
    editor.remove_all(popped);
    edited(lookup, editor)
}

/// ZMPOP
pub fn zmpop(keys: Keys<'_>) -> Running<'_> {
    Box::pin(pop_first(keys, Kind::SortedSet, ["MIN", "MAX"]))
}

/// ZCARD
pub fn zcard(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_count(out, sorted_set(lookup)?.len());
    Ok(())
}

/// ZSCORE
pub fn zscore(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let member = sorted_set(lookup)?.find(lookup.args.get(2));
    push_optional_score(out, member.map(|member| member.score()), lookup.resp);
    Ok(())
}

/// ZMSCORE
pub fn zmscore(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    push_each(lookup, sorted_set(lookup)?, out, |out, member| {
        push_optional_score(out, member.map(|member| member.score()), lookup.resp);
    })
}

/// ZRANK and ZREVRANK
pub fn rank(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let (args, resp) = (lookup.args, lookup.resp);
    let with_score = match args.len() {
        3 => false,
        4 if is(args.get(3), "WITHSCORE") => true,
        4 => return Err(Error::syntax()),
        _ => return Err(wrong_arity(args)),
    };
    let set = sorted_set(lookup)?;
    let rank = |member: Element<'_>| match is(args.get(0), "ZRANK") {
        true => member.at.index,
        false => set.len() - 1 - member.at.index,
    };
    match (set.find(args.get(2)), with_score) {
        (None, false) => push_null(out, resp),
        (None, true) => push_no_array(out, resp),
        (Some(member), false) => push_count(out, rank(member)),
        (Some(member), true) => {
            push_array(out, 2);
            push_count(out, rank(member));
            push_score(out, member.score(), resp);
        }
    }
    Ok(())
}

/// ZRANDMEMBER
pub fn zrandmember(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    Draw::parse(lookup.args, Some("WITHSCORES"))?.reply(lookup, sorted_set(lookup)?, out)
}

/// ZSCAN
pub fn zscan(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let cursor = collection::cursor(lookup.args)?;
    collection::scan(lookup, cursor, sorted_set(lookup)?, out)
}
