//! Probing: SWIM sections 3.1 and 4.3.

use std::sync::Arc;

use super::{
    DEAD_PING_HEARTBEATS, DEAD_PINGED_MAX, Kind, Membership, PROBES_PER_ROUND, Probe, Progress,
    RELAYED_PINGS_MAX, RelayedPing, SUSPECT_HEARTBEATS, State,
};
use crate::cluster::rng::Rng;

/// From so many other members on a node that hears none of those it has probed doubts itself. In a small cluster it is
/// rather cut off, and has to find out soon.
const LARGE: usize = 10;

/// How many members are asked again in one heartbeat to reach this node.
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

    /// Who is probed: first those that did not answer, until they do or are dead, then
    /// the next in turn, but for those that have pinged this node just now: of two that probe
    /// each other one ping per heartbeat tells both. A suspect takes nobody's turn: it is pinged so that it hears of
    /// the suspicion.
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

    /// Whether a member that is alive has pinged this node within half a heartbeat: of two that
    /// probe each other exactly one finds that, however their rounds lie. Before silence counts
    /// ([`SUSPECT_HEARTBEATS`]) it is probed again: what fails is found at most half a
    /// heartbeat later.
    ///
    /// Who is not pinged hears of this node by its answers only, and if those are lost or late, by
    /// relays. So it is pinged all the same where there are none.
    fn has_pinged_just_now(&self, id: &str) -> bool {
        self.config.indirect_probes > 0
            && self.others.get(id).is_some_and(|peer| {
                let passed_ms = |since_ms| self.now_ms.saturating_sub(since_ms);
                peer.member.state == State::Alive
                    && (peer.said.pinged_ms)
                        .is_some_and(|at| passed_ms(at) < self.config.heartbeat_ms / 2)
            })
    }

    /// Whether all that may own partitions have reached this process since it joined: that it
    /// reaches them is of no use to a client that asks one of them.
    pub fn is_reached(&self) -> bool {
        self.reached || self.joined && self.unreached().next().is_none()
    }

    /// Those that have not.
    pub fn unreached(&self) -> impl Iterator<Item = &Arc<str>> {
        let others = self.others.iter().filter(|(id, peer)| {
            peer.member.state == State::Alive && self.may_own(id) && !peer.said.reaches_me
        });
        others.map(|(id, _)| id)
    }

    /// Has others ping this process that have not reached it yet, so many at most. Each node begins with those behind it
    /// in the order of ids, so that not all ask the same.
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

    /// In a large cluster a member's turn comes rarely. Had it been probed in each round, it
    /// would have been heard a heartbeat ago: one lost probe after a long while without any
    /// is no reason to suspect it.
    pub(super) fn count_silence_anew(&mut self, id: &str) {
        let from_ms = self.now_ms.saturating_sub(self.config.heartbeat_ms);
        if let Some(peer) = self.others.get_mut(id)
            && peer.member.state == State::Alive
        {
            peer.silent_since_ms = peer.silent_since_ms.max(from_ms);
        }
    }

    /// Nobody expects an answer, but one that is back hears what is said of it and refutes.
    pub(super) fn ping_the_dead(&mut self, rng: &mut Rng) {
        let mut dead = self.ids_where(|state| state == State::Dead);
        rng.shuffle(&mut dead);
        for id in dead.into_iter().take(DEAD_PINGED_MAX) {
            self.send(&id, Kind::Ping, None);
        }
    }

    /// Half a heartbeat without an answer: others may have a better way to the member. When most do not answer it is
    /// more likely that this node is slow, or all are: then one question to one other will do.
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
            let Probe {
                target,
                progress: Progress::Pinged,
            } = &self.round[index]
            else {
                continue;
            };
            let target = Arc::clone(target);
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

    /// Whether most probes of this round are unanswered: then it is more likely that this node is slow, or all are, than that most
    /// are gone.
    fn most_are_silent(&self) -> bool {
        let answered = |probe: &&Probe| probe.progress == Progress::Answered;
        let answered = self.round.iter().filter(answered).count();
        self.round.len() > 2 && answered * 2 < self.round.len()
    }

    /// Counts the probes that nobody answered, suspects members that have also been silent
    /// for long, and leaves in the round those that failed.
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
        for probe in self
            .round
            .iter_mut()
            .filter(|probe| probe.target == *target)
        {
            if probe.progress != Progress::Answered {
                probe.progress = Progress::Answered;
                self.counters.heartbeat_success += 1;
            }
        }
        let (done, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.relayed_pings)
            .into_iter()
            .partition(|ping| ping.target == *target);
        self.relayed_pings = waiting;
        // Who asked to be pinged itself has seen that it was.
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
            let incarnation = self.me.incarnation;
            self.send(
                &asker,
                Kind::IndirectAck {
                    target,
                    incarnation,
                },
                None,
            );
            return;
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
            // It will refute when it hears of the suspicion; until then this is no proof.
            return;
        }
        peer.silent_since_ms = self.now_ms;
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
