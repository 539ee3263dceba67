//! The limits of the script that runs on this thread. A run that exceeds one stays stopped, whatever
//! errors it catches.
//!
//! Time is the thread's CPU time, so a script loses none while the node is preempted or throttled.
//! Reading that clock is a system call. So the wall clock decides when to read it, and a script that
//! ends within [`INTERVAL`] never does.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::room;
use crate::redis::reply::Error;
use crate::runtime::thread_cpu;
use crate::settings::ScriptCpuLimit;
use crate::telemetry::refusals::Refusal;

/// What a run may allocate, besides room for its inputs.
pub const MEMORY_BYTES_MAX: usize = 32 << 20;

/// The time between two readings of the CPU time.
const INTERVAL: Duration = Duration::from_micros(200);

/// The steps between two readings of the wall clock.
const STEPS_PER_CHECK: u32 = 8;

/// Why a run was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    CpuTime,
    Memory,
    /// The host refused a command, and has the error.
    Refused,
    /// It needs much memory beside another large run, and has to run again after that.
    PutOff,
}

#[derive(Clone, Copy)]
struct Clocks {
    limit: Duration,
    next_reading: Instant,
    /// The CPU time at which the run is stopped. `None` before the first reading.
    deadline: Option<Duration>,
    /// How far commands may still move the deadline.
    for_commands: Duration,
    /// The wall time of the commands since the last reading.
    in_commands: Duration,
    /// The first and the last reading.
    readings: Option<(Duration, Duration)>,
}

thread_local! {
    static STEPS_LEFT: Cell<u32> = const { Cell::new(0) };
    static STOP: Cell<Option<Stop>> = const { Cell::new(None) };
    static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
}

/// Begins a run.
pub fn start(limit: ScriptCpuLimit) {
    STEPS_LEFT.set(STEPS_PER_CHECK);
    STOP.set(None);
    CLOCKS.set(Some(Clocks {
        limit: limit.run(),
        next_reading: Instant::now() + INTERVAL,
        deadline: None,
        for_commands: limit.commands(),
        in_commands: Duration::ZERO,
        readings: None,
    }));
}

/// Stops the run. The first reason counts.
pub fn stop(reason: Stop) {
    let is_put_off = reason == Stop::Memory && room::puts_off();
    STOP.set(
        STOP.get()
            .or(Some(if is_put_off { Stop::PutOff } else { reason })),
    );
    check_soon();
}

pub fn stopped() -> Option<Stop> {
    STOP.get()
}

/// Whether this thread's last run was stopped for its CPU time or memory.
pub fn exceeded_limit() -> bool {
    matches!(stopped(), Some(Stop::CpuTime | Stop::Memory))
}

/// Whether this thread's last run was [put off](super::room).
pub fn was_put_off() -> bool {
    stopped() == Some(Stop::PutOff)
}

/// The CPU time of this thread's last run, roughly. `None` if it was too short to be measured.
pub fn last_cpu_time() -> Option<Duration> {
    let (first, last) = CLOCKS.get()?.readings?;
    Some(last - first + INTERVAL)
}

/// Makes the next step read the clock, after work that may have been long.
pub fn check_soon() {
    STEPS_LEFT.set(0);
}

/// Counts a step: a call, a turn of a loop, or a value that is converted. Returns whether the run may
/// go on.
#[inline]
pub fn step() -> bool {
    match STEPS_LEFT.get().checked_sub(1) {
        Some(left) => {
            STEPS_LEFT.set(left);
            true
        }
        None => check(),
    }
}

/// Counts a step of a library function that has written `bytes` so far.
///
/// # Errors
///
/// If the run must end.
#[inline]
pub fn step_after(bytes: usize) -> Result<(), &'static str> {
    if bytes > MEMORY_BYTES_MAX || !room::admits(bytes) {
        stop(Stop::Memory);
    }
    step().then_some(()).ok_or("the script was stopped")
}

fn check() -> bool {
    let now = Instant::now();
    if let Some(mut clocks) = CLOCKS.get().filter(|clocks| now >= clocks.next_reading) {
        let used = thread_cpu();
        // A command that was preempted has taken more wall time than CPU time.
        let since = (clocks.readings).map_or(Duration::ZERO, |(_, last)| used - last);
        let exempt = std::mem::take(&mut clocks.in_commands).min(since);
        let exempt = exempt.min(clocks.for_commands);
        clocks.for_commands -= exempt;
        let deadline = clocks.deadline.get_or_insert(used + clocks.limit);
        *deadline += exempt;
        if used > *deadline {
            stop(Stop::CpuTime);
        }
        clocks.readings = Some((clocks.readings.map_or(used, |(first, _)| first), used));
        clocks.next_reading = now + INTERVAL;
        CLOCKS.set(Some(clocks));
    }
    let may_go_on = stopped().is_none();
    if may_go_on {
        STEPS_LEFT.set(STEPS_PER_CHECK);
    }
    may_go_on
}

/// Runs a command of the script, whose time depends on the stored value and not on the script.
pub fn command<R>(run: impl FnOnce() -> R) -> R {
    let Some(mut clocks) = CLOCKS.get().filter(|it| it.deadline.is_some()) else {
        return run();
    };
    let began = Instant::now();
    let result = run();
    clocks.in_commands += began.elapsed();
    CLOCKS.set(Some(clocks));
    result
}

/// The error for a run that took more than `limit`.
pub fn out_of_time(limit: Duration) -> Error {
    Error::new(format!(
        "the script was stopped after {limit:?} of CPU time, and nothing was changed; see HYPERCACHE_SCRIPT_CPU_LIMIT"
    )).refused(Refusal::ScriptCpu)
}

pub fn out_of_memory() -> Error {
    let (bytes, reason) = match room::bytes_max() {
        left @ ..MEMORY_BYTES_MAX => (left, "; the node's memory limit leaves no more for it"),
        _ => (MEMORY_BYTES_MAX, ""),
    };
    let mib = bytes >> 20;
    Error::new(format!(
        "the script was stopped because it needs more than {mib} MiB, and nothing was changed{reason}"
    ))
    .refused(Refusal::WorkLimit)
}
