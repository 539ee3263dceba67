//! The latest keys that sampled reads have missed.

use std::collections::VecDeque;

use crate::bytes::Excerpt;

const KEYS_MAX: usize = 512;

#[derive(Clone, Debug)]
pub struct Misses {
    /// In stored form, the oldest first.
    pub keys: VecDeque<Excerpt>,
    /// How many samples they stand for.
    pub samples: u64,
}

impl Default for Misses {
    fn default() -> Self {
        Self {
            keys: VecDeque::with_capacity(KEYS_MAX),
            samples: 0,
        }
    }
}

impl Misses {
    pub fn add(&mut self, key: &[u8]) {
        if self.keys.len() == KEYS_MAX {
            self.keys.pop_front();
        }
        let mut copy = Excerpt::default();
        copy.set(key);
        self.keys.push_back(copy);
        self.samples += 1;
    }

    /// Forgets the older half.
    pub fn age(&mut self) {
        self.samples /= 2;
        self.keys
            .drain(..self.keys.len().saturating_sub(self.samples as usize));
    }
}
