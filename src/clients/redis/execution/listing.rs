//! Lists the keys of a database, for KEYS, SCAN, DBSIZE and RANDOMKEY.
//!
//! They query all nodes for a range of partitions at a time, until they have enough keys.
//! The range is sized from this core's key count. A SCAN cursor is a partition number. Keys never
//! change partition, so a scan returns every key that exists throughout it.

use super::{Call, Called, Job};
use crate::clients::keyspace::scan;
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, Resp, push_array, push_bulk, push_integer, push_null};
use crate::clients::service::{Answer, Keys, Step};
use crate::commands::Consistency;
use crate::hash::{PARTITION_COUNT, PartitionId};
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};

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
    /// DBSIZE: the count so far. It is exact up to [`KEYS_AT_ONCE`]. Beyond that it is extrapolated
    /// from the scanned partitions, since hashing spreads keys evenly.
    Count(usize),
    /// RANDOMKEY: the random number that picks the key.
    Any(u64),
}

/// A key listing in progress.
#[derive(Debug)]
pub struct Work {
    wanted: Wanted,
    database: Namespace,
    pattern: Box<[u8]>,
    /// The next partition to scan.
    next: usize,
    /// The number of partitions per round.
    partitions: usize,
    resp: Resp,
    /// Estimated memory use in bytes.
    pub weight: usize,
}

/// Writes a SCAN reply. The cursor wraps to 0 after the last partition.
pub fn push_page(out: &mut Vec<u8>, next: usize, keys: &[Box<[u8]>]) {
    push_array(out, 2);
    push_bulk(out, (next % PARTITION_COUNT).to_string().as_bytes());
    push_array(out, keys.len());
    for key in keys {
        push_bulk(out, key);
    }
}

/// Begins a listing at partition `next`, with about `keys` keys in each round.
pub fn start(
    call: &Call<'_, '_>,
    wanted: Wanted,
    pattern: &[u8],
    next: usize,
    keys: usize,
) -> Called {
    let pattern = scan::check_pattern(pattern)?.into();
    let (config, view) = (call.cluster.config(), call.context.view);
    let own = PartitionId::all().filter(|one| one.core(config.cores) == config.core);
    let own = own.filter(|&partition| view.owns(partition)).count();
    let here = call.cluster.local().shard().len().max(1);
    let places = config.cores.get() + view.nodes().count();
    let work = Work {
        wanted,
        database: call.session.database,
        pattern,
        next,
        partitions: (keys * own / here).clamp(1, PARTITION_COUNT),
        resp: call.session.resp,
        weight: keys * KEY_BYTES_GUESS * places,
    };
    Ok(Some(Job::Keys(work)))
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
        let end = (self.next + self.partitions).min(PARTITION_COUNT);
        let mut request = scan::Request::of_partitions(self.next..end, &self.pattern);
        if let Wanted::Some(only) = self.wanted {
            request.type_name = only;
        }
        Ok(Step::Keys(request.within(self.database)))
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
        let first = self.next;
        self.next = (first + self.partitions).min(PARTITION_COUNT);
        let is_last = self.next == PARTITION_COUNT;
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
                *count += found.keys.len();
                if *count < KEYS_AT_ONCE && !is_last {
                    // The range was sized from all databases, and this one has fewer keys.
                    self.partitions *= 2;
                    return Ok(true);
                }
                let keys = *count * PARTITION_COUNT / self.next;
                push_integer(&mut responses.bytes, keys as i64);
            }
            Wanted::Any(random) => match found.keys.len() {
                0 if first == 0 && is_last => push_null(&mut responses.bytes, self.resp),
                0 => {
                    // The random range was empty, so scan all partitions.
                    (self.next, self.partitions) = (0, PARTITION_COUNT);
                    return Ok(true);
                }
                count => {
                    let key = &found.keys[*random as usize % count];
                    push_bulk(&mut responses.bytes, key);
                }
            },
        }
        Ok(false)
    }
}
