//! Reads Redis or Valkey, alone or as a cluster, with SCAN. The server keeps serving its clients.
//!
//! | file | |
//! |---|---|
//! | [`connection`] | the socket and the login |
//! | [`session`], [`members`] | what each server allows; new connections after closed ones |
//! | [`sentinel`], [`databases`], [`slots`] | where keys are |
//! | [`values`], [`collections`] | from keys to items |
//! | [`destination`] | the other way: writes items |

mod collections;
mod connection;
mod databases;
mod destination;
mod members;
mod sentinel;
mod session;
mod slots;
mod values;

pub use destination::Destination;

use std::collections::{BTreeMap, BTreeSet};

use redis::{Cmd, IntoConnectionInfo, Value};

use super::feed::Feed;
use super::report::Report;
use crate::cli::access::{self, Access};
use crate::cli::arguments::SourceConnection;
use crate::cli::failure::Failure;
use crate::cli::listing::{Filter, REDIS_DATABASES};
use crate::namespace::Namespace;
use crate::slot::{SLOT_COUNT, slot_of};
use connection::{Address, Dialer};
use members::Members;
use session::Greeting;
use slots::Layout;
use values::Route;

/// How often keys are listed anew, because their slots moved or a cursor may have become invalid.
const RESCANS_MAX: usize = 5;

pub struct Source {
    members: Members,
    /// The databases that the user named; empty for all.
    named: Vec<u32>,
    /// Whether each database becomes the namespace of its number.
    pub keeps_numbers: bool,
    /// For the progress: how many keys the servers have, and how many of them have been listed.
    total: u64,
    listed: u64,
}

impl Source {
    pub fn open(
        url: &str,
        access: Access,
        options: &SourceConnection,
        namespaces: &[Namespace],
    ) -> Result<Self, Failure> {
        let expected = "expected a URL such as redis://user:password@host:6379/0";
        let invalid = || Failure::Usage(format!("the Redis source is malformed: {expected}"));
        let parsed = url.into_connection_info().map_err(|_| invalid())?;
        u32::try_from(parsed.redis_settings().db()).map_err(|_| invalid())?;
        let named = named_databases(database_in(url), namespaces)?;
        let passwords = access::source_passwords(options)?;
        let dialer = Dialer::new(&parsed, &access.with_source_tls(options)?, passwords)?;
        Ok(Self {
            members: Members::open(dialer, url)?,
            named,
            keeps_numbers: true,
            total: 0,
            listed: 0,
        })
    }

    pub fn is_one_database(&self) -> bool {
        self.named.len() == 1
    }

    pub fn read(&mut self, filter: &Filter, feed: &mut Feed<'_>) -> Result<(), Failure> {
        let seed = self.members.dialer.seed.clone();
        // A server that does not tell is read as a cluster: it then confirms all slots as its own.
        if self.members.get(&seed)?.0.greeting.is_cluster() != Some(false) {
            return self.read_cluster(filter, feed);
        }
        self.count(&seed)?;
        let route = Route {
            address: seed.clone(),
            is_importer: false,
        };
        check_replica(&seed, &self.members.get(&seed)?.0.greeting, feed.report);
        self.read_server(&route, &|_| true, filter, feed)?;
        let (session, dialer) = self.members.get(&seed)?;
        session.refresh(dialer)?;
        check_replica(&seed, &session.greeting, feed.report);
        Ok(())
    }

    /// A key that migrates is on the owner throughout its scan, or on the importer throughout the
    /// later one. Only slots that began to migrate meanwhile must be read again.
    fn read_cluster(&mut self, filter: &Filter, feed: &mut Feed<'_>) -> Result<(), Failure> {
        let all = BTreeSet::from_iter(0..SLOT_COUNT);
        let mut layout = slots::find(&mut self.members, &all, filter.prefix())?;
        if let unserved @ 1.. = all.len() - layout.len() {
            feed.report.doubt(&format!(
                "no primary serves {unserved} of the cluster's slots, so their keys are missing; \
                 repair the cluster, and run the copy again"
            ));
        }
        for route in routes(&layout).keys().filter(|route| !route.is_importer) {
            self.count(&route.address)?;
        }
        for _ in 0..=RESCANS_MAX {
            let mut routes = Vec::from_iter(routes(&layout));
            routes.sort_by_key(|(route, _)| route.is_importer);
            for (route, slots) in routes {
                self.read_server(&route, &|key| slots.contains(&slot_of(key)), filter, feed)?;
            }
            let read = layout.keys().copied().collect();
            let mut now = slots::find(&mut self.members, &read, filter.prefix())?;
            if now.len() < layout.len() {
                break;
            }
            now.retain(|slot, holders| holders.last() != layout[slot].last());
            if now.is_empty() {
                return Ok(());
            }
            layout = now;
        }
        feed.report.doubt(
            "the cluster's slots moved throughout the copy, so keys may be missing; run it again",
        );
        Ok(())
    }

    /// Adds the keys of a server to the total.
    fn count(&mut self, address: &Address) -> Result<(), Failure> {
        let mut sizes = databases::sizes(self.members.get(address)?.0);
        sizes.retain(|database, _| self.named.is_empty() || self.named.contains(database));
        self.total += sizes.values().sum::<u64>();
        Ok(())
    }

