//! The tracking clients of one core, and the invalidations that they get.
//!
//! Keys that were read are invalidated by name, even when all of them are: not every client understands
//! the message that flushes its cache. Only clients that follow prefixes get that.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use super::audience::Audience;
use super::redirect::{Link, receive_redirected};
use crate::budget::{Budget, ConnectionBudget, CoreBudget};
use crate::cluster::membership::ProcessId;
use crate::cluster::tracking::{Changes, ClientId, Invalidate, Names, Poll, Tracker};
use crate::cluster::{NodeIx, Prefixes, View};
use crate::connected::Profile;
use crate::hash::KeyHash;
use crate::redis::reply::push_invalidation;
use crate::server::pushes::{NotQueued, Position, Pushes};
use crate::store::ChangeLog;
use crate::telemetry::counters::CoreCounters;

/// A client is disconnected if a stuck request has kept an invalidation from its socket for this long.
/// With [`SILENCE_MS`](crate::cluster::tracking::SILENCE_MS) and a few polls, this makes the two
/// seconds that are promised. The time for which the client does not read is its own: it would
/// learn of a close no sooner than of the invalidation.
pub const WRITE_MS_MAX: u64 = 800;

struct Client {
    pushes: Rc<Pushes>,
    /// Set if it has redirected to itself.
    target: Option<Rc<Profile>>,
    /// The end of its last invalidation, if that was queued since the last tick.
    newest: Option<Position>,
    /// Earlier ones that may not be written yet, and at which `clock_ms` they are overdue.
    due: VecDeque<(Position, u64)>,
    /// Stands still while the connection waits for the client to read.
    clock_ms: u64,
}

impl Client {
    fn push(&mut self, key: &[u8]) -> Result<(), NotQueued> {
        let queued = match &self.target {
            Some(target) => receive_redirected(target, key),
            None => self.pushes.push(|out| push_invalidation(out, key), None),
        };
        self.newest = Some(self.pushes.end());
        queued
    }

    /// Moves the client's clock on. Returns whether an invalidation has become overdue.
    fn tick(&mut self, passed_ms: u64) -> bool {
        let Self { pushes, due, .. } = self;
        if !pushes.is_sending() {
            self.clock_ms += passed_ms;
        }
        if let Some(end) = self.newest.take() {
            let at_ms = self.clock_ms + WRITE_MS_MAX;
            due.pop_back_if(|last| last.1 == at_ms);
            due.push_back((end, at_ms));
        }
        while due
            .pop_front_if(|(end, _)| pushes.has_written(*end))
            .is_some()
        {}
        due.pop_front_if(|(_, at_ms)| *at_ms <= self.clock_ms)
            .is_some()
    }
}

/// A connection that follows prefixes.
struct Follower {
    /// Who gets its invalidations.
    client: ClientId,
    prefixes: Prefixes,
    audience: Rc<Audience>,
    /// False until its request is answered. A node's first answer would flush its cache.
    is_confirmed: bool,
}

struct Clients {
    by_id: HashMap<ClientId, Client>,
    links: HashMap<ClientId, Rc<Link>>,
    next_id: u64,
    ticked_ms: u64,
    counters: Arc<CoreCounters>,
}

impl Clients {
    fn tell(&mut self) -> impl Invalidate {
        |id, key: &[u8]| {
            let queued = match (self.by_id.get_mut(&id), self.links.get(&id)) {
                (Some(client), _) => client.push(key),
                (None, Some(link)) => link.push(key),
                (None, None) => return,
            };
            match queued {
                Ok(()) => self.counters.invalidations.add(1),
                Err(NotQueued::TooSlow) => self.counters.slow_receivers.add(1),
                Err(NotQueued::Closed) => {}
            }
        }
    }

    fn next_id(&mut self) -> ClientId {
        self.next_id += 1;
        ClientId(self.next_id)
    }
}

/// The node that the core belongs to.
pub struct Home {
    pub node: NodeIx,
    pub process: ProcessId,
    /// One for each core.
    pub logs: Vec<Arc<ChangeLog>>,
}

