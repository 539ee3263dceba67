//! What replication costs a full cache: its hit ratio beside one node with the same effective memory,
//! how many of the hottest keys survive restarts and a lost node, and what idle replicas exchange.
//!
//! Clients read keys by Zipf's law and store what they miss. Nodes are limited by item count, so the
//! effective memory is exact.

use std::io;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::cache_client::{Protocol::Redis, Reply, Request};
use hypercache_perf::chance::{Random, Zipf};
use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::servers::{Cluster, EVERY_CPU, Settings, this_build};

use crate::faults::slow_down;
use crate::report::{Table, Targets};

const NODES: usize = 5;
const REPLICAS: usize = 3;
const KEYS: usize = 200_000;
const ITEMS_PER_NODE: usize = 10_000;
const SKEW: f64 = 0.9;
/// Reads that a client sends together.
const BATCH: usize = 32;
const HOTTEST: usize = 1_000;
/// The percentage of them that must stay.
const KEPT_MIN: f64 = 99.9;

/// Five pods in three zones: the last one owns every partition.
const ZONES: [&str; NODES] = ["a", "b", "a", "b", "c"];

/// Longer than the longest sync interval of five nodes, so all pairs have compared their digests.
const QUIET: Duration = Duration::from_secs(90);
/// When to stop waiting for that.
const BUSY_MAX: Duration = Duration::from_secs(300);

/// These small caches turn over hundreds of times between two syncs at the default interval. A
/// cache of millions of items sees several syncs in each turnover, as they do with this one.
const FREQUENT_SYNCS: Settings = &[("SYNC_INTERVAL", "20ms")];

const HITS: &str = "hits, %";

/// Measures the hit ratio of five full nodes, and how many hot keys survive faults
#[derive(clap::Args)]
pub struct Options {
    /// Reads that are counted, after as many to warm up
    #[arg(default_value_t = 1_000_000)]
    reads: usize,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let mut table = Table::default();
    let reads = options.reads;
    let mut measure = |row: &str, cluster: &Cluster, nodes: usize| {
        let hits = hit_ratio(cluster, nodes, reads)?;
        table.push(row, HITS, hits);
        table.push(row, "hottest keys, %", share(cached_hottest(cluster)?));
        io::Result::Ok(hits)
    };
    let effective = NODES * ITEMS_PER_NODE / REPLICAS;
    let alone = measure(
        "one node, same effective memory",
        &start(&[""], effective)?,
        1,
    )?;
    measure(
        "one node, memory of one pod",
        &start(&[""], ITEMS_PER_NODE)?,
        1,
    )?;
    measure(
        "five pods in three zones",
        &start(&ZONES, ITEMS_PER_NODE)?,
        NODES,
    )?;
    let even = measure(
        "five nodes, even load",
        &start(&[""; NODES], ITEMS_PER_NODE)?,
        NODES,
    )?;
    let synced = start_with(&[""; NODES], ITEMS_PER_NODE, FREQUENT_SYNCS)?;
    let often_synced = measure("all load through one, frequent syncs", &synced, 1)?;
    drop(synced);
    let mut cluster = start(&[""; NODES], ITEMS_PER_NODE)?;
    let skewed = measure("five nodes, all load through one", &cluster, 1)?;
    print!("{table}");
    targets.at_most("points lost under even load", alone - even, 1.0);
    targets.at_most("points lost through one node", alone - skewed, 1.0);
    targets.at_most("the same with frequent syncs", alone - often_synced, 1.0);

    // Owners that fill up at different times keep different keys, until a sync drops those and
    // clients store them again. The table shows that state if the trace ends before the sync.
    let began = Instant::now();
    while began.elapsed() < QUIET {
        hit_ratio(&cluster, 1, reads)?;
    }
    let busy = last_comparison(&cluster)?.as_secs_f64();
    targets.at_most(
        "idle replicas last compare keys after, s",
        busy,
        BUSY_MAX.as_secs_f64(),
    );

    let hottest = cached_hottest(&cluster)?;
    targets.at_least("hottest keys cached at rest, %", share(hottest), KEPT_MIN);
    for node in 0..NODES {
        cluster.stop(node)?;
        cluster.launch(node)?;
    }
    targets.at_least(
        "after a rolling restart, %",
        share(cached_hottest(&cluster)?),
        KEPT_MIN,
    );
    lose_last_node(&mut cluster)?;
    targets.at_least(
        "after a node was lost for good, %",
        share(cached_hottest(&cluster)?),
        KEPT_MIN,
    );
    drop(cluster);

