//! The load generator: one thread, non-blocking sockets, epoll.
//!
//! All requests are built before the clock starts; the loop only writes them and checks answers, so
//! that the server's core is the one that is full.
//!
//! - A **closed loop** sends as many requests as may be outstanding on each connection, waits for all
//!   their answers, and sends the next ones: what the server can do at most.
//! - At a **fixed rate** request k is due at k / rate, on connection k modulo connections, whatever
//!   the server does, and its latency counts from then. A closed loop does not send what would have
//!   waited behind a slow answer, and so leaves out just the slow ones ("coordinated omission").

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use hypercache_perf::chance::{Random, Zipf};
use hypercache_perf::connection::{self, PATIENCE};
use hypercache_perf::fail;
use hypercache_perf::http::request;
use hypercache_perf::servers::{ALL_THREADS, Cluster, usage};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{Timespec, epoll::Event};
use rustls::ClientConfig;

use crate::exchanges::Exchanges;
use crate::protocol::{Answer, Answers, Protocol};
use crate::slots::{Slots, slot};
use crate::socket::Socket;

/// How long the load runs before the measurement begins.
const WARM_UP_MAX: Duration = Duration::from_millis(300);

/// How long no connection may get an answer while some wait for one.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How long answers are awaited after the last request was due.
const DRAIN_MAX: Duration = Duration::from_millis(500);

/// With less time than this until the next request is due, the loop turns without sleeping:
/// the system may wake it that much late.
const SLEEP_MARGIN: Duration = Duration::from_millis(1);

/// Requests drawn over all connections, at least, and for each key. They repeat after that.
const DRAWN_MIN: usize = 1 << 16;
const DRAWN_PER_KEY: usize = 2;
/// Bytes of all these requests, at most.
const DRAWN_BYTES_MAX: usize = 512 << 20;

/// Requests that are written together while keys are stored, and bytes.
const STORE_REQUESTS: usize = 64;
const STORE_BYTES: usize = 64 << 10;

/// Bytes read at once.
const READ_BYTES: usize = 256 << 10;

/// What clients know of where keys are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awareness {
    /// Each connection asks for any key.
    None,
    /// Each asks only for keys of the core that serves it, on a node of two.
    Cores,
    /// The first target is asked for `CLUSTER SLOTS`. The connections are dealt out to the shards, and
    /// each asks only for its shard's keys, as those of `valkey-benchmark --cluster` do.
    Slots,
}

/// One way to load servers.
#[derive(Clone)]
pub struct Load {
    /// Its row in tables.
    pub name: String,
    /// The processes whose work is measured.
    pub pids: Vec<u32>,
    /// Where the servers listen; connections are spread over them.
    pub targets: Vec<String>,
    pub protocol: Protocol,
    /// Whether its requests increment their keys.
    pub is_incr: bool,
    /// What is sent in place of requests for `keys`.
    pub exchanges: Option<Exchanges>,
    /// How many of a hundred requests write instead of reading.
    pub put_percent: usize,
    pub keys: Range<usize>,
    /// The exponent of Zipf's law, by which keys are asked for; 0 for all alike.
    pub zipf: f64,
    pub awareness: Awareness,
    /// Whether the servers evict, so that a miss is no error.
    pub may_miss: bool,
    pub value_bytes: usize,
    pub connections: usize,
    /// Requests outstanding on each connection, at most.
    pub pipeline: usize,
    /// Whether these are the keys of one MGET or HTTP batch, where the protocol has one.
    pub is_mget: bool,
    /// Requests due in a second; `None` for a closed loop.
    pub rate: Option<u32>,
    /// What HTTP requests that write have behind their key.
    pub query: &'static str,
    /// Header lines of HTTP requests.
    pub headers: &'static str,
    /// How the servers are trusted, if they speak TLS.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Default for Load {
    /// GETs of 10,000 keys of 100 bytes over 64 connections of HTTP.
    fn default() -> Self {
        Self {
            name: String::new(),
            pids: Vec::new(),
            targets: Vec::new(),
            protocol: Protocol::Http,
            is_incr: false,
            exchanges: None,
            put_percent: 0,
            keys: 0..10_000,
            zipf: 0.0,
            awareness: Awareness::None,
            may_miss: false,
            value_bytes: 100,
            connections: 64,
            pipeline: 1,
            is_mget: false,
            rate: None,
            query: "",
            headers: "",
            tls: None,
        }
    }
}

