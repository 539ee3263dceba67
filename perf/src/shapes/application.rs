//! The threads of an application. Each has one request or pipeline in flight, and as a cluster client a
//! connection to every shard.

use std::io::{self};
use std::time::{Duration, Instant};

use hypercache_perf::chance::{Random, Zipf};
use hypercache_perf::connection::PATIENCE;
use hypercache_perf::fail;

use super::CONNECTIONS;
use super::deployment::Deployment;
use super::traces::Trace;
use crate::client::{Client, Entry, Request};
use crate::report::Rounds;
use crate::resp::{Value, request};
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

/// The first letters of the keys of values, and of counters that have their own.
const PREFIXES: [char; 2] = ['k', 'n'];

fn key_name(prefix: char, trace: &Trace, number: usize) -> String {
    format!("{prefix}{}:{number:010}", trace.name)
}

/// The numbers of as many keys as the trace has, all in slots that a shard `has`. So a mix has the same skew
/// with any number of shards.
fn numbers_on_shard(prefix: char, trace: &Trace, has: impl Fn(usize) -> bool) -> Vec<usize> {
    let numbers = (0..).filter(|&number| has(slot(&key_name(prefix, trace, number))));
    numbers.take(trace.keys()).collect()
}

#[derive(PartialEq)]
struct Asked {
    thread: usize,
    verb: Verb,
    key: usize,
    due: Instant,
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
    /// The replicas that a `WAIT` after each write asks for.
    pub waits_for: Option<usize>,
    /// How many requests a thread sends at once.
    pub pipeline: usize,
    threads: usize,
    /// For each of [`PREFIXES`], the numbers in the names of the keys, if all must be on one shard.
    numbers: Option<[Vec<usize>; 2]>,
    client: Client<Asked>,
    random: Random,
    value: String,
}

impl<'a> Application<'a> {
    pub fn connect(deployment: &'a Deployment, trace: &'a Trace) -> io::Result<Self> {
        let seeds = &deployment.addresses;
        let client = match deployment.is_plain {
            true => Client::connect(&Entry::Service(seeds.clone()), |nodes| {
                CONNECTIONS.div_ceil(nodes)
            })?,
            false => Client::connect(&Entry::Cluster(seeds[0].clone()), |_| CONNECTIONS)?,
        };
        Ok(Self::over(client, deployment, trace))
    }

    /// Has all threads enter at one node or proxy, or as cluster clients at one shard.
    pub fn at_one_entry(
        deployment: &'a Deployment,
        trace: &'a Trace,
        threads: usize,
    ) -> io::Result<Self> {
        let (mut address, mut numbers) = (deployment.addresses[0].clone(), None);
        if !deployment.is_plain {
            let mut shards = Vec::new();
            let slots = Slots::ask(&address, &mut shards)?;
            let has = |slot| slots.server(slot) == 0;
            numbers = Some(PREFIXES.map(|prefix| numbers_on_shard(prefix, trace, has)));
            address = shards.swap_remove(0);
        }
        let client = Client::connect(&Entry::Service(vec![address]), |_| threads)?;
        Ok(Self {
            threads,
            numbers,
            ..Self::over(client, deployment, trace)
        })
    }

    fn over(client: Client<Asked>, deployment: &'a Deployment, trace: &'a Trace) -> Self {
        Self {
            deployment,
            trace,
            waits_for: None,
            pipeline: 1,
            threads: CONNECTIONS,
            numbers: None,
            client,
            random: Random::new(1),
            value: "1".repeat(trace.value_bytes),
        }
    }

    /// Sends one request for each of so many keys, for the most popular last.
    pub fn for_each_key(&mut self, verb: Verb, keys: usize) -> io::Result<Tally> {
        self.for_keys(verb, (0..keys).rev())
    }

    /// Sends one request for each of these keys.
    pub fn for_keys(
        &mut self,
        verb: Verb,
        mut keys: impl Iterator<Item = usize>,
    ) -> io::Result<Tally> {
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
        let before = self.deployment.ran_s()?;
        let mut tally = Tally::default();
        let mut idle = Vec::from_iter(0..self.threads);
        let mut in_flight = vec![0; self.threads];
        let mut drawn = Vec::new();
        let mut due = Instant::now();
        let mut progressed = due;
        let mut is_over = false;
        while !is_over || idle.len() < self.threads {
            while !is_over && !idle.is_empty() && due <= Instant::now() {
                let Some(first) = next(&mut self.random) else {
                    is_over = true;
                    break;
                };
                let thread = idle.swap_remove(self.random.below(idle.len()));
                let began = rate.map_or_else(Instant::now, |_| due);
                drawn.push(first);
                drawn.extend((1..self.pipeline).map_while(|_| next(&mut self.random)));
                in_flight[thread] = drawn.len();
                for (verb, key) in drawn.drain(..) {
                    self.send(thread, verb, key, began);
                    due += rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate);
                }
                progressed = Instant::now();
            }
            for request in self.client.exchange(Instant::now())? {
                if let Some(thread) = self.take(request.answered()?, &mut tally) {
                    in_flight[thread] -= 1;
                    idle.extend((in_flight[thread] == 0).then_some(thread));
                }
            }
            if progressed.elapsed() > PATIENCE {
                return fail("a request was not answered");
            }
        }
        let ran_s = self.deployment.ran_s()? - before;
        tally.cpu_us = ran_s * 1e6 / tally.latencies_us.0.len() as f64;
        Ok(tally)
    }

    fn send(&mut self, thread: usize, verb: Verb, key: usize, due: Instant) {
        let is_apart = verb == Verb::Incr && self.value.len() > NUMBER_BYTES_MAX;
        let kind = usize::from(is_apart);
        let number = self.numbers.as_ref().map_or(key, |it| it[kind][key]);
        let name = key_name(PREFIXES[kind], self.trace, number);
        self.value
            .replace_range(..1, &(1 + self.random.below(9)).to_string());
        let bytes = match verb {
            Verb::Get => request(["GET", &name]),
            Verb::Set => request(["SET", &name, &self.value, "EX", "3600"]),
            Verb::Add => request(["SET", &name, &self.value, "EX", "3600", "NX"]),
            Verb::Incr => request(["INCR", &name]),
            Verb::Delete => request(["DEL", &name]),
        };
        let request = Request::new(
            Asked {
                thread,
                verb,
                key,
                due,
            },
            Some(&name),
            bytes,
        );
        self.client.send(
            request.with_wait(self.waits_for.filter(|_| verb != Verb::Get)),
            Some(thread),
        );
    }

    /// Counts a reply. Returns its thread, unless that has sent another request in its place.
    fn take(&mut self, (asked, reply): (Asked, Value), tally: &mut Tally) -> Option<usize> {
        tally
            .latencies_us
            .0
            .push(asked.due.elapsed().as_secs_f64() * 1e6);
        match reply {
            Value::Error(error) => {
                if tally.errors == 0 {
                    println!("{error}");
                }
                tally.errors += 1;
            }
            Value::Text(_) if asked.verb == Verb::Get => tally.hits += 1,
            Value::Null if asked.verb == Verb::Get && self.trace.fills => {
                self.send(asked.thread, Verb::Set, asked.key, Instant::now());
                return None;
            }
            _ => {}
        }
        Some(asked.thread)
    }
}
