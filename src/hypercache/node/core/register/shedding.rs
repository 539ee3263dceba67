//! Closes some connections of a node that has [too many](crate::node::control), so that they go to other nodes.
//!
//! Unlike a [drain](super::dismissal), this is optional. So each client is closed only in a [way](Shedding) that fails
//! no request on a key, and a connection that offers no such moment stays.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::dismissal::{Candidate, PAUSES_MS, look_at_all};
use super::{Entry, Register};
use crate::clients::ClientProtocol;
use crate::clients::connected::{Closing, Shedding};
use crate::clients::redis::cluster::Library;
use crate::runtime::{self, oneshot};
use crate::settings::ShedConnections;

/// How long each pause is looked for.
const SHARE_HEARTBEATS: u32 = 2;

/// How long a chosen connection is then closed at a fitting request. A longer silence shows that it is no load.
const REQUEST_HEARTBEATS: u32 = 60;

/// The shortest pause after which a PING may meet a close.
const PING_PAUSE_MS_MIN: u64 = 25;

/// With `HYPERCACHE_SHED_CONNECTIONS=all`, for the clients that would otherwise stay, or have to send a PING.
const FORCED: Shedding = Shedding::InPause { ms_min: 200 };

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
        let usual = match entry.protocol {
            ClientProtocol::Http => Shedding::WithReply,
            ClientProtocol::Redis => Library::of(&profile.labels.borrow()).shedding,
            // Some of these clients hang after a close, and others drop their writes for half a minute.
            ClientProtocol::Memcached => Shedding::Never,
        };
        let may_force = self.env.node.settings.shed_connections == ShedConnections::All;
        let is_http = entry.protocol == ClientProtocol::Http;
        if profile.gets_pushes() || !is_http && !profile.reads_replies() {
            return None;
        }
        let habit = profile.habit.get();
        let is_forced = may_force && !is_http && (usual == Shedding::AtPing || !usual.suits(habit));
        Some(if is_forced { FORCED } else { usual }).filter(|it| it.suits(habit))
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
            None | Some(Shedding::Never) => false,
            Some(Shedding::WithReply) => {
                profile.close_no_later_than(Closing::WithLoneReply);
                false
            }
            Some(Shedding::InPause { ms_min }) if pause_ms < ms_min => false,
            Some(Shedding::AtPing) if pause_ms < PING_PAUSE_MS_MIN => false,
            Some(_) if !candidate.has_paused(self, may_close) => true,
            Some(Shedding::AtPing) => {
                profile.close_no_later_than(Closing::AtPing);
                true
            }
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
