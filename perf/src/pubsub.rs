//! Measures the CPU time that a server takes to deliver a published message to one subscriber.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::servers::{ALL_THREADS, Cluster, usage};

use crate::cases::{Timing, name_of};
use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{Table, Targets};
use crate::resp::{Value, request};

const CPU_US: &str = "CPU us/delivery";

#[derive(Clone, Copy)]
struct Scenario {
    subscribers: usize,
    /// How many messages are published at once.
    pipeline: usize,
    bytes: usize,
}

const SCENARIOS: [Scenario; 5] = [
    Scenario::new(1, 1, 100),
    Scenario::new(1, 16, 100),
    Scenario::new(100, 1, 100),
    Scenario::new(100, 16, 100),
    Scenario::new(100, 1, 16 << 10),
];

impl Scenario {
    const fn new(subscribers: usize, pipeline: usize, bytes: usize) -> Self {
        Self {
            subscribers,
            pipeline,
            bytes,
        }
    }

    fn row(self, server: &str) -> String {
        let (subscribers, pipeline, bytes) = (self.subscribers, self.pipeline, self.bytes);
        format!("{server}: {pipeline} x {bytes} bytes to {subscribers}")
    }

    /// Microseconds of CPU for each delivery. Every subscriber reads a pipeline's messages before
    /// the next is published.
    fn measure(self, server: &Cluster, address: &str, duration: Duration) -> io::Result<f64> {
        let subscribe = |_| {
            let mut connection = Connection::open(address)?;
            connection.ask(&["SUBSCRIBE", "news"]).map(|_| connection)
        };
        let subscribers = (0..self.subscribers).map(subscribe);
        let mut subscribers = subscribers.collect::<io::Result<Vec<_>>>()?;
        let mut publisher = Connection::open(address)?;
        let text = "m".repeat(self.bytes);
        let requests = vec![request(["PUBLISH", "news", &text]); self.pipeline];
        let expected = request(["message", "news", &text]).repeat(self.pipeline);
        let mut received = vec![0; expected.len()];
        let count = Value::Integer(self.subscribers as i64);

        let before = usage(&server.pids())?[ALL_THREADS];
        let (began, mut deliveries) = (Instant::now(), 0);
        while began.elapsed() < duration {
            if publisher.ask_all(&requests)?.iter().any(|it| *it != count) {
                return fail("a message did not reach all subscribers");
            }
            for subscriber in &mut subscribers {
                subscriber.stream.read_exact(&mut received)?;
                if received != expected {
                    return fail("a subscriber got something else than was published");
                }
            }
            deliveries += self.subscribers * self.pipeline;
        }
        let used = usage(&server.pids())?[ALL_THREADS].since(before);
        for subscriber in &mut subscribers {
            // The next scenario must not count them.
            subscriber.ask(&["UNSUBSCRIBE"])?;
        }
        Ok(used.ran_s * 1e6 / deliveries as f64)
    }
}

pub fn run(timing: Timing, targets: &mut Targets) -> io::Result<()> {
    let (files, mut servers) = (Folder::new(), Vec::new());
    for peer in [Peer::HypercacheRedis, Peer::Valkey] {
        let Some((server, load)) = peer.start(&Load::default(), &[], &files)? else {
            return fail("run this through ./perf/with-peers");
        };
        servers.push((name_of(&peer), server, load.targets[0].clone()));
    }
    let mut table = Table::default();
    for _ in 0..timing.rounds {
        for scenario in SCENARIOS {
            for (name, server, address) in &servers {
                let cpu_us = scenario.measure(server, address, timing.seconds)?;
                table.push(&scenario.row(name), CPU_US, cpu_us);
            }
        }
    }
    print!("{table}");
    for scenario in SCENARIOS {
        let [own, other] = [0, 1].map(|server| scenario.row(&servers[server].0));
        let ratio = table.ratio(&own, &other, CPU_US).median();
        targets.at_most(&format!("{own}, to Valkey"), ratio, 1.0);
    }
    Ok(())
}
