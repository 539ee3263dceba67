//! One process of a service: a thread with its connections.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};

use hypercache_perf::chance::Random;
use hypercache_perf::connection::Connection;
use hypercache_perf::{fail, in_parallel};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::mixes::{KEYS, Mix, Verb};
use crate::resp::{self, Value, request};
use crate::slots::{Slots, slot};
use crate::tail::latencies::Latencies;

/// How long the replies may take after the last request. The next turn would suffer from any that are left.
const DRAIN_MAX: Duration = Duration::from_secs(60);
const NUDGE_AFTER: Duration = Duration::from_millis(20);

/// Where a client sends its requests.
#[derive(Clone)]
pub enum Entry {
    /// A Service, which gives each new connection to the next of these nodes.
    Service(Vec<String>),
    /// The shard of each key, by the map of this seed.
    Cluster(String),
}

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
    /// Until the last reply.
    pub took: Duration,
}

impl Turn {
    pub fn requests(&self) -> usize {
        self.reads.count() + self.writes.count()
    }
}

/// A request that awaits its replies.
struct Asked {
    verb: Verb,
    due: Instant,
    /// With `WAIT` there are two.
    replies: usize,
    has_failed: bool,
}

struct Link {
    connection: Connection,
    unsent: Vec<u8>,
    asked: VecDeque<Asked>,
}

pub struct Client {
    /// The same number for each shard, one shard after the other. A Service is one shard.
    links: Vec<Link>,
    links_per_shard: usize,
    slots: Option<Slots>,
    /// What follows each write.
    wait: Option<Vec<u8>>,
    random: Random,
}

impl Client {
    /// Opens about `connections`, but at least one to each shard. After each write it sends `WAIT` for so many
    /// `replicas`, if any.
    pub fn connect(entry: &Entry, connections: usize, replicas: usize) -> io::Result<Self> {
        let (mut addresses, mut slots, mut links_per_shard) = (Vec::new(), None, connections);
        match entry {
            Entry::Service(nodes) => {
                addresses.extend(nodes.iter().cycle().take(connections).cloned())
            }
            Entry::Cluster(seed) => {
                let mut shards = Vec::new();
                slots = Some(Slots::ask(seed, &mut shards)?);
                links_per_shard = (connections / shards.len()).max(1);
                addresses.extend(shards.into_iter().flat_map(|it| vec![it; links_per_shard]));
            }
        }
        Ok(Self {
            links: in_parallel(addresses.iter(), |address| Link::open(address))?,
            links_per_shard,
            slots,
            wait: (replicas > 0).then(|| request(["WAIT", &replicas.to_string(), "0"])),
            random: Random::new(connections as u64),
        })
    }

    /// Gives every key of the mixes a value.
    pub fn fill(&mut self) -> io::Result<()> {
        (0..KEYS).for_each(|number| self.ask(Verb::Set, number, Instant::now()));
        let mut turn = Turn::default();
        self.drain(&mut turn)?;
        match turn.writes.errors {
            0 => Ok(()),
            errors => fail(format!("{errors} keys could not be stored")),
        }
    }

