//! Clients that check their answers while a driver plants faults. This is what all such loads share:
//! threads, pace, connections and findings. [`quorum`] and [`full`] choose requests and judge answers.

pub mod full;
pub mod quorum;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fmt, io};

use crate::chance::Random;
use crate::connection::Connection;
use crate::joined;

/// How many findings a report shows.
const SHOWN_MAX: usize = 10;

/// What is asked.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Keys that are stored before the load begins, and read again when it ends.
    pub keys: usize,
    /// So many of them, the first ones, are also written and deleted by the load.
    pub written: usize,
    /// Clients that ask at the same time.
    pub clients: usize,
    /// Requests of all clients together.
    pub requests_per_second: u32,
    /// How long a client waits for a node.
    pub patience: Duration,
    /// What the choice of keys and nodes follows from.
    pub seed: u64,
}

/// Clients at work; stopped when dropped.
pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

struct Shared {
    /// For each node.
    in_service: Vec<AtomicBool>,
    over: AtomicBool,
    report: Mutex<Report>,
}

impl Shared {
    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clients {
    /// Clients of so many nodes, of which the first few are in service. None works before it is spawned.
    pub fn new(workload: Workload, nodes: usize, in_service: usize) -> (Self, Vec<Client>) {
        let shared = Arc::new(Shared {
            in_service: (0..nodes).map(|node| (node < in_service).into()).collect(),
            over: AtomicBool::new(false),
            report: Mutex::default(),
        });
        let clients = (0..workload.clients).map(|number| Client {
            number,
            workload,
            random: Random::new(workload.seed.wrapping_add(number as u64)),
            began: Instant::now(),
            due: Instant::now(),
            shared: Arc::clone(&shared),
            connections: HashMap::new(),
        });
        let (clients, threads) = (clients.collect(), Vec::new());
        (Self { shared, threads }, clients)
    }

    pub fn spawn(&mut self, work: impl FnOnce() -> io::Result<()> + Send + 'static) {
        self.threads.push(thread::spawn(work));
    }

    /// Whether a client has failed or panicked.
    pub fn has_failed(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// How many requests are over, answered or not.
    pub fn requests(&self) -> usize {
        self.shared.report().took.len()
    }

    /// How many findings there are so far.
    pub fn findings(&self) -> usize {
        self.shared.report().findings.len()
    }

    /// Whether new requests may go to a node, as a load balancer decides it.
    pub fn set_in_service(&self, node: usize, in_service: bool) {
        self.shared.in_service[node].store(in_service, Ordering::Relaxed);
    }

    /// Ends the load, waits for the clients' last checks and says what was found.
    pub fn finish(mut self) -> io::Result<Report> {
        self.shared.over.store(true, Ordering::Relaxed);
        (self.threads.drain(..)).try_for_each(|thread| joined(thread.join()))?;
        let mut report = std::mem::take(&mut *self.shared.report());
        report.took.sort_unstable();
        Ok(report)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

/// One client, which asks for one thing at a time.
pub struct Client {
    pub number: usize,
    pub workload: Workload,
    pub random: Random,
    began: Instant,
    /// When its next request is.
    due: Instant,
    shared: Arc<Shared>,
    /// By address.
    connections: HashMap<String, Connection>,
}

impl Client {
    /// Waits until the next request is due; false when the load is over.
    pub fn goes_on(&mut self) -> bool {
        // Who is late goes on from now, and makes up for nothing.
        self.due = self.due.max(Instant::now());
        thread::sleep(self.due.saturating_duration_since(Instant::now()));
        let clients = self.workload.clients as u64;
        self.due += Duration::from_secs(clients) / self.workload.requests_per_second;
        !self.shared.over.load(Ordering::Relaxed)
    }

    fn in_service(&self) -> Vec<usize> {
        let flags = &self.shared.in_service;
        Vec::from_iter((0..flags.len()).filter(|&node| flags[node].load(Ordering::Relaxed)))
    }

    /// A node in service, not this one if there is another.
    pub fn choose(&mut self, except: Option<usize>) -> usize {
        let mut choice = self.in_service();
        choice.retain(|&node| Some(node) != except);
        let index = self.random.below(choice.len());
        choice.get(index).copied().or(except).unwrap_or(0)
    }

    /// Talks over its connection to an address, which is closed if that fails. The outer error is one of
    /// connecting: then nothing was sent.
    pub fn talk<T>(
        &mut self,
        address: &str,
        talk: impl FnOnce(&mut Connection) -> io::Result<T>,
    ) -> io::Result<io::Result<T>> {
        let mut connection = match self.connections.remove(address) {
            Some(open) => open,
            None => Connection::connect(address, self.workload.patience)?,
        };
        let said = talk(&mut connection);
        Ok(said.inspect(|_| drop(self.connections.insert(address.into(), connection))))
    }

    /// Counts a request that is over.
    pub fn count(&self, began: Instant) {
        self.shared.report().took.push(began.elapsed());
    }

    fn found(&self, kind: Kind, what: String) {
        let at = self.began.elapsed();
        let finding = Finding { at, kind, what };
        self.shared.report().findings.push(finding);
    }
}

/// What breaks a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A key does not hold what was acknowledged last, but nothing or something older.
    Lost,
    /// A key holds something although its delete was acknowledged last.
    Resurrected,
    /// Neither of two nodes did what was asked.
    Failed,
    /// A lock was granted while another client held it.
    SecondHolder,
}

/// One broken promise. A key is found lost or resurrected once.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Since the load began.
    pub at: Duration,
    pub kind: Kind,
    /// The evidence.
    pub what: String,
}

/// What became of a load.
#[derive(Debug, Default)]
pub struct Report {
    /// How long each request took, the second attempt included.
    pub took: Vec<Duration>,
    /// How many of them were asked for a second time.
    pub retries: u64,
    /// Requests that failed and were not repeated, where that breaks no promise.
    pub errors: u64,
    /// Keys that were only read from some time on, a write of them being open.
    pub keys_frozen: usize,
    /// Everything that broke a promise.
    pub findings: Vec<Finding>,
}

impl Report {
    /// How many findings are of this kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.findings.iter().filter(|one| one.kind == kind).count()
    }
}

/// A table of two columns, then the first findings.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| requests | {} |\n|---|---|", self.took.len())?;
        writeln!(f, "| asked of a second node | {} |", self.retries)?;
        writeln!(f, "| not answered, and not repeated | {} |", self.errors)?;
        for (what, share) in [("p50", 0.5), ("p99", 0.99), ("max", 1.0)] {
            let place = (self.took.len().saturating_sub(1) as f64 * share) as usize;
            let took = self.took.get(place).copied().unwrap_or_default();
            writeln!(f, "| {what}, second attempt included | {took:.2?} |")?;
        }
        writeln!(
            f,
            "| keys left alone, a write being open | {} |",
            self.keys_frozen
        )?;
        for kind in [
            Kind::Failed,
            Kind::Lost,
            Kind::Resurrected,
            Kind::SecondHolder,
        ] {
            writeln!(f, "| {kind:?} | {} |", self.count(kind))?;
        }
        for Finding { at, kind, what } in self.findings.iter().take(SHOWN_MAX) {
            writeln!(f, "\n{:.3} s, {kind:?}: {what}", at.as_secs_f64())?;
        }
        Ok(())
    }
}
