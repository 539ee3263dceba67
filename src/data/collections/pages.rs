//! Patches of strings: the small pages that differ from a stored string, the *base*.
//!
//! ```text
//! patch   the head of any patch, with no elements; page, page, …
//! page    its number u32, its 16 bytes
//! ```
//!
//! The pages are in ascending order, so a patch also serves to read the string. Bytes that neither
//! it nor the base has are zero. A later patch of the same base contains the earlier one.
//!
//! Only a change that works on parts makes or meets such a patch, and only for it do owners report a stub. For
//! other changes a stub would cost a round trip and save nothing. On its way, a patch has the attribute of a
//! collection with the type 0, which the store removes.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::patch::{self, HEAD_BYTES, Head};
use crate::clock::{Origin, Version};

const PAGE_BYTES: usize = 16;
const NUMBER_BYTES: usize = size_of::<u32>();

/// A page's number and bytes.
type Page = [u8; NUMBER_BYTES + PAGE_BYTES];

/// A stored string that a change may patch.
#[derive(Clone, Copy, Debug)]
pub struct Base<'a> {
    pub stamp: (Version, Origin),
    pub bytes: &'a [u8],
    /// The handle of those bytes, if they are the store's.
    pub shared: Option<&'a Arc<[u8]>>,
}

impl Base<'_> {
    /// The patch that changes nothing.
    pub fn stub(&self) -> [u8; HEAD_BYTES] {
        self.head(self.bytes.len())
    }

    fn head(&self, size: usize) -> [u8; HEAD_BYTES] {
        let (base, len) = (self.stamp, 0);
        Head { base, len, size }.stub()
    }

    /// Makes the string of a patch at least `size` bytes long.
    pub fn grow(&self, patch: &mut [u8], size: usize) {
        let size = size.max(PagedString::patched(self.bytes, patch).size);
        patch[..HEAD_BYTES].copy_from_slice(&self.head(size));
    }

    /// Overwrites bytes that the string of a patch has.
    pub fn write(&self, patch: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
        let (string, end) = (
            PagedString::patched(self.bytes, patch),
            offset + bytes.len(),
        );
        debug_assert!(end <= string.size, "the string has grown before");
        let (first, last) = (offset / PAGE_BYTES, end.div_ceil(PAGE_BYTES));
        let whole = first * PAGE_BYTES..last * PAGE_BYTES;
        let mut contents = string.read(whole.clone()).into_owned();
        contents.resize(whole.len(), 0);
        contents[offset - whole.start..][..bytes.len()].copy_from_slice(bytes);
        let mut pages = Vec::with_capacity(growth_max(bytes.len()));
        for (number, page) in (first as u32..).zip(contents.chunks(PAGE_BYTES)) {
            pages.extend_from_slice(&number.to_le_bytes());
            pages.extend_from_slice(page);
        }
        let (replaced, place) = (string.pages_in(&whole), |index| {
            HEAD_BYTES + index * size_of::<Page>()
        });
        patch.splice(place(replaced.start)..place(replaced.end), pages);
    }
}

/// The most that a write of so many bytes adds to a patch.
pub fn growth_max(bytes: usize) -> usize {
    (bytes / PAGE_BYTES + 2) * size_of::<Page>()
}

fn start_of(page: &Page) -> usize {
    let [a, b, c, d, ..] = *page;
    u32::from_le_bytes([a, b, c, d]) as usize * PAGE_BYTES
}

/// Reads a string, whether it is flat or a base with its patch.
#[derive(Clone, Copy, Debug, Default)]
pub struct PagedString<'a> {
    base: &'a [u8],
    pages: &'a [Page],
    size: usize,
}

impl<'a> PagedString<'a> {
    pub fn flat(bytes: &'a [u8]) -> Self {
        Self {
            base: bytes,
            pages: &[],
            size: bytes.len(),
        }
    }

    pub fn patched(base: &'a [u8], patch: &'a [u8]) -> Self {
        Self {
            base,
            pages: patch::steps(patch).as_chunks().0,
            size: Head::of(patch).map_or(base.len(), |head| head.size),
        }
    }

