//! Questions about the subscriptions of all nodes, and their answers.

use std::collections::BTreeMap;

use crate::bytes::{Malformed, Reader};

/// What a client can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel,
    Pattern,
    ShardChannel,
}

impl Topic {
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// Which names a question is about. Each has at most
/// [`CHANNEL_BYTES_MAX`](super::CHANNEL_BYTES_MAX).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Those that match a Redis pattern.
    Matching(Vec<u8>),
    Named(Vec<Vec<u8>>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub topic: Topic,
    pub selection: Selection,
}

impl Question {
    pub fn encode(&self) -> Vec<u8> {
        let (kind, names) = match &self.selection {
            Selection::Matching(pattern) => (0, std::slice::from_ref(pattern)),
            Selection::Named(names) => (1, &names[..]),
        };
        let mut out = vec![self.topic as u8, kind];
        names.iter().for_each(|name| write_name(&mut out, name));
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no question.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let topic = *Topic::ALL.get(usize::from(reader.u8()?)).ok_or(Malformed)?;
        let (kind, mut names) = (reader.u8()?, Vec::new());
        while !reader.0.is_empty() {
            names.push(read_name(&mut reader)?.to_vec());
        }
        let selection = match (kind, names.len()) {
            (0, 1) => Selection::Matching(names.remove(0)),
            (1, _) => Selection::Named(names),
            _ => return Err(Malformed),
        };
        Ok(Self { topic, selection })
    }
}

/// The selected names that have subscribers, and how many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census(pub BTreeMap<Vec<u8>, u32>);

impl Census {
    /// Adds the answer of another core or node.
    pub fn add(&mut self, other: Self) {
        for (name, count) in other.0 {
            let total = self.0.entry(name).or_default();
            *total = total.saturating_add(count);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, count) in &self.0 {
            write_name(&mut out, name);
            out.extend_from_slice(&count.to_le_bytes());
        }
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no census.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (mut reader, mut counts) = (Reader(bytes), BTreeMap::new());
        while !reader.0.is_empty() {
            counts.insert(read_name(&mut reader)?.to_vec(), reader.u32()?);
        }
        Ok(Self(counts))
    }
}

fn write_name(out: &mut Vec<u8>, name: &[u8]) {
    out.extend_from_slice(&(name.len() as u16).to_le_bytes());
    out.extend_from_slice(name);
}

fn read_name<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let length = reader.u16()?;
    reader.take(length.into())
}
