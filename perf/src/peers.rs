//! The node beside its peers: the same load on each of them, on one core each.

use std::io;
use std::path::PathBuf;

use clap::ValueEnum;
use hypercache_perf::servers::pin;

use crate::cases::{SCENARIOS, Timing, name_of};
use crate::chart;
use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{CPU_US, Table, Targets};

/// Measures hypercache beside redis, Valkey, memcached, nginx and the floor
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Options {
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Peer::value_variants().to_vec())]
    servers: Vec<Peer>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "get,mix-zipf,put,get-p16,mix-zipf-p16,put-p16,get-m100,get-16k,get-c1000"
    )]
    scenarios: Vec<Load>,
    /// Also draw the results into this SVG file
    #[arg(long)]
    picture: Option<PathBuf>,
    #[command(flatten)]
    timing: Timing,
}

/// What hypercache may cost to another server, by scenario.
const TARGETS: &[(&str, Peer, Peer, f64)] = &[
    ("get", Peer::Hypercache, Peer::Floor, 1.1),
    ("get", Peer::HypercacheEpoll, Peer::Valkey, 0.88),
    ("get-p16", Peer::Hypercache, Peer::Floor, 1.6),
    ("get-p16", Peer::Hypercache, Peer::Redis, 1.0),
    ("get", Peer::HypercacheRedis, Peer::Redis, 0.85),
    ("put", Peer::HypercacheRedis, Peer::Redis, 0.85),
    ("get-p16", Peer::HypercacheRedis, Peer::Redis, 0.75),
    ("put-p16", Peer::HypercacheRedis, Peer::Redis, 0.8),
    ("get-m100", Peer::HypercacheRedis, Peer::Redis, 0.7),
    ("get", Peer::HypercacheMemcached, Peer::Memcached, 0.9),
    ("put", Peer::HypercacheMemcached, Peer::Memcached, 0.9),
    ("get-p16", Peer::HypercacheMemcached, Peer::Memcached, 0.75),
    ("put-p16", Peer::HypercacheMemcached, Peer::Memcached, 0.75),
    ("incr", Peer::HypercacheThree, Peer::ValkeyThree, 1.0),
    ("incr-p16", Peer::HypercacheThree, Peer::ValkeyThree, 2.0),
];

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let mut summary = Table::default();
    for scenario @ Load { name, .. } in &options.scenarios {
        println!("\n**{name}**");
        let (files, mut running, mut cases) = (Folder::new(), Vec::new(), Vec::new());
        for peer in options.servers.iter().filter(|peer| peer.takes(scenario)) {
            if let Some((servers, load)) = peer.start(scenario, &[], &files)? {
                if !peer.is_static() {
                    load.store(load.keys.clone(), None)?;
                }
                cases.push(load);
                running.push(servers);
            }
        }
        let mut table = options.timing.measure(&cases)?;
        for Load { name: row, .. } in &cases {
            *table.figure(row, "to the first row") = table.ratio(row, &cases[0].name, CPU_US);
            summary.push(row, name, table.get(row, CPU_US).median());
        }
        print!("{table}");
        for (_, one, other, bound) in TARGETS.iter().filter(|target| target.0 == name) {
            let (one, other) = (name_of(one), name_of(other));
            let ratio = table.ratio(&one, &other, CPU_US).median();
            if !ratio.is_nan() {
                targets.at_most(&format!("{name}, {one} to {other}"), ratio, *bound);
            }
        }
    }
    print!("\n**{CPU_US}**\n{summary}");
    if let Some(path) = &options.picture {
        std::fs::write(
            path,
            chart::svg(&summary, chart::Bars::OfServers, chart::MICROSECONDS, ""),
        )?;
    }
    Ok(())
}
