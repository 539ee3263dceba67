//! The requests of a plain cache client in each of the three protocols, with the server's default consistency.

use std::io::{self, Write};

use crate::connection::{Connection, needed};
use crate::http;
use crate::resp::{self, Value};

/// A client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Redis,
    Memcached,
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

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Http, Self::Redis, Self::Memcached];

    /// Makes the same request for each key, many at a time.
    pub fn ask_for_all(
        self,
        connection: &mut Connection,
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
            connection.stream.write_all(&bytes)?;
            for _ in keys {
                replies.push(match self {
                    Self::Http => http_reply(connection, request)?,
                    Self::Redis => redis_reply(connection, request)?,
                    Self::Memcached => memcached_reply(connection, request)?,
                });
            }
        }
        Ok(replies)
    }

    fn encode(self, key: &str, request: Request<'_>) -> Vec<u8> {
        let http = |method, ttl: Option<u32>, headers, value: &str| {
            let query = ttl.map(|ttl| format!("?ttl={ttl}s")).unwrap_or_default();
            http::request(
                method,
                &format!("/v1/cache/{key}{query}"),
                headers,
                value.as_bytes(),
            )
        };
        let redis = |words: &[&str]| resp::request(words);
        let memcached = |verb: &str, ttl: u32, value: &str| {
            format!("{verb} {key} 0 {ttl} {}\r\n{value}\r\n", value.len()).into_bytes()
        };
        match (self, request) {
            (Self::Http, Request::Get) => http("GET", None, "", ""),
            (Self::Http, Request::Set(value, ttl)) => http("PUT", ttl, "", value),
            (Self::Http, Request::Add(value, ttl)) => {
                http("PUT", Some(ttl), "If-None-Match: *\r\n", value)
            }
            (Self::Http, Request::Delete) => http("DELETE", None, "", ""),
            (Self::Redis, Request::Get) => redis(&["GET", key]),
            (Self::Redis, Request::Set(value, None)) => redis(&["SET", key, value]),
            (Self::Redis, Request::Set(value, Some(ttl))) => {
                redis(&["SET", key, value, "EX", &ttl.to_string()])
            }
            (Self::Redis, Request::Add(value, ttl)) => {
                redis(&["SET", key, value, "NX", "EX", &ttl.to_string()])
            }
            (Self::Redis, Request::Delete) => redis(&["DEL", key]),
            (Self::Memcached, Request::Get) => format!("get {key}\r\n").into_bytes(),
            (Self::Memcached, Request::Set(value, ttl)) => {
                memcached("set", ttl.unwrap_or(0), value)
            }
            (Self::Memcached, Request::Add(value, ttl)) => memcached("add", ttl, value),
            (Self::Memcached, Request::Delete) => format!("delete {key}\r\n").into_bytes(),
        }
    }
}

fn http_reply(connection: &mut Connection, request: Request<'_>) -> io::Result<Reply> {
    let answer = connection.answer()?;
    Ok(match (answer.status, request) {
        (200, Request::Get) => Reply::Value(answer.text()),
        (200, _) => Reply::Done,
        (404 | 412, _) => Reply::No,
        (status, _) => Reply::Error(format!("{status} {}", answer.text())),
    })
}

fn redis_reply(connection: &mut Connection, request: Request<'_>) -> io::Result<Reply> {
    Ok(match (connection.reply()?, request) {
        (Value::Null, _) => Reply::No,
        (Value::Text(value), Request::Get) => Reply::Value(value),
        (Value::Text(_) | Value::Integer(_), _) => Reply::Done,
        (other, _) => Reply::Error(other.to_string()),
    })
}

fn memcached_reply(connection: &mut Connection, request: Request<'_>) -> io::Result<Reply> {
    let line = needed(connection.read_until("\r\n"))?;
    Ok(match (line.split(' ').next(), request) {
        (Some("VALUE"), _) => Reply::Value(needed(connection.read_until("\r\nEND\r\n"))?),
        (Some("STORED" | "DELETED"), _) | (Some("NOT_FOUND"), Request::Delete) => Reply::Done,
        (Some("END" | "NOT_STORED"), _) => Reply::No,
        _ => Reply::Error(line),
    })
}