pub struct Invalidator {
    tracker: RefCell<Tracker>,
    clients: RefCell<Clients>,
    /// By the ID of their connection.
    followers: RefCell<HashMap<u64, Follower>>,
    home: Home,
    budget: RefCell<ConnectionBudget>,
}

impl Invalidator {
    /// `bytes_max` bounds the table of keys.
    pub fn new(
        home: Home,
        bytes_max: usize,
        budget: &Rc<CoreBudget>,
        counters: &Arc<CoreCounters>,
    ) -> Self {
        Self {
            tracker: RefCell::new(Tracker::new(bytes_max)),
            clients: RefCell::new(Clients {
                by_id: HashMap::new(),
                links: HashMap::new(),
                next_id: 0,
                ticked_ms: 0,
                counters: Arc::clone(counters),
            }),
            followers: RefCell::default(),
            home,
            budget: RefCell::new(ConnectionBudget::new(Rc::clone(budget))),
        }
    }

    pub(super) fn add(&self, pushes: &Rc<Pushes>, target: Option<Rc<Profile>>) -> ClientId {
        let client = Client {
            pushes: Rc::clone(pushes),
            target,
            newest: None,
            due: VecDeque::new(),
            clock_ms: 0,
        };
        let clients = &mut *self.clients.borrow_mut();
        let id = clients.next_id();
        clients.by_id.insert(id, client);
        id
    }

    /// The link to a target, which may be new.
    pub(super) fn link(&self, target: u64, user: &str) -> (ClientId, Rc<Link>) {
        let clients = &mut *self.clients.borrow_mut();
        let is_meant =
            |link: &Link| link.target == target && *link.user == *user && !link.has_ended();
        if let Some((id, link)) = clients.links.iter().find(|(_, link)| is_meant(link)) {
            return (*id, Rc::clone(link));
        }
        let link = Rc::new(Link::new(target, user, self.budget.borrow().core()));
        let id = clients.next_id();
        // Links to targets that do not exist would otherwise wait for the next tick.
        clients.links.retain(|_, link| !link.has_ended());
        clients.links.insert(id, Rc::clone(&link));
        (id, link)
    }

    /// Ends the tracking of a connection. Its link stays.
    pub(super) fn remove(&self, id: ClientId, connection: u64) {
        self.clients.borrow_mut().by_id.remove(&id);
        if self.followers.borrow_mut().remove(&connection).is_some() {
            self.update_prefixes();
        }
    }

    /// Sets the prefixes that a connection follows.
    pub(super) fn follow(
        &self,
        (client, connection): (ClientId, u64),
        prefixes: Prefixes,
        audience: &Rc<Audience>,
    ) {
        let mut followers = self.followers.borrow_mut();
        let follower = Follower {
            client,
            prefixes,
            audience: Rc::clone(audience),
            is_confirmed: followers.get(&connection).is_some_and(|it| it.is_confirmed),
        };
        followers.insert(connection, follower);
        drop(followers);
        self.update_prefixes();
    }

    /// Call it before a connection that follows prefixes is told so.
    pub fn confirm(&self, connection: u64) {
        if let Some(follower) = self.followers.borrow_mut().get_mut(&connection) {
            follower.is_confirmed = true;
        }
    }

    fn update_prefixes(&self) {
        let followers = self.followers.borrow();
        let all = followers.values().flat_map(|it| it.prefixes.iter());
        self.tracker.borrow_mut().set_prefixes(all.collect());
    }

    /// Tells each follower of its keys among `names`; without those, that any key may have changed.
    fn broadcast(&self, names: Option<&Names>, mut tell: impl Invalidate) {
        let followers = self.followers.borrow();
        for follower in followers.values().filter(|it| it.is_confirmed) {
            let Some(keys) = names.and_then(Names::keys) else {
                tell(follower.client, &[]);
                continue;
            };
            keys.filter(|(_, key)| follower.prefixes.covers(key))
                .filter(|(database, key)| follower.audience.may_read(*database, key))
                .for_each(|(_, key)| tell(follower.client, key));
        }
    }

