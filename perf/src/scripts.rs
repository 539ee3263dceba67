//! What long scripts cost beside Valkey, and what scripts and transactions on one hash tag cost
//! beside their plain forms.
//!
//! The servers share CPU 0, and the load has CPU 1.

use std::io;
use std::thread;
use std::time::Instant;

use clap::ValueEnum;
use hypercache_perf::chance::Random;
use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{Settings, pin};
use hypercache_perf::{fail, in_parallel, joined};
use serde_json::json;

use crate::cases::Timing;
use crate::collections::{FIVE_NODES, Server};
use crate::faults::slow_down;
use crate::report::{CPU_US, PER_S, Rounds, Table, Targets};
use crate::resp::{Value, request};

const SLOTS: Settings = &[("PLACEMENT", "slots")];

/// Counts a request in all its keys, unless one of them has reached the limit.
const LIMITER: &str = "\
for _, key in ipairs(KEYS) do
  if tonumber(redis.call('GET', key) or 0) >= tonumber(ARGV[1]) then return 0 end
end
for _, key in ipairs(KEYS) do
  if redis.call('INCR', key) == 1 then redis.call('EXPIRE', key, 3600) end
end
return 1";

const TAG: &str = "{app}";
const CLIENTS: usize = 20;

/// A client of the limiter gives up after so many errors.
const ERRORS_MAX: usize = 100;

/// The keys of the large tag.
const TAG_KEYS: usize = 100_000;

/// What each of a script's 10,000 commands is.
const COMMANDS: [(&str, &str); 5] = [
    ("HSET", ", 'field' .. i, 'value' .. i"),
    ("SADD", ", 'member' .. i"),
    ("RPUSH", ", 'value' .. i"),
    ("ZADD", ", i * 7919 % 10007, 'member' .. i"),
    ("INCR", ""),
];

const EDIT_JSON: &str = "\
local document = cjson.decode(redis.call('GET', KEYS[1]))
document.seen = document.seen + 1
redis.call('SET', KEYS[1], cjson.encode(document))
return document.seen";

const P99: &str = "p99 us";
const ERRORS: &str = "errors";
const MISCOUNTED: &str = "miscounted";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A script of 10,000 commands on one key
    Commands,
    /// A script that edits 36, 100 and 200 KB of JSON
    Json,
    /// A hot limiter on two keys of one tag, from 20 clients through five nodes
    Limiter,
    /// Pipelines of SETs on one large tag, with MULTI and without
    Multi,
}

/// Measures scripts and transactions
#[derive(clap::Args)]
#[command(mut_arg("rounds", |rounds| rounds.default_value("5")))]
#[command(mut_arg("seconds", |seconds| seconds.default_value("0.3")))]
pub struct Options {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    /// How many requests the limiter admits in each round
    #[arg(long, default_value_t = 5_000)]
    limit: usize,
    #[command(flatten)]
    timing: Timing,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let timing = options.timing;
    options.parts.iter().try_for_each(|part| match part {
        Part::Commands => beside_valkey(&COMMANDS.map(many_commands), timing, targets),
        Part::Json => beside_valkey(&[600, 1_620, 3_190].map(json_edit), timing, targets),
        Part::Limiter => limiter(options.limit, timing.rounds, targets),
        Part::Multi => multi(timing, targets),
    })
}

/// A script on one key, which returns a number.
struct Script {
    name: String,
    /// What the key holds at first.
    value: String,
    source: String,
}

fn many_commands((command, arguments): (&str, &str)) -> Script {
    let calls = format!("for i = 1, 10000 do redis.call('{command}', KEYS[1]{arguments}) end");
    Script {
        name: format!("10,000 {command}s"),
        value: String::new(),
        source: format!("redis.call('DEL', KEYS[1]) {calls} return 1"),
    }
}

