//! What a change remembers between the answers of owners.

use std::collections::{HashMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

use super::contention::{Contention, Setback};
use super::queues::Queues;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::{Best, Call, OwnerSet, Stamp, Targets, ViewNumber};
use crate::cluster::inquiry::Inquiry;
use crate::cluster::outbox::Backlog;
use crate::cluster::pubsub::Messages;
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::runs::Decision;
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::{Batch, Command, Outcome, Series, Transact};
use crate::hash::KeyHash;
use crate::store::{Tiers, ValueView};

/// A conditional write or a linearizable read. Each of its four parts is replaced whole.
#[derive(Debug, Default)]
pub(super) struct ChangeWork {
    pub(super) slot: usize,
    pub(super) hash: KeyHash,
    /// Set if the key is a commit record.
    pub(super) transaction: Option<Box<Transaction>>,
    pub(super) op: Operation,
    pub(super) ballot: Ballot,
    pub(super) survey: Survey,
    pub(super) round: Round,
}

/// What lasts as long as the operation.
#[derive(Debug, Default)]
pub(super) struct Operation {
    pub(super) patience: SteadyMs,
    /// Whether the operation is in its key's queue.
    pub(super) queued: bool,
    /// The disputed version, if the operation exists to end a dispute by rewriting what it finds.
    pub(super) settles: Option<Version>,
    /// Whether every owner is asked for the value.
    pub(super) values: bool,
    /// Whether the newest item cannot be proven and must be rewritten.
    pub(super) renews: bool,
    /// Set while an owner may have the new item.
    pub(super) unconfirmed: Option<Unconfirmed>,
    /// For each change that has shared such a write: whether it was put off in all of them.
    pub(super) were_put_off: Vec<bool>,
    /// The first owner, if this node may be in its line.
    pub(super) line: Option<NodeIx>,
    pub(super) contention: Contention,
    /// For a key of a transaction: whether its Prepare reserves it.
    pub(super) is_reserved: bool,
    /// The backlog at which it may still send.
    pub(super) allowed: Backlog,
    /// Whether too few owners had the base of a patch.
    pub(super) lacked_base: bool,
    /// Whether this is one of a transaction's keys, and no operation of its own.
    pub(super) in_transaction: bool,
    /// For such a key: whether a transaction [works on parts](crate::commands::Transact::works_on_parts).
    pub(super) works_on_parts: bool,
    /// For such a key: whether all transactions are [retries](crate::commands::Transact::is_retry).
    pub(super) is_retry: bool,
    /// The operation that this transaction clears the way for.
    pub(super) resumes: Option<Call>,
    /// Whether it is a change that [stands for a read](crate::commands::QueuedRead).
    pub(super) is_queued_read: bool,
    /// Whether it exists to announce an expiry.
    pub(super) is_expiry: bool,
    /// The key events of its last decision, to announce once that is committed.
    pub(super) events: Messages,
}

/// What lasts until the next ballot: a later Look may find that its write has succeeded.
#[derive(Debug, Default)]
pub(super) struct Ballot {
    pub(super) version: Version,
    /// Owners that may have promised the ballot. Cleared when it is used or withdrawn.
    pub(super) promised: OwnerSet,
    /// The result of a counter.
    pub(super) number: Option<i128>,
    /// The owners that lack the new item.
    pub(super) missed: Missed,
    pub(super) group: Group,
}

/// Whom a Look or a Prepare has asked, and what they have reported. Accept and Confirm build on it.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) view: ViewNumber,
    pub(super) configuration: Configuration,
    pub(super) targets: Targets,
    /// Owners not asked yet. After a proposal that is this node, until another owner has stored it.
    pub(super) unasked: OwnerSet,
    /// When the owners were asked, by the `WaitClock`.
    pub(super) since: SteadyMs,
    /// How many followers were queued then.
    pub(super) followers: usize,
    /// Whether one of them needs all of a large string.
    pub(super) needs_whole: bool,
    /// The count of [invalidations](crate::cluster::LocalStore::invalidations) then.
    pub(super) invalidations: u32,
    pub(super) newest: Option<Best>,
    /// Owners that hold the partition.
    pub(super) held: OwnerSet,
    /// Owners that have the newest item and are sure of it.
    pub(super) same: OwnerSet,
    /// Owners that have the newest item, sure or not.
    pub(super) have: OwnerSet,
    /// Whether an owner is not sure of its item.
    pub(super) has_doubt: bool,
    /// Owners that have no item and are sure of it.
    pub(super) absent: OwnerSet,
    /// The floors that owners reported in place of an item.
    pub(super) denials: Vec<Denial>,
    /// Whether the newest item is in a dispute that all owners together cannot decide.
    pub(super) is_undecidable: bool,
    /// The tiers in which an owner has no room to keep an item.
    pub(super) full: Tiers,
}

