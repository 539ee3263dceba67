//! Whether one [watched](super::watching) member responds.

/// After so many half heartbeats of silence a member is unresponsive. It has missed two pings then.
const SILENT_HALVES: u64 = 3;

/// What this node has heard of one process.
#[derive(Debug, Default)]
pub(super) struct Watch {
    heard_ms: Option<u64>,
    pinged_ms: u64,
    pub(super) is_responsive: bool,
}

impl Watch {
    pub(super) fn hear(&mut self, now_ms: u64) {
        self.heard_ms = Some(now_ms);
    }

    /// Returns whether the verdict has changed.
    pub(super) fn judge(&mut self, now_ms: u64, half_ms: u64) -> bool {
        let is_recent = |heard_ms| now_ms.saturating_sub(heard_ms) < SILENT_HALVES * half_ms;
        let is_responsive = self.heard_ms.is_some_and(is_recent);
        std::mem::replace(&mut self.is_responsive, is_responsive) != is_responsive
    }

    pub(super) fn takes_ping(&mut self, now_ms: u64, half_ms: u64) -> bool {
        let last_ms = self.pinged_ms.max(self.heard_ms.unwrap_or(0));
        let is_due = now_ms.saturating_sub(last_ms) >= half_ms;
        if is_due {
            self.pinged_ms = now_ms;
        }
        is_due
    }
}
