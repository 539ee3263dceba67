//! Requests for each row of the tables of commands, on a few keys that only one connection uses.
//!
//! The rows come from the manual's tables, which other tests generate from the node's or compare with them. A row that
//! this module cannot make a request of stops the simulation.

mod http;
mod memcached;
mod redis;
mod syntax;

use crate::dice::Dice;
use crate::wire::{Protocol, Request};

pub const VALUE_LIMIT: usize = 128 << 10;

/// The sizes at which a value takes another way: a lock, a delta or a free reply, a rope or a shared body, a refusal.
const THRESHOLDS: [usize; 6] = [256, 2 << 10, 4 << 10, ROPE_BYTES, ROPE_BYTES, VALUE_LIMIT];
const ROPE_BYTES: usize = 16 << 10;

/// The rows that are sent.
pub fn rows() -> Vec<&'static str> {
    redis::rows()
        .chain(memcached::rows())
        .chain(http::rows())
        .collect()
}

pub struct Generator {
    dice: Dice,
    /// What all its keys have in their names, and no others.
    name: String,
    pub keys: Vec<String>,
    threshold: Option<usize>,
    values: usize,
}

impl Generator {
    pub fn new(mut dice: Dice, name: &str) -> Self {
        let (count, tagged) = (dice.pick(&[1, 1, 2, 3, 4]), dice.pick(&[0, 0, 2, 4]));
        let keys = (0..count).map(|at| {
            if at < tagged {
                format!("{{{name}}}{at}")
            } else {
                format!("{name}{at}")
            }
        });
        let threshold = dice.one_in(2).then(|| dice.pick(&THRESHOLDS));
        Self {
            dice,
            name: name.to_owned(),
            keys: keys.collect(),
            threshold,
            values: 0,
        }
    }

    pub fn requests(&mut self, protocol: Protocol, count: usize) -> Vec<Request> {
        match protocol {
            Protocol::Redis => self.redis(count),
            Protocol::Memcached => self.memcached(count),
            Protocol::Binary => self.binary(count),
            Protocol::Http | Protocol::Management => self.http(count),
        }
    }

    fn key(&mut self) -> String {
        self.dice.pick(&self.keys)
    }

    /// A new number, which is sometimes padded to about the threshold.
    fn value(&mut self) -> String {
        self.values += 1;
        let number = (self.values * 100).to_string();
        match self.threshold {
            Some(ROPE_BYTES) if self.values == 1 => number + &"x".repeat(ROPE_BYTES),
            Some(bytes) if self.dice.one_in(if bytes == VALUE_LIMIT { 12 } else { 3 }) => {
                let padding =
                    self.dice.pick(&[bytes - 80, bytes - 1, bytes, bytes + 1]) - number.len();
                number + &"x".repeat(padding)
            }
            _ => number,
        }
    }

    /// A TTL that outlasts the run. Two of them differ by more than a run takes, so `GT` and `LT` do not depend on its pace.
    fn seconds(&mut self) -> usize {
        self.values += 1;
        2_000_000 + self.values * 211 % 499 * 1_000
    }
}
