//! What the Service, or a slot map for each zone, costs a counter that clients in all zones change.

use std::io;
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::{fail, joined};

use super::Options;
use super::servers::{Server, ZONES, deploy};
use crate::cases::name_of;
use crate::report::{PER_S, Table};
use crate::slots::{Slots, slot};
use crate::tail::latencies::Latencies;

const KEY: &str = "counter";
const CLIENTS: usize = 4 * ZONES;

pub fn run(options: &Options) -> io::Result<()> {
    options.distance().enter()?;
    let mut running = Vec::new();
    for server in [
        Server::Service,
        Server::Cluster,
        Server::ClusterLocal,
        Server::Valkey,
    ] {
        running.push((server, deploy(server, None, options)?));
    }
    let mut table = Table::default();
    for (server, deployment) in (0..options.rounds.get()).flat_map(|_| &running) {
        let name = &name_of(server);
        let Some(hosts) = &deployment.cluster.hosts else {
            return fail("the servers have no zones");
        };
        // The first servers are one in each zone.
        let clients = Vec::from_iter((0..ZONES).cycle().take(CLIENTS).map(|node| {
            let (seed, lasts) = (deployment.addresses[node].clone(), options.seconds);
            let plain = (*server == Server::Service)
                .then(|| deployment.cluster.addresses[node].redis.clone());
            hosts.spawn_on(node, move || {
                increment(&plain.map_or_else(|| find_shard(&seed), Ok)?, lasts)
            })
        }));
        let mut latencies = Latencies::default();
        let mut by_zone = [(); ZONES].map(|()| Latencies::default());
        for (client, zone) in clients.into_iter().zip((0..ZONES).cycle()) {
            for latency in joined(client.join())? {
                latencies.record(latency);
                by_zone[zone].record(latency);
            }
        }
        // The clients beside a primary send most requests, and so set the median.
        let slowest = by_zone.iter().map(|it| it.ms(50.0)).fold(0.0, f64::max);
        table.push(name, "slowest zone p50 ms", slowest);
        table.push(name, "INCR p50 ms", latencies.ms(50.0));
        table.push(name, "INCR p99 ms", latencies.ms(99.0));
        table.push(
            name,
            PER_S,
            latencies.count() as f64 / options.seconds.as_secs_f64(),
        );
    }
    print!("{table}");
    Ok(())
}

fn find_shard(seed: &str) -> io::Result<String> {
    let mut shards = Vec::new();
    let shard = Slots::ask(seed, &mut shards)?.server(slot(KEY));
    Ok(shards.swap_remove(shard))
}

/// Sends one `INCR` after the other, and returns how long each took.
fn increment(address: &str, lasts: Duration) -> io::Result<Vec<Duration>> {
    let mut connection = Connection::open(address)?;
    let (began, mut latencies) = (Instant::now(), Vec::new());
    while began.elapsed() < lasts {
        let sent = Instant::now();
        connection.ask(&["INCR", KEY])?;
        latencies.push(sent.elapsed());
    }
    Ok(latencies)
}
