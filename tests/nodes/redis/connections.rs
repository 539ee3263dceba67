//! Slow links, long pipelines, idle connections and drains, as default clients meet them.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::client::{Client, LISTENS, request};
use crate::support::cluster::{Cluster, until};
use crate::support::node::{self, GUARD, MEMCACHED, Node};

/// A slow link moves this much in each [`PACE`]: 250 KB per second.
const PIECE: usize = 10_000;
const PACE: Duration = Duration::from_millis(40);
/// Well below the 4.8 s of a transfer, and far above any pause that a busy machine adds to it.
const TIMEOUT: &str = "2s";

#[test]
#[ignore = "slow"]
fn a_steady_upload_outlasts_the_read_timeout() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_READ_TIMEOUT", TIMEOUT)]);
    let value = "x".repeat(1_200_000);
    let (mut redis, mut http) = (Client::of(&node), node.connect());
    let set = request(["SET", "a", &value]);
    let put = node::request("PUT", "/v1/cache/b", "", value.as_bytes());
    let (mut set, mut put) = (set.chunks(PIECE), put.chunks(PIECE));
    while set.len() + put.len() > 0 {
        redis.send(set.next().unwrap_or_default());
        http.send(put.next().unwrap_or_default());
        thread::sleep(PACE);
    }
    assert_eq!(redis.reply(), "OK");
    assert_eq!(http.answer().status, 200);
}

#[test]
#[ignore = "slow"]
fn a_steady_download_outlasts_the_write_timeout() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", TIMEOUT)]);
    assert_eq!(
        node.connect()
            .put("/v1/cache/k", &vec![b'x'; 4_000_000])
            .status,
        200
    );
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(32 << 10).unwrap();
    let address: SocketAddr = node.address("redis").parse().unwrap();
    socket.connect(&address.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(GUARD)).unwrap();
    // More than the kernel buffers, so that the node's write lasts for all of the slow part.
    stream.write_all(b"MGET k k k\r\nQUIT\r\n").unwrap();
    for _ in 0..120 {
        stream.read_exact(&mut [0; PIECE]).unwrap();
        thread::sleep(PACE);
    }
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    assert!(rest.len() > 10_000_000 && rest.ends_with(b"x\r\n+OK\r\n"));
}

/// Writes 40 MB of SET and GET pairs before it reads: more than the kernel buffers both ways.
fn write_long_pipeline(client: &mut Client) -> String {
    let value = "x".repeat(100_000);
    let pair = [request(["SET", "k", &value]), request(["GET", "k"])].concat();
    client.send("INCR runs\r\n");
    (0..PAIRS).for_each(|_| client.send(&pair));
    value
}

const PAIRS: usize = 400;

#[test]
fn a_pipeline_that_is_written_before_any_reply_is_read_is_answered() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let value = write_long_pipeline(&mut client);
    assert_eq!(client.reply(), "1");
    for _ in 0..PAIRS {
        assert_eq!(client.reply(), "OK");
        assert!(client.reply() == value);
    }
    assert_eq!(client.ask("GET runs"), "1");
}

#[test]
fn a_memcached_pipeline_that_is_written_before_any_reply_is_read_is_answered() {
    let node = Node::start(&[MEMCACHED]);
    let mut client = node.connect_to("memcached");
    let value = "x".repeat(100_000);
    let requests = format!("set k 0 0 100000\r\n{value}\r\nget k\r\n").repeat(PAIRS) + "quit\r\n";
    client.send(requests);
    // Not `rest`: unoptimised, it can pause for longer than the write timeout while its buffer grows.
    let replies = std::io::read_to_string(&mut client.stream).unwrap();
    assert!(replies == format!("STORED\r\nVALUE k 0 100000\r\n{value}\r\nEND\r\n").repeat(PAIRS));
}

#[test]
fn a_pipeline_beyond_the_budget_ends_with_an_error_that_names_the_limit() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "16MiB")]);
    let mut client = Client::of(&node);
    write_long_pipeline(&mut client);
    let replies: Vec<String> = std::iter::from_fn(|| client.try_reply()).collect();
    let (last, before) = replies.split_last().unwrap();
    assert!(last.starts_with("-ERR the pipeline exceeds half of HYPERCACHE_BUFFER_LIMIT"));
    assert!(before.len() < 2 * PAIRS && !before.iter().any(|reply| reply.starts_with('-')));
    until("its memory is free", || node.metric("buffered_bytes") == 0);
}

