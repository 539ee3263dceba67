//! What hashes, lists, sets and sorted sets cost beside Valkey: the time to fill a tag set, and the memory
//! of small ones.
//!
//! The servers share CPU 0, and the load has CPU 1.

use std::io::{self, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::http::ask;
use hypercache_perf::servers::{
    ALL_THREADS, Cluster, READY_MAX, Settings, id, pin, resident_bytes, this_build, usage,
};

use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{Table, Targets};
use crate::resp::{self, Value};

pub const ONE_NODE: &str = "one node";
pub const THREE_NODES: &str = "three nodes";
pub const FIVE_NODES: &str = "five nodes";
pub const VALKEY: &str = "Valkey";

/// How many keys the load uses. A pipeline has one request for each.
const KEYS: usize = 8;

/// The most members that one request adds.
const MEMBERS_AT_ONCE: usize = 10_000;

/// Up to this size, one node may take as much memory as Valkey.
const SMALL: usize = 100;

/// The allocators take a moment to return what a burst of requests needed.
pub const SETTLED: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The time to fill a set with one SADD after another
    Fill,
    /// Bytes per small collection
    Memory,
}

/// Measures hashes, lists, sets and sorted sets beside Valkey
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    /// The sizes to which a set is filled
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,30000")]
    fills: Vec<usize>,
    /// How many members the small collections of one measurement have in all
    #[arg(long, default_value_t = 1_000_000)]
    members: usize,
}

/// A type of collection.
pub struct Family {
    pub name: &'static str,
    /// The command that fills a key, and its words for each member: `M` is a member, and `N` its number.
    pub fill: (&'static str, &'static str),
}

pub const FAMILIES: [Family; 4] = [
    Family {
        name: "hash",
        fill: ("HSET", "M value:N"),
    },
    Family {
        name: "list",
        fill: ("RPUSH", "M"),
    },
    Family {
        name: "set",
        fill: ("SADD", "M"),
    },
    Family {
        name: "zset",
        fill: ("ZADD", "N M"),
    },
];

/// Valkey stores these in two to eight bytes each.
const INTEGER_SET: (&str, &str) = ("SADD", "N");

/// Replaces the placeholder in a word. Members have 24 bytes.
fn word(template: &str, number: usize) -> String {
    match template.strip_suffix('N') {
        Some(prefix) => format!("{prefix}{number}"),
        None => format!("cache:entry:{number:012}"),
    }
}

/// The request that adds the members with these numbers.
pub fn fill_request((command, words): (&str, &str), key: &str, numbers: Range<usize>) -> Vec<u8> {
    let member = |number| words.split(' ').map(move |one| word(one, number));
    let head = [command, key].map(str::to_owned);
    resp::request(head.into_iter().chain(numbers.flat_map(member)))
}

/// Appends the requests that give a key `size` members, and returns their number.
fn push_fill(out: &mut Vec<u8>, fill: (&str, &str), key: &str, size: usize) -> usize {
    for first in (0..size).step_by(MEMBERS_AT_ONCE) {
        let numbers = first..size.min(first + MEMBERS_AT_ONCE);
        out.extend(fill_request(fill, key, numbers));
    }
    size.div_ceil(MEMBERS_AT_ONCE)
}

pub struct Server {
    pub name: &'static str,
    pub processes: Cluster,
    pub connection: Connection,
}

impl Server {
    /// `None` if Valkey is not installed.
    pub fn start(name: &'static str, settings: Settings) -> io::Result<Option<Self>> {
        let (processes, address) = if name == VALKEY {
            let Some((valkey, _)) = Peer::Valkey.start(&Load::default(), &[], &Folder::new())?
            else {
                return Ok(None);
            };
            let address = valkey.addresses[0].api.clone();
            (valkey, address)
        } else {
            let count = match name {
                ONE_NODE => 1,
                THREE_NODES => 3,
                _ => 5,
            };
            let settings = [&[("MEMORY_LIMIT", "1GiB")], settings].concat();
            let mut nodes = Cluster::new(count, &[0], &settings)?;
            nodes.all_protocols = true;
            let address = nodes.addresses[0].redis.clone();
            (nodes.launch_all(&this_build()?)?, address)
        };
        Ok(Some(Self {
            name,
            processes,
            connection: Connection::connect(&address, READY_MAX)?,
        }))
    }

