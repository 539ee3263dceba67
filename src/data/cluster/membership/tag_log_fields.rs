//! The fields of a [`Message`](super::Message) that carry the tag log, and their wire form.
//!
//! ```text
//! position  origin u64, first u64, next u64
//! batch     origin u64, sequence u64, version u64, expiry u64, soft u8, namespace (length u8, name),
//!           tags (6 bytes each, to the end of the field)
//! ```

use std::sync::Arc;

use super::{Malformed, ProcessId};
use crate::bytes::Reader;
use crate::clock::UnixMs;
use crate::namespace::Namespace;
use crate::store::{Mark, Tag};

/// Field tag: positions.
pub(super) const POSITIONS: u8 = 12;
/// Field tag: one batch.
pub(super) const BATCH: u8 = 13;

const POSITION_BYTES: usize = 3 * 8;
/// Up to the namespace's name.
const BATCH_HEAD_BYTES: usize = 4 * 8 + 2;

/// The most tags in a batch, which must fit one field of a message.
pub const BATCH_TAGS_MAX: usize = 4096;

/// Tags of one namespace that are invalidated together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tags {
    /// Their namespace.
    pub namespace: Namespace,
    /// Whether their items become stale, and are not deleted.
    pub is_soft: bool,
    /// At most [`BATCH_TAGS_MAX`].
    pub tags: Arc<[Tag]>,
}

impl Tags {
    /// The memory that a batch of these takes, with the allocator's overhead.
    pub fn bytes(&self) -> usize {
        size_of::<TagBatch>() + 32 + self.tags.len() * Tag::BYTES
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagBatch {
    /// The process that took the request.
    pub origin: ProcessId,
    /// Counts the origin's batches from 0.
    pub sequence: u64,
    /// The mark of each tag.
    pub mark: Mark,
    /// What is marked.
    pub tags: Tags,
}

/// Which of an origin's batches a node can supply: `first..next`. Earlier ones are retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Whose batches.
    pub origin: ProcessId,
    /// The oldest one.
    pub first: u64,
    /// The first one that the node lacks.
    pub next: u64,
}

pub(super) fn encode(positions: &[Position], batches: &[TagBatch], out: &mut Vec<u8>) {
    for some in positions.chunks(usize::from(u16::MAX) / POSITION_BYTES) {
        out.push(POSITIONS);
        out.extend(((some.len() * POSITION_BYTES) as u16).to_le_bytes());
        let numbers = some.iter().flat_map(|it| [it.origin.0, it.first, it.next]);
        out.extend(numbers.flat_map(u64::to_le_bytes));
    }
    for batch in batches {
        let TagBatch { mark, tags, .. } = batch;
        let name = tags.namespace.name().as_bytes();
        let length = BATCH_HEAD_BYTES + name.len() + tags.tags.len() * Tag::BYTES;
        out.push(BATCH);
        out.extend((length as u16).to_le_bytes());
        let numbers = [
            batch.origin.0,
            batch.sequence,
            mark.version.get(),
            mark.until.0,
        ];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        out.extend([u8::from(tags.is_soft), name.len() as u8]);
        out.extend(name);
        out.extend(tags.tags.iter().flat_map(|tag| tag.0));
    }
}

pub(super) fn decode_position(field: &mut Reader<'_>) -> Result<Position, Malformed> {
    Ok(Position {
        origin: ProcessId(field.u64()?),
        first: field.u64()?,
        next: field.u64()?,
    })
}

pub(super) fn decode_batch(mut field: Reader<'_>) -> Result<TagBatch, Malformed> {
    let (origin, sequence) = (ProcessId(field.u64()?), field.u64()?);
    let mark = Mark {
        version: field.version()?,
        until: UnixMs(field.u64()?),
    };
    let is_soft = field.flag()?;
    let length = usize::from(field.u8()?);
    let namespace = Namespace::parse(field.take(length)?).ok_or(Malformed)?;
    let (tags, []) = field.0.as_chunks() else {
        return Err(Malformed);
    };
    let tags = Tags {
        namespace,
        is_soft,
        tags: tags.iter().copied().map(Tag).collect(),
    };
    Ok(TagBatch {
        origin,
        sequence,
        mark,
        tags,
    })
}
