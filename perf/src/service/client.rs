//! One process of a service: a thread with its connections.

use std::collections::HashMap;
use std::io::{self};
use std::time::{Duration, Instant};

use hypercache_perf::chance::Random;
use hypercache_perf::fail;

use super::mixes::{KEYS, Mix, Verb};
use crate::client::{Client, Entry, Request};
use crate::resp::Value;
use crate::tail::latencies::Latencies;

/// How long the replies may take after the last request. The next turn would suffer from any that are left.
const DRAIN_MAX: Duration = Duration::from_secs(60);
const NUDGE_AFTER: Duration = Duration::from_millis(20);

/// When requests are due.
#[derive(Clone, Copy)]
pub enum Pace {
    /// At random times, so many in a second.
    Rate(f64),
    /// Whenever fewer are in flight.
    InFlight(usize),
}

/// The latencies of one turn.
#[derive(Default)]
pub struct Turn {
    pub reads: Latencies,
    pub writes: Latencies,
    /// The writes again, for each command.
    pub by_verb: HashMap<Verb, Latencies>,
    /// How long after it was due each request was sent.
    pub sent_late: Latencies,
    /// Until the last reply.
    pub took: Duration,
}

impl Turn {
    pub fn errors(&self) -> usize {
        self.reads.errors + self.writes.errors
    }

    pub fn requests(&self) -> usize {
        self.reads.count() + self.writes.count()
    }
}

pub struct Process {
    /// Requests are tagged with when they were due.
    client: Client<(Verb, Instant)>,
    /// The replicas that a `WAIT` after each write asks for.
    waits_for: Option<usize>,
    value_bytes: usize,
    in_flight: usize,
    random: Random,
}

impl Process {
    /// Opens about `connections`, but at least one to each shard.
    pub fn connect(
        mut entry: Entry,
        connections: usize,
        waits_for: Option<usize>,
        value_bytes: usize,
    ) -> io::Result<Self> {
        if let Entry::Service(nodes) = &mut entry {
            nodes.truncate(connections);
        }
        Ok(Self {
            client: Client::connect(&entry, |servers| (connections / servers).max(1))?,
            waits_for,
            value_bytes,
            in_flight: 0,
            random: Random::new(connections as u64),
        })
    }

    /// Sends one request for every key of the mixes.
    pub fn for_each_key(&mut self, verb: Verb) -> io::Result<()> {
        (0..KEYS).for_each(|number| self.ask(verb, number, Instant::now()));
        let mut turn = Turn::default();
        self.drain(&mut turn)?;
        match turn.errors() {
            0 => Ok(()),
            errors => fail(format!("{errors} keys could not be stored or read")),
        }
    }

    /// Sends requests for so long, and then waits for all replies.
    pub fn run(&mut self, mix: Mix, pace: Pace, lasts: Duration) -> io::Result<Turn> {
        let (mut turn, began) = (Turn::default(), Instant::now());
        let (mut due, end) = (began, began + lasts);
        while let now = Instant::now()
            && now < end
        {
            while match pace {
                Pace::Rate(_) => due <= now,
                Pace::InFlight(most) => self.in_flight < most,
            } {
                let (verb, number) = (mix.draw(&mut self.random), self.random.below(KEYS));
                match pace {
                    Pace::Rate(rate) => {
                        self.ask(verb, number, due);
                        turn.sent_late.record(due.elapsed());
                        due += self.gap(rate);
                    }
                    Pace::InFlight(_) => self.ask(verb, number, now),
                }
            }
            let until = if due > now { due.min(end) } else { end };
            self.exchange(until, &mut turn)?;
        }
        self.drain(&mut turn)?;
        turn.took = began.elapsed();
        Ok(turn)
    }

    /// The time to the next request of a Poisson process.
    fn gap(&mut self, rate: f64) -> Duration {
        const STEPS: usize = 1 << 30;
        let uniform = (1 + self.random.below(STEPS)) as f64 / STEPS as f64;
        Duration::from_secs_f64(uniform.ln().abs() / rate)
    }

    fn ask(&mut self, verb: Verb, number: usize, due: Instant) {
        let (key, bytes) = verb.request(number, self.value_bytes);
        let request = Request::new((verb, due), Some(&key), bytes).read_only(verb == Verb::Get);
        self.client.send(
            request.with_wait(self.waits_for.filter(|_| verb != Verb::Get)),
            None,
        );
        self.in_flight += 1;
    }

    fn drain(&mut self, turn: &mut Turn) -> io::Result<()> {
        let end = Instant::now() + DRAIN_MAX;
        while self.in_flight > 0 {
            if Instant::now() >= end {
                return fail(format!("requests are unanswered after {DRAIN_MAX:?}"));
            }
            let until = Instant::now() + NUDGE_AFTER;
            self.exchange(until, turn)?;
            if self.waits_for.is_some() && Instant::now() >= until {
                self.client.nudge();
            }
        }
        Ok(())
    }

    fn exchange(&mut self, until: Instant, turn: &mut Turn) -> io::Result<()> {
        for request in self.client.exchange(until)? {
            let ((verb, due), reply) = request.answered()?;
            let record = |latencies: &mut Latencies| match reply {
                Value::Error(_) => latencies.errors += 1,
                _ => latencies.record(due.elapsed()),
            };
            if verb == Verb::Get {
                record(&mut turn.reads);
            } else {
                record(&mut turn.writes);
                record(turn.by_verb.entry(verb).or_default());
            }
            self.in_flight -= 1;
        }
        Ok(())
    }
}
