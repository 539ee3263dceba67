//! Unions, intersections and differences of sorted sets. A plain set counts with scores of 1.

use std::ops::Range;

use crate::collections::{Collection, Editor, Kind, NameTable, Value, score};
use crate::redis::commands::algebra::{self, Operator, open_either, with_operands};
use crate::redis::commands::collection::{Layout, Sources, count_reply, integer, is};
use crate::redis::commands::sets::cardinality_limit;
use crate::redis::execution::procedure::{Keys, Running};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, push_array};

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

fn sets<'a>(sources: &Sources<'a>) -> Result<Vec<Collection<'a>>, Error> {
    sources.iter().copied().map(open_either).collect()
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
    fn apply(&self, sources: &[Collection<'_>], omitted: &[usize]) -> Option<Vec<u8>> {
        let names = self.operator.members(sources);
        let mut table = NameTable::with_capacity(names.len());
        for (number, name) in names.iter().enumerate() {
            table.get_or_insert(name, number, |it| names[it]);
        }
        // NaN until a source has given the member a score.
        let mut totals = vec![f64::NAN; names.len()];
        let mut weighted = Vec::from_iter(sources.iter().zip(&self.weights).zip(omitted));
        if self.operator == Operator::Difference {
            weighted.truncate(1);
        }
        // Redis begins with the smallest set, and the order affects how sums are rounded.
        weighted.sort_by_key(|&((source, _), omitted)| source.len() + omitted);
        for ((source, weight), _) in weighted {
            for member in source.iter() {
                let Some(number) = table.get(member.name, |it| names[it]) else {
                    continue;
                };
                let score = match source.kind() {
                    Kind::SortedSet => member.score() * weight,
                    _ => *weight,
                };
                totals[number] = match totals[number] {
                    total if total.is_nan() => or_zero(score),
                    total => self.join(total, score),
                };
            }
        }
        drop(table);
        let member = |&number: &u32| (totals[number as usize], names[number as usize]);
        let mut order = Vec::from_iter(0..names.len() as u32);
        order.sort_unstable_by(|one, other| score::order(member(one), member(other)));
        let members = order
            .iter()
            .map(member)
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

/// The arguments whose keys are read.
fn operands(args: Args<'_>, stores: bool) -> Result<Vec<usize>, Error> {
    let arguments = source_arguments(args, 1 + usize::from(stores))?;
    Ok(match Operator::of(args.get(0)) {
        Operator::Difference => Operator::Difference.operands(args, arguments),
        // Each mention of a key adds to the scores.
        _ => arguments.collect(),
    })
}

/// The options, and the encoded result.
fn combined(
    args: Args<'_>,
    sources: &Sources<'_>,
    omitted: &[usize],
    stores: bool,
) -> Result<(Options, Option<Vec<u8>>), Error> {
    let sets = sets(sources)?;
    let arguments = source_arguments(args, 1 + usize::from(stores))?;
    let options = Options::parse(args, &arguments, stores)?;
    let value = options.apply(&sets, omitted);
    Ok((options, value))
}

/// ZUNION, ZINTER and ZDIFF
pub fn reply(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let combine = |it: &Sources<'_>, omitted: &[usize]| combined(args, it, omitted, false);
        let (operator, operands) = (Operator::of(args.get(0)), operands(args, false)?);
        let (options, value) = with_operands(&mut keys, operator, operands, combine).await?;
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
        let operands = operands(keys.args(), true)?;
        let combine = |args: Args<'_>, sources: &Sources<'_>, omitted: &[usize]| {
            Ok(combined(args, sources, omitted, true)?.1)
        };
        let operator = Operator::of(keys.args().get(0));
        algebra::store(&mut keys, Kind::SortedSet, operator, operands, combine).await
    })
}

/// ZINTERCARD
pub fn zintercard(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let arguments = source_arguments(keys.args(), 1)?;
        let operator = Operator::Intersection;
        let operands = operator.operands(keys.args(), arguments.clone());
        let count = |it: &Sources<'_>, _: &[usize]| Ok(operator.members(&sets(it)?).len());
        let count = with_operands(&mut keys, operator, operands, count).await?;
        let limit = cardinality_limit(keys.args().from(arguments.end))?;
        Ok(count_reply(count.min(limit)))
    })
}
