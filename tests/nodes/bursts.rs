//! Transactions and chunked bodies, whose size is unknown at their start, wait for memory and hold up no
//! other requests. A batch that can never fit is told so.

use std::io::{self, Write};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use hypercache::clock::UnixMs;
use hypercache::keyspace::record::{self, Record};
use hypercache::namespace::Namespace;
use hypercache_perf::in_parallel;
use hypercache_perf::resp::{Value, request};
use serde_json::json;

use crate::support::node::{Client, GUARD, Node, StopOnDrop, key_on};
use crate::support::until;

const MIB: usize = 1 << 20;

/// The buffers of a full pod of 512Mi.
const LIMIT: usize = 60 * MIB;

const CHUNKED_PUT: &[u8] =
    b"PUT /v1/cache/upload HTTP/1.1\r\nHost: cache\r\nTransfer-Encoding: chunked\r\n\r\n";
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

fn start(buffer_limit: usize, more: &[(&str, &str)]) -> Node {
    let usual = [
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_BUFFER_LIMIT", &buffer_limit.to_string()),
    ];
    Node::start(&[&usual, more].concat())
}

fn node() -> Node {
    start(LIMIT, &[("HYPERCACHE_READ_TIMEOUT", "10m")])
}

/// Sends these bytes, and waits until the node has read them.
fn deliver(node: &Node, client: &mut Client, bytes: &[u8]) {
    let received = || node.metric("client_received_bytes_total") as usize;
    let before = received();
    client.send(bytes);
    until("the node has read it", || {
        received() >= before + bytes.len()
    });
}

/// Clients that stop within a request, and together hold just over half of the buffers.
fn crowd(node: &Node) -> Vec<Client> {
    let set = request(["SET", "crowd", &"v".repeat(MIB)]);
    let mut clients = Vec::new();
    while node.metric("buffer_taken_bytes") <= node.metric("buffer_limit_bytes") / 2 {
        let mut client = node.connect_to("redis");
        deliver(node, &mut client, &set[..set.len() - 1]);
        clients.push(client);
    }
    clients
}

/// `MULTI` and so many `SET`s of 2 KB.
fn open_transaction(sets: usize) -> Vec<u8> {
    let value = "v".repeat(2000);
    let sets = (0..sets).flat_map(|key| request(["SET", &key.to_string(), &value]));
    request(["MULTI"]).into_iter().chain(sets).collect()
}

/// Ends a transaction of so many `SET`s, of which no reply was read, and checks that all have run.
fn commit(client: &mut Client, sets: usize) -> io::Result<()> {
    client.stream.write_all(&request(["EXEC"]))?;
    for _ in 0..=sets {
        let reply = client.reply()?;
        assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
    }
    assert_eq!(client.reply()?.elements(), vec![ok(); sets]);
    Ok(())
}

fn ok() -> Value {
    Value::Text("OK".into())
}

fn chunk(bytes: usize) -> Vec<u8> {
    format!("{bytes:x}\r\n{}\r\n", "v".repeat(bytes)).into_bytes()
}

/// A chunked `PUT` of 1 MB without its last chunk.
fn open_upload() -> Vec<u8> {
    [CHUNKED_PUT, &chunk(16 << 10).repeat(61)].concat()
}

/// Sends `part` at the pace of a slow client until `stop`. Returns how often.
fn trickle(client: &mut Client, part: &[u8], stop: &AtomicBool) -> io::Result<usize> {
    let mut parts = 0;
    while !stop.load(Ordering::Relaxed) {
        client.stream.write_all(part)?;
        parts += 1;
        thread::sleep(Duration::from_millis(10));
    }
    Ok(parts)
}

/// Has a hundred clients of a listener do the same at once.
fn burst(node: &Node, listener: &str, work: impl Fn(&mut Client) -> io::Result<()> + Sync) {
    let clients = Vec::from_iter((0..100).map(|_| node.connect_to(listener)));
    let start = Barrier::new(clients.len());
    let outcomes = in_parallel(clients.into_iter(), |mut client| {
        start.wait();
        work(&mut client)
    });
    outcomes.unwrap();
}

fn burst_of_transactions(node: &Node) {
    let transaction = open_transaction(500);
    burst(node, "redis", |client| {
        client.stream.write_all(&transaction)?;
        commit(client, 500)
    });
}

