//! The Redis client of `tail`, `service` and the mixes of `shapes`: one thread with a pool of connections to each server.

use std::collections::{HashMap, VecDeque};
use std::io::{self, ErrorKind, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use hypercache_perf::chance::Random;
use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};

use crate::resp::{self, Value};
use crate::slots::{Slots, position, slot};

/// How soon a socket that was full is written again.
const WRITE_AGAIN: Duration = Duration::from_micros(100);

/// Which server gets a request.
pub enum Routing {
    /// Each of these in turn, as behind a Service.
    RoundRobin(Vec<usize>),
    /// The primary of its key.
    BySlot(Slots),
}

/// Where a client sends its requests.
#[derive(Clone)]
pub enum Entry {
    /// A Service, which gives each new connection to the next of these nodes.
    Service(Vec<String>),
    /// The shard of each key, by the map of this seed.
    Cluster(String),
    /// The same, but `readers` says which server takes the reads of each primary.
    Replicas {
        seed: String,
        readers: HashMap<String, String>,
    },
}

pub struct Request<T> {
    /// What the caller knows it by. Requests with the same tag share a connection, as a pipeline.
    pub tag: T,
    /// Without one, it goes to the first server.
    slot: Option<usize>,
    bytes: Vec<u8>,
    is_read_only: bool,
    /// How many replies have yet to come.
    owed: usize,
    /// The first reply, unless a later one is an error. `None` if the connection broke.
    pub reply: Option<Value>,
}

impl<T> Request<T> {
    pub fn new(tag: T, key: Option<&str>, bytes: Vec<u8>) -> Self {
        Self {
            tag,
            slot: key.map(slot),
            bytes,
            is_read_only: false,
            owed: 1,
            reply: None,
        }
    }

    /// Has `WAIT` for so many replicas follow it.
    pub fn with_wait(mut self, replicas: Option<usize>) -> Self {
        if let Some(replicas) = replicas {
            self.bytes
                .extend(resp::request(["WAIT", &replicas.to_string(), "0"]));
            self.owed += 1;
        }
        self
    }

    /// Lets a replica answer it, if `is_read_only`.
    pub fn read_only(self, is_read_only: bool) -> Self {
        Self {
            is_read_only,
            ..self
        }
    }

    /// The same request, to be sent once more.
    pub fn again(self) -> Self {
        Self {
            owed: 1,
            reply: None,
            ..self
        }
    }

    /// For a run without faults.
    pub fn answered(self) -> io::Result<(T, Value)> {
        self.reply.map_or_else(
            || fail("a server closed a connection"),
            |it| Ok((self.tag, it)),
        )
    }
}

struct Link<T> {
    connection: Option<Connection>,
    unsent: Vec<u8>,
    awaited: VecDeque<Request<T>>,
}

pub struct Client<T> {
    pub servers: Vec<String>,
    pub routing: Routing,
    /// The server that takes the reads of each primary. Empty if the primaries do.
    readers: Vec<usize>,
    pool: usize,
    /// One pool after the other. A link connects when it is first used.
    links: Vec<Link<T>>,
    /// The links with unsent bytes.
    sending: Vec<usize>,
    poll: OwnedFd,
    sent: usize,
    random: Random,
}

impl<T: PartialEq> Client<T> {
    pub fn new(servers: Vec<String>, routing: Routing, pool: usize) -> io::Result<Self> {
        Ok(Self {
            servers,
            routing,
            readers: Vec::new(),
            pool,
            links: Vec::new(),
            sending: Vec::new(),
            poll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            sent: 0,
            random: Random::new(0),
        })
    }

    /// Opens all connections beforehand. `pool` gets the number of servers, and returns how many each has.
    pub fn connect(entry: &Entry, pool: impl Fn(usize) -> usize) -> io::Result<Self> {
        let mut servers = Vec::new();
        let routing = match entry {
            Entry::Service(nodes) => {
                servers.clone_from(nodes);
                Routing::RoundRobin((0..nodes.len()).collect())
            }
            Entry::Cluster(seed) | Entry::Replicas { seed, .. } => {
                Routing::BySlot(Slots::ask(seed, &mut servers)?)
            }
        };
        let pool = pool(servers.len());
        let mut client = Self::new(servers, routing, pool)?;
        if let Entry::Replicas { readers, .. } = entry {
            for primary in client.servers.clone() {
                let Some(reader) = readers.get(&primary) else {
                    return fail(format!("{primary} has become a primary"));
                };
                client.readers.push(position(reader, &mut client.servers));
            }
        }
        client.add_links();
        (0..client.links.len()).try_for_each(|index| client.write(index))?;
        Ok(client)
    }

    fn add_links(&mut self) {
        self.links
            .resize_with(self.servers.len() * self.pool, || Link {
                connection: None,
                unsent: Vec::new(),
                awaited: VecDeque::new(),
            });
    }

