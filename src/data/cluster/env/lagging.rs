//! Finds slow peers. Leaves behind an owner that keeps operations waiting, and tells it so
//! ([`crate::cluster::lag`]).
//!
//! Three things wait for one particular owner: the reply to a write (`quorum::spread`), and the
//! first requests of a conditional write and of a lease. All three go on without an owner that is
//! behind. Only writes leave it behind.
//!
//! That owner may lack acknowledged writes, so it forwards its reads. It also declines to be a first
//! owner, which brings the nodes that still find it prompt to the same choice as the others.
//!
//! Often only one connection is late, as after lost packets. So notices also take the other lane, and an
//! owner that answers pings there is awaited a little longer, until it has confirmed the notice.
//! A notice that stays unconfirmed also goes [through other peers](super::relays).
//!
//! That adds work, so load alone must leave nobody behind. An owner is excused for the bytes that it was
//! sent, and for delays that most peers have too. And only a minority is left behind for being late, unless they are silent.

use super::Env;
use super::calls::{Call, Lane};
use super::owner_set::OwnerSet;
use super::targets::Targets;
use crate::clock::SteadyMs;
use crate::cluster::latency;
use crate::cluster::membership::ProcessId;
use crate::cluster::message::{PeerOp, WriteOp};
use crate::cluster::view::NodeIx;

/// The most that one tick adds to a wait. If a tick is later, this core has stalled, not its peer.
const STEP_MS_MAX: u64 = 25;
/// A wait is a delay once it is this much longer than a late frame. It then spans two ticks.
pub const DELAY_MS: u64 = 20;
/// A wait is a stall once it is this much longer than a late frame.
const STALL_MS: u64 = 50;
/// An owner that causes such a wait is left behind even if others are, because transactions hold keys meanwhile.
const SILENT_MS: u64 = 200;
/// An owner that causes a delay after a tour has lapsed has most likely caused that too. The delay counts so much longer.
pub const LAPSE_MS: u64 = 25;
/// How much longer a responsive owner has to confirm a notice.
const CONFIRM_MS: u64 = 40;
/// An owner is not late while it takes so many bytes in a millisecond.
const BYTES_PER_MS_MIN: usize = 8 << 10;
/// Nor within so many times the delay that most peers have had recently, beyond a late frame.
const EXCUSED_PEAKS: u64 = 4;

/// An operation's wait for one owner.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub node: NodeIx,
    /// By the [`WaitClock`].
    pub since: SteadyMs,
    /// Whether the operation has first waited in vain for a tour.
    pub follows_lapse: bool,
}

/// The clock by which waits for an owner are timed. It advances with ticks.
#[derive(Debug, Default)]
pub struct WaitClock {
    now: SteadyMs,
    last_tick: SteadyMs,
}

impl WaitClock {
    #[inline]
    pub fn now(&self) -> SteadyMs {
        self.now
    }

    /// Returns the step.
    pub fn tick(&mut self, steady: SteadyMs) -> u64 {
        let step_ms = steady.since(self.last_tick).min(STEP_MS_MAX);
        (self.now, self.last_tick) = (self.now.later(step_ms), steady);
        step_ms
    }
}

impl Env {
    /// Whether a peer has recently answered much more slowly than the others.
    #[inline]
    pub fn is_slow(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_some_and(|link| link.latency.is_slow(self.steady.now()))
    }

    /// Whether a peer is late right now, or is behind. On busy machines every peer is slow now and
    /// then, and this tells the worst from the rest.
    pub fn is_stalled(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_some_and(|link| link.latency.is_stalled() || !link.lag.is_awaited())
    }

    /// The slow owners among `whom`.
    pub fn slow_among(&self, targets: &Targets, whom: OwnerSet) -> OwnerSet {
        targets.filter(whom, |owner| self.is_slow(owner))
    }

    /// Finds late frames. Returns whether there is any.
    pub fn check_latencies(&mut self) -> bool {
        let latencies = self.peers.links.iter().map(|link| &link.latency);
        self.peers.late_ms = latency::late_ms(latencies, &mut self.peers.scratch);
        let mut any_is_late = false;
        for link in &mut self.peers.links {
            any_is_late |= link.latency.check(self.steady.now(), self.peers.late_ms);
        }
        // The stall of a peer that is behind excuses no other.
        let awaited = self.peers.links.iter().filter(|link| link.lag.is_awaited());
        let latencies = awaited.map(|link| &link.latency);
        self.peers.peak_ms = latency::peak_ms(latencies, &mut self.peers.scratch);
        any_is_late
    }

    /// How much of a wait for a peer the load explains.
    pub fn excused_ms(&self, node: NodeIx) -> u64 {
        let link = &self.peers.links[node.index()];
        if !link.lag.is_awaited() {
            return 0;
        }
        let common_ms = self.peers.peak_ms.saturating_sub(latency::LATE_MS_MIN);
        EXCUSED_PEAKS * common_ms + (link.client_bytes() / BYTES_PER_MS_MIN) as u64
    }

    /// The peers that writes wait for room at, each with the age of its oldest frame in flight.
    pub fn waits_for_room(&self) -> impl Iterator<Item = (NodeIx, u64)> {
        let links = (0..).map(NodeIx).zip(&self.peers.links);
        links
            .filter(|(_, link)| !link.waiting.is_empty())
            .map(|(node, link)| (node, link.latency.in_flight_ms(self.steady.now())))
    }

