//! What an operation is given each time it advances, and what it then asks for.

use std::ops::Deref;

use super::queues::Queues;
use crate::clock::Version;
use crate::cluster::env::Env;
use crate::cluster::replica::tours::Turn;
use crate::commands::{Action, Batch, Change, Command, Outcome};
use crate::store::ValueView;

/// Maximum followers of one change.
const FOLLOWERS_MAX: usize = 128;
/// The same for a transaction on several keys.
const TRANSACTION_FOLLOWERS_MAX: usize = 64;

/// The round that an operation is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// About to start or restart.
    #[default]
    Start,
    /// It waits for the key's tour.
    Turn,
    /// One owner of each key reports its item.
    Glance,
    /// Owners report their items.
    Look,
    /// Owners report their items and promise a ballot.
    Prepare,
    /// Owners store the new item.
    Accept,
    /// Owners store the newest existing item (write-back).
    Confirm,
    /// Owners store the keys of a transaction that is committed.
    Install,
    /// Owners tell whether the unconfirmed write has had an effect.
    Inquire,
}

/// What to do next.
#[derive(Debug)]
pub enum Step {
    /// Wait for more responses.
    Wait,
    /// The write is on its way. Weigh the responses so far.
    Sent,
    /// Start a round.
    Ask(Phase),
    /// Retry after a short delay, or when another node's turn on the key ends.
    Pause,
    /// Pause outside the key's queue, so that those behind it go on.
    StandAside,
    /// Retry once the transaction that the key awaits is out of the way.
    Defer,
    /// Wait in the key's queue.
    Queue,
    /// Finish with the newest item.
    Found,
    /// The record is committed, and its holds hide the old items. Finish, and install it afterwards.
    Decided(Outcome<ValueView<'static>>),
    /// The write has reached a quorum. Finish once it has spread.
    Committed(Outcome<ValueView<'static>>),
    /// Finish with this outcome, and the followers with theirs.
    Unchanged(Outcome<ValueView<'static>>),
    /// Finish with this outcome.
    Done(Outcome<ValueView<'static>>),
}

/// An operation's command, with what it takes to find those of its followers.
pub struct Request<'a> {
    pub command: Command<'a>,
    pub batch: &'a Batch,
    pub queues: &'a Queues,
    /// Whether the operation is in its key's queue.
    pub is_queued: bool,
    /// The disputed version, if the operation exists to end a dispute by rewriting what it finds.
    pub settles: Option<Version>,
    pub turn: Turn,
}

impl<'a> Deref for Request<'a> {
    type Target = Command<'a>;

    fn deref(&self) -> &Command<'a> {
        &self.command
    }
}

impl<'a> Request<'a> {
    /// How many of the changes that are queued by now may join the group.
    pub fn count_followers(&self) -> usize {
        let most = match self.action {
            _ if !self.is_queued => return 0,
            Action::Change(_, Change::Transaction(_)) => TRANSACTION_FOLLOWERS_MAX,
            _ => FOLLOWERS_MAX,
        };
        self.queues.followers(self.hash).min(most)
    }

    /// Its outcome if its write is committed under this ballot; `number` is that of the write.
    #[inline]
    pub fn outcome<V>(&self, ballot: Version, number: Option<i128>) -> Outcome<V> {
        match &self.action {
            Action::Change(_, change) => change.outcome(ballot, number),
            _ => Outcome::Stored(ballot),
        }
    }

    /// The commands of up to so many followers.
    pub fn followers(&self, env: &'a Env, count: usize) -> impl Iterator<Item = Command<'a>> {
        (0..count).map_while(move |position| self.follower(env, position))
    }

    /// The command of a follower, if it can join the group.
    pub fn follower(&self, env: &'a Env, position: usize) -> Option<Command<'a>> {
        let slot = self.queues.follower(self.hash, position)?;
        let (batch, index) = env.operations.place(slot);
        // The only batch that is taken out is the first change's.
        let held = env.operations.batches[batch].as_ref();
        let command = held.map_or(self.batch, |held| &held.batch).command(index);
        let joins = match &command.action {
            Action::Change(condition, change) => !change.needs_version(*condition),
            _ => false,
        };
        // Keys with the same hash share a queue.
        (joins && command.key == self.key).then_some(command)
    }
}
