//! What a core samples of its use: the busiest clients, the hottest keys and the sizes of items.
//! Also keeps the period that the hit ratio curve covers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use super::costs::{CostShares, Costs};
use super::meter::Meter;
use crate::clients::ClientProtocol;
use crate::cluster::Coordinator;
use crate::hash::{KeyHash, PartitionId, Placement, splitmix64};
use crate::node::core::connection::{ConnectionState, Source};
use crate::runtime;
use crate::store::{CurveCounts, HotKey, HotKeys, Misses, Position};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::work::Work;

/// The client of one request in N is sampled, on average.
pub const CLIENTS_SAMPLE: u64 = 128;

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
    pub keys: Vec<HotKey>,
    pub key_samples: u64,
    /// Each with its number of samples.
    pub clients: Vec<(Client, u64)>,
    pub client_samples: u64,
    pub items: Vec<SampledItem>,
    /// Stored keys, each with its item's memory.
    pub largest: Vec<(Vec<u8>, usize)>,
    pub misses: Misses,
    pub nanos: CostShares,
    pub bytes: CostShares,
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

/// A client, as far as the sample tells clients apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub protocol: &'static str,
    pub ip: Option<IpAddr>,
    pub identity: Option<String>,
}

impl Client {
    /// Writes a client as a key for [`HotKeys`]: its protocol, 16 bytes of address, its identity.
    fn encode(source: &Source, identity: &str, key: &mut Vec<u8>) {
        let ip = match source.address().map(|it| it.ip()) {
            Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped(),
            Some(IpAddr::V6(ip)) => ip,
            None => Ipv6Addr::UNSPECIFIED,
        };
        key.clear();
        key.push(source.protocol as u8);
        key.extend_from_slice(&ip.octets());
        key.extend_from_slice(identity.as_bytes());
    }

    /// Adds samples of a connection's client. `key` is a spare buffer.
    pub fn count(state: &ConnectionState, key: &mut Vec<u8>, clients: &mut HotKeys, samples: u64) {
        if let Some(source) = &state.source {
            let identity = state.session.caller().identity();
            Self::encode(source, identity.as_ref().map_or("", |it| &it.id), key);
            clients.add(KeyHash::of(key), key, samples);
        }
    }

    pub fn decode(key: &[u8]) -> Option<Self> {
        let (&number, rest) = key.split_first()?;
        let (&ip, identity) = rest.split_first_chunk::<16>()?;
        let protocol = ClientProtocol::ALL
            .into_iter()
            .find(|it| *it as u8 == number)?;
        Some(Self {
            protocol: protocol.name(),
            ip: Some(IpAddr::from(ip).to_canonical()).filter(|ip| !ip.is_unspecified()),
            identity: (!identity.is_empty()).then(|| String::from_utf8_lossy(identity).into()),
        })
    }
}

/// A core's state of sampling.
pub struct Sampler {
    /// The number of the next request to sample.
    next: Cell<u64>,
    random: Cell<u64>,
    clients: RefCell<HotKeys>,
    key: RefCell<Vec<u8>>,
    pub costs: Costs,
    aged_at: Cell<Instant>,
    /// The period that the counts stood for then.
    aged_period: Cell<Duration>,
    /// The part of the curve's counts that no longer matters.
    faded: Cell<CurveCounts>,
}

impl Sampler {
    pub fn new() -> Self {
        Self {
            next: Cell::new(CLIENTS_SAMPLE),
            random: Cell::new(runtime::random()),
            clients: RefCell::new(HotKeys::new(0)),
            key: RefCell::default(),
            costs: Costs::new(),
            aged_at: Cell::new(Instant::now()),
            aged_period: Cell::default(),
            faded: Cell::default(),
        }
    }

    #[cold]
    fn count_client(&self, requests: u64, state: &ConnectionState) {
        let mut samples = 0;
        while self.next.get() <= requests {
            // A random gap avoids aliasing with clients that take turns.
            self.random.set(splitmix64(self.random.get()));
            let gap = 1 + self.random.get() % (2 * CLIENTS_SAMPLE - 1);
            self.next.set(self.next.get() + gap);
            samples += 1;
        }
        Client::count(
            state,
            &mut self.key.borrow_mut(),
            &mut self.clients.borrow_mut(),
            samples,
        );
    }

    fn period(&self) -> Duration {
        self.aged_period.get() + self.aged_at.get().elapsed()
    }

