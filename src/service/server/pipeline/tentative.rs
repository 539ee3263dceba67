//! Writes that travel as commands, and become jobs only if they have to.
//!
//! Only the decision of a script shows whether it has a large reply, or messages to send.
//! Nearly always it is done with that one write. So it keeps the place of a job, but
//! gets no task and ends no pass unless something is left to do.

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use super::job_place::Stage;
use super::lone::Writer;
use super::{Format, JobPlace, Pipeline, Replier};
use crate::commands::schedule::{EntryId, Order};
use crate::commands::{Command, Outcome};
use crate::store::ValueView;
use crate::telemetry::commands::CommandIndex;

/// About the memory of such a write beside its command, with a reply that needs no grant.
const TENTATIVE_BYTES: usize = 4 << 10;

/// A write that may be put off, or leave something to do.
pub trait Tentative: Replier {
    /// Whether it needs a job after this outcome. Without one, it is answered or sent again.
    fn needs_job(&self, outcome: &Outcome<ValueView<'_>>) -> bool;

    /// That job, which then writes the response. Its type is the service's.
    fn job(&self, key: &[u8], outcome: &Outcome<ValueView<'_>>) -> Box<dyn Any>;
}

/// What a pipeline keeps of a tentative write.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) write: Arc<dyn Tentative>,
    pub(super) bytes: usize,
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
    /// Like [`Pipeline::defer`]. `weight` is the memory that `write` holds.
    pub fn add_tentative(
        &mut self,
        command: &Command<'_>,
        format: F,
        write: Arc<dyn Tentative>,
        order: Order,
        weight: usize,
    ) {
        let (core, trace) = (self.fanout.core_of(command.hash), self.fanout.context);
        let trial = Trial {
            write,
            bytes: weight.max(TENTATIVE_BYTES),
            counted_as: self.responses.events.running,
        };
        if self.may_be_lone() {
            let packed = self.schedule.pack(core, command, (order, true));
            return self.hold_first(packed, format, Writer::Tentative(trial));
        }
        let link = self.schedule().add(core, command, trace, (order, true));
        self.passes.keep_tentative(link.entry(), trial);
        self.wait_for(link, Some(link.entry()), format);
        self.note_in_run(false);
    }

    /// Lets a job begin. For a link that has returned, that is its follow-up, if it needs one.
    pub(super) fn start_job(&mut self, entry: EntryId) {
        let place = self
            .passes
            .job(entry)
            .inspect(|it| it.advance(Stage::Ahead));
        let Some((key, outcome)) = self
            .schedule
            .linked(entry)
            .and_then(|it| self.schedule.outcome(it))
        else {
            return;
        };
        match place.and_then(|it| Some((it, it.trial.as_ref()?))) {
            Some((place, trial)) if trial.write.needs_job(&outcome) => {
                self.follow_ups.push(FollowUp {
                    job: trial.write.job(key, &outcome),
                    place: Rc::clone(place),
                    counted_as: trial.counted_as,
                })
            }
            _ => self.schedule.end_link(entry),
        }
    }
}