/// What came of it.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Answers per second.
    pub per_s: f64,
    /// Processor time of the servers, all their threads, in microseconds per request.
    pub cpu_us: f64,
    /// For what share of the time the servers' threads could have run, but others had the
    /// processor. Threads are summed.
    pub waited: f64,
    /// Nanoseconds from when a request was due to its answer; empty for a closed loop. What was not
    /// answered counts as having taken until the end.
    pub latency_ns: Histogram<u64>,
    /// How late this load generator was itself: from when a request was due to when it was sent, of
    /// those whose connection was free.
    pub late_ns: Histogram<u64>,
    pub unanswered: u64,
}

/// A connection on which requests are written together, and then all answers awaited; blocking.
pub struct Pipeline {
    pub stream: Socket,
    answers: Answers,
    chunk: Vec<u8>,
}

impl Pipeline {
    /// Sends so many requests; all must succeed.
    pub fn ask(&mut self, requests: &[u8], mut count: usize) -> io::Result<()> {
        self.stream.write_all(requests)?;
        self.stream.flush()?;
        while count > 0 {
            let read = self.stream.read(&mut self.chunk)?;
            if read == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.answers.take(&self.chunk[..read], |_| {
                count = count.saturating_sub(1);
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// A connection, its requests, and how far it is with them.
struct Connection<'a> {
    load: &'a Load,
    stream: Socket,
    answers: Answers,
    bytes: Vec<u8>,
    /// Where each request begins, and where the last one ends.
    places: Vec<usize>,
    puts: Vec<bool>,
    /// The request to send next, and the one whose answer comes next.
    next: usize,
    awaited: usize,
    /// What of the requests' bytes is to be written.
    unwritten: Range<usize>,
    outstanding: usize,
    /// When those that are not answered were due: what is outstanding, then what waits.
    due: VecDeque<u64>,
    /// Answers so far, and the misses among them.
    answered: u64,
    misses: u64,
}

impl Load {
    /// The same load on these servers.
    pub fn on(&self, servers: &Cluster) -> Self {
        Self {
            targets: servers.targets(),
            pids: servers.pids(),
            ..self.clone()
        }
    }

    /// A load that differs from this one, under another name.
    pub fn variant(&self, name: impl Into<String>, change: impl FnOnce(&mut Self)) -> Self {
        let mut load = self.clone();
        load.name = name.into();
        change(&mut load);
        load
    }

    /// Connects to the first server.
    pub fn open(&self) -> io::Result<Pipeline> {
        let stream = Socket::connect(&self.targets[0], self.tls.as_ref())?;
        stream.tcp.set_read_timeout(Some(PATIENCE))?;
        Ok(Pipeline {
            stream,
            answers: match self.exchanges {
                Some(_) => self.answers(),
                None => Answers::new(self.protocol),
            },
            chunk: vec![0; 4096],
        })
    }

    /// Stores the keys that it asks for.
    pub fn stored(self) -> io::Result<Self> {
        self.store(self.keys.clone(), None).map(|()| self)
    }

    /// Stores these keys, one after the other; so many a second, if told.
    pub fn store(&self, keys: Range<usize>, per_s: Option<u32>) -> io::Result<()> {
        self.visit(keys, true, per_s)
    }

    /// Reads each of its keys once.
    pub fn read_all(&self) -> io::Result<()> {
        self.visit(self.keys.clone(), false, None)
    }

    fn visit(&self, keys: Range<usize>, put: bool, per_s: Option<u32>) -> io::Result<()> {
        let mut plain = self.clone();
        if let Protocol::RespWait(_) = self.protocol {
            plain.protocol = Protocol::Resp;
        }
        if self.awareness != Awareness::Slots {
            return plain.visit_on_first(keys, put, per_s);
        }
        self.shards(keys)?
            .into_iter()
            .try_for_each(|(shard, keys)| {
                plain.targets = vec![shard];
                plain.visit_on_first(keys.into_iter(), put, per_s)
            })
    }

    fn visit_on_first(
        &self,
        mut keys: impl ExactSizeIterator<Item = usize>,
        put: bool,
        per_s: Option<u32>,
    ) -> io::Result<()> {
        let (mut pipeline, count, started) = (self.open()?, keys.len(), Instant::now());
        let batch = (STORE_BYTES / self.value_bytes.max(1)).clamp(1, STORE_REQUESTS);
        while keys.len() > 0 {
            if let Some(per_s) = per_s {
                let stored = (count - keys.len()) as f64;
                let due = Duration::from_secs_f64(stored / f64::from(per_s));
                std::thread::sleep(due.saturating_sub(started.elapsed()));
            }
            let (mut bytes, left) = (Vec::new(), keys.len());
            let batch = keys.by_ref().take(batch);
            batch.for_each(|key| self.write(key, put, &mut bytes));
            pipeline.ask(&bytes, left - keys.len())?;
        }
        Ok(())
    }

    /// The address of each shard, and which of these keys it has.
    fn shards(&self, keys: Range<usize>) -> io::Result<Vec<(String, Vec<usize>)>> {
        let mut servers = Vec::new();
        let slots = Slots::ask(&self.targets[0], &mut servers)?;
        let mut shards = Vec::from_iter(servers.into_iter().map(|server| (server, Vec::new())));
        keys.for_each(|key| shards[slots.server(slot(&format!("key{key}")))].1.push(key));
        shards.retain(|(_, keys)| !keys.is_empty());
        Ok(shards)
    }

    /// Measures servers that have all keys.
    pub fn measure(&self, duration: Duration) -> io::Result<Outcome> {
        self.begin()?.measure(WARM_UP_MAX.min(duration), duration)
    }

    /// Connects, for any number of measurements.
    pub fn begin(&self) -> io::Result<Run<'_>> {
        let run = Run {
            load: self,
            connections: self.connect()?,
            poll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            chunk: vec![0; READ_BYTES],
        };
        for (index, connection) in run.connections.iter().enumerate() {
            // Told once of each change: of what arrives, and of room to write.
            let events = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
            let index = EventData::new_u64(index as u64);
            epoll::add(&run.poll, &connection.stream.tcp, index, events)?;
        }
        Ok(run)
    }

    /// Sends about so many requests, after a warm-up and a call of `warmed_up`. Returns their number.
    pub fn send(
        &self,
        requests: usize,
        warmed_up: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<usize> {
        let (mut connections, mut chunk) = (self.connect()?, vec![0; READ_BYTES]);
        for connection in &connections {
            connection.stream.tcp.set_nonblocking(false)?;
            connection.stream.tcp.set_read_timeout(Some(PATIENCE))?;
        }
        // In lockstep, so that the server finds the same work in each turn whatever its speed.
        let mut round = |_| {
            for connection in &mut connections {
                connection.send(self.pipeline)?;
            }
            for connection in &mut connections {
                while connection.outstanding > 0 {
                    let began = Instant::now();
                    if connection.receive(&mut chunk)? == 0 && began.elapsed() >= PATIENCE {
                        return fail("no answer");
                    }
                }
            }
            Ok(())
        };
        let per_round = self.connections * self.pipeline;
        let rounds = requests.div_ceil(per_round);
        (0..rounds.div_ceil(10)).try_for_each(&mut round)?;
        warmed_up()?;
        (0..rounds).try_for_each(round).map(|()| rounds * per_round)
    }

    /// Opens all connections and draws their requests.
    fn connect(&self) -> io::Result<Vec<Connection<'_>>> {
        if self.awareness == Awareness::Slots {
            return self.connect_to_shards();
        }
        // By the core that has them, where that matters.
        let is_local = self.awareness == Awareness::Cores;
        let by_slots = std::env::var("HYPERCACHE_PLACEMENT").is_ok_and(|name| name == "slots");
        let cores = if is_local { 2 } else { 1 };
        let keys_of = |core| {
            let is_there = |key: &usize| !is_local || core_of(*key, by_slots) == core;
            let keys: Vec<usize> = self.keys.clone().filter(is_there).collect();
            (Zipf::new(self.zipf, keys.len()), keys)
        };
        let keys: Vec<(Zipf, Vec<usize>)> = (0..cores).map(keys_of).collect();
        let connections = (0..self.connections).map(|index| {
            let target = &self.targets[index % self.targets.len()];
            let mut stream = Socket::connect(target, self.tls.as_ref())?;
            let core = match is_local {
                true => serving_core(&mut stream)?,
                false => 0,
            };
            let (zipf, keys) = &keys[core];
            stream.tcp.set_nonblocking(true)?;
            Ok(self.draw(stream, index, keys, zipf))
        });
        connections.collect()
    }

    fn connect_to_shards(&self) -> io::Result<Vec<Connection<'_>>> {
        let shards = self.shards(self.keys.clone())?;
        if shards.len() > self.connections {
            return fail(format!("{} shards need more connections", shards.len()));
        }
        let weights = |(_, keys): &(_, Vec<usize>)| Zipf::among(self.zipf, keys.iter().copied());
        let zipfs = Vec::from_iter(shards.iter().map(weights));
        let dealt = (0..self.connections).zip(shards.iter().zip(&zipfs).cycle());
        let connections = dealt.map(|(index, ((shard, keys), zipf))| {
            let stream = Socket::connect(shard, self.tls.as_ref())?;
            stream.tcp.set_nonblocking(true)?;
            Ok(self.draw(stream, index, keys, zipf))
        });
        connections.collect()
    }

    fn draw(&self, stream: Socket, index: usize, keys: &[usize], zipf: &Zipf) -> Connection<'_> {
        let mut connection = Connection {
            stream,
            answers: self.answers(),
            load: self,
            bytes: Vec::new(),
            places: vec![0],
            puts: Vec::new(),
            next: 0,
            awaited: 0,
            unwritten: 0..0,
            outstanding: 0,
            due: VecDeque::new(),
            answered: 0,
            misses: 0,
        };
        if let Some(exchanges) = &self.exchanges {
            for bytes in (exchanges.of_connection)(index) {
                connection.bytes.extend(bytes);
                connection.places.push(connection.bytes.len());
                connection.puts.push(false);
            }
            return connection;
        }
        let request_bytes = 100 + self.value_bytes * self.put_percent / 100;
        let all = DRAWN_MIN.max(DRAWN_PER_KEY * self.keys.len());
        let all = all.min(DRAWN_BYTES_MAX / request_bytes);
        let count = all.div_ceil(self.connections * self.pipeline) * self.pipeline;
        let mut random = Random::new(index as u64);
        for number in 0..count {
            let key = keys[zipf.draw(&mut random)];
            let put = random.below(100) < self.put_percent;
            if number % self.pipeline == 0 {
                self.begin_pipeline(&mut connection.bytes);
            }
            self.write(key, put, &mut connection.bytes);
            if (number + 1) % self.pipeline == 0 {
                self.end_pipeline(&mut connection.bytes);
            }
            connection.places.push(connection.bytes.len());
            connection.puts.push(put);
        }
        connection
    }
}

/// Of nanoseconds up to a minute, each to a thousandth.
fn histogram() -> io::Result<Histogram<u64>> {
    Histogram::new_with_max(60_000_000_000, 3).map_err(io::Error::other)
}

/// Connections at work.
pub struct Run<'a> {
    pub load: &'a Load,
    connections: Vec<Connection<'a>>,
    poll: rustix::fd::OwnedFd,
    chunk: Vec<u8>,
}

