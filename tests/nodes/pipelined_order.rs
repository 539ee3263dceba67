//! Requests that a client sends together are answered as if each had waited for the one before. In a cluster a write waits for
//! other nodes, and what is read behind it must not overtake it.

use std::net::Shutdown;

use crate::redis::client::LISTENS;
use crate::support::cluster::{Cluster, short_timers};
use crate::support::node::{MEMCACHED, request};

/// Two nodes of one core, each of which has all keys and answers reads alone.
fn start() -> Cluster {
    start_with(&[("HYPERCACHE_READ_CONSISTENCY", "ONE")])
}

fn start_with(env: &[(&str, &str)]) -> Cluster {
    Cluster::start(2, &[&[LISTENS, MEMCACHED], env].concat())
}

/// Sends all at once, and returns the answers as one line.
fn ask(cluster: &Cluster, listener: &str, requests: &[u8]) -> String {
    let mut client = cluster.node(0).connect_to(listener);
    client.send(requests);
    client.stream.shutdown(Shutdown::Write).unwrap();
    String::from_utf8_lossy(&client.rest().unwrap()).replace("\r\n", " ")
}

#[test]
fn a_read_sees_the_write_that_was_sent_before_it_over_every_protocol() {
    let cluster = start();
    let redis = b"SET r 1\r\nGET r\r\nINCR r\r\nGET r\r\nSET r 7\r\nMGET r r\r\n\
                  MULTI\r\nSET r 8\r\nGET r\r\nINCR r\r\nGET r\r\nEXEC\r\n";
    assert_eq!(
        ask(&cluster, "redis", redis),
        "+OK $1 1 :2 $1 2 +OK *2 $1 7 $1 7 +OK +QUEUED +QUEUED +QUEUED +QUEUED *4 +OK $1 8 :9 $1 9 "
    );
    let memcached =
        b"set m 0 0 1\r\n1\r\nget m\r\nincr m 1\r\nget m\r\nadd n 0 0 1 noreply\r\nx\r\nget n\r\n";
    assert_eq!(
        ask(&cluster, "memcached", memcached),
        "STORED VALUE m 0 1 1 END 2 VALUE m 0 1 2 END VALUE n 0 1 x END "
    );
    let target = "/v1/cache/h";
    let http = [
        request("PUT", target, "", b"1"),
        request("GET", target, "", b""),
        request("POST", "/v1/cache/h/add", "", b""),
        request("GET", target, "", b""),
        request("DELETE", target, "If-Match: *\r\n", b""),
        request("GET", target, "", b""),
    ];
    let mut client = cluster.connect(0);
    client.send(http.concat());
    let answers: Vec<_> = (0..http.len()).map(|_| client.answer()).collect();
    assert_eq!(
        (answers[1].text(), answers[3].text()),
        ("1".into(), "2".into())
    );
    assert_eq!((answers[4].status, answers[5].status), (200, 404));
}

#[test]
fn a_quorum_read_does_not_see_the_write_that_was_sent_after_it() {
    let cluster = start_with(&[("HYPERCACHE_READ_CONSISTENCY", "QUORUM")]);
    assert_eq!(ask(&cluster, "redis", b"SET k 1\r\n"), "+OK ");
    assert_eq!(
        ask(
            &cluster,
            "redis",
            b"GET k\r\nSET k 2\r\nGET k\r\nINCR k\r\n"
        ),
        "$1 1 +OK $1 2 :3 "
    );
    assert_eq!(
        ask(&cluster, "memcached", b"get k\r\nset k 0 0 1\r\n4\r\n"),
        "VALUE k 0 1 3 END STORED "
    );
}

/// The owner puts off the reads that do not fit in one response.
#[test]
fn a_forwarded_read_does_not_see_the_write_that_was_sent_after_it() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let owners = cluster.owners("k");
    let outsider = (0..4).find(|node| !owners.contains(node)).unwrap();
    let mut client = cluster.connect(outsider);
    let (target, value) = ("/v1/cache/k", vec![b'x'; 1 << 20]);
    assert_eq!(client.put(target, &value).status, 200);
    let mut requests = request("GET", target, "", b"").repeat(12);
    requests.extend(request("PUT", target, "", b"later"));
    client.send(requests);
    for _ in 0..12 {
        assert_eq!(client.answer().body.len(), value.len());
    }
    assert_eq!(client.answer().status, 200);
}

#[test]
fn each_listener_has_its_own_consistency_level() {
    let mut cluster = start_with(&short_timers(&[
        ("HYPERCACHE_READ_CONSISTENCY", "ONE"),
        ("HYPERCACHE_REDIS_CONSISTENCY", "QUORUM"),
        ("HYPERCACHE_MEMCACHED_CONSISTENCY", "ONE"),
    ]));
    cluster.kill(1);
    assert_eq!(ask(&cluster, "memcached", b"ms k 1\r\nv\r\n"), "HD ");
    for read in ["GET k\r\n", "EXISTS k l\r\n"] {
        let reply = ask(&cluster, "redis", read.as_bytes());
        assert!(reply.starts_with("-NOREPLICAS"), "{reply}");
    }
    let mut http = cluster.connect(0);
    assert_eq!(http.get("/v1/cache/k").status, 200);
    assert_eq!(http.put("/v1/cache/k", b"w").status, 500);
}
