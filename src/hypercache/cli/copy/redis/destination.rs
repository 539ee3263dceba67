//! Writes items to Redis or Valkey, alone or as a cluster.
//!
//! One command stores a key with its TTL, and only if it is missing: SET a string, and RESTORE a collection. So clients
//! never see a part of a value, and a write can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::{Cmd, IntoConnectionInfo, Value};

use super::connection::{Address, Dialer, error_text};
use super::members::Members;
use super::session::LARGE_BYTES;
use super::values::Route;
use super::{command, database_in, says, slots};
use crate::cli::access::{self, Access};
use crate::cli::arguments::Copy;
use crate::cli::copy::Item;
use crate::cli::copy::report::{Reason, Report};
use crate::cli::copy::sample::Sample;
use crate::cli::failure::Failure;
use crate::collections::{self, Collection, Editor, Entry, Kind};
use crate::commands::change::LOCK_BYTES_MAX;
use crate::keyspace::record::{self, STRING};
use crate::redis::dump_of;
use crate::runtime::wall_time;
use crate::slot::{SLOT_COUNT, slot_of};
use crate::store::Attributes;

/// How many redirections are followed for one key.
const HOPS_MAX: usize = 10;

pub struct Destination {
    /// The workers take turns: a server runs one command at a time anyway.
    servers: Mutex<Servers>,
    /// The database that the URL names.
    only: Option<u32>,
    overwrites: bool,
    /// The databases and keys of copied items.
    sample: Sample<(u32, Vec<u8>)>,
}

struct Servers {
    members: Members,
    /// By slot. Empty unless it is a cluster.
    owners: BTreeMap<u16, Address>,
}

/// Why an item is not stored, and the details.
type Skip = (Reason, String);

/// An item that Redis can store.
struct Write {
    item: Item,
    database: u32,
    /// The argument of RESTORE, unless it is a string.
    dump: Option<Vec<u8>>,
}

impl Destination {
    /// Fails unless every primary is reachable and takes writes.
    pub fn open(url: &str, access: &Access, options: &Copy) -> Result<Self, Failure> {
        let expected = "expected a URL such as redis://user:password@host:6379";
        let invalid = || Failure::Usage(format!("the Redis destination is malformed: {expected}"));
        let parsed = url.into_connection_info().map_err(|_| invalid())?;
        u32::try_from(parsed.redis_settings().db()).map_err(|_| invalid())?;
        let passwords = access::passwords(
            "--destination-token-file",
            options.destination_token_file.as_deref(),
            options.destination_token.as_deref(),
        )?;
        let members = Members::open(Dialer::new(&parsed, access, passwords)?, url)?;
        Ok(Self {
            servers: Servers::find(members)?.into(),
            only: database_in(url),
            overwrites: options.overwrite,
            sample: Sample::default(),
        })
    }

    fn servers(&self) -> MutexGuard<'_, Servers> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the items, or reports why not.
    pub fn store(&self, items: Vec<Item>, report: &Report) -> Result<(), Failure> {
        let mut writes = Vec::new();
        for mut item in items {
            match self.prepare(&mut item) {
                Ok((database, dump)) => writes.push(Write {
                    item,
                    database,
                    dump,
                }),
                Err((reason, why)) => report.skip(&item.namespace, &item.key, reason, &why)?,
            }
        }
        for large in Vec::from_iter(writes.extract_if(.., |it| it.bytes() >= LARGE_BYTES)) {
            self.write(vec![large], report)?;
        }
        self.write(writes, report)
    }

    fn write(&self, writes: Vec<Write>, report: &Report) -> Result<(), Failure> {
        let keys = Vec::from_iter(writes.iter().map(|it| (it.database, &*it.item.key)));
        let replies =
            (self.servers()).ask(&keys, |index| writes[index].command(self.overwrites))?;
        let (mut stored, mut failure) = (Vec::new(), None);
        for (Write { item, database, .. }, (address, reply)) in writes.into_iter().zip(replies) {
            match outcome(&address, &reply) {
                Ok(None) => {
                    report.dropped(&item, &attribute_names(&item))?;
                    let name = || (database, item.key.to_vec());
                    self.sample.add(&item.key, name, item.expires_at);
                    stored.push(item);
                }
                Ok(Some((reason, why))) => report.skip(&item.namespace, &item.key, reason, &why)?,
                Err(fatal) => failure = Some(fatal),
            }
        }
        report.copied(&stored);
        failure.map_or(Ok(()), Err)
    }