#[test]
fn an_idle_timeout_that_is_set_closes_redis_connections() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_IDLE_TIMEOUT", "1s")]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("CONFIG GET timeout"), "[timeout 1]");
    assert_eq!(client.try_reply(), None);
}

#[test]
fn the_kernel_probes_an_idle_redis_connection() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("CONFIG GET timeout"), "[timeout 0]");
    let stream = &client.0.stream;
    let ports = [stream.peer_addr(), stream.local_addr()]
        .map(|end| format!(":{:04X}", end.unwrap().port()));
    until("the keepalive timer of the node's end runs", || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        sockets.lines().any(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            fields[1].ends_with(&ports[0])
                && fields[2].ends_with(&ports[1])
                && fields[5].starts_with("02:")
        })
    });
}

#[test]
#[ignore = "slow"]
fn by_default_only_clients_that_have_not_logged_in_are_closed_when_idle() {
    let open = Node::start(&[LISTENS, MEMCACHED]);
    let guarded = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_TOKEN", "a-token-for-this-test")]);
    let accepting = crate::optional_credentials::accepting();
    let (mut unused, mut accepted) = (Client::of(&open), Client::of(&accepting));
    let mut memcached = open.connect_to("memcached");
    let mut member = Client::of(&guarded);
    assert_eq!(member.ask("AUTH a-token-for-this-test"), "OK");

    // These two connect last, so the others would be closed before them.
    let (mut stranger, mut http) = (Client::of(&guarded), TcpStream::connect(&open.api).unwrap());
    assert_eq!(stranger.try_reply(), None);
    assert_eq!(http.read(&mut [0]).unwrap(), 0);

    assert_eq!(unused.ask("PING"), "PONG");
    assert_eq!(accepted.ask("PING"), "PONG");
    assert_eq!(member.ask("PING"), "PONG");
    memcached.send(b"mn\r\n");
    assert_eq!(memcached.line(), "MN");
}

fn drain(node: &Node) {
    node.connect_to("peer").post("/dist/drain", "").done();
}

const ONE_CORE: (&str, &str) = ("HYPERCACHE_CORES", "1");

/// Drains a node of one core, and waits until it has closed the connections that are merely idle.
fn drain_past_a_pause(node: &Node) {
    let mut idle = Client::of(node);
    assert_eq!(idle.ask("PING"), "PONG");
    drain(node);
    assert_eq!(idle.try_reply(), None);
}

#[test]
fn a_draining_node_applies_writes() {
    let cluster = Cluster::start(3, &[LISTENS, MEMCACHED]);
    let node = cluster.node(0);
    drain(node);

    let mut client = Client::of(node);
    for request in ["SELECT 1", "FLUSHDB", "SET a 1", "SET b 2 NX"] {
        assert_eq!(client.ask(request), "OK");
    }
    let mut memcached = node.connect_to("memcached");
    memcached.send(b"add c 0 0 1\r\n3\r\n");
    assert_eq!(memcached.line(), "STORED");
    assert_eq!(cluster.connect(0).put("/v1/cache/d", b"4").status, 200);

    let mut other = Client::of(cluster.node(1));
    let replies = ["INCR c", "INCR d", "SELECT 1", "INCR a", "INCR b"].map(|line| other.ask(line));
    assert_eq!(replies, ["4", "5", "OK", "2", "3"]);
}

