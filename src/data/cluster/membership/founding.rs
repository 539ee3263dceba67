//! Joining or founding a cluster.
//!
//! A starting node joins when a joined member sends it the full member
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
//! The first roster has zones if the founders learn those of all seeds in time. A node with a zone proposes nothing
//! until it knows which it is, and then keeps to that, so that only one of the two can get a majority.
//!
//! Absent seeds of a new cluster count as Left and lose their places at once, through a normal rebalance. That
//! waits for all members known to be up ([`placing`](super::placing)). Any two founders have met
//! each other, or a third node that already knew both, so the rebalance never omits a serving node.
//!
//! So at most one side of a network partition founds a cluster, and a restarted node never mistakes
//! the first few peers it meets for the whole cluster.
//!
//! **Seeds cannot tell a first start from their own restart**, because a cluster that has grown goes on without
//! them. So its members keep calling absent seeds, and a founder first listens for [`LISTENED_CALLS`] such calls.
//! Only a node whose settings name no seed, not even itself, founds at once.
//!
//! If seed lists differ, a majority may never agree. A node then founds with its own list once all
//! its seeds have been up for the join timeout. A seed without an id may be an alias of any node, so a node with such
//! seeds founds with the nodes that are up, once those are as many as a majority. Separately founded clusters merge
//! when they meet.
//!
//! With a [list of members](super::member_list), founders also need most of the nodes that it names.
//!
//! **From snapshots**, nodes propose the [saved roster](super::saved) instead, so that each node owns what
//! it has loaded. A majority of the seeds still has to agree.
//!
//! | snapshots | first roster | founders also wait |
//! |---|---|---|
//! | with members | those | until all are up, or none has arrived for the grace period of a dead member |
//! | with members, most of whom stay away | the seeds | for that grace period |
//! | without members | all nodes that are up | until none has arrived for [`ARRIVAL_HEARTBEATS`] |
//!
//! A join timeout that was set replaces the first and the last of these periods. Saved members that are late
//! count as dead since the last arrival, so [`super::tenure`] decides on their places.

use std::sync::Arc;

use super::member::{Identity, Member, State, Update};
use super::member_list::{ListedNode, MemberList};
use super::members::Members;
use super::message::{Kind, Message};
use super::roster::{Roster, RosterId};
use super::saved::SavedRoster;
use super::standing::{Places, Standing};
use super::{NEWCOMER, Seed};
use crate::cluster::placement::Placed;
use crate::cluster::protocol::PROTOCOL;
use crate::cluster::zone::Zone;
use crate::mutation::{Mutation, planted};

/// How long founders wait for a further node if their snapshots do not name the members.
const ARRIVAL_HEARTBEATS: u64 = 10;

/// For how many [calls](super::Config::call_interval_ms) of a member a founder listens, unless the join timeout is shorter.
const LISTENED_CALLS: u64 = 2;

/// What a node keeps until it has joined.
#[derive(Debug)]
pub(super) struct Founding {
    /// The other seeds of the settings.
    all_seeds: Vec<Seed>,
    /// Those of them that `list` does not call optional.
    seeds: Vec<Seed>,
    /// Whether the settings name any seed, if only this node.
    has_seeds: bool,
    /// Whether one of `seeds` has turned out to be this node.
    has_own_alias: bool,
    listens_since_ms: Option<u64>,
    list: MemberList,
    saved: Option<SavedRoster>,
    /// The roster that this node would found.
    proposal: RosterId,
    /// The roster of the named seeds, once this node has chosen whether it has zones.
    choice: Option<Roster>,
    seed_arrivals: Arrivals,
    arrivals: Arrivals,
}

/// The most nodes of some kind that have been up at once, and when the last of them arrived.
#[derive(Clone, Copy, Debug)]
struct Arrivals {
    most: usize,
    last_ms: u64,
}

impl Arrivals {
    fn count(&mut self, up: usize, now_ms: u64) {
        if up > self.most {
            (self.most, self.last_ms) = (up, now_ms);
        }
    }
}

impl Founding {
    pub(super) fn new(mut seeds: Vec<Seed>, me: &Identity, now_ms: u64) -> Self {
        let has_seeds = !seeds.is_empty();
        seeds.retain(|seed| seed.id.as_ref() != Some(&me.id) && seed.address != me.peer_address);
        let none = Arrivals {
            most: 0,
            last_ms: now_ms,
        };
        Self {
            saved: None,
            all_seeds: seeds.clone(),
            seeds,
            has_seeds,
            has_own_alias: false,
            listens_since_ms: None,
            list: MemberList::default(),
            proposal: RosterId::default(),
            choice: None,
            seed_arrivals: none,
            arrivals: none,
        }
    }

