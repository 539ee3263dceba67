//! Reads hashes, lists, sets and sorted sets. One command reads each, so the copy is a state that
//! the key really had.

use redis::{Cmd, Value};

use super::{Node, found, unreadable};
use crate::cli::copy::feed::{BATCH_BYTES_MAX, Feed};
use crate::cli::copy::report::Reason;
use crate::cli::failure::Failure;
use crate::clients::collections::{self, Editor, Entry, Kind, score};
use crate::clients::keyspace::record::STRING;
use crate::namespace::Namespace;
use crate::runtime::wall_time;

/// Reading more at once would block the source for seconds.
const ELEMENTS_MAX: i64 = 1_000_000;

/// The size of an element if the source refuses MEMORY USAGE.
const ELEMENT_BYTES_GUESS: i64 = 256;

type Key<'k> = (&'k [u8], Kind);

/// The commands that count and read the elements of a key.
fn commands((key, kind): Key<'_>) -> (Cmd, Cmd) {
    let (count, read, options): (_, _, &[&str]) = match kind {
        Kind::Hash => ("HLEN", "HGETALL", &[]),
        Kind::List => ("LLEN", "LRANGE", &["0", "-1"]),
        Kind::Set => ("SCARD", "SMEMBERS", &[]),
        Kind::SortedSet => ("ZCARD", "ZRANGE", &["0", "-1", "WITHSCORES"]),
    };
    let (mut count, mut read) = (redis::cmd(count), redis::cmd(read));
    count.arg(key);
    read.arg(key).arg(options);
    (count, read)
}

impl Node {
    /// Reads the keys that are not strings.
    pub(super) fn read_others(
        &mut self,
        namespace: Namespace,
        keys: &[&Vec<u8>],
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let mut known = Vec::new();
        for (key, reply) in keys.iter().zip(self.for_each_key(&["TYPE"], keys)?) {
            let Value::SimpleString(name) = reply else {
                unreadable(&namespace, key, &reply, feed.report)?;
                continue;
            };
            match Kind::ALL.into_iter().find(|kind| kind.name() == name) {
                Some(kind) => known.push((&key[..], kind)),
                None if name == "none" => unreadable(&namespace, key, &Value::Nil, feed.report)?,
                None => feed.report.skip(&namespace, key, Reason::Type(name), "")?,
            }
        }
        self.read_by_size(namespace, &known, feed)
    }

    /// Asks for the sizes first, so that only a bounded amount of values is in memory at once.
    fn read_by_size(
        &mut self,
        namespace: Namespace,
        keys: &[Key<'_>],
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let mut pipeline = redis::pipe();
        for &key in keys {
            pipeline.add_command(commands(key).0);
            pipeline.cmd("MEMORY").arg("USAGE").arg(key.0);
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (&key, sizes) in keys.iter().zip(self.pipelined(&pipeline)?.chunks(2)) {
            match sizes {
                [Value::Int(count), _] if *count > ELEMENTS_MAX => {
                    let why = format!("it has {count} elements, more than {ELEMENTS_MAX}");
                    feed.report
                        .skip(&namespace, key.0, Reason::Unreadable, &why)?;
                }
                [Value::Int(count), usage] => {
                    batch.push(key);
                    bytes += match usage {
                        Value::Int(usage) => *usage,
                        _ => count * ELEMENT_BYTES_GUESS,
                    };
                }
                _ => unreadable(&namespace, key.0, &sizes[0], feed.report)?,
            }
            if bytes >= BATCH_BYTES_MAX as i64 {
                self.read_collections(namespace, &std::mem::take(&mut batch), feed)?;
                bytes = 0;
            }
        }
        self.read_collections(namespace, &batch, feed)
    }

    fn read_collections(
        &mut self,
        namespace: Namespace,
        keys: &[Key<'_>],
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let (mut pipeline, asked_at) = (redis::pipe(), wall_time());
        for &key in keys {
            pipeline.add_command(commands(key).1).cmd("PTTL").arg(key.0);
        }
        for (&(key, kind), replies) in keys.iter().zip(self.pipelined(&pipeline)?.chunks(2)) {
            match (encode(kind, &replies[0]), &replies[0]) {
                (Some(value), _) => found(namespace, key, value, &replies[1], asked_at, feed)?,
                (None, Value::Array(parts)) if parts.is_empty() => {
                    unreadable(&namespace, key, &Value::Nil, feed.report)?;
                }
                (None, reply) => unreadable(&namespace, key, reply, feed.report)?,
            }
        }
        Ok(())
    }
}

/// The kind and value of a record. `None` if the reply has no elements, or is malformed.
fn encode(kind: Kind, reply: &Value) -> Option<(u8, Vec<u8>)> {
    let Value::Array(parts) = reply else {
        return None;
    };
    let parts = parts.iter().map(|part| match part {
        Value::BulkString(bytes) => Some(&bytes[..]),
        _ => None,
    });
    let parts: Vec<&[u8]> = parts.collect::<Option<_>>()?;
    let pairs = parts.chunks_exact(2).map(|pair| (pair[0], pair[1]));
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
