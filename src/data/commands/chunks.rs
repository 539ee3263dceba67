//! Copies of values that never move again, so that batches and responses pass them on by reference.
//!
//! A shard shares only large values. It copies the others, and one buffer for many of them would copy them again
//! whenever it grew, and once more for the response. Chunks have one size, which the allocator's caches hold.

use std::ops::Range;
use std::sync::Arc;

use crate::store::SHARED_VALUE_BYTES;

const CHUNK_BYTES: usize = 64 << 10;

/// At this length, a second copy costs as much as two more parts of a vectored write.
const VALUE_BYTES_MIN: usize = 1_000;

/// Batches and responses first fill so much of the buffer that they reuse.
const BUFFERED_BYTES: usize = 16 << 10;

/// A smaller read stays in those buffers. It then allocates nothing and needs no vectored write, which saves more than
/// a second copy costs.
const READ_BYTES_MIN: usize = 64 << 10;

/// A short value saves less, so its read has to be larger.
const SHORT_BYTES_MAX: usize = 2_000;
const SHORT_READ_BYTES_MIN: usize = 100 << 10;

pub type Chunk = Arc<Vec<u8>>;

/// Where a value is in some [`Chunks`].
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    chunk: u32,
    start: u32,
    end: u32,
}

#[derive(Debug, Default)]
pub struct Chunks {
    chunks: Vec<Chunk>,
    /// Which of those other chunks have made.
    borrowed: Vec<usize>,
    /// The chunk that takes the next copy, unless it is full or shared.
    open: Option<usize>,
    /// The size of the values, and the memory of the chunks that were made here.
    pub len: usize,
    pub held: usize,
}

impl Chunks {
    #[inline]
    pub fn may_have(value: &[u8]) -> bool {
        (VALUE_BYTES_MIN..SHARED_VALUE_BYTES).contains(&value.len())
    }

    /// Whether it is cheaper to refer to such a value than to copy it again, in a read of `read_bytes`.
    #[inline]
    pub fn pay(value: &[u8], read_bytes: usize) -> bool {
        match value.len() < SHORT_BYTES_MAX {
            true => read_bytes >= SHORT_READ_BYTES_MIN,
            false => read_bytes >= READ_BYTES_MIN,
        }
    }

    /// Whether a value belongs here, rather than behind the bytes of `buffer`. Its read is expected to have `read_bytes`.
    #[inline]
    pub fn suit(value: &[u8], buffer: &[u8], read_bytes: usize) -> bool {
        Self::may_have(value) && buffer.len() >= BUFFERED_BYTES && Self::pay(value, read_bytes)
    }

    /// The same for the value that one of a batch's `commands` has found. Longer values are mostly part of a larger read.
    #[inline]
    pub fn suit_batch(value: &[u8], buffer: &[u8], commands: usize) -> bool {
        let read_bytes = match value.len() < SHORT_BYTES_MAX {
            true => buffer.len().max(commands * value.len()),
            false => READ_BYTES_MIN,
        };
        Self::suit(value, buffer, read_bytes)
    }

    /// Copies a value that they [suit](Chunks::suit).
    pub fn copy(&mut self, value: &[u8]) -> Slice {
        loop {
            if let Some(open) = self.open
                && let Some(bytes) = Arc::get_mut(&mut self.chunks[open])
                && bytes.len() + value.len() <= bytes.capacity()
            {
                let (chunk, start) = (open as u32, bytes.len() as u32);
                bytes.extend_from_slice(value);
                self.len += value.len();
                return Slice {
                    chunk,
                    start,
                    end: bytes.len() as u32,
                };
            }
            self.held += CHUNK_BYTES;
            self.open = Some(self.chunks.len());
            self.chunks.push(Arc::new(Vec::with_capacity(CHUNK_BYTES)));
        }
    }

    /// Refers to a value of other chunks. That keeps its whole chunk.
    pub fn share(&mut self, (chunk, range): (&Chunk, Range<usize>)) -> Slice {
        let known = self.chunks.iter().rposition(|it| Arc::ptr_eq(it, chunk));
        let chunk = known.unwrap_or_else(|| {
            self.borrowed.push(self.chunks.len());
            self.chunks.push(Arc::clone(chunk));
            self.chunks.len() - 1
        }) as u32;
        self.len += range.len();
        Slice {
            chunk,
            start: range.start as u32,
            end: range.end as u32,
        }
    }

    /// The memory of the borrowed chunks that their makers have dropped, and so no longer count.
    #[inline]
    pub fn inherited(&self) -> usize {
        let borrowed = self.borrowed.iter().map(|&it| &self.chunks[it]);
        let inherited = borrowed.filter(|it| Arc::strong_count(it) == 1);
        inherited.map(|it| it.capacity()).sum()
    }

    pub fn get(&self, slice: Slice) -> (&Chunk, Range<usize>) {
        (
            &self.chunks[slice.chunk as usize],
            slice.start as usize..slice.end as usize,
        )
    }

    pub fn bytes(&self, slice: Slice) -> &[u8] {
        let (chunk, range) = self.get(slice);
        &chunk[range]
    }

    /// Frees the room for further copies.
    pub fn trim(&mut self) {
        if let Some(bytes) = self
            .open
            .and_then(|open| Arc::get_mut(&mut self.chunks[open]))
        {
            self.held -= bytes.capacity();
            bytes.shrink_to_fit();
            self.held += bytes.capacity();
        }
    }

    #[inline]
    pub fn clear(&mut self) {
        if !self.chunks.is_empty() {
            self.free();
        }
    }

    #[inline(never)]
    fn free(&mut self) {
        *self = Self::default();
    }
}
