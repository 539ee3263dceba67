//! The memory that the container leaves for scripts. In a small pod that is full, it is less than the limits of
//! a script on every core.
//!
//! So a run may use all of that room, but cores take turns at large runs. A run that outgrows its core's
//! share beside another large one is put off: it stops, and its request [waits](wait_to_run) and runs again. One
//! that cannot be put off blocks its thread until the large runs of other cores have ended, each within its CPU limit.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::meter::{self, Stop};
use super::tokens;
use crate::redis::reply::Error;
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

/// Other cores end their runs, and wake nobody.
const CHECK_EVERY: Duration = Duration::from_millis(1);

static LARGE_RUN: Mutex<()> = Mutex::new(());
/// Whether a run holds that lock.
static IS_RUNNING: AtomicBool = AtomicBool::new(false);
/// The last millisecond in which a request that was put off went on.
static RERUN_MS: AtomicU64 = AtomicU64::new(0);

/// What becomes of a run that outgrows its core's share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfLarge {
    Waits,
    MayBePutOff,
    IsPutOff,
}

struct Turn {
    _guard: MutexGuard<'static, ()>,
    peak_bytes: usize,
}

impl Drop for Turn {
    fn drop(&mut self) {
        IS_RUNNING.store(false, Relaxed);
    }
}

thread_local! {
    static ROOM: Cell<usize> = const { Cell::new(usize::MAX) };
    static SHARE: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The heap's size when the run began. `None` between runs.
    static HEAP_BEFORE: Cell<Option<usize>> = const { Cell::new(None) };
    static IF_LARGE: Cell<IfLarge> = const { Cell::new(IfLarge::Waits) };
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

/// Waits until a request that was put off may run again. It reserves nothing, because its key's owners may be slow.
/// Such requests go on one at a time, so that the next mostly finds the first running.
pub async fn wait_to_run() {
    loop {
        let now_ms = runtime::wall_time().0;
        if !IS_RUNNING.load(Relaxed) && RERUN_MS.swap(now_ms, Relaxed) != now_ms {
            return;
        }
        runtime::sleep(CHECK_EVERY).await;
    }
}

/// Lets the run that begins be put off, and returns by how much its heap may grow. An allocation can fail but
/// cannot be taken back, so beside a rival the limit is the core's share.
#[inline]
pub fn allow_put_off(bytes_max: usize) -> usize {
    if !has_rival() {
        IF_LARGE.set(IfLarge::MayBePutOff);
        return bytes_max;
    }
    IF_LARGE.set(IfLarge::IsPutOff);
    bytes_max.min(SHARE.get())
}

#[inline]
fn has_rival() -> bool {
    IS_RUNNING.load(Relaxed) && TURN.with_borrow(Option::is_none)
}

/// Whether the run is put off if it lacks memory.
pub fn puts_off() -> bool {
    IF_LARGE.get() == IfLarge::IsPutOff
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
        IF_LARGE.set(IfLarge::Waits);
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
    wait_if_large(bytes) && bytes <= bytes_max()
}

/// Called after each allocation, before its memory is touched.
#[inline]
pub fn note_heap(bytes: usize) {
    if let Some(before) = HEAP_BEFORE.get() {
        wait_if_large(bytes.saturating_sub(before));
    }
}

/// Returns false if the run is put off instead.
#[inline]
fn wait_if_large(bytes: usize) -> bool {
    bytes <= SHARE.get() || take_turn(bytes)
}

#[cold]
fn take_turn(bytes: usize) -> bool {
    debug_assert!(HEAP_BEFORE.get().is_some(), "only a run ends a turn");
    // A run that is stopped still touches the memory that it has just allocated.
    let may_stop = IF_LARGE.get() == IfLarge::MayBePutOff && bytes <= 2 * SHARE.get();
    if puts_off() || may_stop && has_rival() {
        meter::stop(Stop::PutOff);
        return false;
    }
    TURN.with_borrow_mut(|turn| {
        let turn = turn.get_or_insert_with(|| Turn {
            _guard: LARGE_RUN.lock().unwrap_or_else(PoisonError::into_inner),
            peak_bytes: 0,
        });
        IS_RUNNING.store(true, Relaxed);
        turn.peak_bytes = turn.peak_bytes.max(bytes);
    });
    true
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
