//! Nodes in real cgroups, with no setting on memory, outlive heavy traffic and serve what the manual promises.
//!
//! The cgroups are made below the test's own, which needs the right to do so and the memory controller.
//! Otherwise systemd makes them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Barrier;

use hypercache::runtime::SOCKET_BYTES_FREE;
use hypercache_perf::connection::Connection;
use hypercache_perf::files::Folder;
use hypercache_perf::in_parallel;
use hypercache_perf::resp::{Value, request};
use hypercache_perf::servers::output;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{Domain, Socket, Type};

use crate::support::cluster::{Cluster, until};
use crate::support::node::{GUARD, Node, command};
use crate::support::skip::skip;

const MIB: usize = 1 << 20;

/// A memory cgroup. It is removed when dropped, which must come after its node's end.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(name: &str, limit_bytes: usize) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path_after = |marker| {
            own.lines()
                .find_map(|line| Some(line.split_once(marker)?.1))
        };
        let (root, path, limit_file) = match path_after(":memory:/") {
            Some(path) => ("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup", path_after("0::/").unwrap(), "memory.max"),
        };
        let name = format!("hypercache-test-{}-{name}", std::process::id());
        let folder = Path::new(root).join(path).join(name);
        fs::create_dir(&folder)?;
        let cgroup = Self(folder);
        fs::write(cgroup.0.join(limit_file), limit_bytes.to_string())?;
        Ok(cgroup)
    }

    /// A command that runs its further arguments in the cgroup.
    fn launcher(&self) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]);
        shell.arg(&self.0);
        shell
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// A command that runs its further arguments in a scope of systemd, which has the same limit.
fn systemd_launcher(limit_bytes: usize) -> Command {
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let mut launcher = Command::new("systemd-run");
    launcher
        .arg(if is_root { "--system" } else { "--user" })
        .args(["--scope", "--quiet", "--property=MemorySwapMax=0"])
        .arg(format!("--property=MemoryMax={limit_bytes}"));
    launcher
}

fn node_command(mut launcher: Command) -> Command {
    let node = command(&[]);
    let settings = node.get_envs();
    launcher
        .args(["setpriv", "--pdeathsig=KILL"])
        .arg(node.get_program())
        .envs(settings.filter_map(|(name, value)| Some((name, value?))))
        .stderr(Stdio::piped());
    launcher
}

fn connect(node: &Node) -> Connection {
    Connection::connect(node.address("redis"), GUARD).unwrap()
}

/// Has all clients send their pipeline at once, and allows no error.
fn burst(node: &Node, clients: usize, pipeline: impl Fn(usize) -> Vec<Vec<u8>> + Sync) {
    let start = Barrier::new(clients);
    let replies = in_parallel(0..clients, |client| {
        let (mut connection, requests) = (connect(node), pipeline(client));
        start.wait();
        connection.ask_all(&requests)
    });
    let mut replies = replies.unwrap().into_iter().flatten();
    assert_eq!(replies.find(|it| matches!(it, Value::Error(_))), None);
}

/// Nodes of two cores in three zones, and their cgroups.
struct Pods {
    cluster: Cluster,
    _cgroups: Vec<Cgroup>,
}

impl Pods {
    /// `name` tells the cgroups from those of other tests.
    fn empty(name: &str, count: usize, limit_bytes: usize) -> Option<Self> {
        Self::empty_with(name, count, limit_bytes, &[])
    }

    fn empty_with(
        name: &str,
        count: usize,
        limit_bytes: usize,
        env: &[(&str, &str)],
    ) -> Option<Self> {
        let cgroups =
            (0..count).map(|number| Cgroup::new(&format!("{name}-{number}"), limit_bytes));
        let cgroups = Result::<Vec<_>, _>::from_iter(cgroups)
            .or_else(|error| {
                output(systemd_launcher(limit_bytes).arg("true"))
                    .and(Ok(Vec::new()))
                    .or(Err(error))
            })
            .map_err(|error| skip("a real memory limit", &error.to_string()))
            .ok()?;
        let settings = [
            ("HYPERCACHE_MEMORY_LIMIT", "auto"),
            ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
            // So that only memory stops a script, however slow the build is.
            ("HYPERCACHE_SCRIPT_CPU_LIMIT", "1s"),
        ];
        let mut cluster = Cluster::prepare(count, &[&settings, env].concat());
        for node in 0..count {
            let launcher = cgroups
                .get(node)
                .map_or_else(|| systemd_launcher(limit_bytes), Cgroup::launcher);
            let zone = ("HYPERCACHE_ZONE", ["a", "b", "c"][node % 3]);
            cluster.launch_by(node, node_command(launcher), &[zone]);
        }
        cluster.settle();
        let node = cluster.node(0);
        assert_eq!(
            node.metric("process_memory_limit_bytes"),
            limit_bytes as u64
        );
        Some(Self {
            cluster,
            _cgroups: cgroups,
        })
    }

