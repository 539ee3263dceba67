//! Leaves behind an owner that keeps operations waiting, and tells it so ([`crate::cluster::lag`]).
//!
//! Three things wait for one particular owner: the reply to a write (`spread`), and the first
//! requests of a conditional write and of a lease. All three go on without an owner that is behind.
//! Only writes leave it behind.
//!
//! That owner may lack acknowledged writes, so it forwards its reads. It also declines to be a first
//! owner, which brings the nodes that still find it prompt to the same choice as the others.

use super::{Call, Coordinator, Lane, Targets, Work};
use crate::clock::{SteadyMs, UnixMs};
use crate::cluster::message::{PeerOp, WriteOp};
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

/// The first [`PROTOCOL`](crate::cluster::membership::PROTOCOL) with [`PeerOp::Behind`].
const NOTICES: u8 = 8;
/// How long an owner is behind after a notice.
const NOTICE_MS: u64 = 3_000;
/// The most that one tick adds to a wait. If a tick is later, this core has stalled, not its peer.
const STEP_MS_MAX: u64 = 25;
/// A wait is a delay once it is this much longer than a late frame. It then spans two ticks.
const DELAY_MS: u64 = 20;
/// A wait is a stall once it is this much longer than a late frame.
const STALL_MS: u64 = 50;

/// The clock by which waits for an owner are timed. It advances with ticks.
#[derive(Debug, Default)]
pub(super) struct WaitClock {
    now: SteadyMs,
    last_tick: SteadyMs,
}

impl WaitClock {
    #[inline]
    pub(super) fn now(&self) -> SteadyMs {
        self.now
    }

    /// Returns the step.
    fn tick(&mut self, steady: SteadyMs) -> u64 {
        let step_ms = steady.since(self.last_tick).min(STEP_MS_MAX);
        (self.now, self.last_tick) = (self.now.later(step_ms), steady);
        step_ms
    }
}

impl Coordinator {
    /// Whether a peer has left this core behind.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.reads.behind_until.is_some()
    }

    /// The reachable peers that this core has left behind.
    pub fn peers_behind(&self) -> impl Iterator<Item = NodeIx> {
        let nodes = self.view.nodes().map(|(node, _)| node);
        nodes.filter(|&node| self.view.reachable(node) && !self.waits_for(node))
    }

    #[inline]
    pub(super) fn waits_for(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_none_or(|link| link.lag.is_awaited())
    }

    /// Whether an owner may be a key's first owner.
    pub(super) fn may_lead(&self, node: NodeIx) -> bool {
        if node == self.view.me() {
            return !self.is_behind();
        }
        let link = self.peers.links.get(node.index());
        link.is_some_and(|link| link.lag.may_lead(self.steady.now()))
    }

    /// The bit of the owner that admits one conditional write at a time.
    pub(super) fn first_owner(&self, targets: &Targets) -> u32 {
        let in_reach = self.in_reach(targets);
        let mut owners = targets.among(in_reach);
        let first = owners.find(|&(_, owner)| self.may_lead(owner));
        first.map_or(in_reach & in_reach.wrapping_neg(), |(bit, _)| bit)
    }

    /// Keeps a hint of a write that an owner did not get, and leaves that owner behind.
    pub(super) fn note_missed(&mut self, node: NodeIx, write: &WriteOp<'_>) {
        self.keep_hint(node, write);
        self.leave_behind(node);
    }

    fn leave_behind(&mut self, node: NodeIx) {
        if let Some(link) = self.peers.links.get_mut(node.index()) {
            self.counters.left_behind += u64::from(link.lag.leave_behind(self.steady.now()));
        }
    }

    /// Handles [`PeerOp::Behind`].
    pub(in crate::cluster) fn handle_notice(&mut self) {
        if planted(Mutation::IgnoreNotice) {
            return;
        }
        if !self.is_behind() {
            self.local.shard_mut().revoke_permits();
        }
        self.reads.behind_until = Some(self.steady.now().later(NOTICE_MS));
    }

    /// A warned peer knows that it is behind, so no write need wait for it.
    pub(super) fn notice_answered(&mut self, node: NodeIx) {
        if self.peers.links[node.index()].lag.is_warned() {
            self.leave_behind(node);
        }
    }

    /// Judges every peer by how long operations have waited for it, and sends the notices.
    pub(super) fn judge_peers(&mut self, now: UnixMs) {
        let steady = self.steady.now();
        let knows_notices = self.view.protocol() >= NOTICES;
        self.reads
            .behind_until
            .take_if(|until| steady >= *until || !knows_notices);
        let step_ms = self.peers.wait_clock.tick(steady);
        let late_ms = self.peers.hedging.late_ms;
        let waits = self.long_waits(late_ms + DELAY_MS);
        for node in (0..self.peers.links.len()).map(|index| NodeIx(index as u16)) {
            let waited_ms = waits.get(node.index()).copied().unwrap_or(0);
            let lacks_nothing = self.hints.len_for(node) == 0;
            let link = &mut self.peers.links[node.index()];
            let keeps_up = lacks_nothing && link.data.is_up() && !link.latency.is_slow(steady);
            link.lag.tick(step_ms, waited_ms > 0, keeps_up, steady);
            if waited_ms >= late_ms + STALL_MS || link.lag.is_warned() && !knows_notices {
                self.leave_behind(node);
            }
            if knows_notices
                && self.peers.links[node.index()].lag.is_due_notice(steady)
                && self.push(node, Lane::Data, Call::Repair, &PeerOp::Behind)
            {
                self.peers.links[node.index()].lag.notice_sent(steady);
            }
        }
        if !waits.is_empty() {
            self.go_on_without_laggards(now);
        }
    }

    /// The longest wait for each peer, if it exceeds `least_ms`. Empty if none does.
    fn long_waits(&self, least_ms: u64) -> Vec<u64> {
        let mut waits = Vec::new();
        if self.operations.is_empty() {
            return waits;
        }
        let mut note = |node: NodeIx, since: SteadyMs| {
            let waited_ms = self.peers.wait_clock.now().since(since);
            if waited_ms > least_ms {
                waits.resize(self.peers.links.len(), 0);
                waits[node.index()] = waited_ms.max(waits[node.index()]);
            }
        };
        // A write has seen other owners answer. A first request has not, and may be late because of
        // this node's own network. That must not leave behind one peer after another.
        let blames_first = self.peers_behind().next().is_none();
        for pending in &self.operations.pending {
            let first = match &pending.work {
                Work::Spread(work) => {
                    work.open_owners().for_each(|node| note(node, work.since));
                    None
                }
                Work::Change(work) => work.awaited_first_owner(),
                // A stampede makes a grantor late, and must not get a second lease for it.
                Work::Lease(work) if !self.waits_for(work.grantor) => {
                    Some((work.grantor, work.since))
                }
                _ => None,
            };
            if let Some((node, since)) = first
                && (blames_first || !self.waits_for(node))
            {
                note(node, since);
            }
        }
        waits
    }

    fn go_on_without_laggards(&mut self, now: UnixMs) {
        for slot in 0..self.operations.pending.len() {
            match &self.operations.pending[slot].work {
                Work::Spread(_) => self.check_spread(slot),
                Work::Change(_) => self.pass_over_first_owner(slot),
                Work::Lease(_) => self.pass_over_grantor(slot, now),
                _ => {}
            }
        }
    }
}
