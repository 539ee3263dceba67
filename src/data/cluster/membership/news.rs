//! Dissemination: SWIM section 4.1, plus full-state exchanges.

use std::net::IpAddr;
use std::sync::Arc;

use super::gossip::tell_rumors;
use super::member::{State, Update};
use super::members::Unsent;
use super::message::{Kind, Message};
use super::{Action, Membership};
use crate::clock::{UnixMs, Version};
use crate::cluster::rng::Rng;

/// A message with its receiver's peer address and observed source IP.
type Addressed = (Arc<str>, Option<IpAddr>, Message);

impl Membership {
    /// Pings seeds. While this node is alone or not joined, pings every seed that has not shown it
    /// knows this node, so that all pairs eventually meet. Otherwise pings the unknown and the dead
    /// ones, so that they [found](super::founding) no second cluster when they return.
    pub(super) fn knock_at_seeds(&mut self) {
        let alone = !self
            .members
            .others
            .values()
            .any(|peer| peer.member.state.is_placed());
        let looks = alone || !self.members.joined;
        let (mut members, mut strangers) = (Vec::new(), Vec::new());
        for seed in &self.founding.contacts(&self.members) {
            match self.members.find(seed, |member| member.state.is_placed()) {
                None => strangers.push(Arc::clone(&seed.address)),
                Some(peer) if looks && !peer.said.knows_me || peer.member.state == State::Dead => {
                    members.push(Arc::clone(&peer.member.identity.id));
                }
                Some(_) => {}
            }
        }
        for id in members {
            self.send(&id, Kind::Ping, None);
        }
        for address in strangers {
            let message = self.compose(Kind::Ping, &[]);
            self.post(address, None, message);
        }
    }

    /// Exchanges full state with a member whose digest differs or is unknown.
    pub(super) fn exchange_state(&mut self, rng: &mut Rng) {
        let digest = self.digest();
        if let Some(partner) = self.gossip.begin_exchange(&self.members, digest, rng) {
            let (address, ip) = partner.address();
            let message = self.compose_everything(Kind::Gossip);
            self.post(address, ip, message);
        }
    }

    /// Sends a message that leads with this node's records of the receiver and `subject`.
    pub(in crate::cluster) fn send(
        &mut self,
        to: &Arc<str>,
        kind: Kind,
        subject: Option<&Arc<str>>,
    ) {
        let Some(peer) = self.members.others.get(to) else {
            return;
        };
        let (address, ip) = peer.member.address();
        let message = match subject {
            Some(subject) => self.compose(kind, &[to, subject]),
            None => self.compose(kind, &[to]),
        };
        self.post(address, ip, message);
    }

    /// Sends what the parts have asked for.
    pub(super) fn post_unsent(&mut self) {
        for Unsent { to, kind, subject } in std::mem::take(&mut self.members.unsent) {
            self.send(&to, kind, subject.as_ref());
        }
    }

    /// Sends a member news that `fill` adds to.
    pub(in crate::cluster) fn send_news(&mut self, to: &Arc<str>, fill: impl FnOnce(&mut Message)) {
        if let Some((address, ip, mut message)) = self.news(to) {
            fill(&mut message);
            self.post(address, ip, message);
        }
    }

    /// News for each member in a wanted state, for the caller to send.
    pub(in crate::cluster) fn news_for(
        &mut self,
        wanted: impl Fn(State) -> bool,
    ) -> Vec<Addressed> {
        let ids = self.members.ids_where(wanted);
        ids.iter().filter_map(|id| self.news(id)).collect()
    }

    fn news(&mut self, to: &Arc<str>) -> Option<Addressed> {
        let (address, ip) = self.members.others.get(to)?.member.address();
        Some((address, ip, self.compose(Kind::News, &[to])))
    }

    pub(super) fn post(&mut self, to: Arc<str>, ip: Option<IpAddr>, message: Message) {
        let message = Box::new(message);
        let action = Action::Send { to, ip, message };
        self.actions.push(action, &mut self.members.counters);
    }

    /// Builds a message with the records of `first` (receiver first), followed by rumors.
    pub(super) fn compose(&mut self, kind: Kind, first: &[&Arc<str>]) -> Message {
        let receiver = first.first().and_then(|id| self.members.others.get(*id));
        let knows_all = receiver.is_some_and(|peer| peer.said.digest == self.digest());
        let mut told = tell_rumors(&mut self.members, first);
        if knows_all {
            told.clear();
        }
        let ids = first
            .iter()
            .copied()
            .chain(told.iter().map(|(_, _, id)| id));
        let updates = ids
            .filter_map(|id| self.members.others.get(id))
            .map(|peer| peer.member.to_update());
        self.message(kind, updates.collect())
    }

    pub(super) fn compose_everything(&self, kind: Kind) -> Message {
        let members = self.members.others.values().map(|peer| &peer.member);
        let updates = members.map(|member| Update {
            places: self.situation().places(&member.identity.id),
            ..member.to_update()
        });
        let mut message = Message {
            replication: [self.situation().base(), self.situation().target()]
                .map(|it| it.replication.clone()),
            ..self.message(kind, updates.collect())
        };
        if let Some(saved) = self.founding.saved() {
            saved.tell(&mut message);
        }
        message
    }

    pub(super) fn message(&self, kind: Kind, updates: Vec<Update>) -> Message {
        Message {
            from: self.members.me.identity.clone(),
            ip: None,
            incarnation: self.members.me.incarnation,
            joined: self.members.joined,
            standing: self.members.me.standing,
            founding: self.founding(),
            epoch: self.situation().epoch(),
            roster: self.situation().base().id(),
            places: self.situation().places(&self.members.me.identity.id),
            replication: Default::default(),
            grant_ms: 0,
            fill_percent: self.members.fill_percent,
            cleared: Version::ZERO,
            marks_digest: 0,
            marks: Vec::new(),
            stand_ins: 0,
            redis_address: self.redis_address(&self.members.me),
            spare_ports: self.spare_ports,
            positions: Vec::new(),
            batches: Vec::new(),
            had_enough_zones: self.zones.had_enough(),
            wants_confirmation: false,
            snapshot_files: 0,
            saved_at: self.founding.saved().map_or(UnixMs(0), |saved| saved.at),
            retired: UnixMs(0),
            newest: Version::ZERO,
            digest: self.digest(),
            remembered_from: self.retention.horizon(&self.members, self.clock.now()),
            time: self.clock.to_tell(&self.members),
            wall: self.clock.wall_at(self.clock.boot_ms()),
            kind,
            updates,
        }
    }

    /// A hash of the members and rosters this node gossips.
    pub(super) fn digest(&self) -> u64 {
        let rosters = || self.placing.rosters(self.founding());
        self.gossip.digest(&self.members, rosters)
    }
}
