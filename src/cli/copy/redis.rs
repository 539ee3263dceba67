//! Reads Redis or Valkey, alone or as a cluster, with SCAN. The server keeps serving its clients.

mod collections;

use std::collections::BTreeSet;
use std::time::Duration;

use redis::{
    Client, ClientTlsConfig, Connection, ConnectionAddr, ConnectionInfo, ErrorKind, InfoDict,
    IntoConnectionInfo, Pipeline, ProtocolVersion, RedisError, TlsCertificates, Value,
};

use super::Item;
use super::feed::{BATCH_BYTES_MAX, Feed};
use super::report::{Reason, Report};
use crate::cli::access::Access;
use crate::cli::failure::Failure;
use crate::cli::listing::Filter;
use crate::cli::retry::check_interrupt;
use crate::clients::keyspace::record::{Record, STRING};
use crate::clock::UnixMs;
use crate::namespace::Namespace;
use crate::runtime::wall_time;

/// The first and last slot of a range, and the host and port of its primary.
type Slots = BTreeSet<(i64, i64, String, u16)>;

pub struct Source {
    /// The server of the URL.
    seed: ConnectionInfo,
    /// The database that the URL names, if it names one.
    database: Option<u32>,
    timeout: Duration,
    /// `None` without cluster mode.
    slots: Option<Slots>,
}

/// A connection to one server.
struct Node {
    connection: Connection,
    address: String,
}

impl Source {
    pub fn open(url: &str, access: &Access) -> Result<Self, Failure> {
        let expected = "expected a URL such as redis://user:password@host:6379/0";
        let invalid = || Failure::Usage(format!("the Redis source is malformed: {expected}"));
        let mut seed = url.into_connection_info().map_err(|_| invalid())?;
        let mut login = seed.redis_settings().clone();
        let database = u32::try_from(login.db()).map_err(|_| invalid())?;
        let after_host = url
            .split(['?', '#'])
            .next()
            .and_then(|url| url.splitn(4, '/').nth(3));
        if let Some(password) = access.token.as_ref().filter(|_| login.password().is_none()) {
            login = login.set_password(password);
        }
        seed = seed.set_redis_settings(login.set_db(0).set_protocol(ProtocolVersion::RESP2));
        let mut source = Self {
            seed: with_tls(seed, access)?,
            database: after_host.filter(|path| !path.is_empty()).map(|_| database),
            timeout: access.timeout,
            slots: None,
        };
        source.slots = source.ask_slots()?;
        Ok(source)
    }

    fn connect(&self, info: ConnectionInfo) -> Result<Node, Failure> {
        let address = info.addr().to_string();
        let connect = || {
            let connection = Client::open(info)?.get_connection_with_timeout(self.timeout)?;
            connection.set_read_timeout(Some(self.timeout))?;
            connection.set_write_timeout(Some(self.timeout))?;
            Ok(connection)
        };
        match connect() {
            Ok(connection) => Ok(Node {
                connection,
                address,
            }),
            Err(error) => Err(failure(&address, &error)),
        }
    }

    fn ask_slots(&self) -> Result<Option<Slots>, Failure> {
        let mut node = self.connect(self.seed.clone())?;
        let info = node.info()?;
        let is_cluster = info
            .and_then(|info| info.get::<u8>("cluster_enabled"))
            .map(|flag| flag == 1);
        if is_cluster == Some(false) {
            return Ok(None);
        }
        match redis::cmd("CLUSTER")
            .arg("SLOTS")
            .query::<Vec<Vec<Value>>>(&mut node.connection)
        {
            Ok(ranges) => {
                let slots: Option<Slots> = ranges.iter().map(|range| slot_range(range)).collect();
                let malformed =
                    || Failure::Failed(format!("{} sent malformed slots", node.address));
                slots.map(Some).ok_or_else(malformed)
            }
            Err(error) if is_cluster.is_none() && error.code().is_some() => Ok(None),
            Err(error) => Err(failure(&node.address, &error)),
        }
    }