    pub(super) fn saved(&self) -> Option<&SavedRoster> {
        self.saved.as_ref()
    }

    fn offer(&mut self, saved: SavedRoster) {
        if self
            .saved
            .as_ref()
            .is_none_or(|known| saved.is_better_than(known))
        {
            self.saved = Some(saved);
        }
    }

    pub(super) fn list(&self) -> &MemberList {
        &self.list
    }

    pub(super) fn set_list(&mut self, nodes: Vec<ListedNode>) {
        if !self.list.replace(nodes) {
            return;
        }
        let mut seeds = self.all_seeds.clone();
        seeds.retain(|seed| !self.list.is_optional(seed));
        if seeds != self.seeds {
            (self.seeds, self.choice) = (seeds, None);
        }
    }

    /// Whether this node has nobody to wait for.
    pub(super) fn is_alone(&self, members: &Members) -> bool {
        !self.has_seeds && !self.list.requires_others(members)
    }

    /// Records that a call to a seed has reached this node itself.
    pub(super) fn note_own_alias(&mut self) {
        self.has_own_alias = true;
    }

    /// Whether a member that reaches this node would have called it by now.
    fn has_listened(&mut self, members: &Members) -> bool {
        let (config, now_ms) = (&members.config, members.now_ms);
        let calls_ms = config.call_interval_ms().saturating_mul(LISTENED_CALLS);
        now_ms - *self.listens_since_ms.get_or_insert(now_ms)
            >= calls_ms.min(config.join_timeout_ms)
    }

    /// The seeds and, until this node has joined, the listed nodes.
    pub(super) fn contacts(&self, members: &Members) -> Vec<Seed> {
        let mut contacts = self.all_seeds.clone();
        if !members.joined {
            let is_new = |it: &Seed| self.all_seeds.iter().all(|seed| seed.address != it.address);
            contacts.extend(self.list.contacts(members).filter(is_new));
        }
        contacts
    }

    /// The listed nodes for lack of which this node founds no cluster.
    pub(super) fn missing(&self, members: &Members) -> Vec<Arc<str>> {
        match members.joined || Self::knows_cluster(members) {
            true => Vec::new(),
            false => self.list.missing(members),
        }
    }

    fn knows_cluster(members: &Members) -> bool {
        let serves = |member: &Member| member.state.is_probed() && member.standing.serves();
        members.others.values().any(|peer| serves(&peer.member))
    }

    pub(super) fn proposal(&self) -> RosterId {
        self.proposal
    }

    /// The time for which this node has waited counts towards the grace period of members that are late.
    pub(super) fn end(&mut self, members: &mut Members) {
        let late = members
            .others
            .values_mut()
            .filter(|it| it.member.is_placeholder());
        late.for_each(|it| it.member.since_ms = self.arrivals.last_ms);
        self.saved = None;
    }

    /// The roster of the seeds and this node, if the seeds are named.
    fn founders(&self, members: &Members) -> Option<Roster> {
        let named: Option<Vec<_>> = self.seeds.iter().map(|seed| seed.id.clone()).collect();
        let me = Arc::clone(&members.me.identity.id);
        Some(Roster::founded(
            named?.into_iter().chain([me]),
            members.me.standing.copies,
        ))
    }

    /// The roster of the named seeds, with their zones if all have one. `None` while it is worth waiting for those.
    fn choose(&self, members: &Members) -> Option<Roster> {
        let founders = self.founders(members)?;
        let met = Vec::from_iter(
            members
                .all()
                .filter(|it| founders.contains(&it.identity.id) && !it.is_placeholder()),
        );
        if met.iter().any(|it| it.standing.zone.is_none()) {
            return Some(founders);
        }
        if met.len() < founders.members().len() {
            let has_waited = members.now_ms.saturating_sub(self.seed_arrivals.last_ms)
                >= members.config.join_timeout_ms;
            return (has_waited && self.met_most(members)).then_some(founders);
        }
        let places = met.iter().map(|it| Placed {
            id: Arc::clone(&it.identity.id),
            zone: it.standing.zone,
        });
        Some(Roster::refounded(places, founders.replication))
    }

    /// Returns (live seeds, total seeds).
    pub(super) fn seeds_met(&self, members: &Members) -> (usize, usize) {
        let met = self
            .seeds
            .iter()
            .filter(|seed| Self::is_met(members, seed))
            .count();
        (met, self.seeds.len())
    }

