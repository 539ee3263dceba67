//! The control thread's part of the cluster: it drives membership, makes a view of
//! every change and hands it to the cores.
//!
//! Membership itself is pure ([`Membership`]); here are its clock and its randomness, and in
//! [`sending`] its connections.
//!
//! The thread ticks ten times per heartbeat. When nothing is due before the next round
//! ([`Membership::quiet_ms`]) and the cores have all that they own, it is idle until then. A message or
//! a deadline that changes that ends the pause. The management listener runs on the same thread and
//! has no timer of its own ([`Control::ticked`]).

mod clearing;
mod log;
mod recovery;
mod reports;
mod sending;
mod shedding;

pub use clearing::Clear;
use clearing::{Clearing, Invalidation};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use super::access::AccessControl;
use super::core::dialing;
use super::figures::Topic;
use super::messages::{ControlMessage, CoreMessage, Event};
use super::newest::Newest;
use super::security::Security;
use super::{LocalNode, limits};
use crate::cluster::View;
use crate::cluster::invalidation::{self, CoresKnow, Ledger};
use crate::cluster::membership::{Action, Counters, CriticalZone, Membership, Message as Gossip};
use crate::cluster::rng::Rng;
use crate::cluster::view::{Placements, Views};
use crate::peers::calls::PeerCalls;
use crate::peers::dialer::Dialing;
use crate::redis::cluster::map::stays;
use crate::runtime::{self, Alarm, Deadlines, Receiver, boot_ms, wall_time};
use crate::settings::ShedConnections;
use crate::telemetry::cluster::SharedCounts;

/// Views that may wait in the mailbox of one core: the rest of its room belongs to the holders of
/// credits.
const VIEWS_WAITING_MAX: usize = 4;

/// The shortest time between two views that news of members make.
const VIEW_INTERVAL: Duration = Duration::from_millis(10);

/// How many times as long as it takes to make a view this thread waits before it makes the next. Views take longer the more members there
/// are, and where CPU is short; and then more news come.
const VIEW_REST: u32 = 20;

/// How often a node that waits for others logs that.
const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// So many checks in a row must find nothing left to hand over: the counts of a core are as old as
/// its last tick.
const HANDED_OVER_TICKS: u32 = 3;

/// How long a draining node waits at most for clients of Redis Cluster to refresh their maps.
const REDIRECT_HEARTBEATS_MAX: u64 = 10;

/// It stays so long for its subscribers. glide comes back within three seconds, and only a redirect sends it on.
const RESUBSCRIBE_HEARTBEATS: u64 = 4;

/// The shortest and the longest time between two ticks, and the longest while the thread is idle.
const TICK_MIN: Duration = Duration::from_millis(5);
const TICK_MAX: Duration = Duration::from_millis(100);
const IDLE_MAX: Duration = Duration::from_secs(2);

/// Connecting may take a heartbeat, but at least this long.
const TIMEOUT_MIN: Duration = Duration::from_millis(20);

/// How many heartbeats a message may take: as many as a member may be silent before it is suspect, and more. A late answer
/// is a sign of life all the same, and a connection that is given up costs both sides a new one.
const EXCHANGE_HEARTBEATS: u32 = 5;

pub struct Control {
    reporter: reports::Reporter,
    node: Arc<LocalNode>,
    membership: RefCell<Membership>,
    invalidation: RefCell<Invalidation>,
    rng: RefCell<Rng>,
    access: AccessControl,
    dialing: Dialing,
    gossip: PeerCalls,
    /// Apart, so that a report never takes the connection of a heartbeat.
    report_calls: PeerCalls,
    /// Why addresses did not answer. Once this node has joined, it only adds those that lead to another node.
    failures: RefCell<BTreeMap<Arc<str>, String>>,

    // The view, and those who are told of it.
    views: RefCell<Views>,
    placements: RefCell<Placements>,
    view: RefCell<Arc<View>>,
    cores: RefCell<Newest>,
    watchers: RefCell<Vec<Weak<Alarm>>>,
    /// When the next view may be made, and whether a task waits to make it.
    next_renewal: Cell<Instant>,
    renewal_waits: Cell<bool>,