    /// Every primary. An empty host in the slots means the host that was asked.
    fn primaries(&self) -> Vec<ConnectionInfo> {
        let Some(slots) = &self.slots else {
            return vec![self.seed.clone()];
        };
        let addresses = BTreeSet::from_iter(slots.iter().map(|(_, _, host, port)| (host, *port)));
        let primary = |(own_host, own_port): (&String, u16)| {
            let mut address = self.seed.addr().clone();
            if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } =
                &mut address
            {
                *port = own_port;
                if !own_host.is_empty() {
                    host.clone_from(own_host);
                }
            }
            self.seed.clone().set_addr(address)
        };
        addresses.into_iter().map(primary).collect()
    }

    pub fn read(&self, filter: &Filter, feed: &mut Feed<'_>) -> Result<(), Failure> {
        // Every primary is asked first, so that an unreachable one fails the copy early.
        let mut parts = Vec::new();
        for primary in self.primaries() {
            let databases =
                self.databases(&mut self.connect(primary.clone())?, filter, feed.report)?;
            parts.extend(
                databases
                    .into_iter()
                    .map(|(database, keys)| (primary.clone(), database, keys)),
            );
        }
        let total: u64 = parts.iter().map(|(_, _, keys)| keys).sum();
        let mut listed = 0;
        for (primary, database, _) in parts {
            let mut node = self.connect(primary)?;
            if database != 0 {
                node.query::<()>(redis::cmd("SELECT").arg(database))?;
            }
            let mut cursor = 0_u64;
            loop {
                check_interrupt()?;
                let mut scan = redis::cmd("SCAN");
                scan.arg(cursor)
                    .arg("MATCH")
                    .arg(&filter.pattern[..])
                    .arg("COUNT")
                    .arg(feed.batch_keys());
                let keys: Vec<Vec<u8>>;
                (cursor, keys) = node.query(&scan)?;
                for keys in keys.chunks(feed.batch_keys()) {
                    node.read_keys(Namespace::of_database(database), keys, feed)?;
                }
                listed += keys.len() as u64;
                if filter.pattern == b"*" && total > 0 {
                    feed.report.progress(listed as f64 / total as f64);
                }
                if cursor == 0 {
                    break;
                }
            }
        }
        if self.slots.is_some() && self.ask_slots()? != self.slots {
            feed.report.doubt(
                "the cluster's slots moved during the copy, so keys may be missing; run it again",
            );
        }
        Ok(())
    }

    /// The databases to read, each with its number of keys, or 0 if that is unknown.
    fn databases(
        &self,
        node: &mut Node,
        filter: &Filter,
        report: &Report,
    ) -> Result<Vec<(u32, u64)>, Failure> {
        let info = node.info()?;
        let sizes = Vec::from_iter(info.iter().flat_map(|info| info.keys()).filter_map(|name| {
            let counts: String = info.as_ref()?.get(name)?;
            let keys = counts.split(',').next()?.strip_prefix("keys=")?;
            Some((
                name.strip_prefix("db")?.parse::<u32>().ok()?,
                keys.parse::<u64>().ok()?,
            ))
        }));
        let mut databases: BTreeSet<u32> = match self.database {
            Some(database) => [database].into(),
            None if !filter.namespaces.is_empty() => filter
                .namespaces
                .iter()
                .filter_map(|namespace| namespace.name().parse().ok())
                .collect(),
            None => sizes
                .iter()
                .map(|(database, _)| *database)
                .chain([0])
                .collect(),
        };
        databases.retain(|&database| filter.has_namespace(&Namespace::of_database(database)));
        if info.is_none() && self.database.is_none() && filter.namespaces.is_empty() {
            report.warn("the source refuses INFO, so only database 0 is copied; name others with --namespace");
        }
        if info.is_some_and(|info| info.contains_key(&"hypercache_version")) {
            report.warn("the source is a hypercache node; give its http:// address to copy all namespaces, flags and tags");
        }
        let size = |database| {
            sizes
                .iter()
                .find(|(known, _)| *known == database)
                .map_or(0, |(_, keys)| *keys)
        };
        Ok(databases
            .into_iter()
            .map(|database| (database, size(database)))
            .collect())
    }
}

fn with_tls(mut info: ConnectionInfo, access: &Access) -> Result<ConnectionInfo, Failure> {
    let mut address = info.addr().clone();
    let ConnectionAddr::TcpTls { insecure, .. } = &mut address else {
        return Ok(info);
    };
    *insecure |= !access.verifies_server;
    info = info.set_addr(address);
    let identity = |(client_cert, client_key)| ClientTlsConfig {
        client_cert,
        client_key,
    };
    let certificates = TlsCertificates {
        client_tls: access.cert_and_key_pem.clone().map(identity),
        root_cert: access.ca_pem.clone(),
    };
    match Client::build_with_tls(info, certificates) {
        Ok(client) => Ok(client.get_connection_info().clone()),
        // The error may quote a line of the private key.
        Err(_) => Err(Failure::Usage(
            "a TLS file of the source cannot be used".into(),
        )),
    }
}

fn slot_range(range: &[Value]) -> Option<(i64, i64, String, u16)> {
    let [
        Value::Int(first),
        Value::Int(last),
        Value::Array(primary),
        ..,
    ] = range
    else {
        return None;
    };
    let (host, port) = match &primary[..] {
        [Value::BulkString(host), Value::Int(port), ..] => {
            (String::from_utf8(host.clone()).ok()?, port)
        }
        [Value::Nil, Value::Int(port), ..] => (String::new(), port),
        _ => return None,
    };
    Some((*first, *last, host, u16::try_from(*port).ok()?))
}

