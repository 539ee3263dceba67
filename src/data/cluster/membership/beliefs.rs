//! What messages tell about members, and refutation: SWIM section 4.2.

use std::sync::Arc;

use super::clocks::Clocks;
use super::member::{ProcessId, State, Update};
use super::members::Peer;
use super::message::{Kind, Message};
use super::{DEAD_HEARTBEATS, LEFT_MEMORY_MS, Membership};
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
            let me = &self.members.me.identity;
            message.updates.iter().any(|update| update.identity == *me)
        };
        let Some(peer) = self.members.others.get_mut(&from.id) else {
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
        peer.silent_since_ms = self.members.now_ms;
        peer.clocks = Some(Clocks::told(message, self.clock.boot_ms()));
        said.heard_ms = self.members.now_ms;
        said.watch.hear(self.members.now_ms);
        said.founding = message.founding;
        said.digest = message.digest;
        said.fill_percent = message.fill_percent;
        said.knows_me = said.knows_me || knows_me();
        said.reaches_me |= !matches!(message.kind, Kind::Ack | Kind::GossipReply);
        if message.kind == Kind::Ping {
            said.pinged_ms = Some(self.members.now_ms);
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
        self.clock.agree(&self.members);
        true
    }

    /// What this node makes of a rumor. A member that has just been cut off takes the others for dead, so its word
    /// against a recent sign of life is only a suspicion.
    pub(super) fn as_believed(&self, update: &Update, teller: &str) -> Update {
        let members = &self.members;
        let is_recent = |ms| !members.heartbeats_passed(DEAD_HEARTBEATS, ms);
        let was_away = |it: &Peer| it.member.state != State::Alive || is_recent(it.member.since_ms);
        let has_spoken = |it: &Peer| {
            it.member.state.is_probed() && it.said.heard_ms != 0 && is_recent(it.said.heard_ms)
        };
        let is_doubted = update.state == State::Dead
            && !update.standing.gone
            && members.others.get(teller).is_some_and(was_away)
            && members
                .others
                .get(&update.identity.id)
                .is_some_and(has_spoken)
            && !planted(Mutation::BelieveReturner);
        Update {
            state: if is_doubted {
                State::Suspect
            } else {
                update.state
            },
            ..update.clone()
        }
    }

    pub(super) fn learn(&mut self, update: Update, rng: &mut Rng) {
        if update.identity.id == self.members.me.identity.id {
            self.answer_for_me(update);
            return;
        }
        let id = Arc::clone(&update.identity.id);
        let was = self.members.state_of(&id);
        match was {
            None => self.members.admit(update),
            Some(_) => {
                self.members.note(&update);
                self.members.revise(update);
            }
        }
        let is_probed = self.members.state_of(&id).is_some_and(State::is_probed);
        if is_probed && !was.is_some_and(State::is_probed) {
            self.detector.add(id, rng);
        }
    }

    /// Refutes a wrong update about this node by raising its incarnation.
    pub(super) fn answer_for_me(&mut self, update: Update) {
        self.has_predecessor |= ![ProcessId::default(), self.members.me.identity.process]
            .contains(&update.identity.process);
        if !self.may_contradict(&update) {
            return;
        }
        // The clock stepped back between two starts of this node.
        if update.standing.life > self.members.me.standing.life {
            self.members.me.standing.life = update.standing.life.saturating_add(1);
            self.mark_changed();
        }
        let is_alive = update.state == State::Alive;
        let is_me = update.identity == self.members.me.identity;
        let is_known = update.incarnation == self.members.me.incarnation && is_alive && is_me;
        if update.incarnation < self.members.me.incarnation || is_known {
            return;
        }
        if planted(Mutation::ForgetRefutation) {
            return;
        }
        // No rumor is needed: every message states its sender's incarnation.
        self.members.me.incarnation = update.incarnation.saturating_add(1);
        self.mark_changed();
    }

    pub(super) fn run_out_timers(&mut self) {
        self.detector.expire(&mut self.members);
        self.members.note_departures();
        self.judge_tenure();
        for id in self.members.ids_where(|state| state == State::Left) {
            let since_ms = self.members.others[&id].member.since_ms;
            if self.members.now_ms.saturating_sub(since_ms) >= LEFT_MEMORY_MS
                && !self.situation().may_own(&id)
            {
                self.members.forget(&id);
            }
        }
    }
}
