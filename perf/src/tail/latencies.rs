//! The latencies of requests, with those that failed.

use std::time::Duration;

/// A request that takes longer has failed.
pub const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Latencies {
    succeeded: Vec<Duration>,
    /// Requests that got an error or a wrong reply.
    pub errors: usize,
    pub timeouts: usize,
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        match latency <= TIMEOUT {
            true => self.succeeded.push(latency),
            false => self.timeouts += 1,
        }
    }

    pub fn count(&self) -> usize {
        self.succeeded.len() + self.failed()
    }

    pub fn failed(&self) -> usize {
        self.errors + self.timeouts
    }

    /// The latency at a percentile of all requests, or `None` if that request failed. Failures rank
    /// as slowest: otherwise a server would gain by refusing quickly.
    pub fn percentile(&self, percent: f64) -> Option<Duration> {
        let mut sorted = self.succeeded.clone();
        sorted.sort_unstable();
        let rank = (self.count() as f64 * percent / 100.0).ceil() as usize;
        sorted.get(rank.saturating_sub(1)).copied()
    }

    /// The same in milliseconds, with infinity for a failure.
    pub fn ms(&self, percent: f64) -> f64 {
        let latency = self.percentile(percent);
        latency.map_or(f64::INFINITY, |latency| latency.as_secs_f64() * 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_rank_as_the_slowest_requests() {
        let mut latencies = Latencies::default();
        (1..=98).for_each(|ms| latencies.record(Duration::from_millis(ms)));
        latencies.record(TIMEOUT * 2);
        latencies.errors += 1;
        assert_eq!((latencies.count(), latencies.timeouts), (100, 1));
        assert_eq!(latencies.percentile(50.0), Some(Duration::from_millis(50)));
        assert_eq!(latencies.percentile(98.0), Some(Duration::from_millis(98)));
        assert_eq!(latencies.percentile(99.0), None);
    }
}
