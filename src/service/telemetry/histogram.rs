//! A histogram of durations that one core fills and others read.
//!
//! Buckets are log-linear, as in HdrHistogram: each power of two of nanoseconds is cut into
//! [`STEPS`] equal parts, so a bucket is at most an eighth as wide as what it holds,
//! whatever the duration. Recording is three additions to plain cells; any number of
//! equal durations is recorded at the cost of one.

use super::local_counter::LocalCounter;

/// Into how many buckets a power of two is cut.
const STEPS: usize = 1 << STEP_BITS;
const STEP_BITS: u32 = 3;

/// Durations below 128 ns share a bucket, and so do those above 17 s.
const BITS_MIN: u32 = 7;
const BITS_MAX: u32 = 34;

/// How many buckets there are: one for all that is shorter, one for all that is longer.
pub const BUCKETS: usize = (BITS_MAX - BITS_MIN) as usize * STEPS + 2;

/// In exported histograms: into how many buckets a power of two is cut, and the lowest bound at least.
const EXPORTED_STEPS: usize = 2;
const EXPORTED_NS_MIN: u64 = 1000;

#[inline]
fn index(nanos: u64) -> usize {
    if nanos < 1 << BITS_MIN {
        return 0;
    }
    let bits = u64::BITS - 1 - nanos.leading_zeros();
    if bits >= BITS_MAX {
        return BUCKETS - 1;
    }
    let step = (nanos >> (bits - STEP_BITS)) as usize & (STEPS - 1);
    (bits - BITS_MIN) as usize * STEPS + step + 1
}

/// The nanoseconds that all durations of a bucket are below; nothing for the last.
pub fn upper_bound(bucket: usize) -> Option<u64> {
    match bucket {
        0 => Some(1 << BITS_MIN),
        _ if bucket >= BUCKETS - 1 => None,
        _ => {
            let bits = BITS_MIN + ((bucket - 1) / STEPS) as u32;
            let step = ((bucket - 1) % STEPS + 1) as u64;
            Some((1 << bits) + (step << (bits - STEP_BITS)))
        }
    }
}

#[derive(Debug)]
pub struct Histogram {
    buckets: [LocalCounter; BUCKETS],
    sum_ns: LocalCounter,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: std::array::from_fn(|_| LocalCounter::default()),
            sum_ns: LocalCounter::default(),
        }
    }
}

impl Histogram {
    /// Counts `times` durations of this length; only ever called by the owner.
    #[inline]
    pub fn record(&self, nanos: u64, times: u64) {
        self.buckets[index(nanos)].add(times);
        self.sum_ns.add(nanos.saturating_mul(times));
    }
}

/// What histograms had counted at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counts {
    buckets: Vec<u64>,
    sum_ns: u64,
}

impl Counts {
    /// What these have counted so far, together.
    pub fn of<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Self {
        let (mut buckets, mut sum_ns) = (vec![0; BUCKETS], 0_u64);
        for histogram in histograms {
            for (count, cell) in buckets.iter_mut().zip(&histogram.buckets) {
                *count += cell.get();
            }
            sum_ns = sum_ns.wrapping_add(histogram.sum_ns.get());
        }
        Self { buckets, sum_ns }
    }

