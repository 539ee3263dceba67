//! Which request of a pass has taken its time.
//!
//! Reading the clock costs a good part of a GET, so a pass is timed as a whole. Its requests share that time by
//! their *weights*, which estimate their work in bytes copied.

use super::{Format, is_large};
use crate::bytes::Excerpt;
use crate::commands::Outcome;
use crate::hash::splitmix64;
use crate::store::ValueView;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::latency::{Operation, Via};

const READ: u64 = 256;
const WRITE: u64 = 1 << 10;

/// A request on a large value may search all of it, however short its response is.
const LARGE_VALUE: u64 = 8 << 10;

/// Waiting for another node takes no CPU, but makes a request slow.
const ROUND_TRIP: u64 = 32 << 10;

/// The key of a request is drawn after so much weight, on average.
const WEIGHT_PER_DRAW: u64 = 32 << 10;

/// The weight of a request, without that of its response.
#[inline]
pub fn weight(format: impl Format, outcome: &Outcome<ValueView<'_>>) -> u64 {
    let large = is_large(outcome) || matches!(outcome, Outcome::Computed(_));
    let work = match format.operation() {
        _ if large => LARGE_VALUE,
        Operation::Get => READ,
        _ => WRITE,
    };
    work + format.bytes_put().unwrap_or(0) as u64
}

/// The request of a pass that most likely took longest.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heaviest {
    pub command: CommandIndex,
    /// The beginning of its stored key.
    pub key: Excerpt,
    weight: u64,
}

impl Heaviest {
    /// The first request stands for its pass until one is weighed.
    #[inline]
    pub(super) fn begin_with(&mut self, command: CommandIndex, key: &[u8]) {
        (self.command, self.weight) = (command, 0);
        self.key.set(key);
    }

    #[inline]
    pub fn set_weight(&mut self, weight: u64) {
        self.weight = weight;
    }

    #[inline]
    pub(super) fn weigh(&mut self, command: CommandIndex, key: &[u8], via: Via, weight: u64) {
        let weight = weight + if via == Via::Forwarded { ROUND_TRIP } else { 0 };
        if weight > self.weight {
            self.begin_with(command, key);
            self.weight = weight;
        }
    }
}

/// One key of a pass, drawn by weight. Over many passes, each key is thereby charged with its share of them.
#[derive(Debug)]
pub(super) struct Draw {
    until_next: i64,
    random: u64,
    /// The weight of the pass, and the weight that the key stands for.
    all: u64,
    drawn: u64,
    key: Excerpt,
    /// The whole key, if it is too long for an excerpt. Otherwise empty.
    long_key: Vec<u8>,
}

impl Default for Draw {
    fn default() -> Self {
        Self {
            until_next: WEIGHT_PER_DRAW as i64,
            random: 0,
            all: 0,
            drawn: 0,
            key: Excerpt::default(),
            long_key: Vec::new(),
        }
    }
}

impl Draw {
    #[inline]
    pub(super) fn begin(&mut self) {
        (self.all, self.drawn) = (0, 0);
    }

    #[inline]
    pub(super) fn add(&mut self, key: &[u8], weight: u64) {
        self.all += weight;
        self.until_next -= weight as i64;
        if self.until_next < 0 {
            self.draw(key);
        }
    }

    #[cold]
    fn draw(&mut self, key: &[u8]) {
        let mut draws = self.until_next.unsigned_abs() / WEIGHT_PER_DRAW;
        self.until_next += (draws * WEIGHT_PER_DRAW) as i64;
        while self.until_next < 0 {
            self.until_next += (self.random() % (2 * WEIGHT_PER_DRAW)) as i64;
            draws += 1;
        }
        let weight = draws * WEIGHT_PER_DRAW;
        self.drawn += weight;
        // Of several that are drawn in one pass, one stands for all.
        if self.random() % self.drawn < weight {
            self.key.set(key);
            self.long_key.clear();
            if self.key.get().len() < key.len() {
                self.long_key.extend_from_slice(key);
            }
        }
    }

    fn random(&mut self) -> u64 {
        self.random = splitmix64(self.random);
        self.random
    }

    /// The stored key, if one was drawn, and the multiple of the pass's cost that it stands for.
    #[inline]
    pub(super) fn key(&self) -> Option<(&[u8], f64)> {
        (self.drawn > 0).then(|| {
            let key = if self.long_key.is_empty() {
                self.key.get()
            } else {
                &self.long_key
            };
            (key, self.drawn as f64 / self.all as f64)
        })
    }
}

/// The time of the requests of a pass that have waited, and their weights by command.
#[derive(Debug, Default)]
pub struct Shares {
    pub nanos: u64,
    weights: Vec<(CommandIndex, u64)>,
}

impl Shares {
    #[inline]
    pub(super) fn add(&mut self, command: CommandIndex, weight: u64) {
        match self.weights.iter_mut().find(|(known, _)| *known == command) {
            Some((_, sum)) => *sum += weight,
            None => self.weights.push((command, weight)),
        }
    }

    /// Takes the nanoseconds of each command.
    #[inline]
    pub fn take(&mut self) -> impl Iterator<Item = (CommandIndex, u64)> {
        let total: u64 = self.weights.iter().map(|(_, weight)| weight).sum();
        let per_weight = std::mem::take(&mut self.nanos) as f64 / total as f64;
        let weights = self.weights.drain(..);
        weights.map(move |(command, weight)| (command, (weight as f64 * per_weight) as u64))
    }
}