    /// The members of the saved roster that are not up, until this node has joined.
    pub(super) fn awaited_members(&self, members: &Members) -> impl Iterator<Item = &str> {
        let saved = self.saved.iter().flat_map(|it| it.roster.members());
        saved.map(|it| &*it.id).filter(|id| {
            **id != *members.me.identity.id && members.state_of(id) != Some(State::Alive)
        })
    }

    /// Takes the roster of this node's own snapshot.
    pub(super) fn load_saved_roster(&mut self, members: &mut Members, checkpoint: &Message) {
        if members.joined || planted(Mutation::ForgetSavedRoster) {
            return;
        }
        let inferred = || {
            SavedRoster::inferred(
                checkpoint,
                self.founders(members),
                members.me.standing.copies,
            )
        };
        let saved = SavedRoster::told_by(checkpoint).unwrap_or_else(inferred);
        self.offer(saved);
        self.propose(members);
    }

    /// Takes the saved roster from the full state of another starting node.
    pub(super) fn hear_saved_roster(&mut self, members: &mut Members, message: &Message) {
        if !members.joined
            && !message.joined
            && let Some(saved) = SavedRoster::told_by(message)
        {
            self.offer(saved);
            self.propose(members);
        }
    }

    /// Whether further nodes with snapshots may still arrive.
    fn awaits_members(&self, members: &Members) -> bool {
        let Some(saved) = self.saved() else {
            return false;
        };
        let late = self.awaited_members(members).count();
        // Without a majority the saved roster is of no use, and starting would give the rest up.
        let keeps_places = 2 * late < saved.roster.members().len() || !saved.has_members();
        let timeout_ms = match saved.has_members() {
            true if late == 0 => return false,
            _ if members.config.is_join_timeout_set && keeps_places => {
                members.config.join_timeout_ms
            }
            true => members
                .config
                .join_timeout_ms
                .max(members.config.dead_grace_ms),
            false => members
                .config
                .heartbeat_ms
                .saturating_mul(ARRIVAL_HEARTBEATS),
        };
        members.now_ms.saturating_sub(self.arrivals.last_ms) < timeout_ms
            && !planted(Mutation::FoundWithoutLateMembers)
    }

    /// The first roster that snapshots call for; `None` if it is that of the seeds.
    fn roster_of_snapshots(&self, members: &Members) -> Option<Roster> {
        let saved = self.saved()?;
        if saved.has_members() {
            // Without a majority, the others could never take over from those that stay away.
            let has_majority =
                2 * self.awaited_members(members).count() < saved.roster.members().len();
            return (has_majority || self.awaits_members(members)).then(|| saved.roster.clone());
        }
        let all_have_zones = members
            .alive()
            .all(|member| !member.standing.zone.is_none());
        let owners = members.alive().map(|member| Placed {
            id: Arc::clone(&member.identity.id),
            zone: if all_have_zones {
                member.standing.zone
            } else {
                Zone::NONE
            },
        });
        Some(Roster::refounded(owners, saved.roster.replication.clone()))
    }

    /// Has this node's messages name the roster that it would found.
    pub(super) fn propose(&mut self, members: &mut Members) {
        debug_assert!(
            !members.joined,
            "a member keeps the first roster of its cluster"
        );
        if self.choice.is_none()
            && let Some(choice) = self.choose(members)
        {
            self.choice = Some(choice);
            for id in members.ids_where(State::is_probed) {
                members.send(&id, Kind::News, None);
            }
        }
        let roster = self
            .roster_of_snapshots(members)
            .or_else(|| self.choice.clone());
        let id = roster.map(|it| it.id()).unwrap_or_default();
        if std::mem::replace(&mut self.proposal, id) != id {
            members.mark_changed();
        }
    }

    /// The first roster, once it is time to found a cluster. If an operator has `forced` it, the list does not count.
    pub(super) fn poll(&mut self, members: &mut Members, forced: bool) -> Option<Roster> {
        if Self::knows_cluster(members) {
            self.list.reset();
            return None;
        }
        let ((met, seeds), alive) = (self.seeds_met(members), members.alive().count());
        self.seed_arrivals.count(met, members.now_ms);
        self.arrivals.count(alive, members.now_ms);
        self.propose(members);
        let has_listened = self.has_listened(members);
        let allowed_ms = if forced {
            u64::MAX
        } else {
            self.list.poll(members)?
        };
        if self.awaits_members(members) || !(has_listened || forced) {
            return None;
        }
        let timeout_ms = members.config.join_timeout_ms;
        let waited = members.now_ms.saturating_sub(self.seed_arrivals.last_ms) >= timeout_ms;
        let all_are_there_for_long = || {
            let mut seeds = self.seeds.iter();
            // Seeds that agree go first, also if the list has held them back.
            allowed_ms >= timeout_ms
                && seeds.all(|seed| Self::is_met_for(members, seed, timeout_ms))
        };
        let founders = self.founders(members);
        let is_agreed = founders
            .as_ref()
            .is_some_and(|it| self.most_would_found(members, it));
        let founds = match founders {
            Some(_) => (met == seeds || waited) && is_agreed || all_are_there_for_long(),
            None => met == seeds || waited && self.met_most(members) && self.are_most_up(members),
        };
        founds.then(|| self.first_roster(members, is_agreed))
    }

