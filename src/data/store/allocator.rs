//! The node's allocator: large blocks in whole pages, everything else from malloc. A thread reuses its [`small`] ones.
//!
//! Large values cannot live in the [pool](super::pool), because a response may hold one for longer than its shard. In
//! malloc they share a heap with the buffers that carry them, and the holes that both leave stay resident: a third of
//! the store when sizes drift. Here a large block has a *slot* of address space to itself.
//!
//! ```text
//!              allocate            free
//!   vacant ─────────────► in use ◄──────► in a thread's cache
//!     ▲                     │    allocate        │
//!     └─────────────────────┴────────────────────┘
//!        no room in the cache: the pages go back to the system
//! ```
//!
//! * Sizes are rounded up to a [`Class`]: whole pages, in 16 steps per doubling. A slot is the next power of two. Its
//!   tail is never touched and takes no memory.
//! * **A vacant slot takes no memory and reads as zeros.** Address space is never unmapped, so holes do not split
//!   mappings. Page tables stay too: at most 0.4 % of the peak of each slot size.
//! * **Only the caches hold unused memory**, and each has a [bound](Allocator::cache_on_this_thread). They save page
//!   faults and the lock on vacant slots. Any thread may free any block.
//! * One core often frees what another has allocated. So most of each bound is for a cache that all threads share,
//!   and that takes what their own ones have no room for. Nobody waits for its lock.
//! * The layout alone decides where a block belongs, so blocks have no header.
//!
//! Pages here are 4 KiB. Where the system's are larger, slots share them instead ([`packed`]).

mod packed;
mod small;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::LinkedList;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};

/// Blocks up to this size come from malloc: rounding them to pages would waste too much.
const SMALL_PAGES_MAX: usize = 4;
/// So do blocks above this size, which malloc maps and unmaps one by one. Slots are mapped in regions of this size.
const LARGE_PAGES_MAX: usize = 8192;
const PAGE_BYTES_MIN: usize = 4096;
const STEPS_PER_DOUBLING: usize = 16;
const CLASSES: usize = Class::of_pages(LARGE_PAGES_MAX).0 + 1;
const SLOT_SIZES: usize = LARGE_PAGES_MAX.ilog2() as usize + 1;

/// For each byte that a thread may cache itself, the shared cache may have so many.
const SHARED_PARTS: usize = 3;

/// A thread keeps small blocks in 1/N of its bound, up to this size.
const SMALL_SHARE: usize = 16;
const SMALL_BYTES_MAX: usize = 512 << 10;

/// A cache that has got no block for so long shrinks, in steps that hold up no request.
const IDLE_MS: u64 = 30_000;
const IDLE_STEP_BYTES: usize = 1 << 20;

/// For `#[global_allocator]`. A shard counts its large values as this allocator rounds them.
pub struct Allocator;

impl Allocator {
    /// Lets this thread keep up to `bytes` of freed blocks for reuse. Threads start with 0. A thread that ends
    /// leaks what it keeps.
    pub fn cache_on_this_thread(bytes: usize) {
        let small_bytes = (bytes / SMALL_SHARE).min(SMALL_BYTES_MAX);
        small::resize(small_bytes);
        let own = (bytes - small_bytes) / (1 + SHARED_PARTS);
        let before = CACHE.with(|cache| cache.resize(own));
        OWN_BYTES_MAX.fetch_add(own.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Gives back a part of this thread's cache and of the shared one, if they are idle. Call it several times a second.
    pub fn shrink_idle_caches(now_ms: u64) {
        CACHE.with(|cache| cache.shrink_if_idle(now_ms));
        if let Some(shared) = shared_cache() {
            shared.shrink_if_idle(now_ms);
        }
    }
}

/// What a block of `size` bytes takes, unless it comes from malloc.
#[inline]
pub(super) fn large_charge(size: usize) -> Option<usize> {
    Class::of(size, 1).map(Class::bytes)
}

/// Where the blocks of a layout come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Small(small::Class),
    Slot(Class),
    Malloc,
}

impl Source {
    #[inline]
    fn of(size: usize, align: usize) -> Self {
        match small::Class::of(size, align) {
            Some(class) => Self::Small(class),
            None => Class::of(size, align).map_or(Self::Malloc, Self::Slot),
        }
    }
}

// SAFETY: a slot is aligned to a page, holds its class, and is in exactly one of the three states. Callers free a
// block with the layout it was allocated with, so it returns to where it came from.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Source::of(layout.size(), layout.align()) {
            Source::Small(class) => small::allocate(class),
            Source::Slot(class) => allocate(class, 0),
            // SAFETY: the caller's promise is the one that `System` needs.
            Source::Malloc => unsafe { System.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match Source::of(layout.size(), layout.align()) {
            Source::Small(class) => {
                let start = small::allocate(class);
                if !start.is_null() {
                    // SAFETY: the block holds its class.
                    unsafe { start.write_bytes(0, layout.size()) };
                }
                start
            }
            Source::Slot(class) => allocate(class, layout.size()),
            // SAFETY: as in `alloc`.
            Source::Malloc => unsafe { System.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        match (
            Source::of(layout.size(), layout.align()),
            NonNull::new(start),
        ) {
            // SAFETY: a block with this layout was allocated for this class.
            (Source::Small(class), _) => unsafe { small::free(start, class) },
            (Source::Slot(class), Some(start)) => free(FreeBlock { start, class }),
            // SAFETY: a block with this layout came from `System`.
            _ => unsafe { System.dealloc(start, layout) },
        }
    }

    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match [layout.size(), size].map(|size| Source::of(size, layout.align())) {
            // SAFETY: the block came from `System` and stays there.
            [Source::Malloc, Source::Malloc] => unsafe { System.realloc(old, layout, size) },
            [from, to] if from == to => old,
            // SAFETY: the caller promises that `size` makes a layout. The blocks are distinct, and both hold the bytes copied.
            _ => unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !new.is_null() {
                    new.copy_from_nonoverlapping(old, layout.size().min(size));
                    self.dealloc(old, layout);
                }
                new
            },
        }
    }
}

