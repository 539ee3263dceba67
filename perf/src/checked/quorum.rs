//! A mixed load that checks every answer: whether something acknowledged is lost, whether
//! something deleted is back, and whether a request fails that a client may expect to be
//! served.
//!
//! All requests are at QUORUM. Each key belongs to one client, which asks for one thing at
//! a time. So a client knows what each of its keys must hold without any clock or common
//! history: what its last acknowledged write left there (docs/consistency.md, promises 1
//! to 3).
//!
//! When a node fails a request (500 or 503), cannot be reached or closes the connection before it
//! answers, the client asks another node, once. What is not done then has failed.
//!
//! A write that got no answer, or one that leaves it open (too few owners took it), may take
//! effect at any later time: a node that hangs finds it in its socket when it goes on. From
//! then on its key is only read, or the late write could undo a newer one and nobody would be
//! to blame. What the key must hold stays certain if the other node acknowledged the write;
//! otherwise it holds that write or what was there before.

use std::io::{self, Write};
use std::time::Instant;

use super::{Client, Clients, Kind, Workload};
use crate::connection::Connection;
use crate::http::{self, Answer};
use crate::servers::READY_MAX;
use crate::{fail, in_parallel};

/// How often a client asks for one thing: of a node, then of another one.
const ATTEMPTS: usize = 2;

/// Requests under way on a connection while keys are stored and checked.
const PIPELINE: usize = 64;

const VALUE_BYTES: usize = 100;
/// What makes values as long as they shall be.
const FILLER: char = '.';

/// Stores all keys, then sets clients to work on the nodes at these addresses, of which the first few
/// are in service.
pub fn start(workload: Workload, nodes: &[String], in_service: usize) -> io::Result<Clients> {
    let (mut load, clients) = Clients::new(workload, nodes.len(), in_service);
    let mut checkers = Vec::from_iter(clients.into_iter().map(|one| Checker::new(one, nodes)));
    in_parallel(checkers.iter_mut(), Checker::store)?;
    (checkers.into_iter()).for_each(|checker| load.spawn(|| checker.work()));
    Ok(load)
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

struct Checker {
    client: Client,
    nodes: Vec<String>,
    /// Its keys.
    entries: Vec<Entry>,
    /// How many of them, the first ones, it writes.
    written: usize,
}

impl Checker {
    fn new(client: Client, nodes: &[String]) -> Self {
        let (number, workload) = (client.number, client.workload);
        let own = |count: usize| count.saturating_sub(number).div_ceil(workload.clients);
        Self {
            client,
            nodes: nodes.to_vec(),
            entries: vec![STORED; own(workload.keys)],
            written: own(workload.written),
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
                500 | 503 if Instant::now() < deadline => {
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
    fn work(mut self) -> io::Result<()> {
        self.client.began = Instant::now();
        while self.client.goes_on() {
            self.step();
        }
        let get = |client: &Self, index| client.request("GET", index, b"");
        let all: Vec<usize> = (0..self.entries.len()).collect();
        self.ask_for_all(&all, get, |client, index, answer| {
            client.judge(index, &answer);
            Ok(())
        })?;
        let frozen = self.entries.iter().filter(|entry| entry.frozen);
        self.client.shared.report().keys_frozen += frozen.count();
        Ok(())
    }

    /// One request: half of them read any key, the others write or delete one.
    fn step(&mut self) {
        let turn = self.client.random.below(10);
        let index = self.client.random.below(self.written);
        if turn >= 5 || self.written == 0 || self.entries[index].frozen {
            let index = self.client.random.below(self.entries.len());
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
        let (mut over, mut done, mut node, mut said) = (true, None, None, Vec::new());
        for attempt in 0..ATTEMPTS {
            self.client.shared.report().retries += u64::from(attempt > 0);
            let asked = self.client.choose(node);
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
        self.client.count(began);
        if done.is_none() {
            let line = String::from_utf8_lossy(request);
            let line = line.lines().next().unwrap_or_default();
            self.client
                .found(Kind::Failed, format!("{line}: {}", said.join("; ")));
        }
        (done, over)
    }

    fn attempt(&mut self, node: usize, request: &[u8]) -> Attempt {
        let address = &self.nodes[node];
        let answer = match self.client.talk(address, |open| open.exchange(request)) {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => return Attempt::Open(format!("{address}: {error}")),
            Err(error) => return Attempt::Refused(format!("{address}: {error}")),
        };
        if answer.header("Connection") == Some("close") {
            self.client.connections.remove(address);
        }
        match answer.status {
            200 => Attempt::Done(answer),
            404 if request.starts_with(b"GET") => Attempt::Done(answer),
            503 => Attempt::Refused(format!("{address}: 503 {}", answer.text())),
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
                return self.client.found(Kind::Failed, what);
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
        self.client.found(kind, what);
    }

    /// Sends one request for each of these keys, many at a time, to one node in service.
    fn ask_for_all(
        &mut self,
        indices: &[usize],
        request: impl Fn(&Self, usize) -> Vec<u8>,
        mut take: impl FnMut(&mut Self, usize, Answer) -> io::Result<()>,
    ) -> io::Result<()> {
        let in_service = self.client.in_service();
        let address = &self.nodes[in_service[self.client.number % in_service.len()]];
        let mut connection = Connection::connect(address, self.client.workload.patience)?;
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
        let clients = self.client.workload.clients;
        format!("key{}", self.client.number + index * clients)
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
    use std::time::Duration;

    use super::*;

    /// What a client without nodes finds, which last wrote a key so, when it holds this.
    fn judged(certain: Content, possible: Option<Content>, held: Content) -> Vec<Kind> {
        let workload = Workload {
            keys: 1,
            written: 1,
            clients: 1,
            requests_per_second: 1,
            patience: Duration::from_secs(1),
            seed: 0,
        };
        let (load, mut clients) = Clients::new(workload, 0, 0);
        let mut client = Checker::new(clients.remove(0), &[]);
        (client.entries[0].certain, client.entries[0].possible) = (certain, possible);
        let answer = Answer {
            status: if held.is_some() { 200 } else { 404 },
            head: String::new(),
            body: held.map_or_else(Vec::new, |write| client.value(0, write).into_bytes()),
        };
        // Found once, however often it is read.
        client.judge(0, &answer);
        client.judge(0, &answer);
        let report = load.finish().unwrap();
        report.findings.iter().map(|one| one.kind).collect()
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
