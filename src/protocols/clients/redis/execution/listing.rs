//! Lists the keys of a database, for KEYS, SCAN, DBSIZE and RANDOMKEY.
//!
//! They query all nodes for a range of partitions at a time, until they have enough keys.
//! The range is sized from this core's key count. A SCAN cursor is a [`Position`]: a partition
//! number, or under slot placement also a place in a large partition. Keys never change position, so
//! a scan returns every key that exists throughout it.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use super::{Call, Called, Job};
use crate::clients::keyspace::partition_set::PartitionSet;
use crate::clients::keyspace::scan::{self, Goal, is_in};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, Resp, push_array, push_bulk, push_integer, push_null};
use crate::clients::service::{Answer, Keys, Step};
use crate::commands::Consistency;
use crate::hash::{PARTITION_COUNT, PartitionId, Placement};
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};
use crate::store::Position;

/// The target number of keys per round for KEYS and DBSIZE, and the upper bound for COUNT.
pub const KEYS_AT_ONCE: usize = 10_000;

/// Estimated memory use per typical key in transit.
const KEY_BYTES_GUESS: usize = 128;

/// The command being served, and its state.
#[derive(Debug)]
pub enum Wanted {
    /// SCAN: one page and the next cursor, perhaps only of one type.
    Some(Option<&'static str>),
    /// KEYS: the encoded keys found so far, and their count.
    All(Vec<u8>, usize),
    /// DBSIZE: the count so far. It is exact up to [`KEYS_AT_ONCE`]. Under hash placement the rest is
    /// extrapolated, since keys are spread evenly. Under slot placement their owners count them.
    Count(usize),
    /// RANDOMKEY
    Any(Pick),
}

/// The search for a random key: from a random partition on, and then from the start.
#[derive(Debug)]
pub struct Pick {
    random: u64,
    has_wrapped: bool,
    /// A key from the start of a large partition, while a random place in that is tried.
    fallback: Option<Box<[u8]>>,
}

impl Pick {
    pub fn new(random: u64) -> Self {
        Self {
            random,
            has_wrapped: false,
            fallback: None,
        }
    }

