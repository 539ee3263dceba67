//! Which clients and keys take the most time and bytes.
//!
//! A sample is due after a random amount of each, so one large request weighs as much as many small ones.

use std::cell::{Cell, RefCell};

use super::sampling::Client;
use crate::hash::{KeyHash, splitmix64};
use crate::node::core::connection::ConnectionState;
use crate::runtime;
use crate::server::Pipeline;
use crate::server::pipeline::Measured;
use crate::store::{HotKey, HotKeys};

const NANOS_PER_SAMPLE: u64 = 200_000;
const BYTES_PER_SAMPLE: u64 = 128 << 10;

pub struct Costs {
    pub nanos: CostSampler,
    pub bytes: CostSampler,
}

impl Costs {
    pub fn new() -> Self {
        Self {
            nanos: CostSampler::new(NANOS_PER_SAMPLE),
            bytes: CostSampler::new(BYTES_PER_SAMPLE),
        }
    }

    /// Charges the requests of one pass to their client, and to their key if they have only one.
    #[inline]
    pub fn charge<F>(&self, state: &ConnectionState, pipeline: &Pipeline<F>) {
        let measured = &pipeline.measured;
        self.nanos.charge(measured.worked_ns, state, measured);
        let response = (pipeline.responses.len()).saturating_sub(measured.response_at);
        (self.bytes).charge((measured.bytes + response) as u64, state, measured);
    }

    pub fn age(&self) {
        for sampler in [&self.nanos, &self.bytes] {
            sampler.clients.borrow_mut().age();
            sampler.keys.borrow_mut().age();
        }
    }
}

/// Estimated amounts of one cost.
#[derive(Debug)]
pub struct CostShares {
    pub clients: Vec<(Client, u64)>,
    pub keys: Vec<(Vec<u8>, u64)>,
    pub total: u64,
}

pub struct CostSampler {
    per_sample: u64,
    until_sample: Cell<i64>,
    random: Cell<u64>,
    clients: RefCell<HotKeys>,
    keys: RefCell<HotKeys>,
    encoded_client: RefCell<Vec<u8>>,
}

impl CostSampler {
    fn new(per_sample: u64) -> Self {
        Self {
            per_sample,
            until_sample: Cell::new(per_sample as i64),
            random: Cell::new(runtime::random()),
            clients: RefCell::new(HotKeys::preallocated()),
            keys: RefCell::new(HotKeys::preallocated()),
            encoded_client: RefCell::new(Vec::with_capacity(128)),
        }
    }

    #[inline]
    fn charge(&self, amount: u64, state: &ConnectionState, measured: &Measured) {
        self.until_sample
            .set(self.until_sample.get() - amount as i64);
        if self.until_sample.get() < 0 {
            self.sample(state, measured);
        }
    }

    #[cold]
    fn sample(&self, state: &ConnectionState, measured: &Measured) {
        let mut samples = 0;
        while self.until_sample.get() < 0 {
            self.random.set(splitmix64(self.random.get()));
            self.until_sample
                .set(self.until_sample.get() + (self.random.get() % (2 * self.per_sample)) as i64);
            samples += 1;
        }
        Client::count(
            state,
            &mut self.encoded_client.borrow_mut(),
            &mut self.clients.borrow_mut(),
            samples,
        );
        if let Some(key) = measured.only_key() {
            self.keys.borrow_mut().add(KeyHash::of(key), key, samples);
        }
    }

    pub fn shares(&self) -> CostShares {
        let clients = self.clients.borrow();
        // A count includes what its counter had before; only the rest is certain.
        let amount = |hot: HotKey| (hot.key, (hot.count - hot.error) * self.per_sample);
        let decoded = |(key, amount): (Vec<u8>, u64)| Some((Client::decode(&key)?, amount));
        CostShares {
            clients: clients
                .hottest()
                .into_iter()
                .map(amount)
                .filter_map(decoded)
                .collect(),
            keys: self
                .keys
                .borrow()
                .hottest()
                .into_iter()
                .map(amount)
                .collect(),
            total: clients.looked_at() * self.per_sample,
        }
    }
}
