//! A cluster of nodes on this machine, until Ctrl-C.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::{Addresses, Cluster, EVERY_CPU, Process, id, this_build};

/// Starts nodes on this machine, and stops them at Ctrl-C
#[derive(clap::Args)]
pub struct Options {
    /// Node n serves HTTP on port 8080+n, Redis on 6380+n, Redis Cluster on 17000+100n, memcached on
    /// 11220+n, management on 9080+n and peers on 7945+n
    #[arg(default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: u16,
}

/// The client ports are those of compose.yaml. They leave the usual ones to a local Redis or memcached.
fn addresses(node: u16) -> Addresses {
    let local = |port: u16| format!("127.0.0.1:{port}");
    Addresses {
        api: local(8080 + node),
        management: local(9080 + node),
        peers: local(7945 + node),
        redis: local(6380 + node),
        // Each core takes one of the next ports.
        redis_cluster: local(17000 + 100 * node),
        memcached: local(11220 + node),
    }
}

pub fn run(options: &Options) -> io::Result<()> {
    // Each node would otherwise take most of the machine's memory for its own.
    let memory = std::env::var("HYPERCACHE_MEMORY_LIMIT");
    let settings = [("MEMORY_LIMIT", memory.as_deref().unwrap_or("70% of 512Mi"))];
    let mut cluster = Cluster::new(options.nodes.into(), EVERY_CPU, &settings)?;
    cluster.addresses = (1..=options.nodes).map(addresses).collect();
    cluster.all_protocols = true;
    cluster.cluster_mode = true;
    let mut cluster = cluster.launch_all(&this_build()?)?;
    println!("\n| node | HTTP | management | peers | pid | Redis | Redis Cluster | memcached |");
    println!("|---|---|---|---|---|---|---|---|");
    for (node, (at, pid)) in cluster.addresses.iter().zip(cluster.pids()).enumerate() {
        let urls = format!("http://{} | http://{}", at.api, at.management);
        let caches = format!("{} | {} | {}", at.redis, at.redis_cluster, at.memcached);
        println!(
            "| {} | {urls} | {} | {pid} | {caches} |",
            id(node),
            at.peers
        );
    }
    println!("\nready: any node serves any key; Ctrl-C stops them");
    while !cluster.pids().is_empty() {
        sleep(Duration::from_secs(1));
        for (node, process) in cluster.nodes.iter_mut().enumerate() {
            if let Some(Process(child)) = process
                && child.try_wait()?.is_some()
            {
                println!("{} has ended", id(node));
                *process = None;
            }
        }
    }
    fail("no node is left")
}