    let beside_slow = start(&[""; NODES], ITEMS_PER_NODE)?;
    std::thread::scope(|scope| {
        let load = scope.spawn(|| hit_ratio(&beside_slow, NODES - 1, reads));
        slow_down(&beside_slow, NODES - 1, || load.is_finished())?;
        load.join().or_else(|_| fail("the load has panicked"))?
    })?;
    let hottest = share(cached_hottest(&beside_slow)?);
    targets.at_least(
        "hottest keys cached beside a slow node, %",
        hottest,
        KEPT_MIN,
    );
    Ok(())
}

/// Starts one node in each of these zones.
fn start(zones: &[&str], items: usize) -> io::Result<Cluster> {
    start_with(zones, items, &[])
}

fn start_with(zones: &[&str], items: usize, more: Settings) -> io::Result<Cluster> {
    let items = items.to_string();
    let settings = [
        ("CAPACITY", &*items),
        ("PIN_CORES", "false"),
        ("DEAD_GRACE", "15s"),
        ("FULL_GRACE", "0"),
    ];
    let mut cluster = Cluster::new(zones.len(), EVERY_CPU, &[&settings, more].concat())?;
    cluster.all_protocols = true;
    for (node, zone) in zones.iter().enumerate() {
        cluster.spawn(
            node,
            Command::new(this_build()?).env("HYPERCACHE_ZONE", zone),
        )?;
    }
    cluster.await_ready()?;
    cluster.await_rebalance(0.0)?;
    Ok(cluster)
}

/// Waits until replicas have compared no keys for [`QUIET`]. Returns when they last did.
fn last_comparison(cluster: &Cluster) -> io::Result<Duration> {
    let (began, mut last, mut scanned) = (Instant::now(), Duration::ZERO, 0.0);
    while began.elapsed() < last + QUIET && last <= BUSY_MAX {
        let so_far = cluster.total("dist_sync_keys_scanned_total")?;
        if so_far > scanned {
            (last, scanned) = (began.elapsed(), so_far);
        }
        sleep(Duration::from_secs(1));
    }
    Ok(last)
}

/// Kills the last node, and waits until the others have taken over its partitions.
fn lose_last_node(cluster: &mut Cluster) -> io::Result<()> {
    let epoch = cluster.metric(0, "dist_roster_epoch")?;
    cluster.nodes.pop();
    cluster.addresses.pop();
    cluster.await_rebalance(epoch + 1.0)
}

fn key(rank: usize) -> String {
    format!("key{rank}")
}

/// The percentage of hits among `reads`, after as many to warm up, with clients on the first `nodes` nodes.
fn hit_ratio(cluster: &Cluster, nodes: usize, reads: usize) -> io::Result<f64> {
    let clients = (0..nodes).map(|node| Connection::open(&cluster.addresses[node].redis));
    let mut clients = clients.collect::<io::Result<Vec<_>>>()?;
    let (zipf, mut random) = (Zipf::new(SKEW, KEYS), Random::new(1));
    let (batches, mut misses) = (reads / BATCH, 0);
    for batch in 0..2 * batches {
        let client = &mut clients[batch % nodes];
        let keys: Vec<String> = (0..BATCH).map(|_| key(zipf.draw(&mut random))).collect();
        let replies = Redis.ask_for_all(client, &keys, Request::Get)?;
        let missed = keys
            .iter()
            .zip(replies)
            .filter(|(_, reply)| !matches!(reply, Reply::Value(_)));
        let missed: Vec<&String> = missed.map(|(key, _)| key).collect();
        let stored = Redis.ask_for_all(client, &missed, Request::Set("value", None))?;
        if let Some(failed) = stored.iter().find(|reply| **reply != Reply::Done) {
            return fail(format!("a SET: {failed:?}"));
        }
        misses += if batch < batches { 0 } else { missed.len() };
    }
    Ok(100.0 - 100.0 * misses as f64 / (batches * BATCH) as f64)
}

/// How many of the hottest keys the node serves that has the fewest.
fn cached_hottest(cluster: &Cluster) -> io::Result<usize> {
    let keys: Vec<String> = (0..HOTTEST).map(key).collect();
    let mut fewest = HOTTEST;
    for addresses in &cluster.addresses[..cluster.nodes.len()] {
        let mut client = Connection::open(&addresses.redis)?;
        let replies = Redis.ask_for_all(&mut client, &keys, Request::Get)?;
        let hits = replies
            .iter()
            .filter(|reply| matches!(reply, Reply::Value(_)));
        fewest = fewest.min(hits.count());
    }
    Ok(fewest)
}

fn share(keys: usize) -> f64 {
    100.0 * keys as f64 / HOTTEST as f64
}
