//! A Redis client that shows each reply as one line.

use std::io::{Read, Write};
use std::net::TcpStream;

use hypercache_perf::resp;
pub use hypercache_perf::resp::request;

use crate::support::cluster::Cluster;
use crate::support::node::{self, Node};

pub const PER_KEY: (&str, &str) = ("HYPERCACHE_MULTI", "per-key");
pub const LISTENS: (&str, &str) = ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0");

/// Three nodes that listen for Redis clients.
pub fn cluster() -> Cluster {
    Cluster::start(3, &[LISTENS])
}

pub struct Client<S = TcpStream>(pub node::Client<S>);

impl Client {
    pub fn of(node: &Node) -> Self {
        Self::at(node.address("redis"))
    }

    pub fn at(address: &str) -> Self {
        Self(node::Client::connect(address))
    }
}

impl<S: Read + Write> Client<S> {
    pub fn over(stream: S) -> Self {
        Self(node::Client::over(stream))
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.send(bytes);
    }

    /// Sends a request as people type it, and reads its reply.
    pub fn ask(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n"));
        self.reply()
    }

    /// Sends a request of any size, and reads its reply.
    pub fn ask_words(&mut self, words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
        self.send(request(words));
        self.reply()
    }

    /// Sends MULTI and the requests, and reads their replies.
    pub fn queue(&mut self, lines: &[impl AsRef<str>]) {
        let lines: Vec<&str> = lines.iter().map(AsRef::as_ref).collect();
        self.send(format!("MULTI\r\n{}\r\n", lines.join("\r\n")));
        assert_eq!(self.reply(), "OK");
        for line in lines {
            assert_eq!(self.reply(), "QUEUED", "{line}");
        }
    }

    /// Runs a transaction, and returns the reply to its EXEC.
    pub fn transaction(&mut self, lines: &[impl AsRef<str>]) -> String {
        self.queue(lines);
        self.ask("EXEC")
    }

    pub fn reply(&mut self) -> String {
        self.try_reply().expect("the connection is open")
    }

    /// The next reply: errors begin with `-`, pushes with `>`, and arrays are in brackets. `None` if the node has
    /// closed the connection.
    pub fn try_reply(&mut self) -> Option<String> {
        let reply = self.0.read(resp::parse).unwrap();
        reply.map(|reply| reply.to_string())
    }
}