    /// The database and the dump of an item, or why it is skipped.
    fn prepare(&self, item: &mut Item) -> Result<(u32, Option<Vec<u8>>), Skip> {
        let refused = |why: &str| (Reason::Refused, why.to_owned());
        let database = item.namespace.database();
        let database = database.ok_or_else(|| {
            refused("Redis has only numbered databases; see --destination-namespace")
        })?;
        if let Some(only) = self.only.filter(|&only| only != database) {
            return Err(refused(&format!(
                "it belongs in database {database}, and the URL names only {only}; to move a namespace there, select it with --namespace"
            )));
        }
        // Redis would tell nobody to recompute a stale value.
        if let Some(until) = Attributes::of(&item.attributes).fresh_until() {
            item.expires_at = Some(item.expires_at.map_or(until, |at| at.min(until)));
        }
        if item.expires_at.is_some_and(|at| at <= wall_time()) {
            return Err((Reason::Expired, String::new()));
        }
        let as_hash;
        let (kind, value) = match (item.kind, Entry::of(&item.value)) {
            (STRING, None) => return Ok((database, None)),
            (STRING, Some(entry)) => {
                let field = |(name, value)| (name, collections::Value::Bytes(value));
                as_hash = Editor::build(Kind::Hash, entry.fields().map(field)).unwrap_or_default();
                (Kind::Hash, &as_hash[..])
            }
            (number, _) => match Kind::of_number(number) {
                Some(kind) => (kind, &*item.value),
                None => return Err((Reason::Type(record::kind_name(number)), String::new())),
            },
        };
        let collection = Collection::parse(kind, value).filter(Collection::is_consistent);
        let collection = collection.ok_or_else(|| refused("the collection is malformed"))?;
        Ok((database, Some(dump_of(collection))))
    }

    pub fn check_sample(&self, report: &Report) -> Result<(), Failure> {
        let has = |(database, key): &(u32, Vec<u8>)| {
            let exists = |_| command("EXISTS").arg(&key[..]).clone();
            match &self.servers().ask(&[(*database, key)], exists)?[0] {
                (_, Value::Int(count)) => Ok(*count > 0),
                (address, reply) => Err(address.unexpected(reply)),
            }
        };
        let cause = "it may be full, and evict them; raise its maxmemory";
        self.sample.check_destination(has, cause, report)
    }
}

impl Write {
    fn bytes(&self) -> usize {
        self.dump.as_ref().map_or(self.item.value.len(), Vec::len)
    }

    fn command(&self, overwrites: bool) -> Cmd {
        let item = &self.item;
        // Relative, because the clocks may differ.
        let ttl_ms = (item.expires_at).map(|at| at.0.saturating_sub(wall_time().0).max(1));
        let mut write = Cmd::new();
        match &self.dump {
            None => (write.arg("SET").arg(&*item.key).arg(&*item.value))
                .arg(ttl_ms.map(|ttl_ms| ("PX", ttl_ms)))
                .arg((!overwrites).then_some("NX")),
            Some(dump) => (write.arg("RESTORE").arg(&*item.key))
                .arg(ttl_ms.unwrap_or(0))
                .arg(&dump[..])
                .arg(overwrites.then_some("REPLACE")),
        };
        write
    }
}

/// What an item has that Redis cannot store.
fn attribute_names(item: &Item) -> Vec<&'static str> {
    let attributes = Attributes::of(&item.attributes);
    // A node keeps by itself what looks like a lock. Redis never did that for its clients, so they lose nothing.
    let is_like_a_lock =
        item.kind != STRING || item.expires_at.is_some() && item.value.len() <= LOCK_BYTES_MAX;
    let all = [
        ("flags", attributes.client_flags() != 0),
        ("content-type", attributes.content_type().is_some()),
        ("content-encoding", attributes.content_encoding().is_some()),
        ("tags", attributes.tags().next().is_some()),
        ("keep", attributes.is_kept() && !is_like_a_lock),
    ];
    Vec::from_iter(
        all.into_iter()
            .filter_map(|(name, has)| has.then_some(name)),
    )
}