    /// The roster that this node proposes. Members that it has not met get a placeholder.
    pub(super) fn first_roster(&self, members: &mut Members, is_agreed: bool) -> Roster {
        debug_assert!(
            !members.joined || members.others.is_empty(),
            "only a node alone founds again"
        );
        let saved = self.roster_of_snapshots(members);
        // With one copy, a member that is found dead has to drop its snapshot.
        let has_late_members = saved.as_ref().is_some_and(|it| it.copies() > 1)
            && !planted(Mutation::GiveUpAtFounding);
        let roster = saved.unwrap_or_else(|| self.roster_of_seeds(members, is_agreed));
        for Placed { id, zone } in roster.members() {
            let is_met = members
                .others
                .get(id)
                .is_some_and(|it| !it.member.is_placeholder());
            if is_met || *id == members.me.identity.id {
                continue;
            }
            let seed = self.seeds.iter().find(|seed| seed.id.as_ref() == Some(id));
            let address = seed
                .map(|seed| Arc::clone(&seed.address))
                .unwrap_or_default();
            let mut update = Update::of_nobody(Arc::clone(id), address, Places::in_base(*zone));
            if has_late_members {
                (update.state, update.incarnation) = (State::Dead, NEWCOMER);
                update.standing = Standing {
                    sequence: 1,
                    protocol: PROTOCOL,
                    zone: *zone,
                    gone: true,
                    ..update.standing
                };
            }
            members.admit(update);
        }
        roster
    }

    /// The first roster of a new cluster: the seeds if all have ids, otherwise the live members.
    fn roster_of_seeds(&self, members: &Members, is_agreed: bool) -> Roster {
        let here = members
            .alive()
            .map(|member| Arc::clone(&member.identity.id));
        let own = members.me.standing.copies;
        let mut roster = self
            .choice
            .clone()
            .or_else(|| self.founders(members))
            .unwrap_or_else(|| Roster::founded(here, own));
        let asked = || members.all().map(|member| member.standing.copies);
        if !is_agreed && asked().any(|copies| copies != own && copies != 0) {
            // The id then depends on the factor, so founders who choose differently found two clusters.
            roster.replication.copies = asked().fold(own, u8::max);
            roster = roster.after(&Roster::default());
        }
        let saved = self.saved().map(|it| it.roster.partners());
        members.with_first_partners(roster, saved)
    }

    /// Whether most of the `founders` propose what this node does.
    fn most_would_found(&self, members: &Members, founders: &Roster) -> bool {
        // The id of a roster that is saved or has zones covers its replication factor.
        let covers_copies = self.proposal != founders.id();
        let would = |member: &&Placed| match members.others.get(&member.id) {
            Some(peer) => {
                let is_there = peer.member.state == State::Alive && peer.said.knows_me;
                let copies = usize::from(peer.member.standing.copies);
                is_there
                    && peer.said.founding == self.proposal
                    && (covers_copies || [0, founders.copies()].contains(&copies))
            }
            None => member.id == members.me.identity.id,
        };
        let founders = founders.members();
        self.proposal != RosterId::default()
            && founders.iter().filter(would).count() * 2 > founders.len()
    }

    fn met_most(&self, members: &Members) -> bool {
        let named = || self.seeds.iter().filter(|seed| seed.id.is_some());
        let met = named().filter(|seed| Self::is_met(members, seed)).count();
        (met + 1) * 2 > named().count() + 1
    }

    /// Whether as many nodes are up as most of this node and its seeds, whichever of them they are.
    fn are_most_up(&self, members: &Members) -> bool {
        members.alive().count() * 2 > self.seeds.len() + usize::from(!self.has_own_alias)
    }

    fn is_met(members: &Members, seed: &Seed) -> bool {
        Self::is_met_for(members, seed, 0)
    }

    fn is_met_for(members: &Members, seed: &Seed, ms: u64) -> bool {
        let is_met = |member: &Member| {
            member.state == State::Alive && members.now_ms.saturating_sub(member.since_ms) >= ms
        };
        members.find(seed, is_met).is_some()
    }
}
