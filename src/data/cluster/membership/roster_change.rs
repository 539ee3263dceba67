//! A node's rosters, and its stage between them. [`super::placing`] decides when to take a step.
//!
//! ```text
//!   Settled ──turn──► Joint ──advance──► Ready ──advance──► Switched ──finish──► Settled
//!      ▲                │                  │
//!      └──────turn──────┴──────────────────┘        (or to Joint, with another target)
//! ```
//!
//! [`RosterChange::settle`] and [`RosterChange::resume`] take over the state of a peer, from any stage.
//! A change that is [sealed](super::sealing) advances no more.

use super::roster::Roster;

/// A node's stage in a rebalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Reads from the old roster and writes to both.
    Joint,
    /// Like Joint, but all serving nodes hold their partitions in the new roster. The node no
    /// longer aborts on its own.
    Ready,
    /// Reads from the new roster and writes to both.
    Switched,
    /// Uses a single roster.
    #[default]
    Settled,
}

impl Stage {
    /// Whether the old roster is read from, and the new one only written to.
    pub fn reads_old(self) -> bool {
        matches!(self, Self::Joint | Self::Ready)
    }
}

#[derive(Debug, Default)]
pub(super) struct RosterChange {
    /// Rosters settled so far, including `base`; 0 before joining.
    epoch: u64,
    base: Roster,
    /// The same as `base` when settled.
    target: Roster,
    stage: Stage,
    /// Whether this process chose the target. If it adopted it from a peer instead, it cannot know
    /// what this node announced before a restart.
    turned_here: bool,
    /// See [`Standing::attempt`](super::Standing::attempt).
    attempt: u32,
    /// See [`Situation::copying`](super::Situation::copying).
    copying: u64,
    is_sealed: bool,
    /// Whether all are known to have switched.
    is_closing: bool,
}

impl RosterChange {
    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) fn base(&self) -> &Roster {
        &self.base
    }

    pub(super) fn target(&self) -> &Roster {
        &self.target
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn is_turned_here(&self) -> bool {
        self.turned_here
    }

    pub(super) fn attempt(&self) -> u32 {
        self.attempt
    }

    pub(super) fn copying(&self) -> u64 {
        self.copying
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    pub(super) fn seal(&mut self) {
        debug_assert_ne!(self.stage, Stage::Settled);
        self.is_sealed = true;
    }

    /// Starts a rebalance to `wanted`, or aborts if that is the old roster.
    pub(super) fn turn(&mut self, wanted: Roster) {
        debug_assert_ne!(self.stage, Stage::Switched, "nobody goes back from there");
        if wanted.is_like(&self.base) {
            return self.enter(Stage::Settled, self.base.clone());
        }
        self.attempt += 1;
        self.enter(Stage::Joint, wanted.after(&self.base));
        self.turned_here = true;
    }

    pub(super) fn set_copying(&mut self, participants: u64) {
        debug_assert!(self.stage.reads_old(), "copying ends with the switch");
        self.copying = participants;
    }

    /// Goes from Joint to Ready, or from Ready to Switched.
    pub(super) fn advance(&mut self) {
        debug_assert!(self.stage.reads_old());
        debug_assert!(!self.is_sealed, "a vote is final");
        debug_assert_ne!(self.copying, 0, "not all write to the new roster");
        self.stage = match self.stage {
            Stage::Joint => Stage::Ready,
            _ => Stage::Switched,
        };
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(super) fn begin_closing(&mut self) {
        debug_assert_eq!(self.stage, Stage::Switched);
        self.is_closing = true;
    }

    pub(super) fn finish(&mut self) {
        debug_assert_eq!(self.stage, Stage::Switched);
        self.settle(self.epoch.saturating_add(1), self.target.clone());
    }

    /// Takes `roster` without a rebalance.
    pub(super) fn settle(&mut self, epoch: u64, roster: Roster) {
        debug_assert!(!roster.members.is_empty(), "keys need an owner");
        self.epoch = epoch;
        self.base = roster.clone();
        self.enter(Stage::Settled, roster);
    }

    /// Joins the rebalance that a peer is in, from the roster that was just settled.
    pub(super) fn resume(&mut self, stage: Stage, target: Roster) {
        debug_assert!(self.stage == Stage::Settled && stage != Stage::Settled);
        debug_assert!(!target.is_like(&self.base));
        self.enter(stage, target);
    }

    fn enter(&mut self, stage: Stage, target: Roster) {
        self.stage = stage;
        self.target = target;
        self.copying = 0;
        self.turned_here = false;
        self.is_sealed = false;
        self.is_closing = false;
    }
}
