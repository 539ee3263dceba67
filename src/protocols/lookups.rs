//! The hits and misses of requests that run as changes, such as GETEX, transactions and scripts.
//!
//! The store counts plain reads. Of a change it cannot know whether its client reads, nor which of its runs is the last.
//! So a change notes its lookups here once it has its outcome, and its core passes them on with every tick.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::bytes::Reader;
use crate::cluster::Coordinator;
use crate::namespace::{self, Namespace};
use crate::store::HOT_KEYS_SAMPLE;

/// The most missed keys that are sampled between two ticks.
const MISSED_MAX: usize = 512;

/// How often the commands of one run have read a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    hits: u32,
    misses: u32,
}

#[derive(Default)]
struct Noted {
    /// Hits and misses.
    counts: BTreeMap<Namespace, (u64, u64)>,
    /// Stored keys.
    missed: Vec<Vec<u8>>,
    /// Since the last of those.
    misses: u64,
}

thread_local! {
    static NOTED: RefCell<Noted> = RefCell::default();
}

impl Lookups {
    pub fn one(is_hit: bool) -> Self {
        Self::default().and(is_hit)
    }

    #[must_use]
    pub fn and(self, is_hit: bool) -> Self {
        Self {
            hits: self.hits + u32::from(is_hit),
            misses: self.misses + u32::from(!is_hit),
        }
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// For the end of an owner's report, where release 0.12.0 neither writes nor reads it.
    pub fn put(self, out: &mut Vec<u8>) {
        out.extend(
            [self.hits, self.misses]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
    }

    /// The inverse of [`Lookups::put`].
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (hits, misses) = (reader.u32().ok()?, reader.u32().ok()?);
        Some(Self { hits, misses })
    }

    /// Counts them for a key in stored form.
    pub fn note(self, key: &[u8]) {
        if self.is_empty() {
            return;
        }
        let name = Namespace::of_stored(namespace::split(key).0).unwrap_or(Namespace::DEFAULT);
        NOTED.with_borrow_mut(|noted| {
            let (hits, misses) = noted.counts.entry(name).or_default();
            *hits += u64::from(self.hits);
            *misses += u64::from(self.misses);
            noted.misses += u64::from(self.misses);
            if noted.misses >= HOT_KEYS_SAMPLE && noted.missed.len() < MISSED_MAX {
                noted.missed.push(key.to_vec());
            }
            noted.misses %= HOT_KEYS_SAMPLE;
        });
    }
}

/// Adds what this core has noted to the figures of its store.
pub fn pass_on(cluster: &mut Coordinator) {
    let local = cluster.local_mut();
    NOTED.with_borrow_mut(|noted| {
        for (namespace, (hits, misses)) in std::mem::take(&mut noted.counts) {
            local.shard_mut().count_lookups(&namespace, hits, misses);
        }
        noted
            .missed
            .drain(..)
            .for_each(|key| local.misses.add(&key));
    });
}
