//! A command behind the scripts or transactions of a busy key.
//!
//! Those are jobs, and [may be put off](super::ahead). A command in a batch would have to wait for their end, and the
//! next job for its own. So it becomes such a job too, whose conditional write does what the command would.

use std::sync::Arc;

use super::ahead::{self, RunAhead};
use crate::clients::job::{self, Job, Steps};
use crate::clock::{Origin, UnixMs};
use crate::cluster::{Coordinator, delegate_change};
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{
    Action, Change, Command, Condition, Consistency, KeyAction, Outcome, QueuedRead,
};
use crate::server::pipeline::{Format, Replier};
use crate::server::{Context, Pipeline, Responses};
use crate::store::{ValueIn, ValueView};

/// The command as a change that owns its values.
#[derive(Debug)]
struct Follower {
    condition: Condition,
    change: Change<Arc<[u8]>>,
    read: Option<Arc<QueuedRead>>,
}

/// What its job needs to respond.
struct Request<F> {
    key: Box<[u8]>,
    action: KeyAction<Arc<[u8]>>,
    consistency: Consistency,
    origin: Origin,
    quorum: usize,
    format: F,
    replier: Option<Arc<dyn Replier>>,
}

/// Adds a command to the pipeline as such a job. Ask [`Coordinator::may_queue`] first.
#[cold]
pub fn add<F: Format>(
    command: &Command<'_>,
    (format, replier): (F, Option<Arc<dyn Replier>>),
    cluster: &Coordinator,
    pipeline: &mut Pipeline<F>,
) {
    let mut bytes = command.key.len();
    let action = command.action.map(|value| {
        bytes += value.bytes().len();
        value.to_shared()
    });
    let follower = Arc::new(match action.map(Arc::clone).into_change() {
        Some((condition, change)) => Follower {
            condition,
            change,
            read: None,
        },
        None => {
            let read = Arc::new(QueuedRead::of(command, cluster.config().answer_query, None));
            let change = Change::Decided(Arc::clone(&read) as _);
            Follower {
                condition: Condition::Any,
                change,
                read: Some(read),
            }
        }
    });
    let request = Request {
        key: command.key.into(),
        action,
        consistency: command.consistency,
        origin: cluster.local().origin(),
        quorum: cluster.quorum_of(command.hash),
        format,
        replier,
    };
    let job = Job::<F>::new(format.operation(), 0, async move |steps| {
        // Its pass counts it.
        steps.operation = None;
        request.run(&follower, steps).await;
    });
    pipeline.add_follower(command, bytes, format, Box::new(job));
}

impl<F: Format> Request<F> {
    async fn run(&self, follower: &Arc<Follower>, steps: &mut Steps<'_, F>) {
        let asked = ahead::ask(&self.key, follower, steps).await;
        let outcome = asked.map_or_else(Outcome::from, |asked| steps.outcome(asked));
        let outcome = match outcome.map(|_| ValueView::Bytes(&[])) {
            Outcome::Stored(version) => follower.change.outcome(version, None),
            Outcome::Counted { version, number } => follower.change.outcome(version, Some(number)),
            other if matches!(self.action, KeyAction::Change(..)) => other,
            other => other.of_plain_command(self.quorum),
        };
        match &follower.read {
            None => self.respond(outcome, steps),
            Some(_) if outcome.lacks_owners() && !steps.may_be_overtaken() => {
                self.read_alone(steps).await
            }
            Some(read) => read.conclude(outcome, self.origin, |outcome| {
                steps.core.count_read(&self.key, &outcome);
                self.respond(outcome, steps);
            }),
        }
    }

    /// Reads at the command's own level, which may need no quorum.
    async fn read_alone(&self, steps: &mut Steps<'_, F>) {
        steps.wait_for_turn().await;
        let action: Action<'_> = self.action.map(|value| ValueIn::Bytes(value));
        let asked = steps
            .fanout()
            .ask(Command::new(&self.key, action, self.consistency));
        steps.run(job::IfOverBudget::Retry).await;
        let outcome = job::outcome(&steps.pipeline.fanout, asked);
        self.write(
            outcome,
            &mut steps.pipeline.responses,
            &steps.core.context(),
        );
    }

    fn respond(&self, outcome: Outcome<ValueView<'_>>, steps: &mut Steps<'_, F>) {
        self.write(
            outcome,
            &mut steps.pipeline.responses,
            &steps.core.context(),
        );
    }

    fn write(
        &self,
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        match &self.replier {
            None => self.format.write(&self.key, outcome, responses, context),
            Some(replier) => replier.reply(&self.key, outcome, responses, context),
        }
    }
}

impl Follower {
    fn change(&self) -> Change<ValueIn<'_>> {
        self.change.map(|value| ValueIn::Bytes(value))
    }
}

impl Decide for Follower {
    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        self.change()
            .make(self.condition, present, now)
            .map(Made::into_owned)
    }

    fn read_level(&self) -> Option<Consistency> {
        self.read.as_ref()?.read_level()
    }

    fn needs_version(&self) -> bool {
        false
    }

    fn needs_elements(&self) -> bool {
        matches!(&self.change, Change::Decided(it) if it.needs_elements())
    }

    fn works_on_parts(&self) -> bool {
        self.change.works_on_parts() || !self.change.needs_value()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        delegate_change(request, self.condition, &self.change())
    }

    fn adopt(&self, report: &[u8]) -> bool {
        !matches!(&self.change, Change::Decided(it) if !it.adopt(report))
    }
}

impl RunAhead for Follower {
    fn reply_bytes(&self) -> usize {
        self.read.as_ref().map_or(0, |read| read.copied_bytes())
    }

    fn drop_reply(&self) {
        self.read.iter().for_each(|read| read.forget());
    }
}