    /// Queues a request, and returns its server. A `thread` of an application keeps to its own connections.
    /// Any other request takes the least busy one.
    pub fn send(&mut self, request: Request<T>, thread: Option<usize>) -> usize {
        self.add_links();
        self.sent += 1;
        let (server, own) = match (&self.routing, request.slot) {
            (_, None) => (0, thread),
            (Routing::RoundRobin(servers), _) => (
                servers[thread.unwrap_or(self.sent) % servers.len()],
                thread.map(|thread| thread / servers.len()),
            ),
            (Routing::BySlot(slots), Some(slot)) => (slots.server(slot), thread),
        };
        let reader = self.readers.get(server).filter(|_| request.is_read_only);
        let server = reader.copied().unwrap_or(server);
        let index =
            server * self.pool + own.unwrap_or_else(|| self.least_busy(server, &request.tag));
        let link = &mut self.links[index];
        self.sending.extend(link.unsent.is_empty().then_some(index));
        link.unsent.extend_from_slice(&request.bytes);
        link.awaited.push_back(request);
        server
    }

    /// Looks from a random place on, or one core of the server would get nearly all requests.
    fn least_busy(&mut self, server: usize, tag: &T) -> usize {
        let (links, first) = (
            &self.links[server * self.pool..],
            self.random.below(self.pool),
        );
        let load = |&place: &usize| {
            let awaited = &links[place].awaited;
            (
                awaited.back().is_none_or(|it| it.tag != *tag),
                awaited.len(),
            )
        };
        (first..self.pool)
            .chain(0..first)
            .min_by_key(load)
            .unwrap_or(first)
    }

    /// Sends an empty line wherever a reply is awaited. Valkey 9.1 can leave a pipeline with `WAIT` unfinished
    /// until more input comes.
    pub fn nudge(&mut self) {
        for (index, link) in self.links.iter_mut().enumerate() {
            if !link.awaited.is_empty() && link.unsent.is_empty() {
                link.unsent.extend(b"\r\n");
                self.sending.push(index);
            }
        }
    }

    /// Writes what is queued, and returns the requests that end first, by `deadline` at the latest.
    pub fn exchange(&mut self, deadline: Instant) -> io::Result<Vec<Request<T>>> {
        let mut ended = Vec::new();
        for index in std::mem::take(&mut self.sending) {
            if self.write(index).is_err() {
                self.links[index].close(&mut ended);
            }
        }
        let mut left = deadline.saturating_duration_since(Instant::now());
        if !self.sending.is_empty() {
            left = left.min(WRITE_AGAIN);
        }
        if !left.is_zero() && ended.is_empty() {
            // The timeout of epoll counts whole milliseconds.
            let left = Timespec::try_from(left).map_err(io::Error::other)?;
            rustix::io::retry_on_intr(|| {
                poll(&mut [PollFd::new(&self.poll, PollFlags::IN)], Some(&left))
            })?;
        }
        let mut events = [MaybeUninit::uninit(); 64];
        for event in epoll::wait(&self.poll, &mut events, Some(&Timespec::default()))?.0 {
            let link = &mut self.links[{ event.data }.u64() as usize];
            if link.read(&mut ended).is_err() {
                link.close(&mut ended);
            }
        }
        Ok(ended)
    }

    /// Connects if need be, and writes as much as the socket takes.
    fn write(&mut self, index: usize) -> io::Result<()> {
        let link = &mut self.links[index];
        let connection = match &mut link.connection {
            Some(connection) => connection,
            None => {
                let server = index / self.pool;
                let mut connection = Connection::open(&self.servers[server])?;
                if self.readers.contains(&server) {
                    connection.ask(&["READONLY"])?;
                }
                connection.stream.set_nonblocking(true)?;
                let data = epoll::EventData::new_u64(index as u64);
                epoll::add(&self.poll, &connection.stream, data, epoll::EventFlags::IN)?;
                link.connection.insert(connection)
            }
        };
        match connection.stream.write(&link.unsent) {
            Ok(count) => drop(link.unsent.drain(..count)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        self.sending
            .extend((!link.unsent.is_empty()).then_some(index));
        Ok(())
    }
}

impl<T> Link<T> {
    fn read(&mut self, ended: &mut Vec<Request<T>>) -> io::Result<()> {
        let connection = self.connection.as_mut().ok_or(ErrorKind::NotConnected)?;
        if !connection.receive()? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        while let Some(reply) = connection.take(resp::parse)? {
            let request = self.awaited.front_mut().ok_or(ErrorKind::InvalidData)?;
            if request.reply.is_none() || matches!(reply, Value::Error(_)) {
                request.reply = Some(reply);
            }
            request.owed -= 1;
            ended.extend(self.awaited.pop_front_if(|request| request.owed == 0));
        }
        Ok(())
    }

    fn close(&mut self, ended: &mut Vec<Request<T>>) {
        self.connection = None;
        self.unsent.clear();
        ended.extend(self.awaited.drain(..).map(Request::again));
    }
}
