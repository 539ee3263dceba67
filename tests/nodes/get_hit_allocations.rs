//! A GET hit allocates nothing, from the socket to the socket.
//!
//! A whole node runs in this process, under an allocator that counts the calls of its core.
//! This holds on the default runtime only: glommio's reactor allocates for every wait.

#![cfg(not(feature = "glommio"))]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test may fail")]

mod in_process;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use hypercache_perf::servers::claim_network;
use hypercache_test_support::allocations::Counting;

use crate::in_process::{HTTP, MEMCACHED, REDIS, connect, start_node};

/// Requests in one series: many times the period of anything that is sampled, such as hot keys.
const REQUESTS: usize = 256;

static CORE_CALLS: AtomicUsize = AtomicUsize::new(0);

fn count_if_on_core() {
    // The standard library's name of a thread would allocate.
    let mut name = [0_u8; 16];
    // SAFETY: the kernel writes at most 16 bytes.
    unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    if name.starts_with(b"core-") {
        CORE_CALLS.fetch_add(1, Ordering::SeqCst);
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting::with(count_if_on_core);

/// Sends a request, and reads until the reply ends with `end`.
fn exchange(stream: &mut TcpStream, request: &str, end: &str) {
    stream.write_all(request.as_bytes()).unwrap();
    let (mut reply, mut chunk) = (Vec::new(), [0; 1024]);
    while !reply.ends_with(end.as_bytes()) {
        let read = stream.read(&mut chunk).unwrap_or_default();
        assert!(read > 0, "{request}: {}", String::from_utf8_lossy(&reply));
        reply.extend(&chunk[..read]);
    }
}

/// The core's calls to the allocator during a series of one request.
fn calls_of_series(stream: &mut TcpStream, request: &str, end: &str) -> usize {
    let before = CORE_CALLS.load(Ordering::SeqCst);
    (0..REQUESTS).for_each(|_| exchange(stream, request, end));
    CORE_CALLS.load(Ordering::SeqCst) - before
}

#[test]
fn a_get_hit_allocates_nothing_in_any_protocol() {
    let (network, _claim) = claim_network().unwrap();
    let host = format!("{network}.1");
    start_node(&host, &[("CORES", "1"), ("MEMORY_LIMIT", "64MiB")]);
    let mut writer = connect(&host, MEMCACHED);
    let set = "set k 7 0 5\r\nvalue\r\n";
    exchange(&mut writer, set, "STORED\r\n");
    exchange(&mut writer, "set cas/1 0 0 4\r\nblob\r\n", "STORED\r\n");
    let typed = "PUT /v1/cache/page HTTP/1.1\r\nHost: x\r\nContent-Type: text/html\r\n\
                 Content-Length: 4\r\n\r\npage";
    exchange(&mut connect(&host, HTTP), typed, "}");
    let listing = "*2\r\n$4\r\nKEYS\r\n$1\r\nk\r\n";
    let counted = calls_of_series(&mut connect(&host, REDIS), listing, "$1\r\nk\r\n");
    assert!(counted >= REQUESTS, "the counter counts: {counted}");

    let traced = "GET /v1/cache/k HTTP/1.1\r\nHost: x\r\nUser-Agent: y\r\n\
                  traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00\r\n\r\n";
    let (get, value) = ("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$5\r\nvalue\r\n");
    let mget = "*4\r\n$4\r\nMGET\r\n$1\r\nk\r\n$1\r\nk\r\n$4\r\nnone\r\n";
    for (port, request, end) in [
        (HTTP, traced, "\r\n\r\nvalue"),
        (
            HTTP,
            "GET /v1/cache/page HTTP/1.1\r\nHost: x\r\n\r\n",
            "\r\n\r\npage",
        ),
        (
            HTTP,
            "GET /v1/cache/cas/1 HTTP/1.1\r\nHost: x\r\n\r\n",
            "\r\n\r\nblob",
        ),
        (REDIS, get, value),
        (REDIS, &get.repeat(3), &value.repeat(3)),
        (REDIS, mget, "value\r\n$-1\r\n"),
        (MEMCACHED, "get k\r\n", "value\r\nEND\r\n"),
        (MEMCACHED, "mg k v f t c k O123\r\n", "\r\nvalue\r\n"),
    ] {
        let mut stream = connect(&host, port);
        // The first series lets the connection's buffers grow.
        calls_of_series(&mut stream, request, end);
        assert_eq!(calls_of_series(&mut stream, request, end), 0, "{request}");
    }

    // The counter is shared, so this is no test of its own.
    let host = format!("{network}.2");
    let settings = [
        ("CORES", "2"),
        ("MEMORY_LIMIT", "64MiB"),
        ("HOT_COPIES", "0"),
    ];
    start_node(&host, &settings);
    let mut stream = connect(&host, REDIS);
    for key in 0..8 {
        exchange(
            &mut stream,
            &format!("HSET h{key} field value\r\n"),
            ":1\r\n",
        );
        let hget = format!("*3\r\n$4\r\nHGET\r\n$2\r\nh{key}\r\n$5\r\nfield\r\n");
        calls_of_series(&mut stream, &hget, value);
        // Timers may allocate meanwhile.
        let calls = calls_of_series(&mut stream, &hget, value);
        assert!(calls < REQUESTS / 4, "{calls} for a field of any core");
    }
}
