//! Ordinary traffic gets no error from five healthy nodes on epoll and on their default timers, however
//! contended or heavy it is.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Barrier;

use hypercache_perf::connection::Connection;
use hypercache_perf::in_parallel;
use hypercache_perf::mixed::{self, Round};
use hypercache_perf::resp::{Value, request};
use hypercache_perf::servers::{Addresses, Cluster, EVERY_CPU};

use crate::support::node::{CONTAINER_DRIVER, GUARD};

const MIB: usize = 1 << 20;

fn start(nodes: usize, more: &[(&str, &str)]) -> Cluster {
    let usual = [
        ("PIN_CORES", "false"),
        ("CORES", "2"),
        ("IO_DRIVER", CONTAINER_DRIVER),
    ];
    let mut cluster = Cluster::new(nodes, EVERY_CPU, &[&usual, more].concat()).unwrap();
    cluster.all_protocols = true;
    let node = Path::new(env!("CARGO_BIN_EXE_hypercache"));
    cluster.launch_all(node).unwrap()
}

fn connect(cluster: &Cluster, node: usize) -> io::Result<Connection> {
    Connection::connect(&cluster.addresses[node].redis, GUARD)
}

fn mixes_get_no_error(placement: &str, seeds: std::ops::Range<u64>) {
    let cluster = start(5, &[("PLACEMENT", placement), ("MEMORY_LIMIT", "16MiB")]);
    let ports = Vec::from_iter(cluster.addresses.iter().map(Addresses::client_ports));
    let mut filler = connect(&cluster, 0).unwrap();
    for seed in seeds.clone() {
        let fills = seed >= seeds.start.midpoint(seeds.end);
        if seed == seeds.start.midpoint(seeds.end) {
            let value = "f".repeat(100_000);
            for key in 0..400 {
                filler.ask(&["SET", &key.to_string(), &value]).unwrap();
            }
        }
        let bursts = 10;
        mixed::run(
            Round {
                seed,
                bursts,
                fills,
            },
            &ports,
        )
        .unwrap();
    }
    assert!(cluster.total("evicted_items_total").unwrap() > 0.0);
    assert!(cluster.total("dist_write_inquiries_total").unwrap() > 0.0);
}

#[test]
#[ignore = "slow"]
fn mixed_writes_get_no_error_under_hash_placement() {
    mixes_get_no_error("hash", 0..6);
}

#[test]
#[ignore = "slow"]
fn mixed_writes_get_no_error_under_slot_placement() {
    mixes_get_no_error("slots", 6..12);
}

/// Has all clients of the first node send their pipeline at once. Returns the replies.
fn burst(
    cluster: &Cluster,
    clients: usize,
    pipeline: impl Fn(usize) -> Vec<Vec<u8>> + Sync,
) -> Vec<Value> {
    let start = Barrier::new(clients);
    let replies = in_parallel(0..clients, |client| {
        let (connection, requests) = (connect(cluster, 0), pipeline(client));
        start.wait();
        connection?.ask_all(&requests)
    });
    replies.unwrap().concat()
}

fn errors(replies: &[Value]) -> Vec<&Value> {
    let parts = replies
        .iter()
        .flat_map(|it| it.elements().iter().chain([it]));
    Vec::from_iter(parts.filter(|it| matches!(it, Value::Error(_))))
}

#[test]
#[ignore = "slow"]
fn bursts_of_large_writes_wait_for_the_owners() {
    let cluster = start(5, &[("CORES", "1")]);
    let value = "v".repeat(MIB);
    let replies = burst(&cluster, 80, |client| {
        let key = format!("key{client}");
        match client % 4 {
            0 => vec![request(["SET", &key, "1"]), request(["INCR", &key])],
            1 => vec![request(["SET", &key, &value, "NX"])],
            _ => vec![
                request(["SET", &key, &value]),
                request(["EXPIRE", &key, "60"]),
            ],
        }
    });
    assert_eq!(errors(&replies), [&Value::Null; 0]);
}

#[test]
#[ignore = "slow"]
fn large_requests_wait_for_memory() {
    let cluster = start(1, &[("BUFFER_LIMIT", "32MiB")]);
    let set = request(["SET", "key", &"v".repeat(2 * MIB)]);
    let (first, rest) = set.split_at(MIB / 2);
    let halfway = Barrier::new(60);
    let replies = in_parallel(0..60, |_| {
        let mut connection = connect(&cluster, 0).unwrap();
        let sent = connection.stream.write_all(first);
        halfway.wait();
        sent.and_then(|()| connection.stream.write_all(rest))?;
        connection.reply()
    });
    assert_eq!(errors(&replies.unwrap()), [&Value::Null; 0]);
}

