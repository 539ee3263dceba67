//! Slow links, long pipelines, idle connections and drains, as default clients meet them.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::client::{Client, LISTENS, request};
use crate::support::node::{self, GUARD, Node};

/// A slow link moves this much in each [`PACE`]: 1 MB per second.
const PIECE: usize = 10_000;
const PACE: Duration = Duration::from_millis(10);

fn address(node: &Node, listener: &str) -> SocketAddr {
    node.serving[listener].as_str().unwrap().parse().unwrap()
}

#[test]
fn a_steady_upload_outlasts_the_read_timeout() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_READ_TIMEOUT", "500ms")]);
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
fn a_steady_download_outlasts_the_write_timeout() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", "500ms")]);
    assert_eq!(
        node.connect()
            .put("/v1/cache/k", &vec![b'x'; 4_000_000])
            .status,
        200
    );
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(32 << 10).unwrap();
    socket.connect(&address(&node, "redis").into()).unwrap();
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
