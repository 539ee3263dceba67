//! Client request latency, by operation and by path: local, another core or other nodes.
//!
//! Pipelined requests share one duration, so a [`Tally`] counts them by kind and records each kind
//! in one update.

use super::histogram::Histogram;
pub use crate::commands::Via;

named_enum! {
    /// What a client asks for.
    pub enum Operation {
        /// The value or the metadata of a key.
        Get = "get",
        Put = "put",
        Delete = "delete",
        BatchGet = "batch_get",
        BatchPut = "batch_put",
        BatchDelete = "batch_delete",
        List = "list",
    }
}

const OPERATIONS: usize = Operation::ALL.len();

#[derive(Debug, Default)]
pub struct Latencies([[Histogram; OPERATIONS]; Via::ALL.len()]);

impl Latencies {
    /// Counts `times` requests that took this long; only ever called by the owner.
    #[inline]
    pub fn record(&self, operation: Operation, via: Via, nanos: u64, times: u64) {
        self.of(operation, via).record(nanos, times);
    }

    #[inline]
    pub fn of(&self, operation: Operation, via: Via) -> &Histogram {
        &self.0[via as usize][operation as usize]
    }
}

/// The requests of one turn of a connection, until it is known how long they took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally([OfVia; Via::ALL.len()]);

#[derive(Clone, Copy, Debug, Default)]
struct OfVia {
    times: [u16; OPERATIONS],
    /// The operations of which there are any, as bits.
    any: u8,
}

impl Tally {
    #[inline]
    pub fn count(&mut self, operation: Operation, via: Via) {
        let of_via = &mut self.0[via as usize];
        of_via.times[operation as usize] += 1;
        of_via.any |= 1 << operation as u8;
    }

    /// Whether any went this way.
    #[inline]
    pub fn has(&self, via: Via) -> bool {
        self.0[via as usize].any != 0
    }

    /// Records all that went this way as having taken this long, and forgets them.
    #[inline(always)]
    pub fn record(&mut self, latencies: &Latencies, via: Via, nanos: u64) {
        let of_via = &mut self.0[via as usize];
        while of_via.any != 0 {
            let index = of_via.any.trailing_zeros() as usize;
            of_via.any &= of_via.any - 1;
            let times = std::mem::take(&mut of_via.times[index]);
            latencies.record(Operation::ALL[index], via, nanos, times.into());
        }
    }

    /// The first kind of operation that went this way, and how many of all kinds did.
    pub fn summary(&self, via: Via) -> Option<(Operation, u64)> {
        let of_via = &self.0[via as usize];
        let first = of_via.any.trailing_zeros() as usize;
        let all = of_via.times.iter().map(|&times| u64::from(times)).sum();
        Some((*Operation::ALL.get(first)?, all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::histogram::Counts;

    #[test]
    fn what_is_tallied_is_recorded_once() {
        let latencies = Latencies::default();
        let mut tally = Tally::default();
        for _ in 0..3 {
            tally.count(Operation::Get, Via::Local);
        }
        tally.count(Operation::List, Via::Local);
        tally.count(Operation::Put, Via::Forwarded);
        assert_eq!(tally.summary(Via::Local), Some((Operation::Get, 4)));
        assert_eq!(tally.summary(Via::Remote), None);
        tally.record(&latencies, Via::Local, 1000);
        tally.record(&latencies, Via::Local, 5000);
        assert!(!tally.has(Via::Local) && tally.has(Via::Forwarded));
        let counts = |operation, via| {
            let counts = Counts::of([latencies.of(operation, via)]);
            (counts.count(), counts.sum_ns())
        };
        assert_eq!(counts(Operation::Get, Via::Local), (3, 3000));
        assert_eq!(counts(Operation::List, Via::Local), (1, 1000));
        assert_eq!(counts(Operation::Put, Via::Forwarded), (0, 0));
    }
}
