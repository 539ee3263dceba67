//! Tracks a shard's hottest keys in bounded memory.
//!
//! About one use in [`SAMPLE`] is sampled, at random to avoid aliasing with periodic patterns.
//! Samples are counted with Space-Saving (Metwally, Agrawal and El Abbadi, "Efficient computation
//! of frequent and top-k elements in data streams", 2005): an untracked key takes over the smallest
//! counter and inherits its count as the error. So a key with more than 1/[`COUNTERS`] of the
//! samples is always tracked, and a count is never too low, nor too high by more than its error.
//! Counts are halved periodically, so formerly hot keys fade.

use crate::hash::{KeyHash, splitmix64};

/// How many keys are counted.
pub const COUNTERS: usize = 64;

/// One use in N is sampled, on average.
pub const SAMPLE: u64 = 32;

/// A key and its number of sampled uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key.
    pub key: Vec<u8>,
    /// An upper bound on the key's samples.
    pub count: u64,
    /// The maximum overestimate in `count`.
    pub error: u64,
}

/// A shard's hot key tracker. See the module docs.
#[derive(Debug)]
pub struct HotKeys {
    /// Uses until the next sample.
    skip: u64,
    random: u64,
    hashes: Vec<u64>,
    keys: Vec<HotKey>,
    looked_at: u64,
}

impl HotKeys {
    /// Creates an empty tracker. `seed` determines which uses are sampled.
    pub fn new(seed: u64) -> Self {
        Self {
            // A first use that was always sampled would stand for many that never happened.
            skip: SAMPLE,
            random: seed,
            hashes: Vec::with_capacity(COUNTERS),
            keys: Vec::with_capacity(COUNTERS),
            looked_at: 0,
        }
    }

    /// A tracker that allocates nothing for keys of up to 128 bytes, however late they are first sampled.
    pub fn preallocated() -> Self {
        let unused = |_| HotKey {
            key: Vec::with_capacity(128),
            count: 0,
            error: 0,
        };
        Self {
            hashes: vec![0; COUNTERS],
            keys: (0..COUNTERS).map(unused).collect(),
            ..Self::new(0)
        }
    }

    /// Records a use of a key. Returns whether the use was sampled.
    #[inline]
    pub fn touch(&mut self, hash: KeyHash, key: &[u8]) -> bool {
        self.skip -= 1;
        let is_sampled = self.skip == 0;
        if is_sampled {
            self.random = splitmix64(self.random);
            self.skip = 1 + self.random % (2 * SAMPLE - 1);
            self.count(hash, key, 1);
        }
        is_sampled
    }

    /// Adds `looked_at` uses that another core sampled at the same rate.
    pub fn add(&mut self, hash: KeyHash, key: &[u8], looked_at: u64) {
        self.count(hash, key, looked_at);
    }

    #[cold]
    #[inline]
    fn count(&mut self, hash: KeyHash, key: &[u8], uses: u64) {
        self.looked_at += uses;
        let known = self.hashes.iter().position(|&known| known == hash.0);
        if let Some(index) = known
            && self.keys[index].key == key
        {
            self.keys[index].count += uses;
        } else if self.keys.len() < COUNTERS {
            self.hashes.push(hash.0);
            self.keys.push(HotKey {
                key: key.to_vec(),
                count: uses,
                error: 0,
            });
        } else {
            let counts = self.keys.iter().map(|hot| hot.count).enumerate();
            let Some((index, least)) = counts.min_by_key(|&(_, count)| count) else {
                return;
            };
            self.hashes[index] = hash.0;
            let hot = &mut self.keys[index];
            // Reuse the allocation.
            hot.key.clear();
            hot.key.extend_from_slice(key);
            hot.count = least + uses;
            hot.error = least;
        }
    }

    /// Halves all counts.
    pub fn age(&mut self) {
        for hot in &mut self.keys {
            hot.count /= 2;
            hot.error /= 2;
        }
        self.looked_at /= 2;
    }

    /// The total number of samples, aged like the counts.
    pub fn looked_at(&self) -> u64 {
        self.looked_at
    }

    /// The tracked keys, hottest first.
    pub fn hottest(&self) -> Vec<HotKey> {
        let mut keys: Vec<HotKey> = self
            .keys
            .iter()
            .filter(|hot| hot.count > 0)
            .cloned()
            .collect();
        keys.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.key.cmp(&b.key)));
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn use_key(hot: &mut HotKeys, key: &[u8]) {
        hot.touch(KeyHash::of(key), key);
    }

    #[test]
    fn a_key_among_many_is_found_and_counted_within_its_error() {
        let mut hot = HotKeys::new(7);
        let mut uses = 0_u64;
        for round in 0..200_000_u64 {
            use_key(&mut hot, &splitmix64(round).to_le_bytes());
            if round % 10 == 0 {
                use_key(&mut hot, b"hot");
                uses += 1;
            }
        }
        let hottest = hot.hottest();
        assert_eq!(hottest.len(), COUNTERS);
        let first = &hottest[0];
        assert_eq!(first.key, b"hot");
        let seen = uses as f64 / SAMPLE as f64;
        let (low, high) = ((first.count - first.error) as f64, first.count as f64);
        assert!(
            low <= seen * 1.2 && seen * 0.8 <= high,
            "{low} {seen} {high}"
        );
        let total: u64 = hottest.iter().map(|hot| hot.count).sum();
        assert_eq!(total, hot.looked_at(), "what one loses another has");
    }

    #[test]
    fn a_regular_pattern_is_not_mistaken() {
        let mut hot = HotKeys::new(1);
        for round in 0..SAMPLE * 4000 {
            let key: &[u8] = if round % SAMPLE == 0 {
                b"every32nd"
            } else {
                b"others"
            };
            use_key(&mut hot, key);
        }
        let hottest = hot.hottest();
        assert_eq!(hottest[0].key, b"others");
        assert!(hottest[1].count < hot.looked_at() / 16, "{hottest:?}");
    }

    #[test]
    fn what_was_hot_once_fades() {
        let mut hot = HotKeys::new(1);
        for _ in 0..SAMPLE * 100 {
            use_key(&mut hot, b"old");
        }
        for _ in 0..20 {
            hot.age();
        }
        assert_eq!((hot.hottest(), hot.looked_at()), (Vec::new(), 0));
    }
}