    /// When this node came to know its cluster.
    joined: Cell<Option<Instant>>,
    /// While this node hands its data over: for how many ticks in a row there was nothing left.
    handing_over: Cell<Option<u32>>,
    /// When the drain began, by the boot clock.
    drain_began_ms: Cell<u64>,
    /// Whether it had subscribers then.
    had_subscribers: Cell<bool>,
    /// How many requests the cluster ports have had, and how long into the drain that last changed.
    cluster_requests: Cell<(u64, u64)>,
    wall_is_wrong: Cell<bool>,

    clearing: Clearing,

    /// Of connections to the management listener.
    connections: Rc<Deadlines>,
    /// Ends the pause between two ticks.
    alarm: Rc<Alarm>,
    /// Whether that pause is a long one; `None` outside of it.
    pauses_long: Cell<Option<bool>>,
    ticked: Alarm,
}

impl Control {
    pub fn new(
        node: Arc<LocalNode>,
        (membership, ledger): (Membership, Ledger),
        mut views: Views,
        security: Arc<Security>,
    ) -> Rc<Self> {
        let heartbeat = node.settings.heartbeat;
        let connect = heartbeat.max(TIMEOUT_MIN);
        let exchange = connect * EXCHANGE_HEARTBEATS;
        let dialing = dialing(connect, exchange, node.settings.peer_rto_min, &security);
        let mut placements = Placements::default();
        let view = views.of(&membership, &ledger, &mut placements);
        let mut cores = Newest::new(node.mailboxes.len(), VIEWS_WAITING_MAX);
        cores.replaced();
        Rc::new(Self {
            membership: RefCell::new(membership),
            invalidation: RefCell::new(Invalidation::new(ledger)),
            rng: RefCell::new(Rng::new(runtime::random())),
            gossip: PeerCalls::new(&dialing, None, sending::SENDS_MAX),
            report_calls: PeerCalls::new(&dialing, None, Topic::ALL.len()),
            dialing,
            access: AccessControl::new(security, node.verifiers.clone(), wall_time()),
            reporter: reports::Reporter::default(),
            failures: RefCell::default(),

            views: RefCell::new(views),
            placements: RefCell::new(placements),
            view: RefCell::new(Arc::new(view)),
            cores: RefCell::new(cores),
            watchers: RefCell::default(),
            next_renewal: Cell::new(Instant::now()),
            renewal_waits: Cell::new(false),

            joined: Cell::new(None),
            handing_over: Cell::new(None),
            drain_began_ms: Cell::new(0),
            had_subscribers: Cell::new(false),
            cluster_requests: Cell::default(),
            wall_is_wrong: Cell::new(false),

            clearing: Clearing::default(),

            connections: Deadlines::new(limits::timeouts(&node.settings)),
            alarm: Rc::default(),
            pauses_long: Cell::new(None),
            ticked: Alarm::default(),
            node,
        })
    }

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    pub fn wall_offset_ms(&self) -> i64 {
        self.membership.borrow().wall_offset_ms()
    }

    pub fn critical_zone(&self) -> Option<CriticalZone> {
        self.membership.borrow().critical_zone()
    }

    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    pub fn connections(&self) -> &Rc<Deadlines> {
        &self.connections
    }

    /// Waits for the next tick of this thread.
    pub async fn ticked(&self) {
        self.ticked.rung().await;
    }

    pub fn counters(&self) -> Counters {
        *self.membership.borrow().counters()
    }

    /// An alarm that rings at once, and whenever the view changes.
    pub fn watch(&self) -> Rc<Alarm> {
        let alarm = Rc::new(Alarm::default());
        alarm.ring();
        let mut watchers = self.watchers.borrow_mut();
        watchers.retain(|watcher: &Weak<_>| watcher.strong_count() > 0);
        watchers.push(Rc::downgrade(&alarm));
        alarm
    }

