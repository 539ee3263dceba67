//! Divides the requests of a large group into [parts](crate::commands::staged), and joins their replies.
//!
//! A command on each of several keys becomes one *unit* for each key. Any other request is one unit, and ties its keys
//! together. Units on the same or on tied keys stay in one part, in their order.

use std::borrow::Cow;
use std::ops::Range;

use super::Requests;
use super::group::{Applied, Common, PartReply};
use crate::hash::KeyHash;
use crate::keyspace::keys;
use crate::redis::execution::combined::combine_replies;
use crate::redis::execution::command::{Combine, Run, Source};
use crate::redis::execution::script;
use crate::redis::execution::ties::Ties;
use crate::redis::parser::ArgsBuffer;
use crate::redis::reply::Error;
use crate::runtime;

/// Other connections get a turn after so many units.
const UNITS_PER_TURN: usize = 8_192;

/// A request, or its share for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Unit {
    /// The lowest hash among the keys that are tied to its own.
    pub hash: u64,
    /// Its place in the order of the requests.
    pub number: u32,
    pub request: u32,
    /// `None` for a whole request.
    key: Option<u32>,
    bytes: u32,
}

/// The units of a group, in the order of their hashes. A PUBLISH has none.
#[derive(Debug)]
pub(super) struct Units(pub Vec<Unit>);

impl Units {
    /// The units of some of the `common` requests. `None` if a script among them may use keys that it has not declared.
    pub(super) async fn of(common: &Common, requests: impl Iterator<Item = usize>) -> Option<Self> {
        let (mut units, mut ties, mut turn_end) = (Vec::new(), Ties::default(), 0);
        let hash_of = |key: Cow<'_, [u8]>| KeyHash::of(&key).0;
        for request in requests {
            let (command, args) = common.requests.get(request);
            let mut add = |hash, key, bytes: usize| {
                units.push(Unit {
                    hash,
                    number: units.len() as u32,
                    request: request as u32,
                    key,
                    bytes: bytes as u32,
                });
            };
            let stored_keys = || common.requests.stored_keys(request);
            let mut keys = stored_keys();
            match command.run {
                _ if command.publishes() => {}
                Run::Script(source) if !uses_declared_keys(common, source(args)) => return None,
                // Any other MSET fails as a whole.
                Run::OnEachKey(_, combine)
                    if command.key_count(args).is_ok_and(|count| count > 1)
                        && (combine != Combine::AllOk
                            || stored_keys().all(|key| keys::is_valid(&key))) =>
                {
                    for (index, key) in keys.enumerate() {
                        let bytes = command.for_key(args, index).from(1).map(<[u8]>::len).sum();
                        add(hash_of(key), Some(index as u32), bytes);
                        if (index + 1).is_multiple_of(UNITS_PER_TURN) {
                            runtime::yield_to_io().await;
                        }
                    }
                }
                _ => {
                    let first = keys.next().map_or(0, hash_of);
                    keys.for_each(|key| ties.tie(first, hash_of(key)));
                    add(first, None, args.size());
                }
            }
            if units.len() > turn_end {
                turn_end = units.len() + UNITS_PER_TURN;
                runtime::yield_to_io().await;
            }
        }
        units
            .iter_mut()
            .for_each(|it| it.hash = ties.lowest(it.hash));
        runtime::yield_to_io().await;
        units.sort_unstable();
        runtime::yield_to_io().await;
        Some(Self(units))
    }

    /// The ranges of the parts. Each has at most so many units and bytes, unless more are tied together.
    pub(super) fn parts(&self, units_max: usize, bytes_max: usize) -> Vec<Range<usize>> {
        let (mut parts, mut bytes) = (Vec::<Range<usize>>::new(), 0);
        for tied in self.0.chunk_by(|one, next| one.hash == next.hash) {
            let more: usize = tied.iter().map(|it| it.bytes as usize).sum();
            match parts.last_mut() {
                Some(last) if last.len() + tied.len() <= units_max && bytes + more <= bytes_max => {
                    (last.end, bytes) = (last.end + tied.len(), bytes + more);
                }
                last => {
                    let start = last.map_or(0, |it| it.end);
                    parts.push(start..start + tied.len());
                    bytes = more;
                }
            }
        }
        parts
    }
}

/// A script that is not stored uses none.
fn uses_declared_keys(common: &Common, source: Source<'_>) -> bool {
    let script = match source {
        Source::Text(text) => script::parse(text, &common.moment).ok(),
        Source::Hash(hash) => match common.scripts.get().get(&hash.to_ascii_lowercase()) {
            Some(Ok(text)) => script::parse(text, &common.moment).ok(),
            _ => None,
        },
    };
    script.is_none_or(|it| script::names_only_declared_keys(&it, common.table))
}

/// One request for each of these units.
pub(super) fn requests_of(units: &[Unit], all: &Requests) -> Requests {
    let (mut requests, mut own) = (Requests::default(), ArgsBuffer::default());
    for unit in units {
        let (command, args) = all.get(unit.request as usize);
        requests.select(all.database(unit.request as usize));
        let Some(key) = unit.key else {
            requests.push(command, args);
            continue;
        };
        own.clear();
        own.push(args.get(0));
        (command.for_key(args, key as usize).from(1)).for_each(|it| own.push(it));
        requests.push(command, own.get());
    }
    requests
}

/// The replies of the units, by their numbers.
pub(super) struct Replies(Vec<Option<(Unit, PartReply)>>);

impl Replies {
    pub(super) fn new(units: &Units) -> Self {
        Self(vec![None; units.0.len()])
    }

    /// # Errors
    ///
    /// If it is an error that would leave a part of a command undone.
    pub(super) fn add(&mut self, unit: Unit, reply: PartReply) -> Result<(), Error> {
        if let (Some(_), Err(error)) = (unit.key, &reply) {
            return Err(error.clone());
        }
        self.0[unit.number as usize] = Some((unit, reply));
        Ok(())
    }

    /// The reply to each request that has units, in their order.
    pub(super) async fn join(self, requests: &Requests) -> Vec<PartReply> {
        let (mut units, mut replies) = (self.0.into_iter().flatten().peekable(), Vec::new());
        while let Some((unit, first)) = units.next() {
            let (command, args) = requests.get(unit.request as usize);
            replies.push(match (command.run, unit.key) {
                (Run::OnEachKey(_, combine), Some(_)) => {
                    let is_same = |it: &(Unit, _)| it.0.request == unit.request;
                    let rest = std::iter::from_fn(|| Some(units.next_if(is_same)?.1));
                    let each = [first].into_iter().chain(rest).map(|it| Ok(it?.reply));
                    let existed = false;
                    combine_replies((command, args), combine, each)
                        .map(|reply| Applied { reply, existed })
                }
                _ => first,
            });
            if replies.len().is_multiple_of(UNITS_PER_TURN) {
                runtime::yield_to_io().await;
            }
        }
        replies
    }
}
