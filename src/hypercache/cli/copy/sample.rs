//! Some keys of a copy, which are looked up later to notice that a server has lost many.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::report::Report;
use crate::cli::failure::Failure;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
use crate::runtime::wall_time;

const KEYS_MAX: usize = 200;

/// The longest that looking them up may take.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The names of the keys with the smallest hashes, and when they expire.
#[derive(Default)]
pub struct Sample<N = String>(Mutex<BTreeSet<(u64, N, Option<UnixMs>)>>);

impl<N: Ord> Sample<N> {
    pub fn add(&self, key: &[u8], name: impl FnOnce() -> N, expires_at: Option<UnixMs>) {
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
        has: impl Fn(&N) -> Result<bool, Failure>,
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

    /// A full cache accepts every write and evicts other keys. Only a read can tell.
    pub fn check_destination(
        &self,
        has: impl Fn(&N) -> Result<bool, Failure>,
        cause: &str,
        report: &Report,
    ) -> Result<(), Failure> {
        /// Of a live destination, its clients may have deleted a few.
        const MISSING_PERCENT_MAX: usize = 2;
        let (missing, checked) = match self.count_missing(has) {
            Err(Failure::Denied(_)) => {
                report.warn(
                    "this identity may not read the destination, \
                     so the copy cannot tell whether it had room for all keys",
                );
                return Ok(());
            }
            result => result?,
        };
        if missing * 100 > checked * MISSING_PERCENT_MAX {
            report.doubt(&format!(
                "{missing} of {checked} sampled keys are already gone from the destination; {cause}"
            ));
        }
        Ok(())
    }
}