    /// Takes the keys of a round that has come up to `next`. Returns where to go on, or the reply.
    fn take(
        &mut self,
        mut keys: Vec<Box<[u8]>>,
        next: Position,
    ) -> ControlFlow<Option<Box<[u8]>>, Position> {
        let at = (self.random as usize / PARTITION_COUNT).checked_rem(keys.len());
        match (at.map(|at| keys.swap_remove(at)), self.fallback.take()) {
            (key, Some(fallback)) => Break(key.or(Some(fallback))),
            (Some(key), None) if next.offset() == 0 => Break(Some(key)),
            (Some(key), None) => {
                self.fallback = Some(key);
                Continue(next.at_offset((self.random >> 32) as u32))
            }
            (None, None) if next < Position::END => Continue(next),
            (None, None) if self.has_wrapped => Break(None),
            (None, None) => {
                self.has_wrapped = true;
                Continue(Position::START)
            }
        }
    }
}

/// A key listing in progress.
#[derive(Debug)]
pub struct Work {
    wanted: Wanted,
    database: Namespace,
    pattern: Box<[u8]>,
    /// The only partitions to list; `None` for all. Needs slot placement.
    pub scope: Option<Arc<PartitionSet>>,
    goal: Goal,
    /// Where the next round begins.
    next: Position,
    /// The number of partitions per round.
    partitions: usize,
    resp: Resp,
    /// Estimated memory use in bytes.
    pub weight: usize,
}

/// Writes a SCAN reply. The cursor wraps to 0 after the last partition.
pub fn push_page(out: &mut Vec<u8>, next: Position, keys: &[Box<[u8]>]) {
    push_array(out, 2);
    push_bulk(out, next.cursor().unwrap_or(0).to_string().as_bytes());
    push_array(out, keys.len());
    for key in keys {
        push_bulk(out, key);
    }
}

/// Begins a listing at `next`, with about `keys` keys in each round.
pub fn start(
    call: &Call<'_, '_>,
    wanted: Wanted,
    pattern: &[u8],
    next: Position,
    keys: usize,
) -> Called {
    let pattern = scan::check_pattern(pattern)?.into();
    let (config, view) = (call.cluster.config(), call.context.view);
    let own = PartitionId::all().filter(|one| one.core(config.cores) == config.core);
    let own = own.filter(|&partition| view.owns(partition));
    let shard = call.cluster.local().shard();
    let goal = Goal::resumable(Placement::chosen(), keys);
    let (keys, own, here) = match goal {
        // A large partition ends its own round, and says nothing about the others.
        Goal::Page(keys) => {
            let lens = own.map(|partition| shard.stored_len(partition).min(keys));
            lens.fold((keys, 0, 0), |(_, own, here), len| {
                (keys, own + 1, here + len)
            })
        }
        _ => (keys, own.count(), shard.len()),
    };
    let places = config.cores.get() + view.nodes().count();
    let work = Work {
        wanted,
        database: call.session.database,
        pattern,
        scope: call.listed_partitions(),
        goal,
        next,
        partitions: (keys * own / here.max(1)).clamp(1, PARTITION_COUNT),
        resp: call.session.resp,
        weight: keys * KEY_BYTES_GUESS * places,
    };
    Ok(Some(Job::Keys(work)))
}

impl Call<'_, '_> {
    /// The partitions that this connection's listings cover; `None` for all.
    pub fn listed_partitions(&self) -> Option<Arc<PartitionSet>> {
        self.session.routing.as_ref()?.listed().map(Arc::new)
    }
}

impl Work {
    /// See [`Job::collected`](crate::clients::service::Job::collected).
    pub fn collected(&self) -> usize {
        match &self.wanted {
            Wanted::All(replies, _) => replies.len(),
            _ => 0,
        }
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Result<Step, Error> {
        if let Some(Answer::Keys(found)) = answer
            && !self.take(found, pipeline, context)?
        {
            return Ok(Step::Done);
        }
        Ok(Step::Keys(self.request()))
    }

    /// The partitions in scope, from the one of `next` on.
    fn left(&self) -> impl Iterator<Item = PartitionId> {
        let rest = (self.next.partition_index()..PARTITION_COUNT).filter_map(PartitionId::new);
        rest.filter(|&partition| is_in(&self.scope, partition))
    }

    /// The next round.
    fn request(&self) -> scan::Request {
        let partitions = match self.goal {
            Goal::Count => PARTITION_COUNT,
            // The rest of a large partition will fill the page.
            _ if self.next.offset() > 0 => 1,
            _ => self.partitions,
        };
        let end = self.left().nth(partitions);
        let end = end.map_or(PARTITION_COUNT, PartitionId::index);
        let mut request = scan::Request::of_partitions(self.next, end, &self.pattern);
        (request.scope, request.goal) = (self.scope.clone(), self.goal);
        if let Wanted::Some(only) = self.wanted {
            request.type_name = only;
        }
        request.within(self.database)
    }

    /// Processes the keys of one round. Returns whether another round is needed.
    fn take(
        &mut self,
        found: Keys,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) -> Result<bool, Error> {
        // If fewer than a quorum are silent, every QUORUM write is on a node that answered.
        let owners = context.view.owners(PartitionId::FIRST).len();
        if found.silent >= Consistency::Quorum.needed(owners) {
            return Err(Error::coded(
                "NOREPLICAS",
                format!("cannot list keys: {} nodes did not respond", found.silent),
            ));
        }
        if found.truncated && !matches!(self.wanted, Wanted::Any(_)) {
            if self.partitions == 1 {
                return Err(Error::new("there are too many keys to list them"));
            }
            // Retry with half the range, so that no key is skipped.
            self.partitions /= 2;
            return Ok(true);
        }
        self.next = found.reach;
        let is_last = self.next == Position::END;
        let responses = &mut pipeline.responses;
        match &mut self.wanted {
            Wanted::Some(_) => push_page(&mut responses.bytes, self.next, &found.keys),
            Wanted::All(replies, count) => {
                *count += found.keys.len();
                for key in &found.keys {
                    push_bulk(replies, key);
                }
                // The budget counts these bytes already, but they are copied into the response.
                if !responses.has_room_for(replies.len()) {
                    return Err(Error::new("too many matching keys for one reply; use SCAN"));
                }
                if !is_last {
                    return Ok(true);
                }
                push_array(&mut responses.bytes, *count);
                responses.bytes.append(replies);
            }
            Wanted::Count(count) => {
                *count += found.keys.len() + found.count;
                if *count < KEYS_AT_ONCE && !is_last {
                    // The range was sized from all databases, and this one has fewer keys.
                    self.partitions = PARTITION_COUNT.min(2 * self.partitions);
                    return Ok(true);
                }
                if self.goal != Goal::All && !is_last {
                    self.goal = Goal::Count;
                    return Ok(true);
                }
                let keys = *count * PARTITION_COUNT / self.next.partition_index();
                push_integer(&mut responses.bytes, keys as i64);
            }
            Wanted::Any(pick) => match pick.take(found.keys, self.next) {
                Break(Some(key)) => push_bulk(&mut responses.bytes, &key),
                Break(None) => push_null(&mut responses.bytes, self.resp),
                Continue(next) => {
                    (self.next, self.partitions) = (next, PARTITION_COUNT);
                    return Ok(true);
                }
            },
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_count_only_partitions_in_scope() {
        let scope = [5, 900, 901, 3000].into_iter().filter_map(PartitionId::new);
        let mut work = Work {
            wanted: Wanted::Some(None),
            database: Namespace::DEFAULT,
            pattern: Box::from(*b"*"),
            scope: Some(Arc::new(scope.collect())),
            goal: Goal::Page(100),
            next: Position::START,
            partitions: 2,
            resp: Resp::default(),
            weight: 0,
        };
        let mut cursors = Vec::new();
        while work.next < Position::END {
            let request = work.request();
            assert_eq!(request.scope, work.scope);
            work.next = request.reach(&[]);
            cursors.push(work.next.cursor());
        }
        assert_eq!(cursors, [Some(901), None]);
    }
}
