//! The operations that concern waypoints (`env::waypoints`).

use super::codec::put_body;
use crate::bytes::{Malformed, Reader};
use crate::commands::waypoints::{KeyWaypoint, Source};
use crate::hash::{KeyHash, PartitionId};

/// The hash of its key, its version, and how far its number is beyond those that are passed.
pub(super) const WAYPOINT_BYTES: usize = 20;

/// The open waypoints of one source on the keys of a frame or of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaypointsOp<'a> {
    pub source: Source,
    /// All up to this number are passed.
    pub passed: u64,
    pub records: &'a [u8],
}

/// Asks a source whether its waypoints up to a number are passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PassedOp {
    pub source: Source,
    /// Only those on this key count. [`PassedOp::ANY_KEY`] stands for all.
    pub hash: KeyHash,
    pub number: u64,
    /// Whether the key is to be written without waypoints for a while.
    pub makes_strict: bool,
}

fn source_bytes(source: Source) -> [u8; 10] {
    let mut bytes = [0; 10];
    bytes[..8].copy_from_slice(&source.process.to_le_bytes());
    bytes[8..].copy_from_slice(&(source.home.index() as u16).to_le_bytes());
    bytes
}

fn read_source(reader: &mut Reader<'_>) -> Result<Source, Malformed> {
    let (process, home) = (reader.u64()?, reader.partition()?);
    Ok(Source { process, home })
}

impl<'a> WaypointsOp<'a> {
    pub fn new(source: Source, passed: u64, records: &'a [u8]) -> Self {
        Self {
            source,
            passed,
            records,
        }
    }

    /// Appends the record of a waypoint whose number is above `passed`.
    #[inline]
    pub fn put(records: &mut Vec<u8>, waypoint: &KeyWaypoint, passed: u64) {
        let beyond = u32::try_from(waypoint.number - passed).unwrap_or(u32::MAX);
        let mut record = [0; WAYPOINT_BYTES];
        record[..8].copy_from_slice(&waypoint.hash.0.to_le_bytes());
        record[8..16].copy_from_slice(&waypoint.version.get().to_le_bytes());
        record[16..].copy_from_slice(&beyond.to_le_bytes());
        records.extend_from_slice(&record);
    }

    #[inline]
    pub fn iter(self) -> impl Iterator<Item = KeyWaypoint> + 'a {
        let records = self.records.as_chunks::<WAYPOINT_BYTES>().0.iter();
        records.filter_map(move |record| {
            let mut reader = Reader(record);
            Some(KeyWaypoint {
                hash: KeyHash(reader.u64().ok()?),
                source: self.source,
                version: reader.version().ok()?,
                number: self.passed.checked_add(reader.u32().ok()?.into())?,
            })
        })
    }

    pub(super) fn first_partition(&self) -> PartitionId {
        let first = self.records.first_chunk().copied().map(u64::from_le_bytes);
        first.map_or(PartitionId::FIRST, |it| KeyHash(it).partition())
    }

    pub(super) fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        let (source, passed) = (source_bytes(self.source), self.passed.to_le_bytes());
        put_body(out, &[&[kind], &source, &passed, self.records]);
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let op = Self::new(read_source(reader)?, reader.u64()?, reader.0);
        let is_whole = op.records.len().is_multiple_of(WAYPOINT_BYTES);
        is_whole.then_some(op).ok_or(Malformed)
    }
}

impl PassedOp {
    pub const ANY_KEY: KeyHash = KeyHash(0);

    pub(super) fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        let (hash, number) = (self.hash.0.to_le_bytes(), self.number.to_le_bytes());
        let (head, source) = ([kind, self.makes_strict.into()], source_bytes(self.source));
        put_body(out, &[&head, &source, &hash, &number]);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let op = Self {
            makes_strict: reader.flag()?,
            source: read_source(reader)?,
            hash: KeyHash(reader.u64()?),
            number: reader.u64()?,
        };
        reader.end().map(|()| op)
    }
}
