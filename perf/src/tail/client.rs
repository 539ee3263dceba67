//! An open loop of requests to a cluster.
//!
//! Requests are due at a fixed rate, whatever the servers do, and each latency counts from then.
//! As a cluster client it follows `MOVED`, reloads the slots, and sends a request
//! again when its connection breaks.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use hypercache_perf::chance::{Random, Zipf};

use super::latencies::{Latencies, TIMEOUT};
use crate::client::{Client, Request, Routing};
use crate::faults::{FAULTY, KEYS, VALUE_BYTES, key};
use crate::resp::{Value, request};

/// Connections to each server. A request waits behind another only if all of them are busy.
const POOL: usize = 16;

/// How long to wait before asking again after a connection broke.
const RETRY: Duration = Duration::from_millis(10);

/// How often to reload the slots.
const RELOAD: Duration = Duration::from_millis(100);

const COUNTERS: usize = 1_000;
const MGET_KEYS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Get,
    Set,
    Incr,
    Mget,
}

impl Command {
    pub const ALL: [Self; 4] = [Self::Get, Self::Set, Self::Incr, Self::Mget];

    pub fn name(self) -> &'static str {
        ["GET", "SET", "INCR", "MGET"][self as usize]
    }

    fn accepts(self, reply: &Value) -> bool {
        match (self, reply) {
            (Self::Get | Self::Mget, Value::Null) | (Self::Incr, Value::Integer(_)) => true,
            (Self::Get | Self::Mget, Value::Text(value)) => value.len() == VALUE_BYTES,
            (Self::Mget, Value::Array(values)) => values.iter().all(|one| Self::Get.accepts(one)),
            (Self::Set, Value::Text(word)) => word == "OK",
            _ => false,
        }
    }
}

/// Draws requests.
pub struct Mix {
    keys: Zipf,
    random: Random,
}

impl Mix {
    pub fn new(seed: u64) -> Self {
        Self {
            keys: Zipf::new(0.9, KEYS),
            random: Random::new(seed),
        }
    }

    /// The words of any of the commands.
    pub fn draw(&mut self) -> (Command, Vec<String>) {
        let command = Command::ALL[self.random.below(Command::ALL.len())];
        let mut words = vec![command.name().to_owned()];
        let mut any_key = || key(self.keys.draw(&mut self.random));
        match command {
            Command::Get => words.push(any_key()),
            Command::Set => words.extend([any_key(), "v".repeat(VALUE_BYTES)]),
            Command::Mget => words.extend((0..MGET_KEYS).map(|_| any_key())),
            Command::Incr => words.push(format!("counter{}", self.random.below(COUNTERS))),
        }
        (command, words)
    }
}

/// When requests are due.
#[derive(Clone, Copy)]
pub struct Schedule {
    pub per_second: u32,
    pub start: Instant,
    /// Requests that are due earlier are not counted.
    pub measured_from: Instant,
    pub end: Instant,
}

/// What the client saw.
#[derive(Default)]
pub struct Report {
    /// For each of [`Command::ALL`].
    pub latencies: [Latencies; 4],
    /// The same in two parts: of requests that first went to the [`FAULTY`] server, and of the others.
    pub through_faulty: [Latencies; 4],
    pub through_others: [Latencies; 4],
    /// How late the client itself was with each request.
    pub sent_late: Latencies,
    pub hits: usize,
    pub first_error: Option<String>,
}

impl Report {
    /// Where a request counts: among all, and in its part.
    fn places(&mut self, request: &Asked) -> [&mut Latencies; 2] {
        let part = match request.first_server {
            Some(FAULTY) => &mut self.through_faulty,
            _ => &mut self.through_others,
        };
        [&mut self.latencies, part].map(|all| &mut all[request.command as usize])
    }
}

struct Asked {
    command: Command,
    first_server: Option<usize>,
    due: Instant,
    /// How many of its parts have no reply yet.
    open_parts: usize,
    has_error: bool,
}

/// What goes to one server: a request, or one key of an MGET that spans slots. Its tag is the request's number,
/// or `None` for `CLUSTER SLOTS`. The first server is asked for those, so it must stay healthy.
type Part = Request<Option<usize>>;

