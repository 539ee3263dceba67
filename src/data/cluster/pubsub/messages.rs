//! Batches of published messages, and how many subscribers got each.

use crate::bytes::put_part;
use crate::bytes::{Malformed, Reader};

/// How a message finds its subscribers. The numbers are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    Plain = 0,
    /// Sharded channels are a separate set of names, which no pattern matches.
    Sharded = 1,
    /// A [`KeyEvent`](crate::cluster::key_events::KeyEvent), from which its channels follow.
    KeyEvent = 2,
}

/// A published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub kind: MessageKind,
    /// At most [`CHANNEL_BYTES_MAX`](super::CHANNEL_BYTES_MAX).
    pub channel: &'a [u8],
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let kind = match reader.u8()? {
            0 => MessageKind::Plain,
            1 => MessageKind::Sharded,
            2 => MessageKind::KeyEvent,
            _ => return Err(Malformed),
        };
        let (channel, payload) = (reader.u16()?, reader.u32()?);
        Ok(Self {
            kind,
            channel: reader.take(channel.into())?,
            payload: reader.take(payload as usize)?,
        })
    }
}

/// Messages in the order of publication, in their wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Messages {
    bytes: Vec<u8>,
    count: usize,
}

impl Messages {
    pub fn push(&mut self, message: Message<'_>) {
        let bytes = &mut self.bytes;
        bytes.push(message.kind as u8);
        bytes.extend_from_slice(&(message.channel.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&(message.payload.len() as u32).to_le_bytes());
        bytes.extend_from_slice(message.channel);
        bytes.extend_from_slice(message.payload);
        self.count += 1;
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The length of their wire format.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn iter(&self) -> impl Iterator<Item = Message<'_>> {
        let mut reader = Reader(&self.bytes);
        std::iter::from_fn(move || Message::read(&mut reader).ok())
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        put_part(out, &self.bytes);
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.part()?;
        let (mut rest, mut count) = (Reader(bytes), 0);
        while !rest.0.is_empty() {
            Message::read(&mut rest)?;
            count += 1;
        }
        let bytes = bytes.to_vec();
        Ok(Self { bytes, count })
    }
}

/// How many subscribers got each of some messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(pub Vec<u32>);

impl Counts {
    pub fn zeros(messages: usize) -> Self {
        Self(vec![0; messages])
    }

    /// Adds the counts of other subscribers for the same messages.
    pub fn add(&mut self, others: &[u32]) {
        for (count, other) in self.0.iter_mut().zip(others) {
            *count = count.saturating_add(*other);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|it| it.to_le_bytes()).collect()
    }

    /// # Errors
    ///
    /// If `bytes` end within a count.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (counts, rest) = bytes.as_chunks();
        Reader(rest).end()?;
        let counts = counts.iter().copied().map(u32::from_le_bytes);
        Ok(Self(counts.collect()))
    }
}
