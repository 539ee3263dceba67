//! Some keys of a copy, which are looked up later to notice that a server has lost many.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::cli::failure::Failure;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
use crate::runtime::wall_time;

const KEYS_MAX: usize = 200;

/// The longest that looking them up may take.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The names of the keys with the smallest hashes, and when they expire.
#[derive(Default)]
pub struct Sample(Mutex<BTreeSet<(u64, String, Option<UnixMs>)>>);

impl Sample {
    pub fn add(&self, key: &[u8], name: impl FnOnce() -> String, expires_at: Option<UnixMs>) {
        let mut sample = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The low bits, because the high ones select the partition.
        let rank = KeyHash::of(key).0.reverse_bits();
        if sample.len() < KEYS_MAX || sample.last().is_some_and(|(last, ..)| rank < *last) {
            sample.insert((rank, name(), expires_at));
        }
        if sample.len() > KEYS_MAX {
            sample.pop_last();
        }
    }

    /// How many keys are missing, and how many were checked. Expired ones count as neither.
    pub fn count_missing(
        &self,
        has: impl Fn(&str) -> Result<bool, Failure>,
    ) -> Result<(usize, usize), Failure> {
        let sample = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (started, mut missing, mut checked) = (Instant::now(), 0, 0);
        for (_, name, expires_at) in sample.iter().take_while(|_| started.elapsed() < TIME_MAX) {
            let is_there = has(name)?;
            if expires_at.is_none_or(|at| at > wall_time()) {
                checked += 1;
                missing += usize::from(!is_there);
            }
        }
        Ok((missing, checked))
    }
}
