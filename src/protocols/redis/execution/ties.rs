//! Finds the keys that requests tie together, as RENAME ties two.

use std::collections::HashMap;

/// Which keys are tied together: each leads to one with a lower hash.
#[derive(Default)]
pub struct Ties(HashMap<u64, u64>);

impl Ties {
    pub fn lowest(&mut self, mut hash: u64) -> u64 {
        while let Some(&next) = self.0.get(&hash) {
            let after = self.0.get(&next).copied().unwrap_or(next);
            self.0.insert(hash, after);
            hash = after;
        }
        hash
    }

    pub fn tie(&mut self, one: u64, other: u64) {
        let (one, other) = (self.lowest(one), self.lowest(other));
        if one != other {
            self.0.insert(one.max(other), one.min(other));
        }
    }
}
