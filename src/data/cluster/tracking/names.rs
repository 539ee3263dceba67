//! The part of a poll and of its answer that serves clients who follow prefixes.

use std::sync::Arc;

use crate::bytes::{Malformed, Reader, put_part};
use crate::cluster::Prefixes;
use crate::namespace::in_database;
use crate::store::ChangeLog;

/// The keys that a node has changed under some prefixes, in any Redis database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// In the log of each core, for the next poll.
    pub(super) positions: Vec<u64>,
    /// Stored keys, each after its length. `None` if any key may have changed.
    keys: Option<Vec<u8>>,
}

impl Names {
    /// Without a position for each log, any key may have changed.
    pub(super) fn since(positions: &[u64], prefixes: &Prefixes, logs: &[Arc<ChangeLog>]) -> Self {
        let mut positions = match positions.len() == logs.len() {
            true => positions.to_vec(),
            false => vec![u64::MAX; logs.len()],
        };
        let (mut keys, mut is_whole) = (Vec::new(), true);
        for (log, position) in logs.iter().zip(&mut positions) {
            is_whole &= log.names.read(position, |stored| {
                if in_database(stored).is_some_and(|(_, key)| prefixes.covers(key)) {
                    put_part(&mut keys, stored);
                }
            });
        }
        let keys = is_whole.then_some(keys);
        Self { positions, keys }
    }

    /// Each with its database. `None` if any key may have changed.
    pub fn keys(&self) -> Option<impl Iterator<Item = (u8, &[u8])>> {
        let mut reader = Reader(self.keys.as_deref()?);
        Some(std::iter::from_fn(move || reader.part().ok()).filter_map(in_database))
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        write_positions(&self.positions, out);
        out.push(self.keys.is_some().into());
        put_part(out, self.keys.as_deref().unwrap_or_default());
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (positions, is_whole, keys) = (read_positions(reader)?, reader.u8()?, reader.part()?);
        let keys = (is_whole != 0).then(|| keys.to_vec());
        Ok(Self { positions, keys })
    }
}

pub(super) fn write_positions(positions: &[u64], out: &mut Vec<u8>) {
    out.extend((positions.len() as u16).to_le_bytes());
    out.extend(positions.iter().flat_map(|it| it.to_le_bytes()));
}

pub(super) fn read_positions(reader: &mut Reader<'_>) -> Result<Vec<u64>, Malformed> {
    (0..reader.u16()?).map(|_| reader.u64()).collect()
}
