//! A mixed load that checks every answer: whether something acknowledged is lost, whether
//! something deleted is back, and whether a request fails that a client may expect to be
//! served.
//!
//! All requests are at QUORUM. Each key belongs to one client, which asks for one thing at
//! a time. So a client knows what each of its keys must hold without any clock or common
//! history: what its last acknowledged write left there (docs/consistency.md, promises 1
//! to 3).
//!
//! When a node refuses a request (503), cannot be reached or closes the connection before it
//! answers, the client asks another node, once. What is not done then has failed.
//!
//! A write that got no answer, or one that leaves it open (too few owners took it), may take
//! effect at any later time: a node that hangs finds it in its socket when it goes on. From
//! then on its key is only read, or the late write could undo a newer one and nobody would be
//! to blame. What the key must hold stays certain if the other node acknowledged the write;
//! otherwise it holds that write or what was there before.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::chance::Random;
use crate::http::{self, Answer};
use crate::servers::READY_MAX;
use crate::{fail, in_parallel, joined};

/// How often a client asks for one thing: of a node, then of another one.
const ATTEMPTS: usize = 2;

/// Requests under way on a connection while keys are stored and checked.
const PIPELINE: usize = 64;

const VALUE_BYTES: usize = 100;
/// What makes values as long as they shall be.
const FILLER: char = '.';

/// How many findings a report shows.
const SHOWN_MAX: usize = 10;

/// What is asked.
#[derive(Clone, Debug)]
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

/// Clients that check their answers while a driver plants faults.
pub trait Load {
    /// How many findings there are so far.
    fn findings(&self) -> u64;

    /// Whether new requests may go to a node, as a load balancer decides it.
    fn set_in_service(&self, node: usize, in_service: bool);

    /// Ends the load, then reads every key and says what was found.
    fn finish(self: Box<Self>) -> io::Result<Report>;
}

/// Clients at work; stopped when dropped.
pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<io::Result<Report>>>,
}

impl Clients {
    /// Stores all keys, then sets the clients to work on the nodes at these addresses, of which the
    /// first few are in service.
    pub fn start(workload: Workload, addresses: &[String], in_service: usize) -> io::Result<Self> {
        let nodes = addresses.iter().enumerate();
        let nodes = nodes.map(|(node, at)| (at.clone(), AtomicBool::new(node < in_service)));
        let shared = Arc::new(Shared {
            workload,
            nodes: nodes.collect(),
            requests: AtomicU64::new(0),
            findings: AtomicU64::new(0),
            over: AtomicBool::new(false),
        });
        let numbers = 0..shared.workload.clients;
        let mut clients: Vec<Client> = numbers.map(|number| Client::new(number, &shared)).collect();
        in_parallel(clients.iter_mut(), Client::store)?;
        let clients = clients.into_iter();
        let threads = clients.map(|client| thread::spawn(move || client.work()));
        Ok(Self {
            shared,
            threads: threads.collect(),
        })
    }

    /// How many requests were asked so far, answered or not.
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    /// How many findings there are so far.
    pub fn findings(&self) -> u64 {
        self.shared.findings.load(Ordering::Relaxed)
    }

    /// Whether new requests may go to a node, as a load balancer decides it.
    pub fn set_in_service(&self, node: usize, in_service: bool) {
        self.shared.nodes[node]
            .1
            .store(in_service, Ordering::Relaxed);
    }

    /// Ends the load, then reads every key and says what was found.
    pub fn finish(mut self) -> io::Result<Report> {
        self.shared.over.store(true, Ordering::Relaxed);
        let mut report = Report::default();
        for thread in self.threads.drain(..) {
            report.add(joined(thread.join())?);
        }
        Ok(report)
    }
}

impl Load for Clients {
    fn findings(&self) -> u64 {
        Clients::findings(self)
    }

    fn set_in_service(&self, node: usize, in_service: bool) {
        Clients::set_in_service(self, node, in_service);
    }

