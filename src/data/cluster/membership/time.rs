//! Cluster time: the clock that all members share.
//!
//! Each node keeps cluster time as an offset from its boot clock, which neither an administrator
//! nor NTP sets. The wall clock gives only the initial value. Every message carries the sender's
//! time, and a node follows the *median* of its peers' times and its own:
//!
//! - A starting node adopts the time of the joined members, whatever its wall clock says.
//! - A node whose machine was suspended catches up.
//! - A minority with arbitrarily wrong clocks cannot move the others.
//! - At founding, the majority of wall clocks decides. If all are wrong, cluster time stays wrong.
//!   That is harmless, because users see times converted to the wall clock of the node they ask.
//!
//! Network delay and process stalls make a reported time late, never early. So a joined node steps
//! forward at once, but steps back only after leading the median by more than [`AHEAD_MS_MAX`] for
//! [`AHEAD_HEARTBEATS`].
//!
//! Wall clocks are compared too, to warn operators of a wrong one.

use super::clocks::Clocks;
use super::members::Members;
use crate::clock::{FOUNDED_AT_MAX, SteadyClock, UnixMs};
use crate::mutation::{Mutation, planted};

/// How far a node may lead the median without stepping back.
const AHEAD_MS_MAX: i64 = 1_000;
/// Heartbeats a larger lead must last before the node steps back.
const AHEAD_HEARTBEATS: u64 = 10;

/// This node's clocks.
#[derive(Debug)]
pub struct ClusterClock {
    steady: SteadyClock,
    started_ms: u64,
    offsets: Clocks,
    wall_is_known: bool,
    /// The cluster offset that this node has brought along, while no node has joined.
    proposed: Option<i64>,
    /// When this node's cluster time got too far ahead of the median.
    ahead_since_ms: Option<u64>,
}

impl ClusterClock {
    pub(super) fn new(boot_ms: u64, heartbeat_ms: u64) -> Self {
        Self {
            steady: SteadyClock::new(UnixMs(boot_ms), heartbeat_ms),
            started_ms: boot_ms,
            offsets: Clocks::default(),
            wall_is_known: false,
            proposed: None,
            ahead_since_ms: None,
        }
    }

    /// Takes a reading of the boot clock. Returns the time without this process's stalls.
    pub(super) fn advance(&mut self, boot_ms: u64) -> u64 {
        let passed = self.steady.advance(UnixMs(boot_ms));
        self.started_ms.saturating_add(passed.0)
    }

    /// The latest reading of the boot clock.
    pub(super) fn boot_ms(&self) -> u64 {
        self.steady.told().0
    }

    /// The cluster time when this machine's boot clock reads `boot_ms`.
    pub fn time_at(&self, boot_ms: u64) -> UnixMs {
        let ahead = match planted(Mutation::FollowWall) {
            true => self.offsets.wall,
            false => self.offsets.cluster,
        };
        UnixMs(boot_ms.saturating_add_signed(ahead))
    }

    /// The cluster time of the latest call.
    pub(in crate::cluster) fn now(&self) -> UnixMs {
        self.time_at(self.boot_ms())
    }

    /// The time in this node's messages. Founders tell their own times, because medians of medians need never agree.
    pub(super) fn to_tell(&self, members: &Members) -> UnixMs {
        match self.proposed.filter(|_| !members.joined) {
            Some(ahead) => UnixMs(self.boot_ms().saturating_add_signed(ahead)),
            None => self.now(),
        }
    }

    /// The local wall time at `boot_ms`, extrapolated from the last reading.
    pub(super) fn wall_at(&self, boot_ms: u64) -> UnixMs {
        UnixMs(boot_ms.saturating_add_signed(self.offsets.wall))
    }

    /// Records the wall clock. Call before the first message, to initialize cluster time, and
    /// periodically afterwards.
    pub fn set_wall(&mut self, boot_ms: u64, wall: UnixMs) {
        self.offsets.wall = (wall.0 as i64).wrapping_sub(boot_ms as i64);
        if !std::mem::replace(&mut self.wall_is_known, true) {
            self.set_time(boot_ms, wall.min(FOUNDED_AT_MAX));
        }
    }

    /// Sets the cluster time.
    pub(super) fn set_time(&mut self, boot_ms: u64, time: UnixMs) {
        self.offsets.cluster = (time.0 as i64).wrapping_sub(boot_ms as i64);
        self.proposed = None;
    }

    /// How far this machine's wall clock is ahead of the members' median, in milliseconds.
    pub(super) fn wall_offset_ms(&self, members: &Members) -> i64 {
        let others = members.others.values();
        let others = others.filter(|peer| peer.member.state.is_probed());
        let walls = others.filter_map(|peer| Some(peer.clocks?.wall));
        let most = median(walls.chain([self.offsets.wall]));
        self.offsets.wall.saturating_sub(most.unwrap_or_default())
    }

    /// Follows the median time of the joined members or, if there are none, of all live members.
    pub(super) fn agree(&mut self, members: &Members) {
        let others = || {
            let there = members.others.values();
            let there = there.filter(|peer| peer.member.state.is_probed());
            let told = there.filter_map(|peer| Some((peer.member.standing, peer.clocks?)));
            told.map(|(standing, it)| (standing.serves() && it.has_joined, it.cluster))
        };
        let is_known = members.joined || others().any(|(serves, _)| serves);
        self.proposed = (!is_known).then(|| self.proposed.unwrap_or(self.offsets.cluster));
        let own = (self.proposed).or(members.joined.then_some(self.offsets.cluster));
        let others = others().filter(|(serves, _)| !is_known || *serves);
        let Some(most) = median(others.map(|(_, cluster)| cluster).chain(own)) else {
            return;
        };
        let ahead = self.offsets.cluster.saturating_sub(most);
        if ahead <= AHEAD_MS_MAX {
            self.ahead_since_ms = None;
        }
        let since_ms = *self.ahead_since_ms.get_or_insert(members.now_ms);
        if !members.joined || ahead < 0 || members.heartbeats_passed(AHEAD_HEARTBEATS, since_ms) {
            self.offsets.cluster = most;
        }
    }
}

/// The upper median, since a clock that was paused is behind.
fn median(values: impl Iterator<Item = i64>) -> Option<i64> {
    let mut values: Vec<_> = values.collect();
    let middle = values.len() / 2;
    if values.is_empty() {
        return None;
    }
    Some(*values.select_nth_unstable(middle).1)
}
