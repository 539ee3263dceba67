//! A Redis client that shows each reply as one line.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use crate::support::cluster::Cluster;
use crate::support::node::{GUARD, Node};

pub const LISTENS: (&str, &str) = ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0");

/// Three nodes that listen for Redis clients.
pub fn cluster() -> Cluster {
    Cluster::start(3, &[LISTENS])
}

/// Encodes a request as clients do.
pub fn request(args: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let args: Vec<String> = args.into_iter().map(|text| bulk(text.as_ref())).collect();
    format!("*{}\r\n{}", args.len(), args.concat()).into_bytes()
}

pub struct Client<S = TcpStream>(pub BufReader<S>);

impl Client {
    pub fn of(node: &Node) -> Self {
        Self::at(node.serving["redis"].as_str().unwrap())
    }

    pub fn at(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(GUARD)).unwrap();
        stream.set_write_timeout(Some(GUARD)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self::over(stream)
    }
}

impl<S: Read + Write> Client<S> {
    pub fn over(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// Sends a request as people type it, and reads its reply.
    pub fn ask(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n"));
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
        let mut line = String::new();
        if self.0.read_line(&mut line).unwrap() == 0 {
            return None;
        }
        let line = line.trim_end();
        Some(match line.split_at(1) {
            ("$" | "*", "-1") => "nil".to_owned(),
            ("$", length) => {
                let mut bytes = vec![0; length.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bytes).unwrap();
                bytes.truncate(bytes.len() - 2);
                String::from_utf8(bytes).unwrap()
            }
            ("*", count) => self.items(count.parse().unwrap()),
            (">", count) => format!(">{}", self.items(count.parse().unwrap())),
            ("%", count) => self.items(2 * count.parse::<usize>().unwrap()),
            ("_", _) => "nil".to_owned(),
            ("-", _) => line.to_owned(),
            (_, rest) => rest.to_owned(),
        })
    }

    fn items(&mut self, count: usize) -> String {
        let items: Vec<String> = (0..count).map(|_| self.reply()).collect();
        format!("[{}]", items.join(" "))
    }
}
