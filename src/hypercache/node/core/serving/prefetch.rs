//! For speed only: loads the items of requests that became ready together into the processor's caches
//! at once.
//!
//! A look-up is a chain of loads that miss the processor's caches
//! ([`Contents::prefetch`](crate::store::Contents::prefetch)): a tenth of what a small request costs.
//! Pipelined requests are prefetched together as they are parsed. But most clients send one request at
//! a time, and then a turn of the core's loop finds many connections with one request each. So a
//! connection that has received a request does not look its key up at once. It joins, and first lets
//! the others join that became ready in the same turn:
//!
//! ```text
//!   run queue:  A B C                A reads, joins; the prefetcher is woken
//!               B C prefetcher       B and C read and join
//!               prefetcher           looks ahead for A, B and C at once, wakes them
//!               A B C                answer, from the near caches
//! ```
//!
//! This needs tasks to run in the order in which they were woken; otherwise only speed would suffer.
//! A request waits for the rest of the turn at most: the prefetcher is queued as long as one waits.
//!
//! A request that was alone in its turn has waited in vain: then the next [`ALONE`] do not join, nor
//! are their keys hashed.
//!
//! A small shard stays in the caches anyway, so its requests never join.
//!
//! Only keys of this core join. There are no more entries than connections, and at most
//! [`TOGETHER_MAX`] keys are prefetched, which takes some ten microseconds. The latency that is
//! measured of a request does not include this wait.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::mem;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::Serving;
use crate::commands::Schedule;
use crate::hash::KeyHash;
use crate::server::pipeline::Format;
use crate::store::PREFETCHED_MAX;

/// After a request that was alone, so many do not join.
const ALONE: u32 = 15;

/// Joining takes about 900 instructions. That saved 4 % of the CPU time with two million items, and nothing with
/// 5,000. About so many outgrow the cache of a core.
const ITEMS_MIN: usize = 32 << 10;

/// More keys would push each other out of the caches again.
const TOGETHER_MAX: usize = 512;

/// The requests of a core that are prefetched together.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    hashes: RefCell<Vec<KeyHash>>,
    waiting: RefCell<Vec<Waker>>,
    prefetch_task: RefCell<Option<Waker>>,
    /// How many more requests do not join.
    alone: Cell<u32>,
}

impl Prefetcher {
    /// Whether to join. Must be asked once for each request with a key.
    #[inline]
    pub(super) fn expects_others(&self) -> bool {
        let alone = self.alone.get();
        self.alone.set(alone.saturating_sub(1));
        alone == 0
    }

    /// Waits until the other requests of this turn have joined and the prefetcher has prefetched for
    /// all. Needs [`Prefetcher::run`].
    pub(super) async fn join(&self, hash: KeyHash) {
        let mut joined = false;
        poll_fn(|context| {
            if mem::replace(&mut joined, true) {
                return Poll::Ready(());
            }
            self.hashes.borrow_mut().push(hash);
            self.waiting.borrow_mut().push(context.waker().clone());
            if let Some(prefetch_task) = self.prefetch_task.borrow_mut().take() {
                prefetch_task.wake();
            }
            Poll::Pending
        })
        .await;
    }

    /// The prefetcher: prefetches for all that have joined, and lets them go on.
    pub(super) async fn run(&self, mut prefetch: impl FnMut(&[KeyHash])) -> Infallible {
        poll_fn(|context| {
            self.prefetch_task.replace(Some(context.waker().clone()));
            let mut hashes = self.hashes.borrow_mut();
            if hashes.len() == 1 {
                self.alone.set(ALONE);
            }
            prefetch(&hashes[..hashes.len().min(TOGETHER_MAX)]);
            hashes.clear();
            for waiting in self.waiting.borrow_mut().drain(..) {
                waiting.wake();
            }
            Poll::Pending
        })
        .await
    }
}

impl Serving {
    pub async fn prefetch_for_all(self: Rc<Self>) {
        let run = self.prefetcher.run(|hashes| {
            let cluster = self.env.cluster.borrow();
            let shard = cluster.local().shard();
            hashes
                .chunks(PREFETCHED_MAX)
                .for_each(|hashes| shard.contents().prefetch(hashes));
        });
        match run.await {}
    }

