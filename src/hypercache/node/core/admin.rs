//! Runs management requests on a core.
//!
//! An [`AdminRequest`] comes through the mailbox and is carried out in short steps between other work.
//! The answer goes back through its [`oneshot::Sender`]. A core has at most [`ADMIN_REQUESTS_MAX`] at
//! once, and its mailbox has room for them.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Core;
use super::inspect::Inspection;
use super::observation::sampling::{Samples, own_partitions};
use crate::cluster::Coordinator;
use crate::hash::PartitionId;
use crate::runtime::{self, oneshot};
use crate::store::{HotKey, Position, Span};
use crate::telemetry::work::Work;

pub const ADMIN_REQUESTS_MAX: usize = 4;

/// An eviction cycle evicts one item in so many, at least one.
const EVICTED_SHARE: usize = 64;

/// How many items are evicted or removed between two looks at the clock.
const STEPS: usize = 16;

#[derive(Debug)]
pub enum AdminRequest {
    Evict(oneshot::Sender<()>),
    Expire(oneshot::Sender<()>),
    /// Tell how many uses were sampled, and list the hottest keys, the hottest first.
    HotKeys(oneshot::Sender<(u64, Vec<HotKey>)>),
    /// Tell who uses this core most.
    Samples(oneshot::Sender<Samples>),
    /// List the keys from this position on, until there are about so many.
    Keys(Position, usize, oneshot::Sender<KeysFrom>),
    /// Read the item of this key, in stored form.
    Inspect(Box<[u8]>, oneshot::Sender<Inspection>),
    /// List the digests of so many partitions, from this one on.
    Digests(PartitionId, usize, oneshot::Sender<Vec<PartitionDigest>>),
}

#[derive(Debug, Default)]
pub struct KeysFrom {
    /// In ascending order.
    pub spans: Vec<(Span, Vec<Box<[u8]>>)>,
    /// The first position that was left out.
    pub next: Option<Position>,
}

/// What replicas compare of a partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionDigest {
    pub partition: PartitionId,
    pub digest: u64,
    /// Tombstones included.
    pub items: usize,
}

impl Core {
    pub(super) fn handle_admin(self: &Rc<Self>, request: AdminRequest) {
        let core = Rc::clone(self);
        match request {
            AdminRequest::Evict(done) => runtime::spawn(async move {
                core.evict().await;
                let _ = done.send(());
            }),
            AdminRequest::Expire(done) => runtime::spawn(async move {
                core.reap(Duration::MAX).await;
                let _ = done.send(());
            }),
            AdminRequest::HotKeys(told) => {
                let cluster = self.env.cluster.borrow();
                let hot = cluster.local().hot_keys();
                let _ = told.send((hot.looked_at(), hot.hottest()));
            }
            AdminRequest::Samples(told) => runtime::spawn(async move {
                let env = &core.env;
                let _ = told.send(env.sampler.samples(&env.cluster, &env.meter).await);
            }),
            AdminRequest::Keys(from, wanted, told) => runtime::spawn(async move {
                let _ = told.send(core.keys_from(from, wanted).await);
            }),
            AdminRequest::Inspect(key, told) => runtime::spawn(async move {
                let _ = told.send(core.inspect(&key).await);
            }),
            AdminRequest::Digests(from, count, told) => {
                let _ = told.send(self.digests(from, count));
            }
        }
    }

    async fn evict(&self) {
        let started = Instant::now();
        let shard_len = self.env.cluster.borrow().local().shard().len();
        let mut left = shard_len.div_ceil(EVICTED_SHARE);
        let evict = |cluster: &mut Coordinator| {
            let evicted = cluster.local_mut().shard_mut().evict(left.min(STEPS));
            left -= evicted;
            left > 0 && evicted > 0
        };
        self.env.in_slices(Work::Evict, Duration::MAX, evict).await;
        let took = started.elapsed().as_nanos() as u64;
        self.env.counters.evictions.record(took, 1);
    }

    /// Removes expired items for at most `limit`.
    pub(super) async fn reap(&self, limit: Duration) {
        let now = self.env.now();
        let reaping = self
            .env
            .in_slices(Work::Expire, limit, |cluster| cluster.reap(now, STEPS));
        let has_more = reaping.await;
        if self.env.cluster.borrow().events().is_on() {
            // Expiries have become events, or writes to send.
            self.env.after_cluster();
        }
        if has_more {
            self.env
                .cluster
                .borrow()
                .local()
                .shard()
                .log_overdue_expiries(now);
        }
    }

    async fn keys_from(&self, mut next: Position, wanted: usize) -> KeysFrom {
        let mut found = KeysFrom::default();
        let mut keys_len = 0;
        while let Some((span, items)) = self.step_from(next) {
            if keys_len >= wanted && span.partition().core(self.env.cores) == self.env.id {
                found.next = Some(next);
                break;
            }
            next = span.end();
            if items == 0 {
                continue;
            }
            let piece = self.env.meter.begin(Work::Scan);
            let keys = self.keys_of(span);
            self.env.meter.end(piece);
            keys_len += keys.len();
            found.spans.push((span, keys));
            runtime::yield_to_io().await;
        }
        found
    }

    fn step_from(&self, start: Position) -> Option<(Span, usize)> {
        self.env
            .cluster
            .borrow()
            .local()
            .shard()
            .contents()
            .step_from(start)
    }

    fn keys_of(&self, span: Span) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        let cluster = self.env.cluster.borrow();
        let shard = cluster.local().shard();
        let now = self.env.now();
        shard
            .contents()
            .scan(span, now, |item| keys.push(Box::from(item.key)));
        keys
    }

    fn digests(&self, from: PartitionId, count: usize) -> Vec<PartitionDigest> {
        let cluster = self.env.cluster.borrow();
        let shard = cluster.local().shard();
        let end = from.index() + count;
        own_partitions(&cluster)
            .skip_while(|partition| partition.index() < from.index())
            .take_while(|partition| partition.index() < end)
            .map(|partition| PartitionDigest {
                partition,
                digest: shard.contents().digest(partition).0,
                items: shard.contents().stored_len(partition),
            })
            .collect()
    }
}
