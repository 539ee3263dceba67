//! Values that readers share, and the memory of those that ended.
//!
//! They come from malloc, since a reader may hold one for longer than the shard. malloc keeps
//! what is freed between blocks in use, to hand it out again. That is well while values of
//! like sizes come and go; when small items take the place of large values it is memory that
//! nobody uses.
//!
//! So [`Ended`] counts what malloc was given and was not asked for since. Beyond a small part
//! of the shard, a value that ends gives its pages back to the system first, the whole ones
//! within it: malloc writes only to the two ends of a free block, and a page that is used
//! again comes back filled with zeros.
//!
//! Which free block malloc takes for a new value is not known. A value as long as the one that ended
//! last fits the holes there are, so full and emptied ones are taken to serve it in proportion. A shard
//! whose large values have one length therefore pays nothing. Any other value is taken to need fresh
//! pages: it may fit no hole, and holes that were wrongly counted as used add up to half of a shard.

use std::sync::Arc;

use super::memory::{malloc_charge, shared_charge};

/// The shared values of a shard, by the numbers that their items store.
#[derive(Default)]
pub(super) struct SharedValues {
    values: Vec<Option<Arc<[u8]>>>,
    vacant: Vec<u32>,
    bytes: usize,
}

impl SharedValues {
    pub(super) fn insert(&mut self, value: Arc<[u8]>) -> u32 {
        let number = self.vacant.pop().unwrap_or_else(|| self.grow());
        self.bytes += shared_charge(value.len());
        self.values[number as usize] = Some(value);
        number
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Arc<[u8]>> {
        let value = self.values[number as usize].take()?;
        self.vacant.push(number);
        self.bytes -= shared_charge(value.len());
        Some(value)
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> &Arc<[u8]> {
        match &self.values[number as usize] {
            Some(value) => value,
            None => unreachable!("no such shared value"),
        }
    }

    /// What the values and their table take.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a number when none is vacant.
    fn grow(&mut self) -> u32 {
        self.bytes -= self.table_bytes();
        self.values.push(None);
        // Removing a value must never take memory.
        self.vacant.reserve(self.values.len());
        self.bytes += self.table_bytes();
        self.values.len() as u32 - 1
    }

    fn table_bytes(&self) -> usize {
        malloc_charge(self.values.capacity() * size_of::<Arc<[u8]>>())
            + malloc_charge(self.vacant.capacity() * size_of::<u32>())
    }
}

/// One part in this many of a shard may be memory of values that ended.
const KEPT_SHARE: usize = 64;
/// Two values count as equally long if they differ by one part in this many at most.
const ALIKE_SHARE: usize = 64;

/// The memory of values that ended.
pub(super) struct Ended {
    /// What malloc presumably has of it that is in memory.
    kept_bytes: usize,
    /// And what was given back to the system.
    emptied_bytes: usize,
    kept_bytes_max: usize,
    /// The length of the value that ended last.
    last_len: usize,
}

impl Ended {
    /// For a shard of so many bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            kept_bytes: 0,
            emptied_bytes: 0,
            kept_bytes_max: bytes_max / KEPT_SHARE,
            last_len: 0,
        }
    }

    /// A value came.
    #[inline]
    pub(super) fn made(&mut self, bytes: usize) {
        if bytes.abs_diff(self.last_len) > bytes / ALIKE_SHARE {
            self.emptied_bytes = self.emptied_bytes.saturating_sub(bytes);
            return;
        }
        let all = self.kept_bytes + self.emptied_bytes;
        let left = all.saturating_sub(bytes);
        if all > 0 {
            // In 128 bits no product of two lengths overflows.
            self.kept_bytes = (self.kept_bytes as u128 * left as u128 / all as u128) as usize;
            self.emptied_bytes = left - self.kept_bytes;
        }
    }

    #[cfg(test)]
    pub(super) fn emptied_bytes(&self) -> usize {
        self.emptied_bytes
    }

