//! Computes changes of a rope or a large string for a node that lacks it (`paxos::delegation`). Nothing is stored, so a
//! request can be repeated, or sent to several owners.
//!
//! ```text
//! request  for each change: 0 and its own request, or 1 and the expiry u64 that it sets
//! results  for each change that has run: 0 unchanged, 1 delete or 2 value; expiry u64, attributes,
//!          value or patch, the change's report; its key events, if 128 is added to the first byte
//! ```
//!
//! A request for a commit record holds transactions. It brings along the items that are not large, so
//! plain writes of those cannot outdate it:
//!
//! ```text
//! request  the ballot u64; the items, each its stamp and a result with the key as its report, where
//!          "delete" stands for the owner's own item; each transaction's own request
//! results  for each transaction that has run: its report; its writes, each a position u32 and a result,
//!          or nothing if it has found further keys
//! ```
//!
//! What varies in length follows a u32. An expiry of `u64::MAX` is none.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Replica, shown};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Env, Stamp};
use crate::cluster::message::{Answer, Held, HeldBody, QueryOp};
use crate::commands::change::{Made, Unchanged};
use crate::commands::queued_read::{DELEGATED_READ, QueuedRead};
use crate::commands::transaction::Writes;
use crate::commands::{Change, Condition, Event, Series};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::{ItemView, Resident, ValueIn};

/// No further change is run once the results have this size.
const RESULTS_BYTES_MAX: usize = 1 << 20;

/// In the first byte of a result.
const HAS_EVENTS: u8 = 128;

/// What a change has made of its key.
pub type Decision = Result<Made<'static>, Unchanged>;

fn put_expiry(out: &mut Vec<u8>, expires_at: Option<UnixMs>) {
    out.extend(expires_at.map_or(u64::MAX, |at| at.0).to_le_bytes());
}

impl Reader<'_> {
    fn optional_time(&mut self) -> Result<Option<UnixMs>, Malformed> {
        Ok(Some(UnixMs(self.u64()?)).filter(|at| at.0 != u64::MAX))
    }
}

/// Appends a change to a request. Returns false if an owner cannot compute it.
pub fn put_change(out: &mut Vec<u8>, condition: Condition, change: &Change<ValueIn<'_>>) -> bool {
    match (condition, change) {
        (Condition::Any, Change::Decided(decides)) => {
            let mut request = Vec::new();
            if !decides.delegate(&mut request) {
                return false;
            }
            out.push(0);
            put_part(out, &request);
        }
        // Programs often follow each write with an EXPIRE.
        (Condition::Present, Change::Touch { expires_at }) => {
            out.push(1);
            put_expiry(out, *expires_at);
        }
        _ => return false,
    }
    true
}

fn read_change(env: &Env, key: &[u8], reader: &mut Reader<'_>) -> Option<Change<ValueIn<'static>>> {
    if reader.u8().ok()? != 0 {
        let expires_at = reader.optional_time().ok()?;
        return Some(Change::Touch { expires_at });
    }
    match reader.part().ok()? {
        [DELEGATED_READ, request @ ..] => {
            let read = QueuedRead::delegated(key, request, env.config.answer_query);
            Some(Change::Decided(Arc::new(read)))
        }
        request => (env.config.read_change)(request),
    }
}

fn put_result(out: &mut Vec<u8>, decision: Option<&Made<'_>>, report: &[u8], has_events: bool) {
    let unchanged = Made::default();
    let made = decision.unwrap_or(&unchanged);
    let kind = u8::from(decision.is_some()) + u8::from(made.value.is_some());
    out.push(kind + HAS_EVENTS * u8::from(has_events));
    put_expiry(out, made.expires_at);
    for part in [
        &made.attributes,
        made.value.as_deref().unwrap_or_default(),
        report,
    ] {
        put_part(out, part);
    }
    if has_events {
        put_part(out, &Vec::from_iter(made.events.iter().map(|it| it as u8)));
    }
}

/// The next result, and the change's report.
pub fn read_result<'a>(reader: &mut Reader<'a>) -> Result<(Decision, &'a [u8]), Malformed> {
    let (kind, expires_at) = (reader.u8()?, reader.optional_time()?);
    let (attributes, value, report) = (reader.part()?, reader.part()?, reader.part()?);
    let (kind, events) = match kind.checked_sub(HAS_EVENTS) {
        Some(kind) => (kind, reader.part()?),
        None => (kind, &[][..]),
    };
    let made = Made {
        value: (kind == 2).then(|| value.to_vec().into()),
        attributes: attributes.to_vec().into(),
        expires_at,
        number: None,
        events: events
            .iter()
            .copied()
            .filter_map(Event::of_number)
            .collect(),
    };
    Ok((
        if kind == 0 {
            Err(Unchanged::Unmet)
        } else {
            Ok(made)
        },
        report,
    ))
}

/// Appends an item to those of a request for transactions. Without a value, it is the owner's own.
pub fn put_item(out: &mut Vec<u8>, key: &[u8], (version, origin): Stamp, item: &Made<'_>) {
    out.extend(version.get().to_le_bytes());
    out.extend(origin.0.to_le_bytes());
    put_result(out, Some(item), key, false);
}

fn read_item<'a>(reader: &mut Reader<'a>) -> Result<(&'a [u8], Stamp, Made<'static>), Malformed> {
    let stamp = (
        Version::new(reader.u64()?).ok_or(Malformed)?,
        Origin(reader.u32()?),
    );
    let (item, key) = read_result(reader)?;
    Ok((key, stamp, item.map_err(|_| Malformed)?))
}

/// A transaction's report, and its writes unless it has found further keys.
pub type Reported<'a> = (&'a [u8], Option<Writes>);

