//! Closes some connections of a node that has [too many](crate::node::control), so that they go to other nodes.
//!
//! Unlike a [drain](super::dismissal), this is optional. So only clients that cannot notice are closed, and a
//! connection that offers no [moment](Shedding) for that stays.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::dismissal::{Candidate, PAUSES_MS, look_at_all};
use super::{Entry, Register};
use crate::ClientProtocol;
use crate::connected::Closing;
use crate::redis::cluster::Library;
use crate::runtime::{self, oneshot};
use crate::settings::ShedConnections;

/// How long each pause is looked for.
const SHARE_HEARTBEATS: u32 = 2;

/// How long a chosen HTTP connection is then closed at its next request. A longer silence shows that it is no load.
const REQUEST_HEARTBEATS: u32 = 60;

/// The pause with `HYPERCACHE_SHED_CONNECTIONS=all`, for the clients that would otherwise stay.
const FORCED_PAUSE_MS: u64 = 200;

/// When a connection is closed.
enum Shedding {
    /// HTTP announces the close in a response.
    WithReply,
    InPause {
        ms_min: u64,
    },
}

/// Asks a core to shed up to `count` connections.
#[derive(Debug)]
pub struct Shed {
    pub count: u64,
    /// Later connections could have gone to the new member already.
    pub opened_before: Instant,
    /// Gets how many the core has chosen.
    pub chosen: oneshot::Sender<u64>,
}

impl Register {
    pub(in crate::node::core) fn shed(self: &Rc<Self>, order: Shed) {
        let mut entries = self.entries.borrow_mut();
        let open = (0..).zip(entries.iter_mut());
        let movable = open
            .filter_map(|(slot, entry)| Some((slot, entry.as_mut()?)))
            .filter(|(_, it)| it.chosen_at.unwrap_or(it.opened) < order.opened_before)
            .filter(|(_, it)| !it.profile.must_stay_open.get() && self.shedding_of(it).is_some());
        let chosen = Vec::from_iter(movable.take(order.count as usize).map(|(slot, entry)| {
            entry.chosen_at = Some(Instant::now());
            Candidate::new(slot, entry)
        }));
        let _ = order.chosen.send(chosen.len() as u64);
        if !chosen.is_empty() {
            runtime::spawn(run(Rc::clone(self), chosen));
        }
    }

    /// `None` if the connection has to stay.
    fn shedding_of(&self, entry: &Entry) -> Option<Shedding> {
        let profile = &entry.profile;
        if profile.is_pinned.get() || profile.gets_pushes() {
            return None;
        }
        let safe_ms = match entry.protocol {
            ClientProtocol::Http => return Some(Shedding::WithReply),
            ClientProtocol::Redis => Library::of(&profile.labels.borrow()).shedding_pause_ms,
            // Some of these clients hang after a close, and others drop their writes for half a minute.
            ClientProtocol::Memcached => None,
        };
        let may_force = self.env.node.settings.shed_connections == ShedConnections::All;
        let ms_min = safe_ms.or(may_force.then_some(FORCED_PAUSE_MS))?;
        (profile.reads_replies()).then_some(Shedding::InPause { ms_min })
    }

    /// Takes the next step with a chosen connection, where pauses of `pause_ms` count. Returns whether it still waits.
    fn look_to_shed(&self, candidate: &mut Candidate, pause_ms: u64) -> bool {
        let profile = Rc::clone(&candidate.profile);
        if self.env.is_draining() || profile.closing.get() >= Closing::AfterReply {
            return false;
        }
        let shedding = {
            let entries = self.entries.borrow();
            let entry = entries[candidate.slot].as_ref();
            let entry = entry.filter(|it| it.profile.id == profile.id);
            entry.and_then(|entry| self.shedding_of(entry))
        };
        let may_close = !profile.must_stay_open.get();
        match shedding {
            None => false,
            Some(Shedding::WithReply) => {
                profile.close_no_later_than(Closing::WithLoneReply);
                false
            }
            Some(Shedding::InPause { ms_min }) if pause_ms < ms_min => false,
            Some(_) if !candidate.has_paused(self, may_close) => true,
            Some(Shedding::InPause { .. }) => {
                candidate.close_now(self);
                false
            }
        }
    }
}

async fn run(register: Rc<Register>, mut waiting: Vec<Candidate>) {
    let (heartbeat, began) = (register.env.node.settings.heartbeat, Instant::now());
    let chosen = Vec::from_iter(waiting.iter().map(|it| Rc::downgrade(&it.profile)));
    look_at_all(&mut waiting, |it| register.look_to_shed(it, u64::MAX)).await;
    for (shares, pause_ms) in (1..).zip(PAUSES_MS) {
        while !waiting.is_empty() && began.elapsed() < heartbeat * SHARE_HEARTBEATS * shares {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            look_at_all(&mut waiting, |it| register.look_to_shed(it, pause_ms)).await;
        }
    }
    drop(waiting);
    runtime::sleep(heartbeat * REQUEST_HEARTBEATS).await;
    for profile in chosen.iter().filter_map(|profile| profile.upgrade()) {
        if profile.closing.get() < Closing::AfterReply {
            profile.closing.set(Closing::NotYet);
        }
    }
}