/// A block that begins with `zeros` zero bytes; null if the system has no address space left.
#[inline(never)]
fn allocate(class: Class, zeros: usize) -> *mut u8 {
    let own = CACHE.with(|cache| cache.pop(class));
    if let Some(block) = own.or_else(|| shared_cache()?.pop(class)) {
        block.zero(zeros);
        return block.start.as_ptr();
    }
    let block = match has_packed_slots() {
        // Its neighbours may have kept its pages, and what was in them.
        true => packed::take(class).inspect(|block| block.zero(zeros)),
        false => FreeBlock::vacant(class),
    };
    block.map_or(ptr::null_mut(), |block| block.start.as_ptr())
}

#[inline(never)]
fn free(block: FreeBlock) {
    let share = |block: FreeBlock| match shared_cache() {
        Some(shared) => shared.push(block, FreeBlock::vacate),
        None => block.vacate(),
    };
    CACHE.with(|cache| cache.push(block, share));
}

/// Maps address space that reads as zeros and takes no memory until it is written.
pub(super) fn map(bytes: usize) -> Option<NonNull<u8>> {
    // Miri has neither these flags nor `madvise`.
    if cfg!(miri) {
        let layout = Layout::from_size_align(bytes, PAGE_BYTES_MIN).ok()?;
        // SAFETY: no caller maps zero bytes.
        return NonNull::new(unsafe { System.alloc_zeroed(layout) });
    }
    let access = ProtFlags::READ | ProtFlags::WRITE;
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the kernel picks the address, so no existing mapping is affected.
    let mapped = unsafe { mmap_anonymous(ptr::null_mut(), bytes, access, flags) };
    let start = mapped.ok()?;
    // A huge page would make memory resident that was never written, or was given back. A kernel without them refuses
    // the advice.
    // SAFETY: the mapping is ours, and the advice changes no bytes.
    let _ = unsafe { madvise(start, bytes, Advice::LinuxNoHugepage) };
    NonNull::new(start.cast())
}

/// The size of the system's pages.
pub(super) fn page_bytes() -> usize {
    match cfg!(miri) {
        true => PAGE_BYTES_MIN,
        false => rustix::param::page_size(),
    }
}

fn has_packed_slots() -> bool {
    page_bytes() > PAGE_BYTES_MIN
}

/// A size of large blocks. Up to 32 pages, its number is the number of pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Class(usize);

impl Class {
    #[inline]
    fn of(size: usize, align: usize) -> Option<Self> {
        if size <= SMALL_PAGES_MAX * PAGE_BYTES_MIN {
            return None;
        }
        Self::of_large(size, align)
    }

    #[cold]
    fn of_large(size: usize, align: usize) -> Option<Self> {
        let pages = size.div_ceil(PAGE_BYTES_MIN);
        let fits = pages > SMALL_PAGES_MAX && pages <= LARGE_PAGES_MAX && align <= PAGE_BYTES_MIN;
        fits.then(|| Self::of_pages(pages))
    }

    const fn of_pages(pages: usize) -> Self {
        let doublings = pages.ilog2().saturating_sub(STEPS_PER_DOUBLING.ilog2()) as usize;
        Self(doublings * STEPS_PER_DOUBLING + pages.div_ceil(1 << doublings))
    }

    fn pages(self) -> usize {
        let doublings = (self.0 / STEPS_PER_DOUBLING).saturating_sub(1);
        (self.0 - doublings * STEPS_PER_DOUBLING) << doublings
    }