    fn full(name: &str, count: usize) -> Option<Self> {
        Self::empty(name, count, 256 * MIB).inspect(|pods| pods.fill(count.div_ceil(3)))
    }

    /// Writes 200 MB in each round.
    fn fill(&self, rounds: usize) {
        for round in 0..rounds {
            burst(self.cluster.node(0), 2, |client| {
                let keys = (0..100).map(|it| 10_000 + 200 * round + 100 * client + it);
                keys.map(|key| set(key, 1_000_000)).collect()
            });
        }
    }

    fn assert_alive(&self) {
        (0..self.cluster.count()).for_each(|node| self.cluster.node(node).await_ready());
    }
}

fn set(key: usize, bytes: usize) -> Vec<u8> {
    request(["SET", &key.to_string(), &"v".repeat(bytes)])
}

#[test]
#[ignore = "slow"]
fn full_nodes_outlive_heavy_traffic_in_256_mib() {
    let Some(pods) = Pods::full("clients", 3) else {
        return;
    };
    let node = pods.cluster.node(0);
    let large = "v".repeat(1_000_000);
    let set = |key| set(key, large.len());
    burst(node, 300, |client| vec![set(1_000 + client)]);
    assert!(node.metric("evicted_items_total") > 0);

    // The replies of writes are copies of their values.
    burst(node, 1, |_| (0..10).map(set).collect());
    burst(node, 200, |client| {
        vec![request(["GETEX", &(client % 10).to_string(), "EX", "900"])]
    });

    // Idle connections take more than items leave.
    let idle = Vec::from_iter((0..7_000).map(|_| {
        let mut connection = connect(node);
        assert!(connection.ask(&["ECHO", &large[..3_000]]).is_ok());
        connection
    }));
    burst(node, 300, |client| vec![set(2_000 + client)]);
    drop(idle);

    // These never read their replies.
    let mut writer = connect(node);
    writer
        .ask(&["HSET", "h", "a", &large, "b", &large])
        .unwrap();
    let mut stuck = Vec::from_iter((0..100).map(|_| connect(node)));
    for reader in &mut stuck {
        let pipeline = request(["HGETALL", "h"]).repeat(5);
        reader.stream.write_all(&pipeline).unwrap();
    }
    for reader in &mut stuck {
        reader.stream.peek(&mut [0]).unwrap();
    }
    drop(stuck);

    pods.assert_alive();
}

#[test]
#[ignore = "slow"]
fn a_full_node_outlives_large_scripts_in_256_mib() {
    let Some(pods) = Pods::full("scripts", 1) else {
        return;
    };
    let many = "local s, t = ('x'):rep(1e6), {} for i = 1, 45 do t[i] = s end";
    for script in [
        format!("{many} return redis.call('rpush', KEYS[1], unpack(t))"),
        format!("return #{{{}}}", "1,".repeat(1_900_000)),
    ] {
        let replies = in_parallel(0..8, |client| {
            let eval = request(["EVAL", &script, "1", &client.to_string()]);
            connect(pods.cluster.node(0)).ask_all(&[eval])
        });
        for reply in replies.unwrap().into_iter().flatten() {
            assert!(
                matches!(&reply, Value::Error(it) if it.contains("MiB")),
                "{reply:?}"
            );
        }
    }
    pods.assert_alive();
}

/// Such a script takes more than a core's share of the memory that is left.
#[test]
#[ignore = "slow"]
fn a_script_gets_the_room_of_all_cores_in_256_mib() {
    let Some(pods) = Pods::full("turns", 1) else {
        return;
    };
    let script = "local t = {} for i = 1, 16 do t[i] = tostring(i % 10):rep(1e6 + i) end return #t";
    burst(pods.cluster.node(0), 8, |client| {
        vec![request(["EVAL", script, "1", &client.to_string()]); 4]
    });
    pods.assert_alive();
}

