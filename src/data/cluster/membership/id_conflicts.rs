//! What this node knows of processes that use its id, or that of another member. See [`super::twins`].

use std::net::IpAddr;
use std::sync::Arc;

use super::member::{Identity, Member, ProcessId, Update};
use super::members::Members;

/// Heartbeats of silence after which a rival is presumed gone.
pub(super) const SILENT_HEARTBEATS: u64 = 2;

/// Another process reported to have this node's id.
#[derive(Debug)]
struct Rival {
    identity: Identity,
    ip: Option<IpAddr>,
    /// Its incarnation when it was asked.
    incarnation: u64,
    since_ms: u64,
    asked_ms: u64,
    /// Whether it did not answer.
    is_gone: bool,
}

/// What is due while a rival has not answered.
pub(super) enum Due {
    Ping,
    GiveUp,
}

#[derive(Debug, Default)]
pub(super) struct IdConflicts {
    rival: Option<Rival>,
    /// The last process whose conflict was counted.
    counted: Option<ProcessId>,
}

impl IdConflicts {
    /// Whether this node has ever asked a rival.
    pub(super) fn knows_rival(&self) -> bool {
        self.rival.is_some()
    }

    /// The rival whose reply this node is waiting for.
    pub(super) fn asked(&self) -> Option<&Identity> {
        self.awaited().map(|rival| &rival.identity)
    }

    pub(super) fn asks_rival(&self) -> bool {
        self.awaited().is_some()
    }

    fn awaited(&self) -> Option<&Rival> {
        self.rival.as_ref().filter(|rival| !rival.is_gone)
    }

    /// Whether the process of an update is gone; `None` if it has to be asked.
    pub(super) fn is_gone(&self, update: &Update) -> Option<bool> {
        let rival = self.rival.as_ref()?;
        // Only a higher incarnation would show that a rival that is gone is still alive.
        let is_known = rival.identity.process == update.identity.process
            && (!rival.is_gone || update.incarnation <= rival.incarnation);
        is_known.then_some(rival.is_gone)
    }

    /// Begins to wait for a process, which the caller must ping.
    pub(super) fn ask(
        &mut self,
        identity: &Identity,
        ip: Option<IpAddr>,
        incarnation: u64,
        now_ms: u64,
    ) {
        self.rival = Some(Rival {
            identity: identity.clone(),
            ip,
            incarnation,
            since_ms: now_ms,
            asked_ms: now_ms,
            is_gone: false,
        });
    }

    /// Notes a ping of the rival, and returns where it goes.
    pub(super) fn ping(&mut self, now_ms: u64) -> Option<(Arc<str>, Option<IpAddr>)> {
        let rival = self.rival.as_mut()?;
        rival.asked_ms = now_ms;
        Some((Arc::clone(&rival.identity.peer_address), rival.ip))
    }

    pub(super) fn due(&self, members: &Members) -> Option<Due> {
        let rival = self.awaited()?;
        if members.heartbeats_passed(SILENT_HEARTBEATS, rival.since_ms) {
            return Some(Due::GiveUp);
        }
        let waited_ms = members.now_ms.saturating_sub(rival.asked_ms);
        (waited_ms >= members.config.heartbeat_ms / 2).then_some(Due::Ping)
    }

    /// Marks the rival as gone. Returns whether this node was waiting for it.
    pub(super) fn give_up(&mut self) -> bool {
        let rival = self.rival.as_mut();
        rival.is_some_and(|rival| !std::mem::replace(&mut rival.is_gone, true))
    }

    /// Returns whether a conflict is with another process than the last one.
    pub(super) fn note(&mut self, process: ProcessId) -> bool {
        self.counted.replace(process) != Some(process)
    }
}

/// Whether a process became a member later than this one.
pub(super) fn is_later(me: &Member, life: u64, process: ProcessId) -> bool {
    (life, process) > (me.standing.life, me.identity.process)
}