    /// Has the item of the request that begins here prefetched together with those of other
    /// connections.
    #[inline]
    pub(super) async fn prefetch_with_others<F: Format>(&self, received: &[u8]) {
        if self.env.cluster.borrow().local().shard().len() < ITEMS_MIN {
            return;
        }
        let Some(key) = F::first_key(received) else {
            return;
        };
        if !self.prefetcher.expects_others() {
            return;
        }
        let hash = KeyHash::of(key);
        if hash.partition().core(self.env.cores) == self.env.id {
            self.prefetcher.join(hash).await;
        }
    }

    /// Prefetches the items of pipelined requests, and tells the fanout which cores will be asked.
    pub(super) fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        schedule: &mut Schedule,
    ) {
        crate::expect_keys(keys, &self.env.cluster.borrow(), schedule);
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::runtime::{self, DriverChoice};

    /// What the prefetcher was given while so many tasks that became ready together joined, one after
    /// the other so many times.
    fn prefetched(tasks: u64, times: u64) -> Vec<Vec<u64>> {
        let seen = runtime::run_core(None, DriverChoice::Auto, |_| async move {
            let prefetcher = Rc::new(Prefetcher::default());
            let seen = Rc::new(RefCell::new(Vec::new()));
            let prefetch_task = {
                let (prefetcher, seen) = (Rc::clone(&prefetcher), Rc::clone(&seen));
                async move {
                    let look = |hashes: &[KeyHash]| {
                        if !hashes.is_empty() {
                            let hashes = hashes.iter().map(|hash| hash.0).collect();
                            seen.borrow_mut().push(hashes);
                        }
                    };
                    prefetcher.run(look).await;
                }
            };
            runtime::spawn(prefetch_task);
            let left = Rc::new(Cell::new(tasks));
            for task in 0..tasks {
                let (prefetcher, left) = (Rc::clone(&prefetcher), Rc::clone(&left));
                runtime::spawn(async move {
                    for time in 0..times {
                        if prefetcher.expects_others() {
                            prefetcher.join(KeyHash(100 * time + task)).await;
                        }
                    }
                    left.set(left.get() - 1);
                });
            }
            // More turns than there can be, or somebody waits for ever.
            for _ in 0..100 * times {
                runtime::yield_to_io().await;
            }
            assert_eq!(left.get(), 0);
            seen.take()
        });
        seen.unwrap()
    }

    #[test]
    fn requests_that_are_ready_together_are_prefetched_together() {
        let expected: [Vec<u64>; 3] = [0, 100, 200].map(|first| (first..first + 40).collect());
        assert_eq!(prefetched(40, 3), expected);
    }

    #[test]
    fn a_request_that_was_alone_keeps_the_next_from_joining() {
        let expected: Vec<_> = (0..4)
            .map(|n| vec![100 * n * (u64::from(ALONE) + 1)])
            .collect();
        assert_eq!(prefetched(1, 4 * (u64::from(ALONE) + 1)), expected);
    }

    #[test]
    fn a_connection_that_is_gone_does_not_hold_up_others() {
        let prefetcher = Prefetcher::default();
        let mut context = std::task::Context::from_waker(Waker::noop());
        {
            let mut gone = std::pin::pin!(prefetcher.join(KeyHash(1)));
            assert!(gone.as_mut().poll(&mut context).is_pending());
        }
        let mut here = std::pin::pin!(prefetcher.join(KeyHash(2)));
        assert!(here.as_mut().poll(&mut context).is_pending());
        let mut seen = 0;
        let mut prefetch_task = std::pin::pin!(prefetcher.run(|hashes| seen += hashes.len()));
        assert!(prefetch_task.as_mut().poll(&mut context).is_pending());
        assert!(here.as_mut().poll(&mut context).is_ready());
        assert!(prefetcher.waiting.borrow().is_empty());
    }
}
