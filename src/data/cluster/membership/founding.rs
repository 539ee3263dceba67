//! Joining or founding a cluster.
//!
//! A starting node joins ([`Membership::joined`]) when a joined member sends it the full member
//! list. While any such member is up, the node waits for it. Otherwise the starting nodes found a
//! cluster.
//!
//! **Nodes never found two clusters with disjoint quorums**, whichever peers they have met,
//! provided their settings name the same seeds by id:
//!
//! - The first roster consists of the named seeds, up or not, and this node. So all founders have
//!   the same roster.
//! - A node founds when a majority of that roster is alive, knows this node and proposes the same
//!   roster and replication factor. A node that is not a seed finds no such majority, and joins later.
//! - It founds at once if all seeds are up. Otherwise it waits for the join timeout, which restarts
//!   with each new seed: waiting is cheaper than a rebalance per arrival.
//!
//! Absent members count as Left and lose their places at once, through a normal rebalance. That
//! waits for all members known to be up ([`placing`](super::placing)). Any two founders have met
//! each other, or a third node that already knew both, so the rebalance never omits a serving node.
//!
//! So at most one side of a network partition founds a cluster, and a restarted node never mistakes
//! the first few peers it meets for the whole cluster.
//!
//! If seed lists differ, a majority may never agree. A node then founds with its own list once all
//! its seeds have been up for the join timeout. If seeds have no ids, the cluster size is unknown,
//! so it founds with the nodes that are up. Separately founded clusters merge when they meet.

use std::sync::Arc;

use super::{Kind, Member, Membership, Message, Peer, Roster, Seed, State};
use crate::cluster::placement::Placed;

impl Membership {
    /// The first roster of the cluster that this node would found, if its seeds are named.
    pub(super) fn founders(&self) -> Option<Roster> {
        let named: Option<Vec<_>> = self.seeds.iter().map(|seed| seed.id.clone()).collect();
        let me = Arc::clone(&self.me.identity.id);
        Some(Roster::founded(
            named?.into_iter().chain([me]),
            self.me.standing.copies,
        ))
    }

    /// Returns (live seeds, total seeds).
    pub fn seeds_met(&self) -> (usize, usize) {
        let met = self.seeds.iter().filter(|seed| self.is_met(seed)).count();
        (met, self.seeds.len())
    }

    /// Founds a cluster if it is time to.
    pub(super) fn look_for_cluster(&mut self) {
        if self.joined || self.asks_rival() || !self.incompatible.is_empty() {
            return;
        }
        let knows_it = |member: &Member| member.state.is_probed() && member.standing.serves();
        if self.others.values().any(|peer| knows_it(&peer.member)) {
            return;
        }
        let (met, seeds) = self.seeds_met();
        if met > self.most_met.0 {
            self.most_met = (met, self.now_ms);
        }
        let timeout_ms = self.config.join_timeout_ms;
        let waited = self.now_ms.saturating_sub(self.most_met.1) >= timeout_ms;
        let all_are_there_for_long = || {
            let mut seeds = self.seeds.iter();
            seeds.all(|seed| self.is_met_for(seed, timeout_ms))
        };
        let founders = self.founders();
        let is_agreed = founders
            .as_ref()
            .is_some_and(|it| self.most_would_found(it));
        let founds = match founders {
            Some(_) => (met == seeds || waited) && is_agreed || all_are_there_for_long(),
            None => met == seeds || waited && self.met_most(),
        };
        if founds {
            self.found(is_agreed);
        }
    }

    /// Requests the full state from a joined member if this node has not joined. Rate-limited,
    /// because most incoming messages would trigger a request.
    pub(super) fn ask_for_cluster(&mut self, member: &Message) {
        if !self.joined && self.now_ms >= self.next_question_ms {
            self.next_question_ms = self.now_ms.saturating_add(self.config.heartbeat_ms / 4);
            let everything = self.compose_everything(Kind::Gossip);
            self.post(Arc::clone(&member.from.peer_address), member.ip, everything);
        }
    }

    /// Marks this node as joined and claims its id.
    pub(super) fn become_member(&mut self) {
        self.joined = true;
        self.next_question_ms = self.now_ms;
        self.me.incarnation = self.me.incarnation.max(self.born);
        self.ask_to_be_reached(usize::MAX);
    }

    fn most_would_found(&self, founders: &Roster) -> bool {
        let would = |member: &&Placed| match self.others.get(&member.id) {
            Some(peer) => {
                let is_there = peer.member.state == State::Alive && peer.said.knows_me;
                let copies = usize::from(peer.member.standing.copies);
                is_there
                    && peer.said.founding == founders.id()
                    && [0, founders.copies()].contains(&copies)
            }
            None => member.id == self.me.identity.id,
        };
        let members = founders.members();
        members.iter().filter(would).count() * 2 > members.len()
    }

    fn met_most(&self) -> bool {
        let named = || self.seeds.iter().filter(|seed| seed.id.is_some());
        let met = named().filter(|seed| self.is_met(seed)).count();
        (met + 1) * 2 > named().count() + 1
    }

    fn is_met(&self, seed: &Seed) -> bool {
        self.is_met_for(seed, 0)
    }

    fn is_met_for(&self, seed: &Seed, ms: u64) -> bool {
        let is_met = |member: &Member| {
            member.state == State::Alive && self.now_ms.saturating_sub(member.since_ms) >= ms
        };
        self.find(seed, is_met).is_some()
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
}
