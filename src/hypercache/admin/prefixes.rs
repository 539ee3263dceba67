//! Groups a sample of keys by their prefixes.
//!
//! No fixed depth suits both `user:42` and `shop:v2:user:42`. So a key counts under its longest prefix
//! that is common: one that several keys share, and that has a noticeable share of the items or bytes.

use std::collections::{BTreeMap, HashMap};

use crate::namespace;

/// A prefix ends with one of these.
const SEPARATORS: &[u8] = b":/|._-#";

/// How many prefixes of one key are considered.
const DEPTH_MAX: usize = 6;

/// A common prefix has at least this share of all items or bytes, and so many sampled keys.
const SHARE_MIN: f64 = 0.01;
const KEYS_MIN: usize = 2;

/// The stored name of a namespace, and the beginning of keys in it.
pub type Prefix<'k> = (&'k [u8], &'k [u8]);

/// What some sampled keys stand for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    keys: usize,
    pub items: f64,
    pub bytes: f64,
}

impl Size {
    /// Of one sampled key that stands for `weight` items.
    pub fn of(bytes: usize, weight: f64) -> Self {
        Self {
            keys: 1,
            items: weight,
            bytes: bytes as f64 * weight,
        }
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.items += other.items;
        self.bytes += other.bytes;
    }

    fn is_common_among(&self, all: Self) -> bool {
        self.keys >= KEYS_MIN && (self.items / all.items).max(self.bytes / all.bytes) >= SHARE_MIN
    }
}

/// The prefixes of a stored key, the shortest first.
fn prefixes(stored: &[u8]) -> impl Iterator<Item = Prefix<'_>> {
    let (name, key) = namespace::split(stored);
    let ends = (0..key.len()).filter(|&at| SEPARATORS.contains(&key[at]));
    ends.take(DEPTH_MAX).map(move |end| (name, &key[..=end]))
}

/// Counts each stored key under its longest common prefix, or else under the empty one.
pub fn group<'k>(sample: &[(&'k [u8], Size)]) -> BTreeMap<Prefix<'k>, Size> {
    let mut all = Size::default();
    let mut sizes: HashMap<Prefix<'k>, Size> = HashMap::new();
    for &(key, size) in sample {
        all.add(size);
        prefixes(key).for_each(|prefix| sizes.entry(prefix).or_default().add(size));
    }
    let mut groups: BTreeMap<Prefix<'k>, Size> = BTreeMap::new();
    for &(key, size) in sample {
        let common = prefixes(key).take_while(|prefix| sizes[prefix].is_common_among(all));
        let prefix = common.last().unwrap_or((namespace::split(key).0, &[]));
        groups.entry(prefix).or_default().add(size);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_before_the_part_that_tells_keys_apart() {
        let mut keys = Vec::new();
        for id in 0..500 {
            keys.extend([
                (format!("shop:v2:user:{id}:name"), 1),
                (format!("shop:v2:user:{id}:cart"), 1),
                (format!("page/{id}.html"), 1),
                (format!("{id:08x}-{id:04x}"), 1),
            ]);
        }
        keys.extend((0..3).map(|id| (format!("video:{id}"), 100)));
        let sample = keys
            .iter()
            .map(|(key, bytes)| (key.as_bytes(), Size::of(*bytes, 10.0)));
        let groups = group(&Vec::from_iter(sample));
        let groups = groups
            .iter()
            .map(|(&(_, it), size)| (it, size.items as u64));
        let expected: [(&[u8], u64); 4] = [
            (b"", 5_000),
            (b"page/", 5_000),
            (b"shop:v2:user:", 10_000),
            (b"video:", 30),
        ];
        assert_eq!(Vec::from_iter(groups), expected);
    }
}