fn json_edit(rows: u32) -> Script {
    let row = |id| {
        let (name, price) = (format!("item {id}"), f64::from(id) + 0.25);
        json!({"id": id, "name": name, "price": price, "tags": ["a", "b"]})
    };
    let value = json!({"seen": 0, "rows": Vec::from_iter((0..rows).map(row))}).to_string();
    Script {
        name: format!("{} KB of JSON", value.len() / 1000),
        value,
        source: EDIT_JSON.to_owned(),
    }
}

fn beside_valkey(scripts: &[Script], timing: Timing, targets: &mut Targets) -> io::Result<()> {
    let (mut servers, mut table) = (Server::start_all()?, Table::default());
    for script in scripts {
        let (eval, mut failed) = ([request(["EVAL", &script.source, "1", "key"])], 0.0);
        for _ in 0..timing.rounds {
            for server in &mut servers {
                server.connection.ask(&["SET", "key", &script.value])?;
                let (cpu_us, _) = server.repeat(timing.seconds, |server| {
                    let reply = server.connection.ask_all(&eval)?.remove(0);
                    failed += f64::from(reply.number().is_none());
                    Ok(1)
                })?;
                table.push(&script.name, server.name, cpu_us / 1e3);
            }
        }
        targets.at_most(&format!("{}: runs that failed", script.name), failed, 0.0);
    }
    print!("\n**CPU ms/script**\n{table}");
    Ok(())
}

/// What one client of the limiter has seen.
#[derive(Default)]
struct Attempts {
    admitted: usize,
    errors: Vec<String>,
    latencies_us: Vec<f64>,
}

/// Sends a request until the limiter denies it.
fn use_up(address: &str, eval: &[Vec<u8>], limit: usize) -> io::Result<Attempts> {
    let (mut connection, mut attempts) = (Connection::open(address)?, Attempts::default());
    while attempts.errors.len() < ERRORS_MAX && attempts.admitted <= limit {
        let began = Instant::now();
        let reply = connection.ask_all(eval)?.remove(0);
        (attempts.latencies_us).push(began.elapsed().as_secs_f64() * 1e6);
        match reply {
            Value::Integer(0) => break,
            Value::Integer(1) => attempts.admitted += 1,
            other => attempts.errors.push(other.to_string()),
        }
    }
    Ok(attempts)
}