impl Run<'_> {
    /// Goes on with the requests that follow those of the last measurement. After an error or an
    /// unanswered request, the connections are of no further use.
    pub fn measure(&mut self, warm_up: Duration, duration: Duration) -> io::Result<Outcome> {
        let Load { rate, pids, .. } = self.load;
        if rate.is_none() {
            self.repeat_for(warm_up)?;
        }
        let (before, started) = (usage(pids)?[ALL_THREADS], Instant::now());
        let mut outcome = Outcome {
            per_s: 0.0,
            cpu_us: 0.0,
            waited: 0.0,
            latency_ns: histogram()?,
            late_ns: histogram()?,
            unanswered: 0,
        };
        let answered = match *rate {
            None => {
                let answered = self.repeat_for(duration)?;
                outcome.per_s = answered as f64 / started.elapsed().as_secs_f64();
                answered
            }
            Some(rate) => self.fixed_rate(rate, warm_up..warm_up + duration, &mut outcome)?,
        };
        let used = usage(pids)?[ALL_THREADS].since(before);
        outcome.cpu_us = 1e6 * used.ran_s / answered.max(1) as f64;
        outcome.waited = used.waited_s / started.elapsed().as_secs_f64();
        Ok(outcome)
    }

    pub fn has_unanswered(&self) -> bool {
        self.connections.iter().any(|one| !one.due.is_empty())
    }

    /// All answers so far, also those of warm-ups.
    pub fn answered(&self) -> u64 {
        self.connections.iter().map(|one| one.answered).sum()
    }

    /// The misses among them.
    pub fn misses(&self) -> u64 {
        self.connections.iter().map(|one| one.misses).sum()
    }

    /// Has each connection send so many more requests in a closed loop. All connections must have had as many answers.
    pub fn repeat(&mut self, requests: u64) -> io::Result<u64> {
        let goal = self.answered() / self.connections.len() as u64 + requests;
        self.closed_loop(|connection| connection.answered >= goal)
    }

    fn repeat_for(&mut self, duration: Duration) -> io::Result<u64> {
        let deadline = Instant::now() + duration;
        self.closed_loop(|_| Instant::now() >= deadline)
    }

    /// Sends and receives until each connection is done, and has nothing outstanding; how many answers came.
    fn closed_loop(&mut self, is_done: impl Fn(&Connection) -> bool) -> io::Result<u64> {
        for connection in &mut self.connections {
            connection.send(connection.load.pipeline)?;
        }
        let (mut answered, mut running) = (0, self.connections.len());
        while running > 0 {
            let ready = self.wait(SILENCE_MAX, |connection, count| {
                answered += count as u64;
                match connection.outstanding {
                    0 if count > 0 && is_done(connection) => running -= 1,
                    0 if count > 0 => connection.send(connection.load.pipeline)?,
                    _ => {}
                }
                Ok(())
            })?;
            if ready == 0 {
                return fail("no answer for two seconds");
            }
        }
        Ok(answered)
    }

    /// Sends what is due and takes answers, until all are there or too late; how many came.
    /// Only what is due within `span` from now is measured.
    fn fixed_rate(
        &mut self,
        per_s: u32,
        span: Range<Duration>,
        outcome: &mut Outcome,
    ) -> io::Result<u64> {
        let measured = span.start.as_nanos() as u64..span.end.as_nanos() as u64;
        let requests = (f64::from(per_s) * span.end.as_secs_f64()) as u64;
        let interval_ns = 1e9 / f64::from(per_s);
        let due_ns = |request: u64| (request as f64 * interval_ns) as u64;
        let started = Instant::now();
        let clock = || started.elapsed().as_nanos() as u64;
        let count = self.connections.len() as u64;
        let (mut released, mut answered, mut in_time) = (0, 0, 0);
        let is_measured = |due: u64| due >= measured.start;
        while answered < requests {
            let now = clock();
            // All that is due is released before any is sent: what is due on one connection by now
            // is written together.
            let first = released;
            while released < requests && due_ns(released) <= now {
                let connection = &mut self.connections[(released % count) as usize];
                connection.due.push_back(due_ns(released));
                released += 1;
            }
            if now > measured.end + DRAIN_MAX.as_nanos() as u64 {
                let open = self.connections.iter().flat_map(|one| &one.due);
                for &due in open.filter(|&&due| is_measured(due)) {
                    outcome.latency_ns.saturating_record(now - due);
                }
                outcome.unanswered = requests - answered;
                break;
            }
            for index in first..released.min(first + count) {
                let connection = &mut self.connections[(index % count) as usize];
                let free = connection.outstanding < connection.load.pipeline;
                let due = connection.due.get(connection.outstanding).copied();
                connection.send_due()?;
                if let Some(due) = due.filter(|&due| free && is_measured(due)) {
                    outcome.late_ns.saturating_record(clock() - due);
                }
            }
            let next = match released < requests {
                true => due_ns(released).saturating_sub(clock()),
                false => DRAIN_MAX.as_nanos() as u64,
            };
            let sleep = Duration::from_nanos(next).saturating_sub(SLEEP_MARGIN);
            self.wait(sleep, |connection, count| {
                let now = clock();
                answered += count as u64;
                if measured.contains(&now) {
                    in_time += count;
                }
                let done = connection.due.drain(..count);
                for due in done.filter(|&due| is_measured(due)) {
                    outcome.latency_ns.saturating_record(now - due);
                }
                connection.send_due()
            })?;
        }
        outcome.per_s = in_time as f64 / (span.end - span.start).as_secs_f64();
        Ok(answered)
    }

    /// Waits at most so long, and tells of each connection that has something to do how many
    /// answers it got; how many connections there were.
    fn wait(
        &mut self,
        patience: Duration,
        mut take: impl FnMut(&mut Connection, usize) -> io::Result<()>,
    ) -> io::Result<usize> {
        let none = Event {
            flags: EventFlags::empty(),
            data: EventData::new_u64(0),
        };
        let mut events = [none; 128];
        let patience = Timespec::try_from(patience).map_err(io::Error::other)?;
        let wait = || epoll::wait(&self.poll, &mut events, Some(&patience));
        let ready = rustix::io::retry_on_intr(wait)?;
        for event in &events[..ready] {
            let connection = &mut self.connections[{ event.data }.u64() as usize];
            connection.write()?;
            let count = connection.receive(&mut self.chunk)?;
            take(connection, count)?;
        }
        Ok(ready)
    }
}

