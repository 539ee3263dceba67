//! What one large collection costs: its memory, and the longest piece of work while it is written,
//! repaired, copied and freed.
//!
//! The servers share CPU 0, and the load has CPU 1.

use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};

use clap::ValueEnum;
use hypercache_perf::servers::{
    Cluster, Settings, await_that, number_after, output, pin, resident_bytes, this_build,
};
use hypercache_perf::{fail, joined};

use crate::cases::timed;
use crate::collections::{
    FAMILIES, Family, ONE_NODE, SETTLED, Server, THREE_NODES, VALKEY, fill_request,
};
use crate::files::Folder;
use crate::report::{Table, Targets};
use crate::resp::Value;
use crate::stalls::{FORGOTTEN, longer_than, longest};

const SETTINGS: Settings = &[("COLLECTION_LIMIT", "512MiB")];

/// The members that one request adds while a key is filled.
const MEMBERS_AT_ONCE: usize = 1_000;

/// One node's memory, to Valkey's.
const TO_VALKEY_MAX: f64 = 1.5;

/// Resident memory, to the counted. The rest is buffers and the allocator's slack.
const TO_COUNTED_MAX: f64 = 1.1;

/// Thresholds of the metric of long pieces. No piece may exceed the last.
const THRESHOLDS: [&str; 3] = ["2ms", "5ms", "10ms"];

/// A field of the hash in `stalls` and its value have at least so many bytes together.
const FIELD_BYTES: usize = 100;

/// The owner that restarts.
const RESTARTED: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Counted and resident bytes per member
    Memory,
    /// The longest piece of work while a hash of 100 bytes per member is written, repaired, copied
    /// and freed
    Stalls,
}

/// Measures collections of up to a million members
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    /// The types for `memory`
    #[arg(long, value_delimiter = ',', default_value = "hash,list,set,zset")]
    #[arg(value_parser = FAMILIES.map(|family| family.name))]
    types: Vec<String>,
    #[arg(long, default_value_t = 1_000_000)]
    members: usize,
    /// In `stalls`, wait before each phase until the nodes have forgotten their longest pieces
    #[arg(long)]
    forget: bool,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let is_chosen = |family: &&Family| options.types.iter().any(|name| name == family.name);
    let families = Vec::from_iter(FAMILIES.iter().filter(is_chosen));
    options.parts.iter().try_for_each(|part| match part {
        Part::Memory => memory(&families, options.members, targets),
        Part::Stalls => stalls(options.members, options.forget, targets),
    })
}

fn fill(servers: &mut [Server], words: (&str, &str), key: &str, size: usize) -> io::Result<()> {
    (0..size).step_by(MEMBERS_AT_ONCE).try_for_each(|first| {
        let request = fill_request(words, key, first..size.min(first + MEMBERS_AT_ONCE));
        (servers.iter_mut()).try_for_each(|server| server.ask(&request, 1))
    })
}

