//! Predicts which transactions will only read, so that those which write pay nothing for the attempt to do without
//! promises (`paxos::transaction::reads`). A wrong prediction only costs time.

use std::collections::HashMap;

use super::Stamp;
use crate::commands::Transact;
use crate::hash::KeyHash;

/// So many runs in a row must have written nothing.
const STREAK_MIN: u8 = 3;
/// At this size, a core forgets all streaks.
const STREAKS_MAX: usize = 3_072;

/// One core's history. The hash of a commit record's key stands for its partition.
#[derive(Debug, Default)]
pub struct ReadHistory {
    /// How often each [program](Transact::program) has only read since it last wrote.
    streaks: HashMap<(KeyHash, u64), u8>,
    /// The partitions in which writers leave readers no time, each with the record that was last seen.
    outrun: HashMap<KeyHash, Option<Stamp>>,
}

impl ReadHistory {
    pub fn expects_read(&self, record: KeyHash, transaction: &dyn Transact) -> bool {
        let streak = transaction
            .program()
            .and_then(|it| self.streaks.get(&(record, it)));
        streak == Some(&STREAK_MIN) && !self.outrun.contains_key(&record)
    }

    pub fn note_run(&mut self, record: KeyHash, transaction: &dyn Transact, has_written: bool) {
        let Some(program) = transaction.program() else {
            return;
        };
        if has_written {
            self.streaks.remove(&(record, program));
            return;
        }
        if self.streaks.len() == STREAKS_MAX {
            self.streaks.clear();
        }
        let streak = self.streaks.entry((record, program)).or_default();
        *streak = STREAK_MIN.min(*streak + 1);
    }

    /// Has a partition's readers take turns, until nobody commits between two of those.
    pub fn note_outrun(&mut self, record: KeyHash, newest: Option<Stamp>) {
        self.outrun.insert(record, newest);
    }

    pub fn forget_outrun(&mut self, record: KeyHash) {
        self.outrun.remove(&record);
    }

    /// Records the record that a turn has found.
    pub fn note_turn(&mut self, record: KeyHash, newest: Option<Stamp>) {
        if let Some(seen) = self.outrun.get_mut(&record)
            && std::mem::replace(seen, newest) == newest
        {
            self.outrun.remove(&record);
        }
    }
}
