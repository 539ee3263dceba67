//! Requests on all keys of a database: KEYS, SCAN, DBSIZE and RANDOMKEY; FLUSHDB, and FLUSHALL for all databases.
//!
//! The first four query all nodes for a range of partitions at a time, until they have enough keys.
//! The range is sized from this core's key count. A SCAN cursor is a partition number. Keys never
//! change partition, so a scan returns every key that exists throughout it.

use super::Job;
use super::commands::{Call, Called};
use super::one_key::integer;
use super::render::RedisFormat;
use super::reply::{Error, OK, Resp, push_array, push_bulk, push_integer, push_null};
use crate::auth::Scope;
use crate::clients::keyspace::scan;
use crate::clients::service::{Answer, Keys, Step};
use crate::commands::{Consistency, NotCleared};
use crate::hash::{PARTITION_COUNT, PartitionId, splitmix64};
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};

/// The lower bound for SCAN's COUNT, because every call queries all nodes.
const SCANNED_MIN: usize = 100;

/// The target number of keys per round for KEYS and DBSIZE, and the upper bound for COUNT.
const KEYS_AT_ONCE: usize = 10_000;

/// The maximum size of a KEYS reply.
const KEYS_BYTES_MAX: usize = 16 << 20;

/// Estimated memory use per typical key in transit.
const KEY_BYTES_GUESS: usize = 128;

/// The command being served, and its state.
#[derive(Debug)]
enum Wanted {
    /// SCAN: one page and the next cursor.
    Some,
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

/// KEYS
pub fn keys(call: Call<'_, '_>) -> Called {
    let all = Wanted::All(Vec::new(), 0);
    work(&call, all, call.args.get(1), 0, KEYS_AT_ONCE)
}

/// DBSIZE
pub fn dbsize(call: Call<'_, '_>) -> Called {
    work(&call, Wanted::Count(0), b"*", 0, KEYS_AT_ONCE)
}

/// RANDOMKEY
pub fn randomkey(call: Call<'_, '_>) -> Called {
    let random = splitmix64(call.context.now.0 ^ call.cluster.local().shard().len() as u64);
    let start = random as usize % PARTITION_COUNT;
    work(&call, Wanted::Any(random), b"*", start, SCANNED_MIN)
}

/// SCAN
pub fn scan(call: Call<'_, '_>) -> Called {
    let cursor = std::str::from_utf8(call.args.get(1)).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse::<u64>().ok());
    let cursor = cursor.ok_or_else(|| Error::new("invalid cursor"))?;
    let (mut pattern, mut count, mut has_strings) = (&b"*"[..], 0, true);
    for index in (2..call.args.len()).step_by(2) {
        let argument = call.args.get(index + 1);
        match call.args.get(index).to_ascii_uppercase().as_slice() {
            _ if index + 1 == call.args.len() => return Err(Error::syntax()),
            b"MATCH" => pattern = argument,
            b"COUNT" => {
                let number = integer(argument)?;
                count = usize::try_from(number).map_err(|_| Error::syntax())?;
            }
            b"TYPE" if argument.eq_ignore_ascii_case(b"hash") => {
                return Err(Error::new("SCAN cannot tell hashes from strings here"));
            }
            b"TYPE" => has_strings = argument.eq_ignore_ascii_case(b"string"),
            _ => return Err(Error::syntax()),
        }
    }
    let next = usize::try_from(cursor).unwrap_or(PARTITION_COUNT);
    if next >= PARTITION_COUNT || !has_strings {
        push_page(&mut call.pipeline.responses.bytes, PARTITION_COUNT, &[]);
        return Ok(None);
    }
    let count = count.clamp(SCANNED_MIN, KEYS_AT_ONCE);
    work(&call, Wanted::Some, pattern, next, count)
}

/// Writes a SCAN reply. The cursor wraps to 0 after the last partition.
fn push_page(out: &mut Vec<u8>, next: usize, keys: &[Box<[u8]>]) {
    push_array(out, 2);
    push_bulk(out, (next % PARTITION_COUNT).to_string().as_bytes());
    push_array(out, keys.len());
    for key in keys {
        push_bulk(out, key);
    }
}

fn work(call: &Call<'_, '_>, wanted: Wanted, pattern: &[u8], next: usize, keys: usize) -> Called {
    let pattern = scan::check_pattern(pattern)?.into();
    if !call.context.view.joined() {
        return Err(Error::joining());
    }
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

/// FLUSHALL
pub fn flushall(call: Call<'_, '_>) -> Called {
    flush(&call, 1, None)
}

/// FLUSHDB
pub fn flushdb(call: Call<'_, '_>) -> Called {
    let database = call.session.database;
    // Database 0 is shared with HTTP and memcached clients.
    let is_common = database == Namespace::DEFAULT;
    let caller = call.context.caller;
    if is_common && !caller.is_some_and(|caller| caller.scopes.contains(Scope::Admin)) {
        return Err(Error::coded(
            "NOPERM",
            "flushing database 0 requires the admin scope",
        ));
    }
    flush(&call, 1, Some(database))
}

/// Returns a job that clears one namespace, or all. `options` is the index of the optional ASYNC or
/// SYNC argument.
///
/// # Errors
///
/// For any other argument.
pub fn flush(call: &Call<'_, '_>, options: usize, namespace: Option<Namespace>) -> Called {
    // The option is ignored: clearing is immediate either way.
    let is_known = |option: &[u8]| {
        option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC")
    };
    if call.args.len() > options + 1 || !call.args.from(options).all(is_known) {
        return Err(Error::syntax());
    }
    Ok(Some(Job::Clear(namespace)))
}

/// The step function of [`Job::Clear`]: requests the clear, then writes the reply.
pub fn clear(
    database: Option<Namespace>,
    answer: Option<Answer>,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Result<Step, Error> {
    let Some(Answer::Cleared(cleared)) = answer else {
        return Ok(Step::Clear(database));
    };
    if let Err(why) = cleared {
        let code = match why {
            NotCleared::Joining => "LOADING",
            NotCleared::Draining => "READONLY",
            NotCleared::Busy => "TRYAGAIN",
            NotCleared::OldRelease | NotCleared::TooMany => "ERR",
        };
        return Err(Error::coded(code, why.to_string()));
    }
    pipeline.responses.bytes.extend_from_slice(OK);
    Ok(Step::Done)
}

impl Work {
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
        let request = scan::Request::of_partitions(self.next..end, &self.pattern);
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
            Wanted::Some => push_page(&mut responses.bytes, self.next, &found.keys),
            Wanted::All(replies, count) => {
                *count += found.keys.len();
                for key in &found.keys {
                    push_bulk(replies, key);
                }
                let room = 2 * replies.len();
                if replies.len() > KEYS_BYTES_MAX || !responses.has_room_for(room) {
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
