//! Decides whether a frame that no request waits for, such as one of writes at ONE, gathers more operations.
//!
//! Such a frame lingers only on a busy link, because on a quiet one it would gain nothing. It also never
//! lingers behind a published message, whose subscribers may read the written key on another node.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::runtime;

/// How long a frame lingers. The timer adds up to a millisecond.
const LINGER: Duration = Duration::from_millis(2);

/// A link is busy after it has sent [`BUSY_OPERATIONS`] within this time: four for each [`LINGER`].
const WINDOW_MS: u64 = 8;
const BUSY_OPERATIONS: usize = 16;

/// No frame lingers for this long after a message, so that only the first of a series waits for frames.
const AFTER_MESSAGE_MS: u64 = 10_000;

/// A publisher waits for the frames of a stalled core no more often than this, for a millisecond each time.
const WAITS_MAX: u32 = 10;

/// After so many frames have waited in vain for further requests, only each [`PROBE_EVERY`]th waits.
const LONE_FRAMES_MAX: u32 = 8;
const PROBE_EVERY: u32 = 16;

/// The recent operations of one link.
#[derive(Debug, Default)]
pub(super) struct LinkLoad {
    window_end_ms: u64,
    operations: usize,
    busy_until_ms: u64,
    /// Frames since the last one whose wait has brought requests.
    lone_frames: u32,
}

impl LinkLoad {
    pub(super) fn note_sent(&mut self, operations: usize, now_ms: u64) {
        if now_ms >= self.window_end_ms {
            (self.window_end_ms, self.operations) = (now_ms + WINDOW_MS, 0);
        }
        self.operations += operations;
        if self.operations >= BUSY_OPERATIONS {
            self.busy_until_ms = self.window_end_ms + WINDOW_MS;
        }
    }

    /// Whether an awaited frame is worth holding for the next turns. Must be asked once for each.
    pub(super) fn expects_requests(&mut self) -> bool {
        self.lone_frames = self.lone_frames.wrapping_add(1);
        self.lone_frames <= LONE_FRAMES_MAX || self.lone_frames.is_multiple_of(PROBE_EVERY)
    }

    pub(super) fn note_gathered(&mut self, has_gained: bool) {
        if has_gained {
            self.lone_frames = 0;
        }
    }

    pub(super) fn is_busy(&self, now_ms: u64) -> bool {
        now_ms < self.busy_until_ms
    }
}

/// The lingering frames of all cores. A write's frame is on its key's core, and a message on its publisher's.
#[derive(Debug, Default)]
pub struct Lingering {
    frames: AtomicUsize,
    forbidden_until_ms: AtomicU64,
}

impl Lingering {
    /// Holds a frame until it is `urgent`, or for [`LINGER`]. Returns false at once after a recent message.
    pub(super) async fn hold(&self, urgent: impl Future<Output = ()>) -> bool {
        let is_allowed = || runtime::boot_ms() >= self.forbidden_until_ms.load(SeqCst);
        if !is_allowed() {
            return false;
        }
        self.frames.fetch_add(1, SeqCst);
        // Checked again, so that either the frame sees a publisher or the publisher sees the frame.
        let lingers = is_allowed();
        if lingers {
            runtime::timeout(LINGER, urgent).await;
        }
        self.frames.fetch_sub(1, SeqCst);
        lingers
    }

    /// Lets the frames that linger leave before a message, and keeps later ones from lingering.
    pub async fn flush(&self) {
        let until_ms = runtime::boot_ms() + AFTER_MESSAGE_MS;
        if self.forbidden_until_ms.load(SeqCst) < until_ms {
            self.forbidden_until_ms.store(until_ms, SeqCst);
        }
        for _ in 0..WAITS_MAX {
            if self.frames.load(SeqCst) == 0 {
                return;
            }
            runtime::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a link is busy before each of 100 frames, which are a millisecond apart.
    fn busy_with(operations: usize) -> (Vec<bool>, LinkLoad) {
        let mut load = LinkLoad::default();
        let send = |now_ms| {
            let is_busy = load.is_busy(now_ms);
            load.note_sent(operations, now_ms);
            is_busy
        };
        (Vec::from_iter((0..100).map(send)), load)
    }

    #[test]
    fn a_write_each_millisecond_is_no_load() {
        assert!(!busy_with(1).0.contains(&true));
    }

    #[test]
    fn a_link_is_busy_while_its_load_lasts() {
        let (busy, load) = busy_with(2);
        assert_eq!(busy.iter().rposition(|is_busy| !is_busy), Some(7));
        assert!(!load.is_busy(100 + 2 * WINDOW_MS));
    }
}
