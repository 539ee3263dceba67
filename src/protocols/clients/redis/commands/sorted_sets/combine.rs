//! Unions, intersections and differences of sorted sets. A plain set counts with scores of 1.

use std::collections::HashMap;
use std::ops::Range;

use crate::clients::collections::{Collection, Editor, Kind, Value, score};
use crate::clients::redis::commands::collection::{self, Layout, count_reply, integer, is, open};
use crate::clients::redis::commands::sets::{Operator, cardinality_limit};
use crate::clients::redis::execution::across::{Item, Keys, Running};
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::{Error, push_array};

/// The arguments that name the sources, given the one that counts them.
fn source_arguments(args: Args<'_>, counter: usize) -> Result<Range<usize>, Error> {
    let count = integer(args.get(counter))?;
    if count < 1 {
        let name = args.get(0).to_ascii_lowercase();
        let name = name.escape_ascii();
        return Err(Error::new(format!(
            "at least 1 input key is needed for '{name}' command"
        )));
    }
    match counter + 1 + count as usize {
        end if end <= args.len() => Ok(counter + 1..end),
        _ => Err(Error::syntax()),
    }
}

fn sources(items: &[Option<Item>]) -> Result<Vec<Collection<'_>>, Error> {
    let presents = items.iter().map(|item| item.as_ref().map(Item::present));
    let either = |present| open(present, Kind::SortedSet).or_else(|_| open(present, Kind::Set));
    presents.map(either).collect()
}

/// How the scores of one member become one.
#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

/// The sum of opposite infinities, and infinity times zero, count as 0.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Options {
    operator: Operator,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Options {
    fn parse(args: Args<'_>, sources: &Range<usize>, stores: bool) -> Result<Self, Error> {
        let mut options = Self {
            operator: Operator::of(args.get(0)),
            weights: vec![1.0; sources.len()],
            aggregate: Aggregate::Sum,
            with_scores: false,
        };
        let is_weighted = options.operator != Operator::Difference;
        let mut rest = args.without(sources.end);
        while rest.len() > 0 {
            let option = rest.get(0);
            rest = rest.without(1);
            if is_weighted && is(option, "WEIGHTS") && rest.len() >= sources.len() {
                for (weight, text) in options.weights.iter_mut().zip(rest.from(0)) {
                    let parsed = score::parse(text);
                    *weight = parsed.ok_or_else(|| Error::new("weight value is not a float"))?;
                }
                rest = rest.without(sources.len());
            } else if is_weighted && is(option, "AGGREGATE") {
                options.aggregate = match rest.get(0) {
                    name if is(name, "SUM") => Aggregate::Sum,
                    name if is(name, "MIN") => Aggregate::Min,
                    name if is(name, "MAX") => Aggregate::Max,
                    _ => return Err(Error::syntax()),
                };
                rest = rest.without(1);
            } else if !stores && is(option, "WITHSCORES") {
                options.with_scores = true;
            } else {
                return Err(Error::syntax());
            }
        }
        Ok(options)
    }

    /// The encoded result.
    fn apply(&self, sources: &[Collection<'_>]) -> Option<Vec<u8>> {
        let members = self.operator.members(sources).into_iter();
        let mut scores: HashMap<&[u8], Option<f64>> = members.map(|name| (name, None)).collect();
        let mut weighted = Vec::from_iter(sources.iter().zip(&self.weights));
        if self.operator == Operator::Difference {
            weighted.truncate(1);
        }
        // Redis begins with the smallest set, and the order affects how sums are rounded.
        weighted.sort_by_key(|(source, _)| source.len());
        for (source, weight) in weighted {
            for member in source.iter() {
                let Some(total) = scores.get_mut(member.name) else {
                    continue;
                };
                let score = match source.kind() {
                    Kind::SortedSet => member.score() * weight,
                    _ => *weight,
                };
                *total = Some(total.map_or(or_zero(score), |total| self.join(total, score)));
            }
        }
        let scored = scores.into_iter();
        let mut scored = Vec::from_iter(scored.filter_map(|(name, total)| Some((total?, name))));
        scored.sort_unstable_by(|one, other| score::order(*one, *other));
        let members = scored
            .into_iter()
            .map(|(it, name)| (name, Value::score(it)));
        Editor::build(Kind::SortedSet, members)
    }

    fn join(&self, total: f64, score: f64) -> f64 {
        let score = match self.operator {
            Operator::Union => or_zero(score),
            _ => score,
        };
        match self.aggregate {
            Aggregate::Sum => or_zero(total + score),
            Aggregate::Min => total.min(score),
            Aggregate::Max => total.max(score),
        }
    }
}

/// Reads the sources, and returns the options and the encoded result.
async fn combined(keys: &mut Keys<'_>, stores: bool) -> Result<(Options, Option<Vec<u8>>), Error> {
    let arguments = source_arguments(keys.args(), 1 + usize::from(stores))?;
    let operands = match Operator::of(keys.args().get(0)) {
        Operator::Difference => Operator::Difference.operands(keys.args(), arguments.clone()),
        // Each mention of a key adds to the scores.
        _ => arguments.clone().collect(),
    };
    let items = keys.read(operands).await?;
    let sources = sources(&items)?;
    let options = Options::parse(keys.args(), &arguments, stores)?;
    let value = options.apply(&sources);
    Ok((options, value))
}

/// ZUNION, ZINTER and ZDIFF
pub fn reply(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let (options, value) = combined(&mut keys, false).await?;
        let (layout, mut out) = (Layout::of(options.with_scores, keys.resp), Vec::new());
        match (value.as_ref()).and_then(|value| Collection::parse(Kind::SortedSet, value)) {
            Some(result) => layout.push_all(&mut out, result, false, keys.resp),
            None => push_array(&mut out, 0),
        }
        Ok(out)
    })
}

/// ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE
pub fn store(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let (_, value) = combined(&mut keys, true).await?;
        collection::store(&mut keys, Kind::SortedSet, value).await
    })
}

/// ZINTERCARD
pub fn zintercard(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let arguments = source_arguments(keys.args(), 1)?;
        let operands = Operator::Intersection.operands(keys.args(), arguments.clone());
        let items = keys.read(operands).await?;
        let sources = sources(&items)?;
        let limit = cardinality_limit(keys.args().from(arguments.end))?;
        let count = Operator::Intersection.members(&sources).len();
        Ok(count_reply(count.min(limit)))
    })
}
