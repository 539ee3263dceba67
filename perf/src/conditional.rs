//! What conditional writes and linearizable reads cost beside plain ones, and how fast one counter counts.
//!
//! All nodes share CPU 0, the load has CPU 1.

use std::io;
use std::time::Instant;

use hypercache_perf::connection::{Connection, PATIENCE};
use hypercache_perf::http::{ask, request};
use hypercache_perf::servers::{Cluster, pin};
use hypercache_perf::{fail, in_parallel};

use crate::cases::Timing;
use crate::load::Load;
use crate::report::{Table, Targets};

const QUORUM: &str = "X-Cache-Consistency: QUORUM\r\n";

const LINEARIZABLE: &str = "X-Cache-Consistency: LINEARIZABLE\r\n";
const IF_MATCH: &str = "If-Match: *\r\n";

/// Name, nodes, keys, per cent of PUTs, header, and what it may cost to the same at QUORUM. 100,000 keys are
/// more than a core keeps promises for. In the first row reads have to retry, and none may fail.
const COMPARED: [(&str, usize, usize, usize, &str, f64); 5] = [
    ("linearizable GET among PUTs", 5, 1, 50, LINEARIZABLE, 2.2),
    ("linearizable GET", 3, 10_000, 0, LINEARIZABLE, 1.3),
    ("conditional PUT", 3, 10_000, 100, IF_MATCH, 2.2),
    ("conditional PUT, many keys", 3, 100_000, 100, IF_MATCH, 2.2),
    ("conditional PUT, one node", 1, 10_000, 100, IF_MATCH, 1.1),
];

/// Clients of one counter.
const CLIENTS: usize = 64;
const INCREMENTS_PER_S_MIN: f64 = 2000.0;

const INCREMENTS: &str = "increments/s";

pub fn run(timing: Timing, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    for (name, nodes, keys, put_percent, headers, most) in COMPARED {
        let cluster = Cluster::start(nodes, &[0], &[])?;
        let mut load = Load::default().on(&cluster);
        (load.keys, load.put_percent) = (0..keys, put_percent);
        let plain = load.variant("plain", |load| load.headers = QUORUM);
        let special = load.variant(name, |load| load.headers = headers);
        let table = timing.measure(&[plain.stored()?, special])?;
        print!("{table}");
        targets.cost_at_most(&table, name, "plain", most);
    }
    let (mut table, three) = (Table::default(), "one counter, 3 nodes");
    count(3, timing, three, &mut table)?;
    // Of five nodes two do not own the counter.
    count(5, timing, "one counter, 5 nodes", &mut table)?;
    print!("{table}");
    let per_s = table.get(three, INCREMENTS).median();
    targets.at_least(INCREMENTS, per_s, INCREMENTS_PER_S_MIN);
    Ok(())
}

/// Has all clients increment one counter, and checks what it comes to.
fn count(nodes: usize, timing: Timing, row: &str, table: &mut Table) -> io::Result<()> {
    let cluster = Cluster::start(nodes, &[0], &[])?;
    let (nodes, mut all) = (cluster.targets(), 0);
    for _ in 0..timing.rounds {
        let (clients, began) = (nodes.iter().cycle().take(CLIENTS), Instant::now());
        let round = in_parallel(clients, |node| increment(node, began + timing.seconds))?;
        let done: usize = round.iter().sum();
        table.push(row, INCREMENTS, done as f64 / began.elapsed().as_secs_f64());
        all += done;
    }
    let last = ask(&nodes[0], "POST", "/v1/cache/counter/add?by=0")?;
    let value = &serde_json::from_str::<serde_json::Value>(&last)?["value"];
    match *value == all {
        true => Ok(()),
        false => fail(format!("the counter is {value}, not {all}")),
    }
}

fn increment(node: &str, until: Instant) -> io::Result<usize> {
    let (mut client, mut done) = (Connection::connect(node, PATIENCE)?, 0);
    let add = request("POST", "/v1/cache/counter/add", "", b"");
    while Instant::now() < until {
        let answer = client.exchange(&add)?;
        if answer.status != 200 {
            return fail(answer.text());
        }
        done += 1;
    }
    Ok(done)
}
