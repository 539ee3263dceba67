//! Commands on a range of a sorted set: by rank, by score, or by name among equal scores.

use super::sorted_set;
use crate::collections::{Collection, Editor, Kind, Value, score};
use crate::redis::commands::algebra::{self, Operator};
use crate::redis::commands::collection::{
    Changed, Layout, Replied, Sources, edited, indexes, integer, is, open, push_count,
};
use crate::redis::execution::Lookup;
use crate::redis::execution::procedure::{Keys, Running};
use crate::redis::parser::Args;
use crate::redis::reply::Error;

/// What the bounds of a range refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

impl By {
    /// Reads it from a command name such as ZCOUNT or ZREMRANGEBYLEX.
    fn of(command: &[u8]) -> Self {
        let ends = |end: &str| is(&command[command.len().saturating_sub(end.len())..], end);
        if ends("LEX") || ends("LEXCOUNT") {
            Self::Name
        } else if ends("SCORE") || ends("COUNT") {
            Self::Score
        } else {
            Self::Rank
        }
    }
}

/// A bound of a range by name.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Name<'a> {
    Lowest,
    Exactly(&'a [u8]),
    Highest,
}

/// One end of a range.
#[derive(Clone, Copy, Debug)]
struct Bound<T> {
    at: T,
    is_exclusive: bool,
}

impl Bound<f64> {
    fn of_score(text: &[u8]) -> Result<Self, Error> {
        let number = text.strip_prefix(b"(").unwrap_or(text);
        // Redis reads an empty bound as 0.
        let at = score::parse_rounded(number).or(number.is_empty().then_some(0.0));
        Ok(Self {
            at: at.ok_or_else(|| Error::new("min or max is not a float"))?,
            is_exclusive: number.len() < text.len(),
        })
    }
}

impl<'a> Bound<Name<'a>> {
    fn of_name(text: &'a [u8]) -> Result<Self, Error> {
        let at = match text {
            b"-" => Name::Lowest,
            b"+" => Name::Highest,
            [b'(' | b'[', name @ ..] => Name::Exactly(name),
            _ => return Err(Error::new("min or max not valid string range item")),
        };
        let is_exclusive = text.starts_with(b"(");
        Ok(Self { at, is_exclusive })
    }
}

impl<T: PartialOrd> Bound<T> {
    /// As a minimum: whether it leaves `value` out.
    fn is_above(&self, value: T) -> bool {
        value < self.at || self.is_exclusive && value == self.at
    }

    /// As a maximum: whether it lets `value` in.
    fn admits(&self, value: T) -> bool {
        value < self.at || !self.is_exclusive && value == self.at
    }
}

#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    Rank(i64, i64),
    Score(Bound<f64>, Bound<f64>),
    Name(Bound<Name<'a>>, Bound<Name<'a>>),
}

impl<'a> Bounds<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        Ok(match by {
            By::Rank => Self::Rank(integer(min)?, integer(max)?),
            By::Score => Self::Score(Bound::of_score(min)?, Bound::of_score(max)?),
            By::Name => Self::Name(Bound::of_name(min)?, Bound::of_name(max)?),
        })
    }

    /// The bounds of a command that takes a key, a minimum and a maximum.
    fn of(args: Args<'a>) -> Result<Self, Error> {
        Self::parse(By::of(args.get(0)), args.get(2), args.get(3))
    }

    /// The members within the bounds. Ranks count from the back if `is_reversed`.
    fn select<'s>(self, set: Collection<'s>, is_reversed: bool) -> Collection<'s> {
        let len = set.len();
        set.slice(match self {
            Self::Rank(first, last) if is_reversed => {
                let ranks = indexes(first, last, len);
                len.saturating_sub(ranks.end)..len.saturating_sub(ranks.start)
            }
            Self::Rank(first, last) => indexes(first, last, len),
            Self::Score(min, max) => {
                set.partition_point(|member| min.is_above(member.score()))
                    ..set.partition_point(|member| max.admits(member.score()))
            }
            Self::Name(min, max) => {
                set.partition_point(|member| min.is_above(Name::Exactly(member.name)))
                    ..set.partition_point(|member| max.admits(Name::Exactly(member.name)))
            }
        })
    }
}

