//! Probing: SWIM sections 3.1 and 4.3.

use std::sync::Arc;

use super::{
    DEAD_PING_HEARTBEATS, DEAD_PINGED_MAX, Kind, Membership, PROBES_PER_ROUND, Probe, Progress,
    RELAYED_PINGS_MAX, RelayedPing, SUSPECT_HEARTBEATS, State,
};
use crate::cluster::rng::Rng;

/// With at least this many peers, a node assumes it is slow itself when most probes fail. In a
/// small cluster it is more likely cut off, and must find out quickly.
const LARGE: usize = 10;

/// Maximum members per heartbeat that are asked again to ping this node.
pub(super) const REACH_ASKED_MAX: usize = 8;

impl Membership {
    pub(super) fn start_round(&mut self, rng: &mut Rng) {
        let unanswered = std::mem::take(&mut self.round);
        self.rounds += 1;
        self.round_started_ms = self.now_ms;
        self.next_round_ms = self.next_round_ms.saturating_add(self.config.heartbeat_ms);
        if self.next_round_ms <= self.now_ms {
            self.next_round_ms = self.heartbeats_from_now(1);
        }
        for target in self.draw_targets(unanswered, rng) {
            self.send(&target, Kind::Ping, None);
            self.round.push(Probe {
                target,
                progress: Progress::Pinged,
            });
        }
        if self.rounds.is_multiple_of(DEAD_PING_HEARTBEATS) {
            self.ping_the_dead(rng);
        }
    }

