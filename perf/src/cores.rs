//! What a request costs as cores grow, in counts. Unlike times, counts mean something on a machine with
//! fewer CPUs than the node has threads.
//!
//! Keys are used alike and hot copies are off, so on n cores (n - 1)/n of the requests hop. The node
//! counts messages, the kernel wake-ups, and valgrind instructions and copied bytes. Valgrind sees
//! one request at a time: the worst case, in which no two share a message or a wake-up.

use std::fs::read_to_string;
use std::io;
use std::process::Command;
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::{
    Cluster, EVERY_CPU, Settings, number_after, output, resident_bytes, this_build,
};

use crate::files::Folder;
use crate::load::Load;
use crate::report::{Table, Targets};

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
    "<hypercache_service::server::http::Http as hypercache_service::server::connection::Protocol<S>>::respond",
    "hypercache::node::core::http_service::<impl hypercache_service::server::connection::Service for hypercache::node::core::Core>::complete::{{closure}}",
    "hypercache_io::runtime::mailbox::Receiver<T>::poll_recv",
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
pub struct Options {
    /// The numbers of cores to compare with one and two
    #[arg(long, value_delimiter = ',', default_value = "4,8,16")]
    cores: Vec<usize>,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let functions = output(Command::new("nm").arg("--demangle").arg(this_build()?))?;
    if let Some(gone) = COUNTED.iter().find(|&name| !functions.contains(name)) {
        return fail(format!("the node has no function {gone}"));
    }
    let mut tables = LOADS.map(|_| Table::default());
    for cores in [1, 2].iter().chain(&options.cores).map(usize::to_string) {
        let settings = [
            ("CORES", &*cores),
            ("HOT_COPIES", "0"),
            ("PIN_CORES", "false"),
            ("MEMORY_LIMIT", "1GiB"),
        ];
        count_messages(&settings, &cores, &mut tables)?;
        count_instructions(&settings, &cores, &mut tables[0])?;
        tables[0].push(&cores, COPIES, count_copies(&settings)?);
    }
    for ((name, ..), table) in LOADS.iter().zip(&tables) {
        print!("\nPer request and by cores, {name}:\n{table}");
    }
    let count = |cores: usize, what| tables[0].get(&cores.to_string(), what).median();
    let of_hop = |cores, what| (count(cores, what) - count(1, what)) / count(cores, HOPS);
    let most = |what| {
        let all = options.cores.iter().map(|&cores| of_hop(cores, what));
        all.fold(f64::NAN, f64::max)
    };
    for what in [MESSAGES, WAKE_UPS] {
        let rounded = (most(what) * 100.0).round() / 100.0;
        targets.at_most(&format!("{what} of a hop"), rounded, 2.0);
    }
    for what in [INSTRUCTIONS, ATOMICS, COPIES] {
        let name = format!("{what} of a hop, to those on two cores");
        targets.at_most(&name, most(what) / of_hop(2, what), GROWTH_MAX);
    }
    Ok(())
}

fn count_messages(settings: Settings, row: &str, tables: &mut [Table]) -> io::Result<()> {
    let node = Cluster::start(1, EVERY_CPU, settings)?;
    let pid = node.pids()[0];
    let empty_mib = resident_bytes(pid)? as f64 / f64::from(1 << 20);
    tables[0].push(row, "(the empty node, MiB)", empty_mib);
    let counts = || {
        io::Result::Ok([
            node.total("requests_total")?,
            node.total("operations_for_others_total")?,
            // Each batch comes back.
            2.0 * node.total("batches_sent_total")?,
            // A core wakes another by `write` on its eventfd; sockets are written by other calls.
            number_after(&read_to_string(format!("/proc/{pid}/io"))?, "syscw:", 0)?,
        ])
    };
    let mut load = Load::default().on(&node).stored()?;
    for ((_, connections, pipeline), table) in LOADS.into_iter().zip(tables) {
        (load.connections, load.pipeline) = (connections, pipeline);
        let before = counts()?;
        load.measure(Duration::from_millis(200))?;
        let after = counts()?;
        for (at, what) in (1..).zip([HOPS, MESSAGES, WAKE_UPS]) {
            table.push(row, what, (after[at] - before[at]) / (after[0] - before[0]));
        }
    }
    Ok(())
}

fn count_instructions(settings: Settings, row: &str, table: &mut Table) -> io::Result<()> {
    let counted = COUNTED.map(|function| format!("--toggle-collect={function}"));
    let mut tool = vec![
        "--tool=callgrind",
        "--instr-atstart=no",
        "--collect-bus=yes",
    ];
    tool.extend(counted.iter().map(String::as_str));
    let log = under_valgrind(settings, &tool, 100, |load| {
        let pid = format!("--pid={}", load.pids[0]);
        output(Command::new("vgdb").args([&pid, "instrumentation", "on"]))?;
        read_all(load)?;
        output(Command::new("vgdb").args([&pid, "instrumentation", "off"])).map(drop)
    })?;
    for (place, what) in [INSTRUCTIONS, ATOMICS].into_iter().enumerate() {
        let all = number_after(&log, "Collected :", place)?;
        table.push(row, what, all / KEYS as f64);
    }
    Ok(())
}

/// The kernel's copy into the socket is not among them.
fn count_copies(settings: Settings) -> io::Result<f64> {
    let copied = |work| {
        let tool = ["--tool=dhat", "--mode=copy"];
        let log = under_valgrind(settings, &tool, COPIED_BYTES, work)?;
        number_after(&log, "Total:", 0)
    };
    Ok((copied(read_all)? - copied(|_| Ok(()))?) / (KEYS * COPIED_BYTES) as f64)
}

/// Starts and fills a node, does `work`, stops the node, and returns valgrind's log.
fn under_valgrind(
    settings: Settings,
    tool: &[&str],
    value_bytes: usize,
    work: fn(&Load) -> io::Result<()>,
) -> io::Result<String> {
    // Valgrind runs no other thread while one waits in io_uring.
    let settings = [settings, &[("IO_DRIVER", "epoll")]].concat();
    let (folder, mut node) = (Folder::new(), Cluster::new(1, EVERY_CPU, &settings)?);
    let mut valgrind = Command::new("valgrind");
    valgrind.current_dir(folder.path("")).args(tool);
    node.spawn(0, valgrind.arg("--log-file=log").arg(this_build()?))
        .or_else(|error| fail(format!("valgrind: {error}")))?;
    node.await_data(0)?;
    let mut load = Load::default().on(&node);
    (load.keys, load.value_bytes) = (0..KEYS, value_bytes);
    work(&load.stored()?)?;
    node.stop(0)?;
    read_to_string(folder.path("log"))
}

fn read_all(load: &Load) -> io::Result<()> {
    let mut connection = load.open()?;
    (0..KEYS).try_for_each(|key| {
        let mut get = Vec::new();
        load.write(key, false, &mut get);
        connection.ask(&get, 1)
    })
}
