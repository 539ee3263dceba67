//! A real node stays within a cgroup limit, also one that changes while it runs.
//!
//! The node runs in a mount namespace of its own, where a folder of the test hides the machine's
//! cgroup files. That needs util-linux and the right to make a user namespace.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hypercache_perf::resp::request;
use hypercache_perf::servers::number_after;
use serde_json::json;

use crate::commands::run;
use crate::redis::client::{Client, LISTENS, PER_KEY};
use crate::redis::large_requests::hold_working_memory;
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Node, command, connect_from, key_on};
use crate::support::skip::skip;

const MIB: u64 = 1 << 20;
const NAMESPACES: [&str; 2] = ["--map-root-user", "--mount"];

/// Writes the limit where version 1 and version 2 have it.
fn set_limit(cgroups: &Folder, bytes: u64) {
    fs::create_dir_all(cgroups.path("memory")).unwrap();
    for file in ["memory.max", "memory/memory.limit_in_bytes"] {
        let next = cgroups.file("next", &bytes.to_string());
        fs::rename(next, cgroups.path(file)).unwrap();
    }
}

/// `None` if this machine cannot.
fn start_in(cgroups: &Folder, settings: &[(&str, &str)]) -> Option<Node> {
    command_in(cgroups, settings).map(Node::spawn)
}

fn command_in(cgroups: &Folder, settings: &[(&str, &str)]) -> Option<Command> {
    let tried = Command::new("unshare")
        .args(NAMESPACES)
        .arg("true")
        .output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        skip("a cgroup limit", &format!("unshare: {tried:?}"));
        return None;
    }
    let node = command(settings);
    let settings = node
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    let mut unshare = Command::new("unshare");
    unshare
        .args(NAMESPACES)
        .args(["setpriv", "--pdeathsig=KILL", "sh", "-c"])
        .arg(r#"mount --bind "$0" /sys/fs/cgroup && exec "$1""#)
        .arg(cgroups.path(""))
        .arg(node.get_program())
        .envs(settings)
        .stderr(Stdio::piped());
    Some(unshare)
}

/// Writes 78 MB, and waits until the node has counted them.
fn fill(node: &Node, prefix: &str) {
    let (mut client, sets) = (node.connect(), node.metric("sets_total"));
    for key in 0..1_300 {
        let put = client.put(&format!("/v1/cache/{prefix}{key}"), &[1; 60_000]);
        assert_eq!(put.status, 200);
    }
    until("they are counted", || {
        node.metric("sets_total") == sets + 1_300
    });
}

#[test]
#[ignore = "slow"]
fn the_store_shrinks_and_grows_with_its_container() {
    let cgroups = Folder::new();
    set_limit(&cgroups, 128 * MIB);
    let Some(node) = start_in(&cgroups, &[("HYPERCACHE_MEMORY_LIMIT", "50%")]) else {
        return;
    };
    assert_eq!(node.metric("memory_limit_bytes"), 64 * MIB);
    fill(&node, "a");
    node.connect()
        .put("/v1/cache/lock?keep=true&ttl=1h", b"mine")
        .done();
    let resident = || hypercache_perf::servers::resident_bytes(node.pid()).unwrap();
    let before = resident();

    set_limit(&cgroups, 64 * MIB);
    until("it has shrunk", || node.metric("store_bytes") <= 32 * MIB);
    assert_eq!(node.metric("memory_limit_bytes"), 32 * MIB);
    assert_eq!(node.metric("process_memory_limit_bytes"), 64 * MIB);
    assert!(
        node.metric("store_bytes") > 24 * MIB,
        "it evicts no more than it must"
    );
    assert!(resident() < before - 24 * MIB, "{} of {before}", resident());
    assert_eq!(node.connect().get("/v1/cache/lock").text(), "mine");
    fill(&node, "b");
    assert!(node.metric("store_bytes") <= 32 * MIB);

    set_limit(&cgroups, 256 * MIB);
    until("it has noticed", || {
        node.metric("memory_limit_bytes") == 128 * MIB
    });
    fill(&node, "c");
    assert!(node.metric("store_bytes") > 64 * MIB);
}

