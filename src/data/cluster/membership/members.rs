//! The table of members, which every part of membership reads. Its records advance by the rules of SWIM
//! section 4.2.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::clocks::Clocks;
use super::grants::Grants;
use super::member::{Identity, Member, RedisAddress, State, Update};
use super::message::Kind;
use super::roster::RosterId;
use super::watch::Watch;
use super::{Config, Counters, MEMBERS_MAX, SUSPECT_HEARTBEATS, Seed, later};
use crate::mutation::{Mutation, planted};

#[derive(Debug)]
pub(super) struct Members {
    pub(super) config: Config,
    /// The current time, excluding process stalls.
    pub(super) now_ms: u64,
    pub(super) me: Member,
    /// Whether this node has joined or founded a cluster.
    pub(super) joined: bool,
    /// Whether it is going to leave, which its standing may not say yet.
    pub(super) draining: bool,
    /// How full its fullest core is; 0 if that is not known, or not needed.
    pub(super) fill_percent: u64,
    pub(super) others: BTreeMap<Arc<str>, Peer>,
    pub(super) rumors: BTreeMap<Arc<str>, Rumor>,
    /// Increases with every change that needs a new view.
    pub(super) version: u64,
    pub(super) changed: bool,
    pub(super) counters: Counters,
    pub(super) unsent: Vec<Unsent>,
}

/// A message that a part has asked for. Composing it takes the state of all parts.
#[derive(Debug)]
pub(super) struct Unsent {
    pub(super) to: Arc<str>,
    pub(super) kind: Kind,
    /// The member that it is about.
    pub(super) subject: Option<Arc<str>>,
}

/// Another member, with this node's failure detector state for it.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) member: Member,
    /// The last sign of life, unless moved forward by the failure detector.
    pub(super) silent_since_ms: u64,
    /// Its last reported clocks.
    pub(super) clocks: Option<Clocks>,
    /// Whether this node has decided to wait for it beyond its grace period.
    pub(super) is_awaited: bool,
    pub(super) said: Said,
    pub(super) grants: Grants,
    /// Another process seen using its id since its last message.
    pub(super) twin: Option<Identity>,
    /// Deadline for refuting; only used while it is suspect.
    pub(super) refutable_until_ms: u64,
}

/// First-hand knowledge of a member's current process.
#[derive(Debug, Default)]
pub(super) struct Said {
    /// When it last sent a message, or answered through a relay.
    pub(super) heard_ms: u64,
    /// When it last sent its full state, or the same digest as this node's.
    pub(super) rosters_ms: u64,
    /// When it last pinged this node.
    pub(super) pinged_ms: Option<u64>,
    /// Its first observed source IP.
    pub(super) from_ip: Option<IpAddr>,
    /// Whether it has reached this process over a connection of its own.
    pub(super) reaches_me: bool,
    /// How many probes it has answered through relays since its last direct answer.
    pub(super) relayed_acks: u8,
    /// Whether it knows this process.
    pub(super) knows_me: bool,
    /// The first roster of its cluster, or of the one that it would found.
    pub(super) founding: RosterId,
    /// Its membership digest; 0 if it sends none.
    pub(super) digest: u64,
    pub(super) watch: Watch,
    /// See [`Members::fill_percent`].
    pub(super) fill_percent: u64,
    /// When this node learned of its goodbye, and whether that is a grace period ago.
    pub(super) goodbye_ms: Option<u64>,
    pub(super) has_departed: bool,
    pub(super) redis_address: Option<RedisAddress>,
    pub(super) spare_ports: u8,
}

/// A change still being gossiped. Its content is read from the member at send time.
#[derive(Debug)]
pub(super) struct Rumor {
    pub(super) told: u32,
    pub(super) version: u64,
}

impl Members {
    pub(super) fn new(config: Config, me: Member) -> Self {
        Self {
            config,
            now_ms: me.since_ms,
            me,
            joined: false,
            draining: false,
            fill_percent: 0,
            others: BTreeMap::new(),
            rumors: BTreeMap::new(),
            version: 1,
            changed: true,
            counters: Counters::default(),
            unsent: Vec::new(),
        }
    }

