//! Atomic changes of several keys. `cluster::paxos::transaction` commits them, or `cluster::batches`.

use std::fmt;
use std::sync::{Arc, LazyLock};

use super::change::{Made, Present};
use super::staged::Staging;
use super::{Action, Change, Command, Condition, Consistency};
use crate::clock::UnixMs;
use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId};
use crate::namespace::{Namespace, RECORD_NAME_BYTES};

/// A key's new state, after its position among the transaction's keys.
pub type Writes = Vec<(usize, Made<'static>)>;

/// Computes the new state of several keys. Runs on the core of its record, possibly more than once;
/// the last result counts.
pub trait Transact: fmt::Debug + Send + Sync {
    /// Visits its keys so far, in stored form, with whether it needs their values.
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool));

    /// `items` are in the order of the keys. `None` if it has found further keys, and has to run again.
    fn decide(&self, items: &[Option<Present<'_>>], now: UnixMs) -> Option<Writes>;

    /// Whether it may write the key at this position. Plain reads of any other key do not wait for it.
    fn may_write(&self, _position: usize) -> bool {
        true
    }

    /// The size of the requests that it runs, with their values.
    fn request_bytes(&self) -> usize {
        0
    }

    /// Whether it writes no key, whatever it finds.
    fn only_reads(&self) -> bool {
        false
    }

    /// Whether it only stores, whatever it finds, and shows nothing of that.
    fn is_blind(&self) -> bool {
        false
    }

    /// Whether it writes the same to all its keys, whatever it finds, and shows at most which of them exist.
    fn is_batch(&self) -> bool {
        self.is_blind()
    }

    /// Whether it is [put off](super::Outcome::PutOff) while a key has an open [waypoint](super::waypoints).
    /// A batch is not, because only its reply depends on what it has read.
    fn heeds_waypoints(&self) -> bool {
        false
    }

    /// Whether it ends as [`Met`](super::Outcome::Met) instead of waiting for its record, because another's commit would most
    /// likely void it.
    fn gives_up_turn(&self) -> bool {
        false
    }

    /// Whether its last run has ended because of one key, whatever the others hold.
    fn is_void(&self) -> bool {
        false
    }

    /// Gives up without a change, if it is not worth a run at the owners of a large value. Returns whether it has.
    fn decline_delegation(&self) -> bool {
        false
    }

    /// Whether it is a [move](super::moves) by reference. That needs only stubs, and has its record to itself.
    fn refers(&self) -> bool {
        false
    }

    /// Set if it belongs to a larger transaction.
    fn staging(&self) -> Option<Staging<'_>> {
        None
    }

    /// A hash of what it runs, without the arguments. `None` if that is meant to write.
    fn program(&self) -> Option<u64> {
        None
    }

    /// How many of its runs have found further keys.
    fn guesses(&self) -> usize {
        0
    }

    /// See [`Inputs::parts`](super::change::Inputs::parts). It may also meet the patches and
    /// stubs of the transactions that share its write.
    fn works_on_parts(&self) -> bool {
        false
    }

    /// See [`Decide::delegate`](super::change::Decide::delegate). The owner's copy has the same keys.
    fn delegate(&self, _request: &mut Vec<u8>) -> bool {
        false
    }

    /// See [`Decide::report`](super::change::Decide::report). It includes further keys.
    fn report(&self, _report: &mut Vec<u8>) {}

    /// See [`Decide::adopt`](super::change::Decide::adopt).
    fn adopt(&self, _report: &[u8]) -> bool {
        false
    }

    /// See [`Decide::was_slow`](super::change::Decide::was_slow).
    fn was_slow(&self) -> bool {
        false
    }
}

/// The command that runs a transaction through the record of a partition. If that is occupied, its outcome is
/// [`Unmet`](super::Outcome::Unmet). A [`Route`](super::route::Route) chooses the records.
pub fn command(partition: PartitionId, transaction: Arc<dyn Transact>) -> Command<'static> {
    let action = Action::Change(Condition::Any, Change::Transaction(transaction));
    Command::new(record_key(partition), action, Consistency::Linearizable)
}

/// The same for a transaction that [only reads](Transact::only_reads), if reads at ONE are good enough. Any record will do.
pub fn read_at_one(partition: PartitionId, transaction: Arc<dyn Transact>) -> Command<'static> {
    debug_assert!(transaction.only_reads());
    Command {
        consistency: Consistency::One,
        ..command(partition, transaction)
    }
}

/// The same for a transaction that [is a batch](Transact::is_batch). It needs no record if all owners take it at once. If they
/// do not, it has done nothing, and its outcome is [`Met`](super::Outcome::Met) or [`Unmet`](super::Outcome::Unmet).
pub fn batch(partition: PartitionId, transaction: Arc<dyn Transact>) -> Command<'static> {
    debug_assert!(transaction.is_batch());
    Command {
        consistency: Consistency::All,
        ..command(partition, transaction)
    }
}

/// The key of a partition's commit record: the first of a sequence of names that falls into it.
pub fn record_key(partition: PartitionId) -> &'static [u8] {
    static KEYS: LazyLock<Vec<Box<[u8]>>> = LazyLock::new(|| {
        let (mut keys, mut missing) = (vec![Box::default(); PARTITION_COUNT], PARTITION_COUNT);
        let mut key = Namespace::RECORDS
            .stored(&[0; RECORD_NAME_BYTES])
            .into_owned();
        let name = key.len() - RECORD_NAME_BYTES;
        for number in 0_u32.. {
            key[name..].copy_from_slice(&number.to_be_bytes());
            let place: &mut Box<[u8]> = &mut keys[KeyHash::of(&key).partition().index()];
            if place.is_empty() {
                (*place, missing) = (key[..].into(), missing - 1);
            }
            if missing == 0 {
                break;
            }
        }
        keys
    });
    &KEYS[partition.index()]
}
