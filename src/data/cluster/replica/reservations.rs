//! The keys of which this owner refuses plain writes for one turn.
//!
//! Plain writes that come faster than a round trip would overwrite every attempt of a conditional
//! write. So after one such attempt it *reserves* the key with its Prepare, until it sends its write or
//! withdraws. A reservation expires with its turn.

use std::collections::HashMap;

use crate::clock::UnixMs;
use crate::cluster::env::Stamp;
use crate::hash::KeyHash;

/// Maximum reserved keys per core.
const RESERVED_MAX: usize = 16_384;

/// One core's reservations.
#[derive(Debug, Default)]
pub struct Reservations {
    /// The ballot of each, and when it expires.
    keys: HashMap<KeyHash, (Stamp, UnixMs)>,
    has_released: bool,
}

impl Reservations {
    #[inline]
    pub fn contains(&self, hash: KeyHash, now: UnixMs) -> bool {
        !self.keys.is_empty() && self.keys.get(&hash).is_some_and(|&(_, until)| now < until)
    }

    pub fn reserve(&mut self, hash: KeyHash, ballot: Stamp, until: UnixMs) {
        if self.keys.len() < RESERVED_MAX {
            self.keys.insert(hash, (ballot, until));
        }
    }

    #[inline]
    pub fn release(&mut self, hash: KeyHash, ballot: Stamp) {
        if !self.keys.is_empty() && self.keys.get(&hash).is_some_and(|it| it.0 == ballot) {
            self.keys.remove(&hash);
            self.has_released = true;
        }
    }

    /// Whether a key was released since the last call.
    #[inline]
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Forgets the reservations that have expired.
    pub fn tick(&mut self, now: UnixMs) {
        self.keys.retain(|_, (_, until)| now < *until);
    }
}
