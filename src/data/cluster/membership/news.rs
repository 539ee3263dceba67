//! Dissemination: SWIM section 4.1, plus full-state exchanges.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;

use super::member::{Member, State, Update};
use super::members::{Peer, Unsent};
use super::message::{Kind, Message};
use super::{ACTIONS_MAX, Action, Membership, PIGGYBACK_MAX};
use crate::clock::{UnixMs, Version};
use crate::cluster::rng::Rng;
use crate::hash::splitmix64;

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

    /// Exchanges full state with a member whose digest differs or is unknown. Prefers members heard
    /// from recently, since other digests may be stale.
    pub(super) fn gossip(&mut self, rng: &mut Rng) {
        // Keep a fixed cadence, like probe rounds, so equal intervals share a tick.
        let interval_ms = self.members.config.gossip_interval_ms;
        self.next_gossip_ms = self.next_gossip_ms.saturating_add(interval_ms);
        if self.next_gossip_ms <= self.members.now_ms {
            self.next_gossip_ms = self.members.now_ms.saturating_add(interval_ms);
        }
        let there = || {
            let others = self.members.others.values();
            others.filter(|peer| peer.member.state.is_probed())
        };
        let has_spoken = |peer: &&Peer| {
            let silent_ms = self.members.now_ms.saturating_sub(peer.silent_since_ms);
            silent_ms < interval_ms
        };
        let mut candidates: Vec<_> = there().filter(has_spoken).collect();
        if candidates.is_empty() {
            candidates = there().collect();
        }
        let digest = self.digest();
        candidates.retain(|peer| peer.said.digest != digest);
        if candidates.is_empty() {
            return;
        }
        let peer = candidates.swap_remove(rng.below(candidates.len()));
        let (address, ip) = peer.member.address();
        let message = self.compose_everything(Kind::Gossip);
        self.post(address, ip, message);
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
        self.act(Action::Send { to, ip, message });
    }

    pub(super) fn act(&mut self, action: Action) {
        if self.outgoing.len() < ACTIONS_MAX {
            self.outgoing.push_back(action);
        } else {
            self.members.counters.messages_dropped += 1;
        }
    }

    /// Builds a message with the records of `first` (receiver first), followed by rumors.
    pub(super) fn compose(&mut self, kind: Kind, first: &[&Arc<str>]) -> Message {
        let receiver = first.first().and_then(|id| self.members.others.get(*id));
        let knows_all = receiver.is_some_and(|peer| peer.said.digest == self.digest());
        let mut told: Vec<_> = self
            .members
            .rumors
            .iter()
            .filter(|(id, _)| !first.contains(id))
            .map(|(id, rumor)| (rumor.told, Reverse(rumor.version), Arc::clone(id)))
            .collect();
        // Prefer the rumors sent least often, then the newest.
        told.sort_unstable();
        told.truncate(PIGGYBACK_MAX.saturating_sub(first.len()));

        let tellings_max = self.tellings_max();
        for (_, _, id) in &told {
            if let Some(rumor) = self.members.rumors.get_mut(id) {
                rumor.told += 1;
                if rumor.told >= tellings_max {
                    self.members.rumors.remove(id);
                }
            }
        }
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
            remembered_from: self.remembered_from(),
            time: self.cluster_time(),
            wall: self.wall_at(self.clock.told().0),
            kind,
            updates,
        }
    }

    /// How often a rumor is sent: ⌈log₂(n + 1)⌉ + 5 times for n members, enough to reach all of
    /// them with high probability.
    pub(super) fn tellings_max(&self) -> u32 {
        let members = self
            .members()
            .filter(|member| member.state.is_placed())
            .count() as u64;
        (members + 1).next_power_of_two().trailing_zeros() + 5
    }

    /// A hash of the members and rosters this node gossips, excluding observed IPs. Never 0.
    pub(super) fn digest(&self) -> u64 {
        let (version, digest) = self.digest.get();
        if version == self.members.version {
            return digest;
        }
        let members = self.members().filter(|member| member.state.is_placed());
        let members = members.fold(0_u64, |sum, member| sum.wrapping_add(digest_of(member)));
        let digest = splitmix64(members ^ self.placing.rosters(self.founding())).max(1);
        self.digest.set((self.members.version, digest));
        digest
    }
}

fn digest_of(member: &Member) -> u64 {
    let standing = &member.standing;
    let parts = [
        member.identity.process.0,
        member.incarnation,
        member.state as u64,
        standing.life,
        u64::from(standing.sequence),
    ];
    let names = [&*member.identity.id, standing.zone.name()];
    let names = names.map(|name| xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
    let parts = names.iter().chain(&parts);
    parts.fold(0, |sum, part| splitmix64(sum ^ part))
}
