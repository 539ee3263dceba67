//! A transaction that changes one key and uses no other, such as `MULTI; INCR; EXPIRE; EXEC`.
//!
//! It is one [`Group`], and travels as a script does: as a tentative command, or behind other requests on its key
//! as a job that [shares their rounds](crate::clients::update::ahead). One that only reads does so too, but only
//! as a [follower](crate::clients::update::follower) of the writes of a busy key.

use std::any::Any;
use std::sync::Arc;

use super::Requests;
use super::group::{Access, Common, Group, Part};
use super::segment::{Segment, Step, VALUES_MAX};
use crate::budget::{CoreBudget, RESPONSE_BYTES_ALWAYS};
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::redis::execution::command::Run;
use crate::clients::redis::execution::job::read_level;
use crate::clients::redis::execution::{Job, Steps};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::update::ahead::{self, Attempt, FirstAttempt, RunAhead};
use crate::commands::order::Order;
use crate::commands::schedule::{self, Footprint};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::server::pipeline::{QueuedWrite, Replier, Tentative};
use crate::server::{Context, Pipeline, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;

/// The key of such a transaction, and whether it writes. A script or the release of a lock would have to wait for other keys too.
pub(super) fn key_of(requests: &Requests) -> Option<(&[u8], bool)> {
    let (mut only, mut writes, mut values) = (None, false, 0);
    for (command, args) in requests.iter() {
        let key = command.key(args);
        if matches!(command.run, Run::Handler(_) | Run::Script(_))
            || command.releases_locks
            || !command.has_one_key(args)
            || *only.get_or_insert(key) != key
        {
            return None;
        }
        writes |= command.writes();
        values += usize::from(command.returns_values(args));
    }
    (values <= VALUES_MAX && requests.count() > 1).then_some((only?, writes))
}

/// See [`Job::weight`](crate::clients::job::Job::weight).
pub(super) fn weight(requests: &Requests) -> usize {
    requests
        .iter()
        .map(|(_, args)| args.size() + ITEM_BYTES)
        .sum()
}

/// Such a transaction, before it has begun.
pub struct OneKey {
    group: Arc<Group>,
    weight: usize,
}

impl OneKey {
    pub(super) fn new(stored_key: &[u8], access: Access, common: Common, weight: usize) -> Self {
        let parts = (0..common.requests.count()).map(|request| Part { request, key: 0 });
        let mut group = Group::new(stored_key, access, &Arc::new(common));
        group.parts.extend(parts);
        Self {
            group: Arc::new(group),
            weight,
        }
    }

    /// Adds it to the pipeline as a command, or else returns its job.
    pub fn begin(self, budget: &CoreBudget, pipeline: &mut Pipeline<RedisFormat>) -> Option<Job> {
        let Self { group, weight } = self;
        let (hash, order) = (KeyHash::of(&group.key), group.order());
        if group.access == Access::Read {
            follow_writes(group, weight, pipeline);
            return None;
        }
        if weight > RESPONSE_BYTES_ALWAYS
            || budget.is_crowded()
            || pipeline.schedule().holds_up_write(hash, order)
        {
            let job = Job::new(Operation::Put, weight, async move |steps| {
                write(&group, steps).await;
                finish(&group, steps).await;
            });
            let footprint = Footprint::Keys(vec![hash], schedule::Access::Queued);
            return Some(job.ordered(order).naming(Some(footprint)));
        }
        let first = FirstAttempt {
            key: (&group.key, hash),
            change: Arc::clone(&group),
            request_bytes: weight,
            is_queued: true,
            rank: order.rank,
        };
        let (reply, resp) = (Reply::Number, group.common.resp);
        first.send(RedisFormat { reply, resp }, budget, pipeline, FirstWrite);
        None
    }
}

/// Adds a transaction that only reads to the queue of its key.
fn follow_writes(group: Arc<Group>, weight: usize, pipeline: &mut Pipeline<RedisFormat>) {
    let own = Arc::clone(&group);
    let job = Job::new(Operation::Put, 0, async move |steps| {
        // Its pass counts it.
        steps.operation = None;
        let level = || read_level(steps.core.context().settings, false);
        if *own.read_level.get_or_init(level) == Consistency::All {
            return finish(&own, steps).await;
        }
        match ahead::ask(&own.key, &own, steps)
            .await
            .map(|it| steps.outcome(it))
        {
            // It is left to an ordinary read, which may need no quorum.
            Ok(outcome) if outcome.lacks_owners() && !steps.may_be_overtaken() => own.drop_reply(),
            Ok(outcome) => own.end(own.failure(&outcome)),
            Err(over) => own.end(Some(over.into())),
        }
        finish(&own, steps).await;
    });
    let (reply, resp) = (Reply::Number, group.common.resp);
    let read = Command::new(&group.key, Action::Get, Consistency::Linearizable);
    pipeline.note_key(read.hash, read.key);
    pipeline.schedule().order = group.order();
    pipeline.add_follower(&read, weight, RedisFormat { reply, resp }, Box::new(job));
    pipeline.schedule().order = Order::default();
}

/// Makes the group's first write, as early as it may.
async fn write(group: &Arc<Group>, steps: &mut Steps<'_>) {
    group.end(match ahead::ask(&group.key, group, steps).await {
        Ok(asked) => group.failure(&steps.outcome(asked)),
        Err(over) => Some(over.into()),
    });
}

/// Replies after the first write. A transaction that was too large for that goes on in its turn.
async fn finish(group: &Arc<Group>, steps: &mut Steps<'_>) {
    if !group.is_final() {
        steps.wait_for_turn().await;
    }
    Segment::of(group)
        .reply_to_all(0..group.parts.len(), false, steps)
        .await;
}

impl RunAhead for Group {
    fn reply_bytes(&self) -> usize {
        self.progress.get().decided_bytes()
    }

    fn drop_reply(&self) {
        self.begin_decision(&mut self.progress.get());
    }

    fn is_final(&self) -> bool {
        let progress = self.progress.get();
        progress.done + progress.decided.len() == self.parts.len()
    }
}

/// The first write as a command.
#[derive(Debug)]
struct FirstWrite(Arc<Attempt<Group>>);

impl Replier for FirstWrite {
    fn reply(
        &self,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        let group = &self.0.change;
        group.end(group.failure(&outcome));
        let mut segment = Segment::of(group);
        for request in 0..group.parts.len() {
            let step = segment.reply(request, &mut responses.bytes);
            debug_assert!(matches!(step, Step::Replied(None)), "it had no follow-up");
        }
    }
}

impl Tentative for FirstWrite {
    fn is_done(&self) -> bool {
        !self.0.is_put_off() && self.0.change.is_final()
    }

    fn follow_up(
        &self,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        queued: Option<&QueuedWrite>,
    ) -> Option<Box<dyn Any>> {
        let (group, is_put_off) = (&self.0.change, self.0.conclude(outcome, queued).is_some());
        if !is_put_off && (group.is_final() || group.failure(&outcome).is_some()) {
            return None;
        }
        let group = Arc::clone(group);
        Some(Box::new(Job::new(Operation::Put, 0, async move |steps| {
            // Its command is counted.
            steps.operation = None;
            steps.wait_for_turn().await;
            match is_put_off {
                true => write(&group, steps).await,
                false => group.end(None),
            }
            finish(&group, steps).await;
        })))
    }
}
