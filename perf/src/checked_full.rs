//! A load for a full cluster, through all three protocols at their default consistency. It checks
//! that no superseded value returns, and that no lock has two holders. Misses are allowed.
//!
//! Each key belongs to one client, which numbers its writes. A read at ONE may be stale until the
//! node is repaired, so a value has *returned* if it is served [`STALE_MAX`] after an acknowledged
//! write replaced it, or when the load is over and that much time has passed. A write without a clear
//! answer may take effect at any later time, so its value never counts as replaced.
//!
//! All clients race for the same locks, which are never released. One write in four is of a new,
//! large value, which turns the cache over.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::cache_client::{CacheClient, Protocol, Reply, Request};
use crate::chance::{Random, Zipf};
use crate::checked::{Finding, Kind, Load, Report, Workload};
use crate::joined;

/// The memory limit of a node that this load keeps full.
pub const MEMORY_LIMIT: &str = "16MiB";

/// How long a node may serve a replaced value: the longest freeze of the soak, and two sync intervals.
const STALE_MAX: Duration = Duration::from_secs(35);

const FILLER_BYTES: usize = 8_000;

/// Clients race for a new lock this often, and for each of the last [`LOCKS`].
const LOCK_INTERVAL_MS: u128 = 50;
const LOCKS: usize = 1_000;
/// Longer than anybody races for a lock.
const LOCK_SECONDS: u32 = 120;

/// A node's address for each of [`Protocol::ALL`].
pub type Ports = [String; 3];

/// Clients at work; stopped when dropped.
pub struct FullClients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<io::Result<Report>>>,
}

struct Shared {
    workload: Workload,
    /// Where each is, and whether it is in service.
    nodes: Vec<(Ports, AtomicBool)>,
    began: Instant,
    /// To whom each lock was granted, when, and through which node.
    holders: Mutex<HashMap<usize, String>>,
    findings: AtomicU64,
    over: AtomicBool,
}

impl FullClients {
    /// Sets the clients to work on these nodes.
    pub fn start(workload: Workload, nodes: Vec<Ports>) -> Self {
        let shared = Arc::new(Shared {
            workload,
            nodes: nodes
                .into_iter()
                .map(|ports| (ports, AtomicBool::new(true)))
                .collect(),
            began: Instant::now(),
            holders: Mutex::default(),
            findings: AtomicU64::new(0),
            over: AtomicBool::new(false),
        });
        let clients = (0..shared.workload.clients).map(|number| Client::new(number, &shared));
        let threads = clients.map(|client| thread::spawn(move || client.work()));
        Self {
            threads: threads.collect(),
            shared,
        }
    }
}

impl Load for FullClients {
    fn findings(&self) -> u64 {
        self.shared.findings.load(Ordering::Relaxed)
    }

    fn set_in_service(&self, node: usize, in_service: bool) {
        self.shared.nodes[node]
            .1
            .store(in_service, Ordering::Relaxed);
    }

    fn finish(mut self: Box<Self>) -> io::Result<Report> {
        self.shared.over.store(true, Ordering::Relaxed);
        let mut report = Report::default();
        for thread in self.threads.drain(..) {
            report.add(joined(thread.join())?);
        }
        Ok(report)
    }
}

impl Drop for FullClients {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

/// What a client knows of one of its keys.
#[derive(Clone, Default)]
struct Writes {
    /// For each write, when an acknowledged later one replaced it.
    replaced: Vec<Option<Instant>>,
    /// The last acknowledged write.
    last: Option<usize>,
}

struct Client {
    number: usize,
    shared: Arc<Shared>,
    random: Random,
    popularity: Zipf,
    connections: HashMap<(usize, usize), CacheClient>,
    keys: Vec<Writes>,
    /// The address of the last request.
    asked: String,
    report: Report,
}

impl Client {
    fn new(number: usize, shared: &Arc<Shared>) -> Self {
        let workload = &shared.workload;
        let keys = workload.written.div_ceil(workload.clients);
        Self {
            number,
            shared: Arc::clone(shared),
            random: Random::new(workload.seed.wrapping_add(number as u64)),
            popularity: Zipf::new(0.9, keys),
            connections: HashMap::new(),
            asked: String::new(),
            keys: vec![Writes::default(); keys],
            report: Report::default(),
        }
    }