    pub async fn run(self: Rc<Self>, mut inbox: Receiver<ControlMessage>) {
        runtime::spawn(Rc::clone(&self).tick());
        if self.node.settings.shed_connections != ShedConnections::Off {
            runtime::spawn(Rc::clone(&self).shed_after_arrivals());
        }
        let mut messages = Vec::new();
        loop {
            inbox.recv_many(&mut messages).await;
            for message in messages.drain(..) {
                match message {
                    ControlMessage::Membership(bytes, ip, reply) => {
                        // If it is malformed, `reply` is dropped, and the other node gets an error.
                        if let Ok(message) = Gossip::decode(&bytes) {
                            let message = Gossip { ip, ..message };
                            if let Some(address) = self.too_old_peer(&message) {
                                self.meet_incompatible(address);
                            } else if Invalidation::needs_cores(&message) {
                                self.drive_invalidation(|invalidation, members, now, rng| {
                                    invalidation.queue(message, reply);
                                    invalidation.tick(members, now, rng);
                                });
                            } else {
                                let _ = reply.send(Gossip::reply_body(self.receive(&message)));
                            }
                        } else if let Some(address) = Gossip::incompatible_sender(&bytes) {
                            self.meet_incompatible(address);
                        }
                    }
                    ControlMessage::Report(topic, reply) => self.report_to_peer(topic, reply),
                    ControlMessage::Drain => self.drain(),
                    ControlMessage::Abstain => {
                        runtime::spawn(Rc::clone(&self).abstain());
                    }
                    ControlMessage::Security(security, _) => {
                        self.dialing.auth.replace(security.peer_auth.clone());
                        self.access.set_security(security);
                    }
                    ControlMessage::Leave(told) => {
                        let checkpoint = (self.invalidation.borrow().ledger())
                            .checkpoint(&self.membership.borrow(), runtime::boot_id());
                        if self.node.settings.snapshot_dir.is_some()
                            && let Some(mut checkpoint) = checkpoint
                        {
                            checkpoint.message.snapshot_files = self.node.mailboxes.len() as u64;
                            let _ = self.node.checkpoint.set(checkpoint);
                        }
                        // A node alone has nobody to tell, and what is in flight still
                        // needs an owner.
                        if !self.view().solo() {
                            self.membership.borrow_mut().leave(boot_ms());
                            self.follow_membership();
                        }
                        runtime::spawn(Rc::clone(&self).tell_when_sent(told));
                    }
                }
            }
        }
    }

    /// Calls `act` with the time and with randomness.
    fn drive<R>(&self, act: impl FnOnce(&mut Membership, u64, &mut Rng) -> R) -> R {
        let (mut membership, mut rng) = (self.membership.borrow_mut(), self.rng.borrow_mut());
        act(&mut membership, boot_ms(), &mut rng)
    }

    fn receive(self: &Rc<Self>, message: &Gossip) -> Option<Gossip> {
        self.drive_invalidation(|invalidation, members, now, rng| {
            invalidation.receive(members, now, rng, message)
        })
    }

    fn drain(self: &Rc<Self>) {
        if !self.membership.borrow().draining() {
            tracing::info!("draining: handing off data");
            self.drain_began_ms.set(boot_ms());
            let mut cores = self.node.counters.iter();
            let has_subscribers = cores.any(|core| core.subscriptions.get() > 0);
            self.had_subscribers
                .set(has_subscribers && self.node.cluster_port.is_some());
        }
        self.drive(Membership::drain);
        self.handing_over.set(Some(0));
        self.follow_membership();
    }

