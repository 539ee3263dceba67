//! Which record a [transaction](super::transaction) takes.
//!
//! At first that is the record of its first key. Two transactions that meet on a key go on in the lower of their two records,
//! and so share their commits. Transactions that never meet keep apart.
//!
//! A [batch](transaction::batch) first tries to do without a record, unless one of its keys is contended.

use std::collections::HashMap;
use std::sync::Arc;

use super::transaction::{self, Transact};
use super::{Command, Consistency, Outcome};
use crate::clock::UnixMs;
use crate::hash::{KeyHash, PartitionId};

/// No large transaction or move occupies this record, so those that have found theirs occupied take it.
pub const SPARE_RECORD: PartitionId = PartitionId::FIRST;
/// For so long after a transaction has moved for a key, those on that key go there at once.
const CONTENDED_MS: u64 = 1_000;
/// How often a batch that meets other requests tries to do without a record.
const BATCH_TRIES: u8 = 2;
/// A core remembers at most so many of those keys.
const CONTENDED_MAX: usize = 1_024;

/// The keys on which one core's transactions have lately met others, each with their record.
#[derive(Debug, Default)]
pub struct ContendedKeys(HashMap<KeyHash, (PartitionId, UnixMs)>);

impl ContendedKeys {
    fn add(&mut self, key: KeyHash, record: PartitionId, now: UnixMs) {
        if self.0.len() >= CONTENDED_MAX {
            self.0.clear();
        }
        self.0.insert(key, (record, UnixMs(now.0 + CONTENDED_MS)));
    }

    /// After its time, a key has its own record for as long again. If its transactions each tried theirs, ever lower ones
    /// would win, until all contended keys had the lowest.
    fn record(&mut self, key: KeyHash, now: UnixMs) -> Option<PartitionId> {
        let &(record, until) = self.0.get(&key)?;
        if now.0 >= until.0 + CONTENDED_MS {
            self.0.remove(&key);
            return None;
        }
        Some(if now < until { record } else { key.partition() })
    }
}

/// The tries of one transaction.
#[derive(Debug)]
pub struct Route {
    transaction: Arc<dyn Transact>,
    record: PartitionId,
    /// Its own record, until it has returned there.
    own: Option<PartitionId>,
    level: Consistency,
    is_contended: bool,
    /// How many of its next tries are as a batch.
    batch_tries: u8,
}

impl Route {
    /// `own` is the partition of its first key. Only one that writes nothing may ask for a `level` below linearizable.
    pub fn new(
        transaction: Arc<dyn Transact>,
        own: PartitionId,
        level: Consistency,
        contended: &mut ContendedKeys,
        now: UnixMs,
    ) -> Self {
        let (mut lowest, mut is_spread) = (None, false);
        if !contended.0.is_empty() && level != Consistency::One {
            transaction.keys(&mut |key, _| {
                let hash = KeyHash::of(key);
                is_spread |= hash.partition() != own;
                lowest = lowest.into_iter().chain(contended.record(hash, now)).min();
            });
        }
        Self {
            batch_tries: BATCH_TRIES * u8::from(lowest.is_none() && transaction.is_batch()),
            is_contended: lowest.is_some(),
            transaction,
            // Those of one slot meet on their own record, so they return to it.
            record: lowest.filter(|_| is_spread).unwrap_or(own),
            own: Some(own),
            level,
        }
    }

    /// Whether another transaction has lately met one of its keys.
    pub fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// The command for its next try.
    pub fn command(&self) -> Command<'static> {
        let transaction = Arc::clone(&self.transaction);
        match self.level {
            _ if self.batch_tries > 0 => transaction::batch(self.record, transaction),
            Consistency::One => transaction::read_at_one(self.record, transaction),
            _ => transaction::command(self.record, transaction),
        }
    }

    /// Takes the outcome of a try. Returns whether that has done nothing, and another record is worth a try.
    pub fn moves_on<V>(
        &mut self,
        outcome: &Outcome<V>,
        contended: &mut ContendedKeys,
        now: UnixMs,
    ) -> bool {
        let batch_tries = std::mem::take(&mut self.batch_tries);
        self.record = match *outcome {
            Outcome::Met { .. } if batch_tries > 1 => {
                self.batch_tries = batch_tries - 1;
                self.record
            }
            Outcome::Unmet { .. } if batch_tries > 0 => self.record,
            Outcome::Met { key, record } => {
                contended.add(key, record, now);
                record
            }
            Outcome::Unmet { .. } => SPARE_RECORD,
            // The owners of its keys may all run.
            Outcome::TooFewOwners { .. }
                if let Some(own) = self.own.take_if(|it| *it != self.record) =>
            {
                contended.0.retain(|_, it| it.0 != self.record);
                own
            }
            _ => return false,
        };
        self.level = Consistency::Linearizable;
        true
    }
}
