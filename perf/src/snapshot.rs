//! How long a node takes to write its items to a snapshot when it stops, and to read them when it starts.
//!
//! The files go to `TMPDIR`. They are dropped from the page cache before they are read, as after a reboot.

use std::fs::{self, File};
use std::io::{self, Write};
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::load::Load;
use hypercache_perf::report::{Table, Targets};
use hypercache_perf::servers::{Cluster, EVERY_CPU};

use crate::files::Folder;

/// What each way may take for ten million items.
const SECONDS_MAX: f64 = 10.0;
const ITEMS: usize = 10_000_000;

/// A node publishes its counts ten times a second.
const PUBLISHED: Duration = Duration::from_millis(500);

const STOP: &str = "from SIGTERM to the exit";
const START: &str = "from the start to ready";

/// Stops and starts a node of one core that keeps its items in a snapshot
#[derive(clap::Args)]
pub struct Snapshot {
    /// How many items of 100 bytes
    #[arg(long, default_value_t = ITEMS)]
    items: usize,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

impl Snapshot {
    pub fn run(self) -> io::Result<()> {
        let files = Folder::new();
        let folder = files.path("");
        let env = [
            ("HYPERCACHE_SNAPSHOT_DIR", &*folder),
            ("HYPERCACHE_MEMORY_LIMIT", "16GiB"),
            ("HYPERCACHE_SHUTDOWN_TIMEOUT", "4m"),
        ];
        let mut cluster = Cluster::start(1, EVERY_CPU, &env)?;
        let load = Load {
            targets: cluster.targets(),
            keys: 0..self.items,
            ..Load::default()
        };
        load.store(None)?;
        let (mut table, mut bytes) = (Table::default(), 0);
        for _ in 0..self.rounds {
            table.push(STOP, "s", timed(|| cluster.stop(0))?);
            bytes = drop_from_page_cache(&folder)?;
            let start = || cluster.launch(0).and_then(|()| cluster.await_data(0));
            table.push(START, "s", timed(start)?);
            sleep(PUBLISHED);
            let items = cluster.metric(0, "items")?;
            if items != self.items as f64 {
                return Err(io::Error::other(format!("only {items} items came back")));
            }
        }
        let disk = timed(|| write_and_sync(&files.path("plain"), bytes))?;
        table.push("writing a plain file of that size", "s", disk);
        println!("{table}\nThe snapshot has {} MiB.", bytes >> 20);
        let mut targets = Targets::default();
        if self.items == ITEMS {
            for way in [STOP, START] {
                targets.at_most(
                    &format!("{way}, s"),
                    table.get(way, "s").median(),
                    SECONDS_MAX,
                );
            }
        }
        targets.finish()
    }
}

fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64())
}

/// Returns the size of the folder's files.
fn drop_from_page_cache(folder: &str) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let file = File::open(entry?.path())?;
        bytes += file.metadata()?.len();
        let status = std::process::Command::new("dd")
            .args(["iflag=nocache", "count=0", "status=none"])
            .stdin(file)
            .status()?;
        if !status.success() {
            return Err(io::Error::other(
                "dd cannot drop a file from the page cache",
            ));
        }
    }
    Ok(bytes)
}

fn write_and_sync(path: &str, bytes: u64) -> io::Result<()> {
    let (mut file, mebibyte) = (File::create(path)?, vec![7; 1 << 20]);
    (0..bytes >> 20).try_for_each(|_| file.write_all(&mebibyte))?;
    file.sync_all()
}