    /// Ends a value; given back as it was if somebody else has a share of it.
    pub(super) fn end(&mut self, mut value: Arc<[u8]>) -> Result<(), Arc<[u8]>> {
        let Some(bytes) = Arc::get_mut(&mut value) else {
            return Err(value);
        };
        self.last_len = bytes.len();
        if self.kept_bytes + bytes.len() <= self.kept_bytes_max {
            self.kept_bytes += bytes.len();
        } else {
            empty(bytes);
            self.emptied_bytes += bytes.len();
        }
        Ok(())
    }
}

/// Gives the whole pages of `bytes` back to the system, which may make zeros of them. Where it
/// refuses, nothing happens.
fn empty(bytes: &mut [u8]) {
    #[cfg(not(miri))]
    {
        use rustix::mm::{Advice, madvise};
        let page_bytes = rustix::param::page_size();
        let before = bytes.as_ptr().align_offset(page_bytes);
        let Some(within) = bytes.get_mut(before..) else {
            return;
        };
        let whole = within.len() / page_bytes * page_bytes;
        // SAFETY: the pages lie within bytes that are ours alone, and bytes may become zeros.
        let _ = unsafe { madvise(within.as_mut_ptr().cast(), whole, Advice::LinuxDontNeed) };
    }
    #[cfg(miri)]
    let _ = bytes;
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 64 << 10;

    fn value() -> Arc<[u8]> {
        vec![7; LEN].into()
    }

    #[test]
    fn a_value_that_somebody_shares_is_left_alone() {
        let mut ended = Ended::new(0);
        let value = value();
        let ours = Arc::clone(&value);
        assert!(ended.end(ours).is_err());
        assert!(value.iter().all(|&byte| byte == 7));
        assert!(ended.end(value).is_ok());
    }

    #[test]
    fn what_malloc_keeps_is_bounded_and_used_by_what_comes() {
        let mut ended = Ended::new(2 * LEN * KEPT_SHARE);
        for _ in 0..4 {
            assert!(ended.end(value()).is_ok());
            assert!(ended.kept_bytes <= 2 * LEN);
        }
        assert_eq!((ended.kept_bytes, ended.emptied_bytes), (2 * LEN, 2 * LEN));
        (0..2).for_each(|_| ended.made(LEN));
        assert_eq!((ended.kept_bytes, ended.emptied_bytes), (LEN, LEN));
        (0..3).for_each(|_| ended.made(LEN));
        assert_eq!((ended.kept_bytes, ended.emptied_bytes), (0, 0));
        ended.made(LEN);
        assert_eq!((ended.kept_bytes, ended.emptied_bytes), (0, 0));
    }

    #[test]
    fn a_longer_value_is_not_taken_to_fill_the_holes_of_shorter_ones() {
        let mut ended = Ended::new(2 * LEN * KEPT_SHARE);
        (0..2).for_each(|_| assert!(ended.end(value()).is_ok()));
        ended.made(2 * LEN);
        assert!(ended.end(value()).is_ok());
        assert_eq!(ended.emptied_bytes, LEN);
    }

    #[test]
    #[cfg(not(miri))]
    fn whole_pages_are_emptied_and_nothing_beside_them() {
        let page_bytes = rustix::param::page_size();
        let mut bytes = vec![7; 4 * page_bytes];
        let first = bytes.as_ptr().align_offset(page_bytes) + page_bytes;
        // From the middle of a page to the middle of another.
        let part = first - 100..first + page_bytes + 100;
        empty(&mut bytes[part.clone()]);
        let page = first..first + page_bytes;
        for (at, &byte) in bytes.iter().enumerate() {
            assert_eq!(byte == 0, page.contains(&at), "at {at} of {part:?}");
        }
        empty(&mut bytes[..0]);
        empty(&mut bytes[first..first + 10]);
        assert_eq!(bytes[first - 1], 7);
    }
}