#[test]
#[ignore = "slow"]
fn full_nodes_outlive_their_peers_traffic_in_256_mib() {
    let Some(pods) = Pods::full("peers", 12) else {
        return;
    };
    let node = pods.cluster.node(0);
    let get = |key: usize| request(["GET", &key.to_string()]);
    burst(node, 1, |_| {
        (0..40).map(|key| set(key, 4_000_000)).collect()
    });
    // All peers answer one node at once.
    burst(node, 80, |client| vec![get(client % 40)]);
    burst(node, 2, |_| (10_400..10_800).map(get).collect());

    // No write waits for the nodes of a zone that has frozen.
    let frozen = || (2..12).step_by(3).map(|it| pods.cluster.node(it));
    frozen().for_each(|it| it.signal(libc::SIGSTOP));
    burst(node, 8, |client| {
        let keys = (0..1_500).map(|it| 100_000 * (1 + client) + it);
        keys.map(|key| set(key, 15_000)).collect()
    });
    frozen().for_each(|it| it.signal(libc::SIGCONT));
    pods.assert_alive();
}

/// Reads so many MB in one HTTP batch.
fn read_batch(node: &Node, megabytes: usize) -> (u16, String) {
    burst(node, 1, |_| vec![set(0, 10_000)]);
    let keys = serde_json::json!({"keys": vec!["0"; 100 * megabytes]});
    let answer = node
        .connect()
        .post("/v1/cache/batch/get", &keys.to_string());
    (
        answer.status,
        answer
            .body
            .iter()
            .take(200)
            .map(|&it| char::from(it))
            .collect(),
    )
}

/// What the manual's table of limits says of a pod: MB in a batch, in a transaction and in an MSET, and subscriptions.
fn assert_serves(node: &Node, [batch, transaction, mset, subscriptions]: [usize; 4]) {
    let (status, body) = read_batch(node, batch);
    assert_eq!(status, 200, "{batch} MB: {body}");
    let writes = (0..transaction).map(|key| set(key, 1_000_000));
    let queued = Vec::from_iter(
        [request(["MULTI"])]
            .into_iter()
            .chain(writes)
            .chain([request(["EXEC"])]),
    );
    let replies = format!("{:?}", connect(node).ask_all(&queued).unwrap());
    assert!(!replies.contains("Error"), "{transaction} MB: {replies}");
    let pairs = (0..mset).flat_map(|key| [key.to_string(), "v".repeat(1_000_000)]);
    burst(node, 1, |_| {
        vec![request(
            ["MSET".to_owned()].into_iter().chain(pairs.clone()),
        )]
    });
    burst(node, 1, |_| {
        Vec::from_iter((0..subscriptions).map(|it| request(["SUBSCRIBE", &it.to_string()])))
    });
    burst(node, 1, |_| {
        vec![set(0, 4 * MIB), request(["GETEX", "0", "EX", "900"])]
    });
}

/// Returns the pod, which is then full.
fn assert_limits(mebibytes: usize, empty: [usize; 4], full: [usize; 4]) -> Option<Pods> {
    let pods = Pods::empty(&format!("limits-{mebibytes}"), 1, mebibytes * MIB)?;
    let node = pods.cluster.node(0);
    assert_serves(node, empty);
    assert_eq!(node.metric("evicted_items_total"), 0);
    pods.fill(mebibytes / 256);
    until("it is full", || node.metric("evicted_items_total") > 0);
    assert_serves(node, full);
    Some(pods)
}

#[test]
#[ignore = "slow"]
fn limits_hold_in_256_mib() {
    let Some(pods) = assert_limits(256, [20, 16, 16, 40_000], [4, 8, 4, 10_000]) else {
        return;
    };
    let (node, folder) = (pods.cluster.node(0), Folder::new());
    let (status, body) = read_batch(node, 20);
    assert!(
        status == 413 && body.contains("HYPERCACHE_BUFFER_LIMIT"),
        "{body}"
    );
    let source = format!("http://{}", node.connect().stream.peer_addr().unwrap());
    output(command(&[]).args(["copy", &source, &folder.path("backup")])).unwrap();
    assert!(fs::metadata(folder.path("backup")).unwrap().len() > 150_000_000);
}

#[test]
#[ignore = "slow"]
fn limits_hold_in_512_mib() {
    assert_limits(512, [45, 32, 32, 100_000], [12, 24, 12, 30_000]);
}

#[test]
#[ignore = "slow"]
fn limits_hold_in_2_gib() {
    assert_limits(2048, [48, 100, 60, 150_000], [48, 100, 60, 150_000]);
}