    /// [`PagedString::patched`] for a patch from a peer. `None` if it does not fit the base.
    pub fn checked(base: &'a [u8], patch: &'a [u8]) -> Option<Self> {
        let string = Self::patched(base, patch);
        let starts = string.pages.iter().map(start_of).chain([string.size]);
        let fits = patch.len() == HEAD_BYTES + size_of_val(string.pages)
            && string.size >= base.len()
            && starts.is_sorted_by(|one, next| one < next);
        fits.then_some(string)
    }

    /// The length in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The bytes of a range, as far as the string has them.
    pub fn read(&self, range: Range<usize>) -> Cow<'a, [u8]> {
        let end = range.end.min(self.size);
        let range = range.start.min(end)..end;
        let pages = &self.pages[self.pages_in(&range)];
        if let (Some(bytes), []) = (self.base.get(range.clone()), pages) {
            return bytes.into();
        }
        let mut bytes = Vec::with_capacity(range.len());
        let in_base = range.start..end.min(self.base.len());
        bytes.extend_from_slice(self.base.get(in_base).unwrap_or_default());
        bytes.resize(range.len(), 0);
        copy_pages(pages, range.start, &mut bytes);
        bytes.into()
    }

    pub fn whole(&self) -> Cow<'a, [u8]> {
        self.read(0..self.size)
    }

    /// The indexes of the pages that overlap a range.
    fn pages_in(&self, range: &Range<usize>) -> Range<usize> {
        let first = (self.pages).partition_point(|it| start_of(it) + PAGE_BYTES <= range.start);
        first..self.pages.partition_point(|it| start_of(it) < range.end)
    }
}

/// Applies a [checked](PagedString::checked) patch to its base, which has the size of the result.
pub fn apply_in_place(base: &mut [u8], patch: &[u8]) {
    copy_pages(patch::steps(patch).as_chunks().0, 0, base);
}

/// Copies pages over `out`, which they all overlap. It is the part of a string from `offset` on.
fn copy_pages(pages: &[Page], offset: usize, out: &mut [u8]) {
    for page in pages {
        let start = start_of(page);
        let (from, to) = (
            start.max(offset),
            (start + PAGE_BYTES).min(offset + out.len()),
        );
        out[from - offset..to - offset]
            .copy_from_slice(&page[NUMBER_BYTES..][from - start..to - start]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn base(bytes: &[u8]) -> Base<'_> {
        let stamp = (Version::ZERO.next(), Origin(1));
        Base {
            stamp,
            bytes,
            shared: None,
        }
    }

    proptest! {
        #[test]
        fn a_patched_string_reads_as_the_flat_one(
            stored in vec(any::<u8>(), 1..200),
            writes in vec((0_usize..300, vec(any::<u8>(), 1..40)), 0..8),
            (start, length) in (0_usize..350, 0_usize..80),
        ) {
            let base = base(&stored);
            let (mut patch, mut flat) = (base.stub().to_vec(), stored.clone());
            for (offset, bytes) in writes {
                let (end, before) = (offset + bytes.len(), patch.len());
                base.grow(&mut patch, end);
                base.write(&mut patch, offset, &bytes);
                prop_assert!(patch.len() <= before + growth_max(bytes.len()));
                flat.resize(flat.len().max(end), 0);
                flat[offset..end].copy_from_slice(&bytes);
            }
            let string = PagedString::checked(&stored, &patch).unwrap();
            prop_assert_eq!(&*string.whole(), &flat[..]);
            let part = Vec::from_iter(flat.iter().copied().skip(start).take(length));
            prop_assert_eq!(&*string.read(start..start + length), &part[..]);
            let mut in_place = stored.clone();
            in_place.resize(string.size(), 0);
            apply_in_place(&mut in_place, &patch);
            prop_assert_eq!(in_place, flat);
        }
    }

    #[test]
    fn a_patch_that_does_not_fit_is_refused() {
        let base = base(&[7; 40]);
        let mut patch = base.stub().to_vec();
        base.write(&mut patch, 39, b"x");
        let page = patch::steps(&patch);
        let beyond = [&base.stub()[..], &3_u32.to_le_bytes(), &[0; PAGE_BYTES]].concat();
        let (twice, shrinks) = ([&patch, page].concat(), base.head(39));
        assert!(PagedString::checked(base.bytes, &patch).is_some());
        for bad in [&patch[..patch.len() - 1], &beyond, &twice, &shrinks] {
            assert!(PagedString::checked(base.bytes, bad).is_none());
        }
    }
}
