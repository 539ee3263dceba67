//! What conditional writes and linearizable reads cost beside plain ones, and how fast one counter counts.
//!
//! All nodes share CPU 0, the load has CPU 1.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use hypercache_perf::http::{Client, ask, request};
use hypercache_perf::load::Load;
use hypercache_perf::report::{CPU_US, Table, Targets};
use hypercache_perf::servers::{Cluster, pin};

use crate::cases::{Case, Timing};

const QUORUM: &str = "X-Cache-Consistency: QUORUM\r\n";
const LINEARIZABLE: &str = "X-Cache-Consistency: LINEARIZABLE\r\n";
const IF_PRESENT: &str = "If-Match: *\r\n";

/// Name, nodes, keys, per cent of PUTs, header, and what it may cost to the same at QUORUM. 100,000 keys are
/// more than a core keeps promises for. In the first row reads have to retry, and none may fail.
const COMPARED: [(&str, usize, usize, usize, &str, f64); 5] = [
    (
        "linearizable GETs and plain PUTs of one key",
        5,
        1,
        50,
        LINEARIZABLE,
        2.2,
    ),
    ("linearizable GET", 3, 10_000, 0, LINEARIZABLE, 1.3),
    ("conditional PUT", 3, 10_000, 100, IF_PRESENT, 2.2),
    (
        "conditional PUT, many keys",
        3,
        100_000,
        100,
        IF_PRESENT,
        2.2,
    ),
    ("conditional PUT, one node", 1, 10_000, 100, IF_PRESENT, 1.1),
];

/// Clients of one counter.
const CLIENTS: usize = 64;
const INCREMENTS_PER_S_MIN: f64 = 2000.0;
const UNKNOWN_PERCENT_MAX: f64 = 0.1;

/// Measures conditional writes, linearizable reads and a contended counter
#[derive(clap::Args)]
pub struct Conditional {
    #[command(flatten)]
    timing: Timing,
}

impl Conditional {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let mut ratios = Vec::new();
        for (name, nodes, keys, put_percent, headers, most) in COMPARED {
            let cluster = Cluster::start(nodes, &[0], &[])?;
            let cases = [("plain", QUORUM), (name, headers)].map(|(name, headers)| Case {
                name: name.to_owned(),
                load: Load {
                    targets: cluster.targets(),
                    keys: 0..keys,
                    put_percent,
                    headers,
                    ..Load::default()
                },
                pids: cluster.pids(),
            });
            cases[0].load.store(None)?;
            let table = self.timing.measure(&cases)?;
            print!("{table}");
            ratios.push((name, table.ratio(name, "plain", CPU_US).median(), most));
        }
        let mut table = Table::default();
        // Of five nodes two do not own the counter.
        for nodes in [3, 5] {
            self.count(&Cluster::start(nodes, &[0], &[])?, &mut table)?;
        }
        print!("{table}");
        let mut targets = Targets::default();
        for (name, ratio, most) in ratios {
            targets.at_most(&format!("{name}, to plain"), ratio, most);
        }
        let of_three = |column| table.get("one counter, 3 nodes", column).median();
        targets.at_least(INCREMENTS, of_three(INCREMENTS), INCREMENTS_PER_S_MIN);
        targets.at_most(UNKNOWN, of_three(UNKNOWN), UNKNOWN_PERCENT_MAX);
        targets.finish()
    }

    /// Has all clients increment one counter, and checks what it comes to.
    fn count(&self, cluster: &Cluster, table: &mut Table) -> io::Result<()> {
        let nodes = cluster.targets();
        let row = format!("one counter, {} nodes", nodes.len());
        let mut all = Increments::default();
        for _ in 0..self.timing.rounds {
            let (began, before) = (Instant::now(), all.done);
            let end = began + self.timing.seconds;
            std::thread::scope(|scope| {
                let clients = nodes.iter().cycle().take(CLIENTS);
                let clients: Vec<_> = clients
                    .map(|node| scope.spawn(move || increment(node, end)))
                    .collect();
                for client in clients {
                    let one = client
                        .join()
                        .map_err(|_| io::Error::other("a client panicked"))??;
                    all.done += one.done;
                    all.unknown += one.unknown;
                    all.refused += one.refused;
                }
                io::Result::Ok(())
            })?;
            table.push(
                &row,
                INCREMENTS,
                f64::from(all.done - before) / began.elapsed().as_secs_f64(),
            );
        }
        let percent =
            |part| 100.0 * f64::from(part) / f64::from(all.done + all.unknown + all.refused);
        table.push(&row, UNKNOWN, percent(all.unknown));
        table.push(&row, "refused, %", percent(all.refused));
        let last = ask(&nodes[0], "POST", "/v1/cache/counter/add?by=0")?;
        let value = &serde_json::from_str::<serde_json::Value>(&last)?["value"];
        match (all.done..=all.done + all.unknown).any(|possible| *value == possible) {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "the counter is {value} after {all:?}"
            ))),
        }
    }
}

const INCREMENTS: &str = "increments/s";
const UNKNOWN: &str = "unknown, %";

#[derive(Debug, Default)]
struct Increments {
    done: u32,
    unknown: u32,
    refused: u32,
}

fn increment(node: &str, until: Instant) -> io::Result<Increments> {
    let mut client = Client::connect(node, Duration::from_secs(10))?;
    let add = request("POST", "/v1/cache/counter/add", "", b"");
    let mut counted = Increments::default();
    while Instant::now() < until {
        client.stream.write_all(&add)?;
        let answer = client.answer()?;
        match answer.status {
            200 => counted.done += 1,
            503 if answer.json()["outcome"] == "none" => counted.refused += 1,
            503 => counted.unknown += 1,
            _ => return Err(io::Error::other(answer.text())),
        }
    }
    Ok(counted)
}
