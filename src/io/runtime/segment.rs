//! The parts of a vectored write: owned bytes, or a share of a reference-counted body.

use std::ops::Range;
use std::sync::Arc;

/// One part of a vectored write. A large body is shared until the write is done, and never copied.
#[derive(Clone, Debug)]
pub enum Segment {
    Owned(Vec<u8>),
    Shared(Arc<[u8]>),
    Slice(Arc<Vec<u8>>, Range<usize>),
}

impl AsRef<[u8]> for Segment {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(bytes) => bytes,
            Self::Slice(bytes, range) => &bytes[range.clone()],
        }
    }
}

impl From<Vec<u8>> for Segment {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Owned(bytes)
    }
}

impl From<Arc<[u8]>> for Segment {
    fn from(bytes: Arc<[u8]>) -> Self {
        Self::Shared(bytes)
    }
}

/// Where to go on in a list of segments that was partly sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    segment: usize,
    offset: usize,
}

impl Cursor {
    /// Skips `sent` bytes, and empty segments after them.
    pub fn advance(&mut self, parts: &[impl AsRef<[u8]>], sent: usize) {
        self.offset += sent;
        while let Some(part) = parts.get(self.segment) {
            let len = part.as_ref().len();
            if self.offset < len {
                return;
            }
            self.offset -= len;
            self.segment += 1;
        }
    }

    /// The next `bytes` to send, without empty segments.
    pub fn peek(self, parts: &[impl AsRef<[u8]>], bytes: usize) -> impl Iterator<Item = &[u8]> {
        parts[self.segment.min(parts.len())..]
            .iter()
            .enumerate()
            .map(move |(i, part)| &part.as_ref()[if i == 0 { self.offset } else { 0 }..])
            .filter(|part| !part.is_empty())
            .scan(bytes, |left, part| {
                let taken = part.len().min(*left);
                *left -= taken;
                (taken > 0).then(|| &part[..taken])
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_visits_every_byte_whatever_the_steps() {
        let parts = [
            Segment::from(vec![]),
            Segment::from(vec![0, 1, 2]),
            Segment::from(vec![]),
            Segment::from(Arc::from([3u8, 4])),
            Segment::from(vec![]),
        ];
        for step in 1..=5 {
            let mut cursor = Cursor::default();
            let mut seen = Vec::new();
            while seen.len() < 5 {
                let next: Vec<u8> = cursor.peek(&parts, step).flatten().copied().collect();
                assert_eq!(next.len(), step.min(5 - seen.len()));
                seen.extend_from_slice(&next);
                cursor.advance(&parts, next.len());
            }
            assert_eq!(seen, [0, 1, 2, 3, 4], "in steps of {step}");
        }
    }
}