fn limiter(limit: usize, rounds: usize, targets: &mut Targets) -> io::Result<()> {
    // Name, keys, whether one owner is slow, and whether that owner has clients.
    let cases = [
        ("one key", 1, false, true),
        ("two keys", 2, false, true),
        ("two keys, a slow owner", 2, true, true),
        ("two keys through four nodes", 2, false, false),
        (
            "two keys through four nodes, the fifth slow",
            2,
            true,
            false,
        ),
    ];
    // Nodes remember a slow peer, so the healthy cases have a cluster of their own.
    let mut clusters = [
        Server::nodes(FIVE_NODES, SLOTS)?,
        Server::nodes(FIVE_NODES, SLOTS)?,
    ];
    let mut table = Table::default();
    for (run, &(row, keys, is_slow, has_clients)) in (0..rounds).flat_map(|_| &cases).enumerate() {
        let server = &mut clusters[usize::from(is_slow)];
        let keys = Vec::from_iter((0..keys).map(|key| format!("{TAG}:{run}:{key}")));
        let sha = server.connection.ask_text(&["SCRIPT", "LOAD", LIMITER])?;
        let head = ["EVALSHA".to_owned(), sha, keys.len().to_string()];
        let eval = [request(
            head.iter().chain(&keys).chain([&limit.to_string()]),
        )];
        let (owner, nodes) = (server.node_for(&keys[0], true)?, &server.processes);
        let through = (0..nodes.nodes.len()).filter(|&node| has_clients || node != owner);
        let through = Vec::from_iter(through.cycle().take(CLIENTS));

        let client = |&node: &usize| use_up(&nodes.addresses[node].redis, &eval, limit);
        let (before, began) = (server.cpu_s()?, Instant::now());
        let clients = thread::scope(|scope| {
            let load = scope.spawn(|| in_parallel(through.iter(), client));
            if is_slow {
                slow_down(nodes, owner, || load.is_finished())?;
            }
            joined(load.join())
        })?;
        let (seconds, cpu_s) = (began.elapsed().as_secs_f64(), server.cpu_s()? - before);

        let requests: usize = clients.iter().map(|it| it.latencies_us.len()).sum();
        table.push(row, CPU_US, cpu_s * 1e6 / requests as f64);
        table.push(row, PER_S, requests as f64 / seconds);
        // A stopped node cannot answer its own clients.
        let others = clients
            .iter()
            .zip(through)
            .filter(|(_, node)| *node != owner);
        let latencies = Rounds(others.flat_map(|(it, _)| it.latencies_us.clone()).collect());
        table.push(row, P99, latencies.quantile(0.99));
        let errors = Vec::from_iter(clients.iter().flat_map(|it| &it.errors));
        if let Some(error) = errors.first() {
            eprintln!("{row}: {error}");
        }
        table.push(row, ERRORS, errors.len() as f64);
        let mut miscounted = limit.abs_diff(clients.iter().map(|it| it.admitted).sum());
        for key in &keys {
            let count = server.connection.ask(&["INCRBY", key, "0"])?.number();
            miscounted += limit.abs_diff(count.unwrap_or_default() as usize);
        }
        table.push(row, MISCOUNTED, miscounted as f64);
    }
    print!("{table}");
    let rows = cases.map(|case| case.0);
    for column in [ERRORS, MISCOUNTED] {
        let all = rows.iter().flat_map(|row| table.get(row, column).0);
        targets.at_most(&format!("limiter: {column}"), all.sum(), 0.0);
    }
    targets.cost_at_most(&table, rows[1], rows[0], 2.5);
    for (slow, healthy) in [(rows[2], rows[1]), (rows[4], rows[3])] {
        let ratio = table.ratio(slow, healthy, P99).median();
        targets.at_most(&format!("{slow}: p99, to the healthy one"), ratio, 2.0);
    }
    Ok(())
}

fn multi(timing: Timing, targets: &mut Targets) -> io::Result<()> {
    let (mut server, mut table) = (Server::nodes(FIVE_NODES, SLOTS)?, Table::default());
    let (value, mut random) = ("v".repeat(100), Random::new(1));
    let set = |number: usize| request(["SET", &format!("{TAG}:{number}"), &value]);
    for first in (0..TAG_KEYS).step_by(1_000) {
        server.ask(&Vec::from_iter((first..first + 1_000).flat_map(set)), 1_000)?;
    }
    let ok = Value::Text("OK".to_owned());
    for (owns, node) in [(true, "an owner"), (false, "a non-owner")] {
        server.connect_for(TAG, owns)?;
        for depth in [10, 100, 1_000] {
            let bare = format!("{depth} SETs through {node}");
            let wrapped = format!("{bare}, in MULTI");
            for row in [&bare, &wrapped].repeat(timing.rounds) {
                let (cpu_us, _) = server.repeat(timing.seconds, |server| {
                    let mut requests =
                        Vec::from_iter((0..depth).map(|_| set(random.below(TAG_KEYS))));
                    if *row == wrapped {
                        requests.insert(0, request(["MULTI"]));
                        requests.push(request(["EXEC"]));
                    }
                    let replies = server.connection.ask_all(&requests)?;
                    let results = replies.get(depth + 1).map_or(&replies[..], Value::elements);
                    match results.len() == depth && results.iter().all(|result| *result == ok) {
                        true => Ok(depth),
                        false => fail(format!("{row}: {:?}", replies.last())),
                    }
                })?;
                table.push(row, CPU_US, cpu_us);
            }
            targets.cost_at_most(&table, &wrapped, &bare, 3.0);
        }
    }
    print!("{table}");
    Ok(())
}
