//! A plain cache client for each of the three protocols, with the server's default consistency.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::fail;
use crate::http;

/// A client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Redis,
    Memcached,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Http, Self::Redis, Self::Memcached];
}

/// One request about a key.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    Get,
    /// Stores a value, for so many seconds if not for ever.
    Set(&'a str, Option<u32>),
    /// Stores a value for so many seconds unless the key has one, as clients take a lock.
    Add(&'a str, u32),
    Delete,
}

/// What a request came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Value(String),
    /// A write was made.
    Done,
    /// A miss, or an `Add` of a key that has a value.
    No,
    /// An error reply. A write may have been made all the same.
    Error(String),
}

/// A connection to one node.
pub struct CacheClient {
    protocol: Protocol,
    stream: BufReader<TcpStream>,
}

impl CacheClient {
    pub fn connect(protocol: Protocol, address: &str, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        let stream = BufReader::new(stream);
        Ok(Self { protocol, stream })
    }

    pub fn ask(&mut self, key: &str, request: Request<'_>) -> io::Result<Reply> {
        Ok(self.ask_for_all(&[key], request)?.remove(0))
    }

    /// Makes the same request for each key, many at a time.
    pub fn ask_for_all(
        &mut self,
        keys: &[impl AsRef<str>],
        request: Request<'_>,
    ) -> io::Result<Vec<Reply>> {
        const PIPELINE: usize = 64;
        let mut replies = Vec::new();
        for keys in keys.chunks(PIPELINE) {
            let bytes = keys
                .iter()
                .flat_map(|key| self.encode(key.as_ref(), request));
            let bytes: Vec<u8> = bytes.collect();
            self.stream.get_mut().write_all(&bytes)?;
            for _ in keys {
                replies.push(match self.protocol {
                    Protocol::Http => self.http_reply(request)?,
                    Protocol::Redis => self.redis_reply()?,
                    Protocol::Memcached => self.memcached_reply(request)?,
                });
            }
        }
        Ok(replies)
    }

    fn encode(&self, key: &str, request: Request<'_>) -> Vec<u8> {
        let http = |method, ttl: Option<u32>, headers, value: &str| {
            let query = ttl.map(|ttl| format!("?ttl={ttl}s")).unwrap_or_default();
            http::request(
                method,
                &format!("/v1/cache/{key}{query}"),
                headers,
                value.as_bytes(),
            )
        };
        let redis = |words: &[&str]| {
            let bulks = words
                .iter()
                .map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", words.len(), bulks.collect::<String>()).into_bytes()
        };
        let memcached = |verb: &str, ttl: u32, value: &str| {
            format!("{verb} {key} 0 {ttl} {}\r\n{value}\r\n", value.len()).into_bytes()
        };
        match (self.protocol, request) {
            (Protocol::Http, Request::Get) => http("GET", None, "", ""),
            (Protocol::Http, Request::Set(value, ttl)) => http("PUT", ttl, "", value),
            (Protocol::Http, Request::Add(value, ttl)) => {
                http("PUT", Some(ttl), "If-None-Match: *\r\n", value)
            }
            (Protocol::Http, Request::Delete) => http("DELETE", None, "", ""),
            (Protocol::Redis, Request::Get) => redis(&["GET", key]),
            (Protocol::Redis, Request::Set(value, None)) => redis(&["SET", key, value]),
            (Protocol::Redis, Request::Set(value, Some(ttl))) => {
                redis(&["SET", key, value, "EX", &ttl.to_string()])
            }
            (Protocol::Redis, Request::Add(value, ttl)) => {
                redis(&["SET", key, value, "NX", "EX", &ttl.to_string()])
            }
            (Protocol::Redis, Request::Delete) => redis(&["DEL", key]),
            (Protocol::Memcached, Request::Get) => format!("get {key}\r\n").into_bytes(),
            (Protocol::Memcached, Request::Set(value, ttl)) => {
                memcached("set", ttl.unwrap_or(0), value)
            }
            (Protocol::Memcached, Request::Add(value, ttl)) => memcached("add", ttl, value),
            (Protocol::Memcached, Request::Delete) => format!("delete {key}\r\n").into_bytes(),
        }
    }

    fn http_reply(&mut self, request: Request<'_>) -> io::Result<Reply> {
        let status = self.line()?;
        let mut length = 0;
        loop {
            match self.line()?.split_once(": ") {
                Some(("Content-Length", value)) => length = number(value)?,
                Some(_) => {}
                None => break,
            }
        }
        let body = self.text(length)?;
        Ok(match (status.split(' ').nth(1), request) {
            (Some("200"), Request::Get) => Reply::Value(body),
            (Some("200"), _) => Reply::Done,
            (Some("404" | "412"), _) => Reply::No,
            _ => Reply::Error(format!("{status} {body}")),
        })
    }

    fn redis_reply(&mut self) -> io::Result<Reply> {
        let line = self.line()?;
        Ok(match line.split_at_checked(1) {
            Some(("$", "-1")) => Reply::No,
            Some(("$", length)) => Reply::Value(self.data_line(number(length)?)?),
            Some(("+" | ":", _)) => Reply::Done,
            _ => Reply::Error(line),
        })
    }

    fn memcached_reply(&mut self, request: Request<'_>) -> io::Result<Reply> {
        let line = self.line()?;
        Ok(
            match (line.split(' ').collect::<Vec<_>>().as_slice(), request) {
                (["VALUE", .., length], _) => {
                    let value = self.data_line(number(length)?)?;
                    self.line()?;
                    Reply::Value(value)
                }
                (["STORED" | "DELETED"], _) | (["NOT_FOUND"], Request::Delete) => Reply::Done,
                (["END" | "NOT_STORED"], _) => Reply::No,
                _ => Reply::Error(line),
            },
        )
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        match line.strip_suffix("\r\n") {
            Some(line) => Ok(line.to_owned()),
            None => fail("the connection was closed"),
        }
    }

    fn data_line(&mut self, length: usize) -> io::Result<String> {
        let value = self.text(length)?;
        self.line()?;
        Ok(value)
    }

    fn text(&mut self, length: usize) -> io::Result<String> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        String::from_utf8(bytes).map_err(io::Error::other)
    }
}

fn number(text: &str) -> io::Result<usize> {
    text.parse().map_err(io::Error::other)
}
