//! What a request costs as cores grow, in counts. Unlike times, counts mean something on a machine with
//! fewer CPUs than the node has threads.
//!
//! Keys are used alike and hot copies are off, so on n cores (n - 1)/n of the requests hop. The node
//! counts messages, the kernel wake-ups, and valgrind instructions and copied bytes. Valgrind sees
//! one request at a time: the worst case, in which no two share a message or a wake-up.

use std::io;
use std::process::Command;
use std::time::Duration;

use hypercache_perf::http::ask;
use hypercache_perf::load::{Load, Pipeline};
use hypercache_perf::protocol::Protocol;
use hypercache_perf::report::{Table, Targets};
use hypercache_perf::servers::{
    Cluster, EVERY_CPU, Server, await_that, beside, resident_bytes, write_calls,
};

use crate::files::Folder;

const ENV: [(&str, &str); 3] = [
    ("HYPERCACHE_HOT_COPIES", "0"),
    ("HYPERCACHE_PIN_CORES", "false"),
    ("HYPERCACHE_MEMORY_LIMIT", "1GiB"),
];

/// The loads: their names, connections, and requests that are sent together.
const LOADS: [(&str, usize, usize); 3] = [
    ("one GET at a time", 1, 1),
    ("64 connections", 64, 1),
    ("64 connections, pipelining 16", 64, 16),
];

/// Under valgrind, each key is read once.
const KEYS: usize = 1000;

/// The values whose copies are counted: too small to be shared, and large beside all else that is copied.
const COPIED_BYTES: usize = 15_000;

/// The functions whose instructions count, with all that they call: the way from a request to its
/// response, on both cores. The rest is sockets and ticks, and under valgrind the ticks would outweigh it.
const COUNTED: [&str; 5] = [
    "<hypercache::server::http::Http as hypercache::server::connection::Protocol<S>>::respond",
    "hypercache::node::core::http_service::<impl hypercache::server::connection::Service for hypercache::node::core::Core>::complete::{{closure}}",
    "hypercache::runtime::mailbox::Receiver<T>::poll_recv",
    "hypercache::node::core::other_cores::<impl hypercache::node::core::Core>::run_for",
    "hypercache::node::core::other_cores::<impl hypercache::node::core::Core>::task_returned",
];

const HOPS: &str = "hops";
const MESSAGES: &str = "messages";
const WAKE_UPS: &str = "wake-ups";
const INSTRUCTIONS: &str = "instructions";
const ATOMICS: &str = "atomic instructions";
const COPIES: &str = "copies of the value";

/// What a hop may cost on many cores, to what it costs on two.
const GROWTH_MAX: f64 = 1.15;

/// Counts what a request costs as a node gets more cores; needs valgrind
#[derive(clap::Args)]
pub struct Cores {
    /// The numbers of cores to compare with one and two
    #[arg(long, value_delimiter = ',', default_value = "4,8,16")]
    cores: Vec<usize>,
}

impl Cores {
    pub fn run(self) -> io::Result<()> {
        let mut tables = LOADS.map(|_| Table::default());
        for cores in [1, 2].iter().chain(&self.cores).map(usize::to_string) {
            count_messages(&cores, &mut tables)?;
            count_instructions(&cores, &mut tables[0])?;
            count_copies(&cores, &mut tables[0])?;
        }
        for ((name, ..), table) in LOADS.iter().zip(&tables) {
            print!("\nPer request and by cores, {name}:\n{table}");
        }
        let count = |cores: usize, what| tables[0].get(&cores.to_string(), what).median();
        let of_hop = |cores, what| (count(cores, what) - count(1, what)) / count(cores, HOPS);
        let most = |what| {
            self.cores
                .iter()
                .map(|&cores| of_hop(cores, what))
                .fold(f64::NAN, f64::max)
        };
        let mut targets = Targets::default();
        for what in [MESSAGES, WAKE_UPS] {
            targets.at_most(
                &format!("{what} of a hop"),
                (most(what) * 100.0).round() / 100.0,
                2.0,
            );
        }
        for what in [INSTRUCTIONS, ATOMICS, COPIES] {
            let name = format!("{what} of a hop, to those on two cores");
            targets.at_most(&name, most(what) / of_hop(2, what), GROWTH_MAX);
        }
        targets.finish()
    }
}