/// `None` if the write has stored its key, or else why the key is skipped. A failure concerns all further keys too.
fn outcome(address: &Address, reply: &Value) -> Result<Option<Skip>, Failure> {
    let error = match reply {
        Value::Okay => return Ok(None),
        Value::Nil => return Ok(Some((Reason::Exists, String::new()))),
        Value::ServerError(error) => error,
        _ => return Err(address.unexpected(reply)),
    };
    match error.code() {
        "BUSYKEY" => Ok(Some((Reason::Exists, String::new()))),
        "OOM" => Err(Failure::Failed(format!(
            "Redis at {address} is full; raise its maxmemory, and run the copy again"
        ))),
        "READONLY" => Err(is_replica(address)),
        "NOPERM" if says(reply, "'set'") => Err(address.unexpected(reply)),
        // The reply to an unknown command quotes the value.
        _ if says(reply, "unknown command") || says(reply, "'restore'") => {
            let why = "a collection needs RESTORE, which Redis does not let this user run";
            Ok(Some((Reason::Refused, why.into())))
        }
        _ if says(reply, "invalid bulk length") => {
            let why = "Redis takes no value of this size; raise its proto-max-bulk-len and client-query-buffer-limit, or --timeout";
            Ok(Some((Reason::Refused, why.into())))
        }
        "ERR" | "NOPERM" | "MOVED" | "ASK" => Ok(Some((Reason::Refused, error_text(error)))),
        _ => Err(address.unexpected(reply)),
    }
}

fn is_replica(address: &Address) -> Failure {
    Failure::Failed(format!(
        "Redis at {address} is a replica; copy to its primary"
    ))
}

impl Servers {
    fn find(mut members: Members) -> Result<Self, Failure> {
        let seed = members.dialer.seed.clone();
        let greeting = &members.get(&seed)?.0.greeting;
        if greeting.info("hypercache_version").is_some() {
            return Err(Failure::Usage(
                "the destination is a hypercache node; give its http:// address".into(),
            ));
        }
        let mut owners = BTreeMap::new();
        // A server that does not tell still redirects.
        if greeting.is_cluster() == Some(true) {
            let layout = slots::find(&mut members, &BTreeSet::from_iter(0..SLOT_COUNT), b"")?;
            if let unserved @ 1.. = usize::from(SLOT_COUNT) - layout.len() {
                return Err(Failure::Failed(format!(
                    "no primary serves {unserved} of the destination's slots; repair that cluster first"
                )));
            }
            owners.extend(layout.into_iter().map(|(slot, it)| (slot, it.owner)));
        } else if greeting.info("master_link_status").is_some() {
            return Err(is_replica(&seed));
        }
        Ok(Self { members, owners })
    }

    /// Sends one command for each key, to wherever it is. Returns the replies in the order of the keys, with their senders.
    fn ask(
        &mut self,
        keys: &[(u32, &[u8])],
        command_for: impl Fn(usize) -> Cmd,
    ) -> Result<Vec<(Address, Value)>, Failure> {
        let seed = self.members.dialer.seed.clone();
        let mut replies = vec![(seed.clone(), Value::Nil); keys.len()];
        let mut open = BTreeMap::<_, Vec<usize>>::new();
        for (index, &(database, key)) in keys.iter().enumerate() {
            let route = Route {
                address: self.owners.get(&slot_of(key)).unwrap_or(&seed).clone(),
                is_importer: false,
            };
            open.entry((route, database)).or_default().push(index);
        }
        for _ in 0..HOPS_MAX {
            for ((route, database), indexes) in std::mem::take(&mut open) {
                let commands = || indexes.iter().map(|&index| command_for(index));
                let own = self.ask_one(&route, database, commands)?;
                for (&index, reply) in indexes.iter().zip(own) {
                    if let Some(next) = route.redirected(&reply) {
                        if !next.is_importer {
                            (self.owners).insert(slot_of(keys[index].1), next.address.clone());
                        }
                        open.entry((next, database)).or_default().push(index);
                    }
                    replies[index] = (route.address.clone(), reply);
                }
            }
        }
        Ok(replies)
    }

    /// The commands are made anew for each attempt, because their TTLs run out.
    fn ask_one<C: ExactSizeIterator<Item = Cmd>>(
        &mut self,
        route: &Route,
        database: u32,
        commands: impl Fn() -> C,
    ) -> Result<Vec<Value>, Failure> {
        let (session, dialer) = self.members.get(&route.address)?;
        match session.select(dialer, database)? {
            Ok(()) => route.ask(session, dialer, commands, 1),
            Err(refusal) => Ok(vec![refusal; commands().len()]),
        }
    }
}
