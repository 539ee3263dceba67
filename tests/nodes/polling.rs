//! Busy polling: what starts and ends it, and how its CPU time is reported.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use hypercache::runtime::thread_cpu;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::support::cluster::{Cluster, until};
use crate::support::node::{DRIVERS, Node, command};

const KEY: &str = "/v1/cache/a";

/// The last CPU that this test may use.
fn one_cpu() -> CpuSet {
    let pool = sched_getaffinity(None).unwrap();
    let mut one = CpuSet::new();
    one.set((0..CpuSet::MAX_CPU).rfind(|&cpu| pool.is_set(cpu)).unwrap());
    one
}

/// A node whose core is pinned to the one CPU that all its threads have.
fn confined(busy_poll: &str, driver: &str) -> Command {
    let mut command = command(&[
        ("HYPERCACHE_CORES", "1"),
        ("HYPERCACHE_CPU_LIMIT", "1"),
        ("HYPERCACHE_PIN_CORES", "required"),
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_BUSY_POLL", busy_poll),
        ("HYPERCACHE_IO_DRIVER", driver),
    ]);
    let cpu = one_cpu();
    // SAFETY: between fork and exec only a system call on plain values.
    unsafe { command.pre_exec(move || Ok(sched_setaffinity(None, &cpu)?)) };
    command
}

/// The core's CPU time and the polling time in it, in microseconds, as last published.
fn published(node: &Node) -> [u64; 2] {
    let stats = node.connect_management().get("/stats/cores").json();
    ["cpu_us", "polling_us"].map(|field| stats["cores"][0][field].as_u64().unwrap())
}

/// The polling time that the core publishes next.
fn next_polling_us(node: &Node) -> u64 {
    let [cpu, _] = published(node);
    until("the core publishes", || published(node)[0] > cpu);
    published(node)[1]
}

fn read_until_it_polls(node: &Node) {
    let (mut client, [_, before]) = (node.connect(), published(node));
    until("the core polls", || {
        assert_eq!(client.get(KEY).status, 404);
        published(node)[1] > before
    });
}

/// Waits until nothing more is published, and returns the polling time.
fn await_sleep(node: &Node) -> u64 {
    let mut polling = next_polling_us(node);
    until("the core stops polling", || {
        std::mem::replace(&mut polling, next_polling_us(node)) == polling
    });
    polling
}

#[test]
fn cores_poll_after_reads_and_then_sleep() {
    for driver in DRIVERS {
        let mut node = Node::spawn(confined("20ms", driver));
        assert_eq!(node.serving["busy_poll_us"], 20_000);
        read_until_it_polls(&node);
        await_sleep(&node);
        read_until_it_polls(&node);
        node.signal(libc::SIGTERM);
        assert!(node.wait().success(), "{driver}");
    }
}

#[test]
fn polling_is_reported_apart_from_work() {
    let node = Node::spawn(confined("20ms", "auto"));
    read_until_it_polls(&node);
    let polling_us = await_sleep(&node);
    let micros = |seconds: &str| (seconds.parse::<f64>().unwrap() * 1e6).round() as u64;
    // A scrape may overlap the moment in which the core publishes.
    until("busy and polling time add up", || {
        let metrics = node.metrics();
        let [busy, polling, cpu] = ["busy", "polling", "cpu"].map(|name| {
            let series = format!("hypercache_core_{name}_seconds_total{{core=\"0\"}} ");
            let mut lines = metrics.lines();
            micros(lines.find_map(|line| line.strip_prefix(&series)).unwrap())
        });
        assert!(metrics.contains("\nhypercache_busy_poll_seconds 0.02\n"));
        polling == polling_us && busy > 0 && busy + polling == cpu
    });
    let mut redis = node.connect_to("redis");
    redis.send("INFO cpu\r\n");
    let mut lines = std::iter::repeat_with(|| redis.line());
    let seconds =
        lines.find_map(|line| Some(micros(line.strip_prefix("used_cpu_polling:")?.trim())));
    assert_eq!(seconds, Some(polling_us));
}

#[test]
fn idle_clusters_do_not_poll() {
    let mut cluster = Cluster::prepare(2, &[]);
    for node in 0..2 {
        cluster.launch_by(node, confined("20ms", "auto"), &[]);
    }
    cluster.settle();
    let nodes = [cluster.node(0), cluster.node(1)];
    for node in nodes {
        let frames = node.metric("peer_frames_total");
        until("replicas are compared", || {
            assert_eq!(node.connect().get("/healthz").status, 200);
            let mut redis = node.connect_to("redis");
            redis.send("PING\r\nINFO\r\n");
            assert_eq!(redis.line().trim(), "+PONG");
            node.metric("peer_frames_total") > frames
        });
        assert_eq!(next_polling_us(node), 0);
    }
    let mut client = nodes[0].connect();
    until("a write makes the other replica poll", || {
        client.put(KEY, b"1");
        published(nodes[1])[1] > 0
    });
}

#[test]
#[ignore = "measures a share of a CPU: ./test polling"]
fn polling_leaves_the_cpu_to_other_threads() {
    const WORK: Duration = Duration::from_millis(400);
    let node = Node::spawn(confined("1s", "auto"));
    let mut client = node.connect();
    let other_thread = || {
        sched_setaffinity(None, &one_cpu()).unwrap();
        client.get(KEY);
        while thread_cpu() < WORK {}
        published(&node)[1]
    };
    let polling_us = std::thread::scope(|scope| scope.spawn(other_thread).join().unwrap());
    // The scheduler alone would give both the same.
    assert!(Duration::from_micros(polling_us) < WORK / 8, "{polling_us}");
}

#[test]
fn unpinned_cores_stop_polling() {
    let pool = sched_getaffinity(None).unwrap();
    if pool.count() == 1 {
        return crate::support::skip::skip("a growing pool of CPUs", "there is one CPU");
    }
    let node = Node::spawn(confined("1s", "auto"));
    read_until_it_polls(&node);
    sched_setaffinity(Pid::from_raw(node.pid() as i32), &pool).unwrap();
    node.signal(libc::SIGHUP);
    assert!(node.has_logged_soon("this node's CPUs are shared"));
    assert_eq!(node.metric("busy_poll_seconds"), 0);
    let polling_us = await_sleep(&node);
    node.connect().get(KEY);
    assert_eq!(await_sleep(&node), polling_us);
}

#[test]
fn polling_is_off_unless_cpus_are_exclusive() {
    let unlimited = Node::start(&[("HYPERCACHE_CORES", "1")]);
    let asked = [
        ("HYPERCACHE_CORES", "1"),
        ("HYPERCACHE_PIN_CORES", "false"),
        ("HYPERCACHE_BUSY_POLL", "1ms"),
    ];
    let unpinned = Node::start(&asked);
    assert!(unpinned.has_logged("HYPERCACHE_BUSY_POLL has no effect"));
    for node in [unlimited, unpinned, Node::spawn(confined("0", "auto"))] {
        assert_eq!(node.serving["busy_poll_us"], 0);
        node.connect().get(KEY);
        until("the read is published", || node.metric("gets_total") == 1);
        assert_eq!(published(&node)[1], 0);
    }
}