    /// Starts nodes.
    pub fn nodes(name: &'static str, settings: Settings) -> io::Result<Self> {
        Self::start(name, settings)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// One node, three nodes, and Valkey if it is installed.
    pub fn start_all() -> io::Result<Vec<Self>> {
        let servers = [ONE_NODE, THREE_NODES, VALKEY].map(|name| Self::start(name, &[]));
        servers.into_iter().filter_map(Result::transpose).collect()
    }

    /// The first node that owns a key, or the first that does not.
    pub fn node_for(&self, key: &str, owns: bool) -> io::Result<usize> {
        let key = key.replace('{', "%7B").replace('}', "%7D");
        let management = &self.processes.addresses[0].management;
        let answer = ask(management, "GET", &format!("/dist/owners?key={key}"))?;
        let answer: serde_json::Value = serde_json::from_str(&answer)?;
        let owners: Vec<String> = serde_json::from_value(answer["owners"].clone())?;
        let mut nodes = 0..self.processes.nodes.len();
        let node = nodes.find(|&node| owners.contains(&id(node)) == owns);
        node.ok_or_else(|| io::Error::other(format!("the owners are {owners:?}")))
    }

    /// Sends the next requests through a node that owns a key, or through one that does not.
    pub fn connect_for(&mut self, key: &str, owns: bool) -> io::Result<()> {
        let address = &self.processes.addresses[self.node_for(key, owns)?].redis;
        self.connection = Connection::connect(address, READY_MAX)?;
        Ok(())
    }

    /// Sends requests whose replies are numbers or strings. An error or a miss fails.
    pub fn ask(&mut self, requests: &[u8], count: usize) -> io::Result<()> {
        self.connection.stream.write_all(requests)?;
        for _ in 0..count {
            match self.connection.reply()? {
                Value::Integer(_) | Value::Text(_) => {}
                reply => return fail(format!("{} replied {reply:?}", self.name)),
            }
        }
        Ok(())
    }

    /// Sends what `push` makes for each key; it returns how many requests that is.
    fn for_each_key(
        &mut self,
        mut push: impl FnMut(&mut Vec<u8>, &str) -> usize,
    ) -> io::Result<()> {
        let mut requests = Vec::new();
        let count = (0..KEYS)
            .map(|key| push(&mut requests, &key.to_string()))
            .sum();
        self.ask(&requests, count)
    }

    pub fn cpu_s(&self) -> io::Result<f64> {
        Ok(usage(&self.processes.pids())?[ALL_THREADS].ran_s)
    }

    /// Repeats a step, which returns how many requests it has sent. Returns the CPU time of one
    /// request in microseconds, and their number.
    pub fn repeat(
        &mut self,
        lasts: Duration,
        mut step: impl FnMut(&mut Self) -> io::Result<usize>,
    ) -> io::Result<(f64, f64)> {
        let (before, began, mut count) = (self.cpu_s()?, Instant::now(), 0.0);
        while began.elapsed() < lasts {
            count += step(self)? as f64;
        }
        Ok(((self.cpu_s()? - before) * 1e6 / count, count))
    }
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    options.parts.iter().try_for_each(|part| match part {
        Part::Fill => fill(&options.fills),
        Part::Memory => memory(options.members, targets),
    })
}

fn fill(sizes: &[usize]) -> io::Result<()> {
    let mut table = Table::default();
    for mut server in Server::start_all()? {
        for &size in sizes {
            let (began, key) = (Instant::now(), format!("tag:{size}"));
            for number in 0..size {
                server.ask(&fill_request(("SADD", "M"), &key, number..number + 1), 1)?;
            }
            let seconds = began.elapsed().as_secs_f64();
            table.push(&format!("{size} members"), server.name, seconds);
        }
    }
    print!("\n**Seconds to fill a set**\n{table}");
    Ok(())
}

fn memory(members: usize, targets: &mut Targets) -> io::Result<()> {
    let mut table = Table::default();
    let fills = FAMILIES.iter().map(|family| (family.name, family.fill));
    for (name, fill) in fills.chain([("set of integers", INTEGER_SET)]) {
        for size in [5, SMALL] {
            let row = format!("{name}, {size} members");
            for server in [ONE_NODE, VALKEY] {
                if let Some(mut server) = Server::start(server, &[])? {
                    let bytes = bytes_per_key(&mut server, fill, size, members / size / KEYS)?;
                    table.push(&row, server.name, bytes);
                }
            }
            let ratio = table.column_ratio(&row, ONE_NODE, VALKEY).median();
            if !ratio.is_nan() {
                targets.at_most(&format!("{row}: memory, to Valkey"), ratio, 1.0);
            }
        }
    }
    print!("\n**Resident bytes per key**\n{table}");
    Ok(())
}

fn bytes_per_key(
    server: &mut Server,
    fill: (&str, &str),
    size: usize,
    pipelines: usize,
) -> io::Result<f64> {
    let pid = server.processes.pids()[0];
    let before = resident_bytes(pid)?;
    for pipeline in 0..pipelines {
        server
            .for_each_key(|out, key| push_fill(out, fill, &format!("{pipeline:09}:{key}"), size))?;
    }
    std::thread::sleep(SETTLED);
    Ok(resident_bytes(pid)?.saturating_sub(before) as f64 / (pipelines * KEYS) as f64)
}
