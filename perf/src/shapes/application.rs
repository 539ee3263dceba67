//! The threads of an application. Each has one request in flight, and as a cluster client a connection to
//! every shard.

use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use hypercache_perf::chance::{Random, Zipf};
use hypercache_perf::connection::{Connection, PATIENCE, Parsed};
use hypercache_perf::fail;
use hypercache_perf::servers::{ALL_THREADS, usage};
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};

use super::CONNECTIONS;
use super::deployment::Deployment;
use super::traces::Trace;

use crate::report::Rounds;
use crate::slots::{Slots, slot};

/// Longer values are no numbers, so counters then have keys of their own.
const NUMBER_BYTES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Get,
    Set,
    Add,
    Incr,
    Delete,
}

struct Thread {
    connections: Vec<Connection>,
    /// The connection of its request.
    asked: usize,
    verb: Verb,
    key: usize,
    due: Instant,
    /// How many replies have yet to come.
    owed: usize,
}

/// What a run has seen.
#[derive(Default)]
pub struct Tally {
    pub latencies_us: Rounds,
    pub errors: usize,
    pub hits: usize,
    /// Of all servers, for each request.
    pub cpu_us: f64,
}

pub struct Application<'a> {
    deployment: &'a Deployment,
    trace: &'a Trace,
    /// Whether `WAIT 2` follows each write.
    pub waits: bool,
    slots: Option<Slots>,
    threads: Vec<Thread>,
    poll: OwnedFd,
    random: Random,
    value: Vec<u8>,
    request: Vec<u8>,
}

impl<'a> Application<'a> {
    pub fn connect(deployment: &'a Deployment, trace: &'a Trace) -> io::Result<Self> {
        let seeds = &deployment.addresses;
        let mut shards = Vec::new();
        let slots = (!deployment.is_plain).then(|| Slots::ask(&seeds[0], &mut shards));
        let slots = slots.transpose()?;
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let thread = |number: usize| {
            let addresses = match slots {
                Some(_) => &shards[..],
                None => &seeds[number % seeds.len()..][..1],
            };
            let connections = addresses.iter().map(|address| {
                let connection = Connection::open(address)?;
                epoll::add(
                    &poll,
                    &connection.stream,
                    EventData::new_u64(number as u64),
                    EventFlags::IN,
                )?;
                Ok(connection)
            });
            Ok(Thread {
                connections: connections.collect::<io::Result<_>>()?,
                asked: 0,
                verb: Verb::Get,
                key: 0,
                due: Instant::now(),
                owed: 0,
            })
        };
        Ok(Self {
            threads: (0..CONNECTIONS).map(thread).collect::<io::Result<_>>()?,
            deployment,
            trace,
            waits: false,
            slots,
            poll,
            random: Random::new(1),
            value: vec![b'1'; trace.value_bytes],
            request: Vec::new(),
        })
    }

    /// Sends one request for each of so many keys, for the most popular last.
    pub fn for_each_key(&mut self, verb: Verb, keys: usize) -> io::Result<Tally> {
        let mut keys = (0..keys).rev();
        self.run(None, |_| Some((verb, keys.next()?)))
    }

    /// Sends the trace's mix, at a rate or as fast as it is served.
    pub fn replay(&mut self, keys: &Zipf, rate: Option<u32>, lasts: Duration) -> io::Result<Tally> {
        let trace = self.trace;
        let end = Instant::now() + lasts;
        self.run(rate, |random| {
            (Instant::now() < end).then(|| (trace.verb(random), keys.draw(random)))
        })
    }

