//! Resolves duplicate node ids.
//!
//! Two processes can share an id: a cloned machine, a copied configuration, or a pod replaced while
//! its machine is cut off. They would displace each other forever, so one must exit: the newcomer,
//! unless the incumbent does not answer.
//!
//! ```text
//!  ┌────────┐  the id is unused, or its previous       ┌────────┐
//!  │ Asking │ ───────────────────────────────────────► │ Member │
//!  └────────┘  holder is gone                          └────────┘
//!      │                                                   │
//!      │ the id's holder answers                           │ a process that joined later
//!      ▼                                                   ▼ with the same id answers
//!    Ended                                               Ended
//! ```
//!
//! A node is Asking until it joins ([`Membership::joined`]).
//!
//! - **The loser decides.** No process terminates another, so at most one of the two exits.
//! - **Only a direct reply proves that the rival is alive.** Gossip may describe an earlier
//!   process, and a request buffered in a socket may outlive its sender.
//! - **A newcomer claims nothing.** Its incarnation is 1, so the members' record of the incumbent
//!   wins. They keep sending to the incumbent and report it to the newcomer, which pings it before
//!   joining.
//! - **A restarted node** finds its own address, or a refused connection, and joins at once. If the
//!   address is silent, as when the machine is gone, it waits [`SILENT_HEARTBEATS`](super::id_conflicts::SILENT_HEARTBEATS).
//! - **If both start together**, both ask, and the older process stays.
//! - **If a network partition separates them, or the incumbent hangs**, the newcomer takes over.
//!   The incumbent exits once it learns this and gets a reply. [`Standing::life`](super::Standing)
//!   grows with each process that joins, and decides which is later.
//! - **Members** count and log a process that uses the id of a member they still hear from.

use std::net::IpAddr;

use super::id_conflicts::{Due, is_later};
use super::member::{Identity, Update};
use super::message::{Kind, Message};
use super::{Action, Membership};
use crate::mutation::{Mutation, planted};

impl Membership {
    /// Whether this node may refute `update` and claim its id. If the update names another process
    /// that may be alive, pings it first and returns false.
    pub(super) fn may_contradict(&mut self, update: &Update) -> bool {
        if planted(Mutation::TakeIds) {
            return true;
        }
        let process = update.identity.process;
        let is_past =
            self.members.joined && !is_later(&self.members.me, update.standing.life, process);
        if process == self.members.me.identity.process || !update.state.is_probed() || is_past {
            return true;
        }
        self.conflicts.is_gone(update).unwrap_or_else(|| {
            self.ask(&update.identity, update.ip, update.incarnation);
            false
        })
    }

    fn ask(&mut self, identity: &Identity, ip: Option<IpAddr>, incarnation: u64) {
        self.conflicts
            .ask(identity, ip, incarnation, self.members.now_ms);
        self.ping_rival();
    }

    fn ping_rival(&mut self) {
        let ping = self.message(Kind::Ping, Vec::new());
        if let Some((to, ip)) = self.conflicts.ping(self.members.now_ms) {
            self.post(to, ip, ping);
        }
    }

    /// Pings the rival again, or times it out.
    pub(super) fn mind_the_rival(&mut self) {
        match self.conflicts.due(&self.members) {
            Some(Due::Ping) => self.ping_rival(),
            Some(Due::GiveUp) => self.miss_rival(),
            None => {}
        }
    }

    /// Reports a refused connection to `address`.
    pub fn refused(&mut self, now_ms: u64, address: &str) {
        self.advance(now_ms);
        self.incompatible.forget(address);
        let is_asked = |rival: &Identity| *rival.peer_address == *address;
        if self.conflicts.asked().is_some_and(is_asked) {
            self.miss_rival();
        }
    }

    /// Marks the rival as gone and resumes joining.
    pub(super) fn miss_rival(&mut self) {
        if self.conflicts.give_up() && !self.members.joined {
            self.knock_at_seeds();
        }
    }

    /// Handles a message from another process with this node's id.
    pub(super) fn meet_twin(&mut self, message: &Message) -> Option<Message> {
        let other = &message.from;
        let is_asked = |rival: &Identity| rival.process == other.process;
        let is_asked = self.conflicts.asked().is_some_and(is_asked);
        if matches!(message.kind, Kind::Leave | Kind::Away) {
            if is_asked {
                self.miss_rival();
            }
            return None;
        }
        let gives_way = match (self.members.joined, message.joined) {
            (false, false) => other.process < self.members.me.identity.process,
            (true, true) => is_later(&self.members.me, message.standing.life, other.process),
            (_, other_joined) => other_joined,
        };
        let answers = matches!(message.kind, Kind::Ack | Kind::GossipReply);
        match (gives_way, answers) {
            (true, true) => {
                self.actions.stop(Action::GiveWay {
                    to: other.clone(),
                    ip: message.ip,
                });
                return None;
            }
            (true, false) if !is_asked => self.ask(other, message.ip, message.incarnation),
            (true, false) => {}
            (false, _) => self.note_twin(self.members.me.identity.clone(), other.clone()),
        }
        (!answers).then(|| self.compose(Kind::Ack, &[]))
    }

    /// Counts and reports a process that uses a live member's id.
    pub(super) fn note_twin(&mut self, member: Identity, other: Identity) {
        if self.conflicts.note(other.process) {
            self.members.counters.id_conflicts += 1;
            let action = Action::Twin { member, other };
            self.actions.push(action, &mut self.members.counters);
        }
    }
}