/// What lasts for one exchange with the owners.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) phase: Phase,
    pub(super) votes: Votes,
    pub(super) delegation: Option<Box<Delegation>>,
    pub(super) awaits_room_since: Option<SteadyMs>,
    pub(super) inquiry: Option<Box<Inquiry>>,
}

/// The phase of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// About to start or restart.
    #[default]
    Start,
    /// Owners report their items.
    Look,
    /// Owners report their items and promise a ballot.
    Prepare,
    /// Owners store the new item.
    Accept {
        /// When it expires.
        expires_at: Option<UnixMs>,
        /// Set if it is a proposal that a slow owner has not been sent.
        withheld: Option<Withheld>,
    },
    /// Owners store the newest existing item (write-back).
    Confirm,
    /// Owners store the keys of a transaction that is committed.
    Install,
    /// Owners tell whether the unconfirmed write has had an effect.
    Inquire,
}

/// How the owners have responded in one round.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// Owners that have yet to respond.
    pub(super) open: OwnerSet,
    /// Owners that completed the round.
    pub(super) done: OwnerSet,
    /// Owners whose result is unknown.
    pub(super) lost: OwnerSet,
    /// Owners that were asked for the value.
    pub(super) sources: OwnerSet,
    /// Whether a call to a peer has completed, so a retry need not pause.
    pub(super) heard: bool,
    /// Whether an owner has refused.
    pub(super) refused: bool,
    /// Whether that was because the key awaits a transaction.
    pub(super) met_transaction: bool,
    /// Whether it was for a newer plain write.
    pub(super) is_outrun: bool,
}

impl Votes {
    /// Reports the setbacks of a round that is over.
    pub(super) fn tell(&mut self, contention: &mut Contention) {
        if self.refused {
            contention.note(Setback::Refused);
        }
        if std::mem::take(&mut self.is_outrun) {
            contention.note(Setback::Outrun);
        }
    }

    /// Whether an owner has done what the round asks, or may have.
    pub(super) fn may_have_effect(&self) -> bool {
        (self.done | self.lost).any()
    }

    pub(super) fn all_may_still_refuse(&self) -> bool {
        self.open.any() && !self.may_have_effect()
    }
}

/// What to do next.
#[derive(Debug)]
pub(super) enum Step {
    /// Wait for more responses.
    Wait,
    /// The write is on its way. Weigh the responses so far.
    Sent,
    /// Start a round.
    Ask(Phase),
    /// Send a transaction's record to the owners.
    CommitRecord,
    /// Retry after a short delay.
    Pause,
    /// Retry once the transaction that the key awaits is out of the way.
    Defer,
    /// Wait in the key's queue.
    Queue,
    /// Finish with the newest item.
    Found,
    /// The write has reached a quorum. Finish once it has spread.
    Committed(Outcome<ValueView<'static>>),
    /// Finish with this outcome, and the followers with theirs.
    Unchanged(Outcome<ValueView<'static>>),
    /// Finish with this outcome.
    Done(Outcome<ValueView<'static>>),
}

/// The unconfirmed writes of one change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unconfirmed {
    /// The lowest and the highest of their ballots.
    pub(super) first: Version,
    pub(super) last: Version,
    /// When the first of their items expires.
    pub(super) expires_at: Option<UnixMs>,

    /// Whether an owner is known to have accepted the last.
    pub(super) is_accepted: bool,
}

/// A proposal that some owners were not sent. Its write is in [`Ballot::missed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Withheld {
    pub(super) owners: OwnerSet,
    pub(super) base: Stamp,
    pub(super) has_value: bool,
}

/// One owner's denial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Denial {
    /// The owner's bit.
    pub(super) owner: OwnerSet,
    pub(super) version: Version,
    pub(super) sure: bool,
}

/// The state of one round's requests.
#[derive(Debug, Default)]
pub(super) struct Delegation {
    pub(super) open: OwnerSet,
    pub(super) tried: OwnerSet,
    /// The last answer: the item that it was computed from, and the results.
    pub(super) answer: Option<(Stamp, Vec<u8>)>,
    /// What the first change and some followers have made of that item.
    pub(super) decisions: Option<VecDeque<Decision>>,
    /// For transactions: the items of their keys when the first owner was asked.
    pub(super) stamps: Option<Vec<Option<Stamp>>>,
}

