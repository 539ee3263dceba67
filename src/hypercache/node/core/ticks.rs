//! A core's periodic work: the date, timeouts, expiry, cluster maintenance and publishing counters.
//!
//! An idle core does not tick ([`super::env::idle`]). Any input wakes it (`Env::note_activity`),
//! except membership messages, which it only forwards.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Core;
use super::env::idle::IDLE_MAX;
use super::observation::sampling;
use crate::clock::UnixMs;
use crate::lookups;
use crate::node::readiness::CoreReport;
use crate::runtime::{self, Deadlines, Wait};
use crate::store::Allocator;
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

/// How many cleared items are removed between two looks at the clock.
const REMOVE_STEPS: usize = 128;

/// How long one tick removes them at most.
const REMOVE_MAX: Duration = Duration::from_millis(10);

impl Core {
    pub(super) async fn cluster_tick(self: Rc<Self>) {
        let mut expected = Instant::now() + CLUSTER_TICK;
        loop {
            if self.env.idle.is_idle() {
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

    async fn remove_cleared(&self) {
        let now = self.env.now();
        self.env
            .in_slices(Work::Clear, REMOVE_MAX, |cluster| {
                let shard = cluster.local_mut().shard_mut();
                shard.follow_step() || shard.clear_step(REMOVE_STEPS, now)
            })
            .await;
    }

    fn tick_peers(&self, expected: Instant) {
        let piece = self.env.meter.begin(Work::Peers);
        self.env.meter.note_late_piece(expected);
        // Needed even without peers: a request to one that left may still wait for its deadline.
        let now = self.env.now();
        self.peers.sweep(expected.elapsed());
        self.env.cluster.borrow_mut().tick(now);
        self.peers.tick();
        self.env.after_cluster();
        self.env
            .spans
            .record_activities(&mut self.env.cluster.borrow_mut());
        self.env.counters.ticks.add(1);
        self.report_readiness();
        if self.env.is_draining() {
            self.register.dismiss();
            // The control thread waits for this core to have nothing left to send.
            self.publish();
        }
        self.env.meter.end(piece);
    }

    /// How long there is nothing to do unless something comes in; `None` while something is in
    /// progress.
    fn due(&self, now: UnixMs) -> Option<Duration> {
        let cluster = self.env.cluster.borrow();
        let shard = cluster.local().shard();
        let is_quiet = !self.env.is_draining()
            && !self.register.deadlines.stopping()
            && self.env.new_shard_limit().is_none()
            && shard.loans().bytes() == 0
            && shard.permits().is_empty()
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
        let [data, bulk] = self.peers.deadlines();
        [
            &self.register.deadlines,
            &self.serving.over_limit,
            &self.peer_listener.deadlines,
            data,
            bulk,
        ]
    }

    fn report_readiness(&self) {
        let cluster = self.env.cluster.borrow();
        let view = cluster.view();
        let report = CoreReport {
            version: view.version(),
            missing: view.joined().then(|| cluster.sync().missing()),
            stuck: cluster.is_stuck(),
            has_retired: !cluster.retired().is_empty(),
            is_drained: cluster.is_drained(),
        };
        self.env.node.readiness.report(self.env.id.index(), report);
    }

    pub(super) async fn tick(self: Rc<Self>) {
        sampling::choose_counted_partitions(&mut self.env.cluster.borrow_mut());
        let mut clients_ms = 0;
        let mut last = Instant::now();
        let mut expected = last + TICK;
        // How long this core is idle, if it is.
        let mut idle = None;
        loop {
            match idle {
                None => runtime::sleep(TICK).await,
                Some(idle) => {
                    self.env.idle.alarm.pause(idle).await;
                    self.env.idle.end();
                    self.all_deadlines().iter().for_each(|all| all.end_pause());
                    self.tick_peers(expected);
                }
            }
            let piece = self.env.meter.begin(Work::Housekeeping);
            let now = Instant::now();
            let late = now.saturating_duration_since(expected);
            let time = self.env.now();
            self.env.meter.tick(now, late);
            self.env.update_calendar(time);
            let passed = now.duration_since(last);
            let passed = passed.min(idle.unwrap_or_default() + BUSY_TICK_MAX);
            clients_ms += passed.as_millis() as u64;
            last = now;
            for deadlines in [
                &self.register.deadlines,
                &self.serving.over_limit,
                &self.peer_listener.deadlines,
            ] {
                deadlines.sweep(clients_ms);
            }
            self.env
                .sampler
                .age(&mut self.env.cluster.borrow_mut(), now);
            lookups::pass_on(&mut self.env.cluster.borrow_mut());
            self.collect_lent();
            Allocator::shrink_idle_caches(self.env.uptime_ms());
            self.env.cluster.borrow_mut().tick_copies(time);
            self.env.node.change_logs[self.env.id.index()]
                .names
                .tick(time);
            self.publish();
            self.env.meter.end(piece);
            self.reap(REAP_MAX).await;
            self.env.follow_memory_limit().await;
            let was_idle = idle.is_some();
            idle = self.env.idle.begin(|| self.due(time));
            if let Some(idle) = idle {
                let all = self.all_deadlines().into_iter();
                all.for_each(|deadlines| deadlines.pause(idle, &self.env.idle.alarm));
            } else if was_idle {
                // `cluster_tick` waits while the core is idle.
                self.peers_alarm.ring();
            }
            expected = Instant::now() + idle.unwrap_or(TICK);
        }
    }

    /// Frees values that the shard has dropped and no response carries any more.
    fn collect_lent(&self) {
        let mut cluster = self.env.cluster.borrow_mut();
        let shard = cluster.local_mut().shard_mut();
        if shard.loans().bytes() > 0 {
            shard.loans_mut().collect();
        }
    }

    /// Copies the counts of this core to where other threads may read them.
    pub(super) fn publish(&self) {
        let cluster = self.env.cluster.borrow();
        let counts = ClusterCounts::of(&cluster);
        self.env.node.cluster_counts[self.env.id.index()].publish(&counts);
        self.peers.publish();
        self.env.sampler.publish_usage(&cluster, &self.env.counters);
        let shard = cluster.local().shard();
        let stats = shard.stats();
        let counters = &self.env.counters;
        self.env.meter.publish_cpu();
        let uptime_ms = self.env.uptime_ms();
        (counters.protocols.rate).sample(counters.requests.get(), uptime_ms);
        counters
            .connections_open
            .set(self.register.deadlines.open() as u64);
        let expired = |wait| self.register.deadlines.expired(wait);
        let (idle, request) = (expired(Wait::Idle), expired(Wait::Request));
        let (write, handshake) = (expired(Wait::Write), expired(Wait::Handshake));
        counters
            .connections_expired
            .set(idle + request + write + handshake);
        counters.connections_expired_idle.set(idle);
        counters.connections_expired_request.set(request);
        counters.connections_expired_write.set(write);
        let displaced = self.peer_listener.deadlines.displaced();
        counters.peer_connections_displaced.set(displaced);
        let budget = &self.env.budget;
        budget.set_lent(shard.loans().bytes());
        counters.buffered_bytes.set(budget.held() as u64);
        counters.requests_over_budget.set(budget.refused());
        counters.memory_waits.set(budget.queue().entered());
        let working_waits = budget.working_queue().entered();
        counters.working_memory_waits.set(working_waits);
        let refused = self.env.access.refused();
        counters.requests_unauthorized.set(refused.unauthorized);
        counters.requests_forbidden.set(refused.forbidden);
        counters.verifications_refused.set(refused.busy);
        let (clients, peers) = (
            self.serving.handshakes.counts(),
            self.peer_listener.handshakes.counts(),
        );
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
        counters.expiring.set(shard.usage().expiring() as u64);
        counters.bytes.set(shard.touched_bytes() as u64);
        counters
            .tombstones
            .set(shard.inventory().tombstones() as u64);
        counters.kept.set(shard.inventory().kept() as u64);
        counters.unkept.set(stats.unkept);
        let copies = cluster.copies();
        let (permits, permits_revoked) = (shard.permits().len(), shard.permits().revoked());
        counters.copies.set(copies.len() as u64);
        counters.copy_bytes.set(copies.bytes() as u64);
        counters.copy_hits.set(copies.counts().hits);
        counters.copies_taken.set(copies.counts().taken);
        counters.permits.set(permits as u64);
        counters.permits_revoked.set(permits_revoked);
        let (gets, hits) = shard.usage().reads(copies.counts().hits);
        counters.gets.set(gets);
        counters.hits.set(hits);
        counters.stale_answers.set(self.serving.stale_answers());
        counters.sets.set(stats.sets);
        counters.removes.set(stats.removes);
        counters.evicted.set(stats.evicted_items);
        counters.evicted_for_copies.set(counts.sync.keys_evicted);
        counters.evicted_persistent.set(stats.evicted_persistent);
        counters.expired.set(stats.expired);
        counters.evicted_keys.set(shard.key_counts().evicted);
        counters.expired_keys.set(shard.key_counts().expired);
        counters.key_events_dropped.set(cluster.events().dropped());
        counters.too_large.set(stats.too_large);
    }
}
