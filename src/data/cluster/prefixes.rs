//! The beginnings of the keys that somebody wants to hear of.

use crate::bytes::{Malformed, Reader, put_part};

/// Sorted, and none begins with another. The default covers no key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prefixes(Vec<Box<[u8]>>);

impl Prefixes {
    pub fn covers(&self, key: &[u8]) -> bool {
        let before = self.0.partition_point(|prefix| **prefix <= *key);
        (self.0[..before].last()).is_some_and(|prefix| key.starts_with(prefix))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.iter().map(|prefix| &**prefix)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shortens the longest until they are few enough to send. They then cover further keys.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        const COUNT_MAX: usize = 64;
        while self.0.len() > COUNT_MAX {
            let kept = self.iter().map(<[u8]>::len).max().unwrap_or(0) * 7 / 8;
            self = self.iter().map(|it| &it[..it.len().min(kept)]).collect();
        }
        self
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend((self.0.len() as u32).to_le_bytes());
        self.iter().for_each(|prefix| put_part(out, prefix));
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        (0..reader.u32()?).map(|_| reader.part()).collect()
    }
}

impl<'a> FromIterator<&'a [u8]> for Prefixes {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(prefixes: I) -> Self {
        let mut prefixes = Vec::from_iter(prefixes);
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        Self(prefixes.into_iter().map(Box::from).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_is_covered_if_it_begins_with_one_also_once_they_are_shortened(
            given in vec(vec(0..4_u8, 4..7), 0..200),
            key in vec(0..4_u8, 0..9),
        ) {
            let prefixes = Prefixes::from_iter(given.iter().map(Vec::as_slice));
            let is_covered = given.iter().any(|it| key.starts_with(it));
            prop_assert_eq!(prefixes.covers(&key), is_covered);
            prop_assert!(prefixes.shortened().covers(&key) || !is_covered);
        }
    }
}