    fn work(mut self) -> io::Result<Report> {
        let workload = &self.shared.workload;
        let interval = Duration::from_secs(workload.clients as u64) / workload.requests_per_second;
        let filler = "f".repeat(FILLER_BYTES);
        let mut due = Instant::now();
        while !self.shared.over.load(Ordering::Relaxed) {
            due = (due + interval).max(Instant::now());
            self.step(&filler);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        let deadline = Instant::now() + STALE_MAX;
        while let Some(what) = self.find_replaced()? {
            if Instant::now() > deadline {
                self.found(Kind::Resurrected, format!("at rest, {what}"));
                break;
            }
            thread::sleep(Duration::from_millis(500));
        }
        Ok(self.report)
    }

    fn step(&mut self, filler: &str) {
        let index = self.popularity.draw(&mut self.random);
        let node = self.random.below(self.shared.nodes.len());
        match self.random.below(16) {
            // Most reads go through one node, which gives it favourites of its own.
            0..5 => self.read(0, index),
            5..7 => self.read(node, index),
            7..13 => self.write(node, index),
            13 => self.race(node),
            _ => {
                let key = format!("filler-{}-{}", self.number, self.report.requests);
                self.ask(node, &key, Request::Set(filler, None));
            }
        }
    }

    fn read(&mut self, node: usize, index: usize) {
        let reply = self.ask(node, &self.key(index), Request::Get);
        if let Some(age) = self
            .replaced_for(index, &reply)
            .filter(|age| *age > STALE_MAX)
        {
            let what = format!("{} is {reply:?}, replaced {age:.1?} ago", self.key(index));
            self.found(Kind::Resurrected, what);
        }
    }

    fn write(&mut self, node: usize, index: usize) {
        let number = self.keys[index].replaced.len();
        let value = number.to_string();
        let request = match self.random.below(3) {
            0 => Request::Set(&value, None),
            1 => Request::Set(&value, Some(1)),
            _ => Request::Delete,
        };
        let reply = self.ask(node, &self.key(index), request);
        let writes = &mut self.keys[index];
        writes.replaced.push(None);
        if reply == Reply::Done
            && let Some(last) = writes.last.replace(number)
        {
            writes.replaced[last] = Some(Instant::now());
        }
    }

    fn race(&mut self, node: usize) {
        let newest = (self.shared.began.elapsed().as_millis() / LOCK_INTERVAL_MS) as usize;
        let lock = newest - self.random.below(LOCKS.min(newest));
        let take = Request::Add("mine", LOCK_SECONDS);
        if self.ask(node, &format!("lock-{lock}"), take) != Reply::Done {
            return;
        }
        let at = self.shared.began.elapsed().as_secs_f64();
        let grant = format!("client {} at {at:.3} s through {}", self.number, self.asked);
        let mut holders = self
            .shared
            .holders
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let first = holders.insert(lock, grant.clone());
        drop(holders);
        if let Some(first) = first {
            let what = format!("lock-{lock} went to {first}, and to {grant}");
            self.found(Kind::SecondHolder, what);
        }
    }

    /// Asks a node in service, this one if it is, through any protocol.
    fn ask(&mut self, node: usize, key: &str, request: Request<'_>) -> Reply {
        let nodes = &self.shared.nodes;
        let mut in_turn = (node..node + nodes.len()).map(|node| node % nodes.len());
        let node = in_turn
            .find(|&node| nodes[node].1.load(Ordering::Relaxed))
            .unwrap_or(node);
        let (place, began) = (
            (node, self.random.below(Protocol::ALL.len())),
            Instant::now(),
        );
        self.asked.clone_from(&nodes[node].0[place.1]);
        let open = self.connections.remove(&place);
        let reply = open
            .map_or_else(|| self.connect(place), Ok)
            .and_then(|mut open| {
                let reply = open.ask(key, request)?;
                self.connections.insert(place, open);
                Ok(reply)
            });
        self.report.requests += 1;
        self.report.took.push(began.elapsed());
        let reply = reply.unwrap_or_else(|error| Reply::Error(error.to_string()));
        self.report.errors += u64::from(matches!(reply, Reply::Error(_)));
        reply
    }

    fn connect(&self, (node, protocol): (usize, usize)) -> io::Result<CacheClient> {
        let address = &self.shared.nodes[node].0[protocol];
        CacheClient::connect(
            Protocol::ALL[protocol],
            address,
            self.shared.workload.patience,
        )
    }

    /// Reads all keys through all nodes, and describes the first replaced value.
    fn find_replaced(&self) -> io::Result<Option<String>> {
        let keys: Vec<String> = (0..self.keys.len()).map(|index| self.key(index)).collect();
        for node in 0..self.shared.nodes.len() {
            let mut client = self.connect((node, node % Protocol::ALL.len()))?;
            for (index, reply) in client.ask_for_all(&keys, Request::Get)?.iter().enumerate() {
                if self.replaced_for(index, reply).is_some() {
                    return Ok(Some(format!(
                        "node {node} has {reply:?} for {}",
                        keys[index]
                    )));
                }
            }
        }
        Ok(None)
    }

    /// For how long the value in a reply has been replaced, if it is.
    fn replaced_for(&self, index: usize, reply: &Reply) -> Option<Duration> {
        let Reply::Value(value) = reply else {
            return None;
        };
        let replaced = self.keys[index]
            .replaced
            .get(value.parse::<usize>().ok()?)?;
        replaced.map(|at| at.elapsed())
    }

    fn found(&mut self, kind: Kind, what: String) {
        self.shared.findings.fetch_add(1, Ordering::Relaxed);
        let at = self.shared.began.elapsed();
        self.report.findings.push(Finding { at, kind, what });
    }

    fn key(&self, index: usize) -> String {
        format!("key-{}-{index}", self.number)
    }
}
