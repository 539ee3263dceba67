//! Keeps a pipeline's order across keys: writes start at once, and replies wait.
//!
//! A write that overtakes requests of its connection carries a [`Waypoint`], which is *passed* once those have ended. Whoever
//! sees the write meanwhile has [met](Met) it, and its reply waits. `cluster::env::waypoints` takes them from node to node.
//!
//! **Nothing that a waypoint covers may wait for a waypoint**, or two connections could wait for each other. So a command ends
//! at once, and only its reply waits. A transaction cannot take back what it has read. It is put off instead, and the later
//! writes of its connection [wait for it](super::schedule::Order::Exclusive).

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use crate::clock::Version;
use crate::hash::{KeyHash, PartitionId};

/// A number that one core raises, and for which any core can wait.
#[derive(Debug, Default)]
pub struct Progress {
    reached: AtomicU64,
    /// Nobody waits any longer for the waypoints up to this number.
    given_up: AtomicU64,
    is_awaited: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

impl Progress {
    #[inline]
    pub fn reached(&self) -> u64 {
        self.reached.load(SeqCst)
    }

    #[inline]
    pub fn advance(&self, to: u64) {
        self.reached.store(to, SeqCst);
        if self.is_awaited.load(SeqCst) {
            self.wake();
        }
    }

    #[cold]
    fn wake(&self) {
        self.is_awaited.store(false, SeqCst);
        let wakers = std::mem::take(&mut *self.wakers());
        wakers.into_iter().for_each(Waker::wake);
    }

    fn wakers(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells its owner from all others that have a waypoint. It is never 0.
    #[inline]
    pub fn id(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }

    #[inline]
    pub fn waypoint_at(self: &Arc<Self>, end: u64) -> Waypoint {
        let progress = Arc::clone(self);
        Waypoint { progress, end }
    }
}

/// A point that a connection has yet to reach.
#[derive(Clone, Debug)]
pub struct Waypoint {
    progress: Arc<Progress>,
    end: u64,
}

impl Waypoint {
    #[inline]
    pub fn is_passed(&self) -> bool {
        self.progress.reached() >= self.end
    }

    /// Ends the waits of all cores that have met it, by their next look.
    pub fn give_up(&self) {
        self.progress.given_up.fetch_max(self.end, SeqCst);
    }

    /// Whether it is neither passed nor given up.
    pub fn is_awaited(&self) -> bool {
        !self.is_passed() && self.progress.given_up.load(SeqCst) < self.end
    }

    /// See [`Progress::id`].
    #[inline]
    pub fn connection(&self) -> usize {
        self.progress.id()
    }

    pub async fn passed(&self) {
        poll_fn(|context| {
            if !self.is_passed() {
                self.progress.wakers().push(context.waker().clone());
                // Either the other core sees this, or the second look sees its number.
                self.progress.is_awaited.store(true, SeqCst);
            }
            match self.is_passed() {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }
}

/// The core that has coordinated a write, and has numbered its waypoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub process: u64,
    /// One of its partitions.
    pub home: PartitionId,
}

/// The waypoints of one source on one key, as any core can name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyWaypoint {
    pub hash: KeyHash,
    pub source: Source,
    /// The highest of their numbers.
    pub number: u64,
    /// An older item shows none of their writes.
    pub version: Version,
}

/// An open waypoint that a command has met.
#[derive(Clone, Debug)]
pub struct Met {
    pub on_key: KeyWaypoint,
    /// Set if the command has run on its source, so that nobody has to be asked.
    pub waypoint: Option<Waypoint>,
}

/// A set of keys, which errs towards more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoughKeys(u64);

impl RoughKeys {
    pub const NONE: Self = Self(0);

    #[inline]
    pub fn of(hash: KeyHash) -> Self {
        Self(1 << (hash.for_table() % 64))
    }

    #[inline]
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[inline]
    pub fn may_have(self, hash: KeyHash) -> bool {
        self.0 & Self::of(hash).0 != 0
    }
}
