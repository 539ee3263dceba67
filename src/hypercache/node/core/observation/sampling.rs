//! What a core samples of its use: the busiest clients, the hottest keys and the sizes of items.
//! Also keeps the period that the hit ratio curve covers.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Core;
use super::costs::{CostShares, Costs};
use super::other_cores::ConnectionState;
use crate::bytes::Excerpt;
use crate::clients::ClientProtocol;
use crate::clients::connected::Profile;
use crate::cluster::Coordinator;
use crate::hash::Placement;
use crate::hash::{KeyHash, PartitionId, splitmix64};
use crate::runtime::{self, Aborter};
use crate::store::{CurveCounts, HotKey, HotKeys, Position};
use crate::store::{Misses, Shard};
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

/// Where a client connects from.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) protocol: ClientProtocol,
    profile: Rc<Profile>,
    socket: Aborter,
    /// Looked up only if the client is sampled.
    address: OnceCell<Option<SocketAddr>>,
}

impl Source {
    pub(super) fn new(protocol: ClientProtocol, socket: Aborter, profile: Rc<Profile>) -> Self {
        Self {
            protocol,
            socket,
            profile,
            address: OnceCell::new(),
        }
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        let look_up = || {
            self.socket
                .addresses()
                .ok()
                .map(|(peer, _)| SocketAddr::new(peer.ip().to_canonical(), peer.port()))
        };
        *self.address.get_or_init(look_up)
    }

    /// What the client calls itself.
    pub(super) fn name(&self) -> Excerpt {
        let mut name = Excerpt::default();
        name.set(&self.profile.labels.borrow().name);
        name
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
    pub(super) fn count(
        state: &ConnectionState,
        key: &mut Vec<u8>,
        clients: &mut HotKeys,
        samples: u64,
    ) {
        if let Some(source) = &state.source {
            let identity = state.session.caller().identity();
            Self::encode(source, identity.as_ref().map_or("", |it| &it.id), key);
            clients.add(KeyHash::of(key), key, samples);
        }
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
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
pub(super) struct Sampler {
    /// The number of the next request to sample.
    next: Cell<u64>,
    random: Cell<u64>,
    clients: RefCell<HotKeys>,
    key: RefCell<Vec<u8>>,
    pub(super) costs: Costs,
    aged_at: Cell<Instant>,
    /// The period that the counts stood for then.
    aged_period: Cell<Duration>,
    /// The part of the curve's counts that no longer matters.
    faded: Cell<CurveCounts>,
}

impl Sampler {
    pub(super) fn new() -> Self {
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
    fn sample_client(&self, requests: u64, state: &ConnectionState) {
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
}

impl Core {
    /// Samples the requests that were counted since the last call, which are all this client's.
    #[inline]
    pub(super) fn sample_client(&self, state: &ConnectionState) {
        let requests = self.counters.requests.get();
        if requests >= self.sampler.next.get() {
            self.sampler.sample_client(requests, state);
        }
    }

    /// Lets old samples fade, if it is time.
    pub(super) fn age_samples(&self, now: Instant) {
        let sampler = &self.sampler;
        if now.saturating_duration_since(sampler.aged_at.get()) < AGE_EVERY {
            return;
        }
        sampler.aged_period.set(sampler.period() / 2);
        sampler.aged_at.set(now);
        sampler.clients.borrow_mut().age();
        let mut cluster = self.cluster.borrow_mut();
        cluster.local_mut().hot_keys_mut().age();
        cluster.local_mut().misses.age();
        sampler.costs.age();
        let mut faded = sampler.faded.get();
        faded.add(&sampler.recent_curve(&cluster), CURVE_FADE);
        sampler.faded.set(faded);
    }

    /// Copies the figures of namespaces and of the curve to where other threads may read them.
    pub(super) fn publish_usage(&self, cluster: &Coordinator) {
        let (shard, copy_hits) = (cluster.local().shard(), cluster.copies().counts().hits);
        self.counters.usage.publish(|usage| {
            usage.namespaces.clear();
            usage.namespaces.extend(shard.namespaces(copy_hits));
            usage.curve = self.sampler.recent_curve(cluster);
            usage.sampled_keys = shard.sampled_keys() as u64;
            usage.crowded_core = self.is_crowded(shard).then_some(self.id.index());
        });
    }

    /// Whether one hash tag makes this core evict.
    fn is_crowded(&self, shard: &Shard) -> bool {
        let stored = shard.len() + shard.tombstones() + shard.overdue_tombstones();
        let least = (stored / CROWDED_SHARE).max(CROWDED_ITEMS_MIN);
        Placement::chosen() == Placement::Slots
            && shard.is_full()
            && self
                .own_partitions(PartitionId::FIRST)
                .any(|it| shard.stored_len(it) >= least)
    }

    pub(super) async fn samples(&self) -> Samples {
        let mut items = self.sample_items().await;
        let largest = self.sample_large_items(&mut items).await;
        let (cluster, clients) = (self.cluster.borrow(), self.sampler.clients.borrow());
        let keys = cluster.local().hot_keys();
        // A count includes what its counter had before; only the rest is certain.
        let client = |hot: HotKey| Some((Client::decode(&hot.key)?, hot.count - hot.error));
        Samples {
            period: self.sampler.period(),
            keys: keys.hottest(),
            key_samples: keys.looked_at(),
            clients: clients.hottest().into_iter().filter_map(client).collect(),
            client_samples: clients.looked_at(),
            items,
            largest,
            misses: cluster.local().misses.clone(),
            nanos: self.sampler.costs.nanos.shares(),
            bytes: self.sampler.costs.bytes.shares(),
        }
    }

    /// Samples large values by their bytes, because a few can outweigh all others. Returns the largest.
    async fn sample_large_items(&self, items: &mut Vec<SampledItem>) -> Vec<(Vec<u8>, usize)> {
        let bytes_per_sample =
            1 + self.cluster.borrow().local().shard().large_bytes() / ITEMS_SAMPLED_MIN;
        let mut largest = BTreeSet::new();
        let mut passed_bytes = 0;
        for from in (0..).step_by(ITEMS_PER_TURN) {
            runtime::yield_to_io().await;
            let cluster = self.cluster.borrow();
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
        let cluster = self.cluster.borrow();
        let found = largest
            .iter()
            .filter_map(|&(_, hash)| cluster.local().shard().large_item(hash));
        found.map(|(key, bytes)| (key.to_vec(), bytes)).collect()
    }

    /// Reads the same share of each table, because a hash tag puts similar keys together.
    async fn sample_items(&self) -> Vec<SampledItem> {
        let wanted = (ITEMS_SAMPLED / self.cores.get()).max(ITEMS_SAMPLED_MIN);
        let stored: usize = {
            let cluster = self.cluster.borrow();
            let partitions = self.own_partitions(PartitionId::FIRST);
            partitions
                .map(|one| cluster.local().shard().stored_len(one))
                .sum()
        };
        let (mut items, mut passed, mut read) = (Vec::new(), 0, 0);
        let mut next = Position::START;
        while next < Position::END {
            let piece = self.meter.begin(Work::Scan);
            let turn_ends = read + ITEMS_PER_TURN;
            while read < turn_ends {
                let cluster = self.cluster.borrow();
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
            self.meter.end(piece);
            runtime::yield_to_io().await;
        }
        items
            .iter_mut()
            .for_each(|it| it.weight = stored as f64 / read as f64);
        items
    }
}