    fn run(
        &mut self,
        rate: Option<u32>,
        mut next: impl FnMut(&mut Random) -> Option<(Verb, usize)>,
    ) -> io::Result<Tally> {
        let pids = self.deployment.cluster.pids();
        let ran_s = || io::Result::Ok(usage(&pids)?[ALL_THREADS].ran_s);
        let before = ran_s()?;
        let mut tally = Tally::default();
        let mut idle = Vec::from_iter(0..self.threads.len());
        let mut due = Instant::now();
        let mut progressed = due;
        let mut is_over = false;
        while !is_over || idle.len() < self.threads.len() {
            while !is_over && !idle.is_empty() && due <= Instant::now() {
                let Some((verb, key)) = next(&mut self.random) else {
                    is_over = true;
                    break;
                };
                let thread = idle.swap_remove(self.random.below(idle.len()));
                self.send(thread, verb, key, rate.map_or_else(Instant::now, |_| due))?;
                due += rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate);
                progressed = Instant::now();
            }
            let mut events = [MaybeUninit::uninit(); 64];
            for event in epoll::wait(&self.poll, &mut events, Some(&Timespec::default()))?.0 {
                let thread = { event.data }.u64() as usize;
                idle.extend(self.receive(thread, &mut tally)?.then_some(thread));
            }
            if progressed.elapsed() > PATIENCE {
                return fail("a request was not answered");
            }
        }
        tally.cpu_us = (ran_s()? - before) * 1e6 / tally.latencies_us.0.len() as f64;
        Ok(tally)
    }

    fn send(&mut self, thread: usize, verb: Verb, key: usize, due: Instant) -> io::Result<()> {
        let is_apart = verb == Verb::Incr && self.value.len() > NUMBER_BYTES_MAX;
        let name = format!(
            "{}{}:{key:010}",
            if is_apart { 'n' } else { 'k' },
            self.trace.name
        );
        self.value[0] = b'1' + self.random.below(9) as u8;
        let words: &[&[u8]] = match verb {
            Verb::Get => &[b"GET", name.as_bytes()],
            Verb::Set => &[b"SET", name.as_bytes(), &self.value, b"EX", b"3600"],
            Verb::Add => &[b"SET", name.as_bytes(), &self.value, b"EX", b"3600", b"NX"],
            Verb::Incr => &[b"INCR", name.as_bytes()],
            Verb::Delete => &[b"DEL", name.as_bytes()],
        };
        let wait = (self.waits && verb != Verb::Get).then_some::<&[&[u8]]>(&[b"WAIT", b"2", b"0"]);
        self.request.clear();
        for words in [words].into_iter().chain(wait) {
            write!(self.request, "*{}\r\n", words.len())?;
            for word in words {
                write!(self.request, "${}\r\n", word.len())?;
                self.request.extend_from_slice(word);
                self.request.extend_from_slice(b"\r\n");
            }
        }
        let thread = &mut self.threads[thread];
        thread.asked = self.slots.as_ref().map_or(0, |it| it.server(slot(&name)));
        thread.verb = verb;
        thread.key = key;
        thread.due = due;
        thread.owed = 1 + usize::from(wait.is_some());
        thread.connections[thread.asked]
            .stream
            .write_all(&self.request)
    }

    /// Returns whether the thread is idle now.
    fn receive(&mut self, number: usize, tally: &mut Tally) -> io::Result<bool> {
        let thread = &mut self.threads[number];
        let connection = &mut thread.connections[thread.asked];
        if !connection.receive()? {
            return fail("a server has closed its connection");
        }
        let mut has_missed = false;
        while let Some(reply) = connection.take(parse)? {
            thread.owed -= 1;
            match reply {
                Reply::Error(error) => {
                    if tally.errors == 0 {
                        println!("{error}");
                    }
                    tally.errors += 1;
                }
                Reply::Value => tally.hits += 1,
                Reply::Other => has_missed = thread.verb == Verb::Get,
            }
        }
        if thread.owed > 0 {
            return Ok(false);
        }
        tally
            .latencies_us
            .0
            .push(thread.due.elapsed().as_secs_f64() * 1e6);
        let key = thread.key;
        match has_missed && self.trace.fills {
            true => self
                .send(number, Verb::Set, key, Instant::now())
                .map(|()| false),
            false => Ok(true),
        }
    }
}

enum Reply {
    Error(String),
    Value,
    Other,
}

/// Unlike [`crate::resp::parse`], it copies no value.
fn parse(bytes: &[u8]) -> Parsed<Reply> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let size = line
        .strip_prefix('$')
        .and_then(|it| it.trim_end().parse::<usize>().ok());
    Ok(match size {
        Some(size) => Some((Reply::Value, end + size + 3)).filter(|it| it.1 <= bytes.len()),
        None if line.starts_with('-') => Some((Reply::Error(line.into_owned()), end + 1)),
        None => Some((Reply::Other, end + 1)),
    })
}
