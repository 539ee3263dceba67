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
//!   address is silent, as when the machine is gone, it waits [`SILENT_HEARTBEATS`].
//! - **If both start together**, both ask, and the older process stays.
//! - **If a network partition separates them, or the incumbent hangs**, the newcomer takes over.
//!   The incumbent exits once it learns this and gets a reply. [`Standing::life`](super::Standing)
//!   grows with each process that joins, and decides which is later.
//! - **Members** count and log a process that uses the id of a member they still hear from.

use std::net::IpAddr;

use super::member::{Identity, ProcessId, Update};
use super::message::{Kind, Message};
use super::{Action, Membership};
use crate::mutation::{Mutation, planted};

/// Heartbeats of silence after which a rival is presumed gone.
const SILENT_HEARTBEATS: u64 = 2;

/// Another process reported to have this node's id.
#[derive(Debug)]
pub(super) struct Rival {
    identity: Identity,
    ip: Option<IpAddr>,
    /// Its incarnation when it was asked.
    incarnation: u64,
    since_ms: u64,
    asked_ms: u64,
    /// Whether it did not answer.
    is_gone: bool,
}

impl Rival {
    fn is(&self, process: ProcessId) -> bool {
        self.identity.process == process
    }
}

impl Membership {
    /// Whether this node is waiting for a rival's reply.
    pub(super) fn asks_rival(&self) -> bool {
        self.rival.as_ref().is_some_and(|rival| !rival.is_gone)
    }

    /// Whether this node may refute `update` and claim its id. If the update names another process
    /// that may be alive, pings it first and returns false.
    pub(super) fn may_contradict(&mut self, update: &Update) -> bool {
        if planted(Mutation::TakeIds) {
            return true;
        }
        let process = update.identity.process;
        let is_past = self.members.joined && !self.is_later(update.standing.life, process);
        if process == self.members.me.identity.process || !update.state.is_probed() || is_past {
            return true;
        }
        match self.rival.as_ref().filter(|rival| rival.is(process)) {
            Some(rival) if !rival.is_gone => false,
            // Only a higher incarnation would show that the rival is still alive.
            Some(rival) if update.incarnation <= rival.incarnation => true,
            _ => {
                self.ask(&update.identity, update.ip, update.incarnation);
                false
            }
        }
    }

    /// Whether a process became a member later than this one.
    fn is_later(&self, life: u64, process: ProcessId) -> bool {
        (life, process)
            > (
                self.members.me.standing.life,
                self.members.me.identity.process,
            )
    }

    fn ask(&mut self, identity: &Identity, ip: Option<IpAddr>, incarnation: u64) {
        self.rival = Some(Rival {
            identity: identity.clone(),
            ip,
            incarnation,
            since_ms: self.members.now_ms,
            asked_ms: self.members.now_ms,
            is_gone: false,
        });
        self.ask_rival();
    }

    fn ask_rival(&mut self) {
        let ping = self.message(Kind::Ping, Vec::new());
        if let Some(rival) = &mut self.rival {
            rival.asked_ms = self.members.now_ms;
            let (to, ip) = (rival.identity.peer_address.clone(), rival.ip);
            self.post(to, ip, ping);
        }
    }

    /// Pings the rival again, or times it out.
    pub(super) fn mind_the_rival(&mut self) {
        let Some(rival) = self.rival.as_ref().filter(|rival| !rival.is_gone) else {
            return;
        };
        if self
            .members
            .heartbeats_passed(SILENT_HEARTBEATS, rival.since_ms)
        {
            self.miss_rival();
        } else if self.members.now_ms.saturating_sub(rival.asked_ms)
            >= self.members.config.heartbeat_ms / 2
        {
            self.ask_rival();
        }
    }

    /// Reports a refused connection to `address`.
    pub fn refused(&mut self, now_ms: u64, address: &str) {
        self.advance(now_ms);
        self.forget_incompatible(address);
        let is_asked = |rival: &Rival| *rival.identity.peer_address == *address;
        if self.rival.as_ref().is_some_and(is_asked) {
            self.miss_rival();
        }
    }

    /// Marks the rival as gone and resumes joining.
    pub(super) fn miss_rival(&mut self) {
        if let Some(rival) = self.rival.as_mut().filter(|rival| !rival.is_gone) {
            rival.is_gone = true;
            if !self.members.joined {
                self.knock_at_seeds();
            }
        }
    }

    /// Handles a message from another process with this node's id.
    pub(super) fn meet_twin(&mut self, message: &Message) -> Option<Message> {
        let other = &message.from;
        let is_asked = |rival: &Rival| rival.is(other.process) && !rival.is_gone;
        let is_asked = self.rival.as_ref().is_some_and(is_asked);
        if matches!(message.kind, Kind::Leave | Kind::Away) {
            if is_asked {
                self.miss_rival();
            }
            return None;
        }
        let gives_way = match (self.members.joined, message.joined) {
            (false, false) => other.process < self.members.me.identity.process,
            (true, true) => self.is_later(message.standing.life, other.process),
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
        if self.twin.replace(other.process) != Some(other.process) {
            self.members.counters.id_conflicts += 1;
            let action = Action::Twin { member, other };
            self.actions.push(action, &mut self.members.counters);
        }
    }
}
