//! Writes that travel as commands, and become jobs only if they have to.
//!
//! Only the decision of a script shows whether it may run ahead of earlier requests, and whether it has
//! messages to send. Nearly always it is done with that one write. So it keeps the place of a job, but
//! gets no task and ends no pass unless something is left to do.

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use super::lone::Writer;
use super::{Format, JobPlace, Pipeline, QueuedWrite, Replier};
use crate::commands::order::Rank;
use crate::commands::schedule::{Access, EntryId};
use crate::commands::{Command, CommandId, Outcome};
use crate::hash::KeyHash;
use crate::store::ValueView;
use crate::telemetry::commands::CommandIndex;

/// About the memory of such a write beside its command, with a reply that needs no grant.
pub(super) const TENTATIVE_BYTES: usize = 4 << 10;

/// A write that may leave something to do.
pub trait Tentative: Replier {
    /// Once it has returned: whether it is sure to have no follow-up.
    fn is_done(&self) -> bool;

    /// The job for what is left, which then writes the response. Its type is the service's.
    fn follow_up(
        &self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        write: Option<&QueuedWrite>,
    ) -> Option<Box<dyn Any>>;
}

/// A tentative write, and how later requests follow it.
#[derive(Debug)]
pub struct Trial {
    pub write: Arc<dyn Tentative>,
    /// With this, later jobs on its key may share its rounds.
    pub queued: Option<Rc<QueuedWrite>>,
    pub rank: Rank,
}

impl Trial {
    pub(super) fn claim(&self) -> (Access, Rank) {
        (
            self.queued
                .as_ref()
                .map_or(Access::Write, |_| Access::Queued),
            self.rank,
        )
    }

    pub(super) fn place(
        self,
        command: CommandId,
        job: EntryId,
        counted_as: CommandIndex,
    ) -> JobPlace {
        let mut place = JobPlace::new(job, false, None);
        place.write = self.queued.inspect(|it| it.set_sent(true));
        place.tried = Some(Tried {
            write: self.write,
            command,
            counted_as,
        });
        place
    }
}

/// What a [`JobPlace`] keeps of a tentative write.
#[derive(Debug)]
pub(super) struct Tried {
    pub(super) write: Arc<dyn Tentative>,
    command: CommandId,
    counted_as: CommandIndex,
}

/// A job that a tentative write or a follower has turned into, and that has yet to be spawned.
#[derive(Debug)]
pub struct FollowUp {
    pub job: Box<dyn Any>,
    pub place: Rc<JobPlace>,
    pub counted_as: CommandIndex,
}

impl<F: Format> Pipeline<F> {
    /// See [`Schedule::add_tentative`](crate::commands::Schedule::add_tentative).
    pub fn add_tentative(&mut self, command: &Command<'_>, format: F, trial: Trial) {
        let core = self.fanout.core_of(command.hash);
        if self.may_be_lone() {
            let packed = self.schedule.pack(core, command);
            return self.hold_first(packed, format, Writer::Tentative(trial));
        }
        let (trace, counted_as) = (self.fanout.context, self.responses.events.running);
        let (command, job) = self
            .schedule()
            .add_tentative(core, command, trial.claim(), trace);
        self.passes
            .keep_tentative(trial.place(command, job, counted_as));
        self.wait_for(command, Some(job), format);
    }

    /// See [`Schedule::access_to_follow`](crate::commands::Schedule::access_to_follow).
    #[inline]
    pub fn access_to_follow(&self, hash: KeyHash) -> Option<Access> {
        let may_follow = self.follows_others() && !self.is_solo && !self.is_crowded;
        may_follow.then(|| self.schedule.access_to_follow(hash))?
    }

    /// Whether a command should follow the jobs on its key as one of them.
    #[inline]
    pub fn takes_follower(&self, hash: KeyHash) -> bool {
        self.access_to_follow(hash) == Some(Access::Queued)
    }

    /// Leaves a place for the response of `job`, which stands for a command of `bytes`. It ends no pass either.
    pub fn add_follower(
        &mut self,
        command: &Command<'_>,
        bytes: usize,
        format: F,
        job: Box<dyn Any>,
    ) {
        let (command, entry, follows) = self.schedule().add_follower(command, bytes);
        let place = JobPlace::new(entry, true, self.passes.write_of(follows));
        self.follow_ups.push(FollowUp {
            job,
            place: Rc::clone(self.passes.keep_tentative(place)),
            counted_as: self.responses.events.running,
        });
        self.wait_for(command, Some(entry), format);
    }

    /// Ends a tentative write whose command has returned, or has its job spawned.
    pub(super) fn settle(&mut self, place: Rc<JobPlace>) {
        let Some(tried) = &place.tried else {
            return;
        };
        let (counted_as, returned) = (tried.counted_as, self.schedule.outcome(tried.command));
        match returned
            .and_then(|(key, outcome)| tried.write.follow_up(key, outcome, place.write.as_deref()))
        {
            Some(job) => self.follow_ups.push(FollowUp {
                job,
                place,
                counted_as,
            }),
            None => {
                place.write.iter().for_each(|write| write.end());
                self.schedule.end_job(place.entry);
            }
        }
    }
}
