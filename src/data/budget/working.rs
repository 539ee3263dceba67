//! The *working memory* of large commands: copies of their arguments and sources, tables of names, and the
//! frames of their writes.
//!
//! Commands share a fixed amount. One that finds no room there runs in the node's one *turn*, whatever it
//! needs. While another has the turn, it borrows from the buffers, as long as that leaves them uncrowded. So beside
//! its buffers a node holds at most that amount and one command, and refuses none.
//!
//! A transaction may have to write replies in its turn. If its client does not read them, others pass it.
//!
//! No command depends on the buffers, which the requests that wait for working memory may have filled.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Budget;

/// Commands share as much as 1/N of the buffer limit.
const SHARE: usize = 4;

/// A command on fewer bytes is not counted.
pub const COUNTED_BYTES_MIN: usize = 64 << 10;

/// About the most that a command takes to work on so many bytes, which are so many arguments or elements.
pub fn estimate(bytes: usize, parts: usize) -> usize {
    4 * bytes + 32 * parts
}

#[derive(Debug, Default)]
pub(super) struct WorkingMemory {
    shared: AtomicUsize,
    /// 0 while the turn is free.
    pub(super) in_turn: AtomicUsize,
    /// The part of that whose connections are [writing](Writing).
    writing: AtomicUsize,
}

impl WorkingMemory {
    pub(super) fn taken(&self) -> usize {
        self.shared.load(Relaxed) + self.in_turn.load(Relaxed)
    }
}

/// One command's working memory, until it is dropped on any core.
#[derive(Debug)]
pub struct WorkingGrant {
    budget: Arc<Budget>,
    bytes: usize,
    pool: Pool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    Shared,
    Turn,
    Buffers,
}

impl WorkingGrant {
    /// A command `may_take_turn` only if it waits for no other request, which might need the turn too.
    pub fn try_take(budget: &Arc<Budget>, bytes: usize, may_take_turn: bool) -> Option<Self> {
        let WorkingMemory {
            shared, in_turn, ..
        } = &budget.working;
        let take = |taken: &AtomicUsize, bytes_max| {
            let add = |taken| Some(taken + bytes).filter(|&sum| sum <= bytes_max);
            taken.try_update(Relaxed, Relaxed, add).is_ok()
        };
        let pool = if take(shared, budget.base / SHARE) {
            Pool::Shared
        } else if may_take_turn && in_turn.compare_exchange(0, bytes, Relaxed, Relaxed).is_ok() {
            Pool::Turn
        } else if budget.is_working() && take(&budget.taken, budget.limit() / 2) {
            Pool::Buffers
        } else {
            return None;
        };
        Some(Self {
            budget: Arc::clone(budget),
            bytes,
            pool,
        })
    }

    /// Takes the turn beside those that have it, if they are all writing.
    pub fn try_pass(budget: &Arc<Budget>, bytes: usize) -> Option<Self> {
        let writing = budget.working.writing.load(Relaxed);
        let taken =
            budget
                .working
                .in_turn
                .compare_exchange(writing, writing + bytes, Relaxed, Relaxed);
        taken.is_ok().then(|| Self {
            budget: Arc::clone(budget),
            bytes,
            pool: Pool::Turn,
        })
    }

    pub fn has_turn(&self) -> bool {
        self.pool == Pool::Turn
    }

    /// Whether its command may take so much.
    pub fn covers(&self, bytes: usize) -> bool {
        self.has_turn() || bytes <= self.bytes
    }
}

/// Says that a connection with the turn is writing to its client.
pub struct Writing(Arc<WorkingGrant>);

impl Writing {
    pub fn begin(turn: Arc<WorkingGrant>) -> Self {
        turn.budget.working.writing.fetch_add(turn.bytes, Relaxed);
        Self(turn)
    }

    pub fn is_any(budget: &Budget) -> bool {
        budget.working.writing.load(Relaxed) > 0
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.0
            .budget
            .working
            .writing
            .fetch_sub(self.0.bytes, Relaxed);
    }
}

impl Drop for WorkingGrant {
    fn drop(&mut self) {
        let taken = match self.pool {
            Pool::Shared => &self.budget.working.shared,
            Pool::Turn => &self.budget.working.in_turn,
            Pool::Buffers => &self.budget.taken,
        };
        taken.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_command_at_a_time_exceeds_what_all_share() {
        let budget = Budget::new(400);
        let take = |bytes, may_take_turn| WorkingGrant::try_take(&budget, bytes, may_take_turn);
        assert!(take(1_000, false).is_none());
        let large = take(1_000, true).unwrap();
        let modest = take(100, false).unwrap();
        assert!(take(201, true).is_none());
        assert_eq!(budget.in_flight(), 1_100);
        drop(large);
        assert!(take(1_000, true).is_some());
        drop(modest);
        assert_eq!(budget.in_flight(), 0);
    }

    #[test]
    fn commands_beside_the_turn_borrow_uncrowded_buffers() {
        let budget = Budget::new(400);
        assert!(WorkingGrant::try_take(&budget, 101, false).is_none());
        let take = |bytes| WorkingGrant::try_take(&budget, bytes, true);
        budget.take(50);
        let grants = [100, 1_000, 100, 50].map(|bytes| take(bytes).unwrap());
        assert!(take(1).is_none() && !budget.is_crowded());
        assert_eq!((budget.taken(), budget.in_flight()), (200, 1_300));
        drop(grants);
        assert_eq!(budget.in_flight(), 50);
    }
}