    /// Tells the main thread once the others no longer need this node.
    fn check_handed_over(&self) {
        let Some(ticks) = self.handing_over.get() else {
            return;
        };
        let counts = self.node.cluster_counts.iter().map(SharedCounts::read);
        // Operations from before the drain end within two peer timeouts. Later ones come from Redis
        // and memcached clients, who may never pause, and are on other nodes before their reply.
        let draining_ms = boot_ms().saturating_sub(self.drain_began_ms.get());
        let are_late = u128::from(draining_ms) > 2 * self.node.settings.peer_timeout.as_millis();
        let unsent =
            counts.map(|counts| counts.unsent - if are_late { counts.in_flight } else { 0 });
        let unsent: u64 = unsent.sum();
        let can_go = !self.awaits_cluster_clients(draining_ms)
            && unsent == 0
            && self.membership.borrow().is_followed()
            && self.view().can_spare_me();
        let ticks = if can_go { ticks + 1 } else { 0 };
        // Once it has left, it gets no more writes, and would serve its clients old values.
        let has_clients = self.node.cores_with_clients.load(Ordering::Relaxed) > 0;
        if ticks < HANDED_OVER_TICKS || has_clients {
            return self.handing_over.set(Some(ticks));
        }
        self.handing_over.set(None);
        match self.view().solo() {
            true if self.node.settings.snapshot_dir.is_some() => {
                tracing::info!(
                    "drained: there is no other node, so items are only in the snapshot"
                );
            }
            true => tracing::info!("drained: there is no other node, so all items are lost"),
            false => {
                let caveat = "all nodes are stopping, so items survive only in snapshots";
                let caveat = self.view().is_full_stop().then_some(caveat);
                tracing::info!(caveat, "drained: all data is replicated on other nodes");
            }
        }
        let _ = self.node.events.send(Event::HandedOver);
    }

    async fn abstain(self: Rc<Self>) {
        while !self.drive(Membership::abstain) {
            self.follow_membership();
            runtime::sleep(TICK_MIN).await;
        }
        let _ = self.node.events.send(Event::Abstained);
    }

    /// Whether clients of Redis Cluster still send requests here, and could be redirected. They would
    /// otherwise learn of this node's leaving from a broken connection.
    fn awaits_cluster_clients(&self, draining_ms: u64) -> bool {
        let cores = self.node.counters.iter();
        let routes = cores.flat_map(|core| &core.protocols.routes);
        let requests = routes.map(|route| route.get()).sum();
        if requests != self.cluster_requests.get().0 {
            self.cluster_requests.set((requests, draining_ms));
        }
        let heartbeat_ms = self.node.settings.heartbeat.as_millis() as u64;
        let may_resubscribe =
            self.had_subscribers.get() && draining_ms < RESUBSCRIBE_HEARTBEATS * heartbeat_ms;
        // A subscription is no routed request.
        let has_requests =
            requests > 0 && draining_ms < self.cluster_requests.get().1 + heartbeat_ms;
        (may_resubscribe || has_requests)
            && draining_ms < REDIRECT_HEARTBEATS_MAX * heartbeat_ms
            && self.view().nodes().any(|(_, node)| stays(node))
    }

    /// Tells the main thread once no message is in flight, or after a heartbeat.
    async fn tell_when_sent(self: Rc<Self>, told: mpsc::Sender<()>) {
        let (begun, longest) = (Instant::now(), self.answer_within());
        while self.gossip.in_flight() > 0 && begun.elapsed() < longest {
            runtime::sleep(TICK_MIN).await;
        }
        let _ = told.send(());
    }

    /// How long others are waited for while somebody waits for this node.
    fn answer_within(&self) -> Duration {
        self.node.settings.heartbeat.max(TIMEOUT_MIN)
    }

