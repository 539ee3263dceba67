//! Rides out a restart or an overload of a server.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::failure::Failure;

/// Longer than a cluster takes to notice a dead node, and than a pod takes to restart.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Lets the first SIGINT or SIGTERM end the command in order. A second one ends it at once.
pub fn catch_signals() -> io::Result<()> {
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, 130, Arc::clone(&INTERRUPTED))?;
        flag::register(signal, Arc::clone(&INTERRUPTED))?;
    }
    Ok(())
}

pub fn check_interrupt() -> Result<(), Failure> {
    match INTERRUPTED.load(Ordering::Relaxed) {
        true => Err(Failure::Interrupted),
        false => Ok(()),
    }
}

/// Repeats `attempt` while it fails with [`Failure::Unavailable`], for [`PATIENCE`] at most.
pub fn retrying<T>(mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let (started, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        check_interrupt()?;
        match attempt() {
            Err(Failure::Unavailable(_)) if started.elapsed() < PATIENCE => thread::sleep(pause),
            result => return result,
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}