    /// What was counted after an `earlier` reading of the same histograms.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let pairs = self.buckets.iter().zip(&earlier.buckets);
        Self {
            buckets: pairs.map(|(now, then)| now.saturating_sub(*then)).collect(),
            sum_ns: self.sum_ns.wrapping_sub(earlier.sum_ns),
        }
    }

    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    pub fn sum_ns(&self) -> u64 {
        self.sum_ns
    }

    /// How many in each bucket; the last one's bound is missing.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let counts = self.buckets.iter().enumerate();
        counts.map(|(bucket, &count)| (upper_bound(bucket), count))
    }

    /// The buckets that are not empty, each with its upper bound. Durations beyond the last bound get twice that.
    pub fn filled(&self) -> Vec<(u64, u64)> {
        let filled = self.buckets().filter(|(_, count)| *count > 0);
        Vec::from_iter(filled.map(|(upper, count)| (upper.unwrap_or(2 << BITS_MAX), count)))
    }

    /// The sum and the buckets in seconds, with no more buckets than a scraper should keep. The last
    /// bound is infinite.
    pub fn exported(&self) -> (f64, Vec<(f64, u64)>) {
        let (mut merged, mut below) = (Vec::new(), 0);
        for (bucket, (bound, count)) in self.buckets().enumerate() {
            below += count;
            let ends_a_group = bucket.is_multiple_of(STEPS / EXPORTED_STEPS);
            if bound.is_none_or(|ns| ends_a_group && ns >= EXPORTED_NS_MIN) {
                let bound = bound.map_or(f64::INFINITY, |ns| ns as f64 / 1e9);
                merged.push((bound, std::mem::take(&mut below)));
            }
        }
        (self.sum_ns as f64 / 1e9, merged)
    }

    /// The quantile `share`, from 0 to 1, within the width of a bucket; 0 if nothing was recorded.
    pub fn quantile_ns(&self, share: f64) -> u64 {
        let rank = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return middle(bucket);
            }
        }
        0
    }

    /// As exact as the buckets are.
    pub fn variance_ns2(&self) -> f64 {
        let count = self.count() as f64;
        if count == 0.0 {
            return 0.0;
        }
        let mean = self.sum_ns as f64 / count;
        let squares = self.buckets.iter().enumerate().map(|(bucket, &times)| {
            let distance = middle(bucket) as f64 - mean;
            distance * distance * times as f64
        });
        squares.sum::<f64>() / count
    }
}

/// The duration that a bucket stands for.
fn middle(bucket: usize) -> u64 {
    let below = match bucket {
        0 => 0,
        _ => upper_bound(bucket - 1).unwrap_or_default(),
    };
    upper_bound(bucket).map_or(below, |above| (below + above) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_falls_into_the_bucket_whose_bounds_enclose_it() {
        let mut nanos = 1_u64;
        while nanos < 1 << 40 {
            for at in [nanos - 1, nanos, nanos + nanos / 3] {
                let bucket = index(at);
                assert!(upper_bound(bucket).is_none_or(|above| at < above), "{at}");
                if bucket > 0 {
                    assert!(at >= upper_bound(bucket - 1).unwrap(), "{at}");
                }
            }
            nanos *= 2;
        }
    }

    #[test]
    fn a_quantile_is_within_an_eighth_of_what_was_recorded() {
        let histogram = Histogram::default();
        for nanos in 1..=1000_u64 {
            histogram.record(nanos * 1000, 1);
        }
        let counts = Counts::of([&histogram]);
        assert_eq!((counts.count(), counts.sum_ns()), (1000, 500_500_000));
        for share in [0.01, 0.5, 0.9, 0.99, 1.0] {
            let exact = share * 1_000_000.0;
            let found = counts.quantile_ns(share) as f64;
            assert!((found / exact - 1.0).abs() < 0.125, "{share}: {found}");
        }
        let variance = counts.variance_ns2().sqrt();
        assert!((variance / 288_675.0 - 1.0).abs() < 0.05, "{variance}");
    }

    #[test]
    fn exported_buckets_lose_nothing() {
        let histogram = Histogram::default();
        for nanos in [1, 127, 128, 200, 4095, 4096, 1 << 33, 1 << 34, u64::MAX] {
            histogram.record(nanos, 2);
        }
        let counts = Counts::of([&histogram]);
        let (_, merged) = counts.exported();
        assert_eq!(merged[..3], [(1.024e-6, 8), (1.536e-6, 0), (2.048e-6, 0)]);
        assert!(merged.is_sorted());
        let mut cumulative = 0;
        for (bound, count) in merged {
            cumulative += count;
            let seconds = |ns: Option<u64>| ns.map_or(f64::INFINITY, |ns| ns as f64 / 1e9);
            let inside = counts
                .buckets()
                .filter(|(upper, _)| seconds(*upper) <= bound);
            assert_eq!(inside.map(|(_, count)| count).sum::<u64>(), cumulative);
        }
        assert_eq!(cumulative, 18);
    }
}
