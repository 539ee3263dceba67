//! Member state updates, suspicion and refutation: SWIM section 4.2.

use std::sync::Arc;

use super::time::Clocks;
use super::{
    DEAD_HEARTBEATS, Grants, Identity, Kind, LEFT_MEMORY_MS, MEMBERS_MAX, Member, Membership,
    Message, Peer, Rumor, SUSPECT_HEARTBEATS, Said, State, Update, later,
};
use crate::cluster::rng::Rng;
use crate::mutation::{Mutation, planted};

impl Membership {
    /// Applies a message as a first-hand update about its sender. Returns whether it is a sign of
    /// life from the known member: false for an old incarnation or another process with its id.
    pub(super) fn hear(&mut self, message: &Message, rng: &mut Rng) -> bool {
        let (from, incarnation) = (&message.from, message.incarnation);
        // A loopback source may be a local proxy.
        let ip = message.ip.filter(|ip| !ip.is_loopback());
        let state = match message.kind {
            Kind::Leave => State::Left,
            Kind::Away => State::Dead,
            _ => State::Alive,
        };
        self.learn(
            Update {
                identity: from.clone(),
                ip,
                state,
                incarnation,
                standing: message.standing,
                places: message.places,
            },
            rng,
        );
        let knows_me = || {
            let me = &self.me.identity;
            message.updates.iter().any(|update| update.identity == *me)
        };
        let Some(peer) = self.others.get_mut(&from.id) else {
            return false;
        };
        let Peer { member, said, .. } = peer;
        if member.identity.process != from.process {
            peer.twin = Some(from.clone());
            return false;
        }
        if member.incarnation != incarnation {
            return false;
        }
        peer.silent_since_ms = self.now_ms;
        peer.clocks = Some(Clocks::told(message, self.clock.told().0));
        said.heard_ms = self.now_ms;
        said.watch.hear(self.now_ms);
        said.founding = message.founding;
        said.digest = message.digest;
        said.fill_percent = message.fill_percent;
        said.knows_me = said.knows_me || knows_me();
        said.reaches_me |= !matches!(message.kind, Kind::Ack | Kind::GossipReply);
        if message.kind == Kind::Ping {
            said.pinged_ms = Some(self.now_ms);
        }
        // Keep the first IP, or a multihomed member's address would flap.
        let is_first = said.from_ip.is_none() && ip.is_some();
        let has_opened = said.redis_address.is_none() && message.redis_address.is_some()
            || said.spare_ports < message.spare_ports;
        if has_opened {
            said.redis_address.clone_from(&message.redis_address);
            said.spare_ports = message.spare_ports;
        }
        let moved = is_first && member.ip != ip || has_opened;
        if is_first {
            (said.from_ip, member.ip) = (ip, ip);
        }
        let twin = peer.twin.take().map(|twin| (member.identity.clone(), twin));
        if moved {
            self.mark_changed();
        }
        if let Some((member, twin)) = twin {
            self.note_twin(member, twin);
        }
        self.agree_on_time();
        true
    }

    pub(super) fn learn(&mut self, update: Update, rng: &mut Rng) {
        if update.identity.id == self.me.identity.id {
            self.answer_for_me(update);
            return;
        }
        let id = Arc::clone(&update.identity.id);
        let was = self.state_of(&id);
        match was {
            None => self.admit(update),
            Some(_) => {
                self.note(&update);
                self.revise(update);
            }
        }
        // Insert a new member at a random position in the probe order (section 4.3).
        let is_probed = self.state_of(&id).is_some_and(State::is_probed);
        if is_probed && !was.is_some_and(State::is_probed) && !self.order.contains(&id) {
            let place = rng.below(self.order.len() + 1);
            self.order.insert(place, id);
        }
    }

    /// Merges the update's standing if it describes the member's current process.
    fn note(&mut self, update: &Update) {
        let Some(peer) = self.others.get_mut(&update.identity.id) else {
            return;
        };
        if update.identity.process != peer.member.identity.process {
            return;
        }
        if update.standing.is_newer_than(&peer.member.standing) {
            peer.member.standing = update.standing;
            self.spread(Arc::clone(&update.identity.id));
        }
    }

    /// Refutes a wrong update about this node by raising its incarnation.
    pub(super) fn answer_for_me(&mut self, update: Update) {
        self.has_predecessor |=
            update.incarnation > 0 && update.identity.process != self.me.identity.process;
        if !self.may_contradict(&update) {
            return;
        }
        // The clock stepped back between two starts of this node.
        if update.standing.life > self.me.standing.life {
            self.me.standing.life = update.standing.life.saturating_add(1);
            self.mark_changed();
        }
        let is_alive = update.state == State::Alive;
        let is_me = update.identity == self.me.identity;
        let is_known = update.incarnation == self.me.incarnation && is_alive && is_me;
        if update.incarnation < self.me.incarnation || is_known {
            return;
        }
        if planted(Mutation::ForgetRefutation) {
            return;
        }
        // No rumor is needed: every message states its sender's incarnation.
        self.me.incarnation = update.incarnation.saturating_add(1);
        self.mark_changed();
    }

    pub(super) fn admit(&mut self, update: Update) {
        if update.state == State::Left && update.places.marks == 0 {
            // Otherwise Left members would be gossiped back and forth forever.
            return;
        }
        if self.others.len() + 1 >= MEMBERS_MAX {
            self.counters.members_refused += 1;
            return;
        }
        let id = Arc::clone(&update.identity.id);
        self.count_entry(None, update.state);
        let peer = Peer {
            member: Member::new(update, self.now_ms),
            silent_since_ms: self.now_ms,
            clocks: None,
            said: Said::default(),
            grants: Grants::new(self.now_ms),
            twin: None,
            refutable_until_ms: self.heartbeats_from_now(self.hearsay_heartbeats()),
        };
        self.others.insert(Arc::clone(&id), peer);
        self.spread(id);
    }