    fn bytes(self) -> usize {
        self.pages() * PAGE_BYTES_MIN
    }

    fn slot_pages(self) -> usize {
        self.pages().next_power_of_two()
    }

    fn vacant_slots(self) -> MutexGuard<'static, LinkedList<Slots>> {
        // Linked lists, because their nodes are small: a growing `Vec` would call this allocator under its own lock.
        static VACANT: [Mutex<LinkedList<Slots>>; SLOT_SIZES] =
            [const { Mutex::new(LinkedList::new()) }; _];
        let slots = &VACANT[self.slot_pages().ilog2() as usize];
        slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adjacent vacant slots; at least one.
struct Slots {
    address: usize,
    count: usize,
}

impl Slots {
    fn map(class: Class) -> Option<Self> {
        let bytes = LARGE_PAGES_MAX * PAGE_BYTES_MIN;
        let start = map(bytes)?.as_ptr();
        Some(Self {
            address: start.expose_provenance(),
            count: LARGE_PAGES_MAX / class.slot_pages(),
        })
    }
}

/// Owns the memory of a block that is not in use.
struct FreeBlock {
    start: NonNull<u8>,
    class: Class,
}

impl FreeBlock {
    fn vacant(class: Class) -> Option<Self> {
        let mut vacant = class.vacant_slots();
        let mut slots = vacant.pop_front().or_else(|| Slots::map(class))?;
        slots.count -= 1;
        let address = slots.address + slots.count * class.slot_pages() * PAGE_BYTES_MIN;
        if slots.count > 0 {
            vacant.push_front(slots);
        }
        let start = NonNull::new(ptr::with_exposed_provenance_mut(address))?;
        Some(Self { start, class })
    }

    fn vacate(self) {
        if has_packed_slots() {
            return packed::give(self);
        }
        let (start, bytes) = (self.start.as_ptr(), self.class.bytes());
        // SAFETY: these whole pages belong to this block alone.
        if cfg!(miri) || unsafe { madvise(start.cast(), bytes, Advice::LinuxDontNeed) }.is_err() {
            // Locked memory cannot be given back.
            self.zero(bytes);
        }
        self.class.vacant_slots().push_front(Slots {
            address: start.addr(),
            count: 1,
        });
    }

    fn zero(&self, bytes: usize) {
        // SAFETY: within this block.
        unsafe { self.start.write_bytes(0, bytes.min(self.class.bytes())) }
    }
}

/// The start of a cached block, which holds the link to the next one of its class.
type Link = Option<NonNull<u8>>;

/// Freed blocks that are still resident: a stack for each class.
struct Cache {
    stacks: [Cell<Link>; CLASSES],
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
    /// The class that gave up a block last. Classes take turns, so one that is no longer used drains.
    victim: Cell<usize>,
    /// When it was first seen idle, unless it has got a block since.
    idle_since_ms: Cell<Option<u64>>,
}

// SAFETY: it owns its blocks, and any thread may use them.
unsafe impl Send for Cache {}

/// The sum of the bounds of all threads' own caches.
static OWN_BYTES_MAX: AtomicUsize = AtomicUsize::new(0);

/// `None` while another thread uses it.
fn shared_cache() -> Option<MutexGuard<'static, Cache>> {
    static SHARED: Mutex<Cache> = Mutex::new(Cache::new());
    let shared = SHARED.try_lock().ok()?;
    shared.resize(SHARED_PARTS * OWN_BYTES_MAX.load(Ordering::Relaxed));
    Some(shared)
}

thread_local! {
    // It has no destructor, so the allocator can use it at any point in a thread's life.
    static CACHE: Cache = const { Cache::new() };
}

impl Cache {
    const fn new() -> Self {
        Self {
            stacks: [const { Cell::new(None) }; _],
            bytes: Cell::new(0),
            bytes_max: Cell::new(0),
            victim: Cell::new(0),
            idle_since_ms: Cell::new(None),
        }
    }

    /// Blocks that have no room go to `overflow`.
    fn push(&self, block: FreeBlock, overflow: impl Fn(FreeBlock)) {
        self.idle_since_ms.set(None);
        let bytes = block.class.bytes();
        let Some(others_max) = self.bytes_max.get().checked_sub(bytes) else {
            return overflow(block);
        };
        self.shrink_to(others_max, overflow);
        let next = self.stacks[block.class.0].replace(Some(block.start));
        // SAFETY: the block is ours, and aligned to a page.
        unsafe { block.start.cast::<Link>().write(next) };
        self.bytes.set(self.bytes.get() + bytes);
    }

    fn pop(&self, class: Class) -> Option<FreeBlock> {
        let start = self.stacks[class.0].get()?;
        // SAFETY: `push` wrote a link there, and the block was not used since.
        self.stacks[class.0].set(unsafe { start.cast::<Link>().read() });
        self.bytes.set(self.bytes.get() - class.bytes());
        Some(FreeBlock { start, class })
    }

