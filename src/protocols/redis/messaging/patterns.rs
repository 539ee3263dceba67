//! Finds the patterns that may match a channel, without visiting the others.
//!
//! Sorted by name, patterns with the same beginning stand together. One can match only if it follows
//! the channel up to its first special byte.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use crate::keyspace::glob::REDIS_SPECIALS;

/// Up to this many patterns are quicker to try than to narrow down.
const TRIED_MAX: usize = 8;

/// Visits each pattern that matches `channel` once, and some that do not.
pub fn visit_candidates<T>(
    patterns: &BTreeMap<Rc<[u8]>, T>,
    channel: &[u8],
    mut visit: impl FnMut((&Rc<[u8]>, &T)),
) {
    for len in 0..=channel.len() {
        let shared = &channel[..len];
        let left = beginning_with(patterns, shared);
        if left.clone().nth(TRIED_MAX).is_none() {
            return left.for_each(visit);
        }
        for special in REDIS_SPECIALS {
            beginning_with(patterns, &[shared, &[special]].concat()).for_each(&mut visit);
        }
        if channel
            .get(len)
            .is_some_and(|it| REDIS_SPECIALS.contains(it))
        {
            // Those that follow the channel further have just been visited.
            return;
        }
    }
    patterns.get_key_value(channel).into_iter().for_each(visit);
}

fn beginning_with<'a, T>(
    patterns: &'a BTreeMap<Rc<[u8]>, T>,
    start: &[u8],
) -> impl Iterator<Item = (&'a Rc<[u8]>, &'a T)> + Clone {
    let from = patterns.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
    from.take_while(move |(pattern, _)| pattern.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::glob::{matches_redis, words};

    fn candidates(patterns: &BTreeMap<Rc<[u8]>, ()>, channel: &[u8]) -> Vec<Rc<[u8]>> {
        let mut found = Vec::new();
        visit_candidates(patterns, channel, |(it, ())| found.push(Rc::clone(it)));
        found.sort();
        found
    }

    #[test]
    fn each_matching_pattern_is_visited_once() {
        let all = words(b"ab*?[\\", 4).into_iter();
        let patterns = BTreeMap::from_iter(all.map(|it| (it.into(), ())));
        for channel in words(b"ab*", 4) {
            let matches = |pattern: &Rc<[u8]>| matches_redis(pattern, &channel);
            let mut found = candidates(&patterns, &channel);
            found.retain(matches);
            let expected = Vec::from_iter(patterns.keys().filter(|it| matches(it)).cloned());
            assert_eq!(found, expected, "{channel:?}");
        }
    }

    #[test]
    fn patterns_of_other_channels_are_not_visited() {
        let all = (0..10_000).map(|user| format!("user:{user}:*").into_bytes());
        let patterns = BTreeMap::from_iter(all.map(|it| (it.into(), ())));
        assert_eq!(candidates(&patterns, b"user:77:mail").len(), 1);
    }
}