fn count_messages(cores: &str, tables: &mut [Table]) -> io::Result<()> {
    let env = [&ENV[..], &[("HYPERCACHE_CORES", cores)]].concat();
    let node = Cluster::start(1, EVERY_CPU, &env)?;
    let pid = node.pids()[0];
    let empty_mib = resident_bytes(pid)? as f64 / f64::from(1 << 20);
    tables[0].push(cores, "(the empty node, MiB)", empty_mib);
    let counts = || {
        io::Result::Ok([
            node.metric(0, "requests_total")?,
            node.metric(0, "operations_for_others_total")?,
            // Each batch comes back.
            2.0 * node.metric(0, "batches_sent_total")?,
            // A core wakes another by `write` on its eventfd; sockets are written by other calls.
            write_calls(pid)? as f64,
        ])
    };
    let load = Load {
        targets: node.targets(),
        duration: Duration::from_millis(200),
        ..Load::default()
    };
    load.store(None)?;
    for ((_, connections, pipeline), table) in LOADS.into_iter().zip(tables) {
        let before = counts()?;
        Load {
            connections,
            pipeline,
            ..load.clone()
        }
        .measure(&[pid])?;
        let after = counts()?;
        for (at, what) in (1..).zip([HOPS, MESSAGES, WAKE_UPS]) {
            table.push(
                cores,
                what,
                (after[at] - before[at]) / (after[0] - before[0]),
            );
        }
    }
    Ok(())
}

fn count_instructions(cores: &str, table: &mut Table) -> io::Result<()> {
    let counted = COUNTED.map(|function| format!("--toggle-collect={function}"));
    let mut options = vec![
        "--tool=callgrind",
        "--instr-atstart=no",
        "--collect-bus=yes",
    ];
    options.extend(counted.iter().map(String::as_str));
    let binary = Command::new("nm")
        .arg("--demangle")
        .arg(beside("hypercache")?)
        .output()?;
    let functions = String::from_utf8_lossy(&binary.stdout);
    if let Some(gone) = COUNTED.iter().find(|&name| !functions.contains(name)) {
        return Err(io::Error::other(format!("the node has no function {gone}")));
    }
    let log = under_valgrind(cores, &options, 100, |node| {
        instrument(node, "on")?;
        read_all(node)?;
        instrument(node, "off")
    })?;
    for (place, what) in [INSTRUCTIONS, ATOMICS].into_iter().enumerate() {
        table.push(
            cores,
            what,
            number(&log, "Collected :", place)? / KEYS as f64,
        );
    }
    Ok(())
}

/// The kernel's copy into the socket is not among them.
fn count_copies(cores: &str, table: &mut Table) -> io::Result<()> {
    let copied = |work: fn(&Server) -> io::Result<()>| {
        let log = under_valgrind(cores, &["--tool=dhat", "--mode=copy"], COPIED_BYTES, work)?;
        number(&log, "Total:", 0)
    };
    let bytes = copied(read_all)? - copied(|_| Ok(()))?;
    table.push(cores, COPIES, bytes / (KEYS * COPIED_BYTES) as f64);
    Ok(())
}

/// Starts and fills a node, does `work`, stops the node, and returns valgrind's log.
fn under_valgrind(
    cores: &str,
    options: &[&str],
    value_bytes: usize,
    work: fn(&Server) -> io::Result<()>,
) -> io::Result<String> {
    let (folder, binary) = (Folder::new(), beside("hypercache")?);
    let node = Server::start(EVERY_CPU, |host, port| {
        let mut command = Command::new("valgrind");
        command
            .current_dir(folder.path(""))
            .args(options)
            .arg("--log-file=log")
            .arg(binary)
            .envs(ENV)
            .env("HYPERCACHE_CORES", cores)
            .env("HYPERCACHE_LOG_LEVEL", "error")
            // Valgrind runs no other thread while one waits in io_uring.
            .env("HYPERCACHE_IO_DRIVER", "epoll")
            .env("HYPERCACHE_API_ADDR", format!("{host}:{port}"))
            .env("HYPERCACHE_MGMT_ADDR", format!("{host}:0"))
            .env("HYPERCACHE_DIST_ADDR", format!("{host}:0"));
        command
    });
    let node = node.map_err(|error| io::Error::other(format!("valgrind: {error}")))?;
    await_that("the node answers", || {
        Ok(ask(&node.address, "GET", "/healthz").is_ok())
    })?;
    let load = Load {
        targets: vec![node.address.clone()],
        keys: 0..KEYS,
        value_bytes,
        ..Load::default()
    };
    load.store(None)?;
    work(&node)?;
    node.stop()?;
    std::fs::read_to_string(folder.path("log"))
}

fn read_all(node: &Server) -> io::Result<()> {
    let mut connection = Pipeline::connect(&node.address, Protocol::Http, None)?;
    (0..KEYS).try_for_each(|key| {
        let mut get = Vec::new();
        Protocol::Http.write_get(key, "", &mut get);
        connection.ask(&get, 1)
    })
}

/// Switches callgrind's counting `on` or `off`.
fn instrument(node: &Server, state: &str) -> io::Result<()> {
    let pid = format!("--pid={}", node.pid());
    let output = Command::new("vgdb")
        .args([&pid, "instrumentation", state])
        .output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr))),
    }
}

/// One of the numbers behind `label`.
fn number(log: &str, label: &str, place: usize) -> io::Result<f64> {
    let word = log
        .split_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().nth(place));
    let number = word.and_then(|word| word.replace(',', "").parse().ok());
    number.ok_or_else(|| io::Error::other(format!("valgrind has counted nothing:\n{log}")))
}
