//! What reading and writing at a level costs on three nodes that have three copies of each key, and how
//! long clients wait for it.
//!
//! All nodes share CPU 0, the load has CPU 1: what is compared is work. Requests go to all nodes
//! alike, first in a closed loop, then at shares of the rate that the closed loop reached.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::servers::{Cluster, pin};

use crate::cases::Timing;
use crate::load::Load;
use crate::report::{PER_S, Targets};

pub const QUORUM: &str = "X-Cache-Consistency: QUORUM\r\n";

/// Name, per cent of PUTs, and header.
const OPERATIONS: [(&str, usize, &str); 3] = [
    ("GET at ONE", 0, "X-Cache-Consistency: ONE\r\n"),
    ("GET at QUORUM", 0, QUORUM),
    ("PUT at QUORUM", 100, QUORUM),
];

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

pub fn run(timing: Timing, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let cluster = Cluster::start(3, &[0], &[])?;
    let (mut load, mut cases) = (Load::default().on(&cluster).stored()?, Vec::new());
    for (operation, put_percent, headers) in OPERATIONS {
        (load.put_percent, load.headers) = (put_percent, headers);
        for depth in [1, 16] {
            let name = format!("{operation}, pipelining {depth}");
            cases.push(load.variant(name, |load| load.pipeline = depth));
        }
    }
    let table = timing.measure(&cases)?;
    print!("{table}");
    let (quorum, one) = ("GET at QUORUM, pipelining 1", "GET at ONE, pipelining 1");
    targets.cost_at_most(&table, quorum, one, QUORUM_READ_MAX);

    for case in cases.iter().filter(|case| case.headers == QUORUM) {
        let before = sent(&cluster)?;
        case.measure(timing.seconds)?;
        let after = sent(&cluster)?;
        let grouped = (after.1 - before.1) / (after.0 - before.0);
        let what = format!("{}: operations per request between nodes", case.name);
        targets.at_least(&what, grouped, GROUPED_MIN);
    }

    let mut at_rates = Vec::new();
    for case in cases.iter().filter(|case| case.pipeline == 1) {
        let most = table.get(&case.name, PER_S).median();
        for share in SHARES {
            let rate = (most * share / 100.0).round().max(1.0) as u32 * 100;
            let name = format!("{} at {rate}/s", case.name);
            at_rates.push(case.variant(name, |load| load.rate = Some(rate)));
        }
    }
    let latencies = timing.measure(&at_rates)?;
    print!("{latencies}");
    for Load { name, rate, .. } in &at_rates {
        let answered = latencies.get(name, PER_S).median() / f64::from(rate.unwrap_or(1));
        let what = format!("{name}: answered of what was due");
        targets.at_least(&what, answered, ANSWERED_MIN);
    }
    Ok(())
}

/// Frames that the nodes have sent each other, and operations in them.
fn sent(cluster: &Cluster) -> io::Result<(f64, f64)> {
    sleep(PUBLISHED);
    let frames = cluster.total("dist_peer_frames_sent_total")?;
    Ok((frames, cluster.total("dist_peer_operations_sent_total")?))
}