/// The request of ZRANGE or of a command like it.
struct Selection<'a> {
    bounds: Bounds<'a>,
    is_reversed: bool,
    /// The offset and count of LIMIT.
    limit: (i64, i64),
    with_scores: bool,
}

impl<'a> Selection<'a> {
    /// `rest` begins with the bounds.
    fn parse(command: &[u8], rest: Args<'a>) -> Result<Self, Error> {
        let stores = is(command, "ZRANGESTORE");
        // Only these two commands choose the direction and the kind of bounds by options.
        let is_general = stores || is(command, "ZRANGE");
        let mut is_reversed = command.get(..4).is_some_and(|start| is(start, "ZREV"));
        let (mut by, mut limit, mut with_scores) = (By::of(command), (0, -1), false);
        let mut index = 2;
        while index < rest.len() {
            match rest.get(index) {
                name if !stores && is(name, "WITHSCORES") => with_scores = true,
                name if is(name, "LIMIT") && index + 2 < rest.len() => {
                    limit = (integer(rest.get(index + 1))?, integer(rest.get(index + 2))?);
                    index += 2;
                }
                name if is_general && !is_reversed && is(name, "REV") => is_reversed = true,
                name if is_general && by == By::Rank && is(name, "BYSCORE") => by = By::Score,
                name if is_general && by == By::Rank && is(name, "BYLEX") => by = By::Name,
                _ => return Err(Error::syntax()),
            }
            index += 1;
        }
        if by == By::Rank && limit.1 != -1 {
            return Err(Error::new(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if by == By::Name && with_scores {
            return Err(Error::new(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let min = usize::from(is_reversed && by != By::Rank);
        Ok(Self {
            bounds: Bounds::parse(by, rest.get(min), rest.get(1 - min))?,
            is_reversed,
            limit: if by == By::Rank { (0, -1) } else { limit },
            with_scores,
        })
    }

    fn select<'s>(&self, set: Collection<'s>) -> Collection<'s> {
        let within = self.bounds.select(set, self.is_reversed);
        // A negative offset leaves nothing, and a negative count everything.
        let or_all = |number| usize::try_from(number).unwrap_or(usize::MAX);
        let left = within.len().saturating_sub(or_all(self.limit.0));
        (within.take(left, !self.is_reversed)).take(or_all(self.limit.1), self.is_reversed)
    }
}

/// ZRANGE, ZREVRANGE, and their forms BYSCORE and BYLEX
pub fn range(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let selection = Selection::parse(lookup.args.get(0), lookup.args.without(2))?;
    let members = selection.select(sorted_set(lookup)?);
    let layout = Layout::of(selection.with_scores, lookup.resp);
    layout.reply(lookup, members, selection.is_reversed, out)
}

/// ZRANGESTORE
pub fn store(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        Selection::parse(keys.args().get(0), keys.args().without(3))?;
        let select = |args: Args<'_>, sources: &Sources<'_>, _: &[usize]| {
            let selection = Selection::parse(args.get(0), args.without(3))?;
            let members = selection.select(open(sources[0], Kind::SortedSet)?).iter();
            let members = members.map(|member| (member.name, Value::Bytes(member.value)));
            Ok(Editor::build(Kind::SortedSet, members))
        };
        algebra::store(&mut keys, Kind::SortedSet, Operator::Union, vec![2], select).await
    })
}

/// ZCOUNT and ZLEXCOUNT
pub fn count(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let bounds = Bounds::of(lookup.args)?;
    push_count(out, bounds.select(sorted_set(lookup)?, false).len());
    Ok(())
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX
pub fn remove(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (bounds, set) = (Bounds::of(lookup.args)?, sorted_set(lookup)?);
    let (mut editor, members) = (Editor::new(set), bounds.select(set, false));
    editor.remove_all(members);
    push_count(out, members.len());
    edited(lookup, editor)
}
