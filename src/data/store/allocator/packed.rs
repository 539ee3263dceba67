//! Slots for systems whose pages are larger than 4 KiB, such as arm64 kernels with 64 KiB pages.
//!
//! Rounding blocks to such pages would waste most of the memory, and malloc keeps the holes that
//! they leave. So the slots of a class lie end to end and share pages. A page goes back to the
//! system once every slot on it is vacant. New blocks take the lowest vacant slot, which fills
//! holes first.
//!
//! What stays resident without being counted is the rest of a block's first and last page.

use std::collections::BTreeMap;
use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::mm::{Advice, madvise};

use super::{CLASSES, Class, FreeBlock, LARGE_PAGES_MAX, PAGE_BYTES_MIN, map, page_bytes};

/// The vacant address ranges of one class, from start to end. Adjacent ranges are merged.
///
/// A B-tree's nodes are small enough for malloc, so it never calls this allocator under its own lock.
#[derive(Default)]
struct Vacant(BTreeMap<usize, usize>);

impl Vacant {
    fn of(class: Class) -> MutexGuard<'static, Self> {
        static ALL: [Mutex<Vacant>; CLASSES] = [const { Mutex::new(Vacant(BTreeMap::new())) }; _];
        ALL[class.0].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the lowest slot. Every range is a whole number of slots of `bytes`.
    fn take(&mut self, bytes: usize) -> Option<usize> {
        let (start, end) = self.0.pop_first()?;
        if start + bytes < end {
            self.0.insert(start + bytes, end);
        }
        Some(start)
    }

    /// Adds slots. Returns those of their pages on which no slot is in use any more; maybe none.
    fn add(&mut self, slots: Range<usize>, page_bytes: usize) -> Range<usize> {
        let start = match self.0.range(..slots.start).next_back() {
            Some((&start, &end)) if end == slots.start => start,
            _ => slots.start,
        };
        let end = self.0.remove(&slots.end).unwrap_or(slots.end);
        self.0.insert(start, end);
        let down = |address: usize| address - address % page_bytes;
        let up = |address: usize| address.next_multiple_of(page_bytes);
        down(slots.start).max(up(start))..up(slots.end).min(down(end))
    }
}

/// The size of a mapping for slots of `bytes`: a whole number of slots, and of pages.
fn region_bytes(bytes: usize, page_bytes: usize) -> usize {
    (LARGE_PAGES_MAX * PAGE_BYTES_MIN).next_multiple_of(bytes * (page_bytes / PAGE_BYTES_MIN))
}

/// A block with unknown contents; `None` if the system has no address space left.
pub(super) fn take(class: Class) -> Option<FreeBlock> {
    let mut vacant = Vacant::of(class);
    if vacant.0.is_empty() {
        let bytes = region_bytes(class.bytes(), page_bytes());
        let start = map(bytes)?.as_ptr().expose_provenance();
        vacant.0.insert(start, start + bytes);
    }
    let address = vacant.take(class.bytes())?;
    let start = NonNull::new(ptr::with_exposed_provenance_mut(address))?;
    Some(FreeBlock { start, class })
}

/// Makes a block's slot vacant.
pub(super) fn give(block: FreeBlock) {
    let start = block.start.addr().get();
    let mut vacant = Vacant::of(block.class);
    let pages = vacant.add(start..start + block.class.bytes(), page_bytes());
    if !pages.is_empty() && !cfg!(miri) {
        let first = ptr::with_exposed_provenance_mut(pages.start);
        // SAFETY: all slots on these pages are vacant, and the lock keeps other threads from taking one meanwhile.
        let _ = unsafe { madvise(first, pages.len(), Advice::LinuxDontNeed) };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const PAGE_BYTES: usize = 64 << 10;

    fn pages_of(range: Range<usize>) -> Range<usize> {
        range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
    }

    proptest! {
        #[test]
        fn exactly_the_pages_with_a_block_in_use_stay_resident(
            units in 5_usize..80,
            steps in prop::collection::vec(prop::option::of(any::<usize>()), 0..100),
        ) {
            let bytes = units * PAGE_BYTES_MIN;
            let region = region_bytes(bytes, PAGE_BYTES);
            let mut vacant = Vacant(BTreeMap::from([(PAGE_BYTES, PAGE_BYTES + region)]));
            let (mut used, mut resident) = (Vec::new(), BTreeSet::new());
            for step in std::iter::repeat_n(None, 30).chain(steps) {
                match step.filter(|_| !used.is_empty()) {
                    None => {
                        let start = vacant.take(bytes).unwrap();
                        prop_assert!(!used.contains(&start));
                        used.push(start);
                        resident.extend(pages_of(start..start + bytes));
                    }
                    Some(nth) => {
                        let start = used.swap_remove(nth % used.len());
                        let released = vacant.add(start..start + bytes, PAGE_BYTES);
                        resident.retain(|page| !released.contains(&(page * PAGE_BYTES)));
                    }
                }
                let needed = used.iter().flat_map(|&start| pages_of(start..start + bytes));
                prop_assert_eq!(&resident, &needed.collect());
            }
        }
    }

    #[test]
    fn a_region_has_whole_slots_and_whole_pages() {
        for pages in [5, 17, 31, 992, LARGE_PAGES_MAX] {
            let bytes = Class::of_pages(pages).bytes();
            let region = region_bytes(bytes, PAGE_BYTES);
            assert!(region.is_multiple_of(bytes) && region.is_multiple_of(PAGE_BYTES));
        }
    }

    #[cfg(not(miri))]
    #[test]
    fn a_block_keeps_its_bytes_when_its_neighbours_are_given_back() {
        let class = Class::of_pages(5);
        let blocks = Vec::from_iter((0..40).map(|_| take(class).unwrap()));
        // SAFETY: each block is ours, and as long as its class.
        let fill = |block: &FreeBlock| unsafe { block.start.write_bytes(7, class.bytes()) };
        blocks.iter().for_each(fill);
        let is_kept = |(nth, _): &(usize, FreeBlock)| nth.is_multiple_of(9);
        let (kept, freed): (Vec<_>, Vec<_>) = blocks.into_iter().enumerate().partition(is_kept);
        freed.into_iter().for_each(|(_, block)| give(block));
        for (_, block) in kept {
            // SAFETY: as above.
            let bytes = unsafe { std::slice::from_raw_parts(block.start.as_ptr(), class.bytes()) };
            assert!(bytes.iter().all(|&byte| byte == 7));
            give(block);
        }
    }
}
