//! Whether this core waits for one peer, or has left it behind.
//!
//! ```text
//!          it delays operations again and again            it confirms a notice
//!  Prompt ──────────────────────────────────────► Warned ──────────────────────► Behind
//!    ▲ │                                                                          ▲ │
//!    │ └──────────────── it stalls one operation, or misses a write ──────────────┘ │
//!    └─────────────────────────── it has kept up for a while ───────────────────────┘
//! ```
//!
//! A peer that is not prompt gets notices, and serves no read alone until they stop. A warned peer
//! is awaited until it knows, so it never serves an old value. Only a stall leaves no time for that,
//! unless the peer is *responsive*: it answers pings on its other connection. Then it is warned too.

use crate::clock::SteadyMs;

/// A peer stays behind at least this long.
const BEHIND_MS_MIN: u64 = 1_000;
/// How often a notice is repeated.
const NOTICE_EVERY_MS: u64 = 500;
/// How long a notice may stay unconfirmed before other peers are asked to relay it. Theirs arrives before the writer has
/// waited out the read lease.
const RELAY_AFTER_MS: u64 = 100;
/// How long a peer that says it is behind is passed over.
const DEFERS_MS: u64 = 1_000;
/// How long a prompt answer to a ping counts.
const RESPONSIVE_MS: u64 = 50;
/// A peer may delay operations for 1/N of the time, which leaves the 99th percentile alone.
const DELAY_SHARE: u64 = 100;
/// Delays beyond that share at which a peer is warned.
const DELAYS_MS_MAX: u64 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Prompt,
    Warned,
    Behind,
}

/// One peer's standing with this core.
#[derive(Debug, Default)]
pub(super) struct Lag {
    standing: Standing,
    /// Recent delays in milliseconds, times [`DELAY_SHARE`].
    delays: u64,
    /// The earliest time at which the peer is prompt again.
    until: SteadyMs,
    /// Whether it has yet to be told that hints for it were lost.
    has_lost_hints: bool,
    next_notice: SteadyMs,
    /// When to ask relays; `None` unless a notice is unconfirmed.
    next_relay: Option<SteadyMs>,
    /// Whether a notice was confirmed or given to relays since the peer was last prompt.
    is_told: bool,
    defers_until: SteadyMs,
    responsive_until: SteadyMs,
}

impl Lag {
    pub(super) fn is_prompt(&self) -> bool {
        self.standing == Standing::Prompt
    }

    /// Whether a write waits for the peer after it has its quorum.
    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        self.standing != Standing::Behind
    }

    /// Whether the peer may be a key's first owner, which orders conditional writes and grants leases.
    #[inline]
    pub(super) fn may_lead(&self, now: SteadyMs) -> bool {
        self.is_awaited() && now >= self.defers_until
    }

    /// Records that the peer says another node has left it behind.
    pub(super) fn defer(&mut self, now: SteadyMs) {
        self.defers_until = now.later(DEFERS_MS);
    }

    /// Stops waiting for the peer. Returns whether it was awaited.
    pub(super) fn leave_behind(&mut self, now: SteadyMs) -> bool {
        self.until = now.later(BEHIND_MS_MIN);
        std::mem::replace(&mut self.standing, Standing::Behind) != Standing::Behind
    }

    /// Begins to tell a prompt peer that it is behind.
    pub(super) fn warn(&mut self, now: SteadyMs) {
        if self.is_prompt() {
            (self.standing, self.until) = (Standing::Warned, now.later(BEHIND_MS_MIN));
        }
    }

    /// The hints for a prompt peer are of writes that no client was promised.
    pub(super) fn note_lost_hints(&mut self) {
        self.has_lost_hints |= !self.is_prompt();
    }

    pub(super) fn has_lost_hints(&self) -> bool {
        self.has_lost_hints
    }

    pub(super) fn note_responsive(&mut self, now: SteadyMs) {
        self.responsive_until = now.later(RESPONSIVE_MS);
    }

    pub(super) fn is_responsive(&self, now: SteadyMs) -> bool {
        now < self.responsive_until
    }

    pub(super) fn is_warned(&self) -> bool {
        self.standing == Standing::Warned
    }

    /// Accounts for `step_ms`, in which the peer has delayed an operation or not. `keeps_up` is
    /// whether it has answered promptly for a while, and lacks no write.
    pub(super) fn tick(&mut self, step_ms: u64, delayed: bool, keeps_up: bool, now: SteadyMs) {
        self.delays = match delayed {
            true => self.delays + step_ms * DELAY_SHARE,
            false => self.delays.saturating_sub(step_ms),
        };
        if self.is_prompt() && self.delays >= DELAYS_MS_MAX * DELAY_SHARE {
            self.warn(now);
        } else if !self.is_prompt() && keeps_up && !self.has_lost_hints && now >= self.until {
            (self.standing, self.delays) = (Standing::Prompt, 0);
            (self.next_relay, self.is_told) = (None, false);
        }
    }

    pub(super) fn is_due_notice(&self, now: SteadyMs) -> bool {
        !self.is_prompt() && now >= self.next_notice
    }

    pub(super) fn await_confirmation(&mut self, now: SteadyMs) {
        self.next_relay.get_or_insert(now.later(RELAY_AFTER_MS));
    }

    pub(super) fn notice_confirmed(&mut self) {
        (self.next_relay, self.is_told) = (None, !self.is_prompt());
    }

    /// Whether the peer is behind, and would never learn it if this node ended now.
    pub(super) fn is_untold(&self) -> bool {
        !self.is_awaited() && !self.is_told
    }

    /// Whether to ask relays now.
    pub(super) fn begin_relay(&mut self, now: SteadyMs) -> bool {
        let is_due = self.next_relay.is_some_and(|at| now >= at);
        if is_due {
            (self.next_relay, self.is_told) = (Some(now.later(NOTICE_EVERY_MS)), true);
        }
        is_due
    }

    pub(super) fn notice_sent(&mut self, now: SteadyMs, tells_loss: bool) {
        self.has_lost_hints &= !tells_loss;
        self.next_notice = now.later(NOTICE_EVERY_MS);
    }
}