#[test]
fn a_draining_node_closes_between_a_release_and_the_next_lock() {
    let mut node = Node::start(&[LISTENS, MEMCACHED]);
    let rounds = [
        ("redis", [("SET a 1 NX", "+OK"), ("DEL a", ":1")]),
        (
            "memcached",
            [("add b 0 0 1\r\n1", "STORED"), ("delete b", "DELETED")],
        ),
    ];
    let (tell, has_worked) = std::sync::mpsc::channel();
    let workers = rounds.map(|(listener, [lock, release])| {
        let (mut client, mut tell) = (node.connect_to(listener), Some(tell.clone()));
        let mut is_answered = move |(request, expected): (&str, &str)| {
            client.send(format!("{request}\r\n"));
            let reply = (*client).line().ok().flatten();
            reply.inspect(|reply| assert_eq!(reply, expected)).is_some()
        };
        thread::spawn(move || {
            while is_answered(lock) {
                assert!(is_answered(release), "{listener}: the lock stays held");
                tell.take().into_iter().for_each(|it| it.send(()).unwrap());
                // The pause that the node is to find.
                thread::sleep(std::time::Duration::from_millis(180));
            }
        })
    });
    drop(tell);
    assert_eq!(has_worked.iter().count(), 2);
    node.stop();
    workers.into_iter().for_each(|it| it.join().unwrap());
}

#[test]
#[ignore = "slow"]
fn a_draining_node_closes_a_busy_connection_and_runs_only_what_it_answers() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let mut last = client.ask("INCR n");
    drain(&node);
    let began = std::time::Instant::now();
    while let Ok(replies) = client.0.ask_all(&[request(["INCR", "n"])]) {
        last = replies[0].to_string();
        assert!(began.elapsed() < crate::support::GUARD);
    }
    assert_eq!(Client::of(&node).ask("GET n"), last);
}

/// Like Node.js, many clients drop their unread replies when a write fails.
#[test]
fn a_stopping_node_fails_no_write_of_a_client_that_has_yet_to_read() {
    for comes_late in [false, true] {
        let mut node = Node::start(&[LISTENS]);
        if comes_late {
            drain(&node);
        }
        let mut client = node::connect(node.address("redis"));
        client.write_all(b"INCR n\r\n").unwrap();
        client.peek(&mut [0]).unwrap();
        node.signal(libc::SIGTERM);
        let mut replies = String::new();
        client.read_to_string(&mut replies).unwrap();
        assert_eq!(replies, ":1\r\n");
        // A reset would answer the first of these, and fail the next.
        (0..20).for_each(|_| client.write_all(b"INCR n\r\n").unwrap());
        drop(client);
        assert!(node.wait().success());
    }
}

#[test]
fn a_stopping_node_fails_no_write_of_a_client_whose_replies_matter() {
    for (listener, first, next) in [
        ("memcached", "ms k 1 q\r\nv\r\nmn\r\n", "ma n\r\n"),
        ("memcached", "ms k 1 q\r\nv\r\nmn\r\n", "md k q\r\n"),
        ("memcached", "delete k noreply\r\nget k\r\n", "incr n 1\r\n"),
        ("memcached", "md k q\r\nmg k\r\n", "ma n\r\n"),
        ("redis", "SADD seen a\r\n", "SADD seen b\r\n"),
        ("redis", "HDEL jobs a\r\n", "HDEL jobs b\r\n"),
    ] {
        let mut node = Node::start(&[LISTENS, MEMCACHED, ONE_CORE]);
        let mut client = node::connect(node.address(listener));
        client.write_all(first.as_bytes()).unwrap();
        client.peek(&mut [0]).unwrap();
        node.signal(libc::SIGTERM);
        client.read_to_end(&mut Vec::new()).unwrap();
        let all_pass = (0..20).all(|_| client.write_all(next.as_bytes()).is_ok());
        assert!(all_pass, "{first:?}, then {next:?}");
        drop(client);
        assert!(node.wait().success());
    }
}

#[test]
fn a_stopping_node_fails_the_writes_of_a_client_that_declines_replies_again() {
    let mut node = Node::start(&[MEMCACHED, ONE_CORE]);
    let mut client = node::connect(node.address("memcached"));
    client.write_all(b"delete k noreply\r\nget k\r\n").unwrap();
    client.peek(&mut [0]).unwrap();
    node.signal(libc::SIGTERM);
    client.read_to_end(&mut Vec::new()).unwrap();
    // These are fewer bytes than a lingering node discards, and more than the sockets hold.
    let request = format!("set k 0 0 60000 noreply\r\n{}\r\n", "v".repeat(60_000));
    assert!((0..130).any(|_| client.write_all(request.as_bytes()).is_err()));
    assert!(node.wait().success());
}

