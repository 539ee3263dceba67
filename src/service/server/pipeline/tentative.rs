//! Writes that travel as commands, and become jobs only if they have to.
//!
//! Only the decision of a script shows whether it may run ahead of earlier requests, and whether it has
//! messages to send. Nearly always it is done with that one write. So it keeps the place of a job, but
//! gets no task and ends no pass unless something is left to do.

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use super::{Format, JobPlace, Pipeline, QueuedWrite, Replier};
use crate::commands::schedule::Access;
use crate::commands::{Command, CommandId, Outcome};
use crate::hash::CoreId;
use crate::store::ValueView;
use crate::telemetry::commands::CommandIndex;

/// About the memory of such a write beside its command, with a reply that needs no grant.
pub(super) const TENTATIVE_BYTES: usize = 4 << 10;

/// A write that may leave something to do.
pub trait Tentative: Replier {
    /// The job for that, which then writes the response. Its type is the service's.
    fn follow_up(
        &self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        write: Option<&QueuedWrite>,
    ) -> Option<Box<dyn Any>>;
}

/// What a [`JobPlace`] keeps of a tentative write.
#[derive(Debug)]
pub(super) struct Tried {
    pub(super) write: Arc<dyn Tentative>,
    command: CommandId,
    counted_as: CommandIndex,
}

/// A job that a tentative write has turned into, and that has yet to be spawned.
#[derive(Debug)]
pub struct FollowUp {
    pub job: Box<dyn Any>,
    pub place: Rc<JobPlace>,
    pub counted_as: CommandIndex,
}

impl<F: Format> Pipeline<F> {
    /// See [`Schedule::add_tentative`](crate::commands::Schedule::add_tentative). Later jobs on its key may share the
    /// rounds of a `queued` one.
    pub fn add_tentative(
        &mut self,
        (core, command): (CoreId, &Command<'_>),
        format: F,
        write: Arc<dyn Tentative>,
        queued: Option<Rc<QueuedWrite>>,
    ) {
        let access = queued.as_ref().map_or(Access::Write, |_| Access::Queued);
        let (command, entry) =
            self.schedule
                .add_tentative(core, command, access, self.fanout.context);
        let counted_as = self.responses.events.running;
        let mut place = JobPlace::new(entry, false, None);
        place.write = queued.inspect(|it| it.set_sent(true));
        place.tried = Some(Tried {
            write,
            command,
            counted_as,
        });
        self.passes.keep_tentative(place);
        self.wait_for(command, format);
        if let Some(waiting) = self.waiting.last_mut() {
            waiting.job = Some(entry);
        }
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