fn start(names: &[&'static str]) -> io::Result<Vec<Server>> {
    let servers = names.iter().map(|name| Server::start(name, SETTINGS));
    servers.filter_map(Result::transpose).collect()
}

/// The bytes that a server counts, and those that are resident.
fn used_bytes(server: &mut Server) -> io::Result<[f64; 2]> {
    let info = server.connection.ask_text(&["INFO", "memory"])?;
    let resident = resident_bytes(server.processes.pids()[0])?;
    Ok([number_after(&info, "used_memory:", 0)?, resident as f64])
}

fn memory(families: &[&Family], size: usize, targets: &mut Targets) -> io::Result<()> {
    let mut table = Table::default();
    for family in families {
        let mut servers = start(&[ONE_NODE, VALKEY])?;
        let rows = ["counted", "resident"].map(|kind| format!("{}, {kind}", family.name));
        let before = servers.iter_mut().map(used_bytes);
        let before = before.collect::<io::Result<Vec<_>>>()?;
        fill(&mut servers, family.fill, "large", size)?;
        sleep(SETTLED);
        for (server, before) in servers.iter_mut().zip(before) {
            for ((row, before), after) in rows.iter().zip(before).zip(used_bytes(server)?) {
                table.push(row, server.name, (after - before) / size as f64);
            }
        }
        for row in rows.iter().filter(|_| servers.len() > 1) {
            let ratio = table.column_ratio(row, ONE_NODE, VALKEY).median();
            targets.at_most(&format!("{row}, to Valkey"), ratio, TO_VALKEY_MAX);
        }
        let ratio = table.ratio(&rows[1], &rows[0], ONE_NODE).median();
        targets.at_most(&format!("{}, to counted", rows[1]), ratio, TO_COUNTED_MAX);
    }
    print!("\n**Bytes per member, of {size}**\n{table}");
    Ok(())
}

/// How many pieces of a node have exceeded each of [`THRESHOLDS`].
fn long_pieces(nodes: &Cluster, node: usize) -> io::Result<Vec<f64>> {
    let count = |threshold: &&str| longer_than(threshold, nodes, node);
    THRESHOLDS.iter().map(count).collect()
}

fn stalls(size: usize, forget: bool, targets: &mut Targets) -> io::Result<()> {
    let mut server = Server::nodes(THREE_NODES, SETTINGS)?;
    let (files, bytes) = (Folder::new(), (size * FIELD_BYTES) as f64);
    let words = format!(
        "M {}N",
        "v".repeat(FIELD_BYTES - "cache:entry:000000000000".len())
    );
    let (words, backup) = (("HSET", &*words), files.path("backup"));
    for phase in ["fill", "restart", "copy", "delete"] {
        if forget {
            sleep(FORGOTTEN);
        }
        let before = (0..3).map(|node| long_pieces(&server.processes, node));
        let mut before = before.collect::<io::Result<Vec<_>>>()?;
        let seconds = match phase {
            "fill" => timed(|| fill(std::slice::from_mut(&mut server), words, "large", size))?,
            "restart" => {
                before[RESTARTED].fill(0.0);
                restart_while_written(&mut server, size, targets)?
            }
            "copy" => timed(|| {
                let source = format!("http://{}", server.processes.addresses[0].api);
                output(Command::new(this_build()?).args(["copy", "--quiet", &source, &backup]))?;
                match std::fs::metadata(&backup)?.len() as f64 {
                    written if written < bytes => fail(format!("the backup has {written} bytes")),
                    _ => Ok(()),
                }
            })?,
            _ => timed(|| {
                server.connection.ask(&["DEL", "large"])?;
                let is_freed =
                    || Ok(server.processes.total("namespace_size_bytes")? < bytes / 10.0);
                await_that("the key is freed", is_freed)
            })?,
        };
        sleep(SETTLED);
        let (mut table, mut too_long) = (Table::default(), 0.0);
        for (node, before) in before.iter().enumerate() {
            let (kind, ms) = longest(&server.processes, node)?;
            let row = format!("{phase}, node {} ({kind})", node + 1);
            table.push(&row, "s", seconds);
            let after = long_pieces(&server.processes, node)?;
            let counts = Vec::from_iter(after.iter().zip(before).map(|(now, then)| now - then));
            for (threshold, &count) in THRESHOLDS.iter().zip(&counts) {
                table.push(&row, &format!("pieces over {threshold}"), count);
            }
            too_long += counts[THRESHOLDS.len() - 1];
            table.push(&row, "longest piece of the last minute, CPU ms", ms);
            let lag = server.processes.metric(node, "stall_max_seconds")?;
            table.push(&row, "worst lag of the last minute, ms", 1e3 * lag);
        }
        let what = format!("{phase}: pieces of more than 10 ms of CPU");
        targets.at_most(&what, too_long, 0.0);
        print!("{table}");
    }
    Ok(())
}

/// Restarts an owner while a client changes one field after another. Returns the seconds from its
/// start until it is ready and holds the key.
fn restart_while_written(
    server: &mut Server,
    size: usize,
    targets: &mut Targets,
) -> io::Result<f64> {
    let (nodes, connection) = (&mut server.processes, &mut server.connection);
    let (mut written, mut failed) = (0, 0);
    let is_over = AtomicBool::new(false);
    let seconds = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                // A new value each time, on a field far from the last.
                let (words, field) = (format!("M {written:0FIELD_BYTES$}N"), written * 7919 % size);
                let request = fill_request(("HSET", &words), "large", field..field + 1);
                match connection.ask_all(&[request])?[0] {
                    Value::Integer(0) => written += 1,
                    _ => failed += 1,
                }
            }
            Ok(())
        });
        let bytes = (size * FIELD_BYTES) as f64;
        let seconds = nodes.stop(RESTARTED).and_then(|()| {
            timed(|| {
                nodes.launch(RESTARTED)?;
                let holds_it = || Ok(nodes.metric(RESTARTED, "namespace_size_bytes")? >= bytes);
                await_that("the owner has caught up", holds_it)
            })
        });
        is_over.store(true, Ordering::Relaxed);
        joined(writer.join()).and(seconds)
    })?;
    let what = format!("restart: writes that failed, beside {written} that did not");
    targets.at_most(&what, failed as f64, 0.0);
    Ok(seconds)
}
