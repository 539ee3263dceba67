//! Requests as bytes, and the replies of all protocols as one type.

use std::fmt;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
pub use hypercache_perf::resp::Value as Reply;
use hypercache_perf::{http, resp};
use serde_json::Value as Json;

pub const BINARY_HEADER_BYTES: usize = 24;

/// These fields of a JSON reply differ from node to node.
const OF_THE_NODE: [&str; 10] = [
    "error",
    "partial_nodes",
    "node",
    "owners",
    "version",
    "origin",
    "expires_at",
    "last_updated",
    "next_cursor",
    "ttl_ms",
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Protocol {
    Redis,
    Memcached,
    Binary,
    Http,
    Management,
}

impl Protocol {
    pub fn port(self) -> u16 {
        match self {
            Self::Redis => 6379,
            Self::Memcached | Self::Binary => 11211,
            Self::Http => 8080,
            Self::Management => 8081,
        }
    }
}

/// How closely two servers must agree on a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    Exactly,
    /// It tells a time, and the servers got the request at different moments.
    ButForTime,
    /// It is random, or tells of the server. Both are errors, or neither.
    InSuccess,
}

/// One request, or the commands of one transaction.
#[derive(Clone)]
pub struct Request {
    pub protocol: Protocol,
    pub bytes: Vec<u8>,
    /// How many replies it gets. The last one counts.
    pub replies: usize,
    /// The rows of the tables that it uses, one for each request that a node counts.
    pub rows: Vec<String>,
    pub matches: Match,
}

impl Request {
    pub fn new(protocol: Protocol, row: &str, bytes: Vec<u8>) -> Self {
        Self {
            protocol,
            bytes,
            replies: 1,
            rows: vec![row.to_owned()],
            matches: Match::Exactly,
        }
    }

    pub fn redis(words: &[impl AsRef<str>]) -> Self {
        Self::new(Protocol::Redis, words[0].as_ref(), resp::request(words))
    }

    pub fn transaction(commands: impl IntoIterator<Item = Self>) -> Self {
        commands
            .into_iter()
            .fold(Self::redis(&["MULTI"]), Self::then)
            .then(Self::redis(&["EXEC"]))
    }

    pub fn memcached(text: &str) -> Self {
        let request = Self::new(
            Protocol::Memcached,
            text.split(' ').next().unwrap(),
            format!("{text}\r\n").into(),
        );
        Self {
            replies: (!text.contains(" noreply")).into(),
            ..request
        }
    }

    /// `route` is a method and a path, which may have `{key}`.
    pub fn http(route: &str, key: &str, query: &str, headers: &str, body: &str) -> Self {
        let (method, path) = route.split_once(' ').unwrap();
        let target = path.replace("{key}", &key.replace('{', "%7B").replace('}', "%7D")) + query;
        Self::new(
            Protocol::Http,
            route,
            http::request(method, &target, headers, body.as_bytes()),
        )
    }

    pub fn then(mut self, next: Self) -> Self {
        self.bytes.extend(next.bytes);
        self.rows.extend(next.rows);
        self.replies += next.replies;
        self.matching(next.matches)
    }

    /// The Redis commands that it consists of, so that the reply of each is kept.
    pub fn commands(&self) -> impl Iterator<Item = Self> {
        let mut rest = &self.bytes[..];
        self.rows.iter().map(move |row| {
            let (_, length) = resp::parse(rest).unwrap().unwrap();
            Self::new(
                Protocol::Redis,
                row,
                rest.split_off(..length).unwrap().into(),
            )
        })
    }

    pub fn matching(self, matches: Match) -> Self {
        Self {
            matches: matches.max(self.matches),
            ..self
        }
    }

