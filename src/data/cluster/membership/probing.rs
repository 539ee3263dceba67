//! Failure detection: SWIM sections 3.1 and 4.3.

use std::sync::Arc;

use super::member::State;
use super::members::Members;
use super::message::Kind;
use super::{
    DEAD_HEARTBEATS, DEAD_PING_HEARTBEATS, DEAD_PINGED_MAX, PROBES_PER_ROUND, RELAYED_PINGS_MAX,
    SUSPECT_HEARTBEATS, later,
};
use crate::cluster::rng::Rng;

/// With at least this many peers, a node assumes it is slow itself when most probes fail. In a
/// small cluster it is more likely cut off, and must find out quickly.
const LARGE: usize = 10;

/// The failure detector.
#[derive(Debug, Default)]
pub(super) struct Detector {
    rounds: u64,
    round_started_ms: u64,
    next_round_ms: u64,
    round: Vec<Probe>,
    /// Members still to probe, popped from the end. Refilled and shuffled when empty.
    order: Vec<Arc<str>>,
    relayed_pings: Vec<RelayedPing>,
}

/// A member probed in this round.
#[derive(Debug)]
struct Probe {
    target: Arc<str>,
    progress: ProbeStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeStep {
    Pinged,
    RelaysAsked,
    Answered,
}

/// A ping on behalf of another member.
#[derive(Debug)]
struct RelayedPing {
    target: Arc<str>,
    asker: Arc<str>,
    until_ms: u64,
}

impl Detector {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            round_started_ms: now_ms,
            next_round_ms: now_ms,
            ..Self::default()
        }
    }

    pub(super) fn next_round_ms(&self) -> u64 {
        self.next_round_ms
    }

    /// Whether every ping has its answer.
    pub(super) fn is_idle(&self) -> bool {
        self.relayed_pings() == 0
            && self
                .round
                .iter()
                .all(|probe| probe.progress == ProbeStep::Answered)
    }

    pub(super) fn relayed_pings(&self) -> usize {
        self.relayed_pings.len()
    }

    /// Inserts a member at a random position in the probe order (section 4.3).
    pub(super) fn add(&mut self, id: Arc<str>, rng: &mut Rng) {
        if !self.order.contains(&id) {
            self.order.insert(rng.below(self.order.len() + 1), id);
        }
    }

    /// Whether this round has pinged a member.
    pub(super) fn probes(&self, id: &str) -> bool {
        self.round.iter().any(|probe| *probe.target == *id)
    }

    /// The targets of this round.
    #[cfg(test)]
    pub(super) fn probed(&self) -> Vec<Arc<str>> {
        self.round.iter().map(|it| Arc::clone(&it.target)).collect()
    }

    pub(super) fn stop(&mut self) {
        self.round.clear();
        self.relayed_pings.clear();
    }

    /// Makes up for a call that came `late_ms` late. Returns whether that has put off a round.
    pub(super) fn delay(&mut self, members: &mut Members, late_ms: u64) -> bool {
        self.excuse(members, late_ms);
        if self.rounds > 0 {
            self.round_started_ms = self.round_started_ms.saturating_add(late_ms);
            self.next_round_ms = self.next_round_ms.saturating_add(late_ms);
        }
        self.rounds > 0
    }

    /// Declares the suspects dead that have not refuted in time.
    pub(super) fn expire(&mut self, members: &mut Members) {
        self.relayed_pings
            .retain(|ping| ping.until_ms > members.now_ms);
        for id in members.ids_where(|state| state == State::Suspect) {
            let peer = &members.others[&id];
            if members.now_ms >= peer.refutable_until_ms
                && members.heartbeats_passed(DEAD_HEARTBEATS, peer.silent_since_ms)
            {
                members.declare(&id, State::Dead);
            }
        }
    }

    pub(super) fn start_round(&mut self, members: &mut Members, rng: &mut Rng) {
        let unanswered = std::mem::take(&mut self.round);
        self.rounds += 1;
        self.round_started_ms = members.now_ms;
        self.next_round_ms = self
            .next_round_ms
            .saturating_add(members.config.heartbeat_ms);
        if self.next_round_ms <= members.now_ms {
            self.next_round_ms = members.heartbeats_from_now(1);
        }
        for target in self.draw_targets(members, unanswered, rng) {
            members.send(&target, Kind::Ping, None);
            self.round.push(Probe {
                target,
                progress: ProbeStep::Pinged,
            });
        }
        self.ping_past_relays(members, rng);
        if self.rounds.is_multiple_of(DEAD_PING_HEARTBEATS) {
            Self::ping_the_dead(members, rng);
        }
    }

    /// Picks the probe targets: first members that did not answer, until they do or are dead, then
    /// the next in turn. Skips members that just pinged this node, since one ping per heartbeat
    /// serves both sides. Retried suspects use no slot; they are pinged so that they can refute.
    fn draw_targets(
        &mut self,
        members: &mut Members,
        unanswered: Vec<Probe>,
        rng: &mut Rng,
    ) -> Vec<Arc<str>> {
        let mut targets: Vec<Arc<str>> = unanswered
            .into_iter()
            .map(|probe| probe.target)
            .filter(|id| members.state_of(id).is_some_and(State::is_probed))
            .collect();
        let is_suspect = |id: &&Arc<str>| members.state_of(id) == Some(State::Suspect);
        let targets_max = PROBES_PER_ROUND + targets.iter().filter(is_suspect).count();
        let mut may_draw_anew = true;
        while targets.len() < targets_max {
            match self.order.pop() {
                Some(id) => {
                    let probed = members.state_of(&id).is_some_and(State::is_probed);
                    if probed && !targets.contains(&id) && !Self::has_pinged_just_now(members, &id)
                    {
                        Self::count_silence_anew(members, &id);
                        targets.push(id);
                    }
                }
                None if may_draw_anew => {
                    may_draw_anew = false;
                    self.order = members.ids_where(State::is_probed);
                    rng.shuffle(&mut self.order);
                }
                None => break,
            }
        }
        targets
    }

    /// Whether a live member pinged this node within the last half heartbeat. For two nodes that
    /// probe each other, this holds for exactly one, whatever their phase. The member is probed
    /// again within [`SUSPECT_HEARTBEATS`], so detection is delayed by at most half a heartbeat.
    ///
    /// Always false without indirect probes: a skipped member hears from this node only through
    /// acks, and needs relays if those are lost or late.
    fn has_pinged_just_now(members: &Members, id: &str) -> bool {
        members.config.indirect_probes > 0
            && members.others.get(id).is_some_and(|peer| {
                let passed_ms = |since_ms| members.now_ms.saturating_sub(since_ms);
                peer.member.state == State::Alive
                    && (peer.said.pinged_ms)
                        .is_some_and(|at| passed_ms(at) < members.config.heartbeat_ms / 2)
            })
    }

    /// Caps a live member's silence at one heartbeat when its turn comes. Turns are rare in a large
    /// cluster, and one lost probe after a long gap is no reason for suspicion.
    fn count_silence_anew(members: &mut Members, id: &str) {
        let from_ms = members.now_ms.saturating_sub(members.config.heartbeat_ms);
        if let Some(peer) = members.others.get_mut(id)
            && peer.member.state == State::Alive
        {
            peer.silent_since_ms = peer.silent_since_ms.max(from_ms);
        }
    }

    /// Pings a few dead members, so that any that are back learn their state and refute it.
    fn ping_the_dead(members: &mut Members, rng: &mut Rng) {
        let mut dead = members.ids_where(|state| state == State::Dead);
        dead.retain(|id| !members.others[id].member.identity.peer_address.is_empty());
        rng.shuffle(&mut dead);
        for id in dead.into_iter().take(DEAD_PINGED_MAX) {
            members.send(&id, Kind::Ping, None);
        }
    }

    /// Pings a few members that have needed a relay, so that a mended link shows before their next turn.
    fn ping_past_relays(&self, members: &mut Members, rng: &mut Rng) {
        let relayed = members.others.iter().filter(|(id, peer)| {
            peer.said.relayed_acks > 0
                && peer.member.state.is_probed()
                && self.round.iter().all(|probe| probe.target != **id)
        });
        let mut relayed = Vec::from_iter(relayed.map(|(id, _)| Arc::clone(id)));
        rng.shuffle(&mut relayed);
        for id in relayed.into_iter().take(DEAD_PINGED_MAX) {
            members.send(&id, Kind::Ping, None);
        }
    }

    /// Requests indirect probes after half a heartbeat without an ack. If most probes are
    /// unanswered, this node or the whole cluster is probably slow, so it sends only one request.
    pub(super) fn ask_relays(&mut self, members: &mut Members, rng: &mut Rng) {
        let waited_ms = members.now_ms.saturating_sub(self.round_started_ms);
        if members.config.indirect_probes == 0 || waited_ms < members.config.heartbeat_ms / 2 {
            return;
        }
        let (probes, is_slow) = (self.round.len(), self.most_are_silent());
        let first = if is_slow { rng.below(probes) } else { 0 };
        for index in (first..probes).chain(0..first) {
            let is_asked = |probe: &Probe| probe.progress == ProbeStep::RelaysAsked;
            if is_slow && self.round.iter().any(is_asked) {
                return;
            }
            if self.round[index].progress != ProbeStep::Pinged {
                continue;
            }
            let target = Arc::clone(&self.round[index].target);
            let mut relays = members.ids_where(|state| state == State::Alive);
            relays.retain(|id| *id != target);
            rng.shuffle(&mut relays);
            relays.sort_by_key(|id| members.others[id].said.relayed_acks > 0);
            relays.truncate(if is_slow {
                1
            } else {
                members.config.indirect_probes
            });
            if relays.is_empty() {
                continue;
            }
            self.round[index].progress = ProbeStep::RelaysAsked;
            for relay in relays {
                let kind = Kind::PingRequest {
                    target: Arc::clone(&target),
                };
                members.send(&relay, kind, Some(&target));
            }
        }
    }

    /// Whether most of this round's probes are unanswered, which suggests local or cluster-wide
    /// slowness rather than mass failure.
    fn most_are_silent(&self) -> bool {
        let answered = |probe: &&Probe| probe.progress == ProbeStep::Answered;
        let answered = self.round.iter().filter(answered).count();
        self.round.len() > 2 && answered * 2 < self.round.len()
    }

    /// Counts failed probes and suspects targets that have been silent long enough. Leaves only the
    /// failed probes in the round.
    pub(super) fn judge_round(&mut self, members: &mut Members) {
        if members.others.len() >= LARGE && self.most_are_silent() {
            self.excuse(members, members.config.heartbeat_ms / 2);
        }
        let mut round = std::mem::take(&mut self.round);
        round.retain(|probe| {
            probe.progress != ProbeStep::Answered
                && members
                    .state_of(&probe.target)
                    .is_some_and(State::is_placed)
        });
        for probe in &round {
            members.counters.heartbeat_failure += 1;
            if probe.progress == ProbeStep::RelaysAsked {
                members.counters.indirect_probe_failure += 1;
            }
            let silent = members.others.get(&probe.target).is_some_and(|peer| {
                peer.member.state == State::Alive
                    && members.heartbeats_passed(SUSPECT_HEARTBEATS, peer.silent_since_ms)
            });
            if silent {
                self.suspect(members, &probe.target);
            }
        }
        self.round = round;
    }

    pub(super) fn take_ack(&mut self, members: &mut Members, target: &Arc<str>, incarnation: u64) {
        if let Some(peer) = members.others.get_mut(target) {
            peer.said.relayed_acks = 0;
        }
        for probe in &mut self.round {
            if probe.target == *target && probe.progress != ProbeStep::Answered {
                probe.progress = ProbeStep::Answered;
                members.counters.heartbeat_success += 1;
            }
        }
        let (done, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.relayed_pings)
            .into_iter()
            .partition(|ping| ping.target == *target);
        self.relayed_pings = waiting;
        // A member that requested a ping to itself needs no indirect ack.
        let done = done.into_iter().filter(|ping| ping.asker != *target);
        for ping in done {
            let kind = Kind::IndirectAck {
                target: Arc::clone(target),
                incarnation,
            };
            members.send(&ping.asker, kind, Some(target));
        }
    }

    pub(super) fn relay_ping(&mut self, members: &mut Members, target: Arc<str>, asker: Arc<str>) {
        if target == members.me.identity.id {
            let kind = Kind::IndirectAck {
                target,
                incarnation: members.me.incarnation,
            };
            return members.send(&asker, kind, None);
        }
        if !members.state_of(&target).is_some_and(State::is_placed) {
            return;
        }
        let until_ms = members.heartbeats_from_now(1);
        let same = |ping: &&mut RelayedPing| ping.target == target && ping.asker == asker;
        if let Some(ping) = self.relayed_pings.iter_mut().find(same) {
            ping.until_ms = until_ms;
        } else if self.relayed_pings.len() < RELAYED_PINGS_MAX {
            self.relayed_pings.push(RelayedPing {
                target: Arc::clone(&target),
                asker,
                until_ms,
            });
        } else {
            members.counters.relayed_pings_refused += 1;
            return;
        }
        members.send(&target, Kind::Ping, None);
    }

    pub(super) fn take_indirect_ack(
        &mut self,
        members: &mut Members,
        target: &str,
        incarnation: u64,
    ) {
        let Some(peer) = members.others.get_mut(target) else {
            return;
        };
        if incarnation < peer.member.incarnation {
            // An ack from an old incarnation proves nothing; the member must refute.
            return;
        }
        peer.silent_since_ms = members.now_ms;
        peer.said.heard_ms = members.now_ms;
        if peer.member.state == State::Suspect {
            members.counters.indirect_probe_refuted += 1;
        }
        let asked = |probe: &&mut Probe| {
            *probe.target == *target && probe.progress == ProbeStep::RelaysAsked
        };
        if let Some(probe) = self.round.iter_mut().find(asked) {
            probe.progress = ProbeStep::Answered;
            peer.said.relayed_acks = peer.said.relayed_acks.saturating_add(1);
            members.counters.indirect_probe_success += 1;
        }
    }

    fn suspect(&mut self, members: &mut Members, id: &str) {
        members.declare(id, State::Suspect);
        // The failed round counts towards the refutation timeout.
        let until_ms = later(
            self.round_started_ms,
            members.config.heartbeat_ms,
            SUSPECT_HEARTBEATS,
        );
        if let Some(peer) = members.others.get_mut(id) {
            peer.refutable_until_ms = until_ms;
        }
    }

    /// Extends peers' deadlines by `late_ms`, the time this node was unable to listen. The more
    /// CPU-starved it is, the slower it suspects and the less it sends. The timers for removing
    /// dead members and for fencing are not extended, because other nodes keep running.
    fn excuse(&mut self, members: &mut Members, late_ms: u64) {
        let now_ms = members.now_ms;
        for peer in members.others.values_mut() {
            peer.silent_since_ms = peer.silent_since_ms.saturating_add(late_ms).min(now_ms);
            peer.refutable_until_ms = peer.refutable_until_ms.saturating_add(late_ms);
        }
        for ping in &mut self.relayed_pings {
            ping.until_ms = ping.until_ms.saturating_add(late_ms);
        }
    }
}
