//! The client connections of this core, for the queries in [`connected`](crate::connected).
//!
//! A connection pays for its entry when it opens. Addresses, traffic and idle time are read from
//! its socket and its [`Watch`] only when somebody asks.

mod dismissal;
mod shedding;

pub use shedding::Shed;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::env::Env;
use crate::ClientProtocol;
use crate::auth::Scope;
use crate::connected::{Action, Client, Profile, Query, Selected};
use crate::node::access::Session;
use crate::node::limits;
use crate::runtime::{self, Aborter, Deadlines, Watch};
use crate::telemetry::work::Work;

/// How many connections a query visits before other tasks run. Each may take two system calls.
const VISITS_PER_TURN: usize = 64;

/// Each process counts from a random place, so that an ID names one connection in the cluster. That leaves
/// room within the 53 bits that JavaScript keeps.
static NEXT_ID: LazyLock<AtomicU64> = LazyLock::new(|| (1 + (runtime::random() >> 12)).into());

pub struct Register {
    env: Rc<Env>,
    /// Indexed by [`Watch::slot`].
    entries: RefCell<Vec<Option<Entry>>>,
    pub(super) deadlines: Rc<Deadlines>,
    has_begun_dismissal: Cell<bool>,
}

struct Entry {
    protocol: ClientProtocol,
    opened: Instant,
    /// Whether the client connected although the node was draining.
    came_late: bool,
    /// When it was last chosen for [`shedding`].
    chosen_at: Option<Instant>,
    socket: Aborter,
    session: Rc<Session>,
    profile: Rc<Profile>,
}

/// A query on its way to another core, and back with what it has selected there.
#[derive(Debug)]
pub struct Visit {
    pub(super) query: Query,
    pub(super) selected: Vec<Selected>,
}

impl Register {
    pub(super) fn new(env: &Rc<Env>) -> Rc<Self> {
        Rc::new(Self {
            env: Rc::clone(env),
            entries: RefCell::default(),
            deadlines: Deadlines::new(limits::timeouts(&env.node.settings)),
            has_begun_dismissal: Cell::new(false),
        })
    }

    /// Enters a connection until its slot is [removed](Self::remove).
    pub(super) fn add(&self, protocol: ClientProtocol, session: &Rc<Session>, watch: &Watch) {
        let mut entries = self.entries.borrow_mut();
        if entries.len() <= watch.slot() {
            entries.resize_with(watch.slot() + 1, || None);
        }
        entries[watch.slot()] = Some(Entry {
            protocol,
            opened: Instant::now(),
            came_late: self.env.is_draining(),
            chosen_at: None,
            socket: watch.socket(),
            session: Rc::clone(session),
            profile: Rc::new(Profile::new(NEXT_ID.fetch_add(1, Ordering::Relaxed))),
        });
    }

    pub(super) fn profile(&self, watch: &Watch) -> Rc<Profile> {
        let entries = self.entries.borrow();
        let entry = entries.get(watch.slot()).and_then(Option::as_ref);
        entry.map_or_else(Rc::default, |entry| Rc::clone(&entry.profile))
    }

    /// The profile of a connection, if it still has this slot.
    pub(super) fn profile_at(&self, slot: usize, id: u64) -> Option<Rc<Profile>> {
        let entries = self.entries.borrow();
        let entry = entries.get(slot)?.as_ref()?;
        (entry.profile.id == id).then(|| Rc::clone(&entry.profile))
    }

    /// Closes a connection, if it still has this slot. Returns whether it had.
    pub(super) fn close(&self, slot: usize, id: u64) -> bool {
        let mut entries = self.entries.borrow_mut();
        let entry = (entries.get_mut(slot)).and_then(|it| it.take_if(|it| it.profile.id == id));
        entry.inspect(|it| it.socket.shutdown_both()).is_some()
    }

    pub(super) fn remove(&self, slot: usize) {
        let entry = (self.entries.borrow_mut().get_mut(slot)).and_then(Option::take);
        let was_sent_away = entry.is_some_and(|it| it.profile.closing.get().is_due(false));
        if was_sent_away && !self.env.is_draining() && !self.deadlines.stopping() {
            self.env.counters.connections_shed.add(1);
        }
    }

    /// Begins to [send the clients away](dismissal). Only the first call counts.
    pub(super) fn dismiss(self: &Rc<Self>) {
        if !self.has_begun_dismissal.replace(true) {
            runtime::spawn(dismissal::run(Rc::clone(self)));
        }
    }

    /// Closes idle connections, and all others after their next response.
    pub(super) fn stop(self: &Rc<Self>) {
        dismissal::finish(self);
        self.deadlines.stop();
    }

    /// The slot of the Redis connection with this ID and identity, if it is on this core.
    pub(super) fn find_redis_client(&self, id: u64, user: &[u8]) -> Option<usize> {
        let entries = self.entries.borrow();
        let mut all = (0..)
            .zip(entries.iter())
            .filter_map(|(slot, it)| Some((slot, it.as_ref()?)));
        let (
            slot,
            Entry {
                protocol, session, ..
            },
        ) = all.find(|(_, it)| it.profile.id == id)?;
        if session.caller().identity().is_none() {
            // A certificate is looked at only once a request needs a scope.
            let _ = (self.env.access).admit_to_keys(session, None, Some(Scope::Read), |_, _| true);
        }
        let is_same = (session.caller().identity()).is_some_and(|it| it.id.as_bytes() == user);
        (is_same && *protocol == ClientProtocol::Redis).then_some(slot)
    }

    /// Runs a query on the connections of this core.
    pub(super) async fn visit_clients(&self, query: &Query) -> Vec<Selected> {
        let mut selected = Vec::new();
        let slots = self.entries.borrow().len();
        let mut candidates = (0..slots).filter(|&slot| {
            let entries = self.entries.borrow();
            let entry = entries[slot].as_ref();
            entry.is_some_and(|entry| query.filter.matches_id(entry.profile.id))
        });
        loop {
            let piece = self.env.meter.begin(Work::Scan);
            let mut visited = 0;
            for slot in candidates.by_ref().take(VISITS_PER_TURN) {
                selected.extend(self.visit_client(slot, query));
                visited += 1;
            }
            self.env.meter.end(piece);
            if visited < VISITS_PER_TURN {
                return selected;
            }
            runtime::yield_to_io().await;
        }
    }

    fn visit_client(&self, slot: usize, query: &Query) -> Option<Selected> {
        let mut entries = self.entries.borrow_mut();
        let entry = entries[slot].as_ref()?;
        // A connection that was reset has no addresses, and is about to end.
        let (address, local_address) = entry.socket.addresses().ok()?;
        let identity = self.env.access.identity_of(&entry.session);
        let client = Client {
            profile: &entry.profile,
            protocol: entry.protocol,
            address,
            local_address,
            user: identity.as_ref().map_or("default", |it| &it.id),
            age: entry.opened.elapsed(),
            idle: self.deadlines.idle_time(slot),
            received_bytes: entry.socket.received(),
            sent_bytes: entry.socket.written(),
        };
        if !query.filter.matches(&client) {
            return None;
        }
        let id = entry.profile.id;
        let description = match query.action {
            Action::Describe(describe) => describe(&client),
            Action::Close if id == query.asker => String::new(),
            Action::Close => {
                entry.socket.shutdown_both();
                // Its task may still wait for other nodes, but no later query is to find it.
                entries[slot] = None;
                String::new()
            }
        };
        Some(Selected { id, description })
    }
}
