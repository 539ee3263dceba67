//! Unions, intersections and differences, of sets and of sorted sets.
//!
//! An intersection has only members of its smallest set, and a difference only those of its first. So a far
//! larger set stays where it is, and its owner looks these *candidates* up.

use std::ops::Range;

use super::collection::{Sources, count_reply, distinct, holding, open};
use crate::collections::{Collection, Finder, Kind, NameTable, patch::Head};
use crate::commands::Event;
use crate::commands::change::{Made, Present};
use crate::redis::execution::Lookup;
use crate::redis::execution::procedure::{Extent, Item, Keys};
use crate::redis::parser::Args;
use crate::redis::reply::Error;
use crate::telemetry::refusals::Refusal;

/// Looking up a member costs about as much as copying and comparing so many.
const MEMBERS_PER_LOOKUP: usize = 16;

/// The most bytes of candidates that a command sends, to all its sets together. Beyond that it copies the sets.
const CANDIDATES_BYTES_MAX: usize = 256 << 10;

/// More than the least work limit holds of names of three bytes.
const MEMBERS_MAX: usize = 5_000_000;

/// How several sets or sorted sets become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Union,
    Intersection,
    Difference,
}

impl Operator {
    /// Reads it from a command name such as SUNION or ZDIFFSTORE.
    pub fn of(command: &[u8]) -> Self {
        match command.get(1) {
            Some(b'U' | b'u') => Self::Union,
            Some(b'I' | b'i') => Self::Intersection,
            _ => Self::Difference,
        }
    }

    /// The arguments among `sources` that matter to the members of the result.
    pub fn operands(self, args: Args<'_>, sources: Range<usize>) -> Vec<usize> {
        match self {
            // A set that is taken from itself leaves nothing.
            Self::Difference => {
                let others = distinct(args, sources.start + 1..sources.end);
                [sources.start].into_iter().chain(others).collect()
            }
            _ => distinct(args, sources),
        }
    }

    /// The members of the result, in the order in which they first occur.
    pub fn members<'a>(self, sets: &[Collection<'a>]) -> Vec<&'a [u8]> {
        let names = |set: &Collection<'a>| set.iter().map(|member| member.name);
        let union = |sets: &[Collection<'a>]| {
            let most = sets.iter().map(Collection::len).sum();
            let (mut members, mut table) =
                (Vec::with_capacity(most), NameTable::with_capacity(most));
            for name in sets.iter().flat_map(names) {
                if table.get_or_insert(name, members.len(), |it| members[it]) == members.len() {
                    members.push(name);
                }
            }
            (members, table)
        };
        let Some((first, others)) = sets.split_first().filter(|_| self != Self::Union) else {
            return union(sets).0;
        };
        let mut members = Vec::from_iter(names(first));
        // Searching a set costs the members that are left, too. In an intersection those are at most
        // as many as the set before had. In a difference all may stay, so small sets are taken as one.
        let is_small =
            |other: &Collection<'a>| self == Self::Difference && other.len() < first.len();
        let (small, large): (Vec<_>, Vec<_>) = others.iter().copied().partition(is_small);
        let (excluded, table) = union(&small);
        members.retain(|name| table.get(name, |it| excluded[it]).is_none());
        for other in large {
            let finder = Finder::new(other, members.len());
            members.retain(|name| finder.find(name).is_some() == (self == Self::Intersection));
        }
        members
    }
}

