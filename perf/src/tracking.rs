//! Measures how soon a client that caches a key hears of a write through another node.

use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{ALL_THREADS, Cluster, this_build, usage};

use crate::report::{Rounds, Table, Targets};
use crate::resp::{Value, request};

const NODES: usize = 5;
const WRITES: u64 = 1000;
const P99_MS: &str = "p99 ms";

/// The share of one CPU, in percent, that each node uses while no request comes.
fn idle_cpu(cluster: &Cluster) -> io::Result<f64> {
    let (before, began) = (usage(&cluster.pids())?[ALL_THREADS], Instant::now());
    thread::sleep(Duration::from_secs(3));
    let used = usage(&cluster.pids())?[ALL_THREADS].since(before);
    Ok(100.0 * used.ran_s / began.elapsed().as_secs_f64() / NODES as f64)
}

pub fn run(targets: &mut Targets) -> io::Result<()> {
    let mut cluster = Cluster::new(NODES, &[0], &[])?;
    cluster.all_protocols = true;
    let cluster = cluster.launch_all(&this_build()?)?;
    let mut writer = Connection::open(&cluster.addresses[1].redis)?;
    let mut reader = Connection::open(&cluster.addresses[0].redis)?;
    reader.ask(&["HELLO", "3"])?;
    reader.ask(&["CLIENT", "TRACKING", "ON"])?;

    let mut delays_ms = Rounds::default();
    for number in 0..WRITES {
        let key = format!("key:{number}");
        reader.stream.write_all(&request(["GET", &key]))?;
        // An earlier key may be invalidated once more.
        while reader.reply()? != Value::Null {}
        // Otherwise each write would come at the same point between two polls.
        thread::sleep(Duration::from_micros(number * 7_919 % 16_000));
        writer.ask(&["SET", &key, "1"])?;
        let acknowledged = Instant::now();
        while reader.reply()?.to_string() != format!(">[invalidate [{key}]]") {}
        delays_ms.0.push(acknowledged.elapsed().as_secs_f64() * 1e3);
    }
    let (mut table, row) = (Table::default(), "invalidation after a write");
    table.push(row, "p50 ms", delays_ms.median());
    table.push(row, P99_MS, delays_ms.quantile(0.99));
    table.push(row, "idle CPU per node, %", idle_cpu(&cluster)?);
    print!("{table}");
    targets.figure_at_most(&table, row, P99_MS, 25.0);
    Ok(())
}
