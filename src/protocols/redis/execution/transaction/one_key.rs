//! A transaction that changes one key and uses no other, such as `MULTI; INCR; EXPIRE; EXEC`.
//!
//! It is one [`Group`], and is [queued](crate::update::queued) as a script is. One that only reads is too, but
//! only behind the writes of a busy key.

use std::sync::Arc;

use super::Requests;
use super::group::{Access, Common, Group, Part};
use super::segment::{Segment, Step, VALUES_MAX};
use crate::budget::CoreBudget;
use crate::commands::{Consistency, Outcome};
use crate::keyspace::batch::ITEM_BYTES;
use crate::redis::execution::command::Run;
use crate::redis::execution::{Job, Steps};
use crate::redis::render::{RedisFormat, Reply};
use crate::server::{Context, Pipeline, Responses};
use crate::store::ValueView;
use crate::update::ahead::{self, RunAhead};
use crate::update::queued::{Queued, Request};

/// The key of such a transaction, and whether it writes. A script would have to wait for other keys too.
pub(super) fn key_of(requests: &Requests) -> Option<(&[u8], bool)> {
    let (mut only, mut writes, mut values) = (None, false, 0);
    for (command, args) in requests.iter() {
        let key = command.key(args);
        if matches!(command.run, Run::Handler(_) | Run::Script(_))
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

/// See [`Job::weight`](crate::job::Job::weight).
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
    /// It has a `read_level` if it only reads.
    pub(super) fn new(
        stored_key: &[u8],
        read_level: Option<Consistency>,
        common: Common,
        weight: usize,
    ) -> Self {
        let parts = (0..common.requests.count()).map(|request| Part { request, key: 0 });
        let access = read_level.map_or(Access::Change, |_| Access::Read);
        let mut group = Group::new(stored_key, access, &Arc::new(common));
        group.read_level = read_level;
        group.parts.extend(parts);
        Self {
            group: Arc::new(group),
            weight,
        }
    }

    /// Adds it to the pipeline as a command, or else returns its job.
    pub fn begin(self, budget: &CoreBudget, pipeline: &mut Pipeline<RedisFormat>) -> Option<Job> {
        let Self { group, weight } = self;
        let (reply, resp) = (Reply::Number, group.common.resp);
        let queued = Queued {
            key: &group.key,
            request: Arc::clone(&group),
            weight,
            order: group.order(),
            format: RedisFormat { reply, resp },
        };
        queued.enqueue(None, budget, pipeline)
    }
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

impl Request for Group {
    type Format = RedisFormat;

    fn respond(
        self: &Arc<Self>,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        self.end(self.settle(&outcome));
        let mut segment = Segment::of(self);
        for request in 0..self.parts.len() {
            let step = segment.reply(request, responses);
            debug_assert!(matches!(step, Step::Replied(None)), "it had no follow-up");
        }
    }

    /// Its job makes an ordinary read, which may need no quorum.
    fn prefers_job(&self) -> bool {
        self.access == Access::Read
    }

    async fn run(self: Arc<Self>, key: &[u8], steps: &mut Steps<'_>) {
        self.drop_reply();
        if self.access != Access::Read {
            self.end(match ahead::ask(key, &self, steps).await {
                Ok(asked) => self.settle(&steps.outcome(asked)),
                Err(over) => Some(over.into()),
            });
        }
        // One that only reads has yet to run, and does so in its turn.
        if !self.is_final() {
            steps.wait_for_turn().await;
        }
        Segment::of(&self)
            .reply_to_all(0..self.parts.len(), false, steps)
            .await;
    }
}
