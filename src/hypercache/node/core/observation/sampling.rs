//! What a core samples of its use: the busiest clients, the hottest keys and the sizes of items.
//! Also keeps the period that the hit ratio curve covers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::costs::Costs;
use super::meter::Meter;
use super::ranking::{Ranking, Shares};
use crate::cluster::Coordinator;
use crate::cluster::view::NodeIx;
use crate::hash::{PartitionId, Placement, splitmix64};
use crate::node::core::connection::ConnectionState;
use crate::runtime;
use crate::store::{CurveCounts, Misses, Position};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::work::Work;

/// The client of one request in N is sampled, on average.
const CLIENTS_SAMPLE: u64 = 128;

/// The keys of one request in N are sampled. A core that has counted so many keys since it last aged them knows enough
/// to go on with fewer.
const KEYS_SAMPLE: u64 = 32;
const KEYS_COUNTED_MAX: u32 = 2048;
const KEYS_SAMPLE_BUSY: u64 = 256;

/// How often the counts of keys and clients are halved.
const AGE_EVERY: Duration = Duration::from_secs(30);

/// How much of its reads the curve forgets then. That halves them in under three minutes.
const CURVE_FADE: f64 = 1.0 / 8.0;

/// How many items all cores together sample, and each at least.
const ITEMS_SAMPLED: usize = 8_192;
const ITEMS_SAMPLED_MIN: usize = 512;

/// How many items are read before other tasks may run.
const ITEMS_PER_TURN: usize = 256;

/// How much of a sampled key is kept, with its namespace.
const KEY_BYTES_KEPT: usize = 128;

/// How many of its largest items a core names.
const LARGEST_MAX: usize = 20;

/// A full core is crowded if one partition has 1/N of its items, and at least so many.
const CROWDED_SHARE: usize = 4;
const CROWDED_ITEMS_MIN: usize = 16;

/// What a core has sampled.
#[derive(Debug)]
pub struct Samples {
    /// The period that the counts of keys and clients stand for.
    pub period: Duration,
    pub requests: Shares,
    pub items: Vec<SampledItem>,
    /// Stored keys, each with its item's memory.
    pub largest: Vec<(Vec<u8>, usize)>,
    pub misses: Misses,
    pub nanos: Shares,
    pub bytes: Shares,
}

#[derive(Debug)]
pub struct SampledItem {
    /// The beginning of its stored key.
    pub key: Box<[u8]>,
    pub bytes: usize,
    /// How many items it stands for.
    pub weight: f64,
}

impl SampledItem {
    fn new((key, bytes): (&[u8], usize), weight: f64) -> Self {
        Self {
            key: key[..key.len().min(KEY_BYTES_KEPT)].into(),
            bytes,
            weight,
        }
    }
}

/// A core's state of sampling.
pub struct Sampler {
    /// The number of the next request to sample.
    next: Cell<u64>,
    random: Cell<u64>,
    /// Requests until the keys of one are sampled, and how many that one stands for.
    until_keys: Cell<u64>,
    keys_sample: Cell<u64>,
    keys_counted: Cell<u32>,
    requests: RefCell<Ranking>,
    pub costs: Costs,
    aged_at: Cell<Instant>,
    /// The period that the counts stood for then.
    aged_period: Cell<Duration>,
    /// The part of the curve's counts that no longer matters.
    faded: Cell<CurveCounts>,
    /// The shard's count of flushes, and its evictions for copies at the last of them.
    flushes: Cell<u64>,
    evicted_before_flush: Cell<u64>,
}

impl Sampler {
    pub fn new() -> Self {
        Self {
            next: Cell::new(CLIENTS_SAMPLE),
            random: Cell::new(runtime::random()),
            until_keys: Cell::new(KEYS_SAMPLE),
            keys_sample: Cell::new(KEYS_SAMPLE),
            keys_counted: Cell::new(0),
            requests: RefCell::new(Ranking::new()),
            costs: Costs::new(),
            aged_at: Cell::new(Instant::now()),
            aged_period: Cell::default(),
            faded: Cell::default(),
            flushes: Cell::default(),
            evicted_before_flush: Cell::default(),
        }
    }

    /// A random gap avoids aliasing with clients that take turns.
    fn gap(&self, mean: u64) -> u64 {
        self.random.set(splitmix64(self.random.get()));
        1 + self.random.get() % (2 * mean - 1)
    }

