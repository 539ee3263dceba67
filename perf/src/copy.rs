//! How long `hypercache copy` takes, and how much memory it needs.
//!
//! Sources, destinations and the command share this machine's CPUs. The backup goes to `TMPDIR`.

use std::fs::read_to_string;
use std::io;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::servers::{
    ALL_THREADS, Cluster, EVERY_CPU, READY_MAX, number_after, this_build, usage,
};
use serde_json::Value;

use crate::files::Folder;
use crate::load::Load;
use crate::peer::like_redis;
use crate::report::{Table, Targets};

/// What a copy into three nodes may take for each million keys.
const SECONDS_PER_MILLION_MAX: f64 = 20.0;

/// What the command may hold in memory, however many keys there are.
const RESIDENT_MIB_MAX: f64 = 32.0;

/// How often the command's use of CPU and memory is read. It cannot be read after its end.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The unit of CPU time in `/proc`, `USER_HZ`.
const TICKS_PER_SECOND: f64 = 100.0;

const SECONDS: &str = "s";
const RESIDENT: &str = "peak MiB of the command";

/// Copies keys into three nodes from a node, from redis-server and from a backup
#[derive(clap::Args)]
pub struct Options {
    /// How many keys, with values of 100 bytes
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let (keys, files, mut table) = (options.keys, Folder::new(), Table::default());
    let roomy = [("MEMORY_LIMIT", "16GiB")];
    let backup = files.path("backup");
    let url = |servers: &Cluster| format!("http://{}", servers.addresses[0].api);
    let mut into_three_nodes = |row: &str, source: &str, table: &mut Table| {
        let nodes = Cluster::start(3, EVERY_CPU, &roomy)?;
        measure(row, [source, &url(&nodes)], &nodes, keys, table)?;
        targets.figure_at_most(
            table,
            row,
            SECONDS,
            SECONDS_PER_MILLION_MAX * keys as f64 / 1e6,
        );
        targets.figure_at_most(table, row, RESIDENT, RESIDENT_MIB_MAX);
        io::Result::Ok(())
    };

    let node = Cluster::start(1, EVERY_CPU, &roomy)?;
    Load::default().on(&node).store(0..keys, None)?;
    measure(
        "a node to a file",
        [&url(&node), &backup],
        &node,
        keys,
        &mut table,
    )?;
    into_three_nodes("a node to three nodes", &url(&node), &mut table)?;
    drop(node);
    into_three_nodes("a file to three nodes", &backup, &mut table)?;
    let redis = filled_redis(keys)?;
    into_three_nodes(
        "redis to three nodes",
        &format!("redis://{}", redis.addresses[0].api),
        &mut table,
    )?;
    print!("{table}");
    Ok(())
}

fn filled_redis(keys: usize) -> io::Result<Cluster> {
    let mut redis = Cluster::new(1, EVERY_CPU, &[])?;
    let address = redis.addresses[0].api.clone();
    let mut server = like_redis("redis-server", &address);
    redis.spawn(0, server.args(["--enable-debug-command", "yes"]))?;
    let populate = ["DEBUG", "POPULATE", &keys.to_string(), "key", "100"];
    Connection::connect(&address, READY_MAX)?.ask(&populate)?;
    Ok(redis)
}

fn measure(
    row: &str,
    ends: [&str; 2],
    nodes: &Cluster,
    keys: usize,
    table: &mut Table,
) -> io::Result<()> {
    let (before, started) = (usage(&nodes.pids())?[ALL_THREADS], Instant::now());
    let mut copy = Command::new(this_build()?);
    let mut copy = copy
        .args(["copy", "--json", "--quiet"])
        .args(ends)
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut resident_kib, mut cpu_s) = (0.0, 0.0);
    while copy.try_wait()?.is_none() {
        let read = |file| read_to_string(format!("/proc/{}/{file}", copy.id()));
        let (status, stat) = (read("status")?, read("stat")?);
        resident_kib = number_after(&status, "VmHWM:", 0).unwrap_or(resident_kib);
        cpu_s =
            (number_after(&stat, ") ", 11)? + number_after(&stat, ") ", 12)?) / TICKS_PER_SECOND;
        sleep(POLL_INTERVAL);
    }
    table.push(row, SECONDS, started.elapsed().as_secs_f64());
    table.push(row, "CPU s of the command", cpu_s);
    table.push(
        row,
        "CPU s of the nodes",
        usage(&nodes.pids())?[ALL_THREADS].since(before).ran_s,
    );
    table.push(row, RESIDENT, resident_kib / 1024.0);
    let summary: Value = serde_json::from_slice(&copy.wait_with_output()?.stdout)?;
    // A write that timed out and was repeated finds its own key.
    let arrived = [&summary["copied"], &summary["skipped"]["exists"]].map(Value::as_u64);
    match summary["complete"] == true && arrived.into_iter().flatten().sum::<u64>() == keys as u64 {
        true => Ok(()),
        false => fail(format!("{row}: {summary}")),
    }
}