    fn recent_curve(&self, cluster: &Coordinator) -> CurveCounts {
        let copy_hits = cluster.copies().counts().hits;
        let mut counts = cluster.local().shard().curve_counts(copy_hits);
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
        self.clients.borrow_mut().age();

        cluster.local_mut().hot_keys_mut().age();
        cluster.local_mut().misses.age();
        self.costs.age();
        let mut faded = self.faded.get();
        faded.add(&self.recent_curve(cluster), CURVE_FADE);
        self.faded.set(faded);
    }

    /// Copies the figures of namespaces and of the curve to where other threads may read them.
    pub fn publish_usage(&self, cluster: &Coordinator, counters: &CoreCounters) {
        let (shard, copy_hits) = (cluster.local().shard(), cluster.copies().counts().hits);
        counters.usage.publish(|usage| {
            usage.namespaces.clear();
            usage.namespaces.extend(shard.namespaces(copy_hits));
            usage.curve = self.recent_curve(cluster);
            usage.sampled_keys = shard.sampled_keys() as u64;
            usage.crowded_core = is_crowded(cluster).then_some(cluster.config().core.index());
        });
    }

    pub async fn samples(&self, cluster: &RefCell<Coordinator>, meter: &Meter) -> Samples {
        let mut items = sample_items(cluster, meter).await;
        let largest = sample_large_items(cluster, &mut items).await;
        let (cluster, clients) = (cluster.borrow(), self.clients.borrow());
        let keys = cluster.local().hot_keys();
        // A count includes what its counter had before; only the rest is certain.
        let client = |hot: HotKey| Some((Client::decode(&hot.key)?, hot.count - hot.error));
        Samples {
            period: self.period(),
            keys: keys.hottest(),
            key_samples: keys.looked_at(),
            clients: clients.hottest().into_iter().filter_map(client).collect(),
            client_samples: clients.looked_at(),
            items,
            largest,
            misses: cluster.local().misses.clone(),
            nanos: self.costs.nanos.shares(),
            bytes: self.costs.bytes.shares(),
        }
    }
}

pub fn own_partitions(cluster: &Coordinator) -> impl Iterator<Item = PartitionId> {
    let config = cluster.config();
    PartitionId::all().filter(|partition| partition.core(config.cores) == config.core)
}

/// Whether one hash tag makes this core evict.
fn is_crowded(cluster: &Coordinator) -> bool {
    let shard = cluster.local().shard();
    let least = (shard.stored_total() / CROWDED_SHARE).max(CROWDED_ITEMS_MIN);
    Placement::chosen() == Placement::Slots
        && shard.is_full()
        && shard.largest_partition_len() >= least
}

/// Samples large values by their bytes, because a few can outweigh all others. Returns the largest.
async fn sample_large_items(
    cluster: &RefCell<Coordinator>,
    items: &mut Vec<SampledItem>,
) -> Vec<(Vec<u8>, usize)> {
    let bytes_per_sample = 1 + cluster.borrow().local().shard().large_bytes() / ITEMS_SAMPLED_MIN;
    let mut largest = BTreeSet::new();
    let mut passed_bytes = 0;
    for from in (0..).step_by(ITEMS_PER_TURN) {
        runtime::yield_to_io().await;
        let cluster = cluster.borrow();
        let shard = cluster.local().shard();
        if shard.large_sizes(from).next().is_none() {
            break;
        }
        for (hash, bytes) in shard.large_sizes(from).take(ITEMS_PER_TURN).flatten() {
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
                        .large_item(hash)
                        .map(|item| SampledItem::new(item, weight)),
                );
            }
        }
    }
    let cluster = cluster.borrow();
    let found = largest
        .iter()
        .filter_map(|&(_, hash)| cluster.local().shard().large_item(hash));
    found.map(|(key, bytes)| (key.to_vec(), bytes)).collect()
}

/// Reads the same share of each table, because a hash tag puts similar keys together.
async fn sample_items(cluster: &RefCell<Coordinator>, meter: &Meter) -> Vec<SampledItem> {
    let wanted = (ITEMS_SAMPLED / cluster.borrow().config().cores.get()).max(ITEMS_SAMPLED_MIN);
    let stored = cluster.borrow().local().shard().stored_total();
    let (mut items, mut passed, mut read) = (Vec::new(), 0, 0);
    let mut next = Position::START;
    while next < Position::END {
        let piece = meter.begin(Work::Scan);
        let turn_ends = read + ITEMS_PER_TURN;
        while read < turn_ends {
            let cluster = cluster.borrow();
            let shard = cluster.local().shard();
            let Some((span, len)) = shard.step_from(next) else {
                break;
            };
            (next, passed) = (span.end(), passed + len);
            let due = (passed * wanted / stored.max(wanted)).min(wanted);
            for item in shard.sizes(span).take(due - read) {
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
