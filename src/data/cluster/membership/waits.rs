//! What [`super::tenure`] has to know of the past.

use super::DEAD_HEARTBEATS;
use super::member::Member;
use super::members::Members;
use super::room::Room;
use super::situation::Situation;
use crate::mutation::{Mutation, planted};

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// How many members drain, or have drained and keep their places.
    leavers: usize,
    /// Until when a handover waits for further leavers.
    stop_window_end_ms: Option<u64>,
    /// When this node last reached no majority.
    cut_off_ms: Option<u64>,
    room: Room,
}

impl Waits {
    /// Returns whether a wait has ended.
    pub(super) fn follow(&mut self, situation: Situation<'_>) -> bool {
        let (members, now_ms) = (situation.members, situation.members.now_ms);
        if members.me.standing.has_full_grace {
            self.room.follow(situation);
            // Suspects do not count. Members whose requests arrive stay suspects, even if none of them can be reached.
            let is_cut_off = !members.draining && !situation.sees_majority();
            if members.all().any(|it| !it.state.is_probed()) && is_cut_off {
                self.cut_off_ms = Some(now_ms);
            }
        }
        let leavers = members
            .all()
            .filter(|it| it.state.is_placed() && members.drains(it))
            .count();
        let window_ms = members.config.stop_window_ms;
        if leavers > std::mem::replace(&mut self.leavers, leavers) && window_ms > 0 {
            self.stop_window_end_ms = Some(now_ms.saturating_add(window_ms));
        }
        self.stop_window_end_ms
            .take_if(|end_ms| now_ms >= *end_ms)
            .is_some()
    }

    pub(super) fn room(&self) -> &Room {
        &self.room
    }

    /// A node that was cut off takes all others for long dead, until it has heard from each.
    pub(super) fn is_just_back(&self, members: &Members) -> bool {
        let is_recent = |since_ms| !members.heartbeats_passed(DEAD_HEARTBEATS, since_ms);
        self.cut_off_ms.is_some_and(is_recent) && !planted(Mutation::RemoveOnReturn)
    }

    /// In a full stop, a handover would crowd all data onto the last members, which evict it, and whose floors
    /// then deny what the first have saved. A member cannot tell a full stop from a scale-in. So with snapshots,
    /// no handover begins until no further member has begun to drain for a while.
    pub(super) fn may_be_full_stop(&self, situation: Situation<'_>) -> bool {
        let is_replaced = |it: &Member| {
            situation.members.drains(it) && !situation.target().contains(&it.identity.id)
        };
        self.stop_window_end_ms.is_some()
            && !situation.owners().any(is_replaced)
            && !planted(Mutation::HandOverInFullStop)
    }
}
