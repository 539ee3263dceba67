//! Reads the values of keys, each together with its own TTL.
//!
//! Sizes are asked first, so that only a bounded amount of values is in memory at once.

use std::collections::BTreeMap;

use redis::{Cmd, Value};

use super::connection::{Address, Dialer, error_text};
use super::members::Members;
use super::session::Session;
use super::{collections, command};
use crate::cli::copy::Item;
use crate::cli::copy::feed::{BATCH_BYTES_MAX, Feed};
use crate::cli::copy::report::Reason;
use crate::cli::failure::Failure;
use crate::clock::UnixMs;
use crate::collections::Kind;
use crate::keyspace::record::{Record, STRING};
use crate::namespace::Namespace;
use crate::runtime::wall_time;

/// How often a key is read that keeps moving or changing meanwhile.
const ATTEMPTS_MAX: usize = 10;

/// Reading more at once would block the source for seconds.
const ELEMENTS_MAX: i64 = 1_000_000;

/// The size of an element if the source refuses MEMORY USAGE.
const ELEMENT_BYTES_GUESS: i64 = 256;

/// Where keys are read or written.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub address: Address,
    /// The server is importing their slots, and serves them only after ASKING.
    pub is_importer: bool,
}

impl Route {
    /// Where a reply from here points, if it is MOVED or ASK.
    pub fn redirected(&self, reply: &Value) -> Option<Self> {
        match reply {
            Value::ServerError(error) if matches!(error.code(), "MOVED" | "ASK") => Some(Self {
                address: self.address.redirected(error)?,
                is_importer: error.code() == "ASK",
            }),
            _ => None,
        }
    }

    /// One reply for each command. An importer gets ASKING before every `per_asking` of them.
    pub fn ask<C: IntoIterator<Item = Cmd>>(
        &self,
        session: &mut Session,
        dialer: &Dialer,
        commands: impl Fn() -> C,
        per_asking: usize,
    ) -> Result<Vec<Value>, Failure> {
        let replies = session.exchange_anew(dialer, || {
            let mut all = Vec::new();
            for (index, next) in commands().into_iter().enumerate() {
                if self.is_importer && index.is_multiple_of(per_asking) {
                    all.push(command("ASKING"));
                }
                all.push(next);
            }
            all
        })?;
        if !self.is_importer {
            return Ok(replies);
        }
        let (mut replies, mut own) = (replies.into_iter(), Vec::new());
        while let Some(asking) = replies.next() {
            // A refusal of ASKING is the cause of the redirections that follow it.
            own.extend(replies.by_ref().take(per_asking).map(|reply| match asking {
                Value::Okay => reply,
                _ => asking.clone(),
            }));
        }
        Ok(own)
    }
}

/// A key, and its type unless it is a string.
type Key<'k> = (&'k [u8], Option<Kind>);

/// The reply to a read, and when the key expires.
type Timed = (Value, Option<UnixMs>);

/// Copies or reports each key, wherever it has moved.
pub fn read(
    members: &mut Members,
    route: &Route,
    database: u32,
    keys: &[Vec<u8>],
    feed: &mut Feed<'_>,
) -> Result<(), Failure> {
    let mut open = BTreeMap::from([(
        route.clone(),
        Vec::from_iter(keys.iter().map(|key| &key[..])),
    )]);
    let namespace = Namespace::of_database(database);
    for attempt in 0..ATTEMPTS_MAX {
        for (route, keys) in std::mem::take(&mut open) {
            let (session, dialer) = members.get(&route.address)?;
            session.enter(dialer, database)?;
            let mut reader = Reader {
                session,
                dialer,
                route,
                namespace,
                is_first_attempt: attempt == 0,
                feed,
                again: &mut open,
            };
            reader.read(&keys)?;
        }
    }
    let why = "it moved or changed each time that it was read; run the copy again";
    let mut left = open.into_values().flatten();
    left.try_for_each(|key| feed.report.skip(&namespace, key, Reason::Unreadable, why))
}

/// One attempt at some keys of one server.
struct Reader<'a, 'f, 'k> {
    session: &'a mut Session,
    dialer: &'a Dialer,
    route: Route,
    namespace: Namespace,
    is_first_attempt: bool,
    feed: &'a mut Feed<'f>,
    /// The keys for the next attempt.
    again: &'a mut BTreeMap<Route, Vec<&'k [u8]>>,
}

fn on_key(words: &str, key: &[u8]) -> Cmd {
    let mut command = command(words);
    command.arg(key);
    command
}

