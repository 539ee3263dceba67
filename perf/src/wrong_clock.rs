//! Preloaded into a node, sets its wall clock: it is ahead by as many seconds as the file says that has
//! the node's id for a name, in the folder `WRONG_CLOCKS`, or behind. No other clock changes.
//!
//! A library of its own, which `wall_clocks.rs` compiles.

use std::ffi::{c_int, c_long};
use std::path::Path;

/// As the C library has it.
#[repr(C)]
pub struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
}

#[cfg(target_arch = "x86_64")]
const CLOCK_GETTIME: c_long = 228;
#[cfg(target_arch = "aarch64")]
const CLOCK_GETTIME: c_long = 113;
const REALTIME: c_int = 0;

fn ahead() -> Option<c_long> {
    let [folder, node] = ["WRONG_CLOCKS", "HYPERCACHE_NODE_ID"].map(std::env::var_os);
    let file = Path::new(&folder?).join(node?);
    std::fs::read_to_string(file).ok()?.parse().ok()
}

/// Stands before the one of the C library.
///
/// # Safety
///
/// As `clock_gettime(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    // SAFETY: the caller's arguments, as they are.
    let result = unsafe { syscall(CLOCK_GETTIME, clock, time) };
    if clock == REALTIME && result == 0 {
        // SAFETY: the kernel has just written there.
        unsafe { (*time).seconds += ahead().unwrap_or(0) };
    }
    result as c_int
}