    #[cold]
    fn count_client(&self, requests: u64, state: &ConnectionState) {
        let mut amount = 0;
        while self.next.get() <= requests {
            self.next.set(self.next.get() + self.gap(CLIENTS_SAMPLE));
            amount += CLIENTS_SAMPLE;
        }
        self.requests.borrow_mut().add_client(state, amount);
    }

    /// See [`KeyService::samples_keys`](crate::service::KeyService::samples_keys). A key counts where its
    /// request arrives, and so once, however many owners it has.
    #[inline]
    pub fn samples_keys(&self) -> Option<u64> {
        self.until_keys.update(|it| it - 1);
        (self.until_keys.get() == 0).then(|| self.plan_next_keys())
    }

    /// Returns how many requests the present sample stands for.
    #[cold]
    fn plan_next_keys(&self) -> u64 {
        let next = match self.keys_counted.get() {
            ..KEYS_COUNTED_MAX => KEYS_SAMPLE,
            _ => KEYS_SAMPLE_BUSY,
        };
        self.until_keys.set(self.gap(next));
        self.keys_sample.replace(next)
    }

    #[cold]
    pub fn count_key(&self, state: &ConnectionState, key: &[u8], uses: u64) {
        self.keys_counted.update(|it| it.saturating_add(1));
        self.requests.borrow_mut().add_key(state, key, uses);
    }

    fn period(&self) -> Duration {
        self.aged_period.get() + self.aged_at.get().elapsed()
    }

    fn recent_curve(&self, cluster: &Coordinator) -> CurveCounts {
        let copy_hits = cluster.copies().counts().hits;
        let shard = cluster.local().shard();
        let mut counts = shard.usage().curve_counts(copy_hits);
        // What was too small for the flushed keys says nothing about the next ones.
        if self.flushes.replace(shard.stats().flushes) != shard.stats().flushes {
            self.faded.set(counts);
            (self.evicted_before_flush).set(cluster.sync().counters().keys_evicted);
        }
        counts.add(&self.faded.get(), -1.0);
        counts
    }

    /// Samples the requests that were counted since the last call, which are all this client's.
    #[inline]
    pub fn sample_client(&self, requests: u64, state: &ConnectionState) {
        if requests >= self.next.get() {
            self.count_client(requests, state);
        }
    }

    /// Lets old samples fade, if it is time.
    pub fn age(&self, cluster: &mut Coordinator, now: Instant) {
        if now.saturating_duration_since(self.aged_at.get()) < AGE_EVERY {
            return;
        }
        self.aged_period.set(self.period() / 2);
        self.aged_at.set(now);
        self.keys_counted.set(0);
        for ranking in [
            &self.requests,
            &self.costs.nanos.ranking,
            &self.costs.bytes.ranking,
        ] {
            ranking.borrow_mut().age();
        }
        cluster.local_mut().hot_keys_mut().age();
        cluster.local_mut().misses.age();
        let mut faded = self.faded.get();
        faded.add(&self.recent_curve(cluster), CURVE_FADE);
        self.faded.set(faded);
    }

    /// Copies the figures of namespaces and of the curve to where other threads may read them.
    pub fn publish_usage(&self, cluster: &Coordinator, counters: &CoreCounters) {
        let (shard, copy_hits) = (cluster.local().shard(), cluster.copies().counts().hits);
        let keys = shard.keys();
        counters.keys.set(keys.count);
        counters.usage.publish(|usage| {
            usage.keys = keys;
            usage.namespaces.clear();
            usage.namespaces.extend(shard.usage().namespaces(copy_hits));
            usage.curve = self.recent_curve(cluster);
            usage.evicted_for_copies =
                cluster.sync().counters().keys_evicted - self.evicted_before_flush.get();
            usage.sampled_keys = shard.usage().sampled_keys() as u64;
            usage.crowded_core = is_crowded(cluster).then_some(cluster.config().core.index());
        });
    }

    pub async fn samples(&self, cluster: &RefCell<Coordinator>, meter: &Meter) -> Samples {
        let mut items = sample_items(cluster, meter).await;
        let largest = sample_large_items(cluster, &mut items).await;
        Samples {
            period: self.period(),
            requests: self.requests.borrow().shares(self.keys_sample.get()),
            items,
            largest,
            misses: cluster.borrow().local().misses.clone(),
            nanos: self.costs.nanos.shares(),
            bytes: self.costs.bytes.shares(),
        }
    }
}