impl<'k> Reader<'_, '_, 'k> {
    fn read(&mut self, keys: &[&'k [u8]]) -> Result<(), Failure> {
        let (mut sized, mut others) = (Vec::new(), Vec::new());
        let lengths = self.ask(keys.iter().map(|key| on_key("STRLEN", key)), 1)?;
        for (&key, length) in keys.iter().zip(lengths) {
            match length {
                Value::Int(length) => sized.push(((key, None), length)),
                Value::ServerError(error) if error.code() == "WRONGTYPE" => others.push(key),
                reply => self.missed(key, &reply)?,
            }
        }
        let collections = self.types(&others)?;
        sized.extend(self.sizes(&collections)?);
        let (mut batch, mut bytes) = (Vec::new(), 0_i64);
        for (key, size) in sized {
            batch.push(key);
            bytes = bytes.saturating_add(size);
            if bytes >= BATCH_BYTES_MAX as i64 {
                self.read_batch(&std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        self.read_batch(&batch)
    }

    /// The keys that are collections.
    fn types(&mut self, keys: &[&'k [u8]]) -> Result<Vec<(&'k [u8], Kind)>, Failure> {
        let mut known = Vec::new();
        let types = self.ask(keys.iter().map(|key| on_key("TYPE", key)), 1)?;
        for (&key, reply) in keys.iter().zip(types) {
            let Value::SimpleString(name) = reply else {
                self.missed(key, &reply)?;
                continue;
            };
            match Kind::ALL.into_iter().find(|kind| kind.name() == name) {
                Some(kind) => known.push((key, kind)),
                None if name == "none" => self.missed(key, &Value::Nil)?,
                None if name == "string" => self.repeat(key),
                None => self.skip(key, Reason::Type(name), "")?,
            }
        }
        Ok(known)
    }

    /// The collections that can be read, with their approximate sizes in bytes.
    fn sizes(&mut self, keys: &[(&'k [u8], Kind)]) -> Result<Vec<(Key<'k>, i64)>, Failure> {
        let commands = keys
            .iter()
            .flat_map(|&(key, kind)| [collections::count(key, kind), on_key("MEMORY USAGE", key)]);
        let mut sized = Vec::new();
        for (&(key, kind), sizes) in keys.iter().zip(self.ask(commands, 1)?.chunks(2)) {
            match sizes {
                [Value::Int(count), _] if *count > ELEMENTS_MAX => {
                    let why = format!("it has {count} elements, more than {ELEMENTS_MAX}");
                    self.skip(key, Reason::Unreadable, &why)?;
                }
                [Value::Int(_), Value::Int(usage)] => sized.push(((key, Some(kind)), *usage)),
                [Value::Int(count), _] => {
                    sized.push(((key, Some(kind)), count * ELEMENT_BYTES_GUESS));
                }
                _ => self.missed(key, &sizes[0])?,
            }
        }
        Ok(sized)
    }

    fn read_batch(&mut self, keys: &[Key<'k>]) -> Result<(), Failure> {
        let mut hashes = Vec::new();
        for (&(key, kind), timed) in keys.iter().zip(self.read_with_ttls(keys)?) {
            match timed {
                None => self.repeat(key),
                Some((Value::Array(parts), at))
                    if kind == Some(Kind::Hash) && !parts.is_empty() =>
                {
                    hashes.push((key, (Value::Array(parts), at)));
                }
                Some(timed) => self.found((key, kind), timed)?,
            }
        }
        self.check_fields(hashes)
    }

    /// `None` for a key that changed between the read of its value and that of its TTL.
    fn read_with_ttls(&mut self, keys: &[Key<'k>]) -> Result<Vec<Option<Timed>>, Failure> {
        let is_atomic = self.session.greeting.has_transactions;
        let mut commands = Vec::new();
        for &(key, kind) in keys {
            let read = kind.map_or_else(|| on_key("GET", key), |kind| collections::read(key, kind));
            let ttl = on_key("PTTL", key);
            match is_atomic {
                true => commands.extend([command("MULTI"), read, ttl, command("EXEC")]),
                // The user may only read. A write in between shows as a change of the TTL.
                false => commands.extend([ttl.clone(), read, ttl]),
            }
        }
        let (per_key, per_asking) = if is_atomic { (4, 4) } else { (3, 1) };
        let mut replies = self.ask(commands, per_asking)?.into_iter();
        let asked_at = self.session.asked_at;
        let elapsed_ms = wall_time().0.saturating_sub(asked_at.0) as i64 + 1;
        let timed = |value, ttl| match ttl {
            Value::Int(-1) => (value, None),
            Value::Int(ttl_ms @ 0..) => (
                value,
                Some(UnixMs(asked_at.0.saturating_add(ttl_ms as u64))),
            ),
            Value::Int(_) => (Value::Nil, None),
            other => (other, None),
        };
        let of_key = |_| {
            let mut own = Vec::from_iter(replies.by_ref().take(per_key));
            if let Some(error) = own
                .iter()
                .position(|reply| matches!(reply, Value::ServerError(_)))
            {
                return Some((own.swap_remove(error), None));
            }
            if is_atomic {
                own = own.pop()?.into_sequence().ok()?;
            }
            let (ttl, value) = (own.pop()?, own.pop()?);
            let is_steady = match (own.pop(), &ttl) {
                (Some(Value::Int(before @ 0..)), Value::Int(after @ 0..)) => {
                    (0..=elapsed_ms).contains(&(before - after))
                }
                (before, after) => before.is_none_or(|before| before == *after),
            };
            is_steady.then(|| timed(value, ttl))
        };
        Ok(keys.iter().map(of_key).collect())
    }

    /// Passes on the hashes in which no field has a TTL. Here such a field would never expire.
    fn check_fields(&mut self, hashes: Vec<(&'k [u8], Timed)>) -> Result<(), Failure> {
        let has_field_ttls = self.session.greeting.has_field_ttls;
        let commands = hashes.iter().filter(|_| has_field_ttls);
        let commands = commands.map(|(key, (fields, _))| collections::field_ttls(key, fields));
        let mut replies = self.ask(commands, 1)?.into_iter();
        for (key, timed) in hashes {
            match replies.next().unwrap_or(Value::Array(Vec::new())) {
                Value::Array(ttls) if ttls.iter().any(|ttl| matches!(ttl, Value::Int(0..))) => {
                    let why = "fields of this hash have TTLs, which hypercache lacks; HPERSIST removes them";
                    self.skip(key, Reason::Type("hash-with-field-ttl".into()), why)?;
                }
                // A field that is gone by now may have had one. In a busy hash, one is always gone.
                Value::Array(ttls) if self.is_first_attempt && ttls.contains(&Value::Int(-2)) => {
                    self.repeat(key);
                }
                Value::Array(_) => self.found((key, Some(Kind::Hash)), timed)?,
                reply => self.missed(key, &reply)?,
            }
        }
        Ok(())
    }

    fn found(&mut self, (key, kind): Key<'k>, (reply, expires_at): Timed) -> Result<(), Failure> {
        let (kind, value) = match (kind, reply) {
            (None, Value::BulkString(value)) => (STRING, value),
            (_, Value::Array(parts)) if parts.is_empty() => return self.missed(key, &Value::Nil),
            (kind, reply) => match kind.and_then(|kind| collections::encode(kind, &reply)) {
                Some(encoded) => encoded,
                None => return self.missed(key, &reply),
            },
        };
        self.feed.item(Item {
            kind,
            value: value.into(),
            expires_at,
            ..Record::of_key(self.namespace, key).into_owned()
        })
    }

    /// Deals with a key for which the server gave this reply instead of data.
    fn missed(&mut self, key: &'k [u8], reply: &Value) -> Result<(), Failure> {
        let error = match reply {
            Value::ServerError(error) => error,
            Value::Nil => return self.skip(key, Reason::Expired, ""),
            _ => return self.skip(key, Reason::Unreadable, "the reply is malformed"),
        };
        match (error.code(), self.route.redirected(reply)) {
            (_, Some(route)) => self.again.entry(route).or_default().push(key),
            ("WRONGTYPE", _) => self.repeat(key),
            _ => self.skip(key, Reason::Unreadable, &error_text(error))?,
        }
        Ok(())
    }

    fn repeat(&mut self, key: &'k [u8]) {
        self.again.entry(self.route.clone()).or_default().push(key);
    }

    fn skip(&self, key: &[u8], reason: Reason, why: &str) -> Result<(), Failure> {
        self.feed.report.skip(&self.namespace, key, reason, why)
    }

    fn ask(
        &mut self,
        commands: impl IntoIterator<Item = Cmd, IntoIter: Clone>,
        per_asking: usize,
    ) -> Result<Vec<Value>, Failure> {
        let commands = commands.into_iter();
        (self.route).ask(self.session, self.dialer, || commands.clone(), per_asking)
    }
}
