//! What a tracker asks a node, and what it answers.

use std::sync::Arc;

use super::names::{self, Names};
use crate::bytes::{Malformed, Reader};
use crate::cluster::Prefixes;
use crate::cluster::membership::ProcessId;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::ChangeLog;

/// A position in the log of each core of one process. The default is before any answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    process: ProcessId,
    positions: Vec<u64>,
    /// Set while clients follow prefixes: those, and the positions in the logs of names.
    names: Option<(Arc<Prefixes>, Vec<u64>)>,
}

/// In the flags of an answer.
const IS_WHOLE: u8 = 1;
const HAS_NAMES: u8 = 2;

impl Cursor {
    pub(super) fn has_begun(&self) -> bool {
        !self.positions.is_empty() && self.names.as_ref().is_none_or(|it| !it.1.is_empty())
    }

    /// Asks for the names under these prefixes from now on, or for none.
    pub(super) fn set_prefixes(&mut self, prefixes: Option<&Arc<Prefixes>>) {
        let positions = self.names.take().map(|it| it.1).unwrap_or_default();
        self.names = prefixes.map(|prefixes| (Arc::clone(prefixes), positions));
    }

    /// Moves past an answer.
    pub(super) fn advance(&mut self, changes: &Changes) {
        self.process = changes.cursor.process;
        self.positions.clone_from(&changes.cursor.positions);
        if let Some(((_, positions), names)) = self.names.as_mut().zip(changes.names.as_ref()) {
            positions.clone_from(&names.positions);
        }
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
        if let Some((prefixes, positions)) = &self.names {
            prefixes.write(&mut out);
            names::write_positions(positions, &mut out);
        }
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no cursor.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let mut cursor = Self::read(&mut reader)?;
        if !reader.0.is_empty() {
            let prefixes = Arc::new(Prefixes::read(&mut reader)?);
            cursor.names = Some((prefixes, names::read_positions(&mut reader)?));
        }
        reader.end().map(|()| cursor)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (cores, process) = (reader.u16()?, ProcessId(reader.u64()?));
        let positions = (0..cores).map(|_| reader.u64());
        let positions = positions.collect::<Result<_, _>>()?;
        Ok(Self {
            process,
            positions,
            names: None,
        })
    }
}

/// What a node has changed since a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// For the next poll, without its prefixes.
    cursor: Cursor,
    /// `None` if any key may have changed.
    pub(super) hashes: Option<Vec<KeyHash>>,
    /// If the cursor has prefixes.
    pub(super) names: Option<Names>,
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
        let names = cursor.names.as_ref().map(|(prefixes, positions)| {
            Names::since(if is_own { positions } else { &[] }, prefixes, logs)
        });
        Self {
            cursor: Cursor {
                process,
                positions,
                names: None,
            },
            names,
            hashes: (is_whole || planted(Mutation::IgnoreOverruns)).then_some(hashes),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.cursor.encode();
        out.push(
            IS_WHOLE * u8::from(self.hashes.is_some()) + HAS_NAMES * u8::from(self.names.is_some()),
        );
        self.names.iter().for_each(|names| names.write(&mut out));
        let hashes = self.hashes.iter().flatten();
        out.extend(hashes.flat_map(|hash| hash.0.to_le_bytes()));
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no answer to a poll.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let (cursor, flags) = (Cursor::read(&mut reader)?, reader.u8()?);
        let names = (flags & HAS_NAMES != 0).then(|| Names::read(&mut reader));
        let (hashes, rest) = reader.0.as_chunks();
        Reader(rest).end()?;
        let hashes = hashes.iter().map(|&it| KeyHash(u64::from_le_bytes(it)));
        let hashes = (flags & IS_WHOLE != 0).then(|| hashes.collect());
        Ok(Self {
            cursor,
            hashes,
            names: names.transpose()?,
        })
    }
}