pub fn own_partitions(cluster: &Coordinator) -> impl Iterator<Item = PartitionId> {
    let config = cluster.config();
    PartitionId::all().filter(|partition| partition.core(config.cores) == config.core)
}

/// Has each partition's keys count on its first owner that is up and has them.
pub fn choose_counted_partitions(cluster: &mut Coordinator) {
    let view = cluster.view();
    let counts_here = |partition: &PartitionId| {
        let owners = view.owners(*partition).iter().copied();
        let mut up = owners.filter(|&it| view.reachable(it));
        let holds = |it: &NodeIx| view.node(*it).is_some_and(|node| node.holding);
        up.clone().find(holds).or_else(|| up.next()) == Some(view.me())
    };
    let held = own_partitions(cluster).filter(|&it| view.owns(it)).count();
    let counted = own_partitions(cluster).filter(counts_here).collect();
    let counts = cluster.local_mut().shard_mut().key_counts_mut();
    counts.choose(counted, held);
}

/// Whether one hash tag makes this core evict.
fn is_crowded(cluster: &Coordinator) -> bool {
    let shard = cluster.local().shard();
    let least = (shard.inventory().stored_total() / CROWDED_SHARE).max(CROWDED_ITEMS_MIN);
    Placement::chosen() == Placement::Slots
        && shard.is_full()
        && shard.contents().largest_partition_len() >= least
}

/// Samples large values by their bytes, because a few can outweigh all others. Returns the largest.
async fn sample_large_items(
    cluster: &RefCell<Coordinator>,
    items: &mut Vec<SampledItem>,
) -> Vec<(Vec<u8>, usize)> {
    let bytes_per_sample =
        1 + cluster.borrow().local().shard().contents().large_bytes() / ITEMS_SAMPLED_MIN;
    let mut largest = BTreeSet::new();
    let mut passed_bytes = 0;
    for from in (0..).step_by(ITEMS_PER_TURN) {
        runtime::yield_to_io().await;
        let cluster = cluster.borrow();
        let shard = cluster.local().shard();
        if shard.contents().large_sizes(from).next().is_none() {
            break;
        }
        for (hash, bytes) in shard
            .contents()
            .large_sizes(from)
            .take(ITEMS_PER_TURN)
            .flatten()
        {
            largest.insert((bytes, hash));
            if largest.len() > LARGEST_MAX {
                largest.pop_first();
            }
            passed_bytes += bytes.min(bytes_per_sample);
            if passed_bytes >= bytes_per_sample {
                passed_bytes -= bytes_per_sample;
                let weight = (bytes_per_sample as f64 / bytes as f64).max(1.0);
                items.extend(
                    shard
                        .contents()
                        .large_item(hash)
                        .map(|item| SampledItem::new(item, weight)),
                );
            }
        }
    }
    let cluster = cluster.borrow();
    let found = largest
        .iter()
        .filter_map(|&(_, hash)| cluster.local().shard().contents().large_item(hash));
    found.map(|(key, bytes)| (key.to_vec(), bytes)).collect()
}

/// Reads the same share of each table, because a hash tag puts similar keys together.
async fn sample_items(cluster: &RefCell<Coordinator>, meter: &Meter) -> Vec<SampledItem> {
    let wanted = (ITEMS_SAMPLED / cluster.borrow().config().cores.get()).max(ITEMS_SAMPLED_MIN);
    let stored = cluster.borrow().local().shard().inventory().stored_total();
    let (mut items, mut passed, mut read) = (Vec::new(), 0, 0);
    let mut next = Position::START;
    while next < Position::END {
        let piece = meter.begin(Work::Scan);
        let turn_ends = read + ITEMS_PER_TURN;
        while read < turn_ends {
            let cluster = cluster.borrow();
            let shard = cluster.local().shard();
            let Some((span, len)) = shard.contents().step_from(next) else {
                break;
            };
            (next, passed) = (span.end(), passed + len);
            let due = (passed * wanted / stored.max(wanted)).min(wanted);
            for item in shard.contents().sizes(span).take(due - read) {
                read += 1;
                items.extend(item.map(|item| SampledItem::new(item, 1.0)));
            }
        }
        meter.end(piece);
        runtime::yield_to_io().await;
    }
    items
        .iter_mut()
        .for_each(|it| it.weight = stored as f64 / read as f64);
    items
}
