//! What a tracker asks a node, and what it answers.

use std::sync::Arc;

use crate::bytes::{Malformed, Reader};
use crate::cluster::membership::ProcessId;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::ChangeLog;

/// A position in the log of each core of one process. The default is before any answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    process: ProcessId,
    positions: Vec<u64>,
}

impl Cursor {
    pub(super) fn has_begun(&self) -> bool {
        !self.positions.is_empty()
    }

    /// For a cursor in these logs: whether they have nothing new.
    pub fn is_at_end(&self, logs: &[Arc<ChangeLog>]) -> bool {
        let ends = logs.iter().map(|log| log.end());
        ends.eq(self.positions.iter().copied())
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = (self.positions.len() as u16).to_le_bytes().to_vec();
        let numbers = [&self.process.0].into_iter().chain(&self.positions);
        out.extend(numbers.flat_map(|number| number.to_le_bytes()));
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no cursor.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let cursor = Self::read(&mut reader)?;
        reader.end().map(|()| cursor)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (cores, process) = (reader.u16()?, ProcessId(reader.u64()?));
        let positions = (0..cores).map(|_| reader.u64());
        let positions = positions.collect::<Result<_, _>>()?;
        Ok(Self { process, positions })
    }
}

/// What a node has changed since a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// For the next poll.
    pub(super) cursor: Cursor,
    /// `None` if any key may have changed.
    pub(super) hashes: Option<Vec<KeyHash>>,
}

impl Changes {
    /// Reads the logs of `process`, one for each of its cores.
    pub fn since(cursor: &Cursor, process: ProcessId, logs: &[Arc<ChangeLog>]) -> Self {
        let is_own = (cursor.process == process || planted(Mutation::IgnoreRestarts))
            && cursor.positions.len() == logs.len();
        let mut positions = match is_own {
            true => cursor.positions.clone(),
            false => vec![u64::MAX; logs.len()],
        };
        let (mut hashes, mut is_whole) = (Vec::new(), true);
        for (log, position) in logs.iter().zip(&mut positions) {
            is_whole &= log.read(position, &mut hashes);
        }
        Self {
            cursor: Cursor { process, positions },
            hashes: (is_whole || planted(Mutation::IgnoreOverruns)).then_some(hashes),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.cursor.encode();
        out.push(u8::from(self.hashes.is_some()));
        let hashes = self.hashes.iter().flatten();
        out.extend(hashes.flat_map(|hash| hash.0.to_le_bytes()));
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no answer to a poll.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let (cursor, is_whole) = (Cursor::read(&mut reader)?, reader.u8()? != 0);
        let (hashes, rest) = reader.0.as_chunks();
        Reader(rest).end()?;
        let hashes = hashes.iter().map(|&it| KeyHash(u64::from_le_bytes(it)));
        let hashes = is_whole.then(|| hashes.collect());
        Ok(Self { cursor, hashes })
    }
}