#[test]
fn a_stopping_node_fails_the_writes_of_a_client_that_reads_no_replies() {
    let quiet_delete = [&[0x80, 0x14, 0, 1][..], &[0; 7], &[1], &[0; 12], b"k"].concat();
    for (listener, requests) in [
        ("memcached", &b"get k\r\ndelete k noreply\r\n"[..]),
        ("memcached", b"mg k\r\nmd k q\r\n"),
        ("memcached", b"delete k\r\n"),
        ("memcached", &quiet_delete),
        ("redis", b"SET a 1 EX 9\r\nDEL k\r\n"),
        ("redis", b"CLIENT REPLY OFF\r\nINCR n\r\nDEL k\r\n"),
    ] {
        let mut node = Node::start(&[LISTENS, MEMCACHED, ONE_CORE]);
        assert_eq!(Client::of(&node).ask("SET k v"), "OK");
        let mut client = node::connect(node.address(listener));
        client.write_all(requests).unwrap();
        until("the key is deleted", || {
            Client::of(&node).ask("GET k") == "nil"
        });
        node.signal(libc::SIGTERM);
        client.read_to_end(&mut Vec::new()).unwrap();
        let fails = (0..1000).any(|_| client.write_all(requests).is_err());
        assert!(fails, "{}", requests.escape_ascii());
        assert!(node.wait().success());
    }
}

#[test]
fn a_draining_node_closes_a_named_client_in_its_pause_too() {
    let node = Node::start(&[LISTENS, ONE_CORE]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("CLIENT SETINFO LIB-NAME redis-py"), "OK");
    drain(&node);
    assert_eq!(client.try_reply(), None);
}

#[test]
fn a_draining_node_waits_for_the_end_of_a_transaction() {
    let node = Node::start(&[LISTENS, ONE_CORE]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("WATCH k"), "OK");
    drain_past_a_pause(&node);
    let replies = ["GET k", "MULTI", "SET k v", "EXEC"].map(|line| client.ask(line));
    assert_eq!(replies, ["nil", "OK", "QUEUED", "[OK]"]);
    assert_eq!(client.try_reply(), None);
}

#[test]
fn a_client_that_connects_to_a_draining_node_is_served_beyond_its_handshake() {
    let node = Node::start(&[LISTENS]);
    drain(&node);
    let mut client = Client::of(&node);
    let replies = ["SELECT 1", "INCR n", "INCR n"].map(|line| client.ask(line));
    assert_eq!(replies, ["OK", "1", "2"]);
}

#[test]
fn a_draining_node_keeps_a_client_that_would_not_notice_a_close() {
    let node = Node::start(&[LISTENS, MEMCACHED, ONE_CORE]);
    let mut memcached = node.connect_to("memcached");
    memcached.send(b"delete a noreply\r\nmn\r\n");
    assert_eq!(memcached.line(), "MN");
    drain_past_a_pause(&node);
    for key in ["a", "b"] {
        memcached.send(format!("set {key} 0 0 1 noreply\r\n1\r\n"));
        until("it is stored", || {
            node.connect().get(&format!("/v1/cache/{key}")).status == 200
        });
    }
}

#[test]
#[ignore = "slow"]
fn clients_that_never_pause_do_not_hold_up_a_drain() {
    // The node's default: a drain waits for two of these.
    let mut cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_PEER_TIMEOUT", "1s")]);
    let mut node = cluster.take(0);
    drain(&node);
    let mut late = [(); 4].map(|()| Client::of(&node));
    late.iter_mut()
        .for_each(|client| assert_eq!(client.ask("PING"), "PONG"));
    let counters = late.into_iter().enumerate().map(|(key, mut client)| {
        thread::spawn(move || {
            let mut last = "0".to_owned();
            // An error or the end of the stream: the node has stopped.
            while let Ok(replies) = client.0.ask_all(&[request(["INCR", &format!("n{key}")])]) {
                last = replies[0].to_string();
            }
            last
        })
    });
    let counters: Vec<_> = counters.collect();
    node.stop();
    assert!(!node.has_logged("drain timed out"));
    let mut other = Client::of(cluster.node(2));
    for (key, counter) in counters.into_iter().enumerate() {
        assert_eq!(
            other.ask(&format!("INCRBY n{key} 0")),
            counter.join().unwrap()
        );
    }
}