    pub(super) fn send(&mut self, to: &Arc<str>, kind: Kind, subject: Option<&Arc<str>>) {
        let (to, subject) = (Arc::clone(to), subject.cloned());
        self.unsent.push(Unsent { to, kind, subject });
    }

    /// All members in id order, including this node and Left members not yet forgotten.
    pub(super) fn all(&self) -> impl Iterator<Item = &Member> {
        let id: &str = &self.me.identity.id;
        let before = self.others.range::<str, _>((Unbounded, Excluded(id)));
        let after = self.others.range::<str, _>((Excluded(id), Unbounded));
        before
            .map(|(_, peer)| &peer.member)
            .chain(std::iter::once(&self.me))
            .chain(after.map(|(_, peer)| &peer.member))
    }

    pub(super) fn ids_where(&self, wanted: impl Fn(State) -> bool) -> Vec<Arc<str>> {
        self.others
            .iter()
            .filter(|(_, peer)| wanted(peer.member.state))
            .map(|(id, _)| Arc::clone(id))
            .collect()
    }

    pub(super) fn state_of(&self, id: &str) -> Option<State> {
        self.others.get(id).map(|peer| peer.member.state)
    }

    pub(super) fn heartbeats_from_now(&self, count: u64) -> u64 {
        later(self.now_ms, self.config.heartbeat_ms, count)
    }

    pub(super) fn heartbeats_passed(&self, count: u64, since_ms: u64) -> bool {
        self.now_ms.saturating_sub(since_ms) >= self.config.heartbeat_ms.saturating_mul(count)
    }

    pub(super) fn alive(&self) -> impl Iterator<Item = &Member> {
        self.all().filter(|member| member.state == State::Alive)
    }

    /// Finds a seed's member by id, or else by address, if it satisfies `is_wanted`.
    pub(super) fn find(&self, seed: &Seed, is_wanted: impl Fn(&Member) -> bool) -> Option<&Peer> {
        if let Some(named) = seed.id.as_ref().and_then(|id| self.others.get(id)) {
            return Some(named).filter(|peer| is_wanted(&peer.member));
        }
        self.others.values().find(|peer| {
            peer.member.identity.peer_address == seed.address && is_wanted(&peer.member)
        })
    }

    pub(super) fn drains(&self, member: &Member) -> bool {
        match member.identity.id == self.me.identity.id {
            true => self.draining,
            false => member.standing.draining,
        }
    }

    pub(super) fn serves(&self, member: &Member) -> bool {
        member.standing.serves() || member.identity.id == self.me.identity.id
    }

    /// Whether a member could take the place of another.
    pub(super) fn takes_over(&self, member: &Member) -> bool {
        member.state == State::Alive && self.has_returned(member)
    }

    /// Whether the whole cluster is being stopped, as far as this node can tell.
    pub(super) fn all_drain(&self) -> bool {
        self.draining
            && !self.all().any(|it| self.takes_over(it))
            && !planted(Mutation::ForgetInFullStop)
    }

    pub(super) fn all_have_full_grace(&self) -> bool {
        self.all()
            .all(|it| !it.state.is_probed() || it.standing.has_full_grace)
    }

    pub(super) fn fill_percent_of(&self, id: &str) -> u64 {
        self.others
            .get(id)
            .map_or(self.fill_percent, |it| it.said.fill_percent)
    }

    pub(super) fn begin_wait(&mut self, id: &str) {
        if let Some(peer) = self.others.get_mut(id)
            && !std::mem::replace(&mut peer.is_awaited, true)
        {
            self.mark_changed();
        }
    }

    /// Whether a member that is away could own partitions again.
    pub(super) fn has_returned(&self, member: &Member) -> bool {
        member.state.is_probed() && self.serves(member) && !self.drains(member)
    }

    /// Merges the update's standing if it describes the member's current process.
    pub(super) fn note(&mut self, update: &Update) {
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
            is_awaited: false,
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
        peer.is_awaited &= update.state == State::Dead;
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

    fn count_entry(&mut self, was: Option<State>, is: State) {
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

    pub(super) fn note_departures(&mut self) {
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

    pub(super) fn mark_changed(&mut self) {
        self.version += 1;
        self.changed = true;
    }
}