/// The next transaction's results.
pub fn read_writes<'a>(reader: &mut Reader<'a>) -> Result<Reported<'a>, Malformed> {
    let report = reader.part()?;
    let Ok(mut listed) = reader.part().map(Reader) else {
        return Ok((report, None));
    };
    let mut writes = Writes::new();
    while !listed.0.is_empty() {
        let position = listed.u32()? as usize;
        writes.push((
            position,
            read_result(&mut listed)?.0.map_err(|_| Malformed)?,
        ));
    }
    Ok((report, Some(writes)))
}

/// Runs a request's transactions, each on what those before have left. Returns whether one was slow,
/// or `None` if this owner lacks an item.
fn run_transactions(env: &Env, request: &[u8], now: UnixMs, results: &mut Vec<u8>) -> Option<bool> {
    let mut reader = Reader(request);
    let (ballot, mut items) = (
        Version::new(reader.u64().ok()?)?,
        Reader(reader.part().ok()?),
    );
    let sent = Vec::from_iter(std::iter::from_fn(|| read_item(&mut items).ok()));
    let mut stored = HashMap::new();
    for (key, stamp, item) in &sent {
        let is_meant = |own: &ItemView<'_>| {
            (own.version, own.origin) == *stamp || planted(Mutation::RunOnAnyBase)
        };
        let present = match item.value {
            Some(_) => item.present(stamp.0, now),
            None => {
                let own = env.local.shard().peek(KeyHash::of(key), key, now);
                Some(env.present_here(own.filter(is_meant)?))
            }
        };
        stored.extend(present.map(|present| (*key, present)));
    }
    let mut written = HashMap::<Box<[u8]>, Series<'_>>::new();
    while results.len() < RESULTS_BYTES_MAX
        && let Some(Change::Transaction(transaction)) =
            reader.part().ok().and_then(env.config.read_change)
    {
        let mut keys = Vec::<Box<[u8]>>::new();
        transaction.keys(&mut |key, _| {
            written.get_mut(key).into_iter().for_each(Series::catch_up);
            keys.push(key.into());
        });
        let present = |key: &[u8]| {
            let stored = stored.get(key).copied();
            match written.get(key) {
                Some(series) => series.present(stored.and_then(|it| it.base), ballot, now),
                None => stored.map(|it| it.for_change(|| transaction.works_on_parts())),
            }
        };
        let writes = transaction.decide(&Vec::from_iter(keys.iter().map(|key| present(key))), now);
        let (mut report, mut listed) = (Vec::new(), Vec::new());
        transaction.report(&mut report);
        put_part(results, &report);
        let Some(writes) = writes else {
            return Some(transaction.was_slow());
        };
        for (position, mut made) in writes {
            listed.extend((position as u32).to_le_bytes());
            put_result(&mut listed, Some(&made), &[], env.events.is_on());
            let key = &keys[position];
            made.expires_at = env.end_of(key, made.expires_at, now);
            match written.get_mut(key) {
                Some(series) => series.push(made),
                None => drop(written.insert(
                    key.clone(),
                    Series::new(made, stored.get(&**key).and_then(|it| it.rope)),
                )),
            }
        }
        put_part(results, &listed);
        if transaction.was_slow() {
            return Some(true);
        }
    }
    Some(false)
}

impl Replica {
    /// Serves a [`PeerOp::Run`](crate::cluster::message::PeerOp::Run). Returns whether it was slow.
    pub fn handle_run(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &QueryOp<'_>,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) -> bool {
        if is_record(op.key) {
            let mut results = Vec::new();
            let was_slow = run_transactions(env, op.request, now, &mut results);
            // The results are of no single item.
            let nothing = Held::of(Resident {
                version: Version::at(now),
                origin: env.local.origin(),
                tombstone: false,
                expires_at: None,
            });
            let held = was_slow.map(|_| Held {
                body: HeldBody::Reply(&results),
                ..nothing
            });
            let holding = self.holds(hash.partition());
            Answer::Read {
                holding,
                held,
                age: None,
            }
            .encode(reply);
            return was_slow == Some(true);
        }
        env.local.shard_mut().heed_soft_marks(hash, op.key, now);
        let Some(item) = env.local.shard().peek(hash, op.key, now) else {
            self.handle_read(env, hash, op.key, false, now, reply);
            return false;
        };
        let (mut reader, mut results, mut report) = (Reader(op.request), Vec::new(), Vec::new());
        let (mut series, mut was_slow) = (None::<Series<'_>>, false);
        let stored = env.present_here(item);
        while !was_slow
            && results.len() < RESULTS_BYTES_MAX
            && let Some(change) = read_change(env, op.key, &mut reader)
        {
            series.iter_mut().for_each(Series::catch_up);
            let present = match &series {
                Some(series) => series.present(stored.base, item.version, now),
                None => Some(stored),
            };
            if change.lacks_elements(present) {
                break;
            }
            let decision = change
                .make(Condition::Any, present, now)
                .map(Made::into_owned);
            report.clear();
            if let Change::Decided(decides) = &change {
                decides.report(&mut report);
            }
            put_result(
                &mut results,
                decision.as_ref().ok(),
                &report,
                env.events.is_on(),
            );
            was_slow = change.was_slow();
            if let Ok(mut made) = decision {
                made.expires_at = env.end_of(op.key, made.expires_at, now);
                match &mut series {
                    Some(series) => series.push(made),
                    None => series = Some(Series::new(made, item.value.rope())),
                }
            }
        }
        let held = Some(shown(item, HeldBody::Reply(&results)));
        let holding = self.holds(hash.partition());
        Answer::Read {
            holding,
            held,
            age: None,
        }
        .encode(reply);
        was_slow
    }
}