    /// Picks the probe targets: first members that did not answer, until they do or are dead, then
    /// the next in turn. Skips members that just pinged this node, since one ping per heartbeat
    /// serves both sides. Retried suspects use no slot; they are pinged so that they can refute.
    pub(super) fn draw_targets(&mut self, unanswered: Vec<Probe>, rng: &mut Rng) -> Vec<Arc<str>> {
        let mut targets: Vec<Arc<str>> = unanswered
            .into_iter()
            .map(|probe| probe.target)
            .filter(|id| self.state_of(id).is_some_and(State::is_probed))
            .collect();
        let is_suspect = |id: &&Arc<str>| self.state_of(id) == Some(State::Suspect);
        let targets_max = PROBES_PER_ROUND + targets.iter().filter(is_suspect).count();
        let mut may_draw_anew = true;
        while targets.len() < targets_max {
            match self.order.pop() {
                Some(id) => {
                    let probed = self.state_of(&id).is_some_and(State::is_probed);
                    if probed && !targets.contains(&id) && !self.has_pinged_just_now(&id) {
                        self.count_silence_anew(&id);
                        targets.push(id);
                    }
                }
                None if may_draw_anew => {
                    may_draw_anew = false;
                    self.order = self.ids_where(State::is_probed);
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
    fn has_pinged_just_now(&self, id: &str) -> bool {
        self.config.indirect_probes > 0
            && self.others.get(id).is_some_and(|peer| {
                let passed_ms = |since_ms| self.now_ms.saturating_sub(since_ms);
                peer.member.state == State::Alive
                    && (peer.said.pinged_ms)
                        .is_some_and(|at| passed_ms(at) < self.config.heartbeat_ms / 2)
            })
    }

    /// Whether this node has joined and all live owners have connected to it. Outbound connectivity
    /// alone does not help a client of those owners.
    pub fn is_reached(&self) -> bool {
        self.reached || self.joined && self.unreached().next().is_none()
    }

    /// Whether this node has its places back after it was away, and the lease to serve them.
    pub fn is_in_service(&self) -> bool {
        self.base().absence(&self.me.identity.id).is_none() && self.has_lease_for(0)
    }

    /// The live owners that have not connected to this process.
    pub fn unreached(&self) -> impl Iterator<Item = &Arc<str>> {
        let others = self.others.iter().filter(|(id, peer)| {
            peer.member.state == State::Alive && self.may_own(id) && !peer.said.reaches_me
        });
        others.map(|(id, _)| id)
    }

    /// Requests a ping from up to `asked_max` members that have not reached this process. Each node
    /// starts after its own id, to spread the load.
    pub(super) fn ask_to_be_reached(&mut self, asked_max: usize) {
        if !self.joined || self.reached {
            return;
        }
        let mut unreached: Vec<_> = self.unreached().map(Arc::clone).collect();
        self.reached = unreached.is_empty();
        let target = Arc::clone(&self.me.identity.id);
        let behind = unreached.partition_point(|id| *id < target);
        unreached.rotate_left(behind);
        for id in unreached.into_iter().take(asked_max) {
            let target = Arc::clone(&target);
            self.send(&id, Kind::PingRequest { target }, None);
        }
    }

    /// Caps a live member's silence at one heartbeat when its turn comes. Turns are rare in a large
    /// cluster, and one lost probe after a long gap is no reason for suspicion.
    pub(super) fn count_silence_anew(&mut self, id: &str) {
        let from_ms = self.now_ms.saturating_sub(self.config.heartbeat_ms);
        if let Some(peer) = self.others.get_mut(id)
            && peer.member.state == State::Alive
        {
            peer.silent_since_ms = peer.silent_since_ms.max(from_ms);
        }
    }

    /// Pings a few dead members, so that any that are back learn their state and refute it.
    pub(super) fn ping_the_dead(&mut self, rng: &mut Rng) {
        let mut dead = self.ids_where(|state| state == State::Dead);
        rng.shuffle(&mut dead);
        for id in dead.into_iter().take(DEAD_PINGED_MAX) {
            self.send(&id, Kind::Ping, None);
        }
    }

    /// Requests indirect probes after half a heartbeat without an ack. If most probes are
    /// unanswered, this node or the whole cluster is probably slow, so it sends only one request.
    pub(super) fn ask_relays(&mut self, rng: &mut Rng) {
        let waited_ms = self.now_ms.saturating_sub(self.round_started_ms);
        if self.config.indirect_probes == 0 || waited_ms < self.config.heartbeat_ms / 2 {
            return;
        }
        let (probes, is_slow) = (self.round.len(), self.most_are_silent());
        let first = if is_slow { rng.below(probes) } else { 0 };
        for index in (first..probes).chain(0..first) {
            let is_asked = |probe: &Probe| probe.progress == Progress::RelaysAsked;
            if is_slow && self.round.iter().any(is_asked) {
                return;
            }
            if self.round[index].progress != Progress::Pinged {
                continue;
            }
            let target = Arc::clone(&self.round[index].target);
            let mut relays = self.ids_where(|state| state == State::Alive);
            relays.retain(|id| *id != target);
            rng.shuffle(&mut relays);
            relays.truncate(if is_slow {
                1
            } else {
                self.config.indirect_probes
            });
            if relays.is_empty() {
                continue;
            }
            self.round[index].progress = Progress::RelaysAsked;
            for relay in relays {
                let kind = Kind::PingRequest {
                    target: Arc::clone(&target),
                };
                self.send(&relay, kind, Some(&target));
            }
        }
    }

    /// Whether most of this round's probes are unanswered, which suggests local or cluster-wide
    /// slowness rather than mass failure.
    fn most_are_silent(&self) -> bool {
        let answered = |probe: &&Probe| probe.progress == Progress::Answered;
        let answered = self.round.iter().filter(answered).count();
        self.round.len() > 2 && answered * 2 < self.round.len()
    }

    /// Counts failed probes and suspects targets that have been silent long enough. Leaves only the
    /// failed probes in the round.
    pub(super) fn judge_round(&mut self) {
        if self.others.len() >= LARGE && self.most_are_silent() {
            self.excuse(self.config.heartbeat_ms / 2);
        }
        let mut round = std::mem::take(&mut self.round);
        round.retain(|probe| {
            probe.progress != Progress::Answered
                && self.state_of(&probe.target).is_some_and(State::is_placed)
        });
        for probe in &round {
            self.counters.heartbeat_failure += 1;
            if probe.progress == Progress::RelaysAsked {
                self.counters.indirect_probe_failure += 1;
            }
            let silent = self.others.get(&probe.target).is_some_and(|peer| {
                peer.member.state == State::Alive
                    && self.heartbeats_passed(SUSPECT_HEARTBEATS, peer.silent_since_ms)
            });
            if silent {
                self.suspect(&probe.target);
            }
        }
        self.round = round;
    }

    pub(super) fn take_ack(&mut self, target: &Arc<str>, incarnation: u64) {
        for probe in &mut self.round {
            if probe.target == *target && probe.progress != Progress::Answered {
                probe.progress = Progress::Answered;
                self.counters.heartbeat_success += 1;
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
            self.send(&ping.asker, kind, Some(target));
        }
    }

    pub(super) fn relay_ping(&mut self, target: Arc<str>, asker: Arc<str>) {
        if target == self.me.identity.id {
            let kind = Kind::IndirectAck {
                target,
                incarnation: self.me.incarnation,
            };
            return self.send(&asker, kind, None);
        }
        if !self.state_of(&target).is_some_and(State::is_placed) {
            return;
        }
        let until_ms = self.heartbeats_from_now(1);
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
            self.counters.relayed_pings_refused += 1;
            return;
        }
        self.send(&target, Kind::Ping, None);
    }

    pub(super) fn take_indirect_ack(&mut self, target: &str, incarnation: u64) {
        let Some(peer) = self.others.get_mut(target) else {
            return;
        };
        if incarnation < peer.member.incarnation {
            // An ack from an old incarnation proves nothing; the member must refute.
            return;
        }
        peer.silent_since_ms = self.now_ms;
        peer.said.heard_ms = self.now_ms;
        if peer.member.state == State::Suspect {
            self.counters.indirect_probe_refuted += 1;
        }
        let asked = |probe: &&mut Probe| {
            *probe.target == *target && probe.progress == Progress::RelaysAsked
        };
        if let Some(probe) = self.round.iter_mut().find(asked) {
            probe.progress = Progress::Answered;
            self.counters.indirect_probe_success += 1;
        }
    }
}
