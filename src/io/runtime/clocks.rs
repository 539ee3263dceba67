//! The clocks of this machine, and the one that the cluster shares. [`crate::clock`] says what each is
//! for.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::clock::UnixMs;
use crate::hash::KeyHash;

/// A smaller skew between machines cannot be told from the delay of their messages.
const SKEW_MS_MIN: u64 = 1_000;

/// How far the median of the members' wall clocks is ahead of the boot clock, or 0 if that is unknown.
/// Unlike the skew, it stays right when this machine's wall clock steps.
static MEDIAN_AHEAD_MS: AtomicI64 = AtomicI64::new(0);

/// May step at any time.
pub fn wall_time() -> UnixMs {
    UnixMs(wall_micros() / 1000)
}

/// [`wall_time`] in microseconds.
fn wall_micros() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    since.as_micros() as u64
}

/// Records that the median of the members' wall clocks reads `median` when the boot clock reads `boot_ms`.
pub fn set_median_wall(boot_ms: u64, median: UnixMs) {
    let ahead_ms = (median.0 as i64).wrapping_sub(boot_ms as i64);
    MEDIAN_AHEAD_MS.store(ahead_ms, Ordering::Relaxed);
}

/// How far `wall`, a fresh reading of the wall clock, is ahead of the members' median; 0 unless certain.
pub fn wall_skew_ms(wall: UnixMs) -> i64 {
    let ahead_ms = MEDIAN_AHEAD_MS.load(Ordering::Relaxed);
    let skew_ms = (wall.0.wrapping_sub(boot_ms()) as i64).saturating_sub(ahead_ms);
    let is_certain = ahead_ms != 0 && skew_ms.unsigned_abs() >= SKEW_MS_MIN;
    if is_certain { skew_ms } else { 0 }
}

/// The wall clock in microseconds, or the members' median if this machine's wall clock is wrong.
pub fn corrected_wall_micros() -> u64 {
    let wall = wall_micros();
    if wall_skew_ms(UnixMs(wall / 1000)) == 0 {
        return wall;
    }
    let ahead_micros = MEDIAN_AHEAD_MS.load(Ordering::Relaxed).saturating_mul(1000);
    let since = boot_time();
    let boot_micros = since.tv_sec as u64 * 1_000_000 + since.tv_nsec as u64 / 1000;
    boot_micros.saturating_add_signed(ahead_micros)
}

/// Milliseconds since the machine started, suspended ones included. Nobody can set this clock.
pub fn boot_ms() -> u64 {
    BootNs::now().as_ms()
}

/// A reading of the boot clock in nanoseconds. Requests are timed with it: it also gives cluster time, and a
/// difference is one subtraction, unlike that of two `Instant`s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootNs(pub u64);

impl BootNs {
    #[inline]
    pub fn now() -> Self {
        let since = boot_time();
        Self(since.tv_sec as u64 * 1_000_000_000 + since.tv_nsec as u64)
    }

    #[inline]
    pub fn as_ms(self) -> u64 {
        self.0 / 1_000_000
    }

    #[inline]
    pub fn ns_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    #[inline]
    pub fn elapsed_ns(self) -> u64 {
        Self::now().ns_since(self)
    }
}

/// Through libc: in a static binary rustix does not find the vDSO, and makes a system call.
#[inline]
fn boot_time() -> libc::timespec {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: it writes one `timespec` to `time`. With a valid clock it cannot fail.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    time
}

/// Names the time since the machine started, by which two readings of [`boot_ms`] belong together; 0 if nothing does.
pub fn boot_id() -> u64 {
    let id = std::fs::read("/proc/sys/kernel/random/boot_id");
    id.map_or(0, |id| KeyHash::of(&id).0)
}

/// Cluster time, for all threads of this node. The control thread keeps it right.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    /// How far it is ahead of the boot clock, in milliseconds.
    ahead_ms: Arc<AtomicI64>,
}

impl ClusterClock {
    /// A clock that reads `now` when the boot clock reads `boot_ms`.
    pub fn at(boot_ms: u64, now: UnixMs) -> Self {
        let clock = Self {
            ahead_ms: Arc::default(),
        };
        clock.set(boot_ms, now);
        clock
    }

    #[inline]
    pub fn now(&self) -> UnixMs {
        self.at_boot_ms(boot_ms())
    }

    /// What it reads when the boot clock reads `boot_ms`.
    #[inline]
    pub fn at_boot_ms(&self, boot_ms: u64) -> UnixMs {
        UnixMs(boot_ms.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }

    /// Makes it read `now` when the boot clock reads `boot_ms`.
    pub fn set(&self, boot_ms: u64, now: UnixMs) {
        let ahead_ms = (now.0 as i64).wrapping_sub(boot_ms as i64);
        if self.ahead_ms.load(Ordering::Relaxed) != ahead_ms {
            self.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        }
    }
}
