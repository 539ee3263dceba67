//! Deltas: a value described as parts of an earlier one, and the bytes between them.
//!
//! ```text
//! delta   checksum of the value u64, piece, piece, …
//! piece   length u32, that many bytes; then an offset u32 and a length u32 in the base
//! ```
//!
//! The search knows nothing of collections. It looks for a few bytes of the value near their place
//! in the base, extends the match both ways, and repeats that on what is left. A command leaves a
//! few long matches, so this costs little more than comparing the two.

use std::ops::Range;

use crate::bytes::Reader;
use crate::hash::checksum;
use crate::mutation::{Mutation, planted};

/// How many bytes are looked for.
const ANCHOR_BYTES: usize = 32;
/// How far from their expected places they may be.
const SHIFT_MAX: usize = 4096;
/// Bound the work on values that have little in common.
const SEARCHES_MAX: usize = 64;
const MISSES_MAX: usize = 8;
/// How many bytes are compared at once.
const BLOCK_BYTES: usize = 256;

/// The delta from `base` to `value`; `None` unless most of the value is found in the base.
pub fn between(base: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    u32::try_from(base.len().max(value.len())).ok()?;
    let mut search = Search {
        base,
        value,
        matches: Vec::new(),
        searches: 0,
        misses: 0,
    };
    let prefix = common_prefix(base, value);
    let suffix = common_suffix(&base[prefix..], &value[prefix..]);
    search.matches.push((0..prefix, 0));
    search.cover(prefix..value.len() - suffix);
    let end = (value.len() - suffix..value.len(), base.len() - suffix);
    search.matches.push(end);

    let found: usize = search.matches.iter().map(|(part, _)| part.len()).sum();
    if 2 * found <= value.len() {
        return None;
    }
    let (mut delta, mut done) = (checksum(value).to_le_bytes().to_vec(), 0);
    for (part, offset) in search.matches {
        let new = &value[done..part.start];
        delta.extend((new.len() as u32).to_le_bytes());
        delta.extend_from_slice(new);
        delta.extend((offset as u32).to_le_bytes());
        delta.extend((part.len() as u32).to_le_bytes());
        done = part.end;
    }
    Some(delta)
}

/// The value that a delta describes; `None` if this is not its base, or if it is malformed or
/// exceeds `bytes_max`.
pub fn apply(base: &[u8], delta: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut reader = Reader(delta);
    let sum = reader.u64().ok()?;
    let mut value = Vec::with_capacity(base.len() + delta.len());
    while !reader.0.is_empty() {
        let length = reader.u32().ok()? as usize;
        let new = reader.take(length).ok()?;
        let (offset, length) = (reader.u32().ok()? as usize, reader.u32().ok()? as usize);
        let old = base.get(offset..)?.get(..length)?;
        if value.len() + new.len() + old.len() > bytes_max {
            return None;
        }
        value.extend_from_slice(new);
        value.extend_from_slice(old);
    }
    (checksum(&value) == sum || planted(Mutation::TrustDeltaBase)).then_some(value)
}

struct Search<'a> {
    base: &'a [u8],
    value: &'a [u8],
    /// Parts of the value in order, each with its offset in the base.
    matches: Vec<(Range<usize>, usize)>,
    searches: usize,
    misses: usize,
}

impl Search<'_> {
    /// Adds the matches within a part of the value.
    fn cover(&mut self, Range { start, end }: Range<usize>) {
        let is_spent = self.searches >= SEARCHES_MAX || self.misses >= MISSES_MAX;
        if end - start < 2 * ANCHOR_BYTES || is_spent {
            return;
        }
        self.searches += 1;
        let middle = start.midpoint(end);
        let Some(offset) = self.find(middle) else {
            self.misses += 1;
            self.cover(start..middle);
            return self.cover(middle..end);
        };
        let before = common_suffix(&self.base[..offset], &self.value[start..middle]);
        let after = common_prefix(&self.base[offset..], &self.value[middle..end]);
        self.cover(start..middle - before);
        let part = middle - before..middle + after;
        self.matches.push((part, offset - before));
        self.cover(middle + after..end);
    }

    /// Where the base has the bytes at this place of the value. Nearest first, counted from either end.
    fn find(&self, at: usize) -> Option<usize> {
        let anchor = self.value[at..].first_chunk::<ANCHOR_BYTES>()?;
        let from_end = (at + self.base.len()).saturating_sub(self.value.len());
        let is_there = |offset: &usize| {
            let rest = self.base.get(*offset..).unwrap_or_default();
            rest.first_chunk() == Some(anchor)
        };
        (0..=SHIFT_MAX).find_map(|shift| {
            let around = |place: usize| [place + shift, place.saturating_sub(shift)];
            around(at)
                .into_iter()
                .chain(around(from_end))
                .find(is_there)
        })
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_chunks::<BLOCK_BYTES>().0.iter();
    let blocks = blocks.zip(other.as_chunks::<BLOCK_BYTES>().0);
    let same = BLOCK_BYTES * blocks.take_while(|(a, b)| a == b).count();
    let rest = one[same..].iter().zip(&other[same..]);
    same + rest.take_while(|(a, b)| a == b).count()
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one
        .rchunks_exact(BLOCK_BYTES)
        .zip(other.rchunks_exact(BLOCK_BYTES));
    let same = BLOCK_BYTES * blocks.take_while(|(a, b)| a == b).count();
    let rest = one.iter().rev().zip(other.iter().rev()).skip(same);
    same + rest.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Laid out like a set: a count, all lengths, all members.
    fn set(numbers: impl Iterator<Item = usize>) -> Vec<u8> {
        let members = Vec::from_iter(numbers.map(|number| format!("cache:page:{}", number * 7919)));
        let mut value = (members.len() as u32).to_le_bytes().to_vec();
        value.extend(members.iter().map(|member| member.len() as u8));
        value.extend(members.concat().bytes());
        value
    }

    #[test]
    fn one_member_costs_a_few_bytes_wherever_it_changes() {
        let base = set(0..10_000);
        let without = |gone| (0..10_000).filter(move |&number| number != gone);
        for value in [
            set(0..10_001),
            set(1..10_000),
            set(without(5_000)),
            set(without(3_000).chain([3_000])),
        ] {
            let delta = between(&base, &value).unwrap();
            assert!(delta.len() < 400, "{} bytes", delta.len());
            assert_eq!(apply(&base, &delta, usize::MAX), Some(value));
        }
    }

    #[test]
    fn unrelated_values_have_no_delta() {
        assert_eq!(between(&set(0..1_000), &[7; 20_000]), None);
    }

    #[test]
    fn another_base_and_too_large_a_value_are_refused() {
        let (mut base, value) = (set(0..100), set(0..101));
        let delta = between(&base, &value).unwrap();
        assert_eq!(apply(&base, &delta, value.len() - 1), None);
        base[500] ^= 1;
        assert_eq!(apply(&base, &delta, usize::MAX), None);
    }

    proptest! {
        #[test]
        fn a_delta_gives_back_its_value(
            base in prop::collection::vec(0_u8..3, 0..2_000),
            edits in prop::collection::vec((0_usize..2_000, 0_usize..99, ".{0,40}"), 0..6),
        ) {
            let mut value = base.clone();
            for (at, removed, inserted) in edits {
                let at = at.min(value.len());
                value.splice(at..value.len().min(at + removed), inserted.bytes());
            }
            if let Some(delta) = between(&base, &value) {
                prop_assert_eq!(apply(&base, &delta, usize::MAX), Some(value));
            }
        }
    }
}
