//! A cluster of nodes on this machine, until Ctrl-C.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::{Addresses, Cluster, EVERY_CPU, Process, id, this_build};

/// Starts nodes on this machine, and stops them at Ctrl-C
#[derive(clap::Args)]
pub struct Options {
    /// Node n serves clients on port 8080+n, management on 9080+n and peers on 7945+n
    #[arg(default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: u16,
}

pub fn run(options: &Options) -> io::Result<()> {
    let mut cluster = Cluster::new(options.nodes.into(), EVERY_CPU, &[])?;
    let addresses = |node| Addresses::new("127.0.0.1", [8080 + node, 9080 + node, 7945 + node]);
    cluster.addresses = (1..=options.nodes).map(addresses).collect();
    let mut cluster = cluster.launch_all(&this_build()?)?;
    println!("\n| node | clients | management | peers | pid |\n|---|---|---|---|---|");
    for (node, (at, pid)) in cluster.addresses.iter().zip(cluster.pids()).enumerate() {
        let urls = format!("http://{} | http://{}", at.api, at.management);
        println!("| {} | {urls} | {} | {pid} |", id(node), at.peers);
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
