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
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::{Client, Clients, Kind, Workload};
use crate::cache_client::{Protocol, Reply, Request};
use crate::chance::Zipf;
use crate::connection::Connection;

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

/// Sets clients to work on these nodes.
pub fn start(workload: Workload, nodes: &[Ports]) -> Clients {
    let (mut load, clients) = Clients::new(workload, nodes.len(), nodes.len());
    let (keys, holders) = (workload.written.div_ceil(workload.clients), Arc::default());
    for client in clients {
        let checker = Checker {
            client,
            nodes: nodes.to_vec(),
            holders: Arc::clone(&holders),
            popularity: Zipf::new(0.9, keys),
            keys: vec![Writes::default(); keys],
            asked: String::new(),
            requests: 0,
        };
        load.spawn(|| checker.work());
    }
    load
}

/// What a client knows of one of its keys.
#[derive(Clone, Default)]
struct Writes {
    /// For each write, when an acknowledged later one replaced it.
    replaced: Vec<Option<Instant>>,
    /// The last acknowledged write.
    last: Option<usize>,
}

struct Checker {
    client: Client,
    nodes: Vec<Ports>,
    /// To whom each lock was granted, when, and through which node.
    holders: Arc<Mutex<HashMap<usize, String>>>,
    popularity: Zipf,
    keys: Vec<Writes>,
    /// The address of the last request.
    asked: String,
    requests: u64,
}

impl Checker {
    fn work(mut self) -> io::Result<()> {
        let filler = "f".repeat(FILLER_BYTES);
        while self.client.goes_on() {
            self.step(&filler);
        }
        let deadline = Instant::now() + STALE_MAX;
        while let Some(what) = self.find_replaced()? {
            if Instant::now() > deadline {
                self.client
                    .found(Kind::Resurrected, format!("at rest, {what}"));
                break;
            }
            thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    fn step(&mut self, filler: &str) {
        let index = self.popularity.draw(&mut self.client.random);
        let node = self.client.random.below(self.nodes.len());
        match self.client.random.below(16) {
            // Most reads go through one node, which gives it favourites of its own.
            0..5 => self.read(0, index),
            5..7 => self.read(node, index),
            7..13 => self.write(node, index),
            13 => self.race(node),
            _ => {
                let key = format!("filler-{}-{}", self.client.number, self.requests);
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
            self.client.found(Kind::Resurrected, what);
        }
    }

    fn write(&mut self, node: usize, index: usize) {
        let number = self.keys[index].replaced.len();
        let value = number.to_string();
        let request = match self.client.random.below(3) {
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
        let newest = (self.client.began.elapsed().as_millis() / LOCK_INTERVAL_MS) as usize;
        let lock = newest - self.client.random.below(LOCKS.min(newest));
        let take = Request::Add("mine", LOCK_SECONDS);
        if self.ask(node, &format!("lock-{lock}"), take) != Reply::Done {
            return;
        }
        let at = self.client.began.elapsed().as_secs_f64();
        let (number, asked) = (self.client.number, &self.asked);
        let grant = format!("client {number} at {at:.3} s through {asked}");
        let mut holders = self.holders.lock().unwrap_or_else(PoisonError::into_inner);
        let first = holders.insert(lock, grant.clone());
        drop(holders);
        if let Some(first) = first {
            let what = format!("lock-{lock} went to {first}, and to {grant}");
            self.client.found(Kind::SecondHolder, what);
        }
    }

    /// Asks a node in service, this one if it is, through any protocol.
    fn ask(&mut self, node: usize, key: &str, request: Request<'_>) -> Reply {
        let (in_service, began) = (self.client.in_service(), Instant::now());
        let next = in_service.iter().find(|&&other| other >= node);
        let node = next.or(in_service.first()).map_or(node, |&node| node);
        let protocol = self.client.random.below(Protocol::ALL.len());
        self.asked.clone_from(&self.nodes[node][protocol]);
        let ask = |open: &mut _| Protocol::ALL[protocol].ask_for_all(open, &[key], request);
        let reply = match self.client.talk(&self.asked, ask).flatten() {
            Ok(mut replies) => replies.remove(0),
            Err(error) => Reply::Error(error.to_string()),
        };
        self.requests += 1;
        self.client.count(began);
        self.client.shared.report().errors += u64::from(matches!(reply, Reply::Error(_)));
        reply
    }

    /// Reads all keys through all nodes, and describes the first replaced value.
    fn find_replaced(&self) -> io::Result<Option<String>> {
        let keys: Vec<String> = (0..self.keys.len()).map(|index| self.key(index)).collect();
        for (node, ports) in self.nodes.iter().enumerate() {
            let protocol = node % Protocol::ALL.len();
            let mut open = Connection::connect(&ports[protocol], self.client.workload.patience)?;
            let replies = Protocol::ALL[protocol].ask_for_all(&mut open, &keys, Request::Get)?;
            for (index, reply) in replies.iter().enumerate() {
                if self.replaced_for(index, reply).is_some() {
                    let key = &keys[index];
                    return Ok(Some(format!("node {node} has {reply:?} for {key}")));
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

    fn key(&self, index: usize) -> String {
        format!("key-{}-{index}", self.client.number)
    }
}
