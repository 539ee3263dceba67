//! Real nodes that all change one key pass the turn on in tours.

use std::path::Path;

use hypercache_perf::connection::Connection;
use hypercache_perf::in_parallel;
use hypercache_perf::resp::request;
use hypercache_perf::servers::{Cluster, EVERY_CPU};

use crate::support::node::{CONTAINER_DRIVER, GUARD};

const NODES: usize = 4;
const CLIENTS: usize = 2 * NODES;
const REQUESTS: usize = 200;
const PAIR: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

fn start() -> Cluster {
    let settings = [
        ("PIN_CORES", "false"),
        ("CORES", "2"),
        ("IO_DRIVER", CONTAINER_DRIVER),
        ("PLACEMENT", "slots"),
    ];
    let mut cluster = Cluster::new(NODES, EVERY_CPU, &settings).unwrap();
    cluster.all_protocols = true;
    let node = Path::new(env!("CARGO_BIN_EXE_hypercache"));
    cluster.launch_all(node).unwrap()
}

/// Has clients of all nodes repeat a request that counts. Returns how many turns of tours that has taken.
fn count_once(cluster: &Cluster, words: &[&str]) -> f64 {
    let turns = || cluster.total("dist_tours_turns_total").unwrap();
    let before = turns();
    let numbers = in_parallel(0..CLIENTS, |client| {
        let mut connection = Connection::connect(&cluster.addresses[client % NODES].redis, GUARD)?;
        let replies = (0..REQUESTS).map(|_| Ok(connection.ask_all(&[request(words)])?[0].number()));
        replies.collect::<std::io::Result<Vec<_>>>()
    });
    let mut numbers = numbers.unwrap().concat();
    numbers.sort_unstable();
    let expected = (1..=(CLIENTS * REQUESTS) as i64).map(Some);
    assert!(numbers.into_iter().eq(expected), "{words:?}");
    turns() - before
}

#[test]
fn tours_count_each_change_once() {
    let cluster = start();
    let script = ["EVAL", PAIR, "2", "{tag}a", "{tag}b"];
    for words in [&["INCR", "counter"][..], &script] {
        assert!(count_once(&cluster, words) > 0.0, "{words:?}");
    }
}
