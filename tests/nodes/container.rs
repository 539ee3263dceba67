//! Full nodes outlive heavy traffic in real cgroups of 256 MiB, with no setting on memory.
//!
//! The cgroups are made below the test's own, which needs the right to do so and the memory controller.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Barrier;

use hypercache_perf::connection::Connection;
use hypercache_perf::in_parallel;
use hypercache_perf::resp::{Value, request};

use crate::support::cluster::Cluster;
use crate::support::node::{GUARD, Node, command};
use crate::support::skip::skip;

const LIMIT_BYTES: usize = 256 << 20;

/// A memory cgroup. It is removed when dropped, which must come after its node's end.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(number: usize) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path_after = |marker| {
            own.lines()
                .find_map(|line| Some(line.split_once(marker)?.1))
        };
        let (root, path, limit_file) = match path_after(":memory:/") {
            Some(path) => ("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup", path_after("0::/").unwrap(), "memory.max"),
        };
        let name = format!("hypercache-test-{}-{number}", std::process::id());
        let folder = Path::new(root).join(path).join(name);
        fs::create_dir(&folder)?;
        let cgroup = Self(folder);
        fs::write(cgroup.0.join(limit_file), LIMIT_BYTES.to_string())?;
        Ok(cgroup)
    }

    fn node_command(&self) -> Command {
        let node = command(&[]);
        let settings = node.get_envs();
        let mut shell = Command::new("setpriv");
        shell
            .args(["--pdeathsig=KILL", "sh", "-c"])
            .arg(r#"echo $$ > "$0/cgroup.procs" && exec "$1""#)
            .arg(&self.0)
            .arg(node.get_program())
            .envs(settings.filter_map(|(name, value)| Some((name, value?))))
            .stderr(Stdio::piped());
        shell
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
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

#[test]
#[ignore = "slow"]
fn full_nodes_outlive_heavy_traffic_in_256_mib() {
    let cgroups = match Result::<Vec<_>, _>::from_iter((0..3).map(Cgroup::new)) {
        Ok(cgroups) => cgroups,
        Err(error) => return skip("a real memory limit", &error.to_string()),
    };
    let settings = [
        ("HYPERCACHE_MEMORY_LIMIT", "auto"),
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
    ];
    let mut cluster = Cluster::prepare(cgroups.len(), &settings);
    for (node, cgroup) in cgroups.iter().enumerate() {
        cluster.launch_by(node, cgroup.node_command(), &[]);
    }
    cluster.settle();
    let node = cluster.node(0);
    assert_eq!(
        node.metric("process_memory_limit_bytes"),
        LIMIT_BYTES as u64
    );

    let large = "v".repeat(1_000_000);
    let set = |key: usize| request(["SET", &key.to_string(), &large]);
    burst(node, 2, |client| {
        (0..100).map(|it| set(100 * client + it)).collect()
    });
    burst(node, 300, |client| vec![set(1_000 + client)]);
    assert!(node.metric("evicted_items_total") > 0);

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

    (0..cgroups.len()).for_each(|node| cluster.node(node).await_ready());
}
