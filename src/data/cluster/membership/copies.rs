//! The replication factor. The roster carries it, and changes it once all members ask for another.
//!
//! Releases without [`Feature::Replication`] do not tell theirs. But such an owner answers a linearizable read only
//! under its own [`Configuration`], which follows from the factor. So a node that joins them sends one
//! read for each possible factor. All factors from the number of members on look alike, so it asks again
//! before the roster grows.

use std::net::IpAddr;
use std::sync::Arc;

use super::roster::Roster;
use super::{Action, Kind, Member, Membership, Message, ProcessId, State, Terms};
use crate::cluster::message::{self, Answer, PeerOp, PrepareOp};
use crate::cluster::placement::{OWNERS_MAX, Table};
use crate::cluster::protocol::{Feature, OLDEST_PROTOCOL};
use crate::cluster::view::Configuration;
use crate::hash::{KeyHash, PARTITION_COUNT};

/// Asks a member of an older release for its replication factor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiesProbe {
    /// The member's full state.
    state: Message,
    /// Its roster, and the next one if it has any.
    rosters: Vec<Roster>,
}

impl CopiesProbe {
    /// The member's peer address and observed source IP.
    pub fn address(&self) -> (Arc<str>, Option<IpAddr>) {
        (Arc::clone(&self.state.from.peer_address), self.state.ip)
    }

    fn members(&self) -> usize {
        self.rosters
            .iter()
            .map(|it| it.members.len())
            .fold(0, usize::max)
    }

    /// The frame to send: a read for each factor from 1 on.
    pub fn frame(&self, virtual_nodes: u32) -> Vec<u8> {
        let terms = Terms {
            reading: self.rosters[0].id,
            also: self.rosters.get(1).map(Roster::id).unwrap_or_default(),
        };
        let mut frame = vec![message::FORMAT];
        for copies in 1..=self.members().min(OWNERS_MAX) {
            let table = |roster: &Roster| Table::new(&roster.members, virtual_nodes, copies);
            let tables = Vec::from_iter(self.rosters.iter().map(table));
            let owners = |key: &str| {
                let partition = KeyHash::of(key.as_bytes()).partition();
                tables
                    .iter()
                    .zip(&self.rosters)
                    .flat_map(move |(table, roster)| {
                        let owners = table.owners(partition).iter();
                        owners.map(|&owner| &roster.members[usize::from(owner)].id)
                    })
            };
            let mut keys = (0..PARTITION_COUNT).map(|number| number.to_string());
            let key = keys.find(|key| owners(key).any(|id| *id == self.state.from.id));
            let key = key.unwrap_or_else(|| "0".into());
            let read = PrepareOp {
                configuration: Configuration::of(terms, owners(&key).map(|id| self.process(id))),
                key: key.as_bytes(),
                value: false,
                takes_stub: false,
                ballot: None,
                queues: false,
                in_transaction: false,
                is_behind: false,
                reserves: false,
            };
            PeerOp::Prepare(read).encode(&mut frame);
        }
        frame
    }

    fn process(&self, id: &str) -> ProcessId {
        let others = self
            .state
            .updates
            .iter()
            .filter(|it| it.state != State::Left);
        let mut all = others.map(|it| &it.identity).chain([&self.state.from]);
        all.find(|it| *it.id == *id)
            .map(|it| it.process)
            .unwrap_or_default()
    }
}

impl Membership {
    /// The factor that every member asks for.
    pub(super) fn agreed_copies(&self) -> Option<u8> {
        let own = self.me.standing.copies;
        let mut placed = self.members().filter(|member| member.state.is_placed());
        (placed.all(|member| member.standing.copies == own) && self.is_upgraded()).then_some(own)
    }

    /// The factor to assume for the rosters of an older release.
    pub(super) fn assumed_copies(&self) -> u8 {
        match self.joined {
            true => self.base().replication.copies,
            false => self
                .placing
                .probed
                .map_or(self.me.standing.copies, |it| it.copies),
        }
    }

    fn knows_copies_for(&self, members: usize) -> bool {
        let own = self.base().members.len();
        let checked = own.max(self.placing.probed.map_or(0, |it| it.members));
        members <= checked || usize::from(self.assumed_copies()) < checked
    }

    /// Whether members of an older release would give a roster the same owners as this node.
    pub(super) fn may_place(&self, roster: &Roster) -> bool {
        let is_older = |member: &Member| {
            let standing = &member.standing;
            member.state == State::Alive
                && standing.serves()
                && standing.copies == 0
                && standing.protocol >= OLDEST_PROTOCOL
                && !Feature::Replication.is_in(standing.protocol)
        };
        self.knows_copies_for(roster.members.len()) || !self.members().any(is_older)
    }

    /// Asks the sender of a full state for the factor of its rosters, if that is in doubt. Returns whether it is.
    pub(super) fn probe_copies(
        &mut self,
        message: &Message,
        base: &Roster,
        target: &Roster,
    ) -> bool {
        if message.replication[0].copies != 0
            || message.is_too_old()
            || self.knows_copies_for(base.members.len().max(target.members.len()))
        {
            return false;
        }
        let next = (!target.is_like(base)).then_some(target);
        let probe = CopiesProbe {
            state: message.clone(),
            rosters: [base].into_iter().chain(next).cloned().collect(),
        };
        self.act(Action::ProbeCopies(Box::new(probe)));
        true
    }

    /// Handles the answer to a probe's frame. If the member's view has changed meanwhile, its next full
    /// state causes another probe.
    pub fn probe_answered(&mut self, probe: &CopiesProbe, answer: &[u8]) {
        let is_promised = |body| matches!(Answer::decode(body), Ok(Answer::Promised { .. }));
        let found = message::answers(answer).ok();
        let found = found.and_then(|(_, mut all)| all.position(|body| body.is_ok_and(is_promised)));
        let members = probe.members();
        let Some(index) = found.filter(|&it| it < OWNERS_MAX && !self.knows_copies_for(members))
        else {
            return;
        };
        let copies = match index as u8 + 1 {
            all if usize::from(all) == members => all.max(self.assumed_copies()),
            copies => copies,
        };
        self.correct_copies(Probed { copies, members });
        let (address, ip) = probe.address();
        self.post(address, ip, self.compose_everything(Kind::Gossip));
    }
}

/// A factor that is right for rosters of up to so many members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probed {
    pub(super) copies: u8,
    members: usize,
}