    pub(super) fn track(&self, hash: KeyHash, key: &[u8], id: ClientId) {
        let clients = &mut self.clients.borrow_mut();
        (self.tracker.borrow_mut()).track(hash, key, id, clients.tell());
    }

    /// Returns whether the key was tracked for the client.
    pub(super) fn untrack(&self, hash: KeyHash, key: &[u8], id: ClientId) -> bool {
        self.tracker.borrow_mut().untrack(hash, key, id)
    }

    /// Tells one client that a key may have changed.
    pub(super) fn invalidate(&self, key: &[u8], id: ClientId) {
        self.clients.borrow_mut().tell()(id, key);
    }

    /// See [`Tracker::has_heard_all_after`].
    pub fn has_heard_all_after(&self, time_ms: u64) -> bool {
        self.tracker.borrow().has_heard_all_after(time_ms)
    }

    /// Invalidates what this node has changed, without waiting for the next tick.
    pub fn catch_up(&self) {
        let tracker = self.tracker.borrow();
        let cursor = tracker.cursor(self.home.node);
        if cursor.is_some_and(|cursor| !cursor.is_at_end(&self.home.logs)) {
            drop(tracker);
            self.poll_home(0);
        }
    }

    fn poll_home(&self, now_ms: u64) {
        if let Some(poll) = self.poll(self.home.node, now_ms) {
            let changes = Changes::since(&poll.cursor, self.home.process, &self.home.logs);
            self.answered(&poll, changes);
        }
    }

    /// See [`Tracker::poll`].
    pub fn poll(&self, node: NodeIx, now_ms: u64) -> Option<Poll> {
        self.tracker.borrow().poll(node, now_ms)
    }

    pub fn answered(&self, poll: &Poll, changes: Changes) {
        let clients = &mut self.clients.borrow_mut();
        let names = (self.tracker.borrow_mut()).answered(poll, changes, clients.tell());
        if let Some(names) = &names {
            self.broadcast(Some(names), clients.tell());
        }
    }

    /// See [`Tracker::has_heard_all`].
    pub fn has_heard_all(&self) -> bool {
        self.tracker.borrow().has_heard_all()
    }

    /// Follows the view and this node's logs, and enforces the deadlines. Returns false, and forgets
    /// everything, if no client is left.
    pub fn tick(&self, view: &View, now_ms: u64) -> bool {
        let nodes = view.nodes().map(|(node, _)| node);
        let nodes: Vec<_> = nodes.filter(|&node| view.reachable(node)).collect();
        self.tracker.borrow_mut().follow(&nodes, now_ms);
        self.poll_home(now_ms);
        let (tracker, clients) = (
            &mut self.tracker.borrow_mut(),
            &mut *self.clients.borrow_mut(),
        );
        if tracker.tick(now_ms, clients.tell()) {
            self.broadcast(None, clients.tell());
        }
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut clients.ticked_ms, now_ms));
        let Clients {
            by_id,
            links,
            counters,
            ..
        } = clients;
        links.retain(|_, link| !link.has_ended());
        let count = by_id.len() + links.len();
        for client in by_id.values_mut() {
            if client.tick(passed_ms) {
                counters.slow_receivers.add(client.pushes.close().into());
            }
        }
        if count == 0 {
            tracker.reset();
        }
        let counts = tracker.counts();
        self.budget.borrow_mut().hold(counts.bytes);
        counters.tracking_clients.set(count as u64);
        counters.tracked_keys.set(counts.keys as u64);
        counters.tracked_keys_displaced.set(counts.displaced);
        counters.tracking_flushes.set(counts.flushes);
        count > 0
    }
}

impl Default for Invalidator {
    /// One that belongs to no core, and never hears of a change.
    fn default() -> Self {
        let home = Home {
            node: NodeIx::default(),
            process: ProcessId::default(),
            logs: Vec::new(),
        };
        let budget = Rc::new(CoreBudget::new(Budget::unlimited()));
        Self::new(home, 1 << 20, &budget, &Arc::default())
    }
}

impl fmt::Debug for Invalidator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invalidator({:?})", self.tracker.borrow().counts())
    }
}
