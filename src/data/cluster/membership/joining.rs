//! Makes this node a member: of the cluster that a peer describes, or of one that it [founds](super::founding).

use std::sync::Arc;

use super::Membership;
use super::member::State;
use super::member_list::ListedNode;
use super::message::{Kind, Message};
use super::roster::{Roster, RosterId};
use super::situation::Situation;
use crate::cluster::protocol::OLDEST_PROTOCOL;

impl Membership {
    /// The first roster of this node's cluster, which identifies it; or of the one that it would found.
    pub fn founding(&self) -> RosterId {
        match self.members.joined {
            true => self.placing.founding(),
            false => self.founding.proposal(),
        }
    }

    /// Returns (live seeds, total seeds).
    pub fn seeds_met(&self) -> (usize, usize) {
        self.founding.seeds_met(&self.members)
    }

    /// The members of the saved roster that are not up, until this node has joined.
    pub fn awaited_members(&self) -> impl Iterator<Item = &str> {
        self.founding.awaited_members(&self.members)
    }

    /// Replaces the [list of members](super::member_list). It has no effect once this node has joined.
    pub fn set_listed_nodes(&mut self, nodes: Vec<ListedNode>) {
        self.founding.set_list(nodes);
    }

    pub fn listed_nodes(&self) -> &[ListedNode] {
        self.founding.list().nodes()
    }

    /// The listed nodes for lack of which this node founds no cluster, in id order.
    pub fn missing_founders(&self) -> Vec<Arc<str>> {
        self.founding.missing(&self.members)
    }

    /// Founds a cluster if it is time to, or if only the list is against it and an operator has `forced` it.
    pub(super) fn look_for_cluster(&mut self, forced: bool) {
        let may_found =
            !self.members.joined && !self.conflicts.asks_rival() && self.incompatible.is_empty();
        if may_found && let Some(roster) = self.founding.poll(&mut self.members, forced) {
            self.found(roster);
        }
        self.post_unsent();
    }

    pub(super) fn found_alone(&mut self) {
        let roster = self.founding.first_roster(&mut self.members, true);
        self.found(roster);
    }

    fn found(&mut self, roster: Roster) {
        self.placing.settle_first(&mut self.members, roster);
        self.become_member();
    }

    /// Takes the rosters of a full state, if its sender is ahead.
    pub(super) fn adopt(&mut self, message: &Message) {
        self.placing.adopt(&mut self.members, message);
        self.join_waits(message);
        if !self.members.joined && !self.situation().base().members().is_empty() {
            self.become_member();
        }
    }

    /// Awaits the dead members that a full state awaits. A node that has started since their death would otherwise
    /// want another roster until its own grace period is over, and refuse the others' conditional writes.
    fn join_waits(&mut self, message: &Message) {
        let [_, target] = &message.replication;
        for update in message
            .updates
            .iter()
            .filter(|it| target.awaited.contains(&it.identity.id))
        {
            let known = self
                .members
                .others
                .get(&update.identity.id)
                .map(|it| (it.member.state, it.member.incarnation));
            if message.joined && known == Some((State::Dead, update.incarnation)) {
                self.members.begin_wait(&update.identity.id);
            }
        }
    }

    /// Requests the full state from a joined member, or from a node that proposes another saved roster, if
    /// this node has not joined. It also asks a member that may have begun a wait, or ended a
    /// [sealed](super::sealing) rebalance. Rate-limited, because most incoming messages would trigger a request.
    pub(super) fn ask_for_cluster(&mut self, member: &Message) {
        let has_other = member.saved_at.0 != 0 && member.founding != self.founding();
        let has_news = match self.members.joined {
            true => {
                self.situation().may_have_decided(&member.standing)
                    || may_have_begun_wait(self.situation(), member)
            }
            false => member.joined || has_other,
        };
        if has_news && self.gossip.begin_request(&self.members) {
            let everything = self.compose_everything(Kind::Gossip);
            self.post(Arc::clone(&member.from.peer_address), member.ip, everything);
        }
    }

    /// Marks this node as joined and claims its id.
    fn become_member(&mut self) {
        debug_assert!(
            !self.situation().base().members().is_empty(),
            "a member has a roster"
        );
        self.members.joined = true;
        self.founding.end(&mut self.members);
        self.members.me.incarnation = self.members.me.incarnation.max(self.born);
        self.ask_to_be_reached(usize::MAX);
    }

    /// The address of a peer whose protocol is too old, for which this message must be refused: its sender,
    /// or another member of the cluster that this node would join.
    pub fn too_old_peer(&self, message: &Message) -> Option<Arc<str>> {
        let members = message.updates.iter().filter(|it| {
            !self.members.joined
                && it.state.is_placed()
                && it.identity.id != self.members.me.identity.id
        });
        std::iter::once((&message.from, &message.standing))
            .chain(members.map(|it| (&it.identity, &it.standing)))
            .find(|(_, standing)| standing.protocol < OLDEST_PROTOCOL)
            .map(|(identity, _)| Arc::clone(&identity.peer_address))
    }

    /// Reports that the peer at `address` sent a message of another format, or rejected ours.
    /// Returns whether that is new.
    pub fn meet_incompatible(&mut self, now_ms: u64, address: Arc<str>) -> bool {
        self.advance(now_ms);
        self.incompatible.meet(&self.members, address)
    }
}

/// Whether a member may have turned to another roster because it has begun a wait.
fn may_have_begun_wait(situation: Situation<'_>, member: &Message) -> bool {
    let standing = &member.standing;
    standing.has_full_grace
        && standing.stage.reads_old()
        && standing.target != situation.target().id()
        && situation
            .owners()
            .any(|it| it.state == State::Dead && !situation.is_awaited(it))
}