/// Writes a quota of so many thousandths of a CPU where version 1 and version 2 have it.
fn set_quota(cgroups: &Folder, millis: u32) {
    fs::create_dir_all(cgroups.path("cpu")).unwrap();
    cgroups.file("cpu.max", &format!("{millis} 1000"));
    cgroups.file("cpu/cpu.cfs_period_us", "1000");
    cgroups.file("cpu/cpu.cfs_quota_us", &millis.to_string());
}

#[test]
#[ignore = "slow"]
fn a_changed_cpu_limit_is_reported_until_it_is_back() {
    let cgroups = Folder::new();
    set_quota(&cgroups, 2000);
    let Some(node) = start_in(&cgroups, &[("HYPERCACHE_CORES", "2")]) else {
        return;
    };
    node.await_ready();
    let status = || run(&["status", &node.mgmt, "--json"]).exits(0).json();
    assert_eq!(node.metric("cpu_limit_changed"), 0);

    set_quota(&cgroups, 350);
    until("it has noticed", || node.metric("cpu_limit_changed") == 1);
    assert!(node.metrics().contains(r#"cpu_quota="0.35""#));
    let change = "changed from 2 to 0.35, and the node still runs 2 cores: raise the limit to 2, or clients wait under load";
    assert!(node.has_logged_soon(change));
    let note = format!("the CPU limit of test-node has {change}");
    assert_eq!(status()["notes"], json!([note]));
    let stats = node.connect_management().get("/cluster/stats").json();
    assert_eq!(stats["verdict"]["reasons"][0]["text"], note);

    set_quota(&cgroups, 2000);
    until("it is back", || node.metric("cpu_limit_changed") == 0);
    assert_eq!(status()["notes"], json!([]));
}

#[test]
fn automatic_budgets_fit_the_container_and_explicit_ones_warn() {
    let cgroups = Folder::new();
    set_limit(&cgroups, 256 * MIB);
    for (buffers, mib, warns) in [("auto", 22, false), ("256MiB", 256, true)] {
        let settings = [
            ("HYPERCACHE_MEMORY_LIMIT", "auto"),
            ("HYPERCACHE_BUFFER_LIMIT", buffers),
        ];
        let Some(mut node) = start_in(&cgroups, &settings) else {
            return;
        };
        // An empty node adds a loan to an automatic limit.
        let loan = node.metric("buffer_limit_bytes") - mib * MIB;
        assert_eq!(loan > 0, buffers == "auto");
        assert!(loan <= node.metric("memory_limit_bytes") / 2);
        let shown = &node.connect_management().get("/config").json()["settings"];
        assert_eq!(shown["HYPERCACHE_HINT_BYTES"], "11MiB");
        assert_eq!(shown["HYPERCACHE_CONNECTIONS"], "20000");
        node.stop();
        until("its log is read", || node.has_logged("stopped"));
        assert_eq!(node.has_logged("exceed available memory"), warns);
    }
}

/// The resident memory that no file backs.
fn anonymous_bytes(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    number_after(&status, "RssAnon:", 0).unwrap() as u64 * 1024
}

#[test]
#[ignore = "slow"]
fn items_give_way_before_the_container_is_full() {
    let cgroups = Folder::new();
    // Items would leave less than the process takes.
    set_limit(&cgroups, 64 * MIB);
    let Some(node) = start_in(&cgroups, &[("HYPERCACHE_MEMORY_LIMIT", "63MiB")]) else {
        return;
    };
    fill(&node, "a");
    until("items give way", || anonymous_bytes(&node) < 63 * MIB);
    until("it says so", || node.has_logged("memory is nearly used up"));
    node.connect_management().post("/clear", "").done();
    until("the limit is back", || {
        node.metric("memory_limit_bytes") == 63 * MIB
    });
}

/// Writes a file of version 2, also where a machine with both versions has it.
fn set_unified(cgroups: &Folder, name: &str, text: &str) {
    fs::create_dir_all(cgroups.path("unified")).unwrap();
    for file in [name.to_owned(), format!("unified/{name}")] {
        fs::rename(cgroups.file("next", text), cgroups.path(&file)).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn items_give_way_to_the_data_in_sockets() {
    let cgroups = Folder::new();
    set_unified(&cgroups, "memory.max", &(256 * MIB).to_string());
    set_unified(&cgroups, "memory.stat", "anon 1\nsock 0\n");
    let Some(node) = start_in(&cgroups, &[("HYPERCACHE_MEMORY_LIMIT", "128MiB")]) else {
        return;
    };
    fill(&node, "a");
    assert!(node.metric("store_bytes") > 70 * MIB);
    set_unified(&cgroups, "memory.stat", &format!("sock {}\n", 170 * MIB));
    until("items give way", || node.metric("store_bytes") < 50 * MIB);
    set_unified(&cgroups, "memory.stat", "sock 0\n");
    until("the limit is back", || {
        node.metric("memory_limit_bytes") == 128 * MIB
    });
}

#[test]
#[ignore = "slow"]
fn a_step_in_socket_memory_costs_items_only_its_size() {
    let cgroups = Folder::new();
    set_unified(&cgroups, "memory.max", &(256 * MIB).to_string());
    set_unified(&cgroups, "memory.stat", "sock 0\n");
    let Some(node) = start_in(&cgroups, &[("HYPERCACHE_MEMORY_LIMIT", "128MiB")]) else {
        return;
    };
    fill(&node, "a");
    let free = 224 * MIB - anonymous_bytes(&node);
    set_unified(
        &cgroups,
        "memory.stat",
        &format!("sock {}\n", free + 5 * MIB),
    );
    until("items give way", || node.metric("evicted_items_total") > 0);
    assert!(node.metric("memory_limit_bytes") > 55 * MIB);
}

#[test]
#[ignore = "slow"]
fn memory_between_the_collections_that_stay_is_returned() {
    const SETS: usize = 1_000;
    let node = Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_MEMORY_LIMIT", "64MiB"),
        ("HYPERCACHE_CORES", "1"),
    ]);
    let (mut client, empty) = (node.connect_to("redis"), anonymous_bytes(&node));
    // Just enough for a rope, whose index and loose leaves come from malloc.
    let members = Vec::from_iter((0..460).map(|member| format!("{member:036}")));
    for set in 0..SETS {
        let words = ["SADD".to_owned(), set.to_string()];
        let added = client.ask_all(&[request(words.iter().chain(&members))]);
        assert_eq!(added.unwrap()[0].number(), Some(460));
    }
    assert!(anonymous_bytes(&node) > empty + 16 * MIB);
    for set in (0..SETS).filter(|set| set % 50 != 49) {
        client.ask(&["DEL", &set.to_string()]).unwrap();
    }
    // The allocator's cache keeps 4 MiB.
    until("it is returned", || {
        anonymous_bytes(&node) < empty + 11 * MIB
    });
}

#[test]
fn scripts_leave_working_memory_alone() {
    let cgroups = Folder::new();
    set_limit(&cgroups, 192 * MIB);
    let settings = [
        LISTENS,
        PER_KEY,
        ("HYPERCACHE_MEMORY_LIMIT", "128MiB"),
        ("HYPERCACHE_BUFFER_LIMIT", "128MiB"),
        ("HYPERCACHE_WRITE_TIMEOUT", "10m"),
        ("HYPERCACHE_SCRIPT_CPU_LIMIT", "1s"),
    ];
    let Some(node) = start_in(&cgroups, &settings) else {
        return;
    };
    let mut client = Client::of(&node);
    let mut run = || client.ask_words(["EVAL", "return #('v'):rep(2e7)", "0"]);
    let paused = hold_working_memory(&node, 250);
    until("it is refused", || run().contains("leaves no more"));
    drop(paused);
    until("it runs", || run() == "20000000");
}

#[test]
#[ignore = "slow"]
fn a_large_script_waits_for_another_without_its_core() {
    let cgroups = Folder::new();
    set_limit(&cgroups, 256 * MIB);
    let settings = [
        LISTENS,
        ("HYPERCACHE_MEMORY_LIMIT", "128MiB"),
        ("HYPERCACHE_SCRIPT_CPU_LIMIT", "1s"),
        ("HYPERCACHE_PLACEMENT", "slots"),
    ];
    let Some(node) = start_in(&cgroups, &settings) else {
        return;
    };
    let on_core = |core| {
        Client::over(connect_from(node.address("redis"), |port| {
            port / 2 % 2 == core
        }))
    };
    let (mut endless, mut probe, has_ended) = (on_core(0), on_core(1), AtomicBool::new(false));
    let mut clients = [(); 3].map(|()| on_core(1));
    let key = key_on(1, "count");
    let [first, second] = ["a", "b"].map(|it| format!("{{{key}}}{it}"));
    let script = "for _, key in ipairs(KEYS) do redis.call('incr', key) end
        return select(2, pcall(function() return #('v'):rep(16e6) end))";
    let requests = [vec!["0"], vec!["1", &key], vec!["2", &first, &second]];
    let requests = requests.map(|keys| request(["EVAL", script].iter().chain(&keys)));
    // Its lookup might need the other core.
    for (client, request) in clients.iter_mut().zip(&requests) {
        client.send(request);
        assert_eq!(client.reply(), "16000000");
    }
    let before = anonymous_bytes(&node);
    endless.send(request([
        "EVAL",
        "local s = ('v'):rep(24e6) while #s > 0 do end",
        "0",
    ]));
    until("it is large", || anonymous_bytes(&node) > before + 20 * MIB);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert!(endless.reply().contains("of CPU time"));
            has_ended.store(true, Relaxed);
        });
        for (client, request) in clients.iter_mut().zip(&requests) {
            client.send(request);
        }
        assert!((0..50).all(|_| probe.ask("PING") == "PONG"));
        assert!(!has_ended.load(Relaxed));
    });
    assert_eq!(clients.map(|mut it| it.reply()), ["16000000"; 3]);
    assert_eq!(probe.ask_words(["MGET", &key, &first, &second]), "[2 2 2]");
    assert_eq!(node.metric("scripts_stopped_total"), 1);
}

