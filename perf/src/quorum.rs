//! What reading and writing at a level costs on three nodes that have three copies of each key, and how
//! long clients wait for it.
//!
//! All nodes share CPU 0, the load has CPU 1: what is compared is work. Requests go to all nodes
//! alike, first in a closed loop, then at shares of the rate that the closed loop reached.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::load::Load;
use hypercache_perf::report::{CPU_US, PER_S, Targets};
use hypercache_perf::servers::{Cluster, pin};

use crate::cases::{Case, Timing};

/// Shares of the closed loop's operations/s at which latency is measured.
const SHARES: [f64; 3] = [0.2, 0.45, 0.7];

/// The share of what is due that has to be answered in time.
const ANSWERED_MIN: f64 = 0.98;

/// Operations that share a request between peers, at least, in a closed loop.
const GROUPED_MIN: f64 = 4.0;

/// What a read at QUORUM may cost, to one at ONE, without pipelining.
const QUORUM_READ_MAX: f64 = 3.0;

/// What nodes count is published ten times a second.
const PUBLISHED: Duration = Duration::from_millis(300);

/// Measures reads and writes at ONE and QUORUM on three nodes
#[derive(clap::Args)]
pub struct Quorum {
    #[command(flatten)]
    timing: Timing,
}

impl Quorum {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let cluster = Cluster::start(3, &[0], &[])?;
        let mut cases = Vec::new();
        for (operation, put_percent, headers) in [
            ("GET at ONE", 0, "X-Cache-Consistency: ONE\r\n"),
            ("GET at QUORUM", 0, "X-Cache-Consistency: QUORUM\r\n"),
            ("PUT at QUORUM", 100, "X-Cache-Consistency: QUORUM\r\n"),
        ] {
            cases.extend([1, 16].map(|pipeline| Case {
                name: format!("{operation}, pipelining {pipeline}"),
                load: Load {
                    targets: cluster.targets(),
                    put_percent,
                    headers,
                    pipeline,
                    duration: self.timing.seconds,
                    ..Load::default()
                },
                pids: cluster.pids(),
            }));
        }
        cases[0].load.store(None)?;
        let mut table = self.timing.measure(&cases)?;
        let mut targets = Vec::new();
        for case in cases.iter().filter(|case| case.name.contains("QUORUM")) {
            let before = sent(&cluster)?;
            case.load.measure(&case.pids)?;
            let after = sent(&cluster)?;
            let grouped = (after[1] - before[1]) / (after[0] - before[0]);
            table.push(&case.name, OPERATIONS, grouped);
            targets.push((format!("{}: {OPERATIONS}", case.name), grouped, GROUPED_MIN));
        }
        print!("{table}");

        let plain = cases.iter().filter(|case| case.load.pipeline == 1);
        let at_rates = plain.flat_map(|case| {
            let most = table.get(&case.name, PER_S).median();
            SHARES.map(|share| {
                let rate = (most * share / 100.0).round().max(1.0) as u32 * 100;
                let mut load = case.load.clone();
                load.rate = Some(rate);
                Case {
                    name: format!("{} at {rate}/s", case.name),
                    load,
                    pids: case.pids.clone(),
                }
            })
        });
        let at_rates: Vec<Case> = at_rates.collect();
        let latencies = self.timing.measure(&at_rates)?;
        print!("{latencies}");
        for Case { name, load, .. } in &at_rates {
            let answered = latencies.get(name, PER_S).median() / f64::from(load.rate.unwrap_or(1));
            targets.push((
                format!("{name}: answered of what was due"),
                answered,
                ANSWERED_MIN,
            ));
        }

        let mut judged = Targets::default();
        let (quorum, one) = ("GET at QUORUM, pipelining 1", "GET at ONE, pipelining 1");
        let ratio = table.ratio(quorum, one, CPU_US).median();
        judged.at_most("GET at QUORUM, to GET at ONE", ratio, QUORUM_READ_MAX);
        for (what, reached, bound) in targets {
            judged.at_least(&what, reached, bound);
        }
        judged.finish()
    }
}

const OPERATIONS: &str = "operations per request between nodes";

/// Frames that the nodes have sent each other, and operations in them.
fn sent(cluster: &Cluster) -> io::Result<[f64; 2]> {
    sleep(PUBLISHED);
    let mut sent = [0.0; 2];
    for node in 0..cluster.nodes.len() {
        sent[0] += cluster.metric(node, "dist_peer_frames_sent_total")?;
        sent[1] += cluster.metric(node, "dist_peer_operations_sent_total")?;
    }
    Ok(sent)
}
