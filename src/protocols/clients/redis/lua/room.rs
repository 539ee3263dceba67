//! The memory that the container leaves for scripts. In a small pod that is full, it is less than the limits of
//! a script on every core.
//!
//! So a run may use all of that room, but cores take turns at large runs. A run that outgrows its core's
//! share blocks its thread until the large runs of other cores have ended, each within its CPU limit.

use std::cell::{Cell, RefCell};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::tokens;
use crate::clients::redis::reply::Error;
use crate::runtime;
use crate::telemetry::refusals::Refusal;

/// A script can always read a value of the default size, and copy it.
const ROOM_BYTES_MIN: usize = 12 << 20;

/// The heaps of the runs without a turn take 1/N of the room together.
const SMALL_RUNS_SHARE: usize = 16;

/// After a larger run, malloc returns its free pages, which another core's run could not use.
const UNTRIMMED_BYTES_MAX: usize = 8 << 20;

/// What Luau's compiler takes for each byte of a text, and for each token.
const COMPILED_BYTES_PER_BYTE: usize = 8;
const COMPILED_BYTES_PER_TOKEN: usize = 150;

static LARGE_RUN: Mutex<()> = Mutex::new(());

struct Turn {
    _guard: MutexGuard<'static, ()>,
    peak_bytes: usize,
}

thread_local! {
    static ROOM: Cell<usize> = const { Cell::new(usize::MAX) };
    static SHARE: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The heap's size when the run began. `None` between runs.
    static HEAP_BEFORE: Cell<Option<usize>> = const { Cell::new(None) };
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// Tells this thread how much the scripts of all `cores` have together.
pub fn set_room(bytes: usize, cores: usize) {
    ROOM.set(bytes.max(ROOM_BYTES_MIN));
    SHARE.set(ROOM.get() / SMALL_RUNS_SHARE / cores);
}

/// Calls `measure` while no large run holds memory, which would count against the next one.
pub fn between_large_runs<R>(measure: impl FnOnce() -> R) -> R {
    let _guard = LARGE_RUN.lock();
    measure()
}

/// A run or a compilation. Its turn ends with it.
pub struct Run(());

impl Run {
    pub fn begin(heap_bytes: usize) -> Self {
        HEAP_BEFORE.set(Some(heap_bytes));
        Self(())
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        HEAP_BEFORE.set(None);
        if let Some(turn) = TURN.take()
            && turn.peak_bytes > UNTRIMMED_BYTES_MAX
        {
            runtime::trim_malloc();
        }
    }
}

/// The most that a run's heap may grow. As much again is for what it builds outside: a command, an
/// encoded value or its reply.
#[inline]
pub fn bytes_max() -> usize {
    ROOM.get() / 2
}

/// Whether a run may build `bytes` outside its heap.
#[inline]
pub fn admits(bytes: usize) -> bool {
    wait_if_large(bytes);
    bytes <= bytes_max()
}

/// Called after each allocation, before its memory is touched.
#[inline]
pub fn note_heap(bytes: usize) {
    if let Some(before) = HEAP_BEFORE.get() {
        wait_if_large(bytes.saturating_sub(before));
    }
}

#[inline]
fn wait_if_large(bytes: usize) {
    if bytes > SHARE.get() {
        take_turn(bytes);
    }
}

#[cold]
fn take_turn(bytes: usize) {
    debug_assert!(HEAP_BEFORE.get().is_some(), "only a run ends a turn");
    TURN.with_borrow_mut(|turn| {
        let turn = turn.get_or_insert_with(|| Turn {
            _guard: LARGE_RUN.lock().unwrap_or_else(PoisonError::into_inner),
            peak_bytes: 0,
        });
        turn.peak_bytes = turn.peak_bytes.max(bytes);
    });
}

/// The compiler cannot be stopped, so its memory is estimated beforehand.
pub fn check_text(text: &[u8]) -> Result<(), Error> {
    let tokens = tokens::of(text).filter(|token| !tokens::is_blank(token));
    let needed = COMPILED_BYTES_PER_BYTE * text.len() + COMPILED_BYTES_PER_TOKEN * tokens.count();
    if needed > ROOM.get() {
        return Err(Error::new(format!(
            "compiling the script needs about {} MiB, and the node has {} MiB left for it; pass data as \
             arguments, or give the node more memory",
            needed >> 20,
            ROOM.get() >> 20
        ))
        .refused(Refusal::WorkLimit));
    }
    wait_if_large(needed);
    Ok(())
}
