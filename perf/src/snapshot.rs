//! How long a node takes to write its items to a snapshot when it stops, and to read them when it starts.
//!
//! The files go to `TMPDIR`. They are dropped from the page cache before they are read, as after a reboot.

use std::fs::{self, File};
use std::io;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::{Cluster, EVERY_CPU, output};

use crate::cases::timed;
use crate::files::Folder;
use crate::load::Load;
use crate::report::{Table, Targets};

/// What each way may take for ten million items.
const SECONDS_MAX: f64 = 10.0;
const ITEMS: usize = 10_000_000;

/// A node publishes its counts ten times a second.
const PUBLISHED: Duration = Duration::from_millis(500);

const STOP: &str = "from SIGTERM to the exit";
const START: &str = "from the start to ready";

/// Stops and starts a node of one core that keeps its items in a snapshot
#[derive(clap::Args)]
pub struct Options {
    /// How many items of 100 bytes
    #[arg(long, default_value_t = ITEMS)]
    items: usize,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let (files, mut table) = (Folder::new(), Table::default());
    let folder = files.path("");
    let settings = [
        ("SNAPSHOT_DIR", &*folder),
        ("MEMORY_LIMIT", "16GiB"),
        ("SHUTDOWN_TIMEOUT", "4m"),
    ];
    let mut node = Cluster::start(1, EVERY_CPU, &settings)?;
    Load::default().on(&node).store(0..options.items, None)?;
    for _ in 0..options.rounds {
        table.push(STOP, "s", timed(|| node.stop(0))?);
        for entry in fs::read_dir(&folder)? {
            let (uncache, file) = (["iflag=nocache", "count=0"], File::open(entry?.path())?);
            output(Command::new("dd").args(uncache).stdin(file))?;
        }
        table.push(START, "s", timed(|| node.launch(0))?);
        sleep(PUBLISHED);
        let items = node.total("items")?;
        if items != options.items as f64 {
            return fail(format!("only {items} items came back"));
        }
    }
    print!("{table}");
    if options.items == ITEMS {
        targets.figure_at_most(&table, STOP, "s", SECONDS_MAX);
        targets.figure_at_most(&table, START, "s", SECONDS_MAX);
    }
    Ok(())
}