    /// Whether a peer can be blamed for a wait, and at least half of the nodes stay prompt.
    fn may_blame(&self, node: NodeIx) -> bool {
        let is_prompt = |node: NodeIx| self.peers.links[node.index()].lag.is_prompt();
        let nodes = || self.view.nodes().map(|(node, _)| node);
        let blamed = nodes().filter(|&it| it == node || self.view.reachable(it) && !is_prompt(it));
        !is_prompt(node) || 2 * blamed.count() <= nodes().count()
    }

    /// The reachable peers that this core has left behind.
    pub fn peers_behind(&self) -> impl Iterator<Item = NodeIx> {
        let nodes = self.view.nodes().map(|(node, _)| node);
        nodes.filter(|&node| self.view.reachable(node) && !self.waits_for(node))
    }

    /// Whether a process may lack a write that this core has acknowledged.
    pub fn has_left_behind(&self, process: ProcessId) -> bool {
        let node = self.view.nodes().find(|(_, it)| it.process == process);
        node.is_some_and(|(ix, _)| !self.waits_for(ix))
    }

    #[inline]
    pub fn waits_for(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_none_or(|link| link.lag.is_awaited())
    }

    /// Keeps a hint of a write that an owner did not get, and leaves that owner behind.
    pub fn note_missed(&mut self, node: NodeIx, write: &WriteOp<'_>) {
        self.keep_hint(node, write);
        self.leave_behind(node);
    }

    fn leave_behind(&mut self, node: NodeIx) {
        if node != self.view.me()
            && let Some(link) = self.peers.links.get_mut(node.index())
        {
            let was_awaited = link.lag.leave_behind(self.steady.now());
            self.counters.left_behind += u64::from(was_awaited);
            self.operations.paused.extend(link.waiting.drain(..));
            if was_awaited {
                self.limit_outboxes();
            }
        }
    }

    /// No write waits for room at a peer that is behind, so only a limit bounds its outbox.
    fn limit_outboxes(&mut self) {
        let share = self.config.peer_bytes_max / self.peers_behind().count().max(1);
        for link in &mut self.peers.links {
            link.data.set_limit(match link.lag.is_awaited() {
                true => usize::MAX,
                false => share,
            });
        }
    }

    /// Leaves a peer behind, and tells it that no hints will bring some of the writes that it lacks.
    pub fn note_lost_writes(&mut self, node: NodeIx) {
        self.leave_behind(node);
        self.peers.links[node.index()].lag.note_lost_hints();
    }

    /// A warned peer knows that it is behind, so no write need wait for it.
    pub fn notice_answered(&mut self, node: NodeIx) {
        self.peers.links[node.index()].lag.notice_confirmed();
        self.stop_waiting_out(node);
        if self.peers.links[node.index()].lag.is_warned() {
            self.leave_behind(node);
        }
    }

    /// Judges every peer by its longest wait, and sends the notices. `step_ms` have passed.
    pub fn judge_peers(&mut self, step_ms: u64, waits: &[u64]) {
        let steady = self.steady.now();
        let late_ms = self.peers.late_ms;
        for node in (0..self.peers.links.len()).map(|index| NodeIx(index as u16)) {
            let waited_ms = waits.get(node.index()).copied();
            let waited_ms = waited_ms
                .filter(|&ms| ms >= SILENT_MS || ms > 0 && self.may_blame(node))
                .unwrap_or(0);
            let lacks_nothing = self.peers.hints.len_for(node) == 0;
            let link = &mut self.peers.links[node.index()];
            let keeps_up = lacks_nothing && link.data.is_up() && !link.latency.is_slow(steady);
            link.lag.tick(step_ms, waited_ms > 0, keeps_up, steady);
            let stall_ms = late_ms + STALL_MS;
            let may_confirm = link.lag.is_responsive(steady) && waited_ms < stall_ms + CONFIRM_MS;
            if waited_ms >= stall_ms && may_confirm {
                link.lag.warn(steady);
            } else if waited_ms >= stall_ms {
                self.begin_to_wait_out(node);
                self.leave_behind(node);
            } else if waited_ms > 0 {
                self.ping(node);
            }
            if self.peers.links[node.index()].lag.is_due_notice(steady) {
                self.peers.links[node.index()]
                    .lag
                    .await_confirmation(steady);
                self.send_notice(node);
            }
            if self.peers.links[node.index()].lag.begin_relay(steady) {
                self.ask_relays(node);
            }
        }
        self.limit_outboxes();
        self.review_leases_of_others();
    }

    /// Asks a late peer for nothing, over the lane that its late frame has not taken.
    fn ping(&mut self, node: NodeIx) {
        let link = &self.peers.links[node.index()];
        if link.lag.is_awaited() {
            let sent = self.steady.now();
            self.touch_nothing(node, Lane::Bulk, Call::Ping { sent });
        }
    }

    pub fn ping_answered(&mut self, node: NodeIx, sent: SteadyMs) {
        self.note_heard(node, sent);
        let now = self.steady.now();
        if now.since(sent) <= self.peers.late_ms {
            self.peers.links[node.index()].lag.note_responsive(now);
        }
    }

    fn send_notice(&mut self, node: NodeIx) {
        let must_overtake = !self.peers.links[node.index()].data.is_idle();
        // While hints are left, more may be lost, and each such notice costs the peer a sync.
        let lost_hints = self.peers.links[node.index()].lag.has_lost_hints()
            && self.peers.hints.len_for(node) == 0;
        let mut send = |lane| self.push(node, lane, Call::Repair, &PeerOp::Behind { lost_hints });
        if send(Lane::Data) | (must_overtake && send(Lane::Bulk)) {
            let now = self.steady.now();
            self.peers.links[node.index()]
                .lag
                .notice_sent(now, lost_hints);
        }
    }
}
