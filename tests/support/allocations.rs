//! A global allocator that counts. It counts per thread, so that tests can run in parallel.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

/// The bytes that this thread has allocated minus those it has freed, with malloc's overhead.
pub fn bytes() -> isize {
    BYTES.get()
}

/// The highest value of [`bytes`] since [`reset_peak`].
pub fn peak_bytes() -> isize {
    PEAK_BYTES.get()
}

pub fn reset_peak() {
    PEAK_BYTES.set(BYTES.get());
}

/// How often this thread has allocated, resized or freed.
pub fn calls() -> usize {
    CALLS.get()
}

/// The system's allocator with counters, for `#[global_allocator]`.
pub struct Counting {
    /// Runs on every call, to count across threads. It must not allocate.
    on_call: fn(),
}

impl Counting {
    pub const fn new() -> Self {
        Self::with(|| {})
    }

    pub const fn with(on_call: fn()) -> Self {
        Self { on_call }
    }

    fn count(&self, grown_bytes: isize) {
        BYTES.set(BYTES.get() + grown_bytes);
        PEAK_BYTES.set(PEAK_BYTES.get().max(BYTES.get()));
        CALLS.set(CALLS.get() + 1);
        (self.on_call)();
    }
}

/// What a block takes: its usable bytes and malloc's own 8.
fn taken_bytes(block: *mut u8) -> isize {
    // SAFETY: the block is null, or live and from the system's malloc.
    unsafe { libc::malloc_usable_size(block.cast()) as isize + 8 }
}

// SAFETY: every call goes to `System` unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller promises.
        let block = unsafe { System.alloc(layout) };
        self.count(taken_bytes(block));
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller promises.
        let block = unsafe { System.alloc_zeroed(layout) };
        self.count(taken_bytes(block));
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        self.count(-taken_bytes(block));
        // SAFETY: as the caller promises.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let before = taken_bytes(block);
        // SAFETY: as the caller promises.
        let block = unsafe { System.realloc(block, layout, size) };
        self.count(taken_bytes(block) - before);
        block
    }
}
