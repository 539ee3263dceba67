//! The commands that read hashes, lists, sets and sorted sets, and the records of their replies. One
//! command reads each, so the copy is a state that the key really had.

use redis::{Cmd, Value};

use crate::collections::{self, Editor, Entry, Kind, score};
use crate::keyspace::record::STRING;

pub fn count(key: &[u8], kind: Kind) -> Cmd {
    let mut count = redis::cmd(match kind {
        Kind::Hash => "HLEN",
        Kind::List => "LLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
    });
    count.arg(key);
    count
}

pub fn read(key: &[u8], kind: Kind) -> Cmd {
    let (name, options): (_, &[&str]) = match kind {
        Kind::Hash => ("HGETALL", &[]),
        Kind::List => ("LRANGE", &["0", "-1"]),
        Kind::Set => ("SMEMBERS", &[]),
        Kind::SortedSet => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
    };
    let mut read = redis::cmd(name);
    read.arg(key).arg(options);
    read
}

/// Asks for the TTLs of the fields in a reply to HGETALL.
pub fn field_ttls(key: &[u8], reply: &Value) -> Cmd {
    let parts = reply.as_sequence().unwrap_or_default();
    let mut ttls = redis::cmd("HTTL");
    ttls.arg(key).arg("FIELDS").arg(parts.len() / 2);
    for name in parts.iter().step_by(2) {
        if let Value::BulkString(name) = name {
            ttls.arg(&name[..]);
        }
    }
    ttls
}

/// The kind and value of a record. `None` if the reply has no elements, or is malformed.
pub fn encode(kind: Kind, reply: &Value) -> Option<(u8, Vec<u8>)> {
    let Value::Array(parts) = reply else {
        return None;
    };
    let parts = parts.iter().map(|part| match part {
        Value::BulkString(bytes) => Some(&bytes[..]),
        _ => None,
    });
    let parts: Vec<&[u8]> = parts.collect::<Option<_>>()?;
    let pairs = parts
        .as_chunks()
        .0
        .iter()
        .map(|&[name, value]| (name, value));
    let value = match kind {
        Kind::Hash => match Entry::of_fields(pairs.clone()) {
            Some(entry) => return Some((STRING, entry.value())),
            None => {
                let field = |(name, value)| (name, collections::Value::Bytes(value));
                Editor::build(kind, pairs.map(field))
            }
        },
        Kind::List | Kind::Set => {
            let elements = parts.iter().map(|&name| (name, collections::Value::None));
            Editor::build(kind, elements)
        }
        Kind::SortedSet => {
            let member =
                |(name, text)| Some((name, collections::Value::score(score::parse(text)?)));
            Editor::build(kind, pairs.map(member).collect::<Option<Vec<_>>>()?)
        }
    };
    Some((kind as u8, value?))
}
