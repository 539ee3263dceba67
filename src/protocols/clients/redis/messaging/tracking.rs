//! Client tracking for one connection: which of its reads are tracked, and what its own writes do.

use std::rc::Rc;

use super::Invalidator;
use super::invalidator::push_invalidation;
use crate::clients::keyspace::keys;
use crate::cluster::tracking::ClientId;
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::pushes::Pushes;

/// Which reads are tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    All,
    /// Those after CLIENT CACHING YES.
    OptIn,
    /// All but those after CLIENT CACHING NO.
    OptOut,
}

/// The state of a connection while tracking is on.
#[derive(Debug)]
pub struct Tracking {
    pub mode: Mode,
    /// NOLOOP: the client drops its copy of a key that it writes, and needs no invalidation.
    pub skips_own_writes: bool,
    /// Whether CLIENT CACHING has made an exception for the next command or transaction.
    pub has_exception: bool,
    /// Whether the reads of the running command or transaction are tracked.
    pub is_tracked: bool,
    id: ClientId,
    invalidator: Rc<Invalidator>,
}

impl Tracking {
    pub(super) fn new(invalidator: &Rc<Invalidator>, pushes: &Rc<Pushes>) -> Self {
        Self {
            mode: Mode::All,
            skips_own_writes: false,
            has_exception: false,
            is_tracked: false,
            id: invalidator.add(pushes),
            invalidator: Rc::clone(invalidator),
        }
    }

    /// Begins a command or a transaction, which uses up the exception.
    pub fn begin(&mut self) {
        let has_exception = std::mem::take(&mut self.has_exception);
        self.is_tracked = match self.mode {
            Mode::All => true,
            Mode::OptIn => has_exception,
            Mode::OptOut => !has_exception,
        };
    }

    /// Must come before the read, and no push may be taken until its reply has its place.
    pub fn will_read(&self, database: &Namespace, key: &[u8]) {
        if self.is_tracked
            && let Ok(stored) = keys::stored(database, key)
        {
            self.invalidator.track(KeyHash::of(&stored), key, self.id);
        }
    }

    /// Invalidates a key ahead of the reply to the client's own write, so that it reads what it has
    /// written. `is_certain` if the write changes the key unless it fails.
    pub fn will_write(
        &self,
        database: &Namespace,
        key: &[u8],
        is_certain: bool,
        out: &mut Vec<u8>,
    ) {
        // A client whose write changes nothing may keep its copy, and must hear of other writes.
        if (is_certain || !self.skips_own_writes)
            && let Ok(stored) = keys::stored(database, key)
            && self.invalidator.untrack(KeyHash::of(&stored), key, self.id)
            && !self.skips_own_writes
        {
            push_invalidation(out, key);
        }
    }

    /// See [`Invalidator::catch_up`].
    pub fn catch_up(&self) {
        self.invalidator.catch_up();
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        self.invalidator.remove(self.id);
    }
}