/// An atomic transaction may write only a tenth of the memory.
#[test]
#[ignore = "slow"]
fn limits_hold_for_larger_batches_that_commit_per_key() {
    for (mebibytes, sizes) in [(256, [20, 40, 20, 40_000]), (512, [45, 80, 40, 100_000])] {
        let (name, per_key) = (
            format!("per-key-{mebibytes}"),
            ("HYPERCACHE_MULTI", "per-key"),
        );
        if let Some(pods) = Pods::empty_with(&name, 1, mebibytes * MIB, &[per_key]) {
            assert_serves(pods.cluster.node(0), sizes);
        }
    }
}

/// The pool's receive buffers grow while the pod has room, and then all fill at once.
#[test]
#[ignore = "slow"]
fn bursts_fill_an_empty_node_and_its_sockets_in_256_mib() {
    let Some(pods) = Pods::empty("bursts", 1, 256 * MIB) else {
        return;
    };
    let node = pods.cluster.node(0);
    let pool = Vec::from_iter((0..100).map(|_| {
        let mut connection = connect(node);
        connection
            .ask_all(&[set(0, 1_000_000), set(0, 1_000_000)])
            .unwrap();
        connection
    }));
    for round in 0..2 {
        burst(node, 300, |client| {
            vec![set(300 * round + client, 1_000_000)]
        });
    }
    let start = Barrier::new(pool.len());
    let replies = in_parallel(pool.into_iter(), |mut connection| {
        let write = set(0, 1_000_000);
        start.wait();
        connection.ask_all(&[write])
    });
    let mut replies = replies.unwrap().into_iter().flatten();
    assert_eq!(replies.find(|it| matches!(it, Value::Error(_))), None);
    pods.assert_alive();
}

/// Each first write lets a receive buffer grow, and leaves its connection idle. The next ones fill the pod.
#[test]
#[ignore = "slow"]
fn a_pools_receive_buffers_keep_their_bound_in_256_mib() {
    let Some(pods) = Pods::empty("pool", 1, 256 * MIB) else {
        return;
    };
    let node = pods.cluster.node(0);
    let pool = Vec::from_iter((0..200).map(|_| {
        let mut connection = connect_over_ethernet(node);
        connection.ask(&["SET", "0", &"v".repeat(70_000)]).unwrap();
        connection
    }));
    let (start, value) = (Barrier::new(pool.len()), "v".repeat(1_000_000));
    let pool = in_parallel(pool.into_iter().enumerate(), |(key, mut connection)| {
        start.wait();
        for key in [0, key] {
            connection.ask(&["SET", &key.to_string(), &value])?;
        }
        Ok(connection)
    });
    let (pool, mut grown) = (pool.unwrap(), receive_buffer_growth(node));
    assert!(grown.len() >= pool.len());
    println!(
        "the buffers have grown by {} MiB",
        grown.iter().sum::<usize>() / MIB
    );
    // The last step of each core may exceed its room.
    grown.sort_unstable();
    let cores = node.serving["cores"].as_u64().unwrap() as usize;
    let bounded: usize = grown.iter().rev().skip(cores).sum();
    assert!(bounded <= 22 * MIB, "{grown:?}");
    pods.assert_alive();
}

/// With the large packets of the loopback device, buffers grow in smaller steps.
fn connect_over_ethernet(node: &Node) -> Connection {
    let address: SocketAddr = node.address("redis").parse().unwrap();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_tcp_mss(1460).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.set_read_timeout(Some(GUARD)).unwrap();
    socket.set_write_timeout(Some(GUARD)).unwrap();
    socket.connect(&address.into()).unwrap();
    Connection::over(socket.into())
}

/// By how much the receive buffer of each of the node's TCP sockets has grown.
fn receive_buffer_growth(node: &Node) -> Vec<usize> {
    let pid = Pid::from_raw(node.pid() as i32).unwrap();
    let process = pidfd_open(pid, PidfdFlags::empty()).unwrap();
    let descriptors = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    // A socket may have two descriptors.
    let by_peer = BTreeMap::from_iter(descriptors.filter_map(|entry| {
        let number = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let socket = Socket::from(pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok()?);
        let grown = socket
            .recv_buffer_size()
            .ok()?
            .saturating_sub(SOCKET_BYTES_FREE);
        Some((socket.peer_addr().ok()?.as_socket()?, grown))
    }));
    by_peer.into_values().collect()
}