    /// Returns the bound that it had.
    fn resize(&self, bytes: usize) -> usize {
        self.shrink_to(bytes, FreeBlock::vacate);
        self.bytes_max.replace(bytes)
    }

    fn shrink_if_idle(&self, now_ms: u64) {
        let since_ms = self.idle_since_ms.get().unwrap_or(now_ms);
        self.idle_since_ms.set(Some(since_ms));
        if now_ms >= since_ms + IDLE_MS {
            self.shrink_to(
                self.bytes.get().saturating_sub(IDLE_STEP_BYTES),
                FreeBlock::vacate,
            );
        }
    }

    fn shrink_to(&self, bytes: usize, overflow: impl Fn(FreeBlock)) {
        while self.bytes.get() > bytes {
            self.victim.set((self.victim.get() + 1) % CLASSES);
            if let Some(block) = self.pop(Class(self.victim.get())) {
                overflow(block);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_holds_its_sizes_and_adds_at_most_a_sixteenth() {
        let step = if cfg!(miri) { 61 } else { 1 };
        for pages in (SMALL_PAGES_MAX + 1..=LARGE_PAGES_MAX).step_by(step) {
            let class = Class::of_pages(pages);
            assert!((pages..=pages + pages / 16).contains(&class.pages()));
            assert_eq!(Class::of_pages(class.pages()), class);
            assert!(class.0 < CLASSES && class.slot_pages() <= LARGE_PAGES_MAX);
        }
    }

    /// A block of the allocator, filled with one byte.
    struct Filled {
        start: *mut u8,
        len: usize,
        byte: u8,
    }

    // SAFETY: it owns its block, and any thread may free one.
    unsafe impl Send for Filled {}

    impl Filled {
        fn zeroed(len: usize) -> Self {
            // SAFETY: no test asks for zero bytes.
            let start = unsafe { Allocator.alloc_zeroed(Layout::array::<u8>(len).unwrap()) };
            assert!(!start.is_null());
            Self {
                start,
                len,
                byte: 0,
            }
        }

        fn layout(&self) -> Layout {
            Layout::array::<u8>(self.len).unwrap()
        }

        fn check(&self, len: usize) {
            // SAFETY: the block is live, and initialized that far.
            let bytes = unsafe { std::slice::from_raw_parts(self.start, len.min(self.len)) };
            assert!(bytes == vec![self.byte; bytes.len()]);
        }

        fn resize_and_fill(&mut self, len: usize, byte: u8) {
            // SAFETY: the block has this layout.
            self.start = unsafe { Allocator.realloc(self.start, self.layout(), len) };
            assert!(!self.start.is_null());
            let kept = std::mem::replace(&mut self.len, len);
            self.check(kept);
            // SAFETY: the block now has `len` bytes.
            unsafe { self.start.write_bytes(byte, len) };
            self.byte = byte;
        }
    }

    impl Drop for Filled {
        fn drop(&mut self) {
            // SAFETY: the block has this layout, and is not used again.
            unsafe { Allocator.dealloc(self.start, self.layout()) };
        }
    }

    #[test]
    fn blocks_keep_their_bytes_across_threads_caches_and_malloc() {
        const STEPS: u64 = if cfg!(miri) { 30 } else { 1_000 };
        let blocks = Vec::from_iter((0..6).map(|_| Mutex::new(Filled::zeroed(1))));
        let churn = |cache_bytes: usize| {
            Allocator::cache_on_this_thread(cache_bytes);
            for step in 0..STEPS {
                let random = crate::hash::splitmix64(cache_bytes as u64 + step) as usize;
                // Sizes of all three sources.
                let len = 1 + (random >> 16) % (PAGE_BYTES_MIN << (step % 4));
                let mut block = blocks[random % blocks.len()].lock().unwrap();
                block.check(usize::MAX);
                if step.is_multiple_of(3) {
                    *block = Filled::zeroed(len);
                }
                block.resize_and_fill(len, step as u8 | 1);
            }
            Allocator::cache_on_this_thread(0);
        };
        std::thread::scope(|scope| {
            for cache_bytes in [0, 40 << 10, 1 << 20] {
                scope.spawn(move || churn(cache_bytes));
            }
        });
    }

    #[test]
    fn small_huge_and_overaligned_blocks_are_left_to_malloc() {
        let [small, large] = [SMALL_PAGES_MAX, LARGE_PAGES_MAX].map(|pages| pages * PAGE_BYTES_MIN);
        let is_ours = [small, small + 1, large, large + 1].map(|size| Class::of(size, 8).is_some());
        assert_eq!(is_ours, [false, true, true, false]);
        assert_eq!(Class::of(large, 2 * PAGE_BYTES_MIN), None);
    }
}