#[test]
#[ignore = "slow"]
fn a_put_off_script_of_a_frozen_owner_holds_up_no_other() {
    let cgroups = Folder::new();
    set_limit(&cgroups, 256 * MIB);
    let Some(command) = command_in(&cgroups, &[]) else {
        return;
    };
    let settings = [
        LISTENS,
        ("HYPERCACHE_MEMORY_LIMIT", "128MiB"),
        ("HYPERCACHE_SCRIPT_CPU_LIMIT", "1s"),
        ("HYPERCACHE_CORES", "2"),
        // A write then needs both nodes, and the lookup of a script's text only the one that is asked.
        ("HYPERCACHE_REPLICATION", "2"),
    ];
    let mut cluster = Cluster::prepare(2, &settings);
    cluster.launch_by(0, command, &[]);
    cluster.launch(1);
    cluster.settle();
    let node = cluster.node(0);
    let on_core = |core| {
        Client::over(connect_from(node.address("redis"), |port| {
            port / 2 % 2 == core
        }))
    };
    let (mut endless, mut stalled, mut other) = (on_core(0), on_core(1), on_core(1));
    let key = key_on(1, "count");
    let script = "if KEYS[1] then redis.call('incr', KEYS[1]) end return #('v'):rep(16e6)";
    assert_eq!(stalled.ask_words(["EVAL", script, "1", &key]), "16000000");
    let before = anonymous_bytes(node);
    endless.send(request([
        "EVAL",
        "local s = ('v'):rep(24e6) while #s > 0 do end",
        "0",
    ]));
    until("it is large", || anonymous_bytes(node) > before + 20 * MIB);
    stalled.send(request(["EVAL", script, "1", &key]));
    // These take the same way, so the script has been put off by their end.
    (0..3).for_each(|_| drop(other.ask_words(["GET", &key])));
    cluster.node(1).signal(libc::SIGSTOP);
    assert!(endless.reply().contains("of CPU time"));
    for _ in 0..3 {
        assert_eq!(other.ask_words(["EVAL", script, "0"]), "16000000");
    }
    cluster.node(1).signal(libc::SIGCONT);
    assert_eq!(stalled.reply(), "16000000");
    assert_eq!(other.ask_words(["GET", &key]), "2");
}