impl Delegation {
    /// Whether an owner has decided, if only for some followers.
    pub(super) fn has_decided(&self) -> bool {
        self.decisions.is_some()
    }

    /// The decision of the next follower.
    pub(super) fn next(&mut self) -> Option<Decision> {
        self.decisions.as_mut()?.pop_front()
    }
}

/// A change's followers.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The outcome of every member, the first change included. Empty if it has no followers.
    pub(super) outcomes: Vec<Outcome<ValueView<'static>>>,
    /// How many values and deletes a later member has replaced.
    pub(super) overwritten: (u32, u32),
}

impl Group {
    /// How many changes share the write. 0 if the first is alone.
    pub(super) fn members(&self) -> usize {
        self.outcomes.len()
    }

    /// The first change's outcome, if it differs from that of the write.
    pub(super) fn first_outcome(&self) -> Option<Outcome<ValueView<'static>>> {
        self.outcomes.first().copied()
    }

    /// Gives each member its own outcome.
    pub(super) fn set_outcomes(&mut self, outcomes: Vec<Outcome<ValueView<'static>>>) {
        self.outcomes = outcomes;
    }

    pub(super) fn take_outcomes(&mut self) -> Vec<Outcome<ValueView<'static>>> {
        std::mem::take(&mut self.outcomes)
    }
}

/// A change's command, with what it takes to find those of its followers.
pub(super) struct Request<'a> {
    pub(super) command: Command<'a>,
    pub(super) batch: &'a Batch,
    pub(super) queues: &'a Queues,
}

impl<'a> Deref for Request<'a> {
    type Target = Command<'a>;

    fn deref(&self) -> &Command<'a> {
        &self.command
    }
}

/// What the change of a record has beyond any other.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The first transaction and its followers. Empty until the keys are asked for.
    pub(super) members: Vec<Arc<dyn Transact>>,
    pub(super) key_set: TransactionKeys,
    /// How many answers on keys each owner owes, by the number of its bit.
    pub(super) owed: [u32; OwnerSet::CAPACITY],
    /// Set by an answer that more of the same owner follow: there is nothing to look at yet.
    pub(super) is_mid_answer: bool,
    /// How many keys a quorum had promised when the owners were last asked.
    pub(super) held_keys: usize,
    /// The owners that are too far behind to keep the lines of keys.
    pub(super) behind: OwnerSet,
    /// The record's value, from the Accept round on.
    pub(super) record: Vec<u8>,
    /// Set if that is an earlier transaction's, or empty: the items to rewrite beside it.
    pub(super) renewals: Option<Vec<u8>>,
    /// Whether the members have changed nothing. The record only rewrites keys, and can be made again.
    pub(super) only_reads: bool,
    /// The ballots of the records that may hold the last decisions, and the members' outcomes.
    pub(super) decided: (Vec<Version>, Vec<Outcome<ValueView<'static>>>),
    pub(super) looks: Looks,
}

/// A transaction's attempts to read without promises.
#[derive(Debug, Default)]
pub(super) struct Looks {
    pub(super) count: u8,
    /// When the last began, and the frames in which peers have reported its keys.
    pub(super) began: UnixMs,
    pub(super) frames: Vec<(NodeIx, u64)>,
    /// The items that an earlier one has proven, and the count of invalidations then.
    pub(super) proven: HashMap<Box<[u8]>, Option<Stamp>>,
    pub(super) invalidations: u32,
}

#[derive(Debug, Default)]
pub(super) struct TransactionKeys {
    pub(super) keys: Vec<Key>,
    pub(super) positions: HashMap<Box<[u8]>, usize>,
    /// The key events of the transactions that have run.
    pub(super) events: Messages,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: Box<[u8]>,
    pub(super) needs_value: bool,
    /// The key's own votes and reports.
    pub(super) work: ChangeWork,

    pub(super) write: Option<Series<'static>>,
}

impl Transaction {
    /// The owners that owe answers.
    pub(super) fn open(&self) -> OwnerSet {
        let owed = self.owed.iter().enumerate();
        owed.fold(OwnerSet::NONE, |open, (number, owed)| {
            open | OwnerSet::only(number).when(*owed > 0)
        })
    }
}
