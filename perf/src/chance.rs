//! Numbers by chance, the same for the same seed, and keys by Zipf's law.

use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Debug)]
pub struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    /// A number below `bound`; 0 when there is none.
    pub fn below(&mut self, bound: usize) -> usize {
        self.drawn += 1;
        let bits = xxh3_64_with_seed(&self.drawn.to_le_bytes(), self.seed);
        ((u128::from(bits) * bound as u128) >> 64) as usize
    }
}

/// Chooses keys, numbered from 0 with the most popular first: that of rank r in proportion to 1 / r
/// to the power of an exponent. With 0 all are used alike.
///
/// It looks for a number by chance among the cumulated shares of all keys: exact but for the
/// rounding of the shares, for 8 bytes a key.
#[derive(Debug)]
pub struct Zipf(Vec<f64>);

impl Zipf {
    pub fn new(exponent: f64, keys: usize) -> Self {
        Self::among(exponent, 0..keys)
    }

    /// Chooses among some of the keys, each with the weight that it has among all. A draw is a
    /// position in `keys`.
    pub fn among(exponent: f64, keys: impl Iterator<Item = usize>) -> Self {
        let weights = keys.map(|key| ((key + 1) as f64).powf(-exponent));
        let cumulated = weights.scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        Self(cumulated.collect())
    }

    pub fn draw(&self, random: &mut Random) -> usize {
        const STEPS: usize = 1 << 53;
        let total = self.0.last().copied().unwrap_or_default();
        let point = random.below(STEPS) as f64 / STEPS as f64 * total;
        let key = self.0.partition_point(|&sum| sum <= point);
        // The product may be rounded up to the total itself.
        key.min(self.0.len().saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pearson's statistic of draws against the exact shares, with ranks joined until each
    /// class expects at least 100 draws; and the classes less one.
    fn chi_squared(exponent: f64, seed: u64) -> (f64, f64) {
        const KEYS: usize = 10_000;
        const DRAWS: usize = 1_000_000;
        let weights = (1..=KEYS).map(|rank| (rank as f64).powf(-exponent));
        let weights: Vec<f64> = weights.collect();
        let total: f64 = weights.iter().sum();
        let (zipf, mut random) = (Zipf::new(exponent, KEYS), Random::new(seed));
        let mut drawn = vec![0_u32; KEYS];
        (0..DRAWS).for_each(|_| drawn[zipf.draw(&mut random)] += 1);
        let (mut statistic, mut classes) = (0.0, 0);
        let (mut expected, mut observed) = (0.0, 0.0);
        for (weight, drawn) in weights.iter().zip(drawn) {
            expected += weight / total * DRAWS as f64;
            observed += f64::from(drawn);
            if expected >= 100.0 {
                statistic += (observed - expected) * (observed - expected) / expected;
                classes += 1;
                (expected, observed) = (0.0, 0.0);
            }
        }
        (statistic, f64::from(classes - 1))
    }

    #[test]
    fn draws_have_the_exact_distribution() {
        for (exponent, seed) in [(0.99, 1), (0.99, 2), (0.7, 3), (1.2, 4), (0.0, 5)] {
            let (statistic, freedom) = chi_squared(exponent, seed);
            // Five standard deviations: sqrt(2 x freedom) each.
            let most = freedom + 5.0 * (2.0 * freedom).sqrt();
            assert!(
                freedom > 100.0 && statistic < most,
                "{exponent}: {statistic} of {freedom}"
            );
        }
    }
}
