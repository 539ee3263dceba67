//! What the large requests of one client cost the small GETs of others: on three nodes of one core, and on
//! Valkey with two replicas.
//!
//! The server that both clients use has a CPU to itself. Its replicas share the other with this program.

use std::io::{self, Read, Write};
use std::thread::{self, sleep};
use std::time::Duration;

use clap::ValueEnum;
use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{Cluster, move_process, number_after, pin};
use hypercache_perf::{fail, joined};

use crate::cases::{name_of, seconds};
use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{Table, Targets};
use crate::resp::request;
use crate::stalls::{FORGOTTEN, longest};

/// Small GETs a second, and their keys.
const RATE: u32 = 2_000;
const KEYS_ASKED: usize = 1_000;

/// Less than a node takes for an item, so that it is full.
const ITEM_BYTES: usize = 130;
const FIELDS: usize = 200_000;

/// A neighbour pauses for so long after each step.
const PAUSE: Duration = Duration::from_millis(100);

const LONGEST: &str = "longest piece, CPU ms";
const LONGEST_MS_MAX: f64 = 5.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Neighbour {
    None,
    /// Reads a hash of 200,000 fields
    Hgetall,
    /// Renames that hash
    Rename,
    /// Makes new counters
    Counters,
    /// Writes 5,000 keys, and removes them with one UNLINK
    Unlink,
    /// Writes small values, which evict
    SmallValues,
    /// Writes values of 1 MB, which evict small ones
    LargeValues,
}

/// Measures p99.9 of small GETs beside a client with large requests, on full nodes and on Valkey
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Neighbour::value_variants().iter().copied())]
    neighbours: Vec<Neighbour>,
    #[arg(long, default_value_t = 2_000_000)]
    items: usize,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// Also report the nodes' longest piece of work, which takes a minute for each neighbour and round
    #[arg(long)]
    pieces: bool,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let mut table = Table::default();
    for peer in [Peer::HypercacheThree, Peer::ValkeyThree].repeat(options.rounds) {
        let Some((servers, gets)) = start_full(peer, options.items)? else {
            continue;
        };
        let has_pieces = options.pieces && peer == Peer::HypercacheThree;
        for &neighbour in &options.neighbours {
            let (row, mut client) = (name_of(&neighbour), Connection::open(&gets.targets[0])?);
            neighbour.prepare(&mut client)?;
            gets.store(gets.keys.clone(), None)?;
            if has_pieces {
                sleep(FORGOTTEN);
            }
            let outcome = thread::scope(|scope| {
                let measured = scope.spawn(|| gets.measure(options.seconds));
                for step in (0..).take_while(|_| !measured.is_finished()) {
                    neighbour.step(step, &mut client)?;
                    sleep(PAUSE);
                }
                joined(measured.join())
            })?;
            for (what, nanos) in [
                ("p99.9", outcome.latency_ns),
                ("sent late", outcome.late_ns),
            ] {
                table.push(
                    &row,
                    &format!("{}: {what}, ms", gets.name),
                    nanos.value_at_quantile(0.999) as f64 / 1e6,
                );
            }
            if has_pieces {
                let most = (0..servers.nodes.len()).try_fold(0.0, |most, node| {
                    longest(&servers, node).map(|it| it.1.max(most))
                })?;
                table.push(&row, LONGEST, most);
            }
        }
    }
    print!("{table}");
    for neighbour in options.neighbours.iter().filter(|_| options.pieces) {
        targets.figure_at_most(&table, &name_of(neighbour), LONGEST, LONGEST_MS_MAX);
    }
    Ok(())
}

fn start_full(peer: Peer, items: usize) -> io::Result<Option<(Cluster, Load)>> {
    let memory = (items * ITEM_BYTES).to_string();
    let settings = [
        ("MEMORY_LIMIT", &*memory),
        ("COLLECTION_LIMIT", "64MiB"),
        ("PLACEMENT", "slots"),
        ("IO_DRIVER", "epoll"),
    ];
    let gets = Load {
        connections: 8,
        rate: Some(RATE),
        keys: 0..KEYS_ASKED,
        may_miss: true,
        ..Load::default()
    };
    let Some((servers, mut gets)) = peer.start(&gets, &settings, &Folder::new())? else {
        return Ok(None);
    };
    gets.targets.truncate(1);
    (servers.pids()[1..].iter()).try_for_each(|&pid| move_process(pid, &[1]))?;
    gets.store(KEYS_ASKED..items, None)?;
    if peer == Peer::ValkeyThree {
        let mut client = Connection::open(&gets.targets[0])?;
        let used =
            number_after(&client.ask_text(&["INFO", "memory"])?, "used_memory:", 0)?.to_string();
        client.ask(&[
            "CONFIG",
            "SET",
            "maxmemory-policy",
            "allkeys-lru",
            "maxmemory",
            &used,
        ])?;
    }
    Ok(Some((servers, gets)))
}

impl Neighbour {
    fn prepare(self, client: &mut Connection) -> io::Result<()> {
        for first in (0..FIELDS)
            .step_by(500)
            .filter(|_| matches!(self, Self::Hgetall | Self::Rename))
        {
            let fields = (first..first + 500).flat_map(|it| [format!("{it:032}"), "v".repeat(20)]);
            send(
                client,
                &[request(
                    ["HSET".into(), "{hash}0".into()].into_iter().chain(fields),
                )],
            )?;
        }
        Ok(())
    }

    fn step(self, step: usize, client: &mut Connection) -> io::Result<()> {
        let keys = (0..5_000).map(|it| format!("{self:?}:{step}:{it}"));
        let sets = keys
            .clone()
            .map(|key| request(["SET", &key, &"v".repeat(200)]));
        let requests = match self {
            Self::None => Vec::new(),
            Self::Hgetall => vec![request(["HGETALL", "{hash}0"])],
            Self::Rename => vec![request([
                "RENAME",
                &format!("{{hash}}{step}"),
                &format!("{{hash}}{}", step + 1),
            ])],
            Self::Counters => keys.map(|key| request(["INCR", &key])).collect(),
            Self::Unlink => sets
                .chain([request(["UNLINK".into()].into_iter().chain(keys))])
                .collect(),
            Self::SmallValues => sets.collect(),
            Self::LargeValues => vec![request([
                "SET",
                &format!("large:{step}"),
                &"v".repeat(1_000_000),
            ])],
        };
        requests.chunks(32).try_for_each(|it| send(client, it))
    }
}

/// Sends a pipeline and skips its replies. Parsing them would take the CPU from the GETs.
fn send(client: &mut Connection, requests: &[Vec<u8>]) -> io::Result<()> {
    const END: &[u8] = b"+PONG\r\n";
    client
        .stream
        .write_all(&[requests.concat(), request(["PING"])].concat())?;
    let (mut chunk, mut last) = (vec![0; 64 << 10], Vec::new());
    while !last.ends_with(END) {
        let read = client.stream.read(&mut chunk)?;
        // No key or value has a dash.
        if read == 0 || chunk[..read].contains(&b'-') {
            return fail(format!(
                "the neighbour got {:?}",
                String::from_utf8_lossy(&chunk[..read])
            ));
        }
        last.extend_from_slice(&chunk[read.saturating_sub(END.len())..read]);
    }
    Ok(())
}