pub struct OpenLoop {
    client: Client<Option<usize>>,
    schedule: Schedule,
    /// Chooses the requests.
    pub seed: u64,
    requests: Vec<Asked>,
    open_requests: usize,
    retries: VecDeque<(Instant, Part)>,
    report: Report,
}

impl OpenLoop {
    pub fn new(servers: Vec<String>, routing: Routing, schedule: Schedule) -> io::Result<Self> {
        Ok(Self {
            client: Client::new(servers, routing, POOL)?,
            seed: 0,
            schedule,
            requests: Vec::new(),
            open_requests: 0,
            retries: VecDeque::new(),
            report: Report::default(),
        })
    }

    /// Sends all requests, and waits until each has its reply or has timed out.
    pub fn run(mut self) -> io::Result<Report> {
        let Schedule { start, end, .. } = self.schedule;
        let interval = Duration::from_secs(1) / self.schedule.per_second;
        // The kernel would otherwise wake this thread up to 50 us late.
        rustix::thread::set_current_timer_slack(1.try_into().ok())?;
        let (mut mix, mut due, mut reload) = (Mix::new(self.seed), start, start);
        loop {
            let now = Instant::now();
            while due <= now && due < end {
                self.begin(mix.draw(), due);
                due += interval;
            }
            if due >= end && (self.open_requests == 0 || now >= end + TIMEOUT) {
                return Ok(self.finish());
            }
            if now >= reload && matches!(self.client.routing, Routing::BySlot(_)) {
                reload = now + RELOAD;
                self.send(Part::new(None, None, request(["CLUSTER", "SLOTS"])));
            }
            while let Some((_, part)) = self.retries.pop_front_if(|(at, _)| *at <= now) {
                self.send(part);
            }
            let deadline = if due < end { due } else { now + RETRY };
            for part in self.client.exchange(deadline)? {
                self.take(part)?;
            }
        }
    }

    fn begin(&mut self, (command, words): (Command, Vec<String>), due: Instant) {
        let parts = match (&self.client.routing, command) {
            // Valkey Cluster refuses an MGET across slots, so cluster clients ask for each key.
            (Routing::BySlot(_), Command::Mget) => {
                let keys = words[1..].iter();
                Vec::from_iter(keys.map(|key| (key, request(["GET", key]))))
            }
            _ => vec![(&words[1], request(&words))],
        };
        let request = Some(self.requests.len());
        self.requests.push(Asked {
            command,
            first_server: None,
            due,
            open_parts: parts.len(),
            has_error: false,
        });
        self.open_requests += 1;
        for (key, bytes) in parts {
            self.send(Part::new(request, Some(key), bytes));
        }
        if due >= self.schedule.measured_from {
            self.report.sent_late.record(due.elapsed());
        }
    }

    /// Queues a part, unless its request has timed out.
    fn send(&mut self, part: Part) {
        match part.tag.map(|number| &mut self.requests[number]) {
            Some(request) if request.first_server.is_none() => {
                request.first_server = Some(self.client.send(part, None))
            }
            Some(request) if request.due.elapsed() > TIMEOUT => {}
            _ => _ = self.client.send(part, None),
        }
    }

    fn take(&mut self, mut part: Part) -> io::Result<()> {
        let Some(reply) = part.reply.take() else {
            self.retries.push_back((Instant::now() + RETRY, part));
            return Ok(());
        };
        if let Routing::BySlot(slots) = &mut self.client.routing {
            match &reply {
                _ if part.tag.is_none() => return slots.update(&reply, &mut self.client.servers),
                Value::Error(error) if slots.follow(error, &mut self.client.servers)? => {
                    self.send(part.again());
                    return Ok(());
                }
                _ => {}
            }
        }
        let request = &mut self.requests[part.tag.unwrap_or_default()];
        let is_measured = request.due >= self.schedule.measured_from;
        if !request.command.accepts(&reply) {
            request.has_error = true;
            self.report.first_error.get_or_insert(format!("{reply:?}"));
        }
        request.open_parts -= 1;
        self.open_requests -= usize::from(request.open_parts == 0);
        if request.open_parts == 0 && is_measured {
            let latency = request.due.elapsed();
            for latencies in self.report.places(request) {
                match request.has_error {
                    true => latencies.errors += 1,
                    false => latencies.record(latency),
                }
            }
            let is_hit = request.command == Command::Get && matches!(reply, Value::Text(_));
            self.report.hits += usize::from(is_hit);
        }
        Ok(())
    }

