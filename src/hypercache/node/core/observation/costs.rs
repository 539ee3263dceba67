//! Which clients and keys take the most time and bytes.
//!
//! A sample is due after a random amount of each, so one large request weighs as much as many small ones.

use std::cell::{Cell, RefCell};

use super::ranking::{Ranking, Shares};
use crate::hash::splitmix64;
use crate::node::core::connection::ConnectionState;
use crate::runtime;
use crate::server::Pipeline;
use crate::server::pipeline::LongBody;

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

    /// Charges the requests of one pass to their client, and to their key. Of several keys, one is drawn now and then.
    #[inline]
    pub fn charge<F>(&self, state: &ConnectionState, pipeline: &Pipeline<F>) {
        let measured = &pipeline.measured;
        self.nanos
            .charge(measured.worked_ns, state, || measured.only_key());
        let response = (pipeline.responses.len()).saturating_sub(measured.response_at);
        let bytes = (measured.bytes + response) as u64;
        self.bytes.charge(bytes, state, || measured.only_key());
        if let Some((key, multiple)) = measured.drawn_key() {
            for (sampler, amount) in [(&self.nanos, measured.worked_ns), (&self.bytes, bytes)] {
                let amount = (amount as f64 * multiple) as u64;
                sampler.ranking.borrow_mut().add_key(state, key, amount);
            }
        }
    }

    /// Charges the making of a response in pieces, which ends long after its pass.
    pub fn charge_pieces(&self, state: &ConnectionState, body: &LongBody) {
        self.nanos
            .charge(body.pieces_ns, state, || Some(&*body.key));
    }
}

pub struct CostSampler {
    per_sample: u64,
    until_sample: Cell<i64>,
    random: Cell<u64>,
    pub ranking: RefCell<Ranking>,
}

impl CostSampler {
    fn new(per_sample: u64) -> Self {
        Self {
            per_sample,
            until_sample: Cell::new(per_sample as i64),
            random: Cell::new(runtime::random()),
            ranking: RefCell::new(Ranking::new()),
        }
    }

    pub fn shares(&self) -> Shares {
        self.ranking.borrow().shares(self.per_sample)
    }

    #[inline]
    fn charge<'k>(
        &self,
        amount: u64,
        state: &ConnectionState,
        key: impl FnOnce() -> Option<&'k [u8]>,
    ) {
        self.until_sample
            .set(self.until_sample.get() - amount as i64);
        if self.until_sample.get() < 0 {
            self.sample(amount, state, key());
        }
    }

    #[cold]
    fn sample(&self, mut amount: u64, state: &ConnectionState, key: Option<&[u8]>) {
        let gap_max = 2 * self.per_sample;
        if amount >= gap_max {
            // It is always sampled, so it stands only for itself.
            self.until_sample.update(|it| it + amount as i64);
        } else {
            amount = 0;
            while self.until_sample.get() < 0 {
                self.random.update(splitmix64);
                let gap = self.random.get() % gap_max;
                self.until_sample.update(|it| it + gap as i64);
                amount += self.per_sample;
            }
        }
        let mut ranking = self.ranking.borrow_mut();
        ranking.add_client(state, amount);
        if let Some(key) = key {
            ranking.add_key(state, key, amount);
        }
    }
}

/// The time that a core spends on the frames of one peer. Finding their clients costs more than a small frame does,
/// so the time is gathered, and the frame that completes a sample stands for all of them.
#[derive(Default)]
pub struct FrameWork(Cell<u64>);

impl FrameWork {
    /// Returns the time to charge to this frame, if any.
    #[inline]
    pub fn add(&self, nanos: u64) -> Option<u64> {
        self.0.update(|it| it + nanos);
        (self.0.get() >= NANOS_PER_SAMPLE).then(|| self.0.take())
    }
}
