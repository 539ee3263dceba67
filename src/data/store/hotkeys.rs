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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// A byte of the hash of each of `keys`, so that a search compares few of them.
    tags: Box<[u8; COUNTERS]>,
    /// A binary heap with the smallest count first. A counter that is not in use has a count of 0.
    keys: Box<[HotKey; COUNTERS]>,
    looked_at: u64,
}

impl HotKeys {
    /// Creates an empty tracker. `seed` determines which uses are sampled.
    pub fn new(seed: u64) -> Self {
        Self {
            // A first use that was always sampled would stand for many that never happened.
            skip: SAMPLE,
            random: seed,
            tags: Box::new([0; COUNTERS]),
            keys: Box::new(std::array::from_fn(|_| HotKey::default())),
            looked_at: 0,
        }
    }

    /// A tracker that allocates nothing for keys of up to 128 bytes, however late they are first sampled.
    pub fn preallocated() -> Self {
        let mut hot = Self::new(0);
        for unused in hot.keys.iter_mut() {
            unused.key.reserve_exact(128);
        }
        hot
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
        let tag = hash.0 as u8;
        let known = memchr::memchr_iter(tag, &*self.tags).find(|&it| self.keys[it].key == key);
        let index = known.unwrap_or_else(|| {
            let least = &mut self.keys[0];
            // Reuse the allocation.
            least.key.clear();
            least.key.extend_from_slice(key);
            least.error = least.count;
            self.tags[0] = tag;
            0
        });
        self.keys[index].count += uses;
        self.sift_down(index);
    }

    /// Restores the heap after the count at `index` has grown.
    fn sift_down(&mut self, mut index: usize) {
        loop {
            let (left, right) = (2 * index + 1, 2 * index + 2);
            let count = |it: usize| self.keys.get(it).map_or(u64::MAX, |hot| hot.count);
            let child = if count(right) < count(left) {
                right
            } else {
                left
            };
            if count(child) >= count(index) {
                return;
            }
            self.keys.swap(index, child);
            self.tags.swap(index, child);
            index = child;
        }
    }

    /// Halves all counts.
    pub fn age(&mut self) {
        for hot in self.keys.iter_mut() {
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
    fn a_new_key_takes_over_the_smallest_counter() {
        let mut hot = HotKeys::new(1);
        for round in 0..5_000_u64 {
            let random = splitmix64(round);
            let (key, uses) = ((random % 200).to_le_bytes(), 1 + (random >> 32) % 50);
            let least = hot.keys.iter().map(|it| it.count).min().unwrap();
            let find = |hot: &HotKeys| hot.keys.iter().find(|it| it.key == key).cloned();
            let before = find(&hot).map_or((least, least), |it| (it.count, it.error));
            hot.add(KeyHash::of(&key), &key, uses);
            let after = find(&hot).unwrap();
            assert_eq!((after.count - uses, after.error), before, "round {round}");
            if round % 700 == 0 {
                hot.age();
            }
        }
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