    /// Its reply at the start of `bytes` and the length of that, once it is complete.
    pub fn parse_reply(&self, bytes: &[u8]) -> Option<(Reply, usize)> {
        (0..self.replies).try_fold((Reply::Null, 0), |(_, at), _| {
            let (reply, length) = match self.protocol {
                Protocol::Redis => resp::parse(&bytes[at..]).unwrap(),
                Protocol::Memcached => parse_memcached(&bytes[at..]),
                Protocol::Binary => parse_binary(&bytes[at..]),
                Protocol::Http | Protocol::Management => {
                    parse_http(&bytes[at..], self.bytes.starts_with(b"HEAD"))
                }
            }?;
            Some((reply, at + length))
        })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.bytes);
        let is_framing = |line: &str| {
            line.strip_prefix(['*', '$'])
                .is_some_and(|it| it.parse::<u32>().is_ok())
        };
        f.write_str(&abridged(
            &Vec::from_iter(text.lines().filter(|it| !is_framing(it))).join(" "),
        ))
    }
}

/// One line for a history, with the lengths of padding in place of it.
pub fn abridged(text: &str) -> String {
    let runs = text.as_bytes().chunk_by(u8::eq).map(|run| match run.len() {
        ..12 => run.escape_ascii().to_string().replace("\\'", "'"),
        length => format!("<{length}>"),
    });
    runs.take(360).collect()
}

pub fn sha1(script: &str) -> String {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, script.as_bytes());
    digest
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect()
}

pub fn has_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_)) || reply.elements().iter().any(has_error)
}

fn text(bytes: &[u8]) -> Reply {
    Reply::Text(String::from_utf8_lossy(bytes).into())
}

/// Its lines and values, without CAS values.
fn parse_memcached(bytes: &[u8]) -> Option<(Reply, usize)> {
    let (mut parts, mut at) = (Vec::new(), 0);
    loop {
        let line = String::from_utf8_lossy(
            &bytes[at..=at + bytes[at..].iter().position(|&it| it == b'\n')?],
        );
        let words = Vec::from_iter(line.split_whitespace().take(4));
        at += line.len();
        parts.push(Reply::Text(words.join(" ")));
        if let ["VALUE", _, _, length] | ["VA", length, ..] = words[..] {
            let value = bytes[at..].get(..length.parse::<usize>().unwrap() + 2)?;
            parts.push(text(&value[..value.len() - 2]));
            at += value.len();
        }
        match words[0] {
            "VALUE" | "STAT" => {}
            word if word.ends_with("ERROR") => {
                return Some((Reply::Error(line.trim_end().into()), at));
            }
            _ => return Some((Reply::Array(parts), at)),
        }
    }
}

fn parse_binary(bytes: &[u8]) -> Option<(Reply, usize)> {
    let (header, rest) = bytes.split_at_checked(BINARY_HEADER_BYTES)?;
    let body = rest.get(..u32::from_be_bytes(header.as_chunks().0[2]) as usize)?;
    Some((
        with_status(header[7].into(), 0x80, text(body)),
        header.len() + body.len(),
    ))
}

fn parse_http(bytes: &[u8], is_head: bool) -> Option<(Reply, usize)> {
    let (head, rest) = bytes.split_at(bytes.windows(4).position(|it| it == b"\r\n\r\n")? + 4);
    let head = str::from_utf8(head).unwrap();
    let length = http::header(head, "Content-Length")
        .filter(|_| !is_head)
        .map_or(0, |it| it.parse().unwrap());
    let body = match serde_json::from_slice(rest.get(..length)?) {
        Ok(json @ Json::Object(_)) => Reply::Text(without_node(json).to_string()),
        _ => text(&rest[..length]),
    };
    Some((
        with_status(head[9..12].parse().unwrap(), 500, body),
        head.len() + length,
    ))
}

fn with_status(status: i64, first_failure: i64, body: Reply) -> Reply {
    match status < first_failure {
        true => Reply::Array(vec![Reply::Integer(status), body]),
        false => Reply::Error(format!("{status} {body}")),
    }
}

fn without_node(json: Json) -> Json {
    match json {
        Json::Array(all) => all.into_iter().map(without_node).collect(),
        Json::Object(fields) => {
            let kept = fields
                .into_iter()
                .filter(|it| !OF_THE_NODE.contains(&&*it.0));
            kept.map(|(name, value)| (name, without_node(value)))
                .collect()
        }
        other => other,
    }
}