/// Opens a sorted set or a set.
pub fn open_either(present: Option<Present<'_>>) -> Result<Collection<'_>, Error> {
    open(present, Kind::SortedSet).or_else(|_| open(present, Kind::Set))
}

/// The number of members, also for a stub.
fn len_of(item: Option<&Item>) -> usize {
    let present = item.map(Item::present);
    match present.filter(Present::is_stub) {
        Some(stub) => Head::of(stub.value).map_or(0, |head| head.len),
        None => open_either(present).map_or(0, |set| set.len()),
    }
}

/// Keeps a work limit that was raised for strings from letting one command hold its core for many seconds.
fn check_members(items: &[Option<Item>]) -> Result<(), Error> {
    let members = items.iter().map(|it| len_of(it.as_ref())).sum::<usize>();
    match members > MEMBERS_MAX {
        true => Err(Error::new(format!(
            "the keys hold more than {MEMBERS_MAX} members in all; nothing was changed"
        ))
        .refused(Refusal::WorkLimit)),
        false => Ok(()),
    }
}

/// Reads as much of the keys in the arguments `sources` as the result depends on.
async fn read_operands(
    keys: &mut Keys<'_>,
    operator: Operator,
    sources: &[usize],
) -> Result<Vec<Option<Item>>, Error> {
    if operator == Operator::Union {
        return keys.read(sources.iter().copied()).await;
    }
    let mut items = keys.read_to(Extent::Stub, sources.iter().copied()).await?;
    let len = |&at: &usize| len_of(items[at].as_ref());
    let leading = match operator {
        Operator::Intersection => (0..items.len()).min_by_key(len).unwrap_or(0),
        _ => 0,
    };
    let is_stub = |&at: &usize| items[at].as_ref().is_some_and(|it| it.present().is_stub());
    let copied_len_max = len(&leading) * MEMBERS_PER_LOOKUP;
    let (copied, searched): (Vec<_>, Vec<_>) = (0..items.len())
        .filter(is_stub)
        .partition(|at| len(at) <= copied_len_max);
    read_again(keys, Extent::WholeAgain, sources, &copied, &mut items).await?;
    if searched.is_empty() {
        return Ok(items);
    }
    let leading = items[leading].clone();
    let candidates = open_either(leading.as_ref().map(Item::present))?;
    let names = Vec::from_iter(candidates.iter().map(|member| member.name));
    let bytes = (candidates.bytes() + names.len() * size_of::<u32>()) * searched.len();
    let extent = match bytes <= CANDIDATES_BYTES_MAX.min(keys.moment.value_bytes_max as usize) {
        true => Extent::Members(&names),
        false => Extent::WholeAgain,
    };
    read_again(keys, extent, sources, &searched, &mut items).await?;
    Ok(items)
}

/// Replaces the items at some places.
async fn read_again(
    keys: &mut Keys<'_>,
    extent: Extent<'_>,
    sources: &[usize],
    places: &[usize],
    items: &mut [Option<Item>],
) -> Result<(), Error> {
    if !places.is_empty() {
        let arguments = places.iter().map(|&at| sources[at]);
        for (&at, item) in places.iter().zip(keys.read_to(extent, arguments).await?) {
            items[at] = item;
        }
    }
    Ok(())
}

/// Reads the keys in the arguments `sources`, perhaps without members that do not matter to `operator`. Calls
/// `run` with them, and with how many members each lacks.
pub async fn with_operands<T>(
    keys: &mut Keys<'_>,
    operator: Operator,
    sources: Vec<usize>,
    run: impl FnOnce(&Sources<'_>, &[usize]) -> Result<T, Error>,
) -> Result<T, Error> {
    let items = read_operands(keys, operator, &sources).await?;
    check_members(&items)?;
    let parts = items.iter().map(|item| match item {
        Some(item) => (Some(item.present()), item.omitted),
        None => (None, 0),
    });
    let (sources, omitted): (Vec<_>, Vec<_>) = parts.unzip();
    run(&sources, &omitted)
}

/// Replaces whatever the first key holds by what `combine` makes of the keys in the arguments
/// `sources`. Returns the reply: the result's number of elements.
pub async fn store<F>(
    keys: &mut Keys<'_>,
    kind: Kind,
    operator: Operator,
    sources: Vec<usize>,
    combine: F,
) -> Result<Vec<u8>, Error>
where
    F: Fn(Args<'_>, &Sources<'_>, &[usize]) -> Result<Option<Vec<u8>>, Error>
        + Send
        + Sync
        + 'static,
{
    let replace = move |lookup: &Lookup<'_>, value: Option<Vec<u8>>| {
        let result = value.as_ref().and_then(|it| Collection::parse(kind, it));
        let reply = count_reply(result.map_or(0, |result| result.len()));
        if value.is_none() {
            let delete = |_| Made::default().announcing(Event::Del);
            return Ok((lookup.present.map(delete), reply));
        }
        let present = None;
        Ok((holding(&Lookup { present, ..*lookup }, kind, value)?, reply))
    };
    let args = keys.args();
    let is_destination = Vec::from_iter(sources.iter().map(|&it| args.get(it) == args.get(1)));
    if !is_destination.contains(&true) {
        let run = |sources: &Sources<'_>, omitted: &[usize]| combine(args, sources, omitted);
        let value = with_operands(keys, operator, sources, run).await?;
        return keys.change(1, move |it| replace(it, value.clone())).await;
    }
    // The destination counts as it is when it is written, or a write in between would be lost.
    let items = keys.read(sources).await?;
    check_members(&items)?;
    let recombine = move |lookup: &Lookup<'_>| {
        let sources = items.iter().zip(&is_destination).map(|it| match it {
            (_, true) => lookup.present,
            (item, false) => item.as_ref().map(Item::present),
        });
        let (sources, omitted) = (Vec::from_iter(sources), vec![0; items.len()]);
        replace(lookup, combine(lookup.args, &sources, &omitted)?)
    };
    keys.change(1, recombine).await
}