    fn finish(self: Box<Self>) -> io::Result<Report> {
        Clients::finish(*self)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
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
    /// Things asked for, however often.
    pub requests: u64,
    /// How many of them were asked for a second time.
    pub retries: u64,
    /// Requests that failed and were not repeated, where that breaks no promise.
    pub errors: u64,
    /// Keys that were only read from some time on, a write of them being open.
    pub keys_frozen: usize,
    /// How long each took, the second attempt included.
    pub took: Vec<Duration>,
    /// Everything that broke a promise.
    pub findings: Vec<Finding>,
}

impl Report {
    /// How many findings are of this kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.findings.iter().filter(|one| one.kind == kind).count()
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.errors += other.errors;
        self.requests += other.requests;
        self.retries += other.retries;
        self.keys_frozen += other.keys_frozen;
        self.took.extend(other.took);
        self.took.sort_unstable();
        self.findings.extend(other.findings);
        self.findings.sort_by_key(|finding| finding.at);
    }
}

/// A table of two columns, then the first findings.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| requests | {} |\n|---|---|", self.requests)?;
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

struct Shared {
    workload: Workload,
    /// Where each is, and whether it is in service.
    nodes: Vec<(String, AtomicBool)>,
    requests: AtomicU64,
    findings: AtomicU64,
    over: AtomicBool,
}

/// What a key holds: the value of the write with this number, counted per key, or nothing.
type Content = Option<u32>;

/// What a client knows of one of its keys.
#[derive(Clone, Copy)]
struct Entry {
    /// What the last acknowledged write left.
    certain: Content,
    /// What may be there instead: left by a write that failed, and is not over.
    possible: Option<Content>,
    /// Whether it may not be written again.
    frozen: bool,
    /// Whether it was found lost or resurrected.
    broken: bool,
    /// The number of its next write.
    next: u32,
}

/// A key that was stored, and not written since.
const STORED: Entry = Entry {
    certain: Some(0),
    possible: None,
    frozen: false,
    broken: false,
    next: 1,
};

/// What came of asking one node.
enum Attempt {
    Done(Answer),
    /// It did nothing, and will not.
    Refused(String),
    /// It may have done it, or may do it yet.
    Open(String),
}

struct Client {
    number: usize,
    shared: Arc<Shared>,
    random: Random,
    began: Instant,
    /// To each node.
    connections: Vec<Option<http::Client>>,
    /// Its keys.
    entries: Vec<Entry>,
    /// How many of them, the first ones, it writes.
    written: usize,
    report: Report,
}

impl Client {
    fn new(number: usize, shared: &Arc<Shared>) -> Self {
        let workload = &shared.workload;
        let own = |count: usize| count.saturating_sub(number).div_ceil(workload.clients);
        Self {
            number,
            shared: Arc::clone(shared),
            random: Random::new(workload.seed.wrapping_add(number as u64)),
            began: Instant::now(),
            connections: shared.nodes.iter().map(|_| None).collect(),
            entries: vec![STORED; own(workload.keys)],
            written: own(workload.written),
            report: Report::default(),
        }
    }

    /// Stores all its keys. Where the machine is too slow for the nodes' own timeouts some are
    /// refused, and written again.
    fn store(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + READY_MAX;
        let mut left: Vec<usize> = (0..self.entries.len()).collect();
        while !left.is_empty() {
            let mut refused = Vec::new();
            let put = |client: &Self, index| client.put(index, 0);
            self.ask_for_all(&left, put, |_, index, answer| match answer.status {
                200 => Ok(()),
                503 if Instant::now() < deadline => {
                    refused.push(index);
                    Ok(())
                }
                status => fail(format!("a PUT: {status} {}", answer.text())),
            })?;
            left = refused;
        }
        Ok(())
    }

