//! Reaps orphans, as process 1 of a PID namespace must: a process whose parent has ended becomes its child,
//! and stays in the process table, as a zombie, until process 1 waits for it.
//!
//! The node is PID 1 in its container image, where probes and operators' commands can leave
//! orphans. It starts no children itself, so it reaps only as PID 1.

use rustix::io::Errno;
use rustix::process::{WaitOptions, getpid, wait};

/// Whether orphans become children of this process.
pub fn adopts_orphans() -> bool {
    getpid().is_init()
}

/// Waits for all children that have ended.
pub fn reap_orphans() {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            // The others still run, or (ECHILD) there are none.
            Ok(None) | Err(_) => return,
        }
    }
}