    /// Sends requests for so long, and then waits for all replies.
    pub fn run(&mut self, mix: Mix, pace: Pace, lasts: Duration) -> io::Result<Turn> {
        let (mut turn, began) = (Turn::default(), Instant::now());
        let (mut due, end, mut sent) = (began, began + lasts, 0);
        while let now = Instant::now()
            && now < end
        {
            while match pace {
                Pace::Rate(_) => due <= now,
                Pace::InFlight(most) => sent - turn.requests() < most,
            } {
                let (verb, number) = (mix.draw(&mut self.random), self.random.below(KEYS));
                match pace {
                    Pace::Rate(rate) => {
                        self.ask(verb, number, due);
                        due += self.gap(rate);
                    }
                    Pace::InFlight(_) => self.ask(verb, number, now),
                }
                sent += 1;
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

    /// Queues a request on the least busy connection to its shard.
    fn ask(&mut self, verb: Verb, number: usize, due: Instant) {
        let (key, bytes) = verb.request(number);
        let shard = self.slots.as_ref().map_or(0, |it| it.server(slot(&key)));
        let links = &mut self.links[shard * self.links_per_shard..][..self.links_per_shard];
        // From a random place on, or a Service's first node would get nearly all requests.
        let first = self.random.below(links.len());
        let places = (0..links.len()).map(|place| (first + place) % links.len());
        let place = places.min_by_key(|&place| links[place].asked.len());
        let link = &mut links[place.unwrap_or(first)];
        let wait = self.wait.as_deref().filter(|_| verb != Verb::Get);
        link.unsent
            .extend(bytes.iter().chain(wait.unwrap_or_default()));
        link.asked.push_back(Asked {
            verb,
            due,
            replies: 1 + usize::from(wait.is_some()),
            has_failed: false,
        });
    }

    fn drain(&mut self, turn: &mut Turn) -> io::Result<()> {
        let end = Instant::now() + DRAIN_MAX;
        while self.links.iter().any(|link| !link.asked.is_empty()) {
            if Instant::now() >= end {
                return fail(format!("requests are unanswered after {DRAIN_MAX:?}"));
            }
            let until = Instant::now() + NUDGE_AFTER;
            self.exchange(until, turn)?;
            if self.wait.is_some() && Instant::now() >= until {
                // Valkey 9.1 can leave a pipeline with WAIT unfinished until more input comes.
                let links = self.links.iter_mut().filter(|it| !it.asked.is_empty());
                links.for_each(|link| link.unsent.extend(b"\r\n"));
            }
        }
        Ok(())
    }

    /// Sends what is queued, and takes the replies that come first, waiting `until` at most.
    fn exchange(&mut self, until: Instant, turn: &mut Turn) -> io::Result<()> {
        let mut busy = Vec::from_iter(self.links.iter_mut().filter(|it| !it.asked.is_empty()));
        busy.iter_mut().try_for_each(|link| link.send())?;
        let mut polled = Vec::from_iter(busy.iter().map(|link| {
            let events = match link.unsent.is_empty() {
                true => PollFlags::IN,
                false => PollFlags::IN | PollFlags::OUT,
            };
            PollFd::new(&link.connection.stream, events)
        }));
        let left = until.saturating_duration_since(Instant::now());
        match poll(&mut polled, Timespec::try_from(left).ok().as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let events = Vec::from_iter(polled.iter().map(PollFd::revents));
        let ready = busy.into_iter().zip(events);
        ready
            .filter(|(_, events)| !events.difference(PollFlags::OUT).is_empty())
            .try_for_each(|(link, _)| link.receive(turn))
    }
}

impl Link {
    fn open(address: &str) -> io::Result<Self> {
        let mut connection = Connection::open(address)?;
        connection.ask(&["PING"])?;
        connection.stream.set_nonblocking(true)?;
        Ok(Self {
            connection,
            unsent: Vec::new(),
            asked: VecDeque::new(),
        })
    }

    fn send(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            match self.connection.stream.write(&self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn receive(&mut self, turn: &mut Turn) -> io::Result<()> {
        if !self.connection.receive()? {
            return fail("a server closed a connection");
        }
        let now = Instant::now();
        while let Some(reply) = self.connection.take(resp::parse)? {
            let Some(asked) = self.asked.front_mut() else {
                return fail(format!("a reply without a request: {reply}"));
            };
            asked.has_failed |= matches!(reply, Value::Error(_));
            asked.replies -= 1;
            if let Some(asked) = self.asked.pop_front_if(|asked| asked.replies == 0) {
                let latencies = match asked.verb {
                    Verb::Get => &mut turn.reads,
                    _ => &mut turn.writes,
                };
                match asked.has_failed {
                    true => latencies.errors += 1,
                    false => latencies.record(now - asked.due),
                }
            }
        }
        Ok(())
    }
}