#[test]
#[ignore = "slow"]
fn requests_of_many_parts_wait_for_memory() {
    let cluster = start(1, &[("BUFFER_LIMIT", "32MiB")]);
    let value = "v".repeat(20_000);
    let pairs = Vec::from_iter((0..100).map(|key| [key.to_string(), value.clone()]));
    let words = pairs.iter().flatten().map(String::as_str);
    let sets = pairs
        .iter()
        .map(|[key, value]| request(["SET", key, value]));
    let mset = vec![request(["MSET"].into_iter().chain(words))];
    let transaction = [
        vec![request(["MULTI"])],
        sets.collect(),
        vec![request(["EXEC"])],
    ]
    .concat();
    for pipeline in [mset, transaction] {
        let replies = burst(&cluster, 60, |_| pipeline.clone());
        assert_eq!(errors(&replies), [&Value::Null; 0]);
    }
}

#[test]
#[ignore = "slow"]
fn large_replies_wait_for_memory() {
    let cluster = start(5, &[("BUFFER_LIMIT", "32MiB")]);
    let (mut writer, value) = (connect(&cluster, 0).unwrap(), "v".repeat(MIB / 2));
    // The first node has some of them on each core, and lacks others.
    for key in 0..8 {
        let (hash, text) = (format!("hash{key}"), format!("text{key}"));
        writer
            .ask(&["HSET", &hash, "a", &value, "b", &value])
            .unwrap();
        writer.ask(&["SET", &text, &value]).unwrap();
    }
    let replies = burst(&cluster, 120, |client| {
        let (hash, text) = (format!("hash{}", client % 8), format!("text{}", client % 8));
        match client % 3 {
            0 => vec![request(["MGET", &text, &text])],
            _ => vec![request(["HVALS", &hash]); 3],
        }
    });
    assert_eq!(errors(&replies), [&Value::Null; 0]);
    let whole = Value::Array(vec![Value::Text(value); 2]);
    assert!(replies.iter().all(|reply| *reply == whole));
}

/// The requests of a client that count its key `{client}n` up, and return the large value of `{client}v`.
fn counting_with_large_reply(client: usize) -> Vec<Vec<u8>> {
    let (count, value) = (&format!("{{{client}}}n"), &format!("{{{client}}}v"));
    let on_one = "redis.call('incr', KEYS[1]) return ('v'):rep(ARGV[1])";
    let on_two = "redis.call('incr', KEYS[1]) return redis.call('get', KEYS[2])";
    let size = &MIB.to_string();
    let (incr, getex) = (&["INCR", count][..], &["GETEX", value, "EX", "900"][..]);
    let requests: &[&[&str]] = match client % 6 {
        0 => &[&["EVAL", on_one, "1", count, size]],
        1 => &[&["EVAL", on_two, "2", count, value]],
        2 => &[&["EVAL", "return ('v'):rep(ARGV[1])", "0", size], incr],
        3 => &[&["MULTI"], incr, getex, &["EXEC"]],
        4 => &[&["WATCH", value], &["MULTI"], getex, &["EXEC"], incr],
        _ => &[getex, incr],
    };
    requests.iter().map(|words| request(*words)).collect()
}

#[test]
#[ignore = "slow"]
fn large_replies_of_writes_wait_for_memory_and_change_once() {
    const CLIENTS: usize = 48;
    let settings = [
        ("BUFFER_LIMIT", "16MiB"),
        ("PLACEMENT", "slots"),
        ("SCRIPT_CPU_LIMIT", "1s"),
    ];
    let value = "v".repeat(MIB);
    let whole = Value::Text(value.clone());
    for nodes in [1, 4] {
        let cluster = start(nodes, &settings);
        let mut other = connect(&cluster, 0).unwrap();
        for client in 0..CLIENTS {
            (other.ask(&["SET", &format!("{{{client}}}v"), &value])).unwrap();
        }
        let replies = burst(&cluster, CLIENTS, |client| {
            vec![counting_with_large_reply(client); 2].concat()
        });
        assert_eq!(errors(&replies), [&Value::Null; 0]);
        let is_whole = |reply: &&Value| **reply == whole || reply.elements().contains(&whole);
        assert_eq!(replies.iter().filter(is_whole).count(), 2 * CLIENTS);
        for client in 0..CLIENTS {
            let count = other.ask(&["INCR", &format!("{{{client}}}n")]).unwrap();
            assert_eq!(count.number(), Some(3), "client {client}");
        }
    }
}