    pub(super) fn revise(&mut self, update: Update) {
        let now_ms = self.now_ms;
        let refutable_until_ms = self.heartbeats_from_now(self.hearsay_heartbeats());
        let Some(peer) = self.others.get_mut(&update.identity.id) else {
            return;
        };
        let member = &mut peer.member;
        let was = member.state;
        if (update.incarnation, update.state) <= (member.incarnation, was) {
            return;
        }
        if update.incarnation > member.incarnation {
            member.incarnation = update.incarnation;
            if update.identity.process != member.identity.process {
                member.standing = update.standing;
                member.ip = update.ip;
                peer.said = Said::default();
                let is_it = |twin: &mut Identity| twin.process == update.identity.process;
                peer.twin.take_if(is_it);
            }
            member.identity = update.identity;
        }
        member.enter(update.state, now_ms);
        match update.state {
            // Only the member itself can have raised its incarnation.
            State::Alive => peer.silent_since_ms = now_ms,
            State::Suspect => peer.refutable_until_ms = refutable_until_ms,
            State::Dead | State::Left => {}
        }
        let id = Arc::clone(&member.identity.id);
        self.count_entry(Some(was), update.state);
        self.spread(id);
    }

    /// Changes a member's state based on this node's own observation.
    pub(super) fn declare(&mut self, id: &str, state: State) {
        if let Some(peer) = self.others.get(id) {
            self.revise(Update {
                state,
                ..peer.member.to_update()
            });
        }
    }

    /// Heartbeats allowed for refuting a suspicion learned by gossip. Grows with the cluster, since
    /// suspicion and refutation take longer to spread. Nodes that probe a failed member declare it
    /// dead sooner.
    fn hearsay_heartbeats(&self) -> u64 {
        let doublings = (self.others.len() + 1).ilog2();
        SUSPECT_HEARTBEATS + u64::from(doublings.saturating_sub(2))
    }

    pub(super) fn suspect(&mut self, id: &str) {
        self.declare(id, State::Suspect);
        // The failed round counts towards the refutation timeout.
        let until_ms = later(
            self.round_started_ms,
            self.config.heartbeat_ms,
            SUSPECT_HEARTBEATS,
        );
        if let Some(peer) = self.others.get_mut(id) {
            peer.refutable_until_ms = until_ms;
        }
    }

    pub(super) fn count_entry(&mut self, was: Option<State>, is: State) {
        match is {
            _ if was == Some(is) => {}
            State::Suspect => self.counters.nodes_suspect += 1,
            State::Dead => self.counters.nodes_dead += 1,
            State::Left if was == Some(State::Dead) => self.counters.nodes_removed += 1,
            State::Alive | State::Left => {}
        }
    }

    /// Whether a member has been dead for the grace period, and so is fenced if it still runs.
    pub(super) fn is_overdue(&self, member: &Member) -> bool {
        // A member with a longer grace period fences itself later.
        let grace_ms = u64::from(member.standing.dead_grace_ms).max(self.config.dead_grace_ms);
        member.state == State::Dead && self.now_ms.saturating_sub(member.since_ms) >= grace_ms
    }

    fn note_departures(&mut self) {
        // A node that is back early from a full stop must wait at least as long as founders would.
        let wait_ms = self.config.dead_grace_ms.max(self.config.join_timeout_ms);
        let mut has_news = false;
        for Peer { member, said, .. } in self.others.values_mut() {
            if member.standing.gone && !said.has_departed {
                let since_ms = *said.goodbye_ms.get_or_insert(self.now_ms);
                said.has_departed = self.now_ms - since_ms >= wait_ms;
                has_news |= said.has_departed;
            }
        }
        if has_news {
            self.mark_changed();
        }
    }

    pub(super) fn run_out_timers(&mut self) {
        let now_ms = self.now_ms;
        self.relayed_pings.retain(|ping| ping.until_ms > now_ms);
        self.note_departures();
        self.mind_full_grace();
        let may_remove = self.sees_majority();
        let mut verdicts = Vec::new();
        for (id, peer) in &self.others {
            let in_state_ms = now_ms.saturating_sub(peer.member.since_ms);
            let is_due = self.is_overdue(&peer.member) && !self.extends_grace(id);
            let verdict = match peer.member.state {
                State::Suspect
                    if now_ms >= peer.refutable_until_ms
                        && self.heartbeats_passed(DEAD_HEARTBEATS, peer.silent_since_ms) =>
                {
                    Some(State::Dead)
                }
                State::Dead if may_remove && (is_due || self.blocks_handover(&peer.member)) => {
                    Some(State::Left)
                }
                State::Left if in_state_ms >= LEFT_MEMORY_MS && !self.may_own(id) => None,
                _ => continue,
            };
            verdicts.push((Arc::clone(id), verdict));
        }
        for (id, verdict) in verdicts {
            match verdict {
                Some(state) => self.declare(&id, state),
                None => self.forget(&id),
            }
        }
    }

    pub(super) fn forget(&mut self, id: &str) {
        self.others.remove(id);
        self.rumors.remove(id);
        self.mark_changed();
    }

    pub(super) fn spread(&mut self, id: Arc<str>) {
        self.mark_changed();
        let version = self.version;
        self.rumors.insert(id, Rumor { told: 0, version });
    }

    pub(in crate::cluster) fn mark_changed(&mut self) {
        self.version += 1;
        self.changed = true;
    }
}
