//! Valkey Cluster: how its servers start, and how they become one cluster.

use std::io;
use std::net::TcpStream;
use std::process::Command;

use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::network::NETWORK;
use hypercache_perf::servers::{await_that, number_after};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::files::Folder;
use crate::peer::{is_installed, like_redis};
use crate::slots::SLOTS;

const PROGRAM: &str = "valkey-server";

/// Milliseconds between pings, which carry the nodes' roles. By default, 0, news can take 7.5 s.
const PING_INTERVAL: &str = "cluster-ping-interval";

/// The replication backlog of a primary whose room is limited. It counts as used memory, and by
/// default grows to 10 MiB.
pub const BACKLOG_BYTES: usize = 1 << 20;

/// The `cluster-node-timeout` of a careful operator. The default is 15 s.
pub const CAREFUL_TIMEOUT_MS: &str = "2000";

/// What such an operator's `WAIT` asks for. After a failover, a primary has only one replica left.
pub const CAREFUL_REPLICAS: usize = 1;

pub fn check_installed() -> io::Result<()> {
    match is_installed(PROGRAM) {
        true => Ok(()),
        false => fail("valkey-server is not installed: use ./perf/with-peers, or leave it out"),
    }
}

/// One server. It keeps its view of the cluster in `files`, and finds it again after a restart.
pub fn server(address: &str, files: &Folder) -> io::Result<Command> {
    let (host, _) = address.split_once(':').unwrap_or_default();
    let folder = files.path(host);
    std::fs::create_dir_all(&folder)?;
    let mut command = standalone(address);
    command.args(["--dir", &folder, "--cluster-enabled", "yes"]);
    command.args(["--cluster-announce-ip", host]);
    Ok(command)
}

/// One server that knows of no cluster.
pub fn standalone(address: &str) -> Command {
    let mut command = like_redis(PROGRAM, address);
    command.args(["--maxmemory-policy", "allkeys-lru"]);
    if address.starts_with(NETWORK) {
        // By default it serves only loopback. Nothing but this program reaches that network.
        command.args(["--protected-mode", "no"]);
    }
    command
}

/// Makes the first servers primaries, and deals out the others to them as replicas.
pub fn form(addresses: &[String], primary_count: usize) -> io::Result<()> {
    let nodes = addresses.iter().map(|address| Connection::open(address));
    let mut nodes = nodes.collect::<io::Result<Vec<_>>>()?;
    for (number, node) in nodes.iter_mut().enumerate() {
        node.ask(&["CONFIG", "SET", PING_INTERVAL, "500"])?;
        // With equal epochs the nodes would take seconds to settle on different ones.
        node.ask(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()])?;
        if number < primary_count {
            let [first, end] = [number, number + 1].map(|part| part * SLOTS / primary_count);
            let [first, last] = [first, end - 1].map(|slot| slot.to_string());
            node.ask(&["CLUSTER", "ADDSLOTSRANGE", &first, &last])?;
        }
    }
    for (number, node) in nodes.iter_mut().enumerate() {
        for address in &addresses[..number] {
            let (host, port) = address.split_once(':').unwrap_or_default();
            node.ask(&["CLUSTER", "MEET", host, port])?;
        }
    }
    let (primaries, replicas) = nodes.split_at_mut(primary_count);
    let replica_count = replicas.len();
    for (number, replica) in replicas.iter_mut().enumerate() {
        let id = primaries[number % primary_count].ask_text(&["CLUSTER", "MYID"])?;
        await_that("a replica knows its primary", || {
            Ok(replica.ask_text(&["CLUSTER", "NODES"])?.contains(&id))
        })?;
        replica.ask(&["CLUSTER", "REPLICATE", &id])?;
    }
    for (number, node) in nodes.iter_mut().enumerate() {
        let own_replicas = match number < primary_count {
            true => replica_count / primary_count,
            false => 0,
        };
        await_that("Valkey Cluster is complete", || {
            let known = node.ask_text(&["CLUSTER", "NODES"])?;
            let state = node.ask_text(&["CLUSTER", "INFO"])?;
            let replication = node.ask_text(&["INFO", "replication"])?;
            Ok(known.matches("slave").count() == replica_count
                && state.contains("cluster_state:ok")
                && replication.matches("state=online").count() == own_replicas)
        })?;
    }
    let mut nodes = nodes.iter_mut();
    nodes.try_for_each(|node| node.ask(&["CONFIG", "SET", PING_INTERVAL, "0"]).map(drop))
}

/// Sets `TCP_NODELAY` on a server's sockets. Without it, a replica's answer to `WAIT` can wait 40 ms for a delayed ACK.
pub fn turn_off_nagle(pid: u32) -> io::Result<()> {
    let process = Pid::from_raw(pid as i32).ok_or(io::ErrorKind::NotFound)?;
    let process = pidfd_open(process, PidfdFlags::empty())?;
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let number = entry?
            .file_name()
            .to_string_lossy()
            .parse()
            .map_err(io::Error::other)?;
        match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            // It fails on what is no socket.
            Ok(file) => drop(TcpStream::from(file).set_nodelay(true)),
            Err(rustix::io::Errno::BADF) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Changes a setting of running servers.
pub fn configure(servers: &[String], name: &str, value: &str) -> io::Result<()> {
    for server in servers {
        Connection::open(server)?.ask(&["CONFIG", "SET", name, value])?;
    }
    Ok(())
}

/// Gives an empty primary so many bytes for items.
pub fn limit(primary: &str, room_bytes: usize) -> io::Result<()> {
    let mut primary = Connection::open(primary)?;
    let used = number_after(&primary.ask_text(&["INFO", "memory"])?, "used_memory:", 0)?;
    let limit = (used as usize + BACKLOG_BYTES + room_bytes).to_string();
    primary.ask(&[
        "CONFIG",
        "SET",
        "repl-backlog-size",
        &BACKLOG_BYTES.to_string(),
    ])?;
    primary
        .ask(&["CONFIG", "SET", "maxmemory", &limit])
        .map(drop)
}

/// Fails unless each of these primaries has evicted.
pub fn check_full(primaries: &[String]) -> io::Result<()> {
    for primary in primaries {
        let info = Connection::open(primary)?.ask_text(&["INFO"])?;
        if number_after(&info, "evicted_keys:", 0)? == 0.0 {
            return fail(format!("{primary} is not full"));
        }
    }
    Ok(())
}