impl Connection<'_> {
    /// Sends so many requests, as far as there is room; the rest when there is.
    fn send(&mut self, count: usize) -> io::Result<()> {
        let end = self.places[self.next + count];
        self.unwritten = match self.unwritten.is_empty() {
            true => self.places[self.next]..end,
            false => self.unwritten.start..end,
        };
        self.next = (self.next + count) % self.puts.len();
        self.outstanding += count;
        self.write()
    }

    /// Sends what is due, as far as the pipeline has room.
    fn send_due(&mut self) -> io::Result<()> {
        loop {
            let waiting = self.due.len() - self.outstanding;
            // They are written as one piece: those from the start of the list wait until the
            // ones from its end are written.
            let listed = match self.next == 0 && !self.unwritten.is_empty() {
                true => 0,
                false => self.puts.len() - self.next,
            };
            let room = self.load.pipeline.saturating_sub(self.outstanding);
            match waiting.min(room).min(listed) {
                0 => return Ok(()),
                count => self.send(count)?,
            }
        }
    }

    #[inline]
    fn write(&mut self) -> io::Result<()> {
        let written = loop {
            match self.unwritten.is_empty() {
                true => break self.stream.flush(),
                false => match self.stream.write(&self.bytes[self.unwritten.clone()]) {
                    Ok(count) => self.unwritten.start += count,
                    Err(error) => break Err(error),
                },
            }
        };
        match written {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Takes what has arrived; how many answers it completes.
    #[inline]
    fn receive(&mut self, chunk: &mut [u8]) -> io::Result<usize> {
        let (before, load) = (self.outstanding, self.load);
        loop {
            let count = match self.stream.read(chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            };
            self.answers.take(&chunk[..count], |answer| {
                let put = self.puts[self.awaited];
                if self.outstanding == 0 || !load.protocol.is_right(answer, put, load.value_bytes) {
                    let asked = if put { "write" } else { "read" };
                    return fail(format!("{answer:?} to a {asked}"));
                }
                self.outstanding -= 1;
                self.answered += 1;
                self.misses += u64::from(answer == Answer::Miss);
                self.awaited = (self.awaited + 1) % self.puts.len();
                Ok(())
            })?;
            // There is no more in the socket; under TLS there may be.
            if count < chunk.len() && self.stream.tls.is_none() {
                break;
            }
        }
        Ok(before - self.outstanding)
    }
}

/// The core that serves this connection, as the node tells it.
fn serving_core(stream: &mut Socket) -> io::Result<usize> {
    let mut client = connection::Connection::over(stream);
    let answer = client.exchange(&request("GET", "/healthz", "", b""))?;
    let core = answer.header("X-Cache-Core");
    let core = core.and_then(|core| core.parse().ok());
    core.ok_or_else(|| io::Error::other("the server does not say which core serves"))
}

/// The core of a key on a node of two.
fn core_of(key: usize, by_slots: bool) -> usize {
    let key = format!("key{key}");
    match by_slots {
        // Each run of 128 slots is cut in half.
        true => slot(&key) / 64 % 2,
        false => (xxhash_rust::xxh3::xxh3_64(key.as_bytes()) >> 52 & 1) as usize,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A server of one connection that answers each request with these bytes, and sleeps before
    /// it answers the one with this number.
    fn server(answer: &'static [u8], slow: usize) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut chunk, mut ends, mut served) = ([0; 4096], 0, 0);
            while let Ok(count @ 1..) = stream.read(&mut chunk) {
                ends += chunk[..count].iter().filter(|&&byte| byte == b'\n').count();
                // A request is three lines.
                for _ in 0..std::mem::replace(&mut ends, 0) / 3 {
                    served += 1;
                    if served == slow {
                        std::thread::sleep(Duration::from_millis(200));
                    }
                    if stream.write_all(answer).is_err() {
                        return;
                    }
                }
            }
        });
        address
    }

    fn measure(target: String, rate: Option<u32>) -> io::Result<Outcome> {
        let load = Load {
            targets: vec![target],
            pids: vec![std::process::id()],
            connections: 1,
            value_bytes: 3,
            rate,
            ..Load::default()
        };
        load.measure(Duration::from_millis(500))
    }

    #[test]
    fn a_stall_shows_with_all_requests_that_were_due_in_it() {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        let outcome = measure(server(answer, 400), Some(1_000)).unwrap();
        let latency = outcome.latency_ns;
        assert_eq!(latency.len(), 500);
        // 200 of the 500 requests were due in the stall, 100 of them in its first half.
        assert!(latency.max() >= 199_000_000);
        assert!(latency.value_at_quantile(0.8) >= 95_000_000);
    }

    #[test]
    fn what_is_never_answered_counts_until_the_end() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let outcome = measure(silent.local_addr().unwrap().to_string(), Some(1_000)).unwrap();
        assert_eq!((outcome.unanswered, outcome.latency_ns.len()), (800, 500));
        assert!(outcome.latency_ns.min() >= 499_000_000);
    }

    #[test]
    fn a_wrong_answer_ends_the_run() {
        for answer in [
            &b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabcd"[..],
            b"HTTP/1.1 404 Not Found\r\nContent-Length: 3\r\n\r\nabc",
            b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc\
                HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc",
        ] {
            for rate in [None, Some(1_000)] {
                assert!(measure(server(answer, 0), rate).is_err());
            }
        }
    }

    #[test]
    fn cluster_clients_ask_each_shard_for_its_keys() {
        let shards = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let ports = shards
            .each_ref()
            .map(|one| one.local_addr().unwrap().port());
        let range = |first, last, port| {
            format!("*3\r\n:{first}\r\n:{last}\r\n*2\r\n$9\r\n127.0.0.1\r\n:{port}\r\n")
        };
        let map = [
            "*2\r\n",
            &range(0, 999, ports[0]),
            &range(1000, 16_383, ports[1]),
        ]
        .concat();
        let load = Load {
            targets: vec![server(map.leak().as_bytes(), 0)],
            protocol: Protocol::Resp,
            awareness: Awareness::Slots,
            connections: 3,
            ..Load::default()
        };
        for (connection, shard) in load.connect().unwrap().iter().zip([0, 1, 0]) {
            assert_eq!(
                connection.stream.tcp.peer_addr().unwrap().port(),
                ports[shard]
            );
            let requests = String::from_utf8_lossy(&connection.bytes);
            let keys = requests.lines().filter(|line| line.starts_with("key"));
            let right = keys.filter(|key| usize::from(slot(key) >= 1000) == shard);
            assert_eq!(right.count(), connection.puts.len());
        }
    }

    #[test]
    fn a_mix_has_its_share_of_writes_and_each_request_its_bytes() {
        let load = Load {
            connections: 4,
            pipeline: 16,
            put_percent: 10,
            value_bytes: 33,
            ..Load::default()
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = Socket::connect(&listener.local_addr().unwrap().to_string(), None).unwrap();
        let zipf = Zipf::new(0.0, 1000);
        let drawn = load.draw(stream, 0, &Vec::from_iter(0..1000), &zipf);
        let puts = drawn.puts.iter().filter(|put| **put).count() as f64;
        let share = puts / drawn.puts.len() as f64;
        assert!((0.08..0.12).contains(&share), "{share}");
        for (place, put) in drawn.places.windows(2).zip(&drawn.puts) {
            let bytes = &drawn.bytes[place[0]..place[1]];
            let (start, end): (&[u8], &[u8]) = match put {
                true => (b"PUT ", b"vvv"),
                false => (b"GET ", b"\r\n\r\n"),
            };
            assert!(bytes.starts_with(start) && bytes.ends_with(end));
        }
    }
}
