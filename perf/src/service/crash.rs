//! What a crash costs the service: for how long a write fails, and how many acknowledged writes are lost.

use std::collections::HashMap;
use std::collections::hash_map::Entry::{Occupied, Vacant};
use std::io;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::distance::CLIENTS_ZONE;
use hypercache_perf::resp::Value;
use hypercache_perf::{fail, in_parallel, joined};

use super::Options;
use super::servers::{Server, deploy};
use crate::cases::name_of;
use crate::report::{Table, Targets};
use crate::slots::{Slots, slot};

const WRITERS: usize = 8;
/// A node or a primary in the service's zone.
const VICTIM: usize = CLIENTS_ZONE;
/// When the fault begins, and when the last write does.
const FAULT_AT: Duration = Duration::from_secs(1);
const LOAD: Duration = Duration::from_secs(3);
/// For how long the victim is cut off from the other servers before it dies.
const FAULTS: [(&str, Duration); 2] = [
    ("killed", Duration::ZERO),
    ("cut off, then killed", Duration::from_secs(1)),
];
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const WAIT_TIMEOUT_MS: &str = "1000";
const OUTAGE_MAX: Duration = Duration::from_secs(60);

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let unfit = [Server::ValkeyProxy, Server::ValkeyWait];
    if let Some(server) = options.servers.iter().find(|it| unfit.contains(it)) {
        return fail(format!(
            "{} cannot write again while a primary stays away",
            name_of(server)
        ));
    }
    options.distance().enter()?;
    let (mut table, mut lost_by_us) = (Table::default(), 0);
    for (fault, cut_off) in FAULTS.repeat(options.rounds.get()) {
        for &server in &options.servers {
            let row = format!("{}, {fault}", name_of(&server));
            let writers = crash(server, cut_off, options)?;
            let slowest = writers
                .iter()
                .map(|it| it.slowest)
                .max()
                .unwrap_or_default();
            let acknowledged: usize = writers.iter().map(|it| it.acknowledged).sum();
            let lost: usize = writers.iter().map(|it| it.lost).sum();
            table.push(
                &row,
                "slowest write with its retries, s",
                slowest.as_secs_f64(),
            );
            table.push(&row, "acknowledged writes", acknowledged as f64);
            table.push(&row, "of them lost", lost as f64);
            lost_by_us += if server.is_ours() { lost } else { 0 };
        }
    }
    print!("{table}");
    targets.at_most("acknowledged writes lost", lost_by_us as f64, 0.0);
    Ok(())
}

/// Starts a cluster, and kills one of its servers beside the writers.
fn crash(server: Server, cut_off: Duration, options: &Options) -> io::Result<Vec<Writes>> {
    let mut deployment = deploy(server, None, options)?;
    let seeds = &deployment.addresses;
    let cluster = &mut deployment.cluster;
    let nodes = Vec::from_iter(cluster.addresses.iter().map(|it| it.redis.clone()));
    let write = |writer: usize| {
        let route = match server {
            Server::Service => Route::Service {
                nodes: &nodes,
                turn: writer,
            },
            _ => Route::Cluster {
                seed: &seeds[VICTIM],
                survivor: &seeds[VICTIM + 1],
                map: None,
            },
        };
        let connections = HashMap::new();
        let waits_for = server.waits_for();
        Client {
            route,
            connections,
            waits_for,
        }
        .write_and_check(writer)
    };
    thread::scope(|scope| {
        let writers = scope.spawn(|| in_parallel(0..WRITERS, write));
        sleep(FAULT_AT);
        if let Some(hosts) = cluster.hosts.as_ref().filter(|_| !cut_off.is_zero()) {
            hosts.cut_off(VICTIM);
            sleep(cut_off);
        }
        cluster.nodes[VICTIM] = None;
        joined(writers.join())
    })
}

#[derive(Default)]
struct Writes {
    slowest: Duration,
    acknowledged: usize,
    lost: usize,
}

enum Route<'a> {
    /// Each new connection goes to the next node.
    Service { nodes: &'a [String], turn: usize },
    /// The first map is that of the service's zone. After each failure, the survivor's is loaded.
    Cluster {
        seed: &'a str,
        survivor: &'a str,
        map: Option<(Slots, Vec<String>)>,
    },
}

impl Route<'_> {
    fn server(&mut self, key: &str) -> io::Result<String> {
        match self {
            Self::Service { nodes, turn } => Ok(nodes[*turn % nodes.len()].clone()),
            Self::Cluster {
                map: Some((slots, shards)),
                ..
            } => Ok(shards[slots.server(slot(key))].clone()),
            Self::Cluster { seed, map, .. } => {
                let mut shards = Vec::new();
                *map = Some((Slots::ask(seed, &mut shards)?, shards));
                self.server(key)
            }
        }
    }

    fn note_failure(&mut self) {
        match self {
            Self::Service { turn, .. } => *turn += 1,
            Self::Cluster {
                seed,
                survivor,
                map,
            } => (*seed, *map) = (*survivor, None),
        }
    }
}

struct Client<'a> {
    route: Route<'a>,
    connections: HashMap<String, Connection>,
    waits_for: Option<usize>,
}

impl Client<'_> {
    /// Stores one new key after the other, and then reads them all.
    fn write_and_check(&mut self, writer: usize) -> io::Result<Writes> {
        let key = |number: usize| format!("{writer}:{number}");
        let (began, mut writes) = (Instant::now(), Writes::default());
        while began.elapsed() < LOAD {
            let sent = Instant::now();
            self.ask_until_served(&["SET", &key(writes.acknowledged), "1"])?;
            writes.slowest = writes.slowest.max(sent.elapsed());
            writes.acknowledged += 1;
        }
        for number in 0..writes.acknowledged {
            let value = self.ask_until_served(&["GET", &key(number)])?;
            writes.lost += usize::from(matches!(value, Value::Null));
        }
        Ok(writes)
    }

    fn ask_until_served(&mut self, words: &[&str]) -> io::Result<Value> {
        let began = Instant::now();
        loop {
            match self.ask(words) {
                Ok(value) => return Ok(value),
                Err(error) if began.elapsed() > OUTAGE_MAX => {
                    return fail(format!("the outage has no end: {error}"));
                }
                Err(_) => sleep(RETRY_PAUSE),
            }
            self.connections.clear();
            self.route.note_failure();
        }
    }

    fn ask(&mut self, words: &[&str]) -> io::Result<Value> {
        let connection = match self.connections.entry(self.route.server(words[1])?) {
            Occupied(known) => known.into_mut(),
            Vacant(new) => {
                let connection = Connection::open(new.key())?;
                new.insert(connection)
            }
        };
        let reply = connection.ask(words)?;
        if let Some(replicas) = self.waits_for.filter(|_| words[0] == "SET") {
            let reached = connection.ask(&["WAIT", &replicas.to_string(), WAIT_TIMEOUT_MS])?;
            if reached.number() < Some(replicas as i64) {
                return fail(format!("the write reached {reached} replicas"));
            }
        }
        Ok(reply)
    }
}