    async fn tick(self: Rc<Self>) {
        let started = Instant::now();
        let interval = (self.node.settings.heartbeat / 10).clamp(TICK_MIN, TICK_MAX);
        let mut next_log = self.node.settings.join_timeout.min(WAITING_LOG_INTERVAL);
        let (mut last, mut passed_ms) = (started, 0);
        self.follow_membership();
        loop {
            if started.elapsed() >= next_log && self.node.readiness.bootstrapping() {
                next_log += WAITING_LOG_INTERVAL;
                self.log_what_is_missing();
            }
            self.check_wall_clock();
            self.reload_listed_nodes();
            let (followed, holding) = self.node.readiness.followed();
            let cores = self.node.cluster_counts.iter();
            let cores = cores.map(|counts| counts.read().known);
            let cores = cores.reduce(CoresKnow::with).unwrap_or_default();
            let mut counts = self.node.cluster_counts.iter();
            let is_behind = counts.any(|counts| counts.read().behind > 0);
            let counts = self.node.cluster_counts.iter();
            let fill_percent = counts.map(|it| it.read().fill_percent).fold(0, u64::max);
            let awaited = self.awaited();
            self.drive_invalidation(|invalidation, membership, now, rng| {
                membership.set_behind(is_behind, rng);
                membership.set_fill_percent(fill_percent);
                membership.tick(now, rng);
                *self.node.broken_links() =
                    membership.broken_links().map(|id| id.to_string()).collect();
                invalidation.expire(membership, now, cores);
                membership.set_has_retired(self.node.readiness.has_retired());
                if self.node.readiness.is_drained() {
                    membership.set_drained(followed);
                }
                membership.follow(now, rng, followed, holding);
            });
            log::awaited(&awaited, &self.awaited(), &self.view());
            self.check_handed_over();
            self.ticked.ring();
            let paused = self.pause(interval).await;
            // What is beyond that this thread was late, and not those it waits for.
            let passed = last.elapsed().min(paused + 2 * interval);
            last = Instant::now();
            passed_ms += passed.as_millis() as u64;
            self.deadlines().iter().for_each(|all| all.sweep(passed_ms));
        }
    }

    /// The last good list stays in use while the file is invalid, which [`Self::log_what_is_missing`] tells.
    fn reload_listed_nodes(&self) {
        let mut membership = self.membership.borrow_mut();
        if !membership.joined()
            && let Ok(nodes) = self.node.settings.listed_nodes()
        {
            membership.set_listed_nodes(nodes);
        }
    }

    fn deadlines(&self) -> [&Rc<Deadlines>; 2] {
        [&self.dialing.deadlines, &self.connections]
    }

    /// Waits until the next tick is due; how long that was to take.
    async fn pause(&self, interval: Duration) -> Duration {
        let deadlines = self.deadlines();
        let next = deadlines.iter().filter_map(|all| all.next());
        let next = next.fold(IDLE_MAX, Duration::min);
        let idle = self.quiet().map(|quiet| quiet.min(next));
        let idle = idle.filter(|&idle| idle > interval);
        self.pauses_long.set(Some(idle.is_some()));
        if let Some(idle) = idle {
            deadlines
                .iter()
                .for_each(|all| all.pause(idle, &self.alarm));
        }
        let pause = idle.unwrap_or(interval);
        self.alarm.pause(pause).await;
        deadlines.iter().for_each(|all| all.end_pause());
        self.pauses_long.set(None);
        pause
    }

    /// How long there is nothing to do unless a message comes; `None` while something is in
    /// progress.
    fn quiet(&self) -> Option<Duration> {
        let membership = self.membership.borrow();
        let (followed, holding) = self.node.readiness.followed();
        let is_followed = followed >= self.view.borrow().version() && membership.is_followed();
        let is_quiet = is_followed
            && holding
            && self.handing_over.get().is_none()
            && self.cores.borrow().is_told()
            && !self.renewal_waits.get();
        is_quiet.then(|| membership.quiet_ms().map(Duration::from_millis))?
    }

    /// Carries out what membership asks for, and lets the thread pause as long as possible.
    fn follow_membership(self: &Rc<Self>) {
        let now_ms = boot_ms();
        let now = self.membership.borrow().clock().time_at(now_ms);
        self.node.clock.set(now_ms, now);
        self.run_actions();
        self.check_reached();
        let joined = self.membership.borrow().joined();
        if joined != self.view.borrow().joined() {
            self.renew_view();
        }
        let view = self.view();
        view.renew_lease(&self.membership.borrow());
        // A working cluster stays ready, or one stray node could take it out of service.
        let is_blocked = (!joined || view.solo())
            && self
                .membership
                .borrow()
                .incompatible()
                .addresses()
                .next()
                .is_some();
        self.node.readiness.set_incompatible_peer(is_blocked);
        self.cores.borrow_mut().tell(|core, waiting| {
            let message =
                CoreMessage::View(Box::new((Arc::clone(&view), self.tag_marks())), waiting);
            self.node.mailboxes[core].try_send(message).is_ok()
        });
        let pauses_long = self.pauses_long.get();
        if pauses_long.is_some_and(|long| long != self.quiet().is_some()) {
            self.alarm.ring();
        }
    }