    fn finish(mut self) -> Report {
        for request in &self.requests {
            if request.open_parts > 0 && request.due >= self.schedule.measured_from {
                for latencies in self.report.places(request) {
                    latencies.timeouts += 1;
                }
            }
        }
        self.report
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use hypercache_perf::connection::Connection;
    use std::io::Write;

    /// Starts a server that gives each request the reply of `answer`, or closes the connection.
    fn server(answer: impl Fn(&str) -> Option<String> + Clone + Send + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten().map(Connection::over) {
                let answer = answer.clone();
                thread::spawn(move || {
                    while let Ok(words) = client.reply()
                        && let Some(reply) = answer(&words.elements()[0].to_string())
                    {
                        let _ = client.stream.write_all(reply.as_bytes());
                    }
                });
            }
        });
        address
    }

    fn succeed(name: &str) -> Option<String> {
        Some(String::from(match name {
            "SET" => "+OK\r\n",
            "INCR" => ":1\r\n",
            _ => "$-1\r\n",
        }))
    }

    /// Runs 200 requests, all of which were due before `ago`.
    fn run(servers: Vec<String>, routing: Routing, ago: Duration) -> Report {
        let end = Instant::now() - ago;
        let start = end - Duration::from_millis(20);
        let schedule = Schedule {
            per_second: 10_000,
            start,
            measured_from: start,
            end,
        };
        OpenLoop::new(servers, routing, schedule)
            .unwrap()
            .run()
            .unwrap()
    }

    fn total(report: &Report, count: impl Fn(&Latencies) -> usize) -> usize {
        report.latencies.iter().map(count).sum()
    }

    #[test]
    fn latency_counts_from_when_a_request_was_due() {
        let ago = Duration::from_millis(100);
        let report = run(vec![server(succeed)], Routing::RoundRobin(vec![0]), ago);
        assert_eq!(total(&report, Latencies::count), 200);
        for latencies in &report.latencies {
            assert!(latencies.percentile(0.0).unwrap() >= ago);
        }
    }

    #[test]
    fn an_error_reply_is_counted_for_its_command() {
        let refuse_incr = |name: &str| match name {
            "INCR" => Some("-ERR no\r\n".to_owned()),
            _ => succeed(name),
        };
        let routing = Routing::RoundRobin(vec![0]);
        let report = run(vec![server(refuse_incr)], routing, Duration::ZERO);
        let incr = &report.latencies[Command::Incr as usize];
        assert!(incr.errors > 0 && incr.errors == incr.count());
        assert_eq!(total(&report, |one| one.errors), incr.errors);
    }

    #[test]
    fn a_request_that_gets_no_reply_times_out() {
        let silent = server(|_| Some(String::new()));
        let ago = TIMEOUT - Duration::from_millis(100);
        let report = run(vec![silent], Routing::RoundRobin(vec![0]), ago);
        assert_eq!(total(&report, |one| one.timeouts), 200);
    }

    #[test]
    fn clients_of_the_faulty_node_count_apart() {
        let mut servers = vec![server(succeed); FAULTY];
        servers.push(server(|_| Some("-ERR no\r\n".to_owned())));
        let report = run(
            servers,
            Routing::RoundRobin(vec![0, FAULTY]),
            Duration::ZERO,
        );
        let failed = |part: &[Latencies]| part.iter().map(Latencies::failed).sum::<usize>();
        let parts = [
            &report.latencies,
            &report.through_faulty,
            &report.through_others,
        ];
        assert_eq!(parts.map(|part| failed(part)), [100, 100, 0]);
    }

    #[test]
    fn a_broken_connection_sends_its_requests_to_the_next_server() {
        let servers = vec![server(|_| None), server(succeed)];
        let report = run(servers, Routing::RoundRobin(vec![0, 1]), Duration::ZERO);
        assert_eq!(total(&report, Latencies::count), 200);
        assert_eq!(total(&report, Latencies::failed), 0);
    }
}