fn failure(address: &str, error: &RedisError) -> Failure {
    let is_denied = matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"));
    match is_denied || error.kind() == ErrorKind::AuthenticationFailed {
        true => Failure::Denied(format!("Redis at {address}: {error}; see --source-token")),
        false => Failure::Failed(format!("Redis at {address}: {error}")),
    }
}

impl Node {
    fn query<T: redis::FromRedisValue>(&mut self, command: &redis::Cmd) -> Result<T, Failure> {
        command
            .query(&mut self.connection)
            .map_err(|error| failure(&self.address, &error))
    }

    /// `None` if the server does not allow INFO, as some hosted ones do not.
    fn info(&mut self) -> Result<Option<InfoDict>, Failure> {
        match redis::cmd("INFO").query(&mut self.connection) {
            Ok(info) => Ok(Some(info)),
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
            Err(error) => Err(failure(&self.address, &error)),
        }
    }

    /// One reply for each command, errors included.
    fn pipelined(&mut self, commands: &Pipeline) -> Result<Vec<Value>, Failure> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        // The crate's own pipelines wait for a timeout once per command if the server hangs.
        let mut exchange = || {
            self.connection
                .send_packed_command(&commands.get_packed_pipeline())?;
            (0..commands.len())
                .map(|_| self.connection.recv_response())
                .collect::<Result<_, _>>()
        };
        exchange().map_err(|error| failure(&self.address, &error))
    }

    /// Asks for the lengths first, so that only a bounded amount of values is in memory at once.
    fn read_keys(
        &mut self,
        namespace: Namespace,
        keys: &[Vec<u8>],
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let lengths = self.for_each_key(&["STRLEN"], keys)?;
        let (mut strings, mut others, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, length) in keys.iter().zip(lengths) {
            match length {
                Value::Int(length) => {
                    strings.push(key);
                    bytes += length as usize;
                }
                Value::ServerError(error) if error.code() == "WRONGTYPE" => others.push(key),
                reply => unreadable(&namespace, key, &reply, feed.report)?,
            }
            if bytes >= BATCH_BYTES_MAX {
                self.read_strings(namespace, &std::mem::take(&mut strings), feed)?;
                bytes = 0;
            }
        }
        self.read_strings(namespace, &strings, feed)?;
        self.read_others(namespace, &others, feed)
    }

    /// The replies to these commands for the first key, then for the second, and so on.
    fn for_each_key(
        &mut self,
        commands: &[&str],
        keys: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Value>, Failure> {
        let mut pipeline = redis::pipe();
        for key in keys {
            for command in commands {
                pipeline.cmd(command).arg(key.as_ref());
            }
        }
        self.pipelined(&pipeline)
    }

    fn read_strings(
        &mut self,
        namespace: Namespace,
        keys: &[&Vec<u8>],
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let asked_at = wall_time();
        let mut replies = self.for_each_key(&["GET", "PTTL"], keys)?.into_iter();
        for key in keys {
            match (
                replies.next().unwrap_or_default(),
                replies.next().unwrap_or_default(),
            ) {
                (Value::BulkString(value), ttl) => {
                    found(namespace, key, (STRING, value), &ttl, asked_at, feed)?
                }
                (reply, _) => unreadable(&namespace, key, &reply, feed.report)?,
            }
        }
        Ok(())
    }
}

/// Passes on a value and its kind, with the reply to its PTTL.
fn found(
    namespace: Namespace,
    key: &[u8],
    (kind, value): (u8, Vec<u8>),
    ttl: &Value,
    asked_at: UnixMs,
    feed: &mut Feed<'_>,
) -> Result<(), Failure> {
    let expires_at = match *ttl {
        Value::Int(-1) => None,
        Value::Int(ttl_ms @ 0..) => Some(UnixMs(asked_at.0.saturating_add(ttl_ms as u64))),
        _ => return unreadable(&namespace, key, ttl, feed.report),
    };
    feed.item(Item {
        kind,
        value: value.into(),
        expires_at,
        ..Record::of_key(namespace, key).into_owned()
    })
}

/// Reports a key for which the server gave this reply instead of data.
fn unreadable(
    namespace: &Namespace,
    key: &[u8],
    reply: &Value,
    report: &Report,
) -> Result<(), Failure> {
    match reply {
        Value::Nil | Value::Int(-2) => report.skip(namespace, key, Reason::Expired, ""),
        Value::ServerError(error) => {
            let why = format!("{} {}", error.code(), error.details().unwrap_or_default());
            report.skip(namespace, key, Reason::Unreadable, &why)
        }
        _ => report.skip(namespace, key, Reason::Unreadable, "the reply is malformed"),
    }
}
