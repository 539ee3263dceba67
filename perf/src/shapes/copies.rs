//! What one, two and three copies cost and withstand, beside Valkey Cluster with as many.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::chance::Zipf;
use hypercache_perf::connection::Connection;
use hypercache_perf::in_parallel;
use hypercache_perf::servers::{EVERY_CPU, pin};

use super::application::{Application, Verb};
use super::deployment::{Blueprint, Deployment};
use super::traces::Trace;
use super::{LOAD_CPU, SERVERS_CPU};
use crate::cases::name_of;
use crate::faults::System;
use crate::report::{CPU_US, Table, Targets};
use crate::slots::{Slots, slot};
use crate::valkey_cluster;

const NODES: usize = 5;
const ROOM_BYTES: usize = 128 << 20;
const ROUNDS: usize = 9;
const TURN: Duration = Duration::from_millis(200);
/// Until then, a key that one owner has evicted may be found at another.
const EVICTIONS_SPREAD: Duration = Duration::from_secs(65);
/// An outage that lasts so long has no end.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

pub fn run(targets: &mut Targets) -> io::Result<()> {
    valkey_cluster::check_installed()?;
    let filler = Trace::named("4").map_err(io::Error::other)?;
    let mut names = Vec::new();
    let mut running = Vec::new();
    for copies in 1..=3 {
        for system in [System::HypercacheCluster, System::Valkey] {
            names.push(format!("{}, {copies}", name_of(&system)));
            running.push(Deployment::empty(&Blueprint {
                copies,
                room: Some(ROOM_BYTES),
                settings: &[("IO_DRIVER", "epoll")],
                ..Blueprint::new(system, NODES)
            })?);
        }
    }
    let mut table = measure_cpu(&names, &running)?;
    let keys = |place: usize| NODES * ROOM_BYTES / filler.value_bytes / (1 + place / 2) * 5 / 4;
    for (place, deployment) in running.iter().enumerate() {
        Application::connect(deployment, filler)?.for_each_key(Verb::Set, keys(place))?;
    }
    sleep(EVICTIONS_SPREAD);
    let mut kept = Vec::new();
    for (place, deployment) in running.iter().enumerate() {
        let mut application = Application::connect(deployment, filler)?;
        kept.push(application.for_each_key(Verb::Get, keys(place))?.hits as f64);
        let share = kept[place] * filler.value_bytes as f64 / deployment.resident_bytes()?;
        table.push(&names[place], "values to resident memory", share);
    }
    let killed = Instant::now();
    running
        .iter_mut()
        .for_each(|it| it.cluster.nodes[NODES - 1] = None);
    let outages = in_parallel(running.iter().map(|it| &it.addresses[0]), |seed| {
        Ok(outage_s(seed, killed))
    })?;
    // Ours first: after its grace period, the four nodes that are left evict to restore the copies.
    let mut in_order = Vec::from_iter(running.iter().enumerate());
    in_order.sort_by_key(|(_, it)| it.system == System::Valkey);
    for (place, deployment) in in_order {
        let name = &names[place];
        table.push(name, "writes fail after a crash, s", outages[place]);
        if outages[place].is_finite() {
            let left =
                Application::connect(deployment, filler)?.for_each_key(Verb::Get, keys(place))?;
            table.push(name, "keys left, %", 100.0 * left.hits as f64 / kept[place]);
        }
        if deployment.system != System::Valkey {
            targets.at_most(
                &format!("{name}: seconds until all writes work"),
                outages[place],
                10.0,
            );
        }
    }
    print!("{table}");
    Ok(())
}

fn measure_cpu(names: &[String], running: &[Deployment]) -> io::Result<Table> {
    let trace = Trace::named("19").map_err(io::Error::other)?;
    let keys = Zipf::new(trace.zipf, trace.keys());
    let mut applications = Vec::new();
    for deployment in running {
        let mut application = Application::connect(deployment, trace)?;
        application.for_each_key(Verb::Set, trace.keys())?;
        applications.push(application);
        deployment.cluster.move_to(SERVERS_CPU)?;
    }
    pin(LOAD_CPU)?;
    let mut table = Table::default();
    for _ in 0..ROUNDS {
        for (name, application) in names.iter().zip(&mut applications) {
            table.push(name, CPU_US, application.replay(&keys, None, TURN)?.cpu_us);
        }
    }
    pin(EVERY_CPU).map(|()| table)
}

/// The seconds until a client with a fresh map can write any key.
fn outage_s(seed: &str, killed: Instant) -> f64 {
    let write_all = || {
        let mut shards = Vec::new();
        let slots = Slots::ask(seed, &mut shards)?;
        let connections = shards.iter().map(|shard| Connection::open(shard));
        let mut connections = connections.collect::<io::Result<Vec<_>>>()?;
        let mut keys = (0..100).map(|key| key.to_string());
        keys.try_for_each(|key| {
            connections[slots.server(slot(&key))]
                .ask(&["SET", &key, "1"])
                .map(drop)
        })
    };
    while write_all().is_err() {
        if killed.elapsed() > OUTAGE_MAX {
            return f64::INFINITY;
        }
        sleep(Duration::from_millis(100));
    }
    killed.elapsed().as_secs_f64()
}