fn burst_of_uploads(node: &Node) {
    let put = [&open_upload(), LAST_CHUNK].concat();
    burst(node, "api", |client| {
        client.stream.write_all(&put)?;
        let answer = client.answer();
        assert_eq!(answer.status, 200, "{}", answer.text());
        Ok(())
    });
}

/// How many turns requests have taken. Each core publishes that with its next tick, as it does its deletes.
fn turns_taken(node: &Node) -> u64 {
    let (mut client, removes) = (node.connect_to("redis"), node.metric("removes_total"));
    for core in 0..2 {
        let key = key_on(core, "tick");
        client.ask(&["SET", &key, "v"]).unwrap();
        client.ask(&["DEL", &key]).unwrap();
    }
    until("both cores have ticked", || {
        node.metric("removes_total") == removes + 2
    });
    node.metric("buffer_waits_total")
}

/// Writes and reads 200 KB, which is small enough to need no turn.
fn modest_requests(node: &Node) {
    let (mut client, value) = (node.connect_to("redis"), "v".repeat(200_000));
    let half = &value[..value.len() / 2];
    for key in ["a", "b", "c", "d"] {
        assert_eq!(client.ask(&["MSET", key, half, "e", half]).unwrap(), ok());
        assert_eq!(client.ask(&["SET", key, &value]).unwrap(), ok());
        assert!(client.ask_text(&["GET", key]).unwrap() == value);
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_of_transactions_waits_for_memory() {
    burst_of_transactions(&node());
}

#[test]
#[ignore = "slow"]
fn a_burst_of_transactions_waits_beside_slow_clients() {
    let node = node();
    let _crowd = crowd(&node);
    burst_of_transactions(&node);
}

#[test]
#[ignore = "slow"]
fn a_burst_of_batches_of_small_items_waits_for_memory() {
    let items = (0..4_000).map(|key| json!({"key": key.to_string(), "value": "v"}));
    let body = json!({"items": Vec::from_iter(items)}).to_string();
    burst(&start(24 * MIB, &[]), "api", |client| {
        let answer = client.post("/v1/cache/batch/put", &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn a_burst_of_msets_of_small_values_waits_for_memory() {
    burst(&start(24 * MIB, &[]), "redis", |client| {
        let port = client.stream.local_addr()?.port();
        let pairs = (0..2_000).flat_map(|key| [format!("{port}.{key}"), "v".into()]);
        let mset = request(["MSET".into()].into_iter().chain(pairs));
        client.stream.write_all(&mset)?;
        assert_eq!(client.reply()?, ok());
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn msets_that_end_together_wait_for_memory() {
    let node = start(24 * MIB, &[]);
    let mut clients = Vec::from_iter((0..60).map(|_| node.connect_to("redis")));
    for (number, client) in clients.iter_mut().enumerate() {
        let pairs = (0..2_000).flat_map(|key| [format!("{number}.{key}"), "v".into()]);
        let mset = request(["MSET".into()].into_iter().chain(pairs));
        deliver(&node, client, &mset[..mset.len() - 1]);
    }
    clients.iter_mut().for_each(|it| it.send(b"\n"));
    for client in &mut clients {
        assert_eq!(client.reply().unwrap(), ok());
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_of_chunked_bodies_waits_for_memory() {
    burst_of_uploads(&node());
}

#[test]
#[ignore = "slow"]
fn a_burst_of_chunked_bodies_waits_beside_slow_clients() {
    let node = node();
    let _crowd = crowd(&node);
    burst_of_uploads(&node);
}

#[test]
fn a_slow_chunked_body_holds_up_no_large_request() {
    let node = node();
    let _crowd = crowd(&node);
    let (mut slow, stop) = (node.connect(), AtomicBool::new(false));
    deliver(&node, &mut slow, &open_upload());
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| trickle(&mut slow, &chunk(1), &stop).unwrap());
        for core in 0..2 {
            let mut large = node.connect_to_core(core);
            large.stream.set_write_timeout(Some(GUARD)).unwrap();
            large.stream.set_read_timeout(Some(GUARD)).unwrap();
            assert_eq!(large.put("/v1/cache/k", &vec![b'v'; MIB]).status, 200);
        }
    });
    slow.send(LAST_CHUNK);
    assert_eq!(slow.answer().status, 200);
}

#[test]
#[ignore = "slow"]
fn a_slow_chunked_body_times_out_although_it_takes_turns() {
    let node = start(LIMIT, &[("HYPERCACHE_READ_TIMEOUT", "2s")]);
    // Between its commands, a transaction has only the idle timeout.
    let mut open = node.connect_to("redis");
    deliver(&node, &mut open, &open_transaction(16_000));
    let (mut slow, stop) = (node.connect(), AtomicBool::new(false));
    slow.send(open_upload());
    let mut writer = Client::over(slow.stream.try_clone().unwrap());
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| trickle(&mut writer, &chunk(1), &stop));
        assert_eq!(slow.answer().status, 408);
    });
    assert!(node.metric("buffer_waits_total") > 1, "it has paused");
}

#[test]
fn open_transactions_leave_room_for_modest_requests() {
    let node = node();
    let _crowd = crowd(&node);
    let mut open = Vec::new();
    // The last ones find the share of transactions used up, and take turns.
    for _ in 0..24 {
        let mut client = node.connect_to("redis");
        deliver(&node, &mut client, &open_transaction(50));
        open.push(client);
    }
    let turns = turns_taken(&node);
    assert!(turns > 0);
    modest_requests(&node);
    assert_eq!(turns_taken(&node), turns);
    for client in &mut open {
        commit(client, 50).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn modest_requests_pass_large_transactions_that_wait() {
    const CLIENTS: usize = 20;
    let node = node();
    let _crowd = crowd(&node);
    let (transaction, stop) = (open_transaction(500), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut client = node.connect_to("redis");
                client.send(&transaction);
                let more = trickle(&mut client, &request(["SET", "k", "v"]), &stop).unwrap();
                commit(&mut client, 500 + more).unwrap();
            });
        }
        until("the transactions wait", || {
            node.metric("buffer_waits_total") as usize >= CLIENTS
        });
        modest_requests(&node);
    });
}

/// Stores so many values of 2.5 KB, which are copied for a batch. Returns their keys.
fn store_small_values(node: &Node, count: usize) -> Vec<String> {
    let keys = Vec::from_iter((0..count).map(|key| format!("k{key}")));
    let (mut client, value) = (node.connect_to("redis"), "v".repeat(2500));
    for keys in keys.chunks(100) {
        let sets = Vec::from_iter(keys.iter().map(|key| request(["SET", key, &value])));
        assert_eq!(client.ask_all(&sets).unwrap(), vec![ok(); keys.len()]);
    }
    keys
}

#[test]
#[ignore = "slow"]
fn a_batch_that_can_never_fit_gets_413() {
    let node = start(24 * MIB, &[]);
    let keys = store_small_values(&node, 9600);
    let statuses = [1200, 4800, 9600].map(|count| {
        let body = json!({ "keys": keys[..count] }).to_string();
        node.connect().post("/v1/cache/batch/get", &body).status
    });
    assert_eq!(statuses, [200, 413, 413]);
}

#[test]
fn an_export_that_can_never_fit_gets_413() {
    let node = start(
        8 * MIB,
        &[
            ("HYPERCACHE_VALUE_LIMIT", "1MiB"),
            ("HYPERCACHE_BODY_LIMIT", "1MiB"),
        ],
    );
    let keys = store_small_values(&node, 3000);
    let records = keys
        .iter()
        .map(|key| Record::of_key(Namespace::DEFAULT, key.as_bytes()));
    let records = Vec::from_iter(records);
    let statuses = [300, 3000].map(|count| {
        let body = record::encode_body(UnixMs(0), &records[..count]);
        node.connect()
            .request("POST", "/v1/export", "", &body)
            .status
    });
    assert_eq!(statuses, [200, 413]);
}

#[test]
fn a_batch_of_few_large_values_takes_no_memory_for_many_items() {
    // Room for the bodies, but not for as many items as a batch may have.
    let limits = [
        ("HYPERCACHE_VALUE_LIMIT", "1MiB"),
        ("HYPERCACHE_BODY_LIMIT", "1MiB"),
        ("HYPERCACHE_BATCH_LIMIT", "100000"),
    ];
    let (node, value) = (start(8 * MIB, &limits), "v".repeat(700_000));
    let batch = json!({"items": [{"key": "a", "value": value}]}).to_string();
    let record = Record {
        value: value.as_bytes().into(),
        ..Record::of_key(Namespace::DEFAULT, b"b")
    };
    let import = record::encode_body(UnixMs(0), [record]);
    let statuses = [
        ("/v1/cache/batch/put", batch.as_bytes()),
        ("/v1/import", &import),
    ]
    .map(|(path, body)| node.connect().request("POST", path, "", body).status);
    assert_eq!(statuses, [200; 2]);
}
