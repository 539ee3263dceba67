//! Keeps the small blocks that a thread has freed for its next allocations.
//!
//! A pipeline or a batch allocates hundreds of blocks, and then frees them all. glibc keeps seven of each size for a
//! thread. It merges all others under its heap's lock, and splits them again for the next request.
//!
//! The blocks are malloc's, in malloc's own sizes. So they take no more memory, and any thread may free them.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::NonNull;

use super::Link;

/// glibc's blocks grow by this step, which is also their alignment, and have a header of half a step.
const STEP_BYTES: usize = 16;
const HEADER_BYTES: usize = 8;
const CLASSES: usize = 256;

/// A kept block may keep its whole page resident, so it counts as at least this.
const CHARGE_MIN: usize = 256;

/// So many blocks of one class leave a full cache at once.
const DROPPED_MAX: usize = 16;

/// A size of small blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class(usize);

impl Class {
    #[inline]
    pub(super) fn of(size: usize, align: usize) -> Option<Self> {
        let number = size.saturating_sub(HEADER_BYTES + 1) / STEP_BYTES;
        (number < CLASSES && align <= STEP_BYTES).then_some(Self(number))
    }

    #[inline]
    fn bytes(self) -> usize {
        (self.0 + 1) * STEP_BYTES + HEADER_BYTES
    }

    #[inline]
    fn charge(self) -> usize {
        self.bytes().max(CHARGE_MIN)
    }

    #[inline]
    fn layout(self) -> Layout {
        // SAFETY: the step is a power of two, and the size is a few KiB.
        unsafe { Layout::from_size_align_unchecked(self.bytes(), STEP_BYTES) }
    }
}

/// A stack for each class.
struct Cache {
    stacks: [Cell<Link>; CLASSES],
    room: Cell<usize>,
    /// The class that gave up blocks last. Classes take turns, so one that is no longer used drains.
    victim: Cell<usize>,
}

thread_local! {
    // It has no destructor, so the allocator can use it at any point in a thread's life.
    static CACHE: Cache = const {
        Cache {
            stacks: [const { Cell::new(None) }; _],
            room: Cell::new(0),
            victim: Cell::new(0),
        }
    };
}

impl Cache {
    #[inline]
    fn pop(&self, class: Class) -> Link {
        let stack = &self.stacks[class.0 % CLASSES];
        let start = stack.get()?;
        // SAFETY: `free` wrote a link there, and the block was not used since.
        stack.set(unsafe { start.cast::<Link>().read() });
        self.room.set(self.room.get() + class.charge());
        Some(start)
    }

    /// Returns up to so many blocks of a class to malloc.
    fn drop_blocks(&self, class: Class, count: usize) {
        for start in std::iter::from_fn(|| self.pop(class)).take(count) {
            // SAFETY: all blocks of a class come from `System`, with its layout.
            unsafe { System.dealloc(start.as_ptr(), class.layout()) };
        }
    }

    #[cold]
    fn make_room(&self) {
        self.victim.set((self.victim.get() + 1) % CLASSES);
        self.drop_blocks(Class(self.victim.get()), DROPPED_MAX);
    }
}

/// Empties this thread's cache, and lets it keep up to `bytes`.
pub(super) fn resize(bytes: usize) {
    CACHE.with(|cache| {
        (0..CLASSES).for_each(|number| cache.drop_blocks(Class(number), usize::MAX));
        cache.room.set(bytes);
    });
}

/// Null if the system has no memory left.
#[inline(never)]
pub(super) fn allocate(class: Class) -> *mut u8 {
    match CACHE.with(|cache| cache.pop(class)) {
        Some(start) => start.as_ptr(),
        // SAFETY: no class is empty.
        None => unsafe { System.alloc(class.layout()) },
    }
}

/// # Safety
///
/// [`allocate`] has returned the block for this class, and nothing uses it any more.
#[inline(never)]
pub(super) unsafe fn free(start: *mut u8, class: Class) {
    CACHE.with(|cache| match cache.room.get().checked_sub(class.charge()) {
        Some(room) => {
            let next = cache.stacks[class.0 % CLASSES].replace(NonNull::new(start));
            // SAFETY: the block is ours, and its size and alignment suit a link.
            unsafe { start.cast::<Link>().write(next) };
            cache.room.set(room);
        }
        None => {
            cache.make_room();
            // SAFETY: it has come from `System`, with this layout.
            unsafe { System.dealloc(start, class.layout()) };
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::memory::malloc_charge;

    fn churn(class: Class, count: usize) -> Vec<*mut u8> {
        let blocks = Vec::from_iter((0..count).map(|_| allocate(class)));
        // SAFETY: they have just been allocated for this class.
        (blocks.iter()).for_each(|&start| unsafe { free(start, class) });
        blocks
    }

    fn kept(class: Class) -> usize {
        let first = CACHE.with(|cache| cache.stacks[class.0].get());
        // SAFETY: a kept block begins with its link.
        std::iter::successors(first, |it| unsafe { it.cast::<Link>().read() }).count()
    }

    #[test]
    fn a_class_takes_what_malloc_would() {
        for (size, class) in (1..).map_while(|size| Some((size, Class::of(size, 8)?))) {
            assert!(class.bytes() >= size);
            assert_eq!(malloc_charge(class.bytes()), malloc_charge(size), "{size}");
        }
    }

    #[test]
    fn freed_blocks_are_used_again() {
        resize(100 * CHARGE_MIN);
        let mut first = churn(Class(3), 100);
        first.reverse();
        assert_eq!(churn(Class(3), 100), first);
        resize(0);
    }

    #[test]
    fn a_class_that_is_no_longer_used_gives_way() {
        resize(DROPPED_MAX * CHARGE_MIN);
        churn(Class(1), 10 * DROPPED_MAX);
        assert_eq!(kept(Class(1)), DROPPED_MAX);
        churn(Class(0), CLASSES);
        assert_eq!(kept(Class(1)), 0);
        resize(0);
    }
}