    fn run_actions(self: &Rc<Self>) {
        use invalidation::Action::{Announce, Cores, Done, Member, Reply};
        loop {
            // Neither machine is borrowed while the action is carried out, which may borrow them.
            let action =
                (self.invalidation.borrow_mut()).poll_action(&mut self.membership.borrow_mut());
            match action {
                None => return,
                Some(Member(action)) => self.run_member_action(action),
                Some(Announce {
                    to,
                    ip,
                    message,
                    round,
                }) => self.send(to, ip, &message, Some(round)),
                Some(Cores(task)) => runtime::spawn(Rc::clone(self).run_on_cores(task)),
                Some(Reply(peer, body)) => drop(peer.send(body)),
                Some(Done(client, result)) => drop(client.send(result)),
            }
        }
    }

    fn run_member_action(self: &Rc<Self>, action: Action) {
        match action {
            Action::Send { to, ip, message } => self.send(to, ip, &message, None),
            Action::Changed => self.renew_view_soon(),
            Action::Twin { member, other } => tracing::warn!(
                id = %member.id,
                member = %member.peer_address,
                other = %other.peer_address,
                "another process uses the id of a member"
            ),
            Action::GiveWay { to, ip } => {
                let mut address = to.peer_address.to_string();
                // A name may lead to several places.
                if let Some(ip) = ip.filter(|ip| !address.contains(&ip.to_string())) {
                    address = format!("{address} ({ip})");
                }
                let _ = self.node.events.send(Event::IdTaken(address));
            }
            Action::StartOver => {
                let _ = self.node.events.send(Event::Outdated);
            }
        }
    }

    /// Reports this node as reached once the others reach it, or took too long.
    fn check_reached(&self) {
        let membership = self.membership.borrow();
        if self.node.readiness.is_reached() || !membership.joined() {
            return;
        }
        let joined = self.joined.get().unwrap_or_else(Instant::now);
        self.joined.set(Some(joined));
        if membership.is_reached() && membership.is_in_service()
            || joined.elapsed() >= self.node.settings.bootstrap_timeout
        {
            self.node.readiness.reached();
        }
    }

    /// Makes a new view, at most once per [`VIEW_INTERVAL`] and less often where that takes long ([`VIEW_REST`]): news
    /// come in bursts, and each view costs every core a look at all partitions.
    fn renew_view_soon(self: &Rc<Self>) {
        if self.renewal_waits.get() {
            return;
        }
        let left = (self.next_renewal.get()).saturating_duration_since(Instant::now());
        if left.is_zero() {
            return self.renew_view();
        }
        self.renewal_waits.set(true);
        let control = Rc::clone(self);
        runtime::spawn(async move {
            runtime::sleep(left).await;
            control.renewal_waits.set(false);
            // An invalidation does not wait for this, and may have made the view already.
            if control.view().version() != control.membership.borrow().version() {
                control.renew_view();
            }
            control.follow_membership();
        });
    }

    fn renew_view(&self) {
        let begun = Instant::now();
        let membership = self.membership.borrow();
        let mut views = self.views.borrow_mut();
        let new = Arc::new(views.of(
            &membership,
            self.invalidation.borrow().ledger(),
            &mut self.placements.borrow_mut(),
        ));
        let old = self.view.replace(Arc::clone(&new));
        self.gossip.follow(&new);
        self.report_calls.follow(&new);
        log::changes(&old, &new);
        self.cores.borrow_mut().replaced();
        for watcher in self.watchers.borrow().iter().filter_map(Weak::upgrade) {
            watcher.ring();
        }
        let rest = (begun.elapsed() * VIEW_REST).max(VIEW_INTERVAL);
        self.next_renewal.set(Instant::now() + rest);
    }
}