    /// Asks until the load is over, then checks all its keys.
    fn work(mut self) -> io::Result<Report> {
        self.began = Instant::now();
        let workload = &self.shared.workload;
        let interval = Duration::from_secs(workload.clients as u64) / workload.requests_per_second;
        let mut due = Instant::now();
        while !self.shared.over.load(Ordering::Relaxed) {
            // Who is late goes on from now, and makes up for nothing.
            due = (due + interval).max(Instant::now());
            self.step();
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        let get = |client: &Self, index| client.request("GET", index, b"");
        let all: Vec<usize> = (0..self.entries.len()).collect();
        self.ask_for_all(&all, get, |client, index, answer| {
            client.judge(index, &answer);
            Ok(())
        })?;
        self.report.keys_frozen = self.entries.iter().filter(|entry| entry.frozen).count();
        Ok(self.report)
    }

    /// One request: half of them read any key, the others write or delete one.
    fn step(&mut self) {
        let turn = self.random.below(10);
        let index = self.random.below(self.written);
        if turn >= 5 || self.written == 0 || self.entries[index].frozen {
            let index = self.random.below(self.entries.len());
            let (answer, _) = self.ask(&self.request("GET", index, b""));
            return answer.iter().for_each(|answer| self.judge(index, answer));
        }
        let content = (turn < 3).then_some(self.entries[index].next);
        let request = match content {
            Some(write) => self.put(index, write),
            None => self.request("DELETE", index, b""),
        };
        let (answer, over) = self.ask(&request);
        let entry = &mut self.entries[index];
        entry.frozen = !over;
        entry.next += 1;
        match answer {
            Some(_) => entry.certain = content,
            None if over => {}
            None => entry.possible = Some(content),
        }
    }

    /// Asks a node, and another one when that does not do it. The answer, unless neither
    /// did; and whether both are done with the request for certain.
    fn ask(&mut self, request: &[u8]) -> (Option<Answer>, bool) {
        let began = Instant::now();
        self.report.requests += 1;
        self.shared.requests.fetch_add(1, Ordering::Relaxed);
        let (mut over, mut done, mut node, mut said) = (true, None, None, Vec::new());
        for attempt in 0..ATTEMPTS {
            self.report.retries += u64::from(attempt > 0);
            let asked = self.choose(node);
            node = Some(asked);
            match self.attempt(asked, request) {
                Attempt::Done(answer) => {
                    done = Some(answer);
                    break;
                }
                Attempt::Refused(why) => said.push(why),
                Attempt::Open(why) => {
                    over = false;
                    said.push(why);
                }
            }
        }
        self.report.took.push(began.elapsed());
        if done.is_none() {
            let line = String::from_utf8_lossy(request);
            let line = line.lines().next().unwrap_or_default();
            self.found(Kind::Failed, format!("{line}: {}", said.join("; ")));
        }
        (done, over)
    }

    fn in_service(&self) -> Vec<usize> {
        let nodes = self.shared.nodes.iter().enumerate();
        let in_service = nodes.filter(|(_, (_, in_service))| in_service.load(Ordering::Relaxed));
        in_service.map(|(node, _)| node).collect()
    }

    /// A node in service, not this one if there is another.
    fn choose(&mut self, except: Option<usize>) -> usize {
        let mut choice = self.in_service();
        choice.retain(|&node| Some(node) != except);
        let index = self.random.below(choice.len());
        choice.get(index).copied().or(except).unwrap_or(0)
    }

    fn attempt(&mut self, node: usize, request: &[u8]) -> Attempt {
        let (address, _) = &self.shared.nodes[node];
        let mut connection = match self.connections[node].take() {
            Some(open) => open,
            None => match http::Client::connect(address, self.shared.workload.patience) {
                Ok(open) => open,
                Err(error) => return Attempt::Refused(format!("{address}: {error}")),
            },
        };
        let answer = match connection.exchange(request) {
            Ok(answer) => answer,
            Err(error) => return Attempt::Open(format!("{address}: {error}")),
        };
        if answer.header("Connection") != Some("close") {
            self.connections[node] = Some(connection);
        }
        match answer.status {
            200 => Attempt::Done(answer),
            404 if request.starts_with(b"GET") => Attempt::Done(answer),
            503 if answer.json()["code"] == "DRAINING" => {
                Attempt::Refused(format!("{address} drains"))
            }
            status => Attempt::Open(format!("{address}: {status} {}", answer.text())),
        }
    }

    /// Compares what a key holds with what it must hold.
    fn judge(&mut self, index: usize, answer: &Answer) {
        let Entry {
            certain, possible, ..
        } = self.entries[index];
        let held = match answer.status {
            200 => Some(answer.text()),
            404 => None,
            status => {
                let what = format!("GET of {}: {status} {}", self.key(index), answer.text());
                return self.found(Kind::Failed, what);
            }
        };
        let mut wanted = [certain].into_iter().chain(possible);
        let fine = wanted.any(|content| held == content.map(|write| self.value(index, write)));
        if fine || std::mem::replace(&mut self.entries[index].broken, true) {
            return;
        }
        let kind = match (certain, possible, &held) {
            (None, None | Some(None), Some(_)) => Kind::Resurrected,
            _ => Kind::Lost,
        };
        let what = format!(
            "{} holds {:?}, acknowledged was write {certain:?}, possible is {possible:?}",
            self.key(index),
            held.as_ref().map(|value| value.trim_end_matches(FILLER)),
        );
        self.found(kind, what);
    }

    fn found(&mut self, kind: Kind, what: String) {
        self.shared.findings.fetch_add(1, Ordering::Relaxed);
        let at = self.began.elapsed();
        self.report.findings.push(Finding { at, kind, what });
    }

    /// Sends one request for each of these keys, many at a time, to one node in service.
    fn ask_for_all(
        &mut self,
        indices: &[usize],
        request: impl Fn(&Self, usize) -> Vec<u8>,
        mut take: impl FnMut(&mut Self, usize, Answer) -> io::Result<()>,
    ) -> io::Result<()> {
        let in_service = self.in_service();
        let (address, _) = &self.shared.nodes[in_service[self.number % in_service.len()]];
        let mut connection = http::Client::connect(address, self.shared.workload.patience)?;
        for batch in indices.chunks(PIPELINE) {
            let requests = batch.iter().flat_map(|&index| request(self, index));
            connection
                .stream
                .write_all(&requests.collect::<Vec<u8>>())?;
            for &index in batch {
                take(self, index, connection.answer()?)?;
            }
        }
        Ok(())
    }

    fn key(&self, index: usize) -> String {
        format!("key{}", self.number + index * self.shared.workload.clients)
    }

    /// What a write leaves: no two writes leave the same.
    fn value(&self, index: usize, write: u32) -> String {
        let text = format!("{} write {write} ", self.key(index));
        let filler = VALUE_BYTES.saturating_sub(text.len());
        text + &FILLER.to_string().repeat(filler)
    }

    fn put(&self, index: usize, write: u32) -> Vec<u8> {
        self.request("PUT", index, self.value(index, write).as_bytes())
    }

    fn request(&self, method: &str, index: usize, body: &[u8]) -> Vec<u8> {
        let target = format!("/v1/cache/{}", self.key(index));
        http::request(method, &target, "X-Cache-Consistency: QUORUM\r\n", body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a client without nodes finds, which last wrote a key so, when it holds this.
    fn judged(certain: Content, possible: Option<Content>, held: Content) -> Vec<Kind> {
        let shared = Arc::new(Shared {
            workload: Workload {
                keys: 1,
                written: 1,
                clients: 1,
                requests_per_second: 1,
                patience: Duration::from_secs(1),
                seed: 0,
            },
            nodes: Vec::new(),
            requests: AtomicU64::new(0),
            findings: AtomicU64::new(0),
            over: AtomicBool::new(false),
        });
        let mut client = Client::new(0, &shared);
        (client.entries[0].certain, client.entries[0].possible) = (certain, possible);
        let answer = Answer {
            status: if held.is_some() { 200 } else { 404 },
            head: String::new(),
            body: held.map_or_else(Vec::new, |write| client.value(0, write).into_bytes()),
        };
        // Found once, however often it is read.
        client.judge(0, &answer);
        client.judge(0, &answer);
        client.report.findings.iter().map(|one| one.kind).collect()
    }

    #[test]
    fn what_was_acknowledged_last_must_be_there() {
        assert_eq!(judged(Some(3), None, Some(3)), []);
        assert_eq!(judged(Some(3), None, Some(2)), [Kind::Lost]);
        assert_eq!(judged(Some(3), None, None), [Kind::Lost]);
    }

    #[test]
    fn what_was_deleted_must_stay_so() {
        assert_eq!(judged(None, None, None), []);
        assert_eq!(judged(None, None, Some(2)), [Kind::Resurrected]);
    }

    #[test]
    fn a_write_that_failed_may_be_there_or_not() {
        assert_eq!(judged(Some(3), Some(Some(4)), Some(3)), []);
        assert_eq!(judged(Some(3), Some(Some(4)), Some(4)), []);
        assert_eq!(judged(Some(3), Some(Some(4)), Some(2)), [Kind::Lost]);
        assert_eq!(judged(Some(3), Some(None), None), []);
    }
}
