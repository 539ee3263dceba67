//! A core's periodic work: the date, timeouts, expiry, cluster maintenance and publishing counters.
//!
//! An idle core does not tick ([`super::idle`]). Any input wakes it ([`Core::note_activity`]),
//! except membership messages, which it only forwards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Core;
use super::idle::IDLE_MAX;
use crate::clock::UnixMs;
use crate::node::readiness::CoreReport;
use crate::runtime::{self, Deadlines, Wait};
use crate::telemetry::cluster::ClusterCounts;
use crate::telemetry::work::Work;

/// How often a core does its housekeeping.
const TICK: Duration = Duration::from_millis(100);

/// At most so much of the time between two ticks counts against clients: if more has passed, the
/// core was slow.
const BUSY_TICK_MAX: Duration = Duration::from_millis(500);

/// How long a tick removes expired items at most.
const REAP_MAX: Duration = Duration::from_millis(50);

/// How often a core looks after its peers: retries, hints, overdue answers.
const CLUSTER_TICK: Duration = Duration::from_millis(20);

impl Core {
    pub(super) async fn cluster_tick(self: Rc<Self>) {
        let mut expected = Instant::now() + CLUSTER_TICK;
        loop {
            if self.idle.is_idle() {
                self.peers_alarm.rung().await;
                expected = Instant::now();
            } else {
                runtime::sleep(CLUSTER_TICK).await;
            }
            self.tick_peers(expected);
            self.remove_cleared().await;
            expected = Instant::now() + CLUSTER_TICK;
        }
    }

    fn tick_peers(&self, expected: Instant) {
        let piece = self.meter.begin(Work::Peers);
        self.meter.note_late_piece(&piece, expected);
        // Needed even without peers: a request to one that left may still wait for its deadline.
        let now = self.now();
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        self.dialing.deadlines.sweep(elapsed_ms);
        self.bulk_dialing.deadlines.sweep(elapsed_ms);
        self.cluster.borrow_mut().tick(now);
        self.peer_links.tick(&self.cluster.borrow());
        self.after_cluster();
        self.record_activities();
        self.report_readiness();
        if self.is_draining() {
            // The control thread waits for this core to have nothing left to send.
            self.publish();
        }
        self.meter.end(piece);
    }

    /// Must be called when something comes in, before anything reads the time that ticks keep.
    #[inline]
    pub(super) fn note_activity(&self) {
        if self.idle.ends_now() {
            self.catch_up();
        }
    }

    pub(super) fn update_calendar(&self, now: UnixMs) {
        let wall = runtime::wall_time();
        let calendar = self.calendar.get().moved_on(wall, now);
        let skew_ms = runtime::wall_skew_ms(wall);
        self.calendar.set(calendar.with_skew(skew_ms));
        self.access.set_now(wall);
    }

    #[cold]
    fn catch_up(&self) {
        let now = self.now();
        self.meter.catch_up();
        self.update_calendar(now);
        self.cluster.borrow_mut().catch_up(now);
    }

    /// How long there is nothing to do unless something comes in; `None` while something is in
    /// progress.
    fn due(&self, now: UnixMs) -> Option<Duration> {
        let cluster = self.cluster.borrow();
        let shard = cluster.local().shard();
        let is_quiet = !self.is_draining()
            && !self.deadlines.stopping()
            && self.new_shard_limit().is_none()
            && shard.lent_bytes() == 0
            && shard.permits().0 == 0
            && cluster.copies().is_empty()
            && !shard.has_expired(UnixMs(now.0 + IDLE_MAX.as_millis() as u64));
        if !is_quiet {
            return None;
        }
        let quiet = Duration::from_millis(cluster.quiet_ms(now)?);
        let next = self
            .all_deadlines()
            .into_iter()
            .filter_map(|all| all.next());
        Some(next.fold(quiet, Duration::min))
    }

    fn all_deadlines(&self) -> [&Rc<Deadlines>; 5] {
        [
            &self.deadlines,
            &self.over_limit,
            &self.peer_connections,
            &self.dialing.deadlines,
            &self.bulk_dialing.deadlines,
        ]
    }

    fn report_readiness(&self) {
        let cluster = self.cluster.borrow();
        let view = cluster.view();
        let report = CoreReport {
            version: view.version(),
            missing: view.joined().then(|| cluster.sync().missing()),
            stuck: cluster.is_stuck(),
            has_retired: !cluster.retired().is_empty(),
        };
        self.node.readiness.report(self.id.index(), report);
    }

