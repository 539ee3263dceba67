//! The client connections of this core, for the queries in [`clients::connected`](crate::clients::connected).
//!
//! A connection pays for its entry when it opens. Addresses, traffic and idle time are read from
//! its socket and its [`Watch`] only when somebody asks.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::Core;
use crate::clients::ClientProtocol;
use crate::clients::connected::{Action, Client, Profile, Query, Selected};
use crate::node::access::Session;
use crate::runtime::{self, Aborter, Watch};
use crate::telemetry::work::Work;

/// How many connections a query visits before other tasks run. Each may take two system calls.
const VISITS_PER_TURN: usize = 64;

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Indexed by [`Watch::slot`].
#[derive(Default)]
pub(super) struct Register(RefCell<Vec<Option<Entry>>>);

struct Entry {
    protocol: ClientProtocol,
    opened: Instant,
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
    /// Enters a connection until its slot is [removed](Self::remove).
    pub(super) fn add(&self, protocol: ClientProtocol, session: &Rc<Session>, watch: &Watch) {
        let mut entries = self.0.borrow_mut();
        if entries.len() <= watch.slot() {
            entries.resize_with(watch.slot() + 1, || None);
        }
        entries[watch.slot()] = Some(Entry {
            protocol,
            opened: Instant::now(),
            socket: watch.socket(),
            session: Rc::clone(session),
            profile: Rc::new(Profile::new(NEXT_ID.fetch_add(1, Ordering::Relaxed))),
        });
    }

    pub(super) fn profile(&self, watch: &Watch) -> Rc<Profile> {
        let entries = self.0.borrow();
        let entry = entries.get(watch.slot()).and_then(Option::as_ref);
        entry.map_or_else(Rc::default, |entry| Rc::clone(&entry.profile))
    }

    pub(super) fn remove(&self, slot: usize) {
        if let Some(entry) = self.0.borrow_mut().get_mut(slot) {
            *entry = None;
        }
    }
}

impl Core {
    /// Runs a query on the connections of this core.
    pub(super) async fn visit_clients(&self, query: &Query) -> Vec<Selected> {
        let mut selected = Vec::new();
        let slots = self.register.0.borrow().len();
        let mut candidates = (0..slots).filter(|&slot| {
            let entries = self.register.0.borrow();
            let entry = entries[slot].as_ref();
            entry.is_some_and(|entry| query.filter.matches_id(entry.profile.id))
        });
        loop {
            let piece = self.meter.begin(Work::Scan);
            let mut visited = 0;
            for slot in candidates.by_ref().take(VISITS_PER_TURN) {
                selected.extend(self.visit_client(slot, query));
                visited += 1;
            }
            self.meter.end(piece);
            if visited < VISITS_PER_TURN {
                return selected;
            }
            runtime::yield_to_io().await;
        }
    }

    fn visit_client(&self, slot: usize, query: &Query) -> Option<Selected> {
        let mut entries = self.register.0.borrow_mut();
        let entry = entries[slot].as_ref()?;
        // A connection that was reset has no addresses, and is about to end.
        let (address, local_address) = entry.socket.addresses().ok()?;
        let identity = entry.session.caller().identity().as_deref().cloned();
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