    fn read_server(
        &mut self,
        route: &Route,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        filter: &Filter,
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let (session, dialer) = self.members.get(&route.address)?;
        session.refresh(dialer)?;
        check_server(&session.greeting, feed.report);
        let databases = match self.named.is_empty() {
            true => databases::find(session, dialer, feed.report)?,
            false => self.named.clone(),
        };
        for database in databases {
            let has_keys = self.read_database(route, database, is_wanted, filter, feed)?;
            if has_keys && self.keeps_numbers && database >= REDIS_DATABASES {
                let text = format!(
                    "database {database} became namespace {database}, which only HTTP clients can \
                     reach: SELECT takes 0 to {}",
                    REDIS_DATABASES - 1
                );
                match filter.namespaces.is_empty() {
                    true => feed.report.doubt(&format!(
                        "{text}; copy it with --namespace {database}, and give a lower one as --destination-namespace"
                    )),
                    false => feed.report.warn(&text),
                }
            }
        }
        Ok(())
    }

    /// Returns whether it has any key that is wanted.
    fn read_database(
        &mut self,
        route: &Route,
        database: u32,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        filter: &Filter,
        feed: &mut Feed<'_>,
    ) -> Result<bool, Failure> {
        let (mut cursor, mut has_keys) = (0_u64, false);
        let (session, dialer) = self.members.get(&route.address)?;
        session.enter(dialer, database)?;
        let (mut reconnects, mut rescans) = (session.unverified_reconnects, 0);
        loop {
            let (session, dialer) = self.members.get(&route.address)?;
            let mut scan = command("SCAN");
            scan.arg(cursor).arg("MATCH").arg(&filter.pattern[..]);
            scan.arg("COUNT").arg(feed.batch_keys());
            let reply = session.ask(dialer, scan)?;
            let known = std::mem::replace(&mut reconnects, session.unverified_reconnects);
            if known != reconnects && cursor != 0 {
                (cursor, rescans) = (0, rescans + 1);
                if rescans > RESCANS_MAX {
                    return Err(Failure::Failed(format!(
                        "Redis at {} keeps closing the connection; \
                         allow +info, so that the copy can go on where it stopped",
                        route.address
                    )));
                }
                continue;
            }
            let page = redis::from_redis_value_ref(&reply);
            let mut keys: Vec<Vec<u8>>;
            (cursor, keys) = page.map_err(|_| route.address.unexpected(&reply))?;
            keys.retain(|key| is_wanted(key));
            for keys in keys.chunks(feed.batch_keys()) {
                values::read(&mut self.members, route, database, keys, feed)?;
            }
            has_keys |= !keys.is_empty();
            self.listed += keys.len() as u64;
            if filter.pattern == b"*" && self.total > 0 {
                feed.report.progress(self.listed as f64 / self.total as f64);
            }
            if cursor == 0 {
                return Ok(has_keys);
            }
        }
    }
}

/// The database that a URL names, if any.
pub fn database_in(url: &str) -> Option<u32> {
    let after_host = url.split(['?', '#']).next()?.splitn(4, '/').nth(3)?;
    after_host.trim_matches('/').parse().ok()
}

/// The databases that the URL and `--namespace` select; none for all.
fn named_databases(in_url: Option<u32>, namespaces: &[Namespace]) -> Result<Vec<u32>, Failure> {
    let mut named = BTreeSet::from_iter(namespaces.iter().filter_map(Namespace::database));
    named.retain(|&number| in_url.is_none_or(|only| only == number));
    match namespaces.first() {
        None => Ok(Vec::from_iter(in_url)),
        Some(first) if named.is_empty() => Err(Failure::Usage(format!(
            "--namespace {} selects nothing: it takes the number of a Redis database, \
             and the same as the URL if that has one",
            first.name()
        ))),
        Some(_) => Ok(Vec::from_iter(named)),
    }
}

/// The slots to read from each member.
fn routes(layout: &Layout) -> BTreeMap<Route, BTreeSet<u16>> {
    let mut routes = BTreeMap::<_, BTreeSet<_>>::new();
    for (&slot, holders) in layout {
        let importer = holders.importer.iter().map(|address| (address, true));
        for (address, is_importer) in importer.chain([(&holders.owner, false)]) {
            let route = Route {
                address: address.clone(),
                is_importer,
            };
            routes.entry(route).or_default().insert(slot);
        }
    }
    routes
}

fn check_server(greeting: &Greeting, report: &Report) {
    let policy = greeting.info("maxmemory_policy");
    let evicts_by_use = policy.is_none_or(|name| name.ends_with("lru") || name.ends_with("lfu"));
    if greeting.info("hypercache_version").is_some() {
        report.doubt(
            "the source is a hypercache node, whose Redis port does not give out all namespaces, \
             flags and tags; give its http:// address",
        );
    } else if evicts_by_use && !greeting.is_untouched {
        report.warn(
            "the copy counts as a use of every key, which changes what the source evicts next; \
             since Redis 7.2, allowing +client|no-touch prevents that",
        );
    }
}

fn check_replica(address: &Address, greeting: &Greeting, report: &Report) {
    let why = match greeting.info("master_link_status").as_deref() {
        Some("up") => return,
        Some(_) => {
            "is not in sync with its primary, so keys may be missing or old; copy from the primary, or once it is in sync"
        }
        None if greeting.info.is_none() && greeting.hello("role") == Some("replica") => {
            "refuses INFO, so it may be out of sync; copy from the primary, or allow +info"
        }
        None => return,
    };
    report.doubt(&format!("the replica at {address} {why}"));
}

/// A command of these words, to which arguments can be added.
fn command(words: &str) -> Cmd {
    let mut command = Cmd::new();
    for word in words.split(' ') {
        command.arg(word);
    }
    command
}

fn text(reply: &Value) -> Option<&str> {
    match reply {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// Whether the reply is an error that has these words.
fn says(reply: &Value, words: &str) -> bool {
    matches!(reply, Value::ServerError(error) if error.details().is_some_and(|all| all.contains(words)))
}