    pub(super) async fn tick(self: Rc<Self>) {
        let mut clients_ms = 0;
        let mut last = Instant::now();
        let mut expected = last + TICK;
        // How long this core is idle, if it is.
        let mut idle = None;
        loop {
            match idle {
                None => runtime::sleep(TICK).await,
                Some(idle) => {
                    self.idle.alarm.pause(idle).await;
                    self.idle.end();
                    self.all_deadlines().iter().for_each(|all| all.end_pause());
                    self.tick_peers(expected);
                }
            }
            let piece = self.meter.begin(Work::Housekeeping);
            let now = Instant::now();
            let late = now.saturating_duration_since(expected);
            let time = self.now();
            self.meter.tick(now, late);
            self.update_calendar(time);
            let passed = now.duration_since(last);
            let passed = passed.min(idle.unwrap_or_default() + BUSY_TICK_MAX);
            clients_ms += passed.as_millis() as u64;
            last = now;
            for deadlines in [&self.deadlines, &self.over_limit, &self.peer_connections] {
                deadlines.sweep(clients_ms);
            }
            self.age_samples(now);
            self.collect_lent();
            self.cluster.borrow_mut().tick_copies(time);
            self.node.change_logs[self.id.index()].names.tick(time);
            self.publish();
            self.meter.end(piece);
            self.reap(REAP_MAX).await;
            self.follow_memory_limit().await;
            let was_idle = idle.is_some();
            idle = self.idle.begin(|| self.due(time));
            if let Some(idle) = idle {
                let all = self.all_deadlines().into_iter();
                all.for_each(|deadlines| deadlines.pause(idle, &self.idle.alarm));
            } else if was_idle {
                // `cluster_tick` waits while the core is idle.
                self.peers_alarm.ring();
            }
            expected = Instant::now() + idle.unwrap_or(TICK);
        }
    }

    /// Frees values that the shard has dropped and no response carries any more.
    fn collect_lent(&self) {
        let mut cluster = self.cluster.borrow_mut();
        let shard = cluster.local_mut().shard_mut();
        if shard.lent_bytes() > 0 {
            shard.collect_lent();
        }
    }

    /// Copies the counts of this core to where other threads may read them.
    pub(super) fn publish(&self) {
        let cluster = self.cluster.borrow();
        let counts = ClusterCounts::of(&cluster);
        self.node.cluster_counts[self.id.index()].publish(&counts);
        let peers = self.peer_links.counts(&cluster);
        self.node.peer_counts.publish(self.id.index(), peers);
        self.publish_usage(&cluster);
        let shard = cluster.local().shard();
        let stats = shard.stats();
        let counters = &self.counters;
        self.meter.publish_cpu();
        let uptime_ms = self.started.elapsed().as_millis() as u64;
        (counters.protocols.rate).sample(counters.requests.get(), uptime_ms);
        counters.connections_open.set(self.deadlines.open() as u64);
        let expired = |wait| self.deadlines.expired(wait);
        let (idle, request) = (expired(Wait::Idle), expired(Wait::Request));
        let (write, handshake) = (expired(Wait::Write), expired(Wait::Handshake));
        counters
            .connections_expired
            .set(idle + request + write + handshake);
        counters.connections_expired_idle.set(idle);
        counters.connections_expired_request.set(request);
        counters.connections_expired_write.set(write);
        let displaced = self.peer_connections.displaced();
        counters.peer_connections_displaced.set(displaced);
        let budget = &self.clients.budget;
        budget.set_lent(shard.lent_bytes());
        counters.buffered_bytes.set(budget.held() as u64);
        counters.requests_over_budget.set(budget.refused());
        counters.memory_waits.set(budget.queue().entered());
        let refused = self.access.refused();
        counters.requests_unauthorized.set(refused.unauthorized);
        counters.requests_forbidden.set(refused.forbidden);
        counters.verifications_refused.set(refused.busy);
        let (clients, peers) = (self.handshakes.counts(), self.peer_handshakes.counts());
        counters.handshakes.set(clients.completed + peers.completed);
        counters
            .handshakes_failed
            .set(clients.failed + peers.failed);
        counters
            .handshakes_timed_out
            .set(clients.timed_out + peers.timed_out);
        counters
            .handshakes_refused
            .set(clients.refused + peers.refused);
        counters.items.set(shard.len() as u64);
        counters.expiring.set(shard.expiring() as u64);
        counters.bytes.set(shard.touched_bytes() as u64);
        counters.tombstones.set(shard.tombstones() as u64);
        counters.kept.set(shard.kept() as u64);
        counters.unkept.set(stats.unkept);
        let copies = cluster.copies();
        let (permits, permits_revoked) = shard.permits();
        counters.copies.set(copies.len() as u64);
        counters.copy_bytes.set(copies.bytes() as u64);
        counters.copy_hits.set(copies.counts().hits);
        counters.copies_taken.set(copies.counts().taken);
        counters.permits.set(permits as u64);
        counters.permits_revoked.set(permits_revoked);
        counters.gets.set(stats.gets + copies.counts().hits);
        counters.hits.set(stats.hits + copies.counts().hits);
        let stale = [
            &self.clients.stale,
            &self.redis.stale,
            &self.memcached.stale,
        ];
        let stale = stale.into_iter().map(Cell::get);
        counters.stale_answers.set(stale.sum());
        counters.sets.set(stats.sets);
        counters.removes.set(stats.removes);
        counters.evicted.set(stats.evicted_items);
        counters.evicted_for_copies.set(counts.sync.keys_evicted);
        counters.evicted_persistent.set(stats.evicted_persistent);
        counters.expired.set(stats.expired);
        counters.key_events_dropped.set(cluster.events().dropped());
        counters.too_large.set(stats.too_large);
    }
}
