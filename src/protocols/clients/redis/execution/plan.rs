//! Atomic read-modify-write on one key, for commands such as GETDEL.
//!
//! A [`Plan`] applies its request to a [`Draft`], and the result is committed as one
//! [`update`](crate::clients::update).

use std::sync::Arc;

use super::command::{Command, Group};
use super::delegation::{self, Delegated};
use super::draft::Draft;
use crate::budget::Budget;
use crate::clients::redis::parser::OwnedArgs;
use crate::clients::redis::reply::{Error, OK, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::reply_memory::{BatchedReply, NoRoom, ReplyMemory, ReplyMode};
use crate::clients::update::Shared;
use crate::clients::update::ahead::RunAhead;
use crate::clock::{UnixMs, Version};
use crate::commands::Outcome;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::server::pipeline::Replier;
use crate::server::{Context, Responses};
use crate::store::ValueView;
use crate::telemetry::refusals::{self, Refusal};

/// The version that WATCH saw: `Some(None)` for a missing key, `None` until WATCH has run.
pub type Seen = Arc<Shared<Option<Option<Version>>>>;

/// The operation that a [`Plan`] runs.
#[derive(Debug)]
pub enum Work {
    /// A command.
    Command(&'static Command, OwnedArgs),
    /// WATCH: records the key's version.
    Watch(Seen),
}

/// An atomic operation on one key, and its buffered reply.
#[derive(Debug)]
pub struct Plan {
    work: Work,
    moment: Moment,
    resp: Resp,
    reply: Shared<Vec<u8>>,
    /// Only valid while the reply is an error.
    refusal: Shared<Option<Refusal>>,
    /// Pays for a large reply that waits behind others.
    memory: Option<Shared<ReplyMemory>>,
    _batched: Option<BatchedReply>,
}

impl Decide for Plan {
    fn needs_version(&self) -> bool {
        matches!(self.work, Work::Watch(_))
    }

    fn needs_elements(&self) -> bool {
        !self.needs_version()
    }

    fn works_on_parts(&self) -> bool {
        matches!(self.work, Work::Command(command, _) if command.takes_patches())
    }

    fn takes_stub(&self) -> bool {
        matches!(self.work, Work::Command(command, _) if command.works_on_parts || command.group == Group::Expiry)
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        let Work::Command(_, args) = &self.work else {
            return false;
        };
        delegation::begin(request, Delegated::Command, self.resp, &self.moment);
        delegation::put_args(request, args.get());
        true
    }

    fn report(&self, report: &mut Vec<u8>) {
        report.extend_from_slice(&self.reply.get());
    }

    fn adopt(&self, report: &[u8]) -> bool {
        let reply = &mut *self.reply.get();
        reply.clear();
        let reserved = self.reserve(report.len());
        match &reserved {
            Ok(()) => {
                reply.extend_from_slice(report);
                *self.refusal.get() = refusal_in(report);
            }
            Err(error) => self.fail(error, reply),
        }
        reserved.is_ok()
    }

    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        let version = present.map(|known| known.version);
        let mut draft = Draft::new(present, self.moment.at(now), self.resp);
        let reply = &mut *self.reply.get();
        reply.clear();
        let done = match &self.work {
            Work::Command(command, args) => draft.request(command, args.get(), reply),
            Work::Watch(seen) => {
                *seen.get() = Some(version);
                reply.extend_from_slice(OK);
                Ok(())
            }
        };
        if let Err(error) = done.and_then(|()| self.reserve(reply.len())) {
            // Roll back: discard the draft and the partial reply.
            reply.clear();
            self.fail(&error, reply);
            return Err(Unchanged::Unmet);
        }
        draft.finish().ok_or(Unchanged::Unmet)
    }
}

/// An owner reports only the reply, so a refusal shows by the limit that its error names.
fn refusal_in(reply: &[u8]) -> Option<Refusal> {
    let error = str::from_utf8(reply.strip_prefix(b"-")?).ok()?;
    let is_named = |it: &Refusal| it.explained().1.is_some_and(|limit| error.contains(limit));
    [Refusal::CollectionLimit, Refusal::ValueLimit]
        .into_iter()
        .find(is_named)
}

impl RunAhead for Plan {
    fn reply_bytes(&self) -> usize {
        self.reply.get().len()
    }

    fn drop_reply(&self) {
        *self.reply.get() = Vec::new();
    }
}

impl Replier for Plan {
    fn reply(
        &self,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        match Error::of(&outcome, false) {
            Some(error) => error.answer(responses),
            None => {
                let reply = self.reply.get();
                self.report_refusal(&reply);
                BatchedReply::note_size(reply.len());
                responses.bytes.extend_from_slice(&reply);
            }
        }
    }
}

impl Plan {
    pub fn new(work: Work, moment: Moment, resp: Resp) -> Self {
        Self {
            work,
            moment,
            resp,
            reply: Shared::default(),
            refusal: Shared::default(),
            memory: None,
            _batched: None,
        }
    }

    /// Counts a plan that returns a value from a batch.
    #[must_use]
    pub fn batched(self) -> Self {
        Self {
            _batched: Some(BatchedReply::begin()),
            ..self
        }
    }

    /// Makes the plan fail, and change nothing, if `budget` has no room for its reply.
    #[must_use]
    pub fn within(self, budget: &Arc<Budget>) -> Self {
        Self {
            memory: Some(ReplyMemory::new(budget, ReplyMode::Reserved(0)).into()),
            ..self
        }
    }

    /// The reply of the last decision.
    pub fn take_reply(&self) -> Vec<u8> {
        let reply = std::mem::take(&mut *self.reply.get());
        self.report_refusal(&reply);
        reply
    }

    #[cold]
    fn fail(&self, error: &Error, reply: &mut Vec<u8>) {
        *self.refusal.get() = error.refusal();
        error.write_unreported(reply);
    }

    #[inline]
    fn report_refusal(&self, reply: &[u8]) {
        if let ([b'-', ..], Work::Command(command, _)) = (reply, &self.work)
            && let Some(refusal) = *self.refusal.get()
        {
            refusal.report(refusals::command_named(command.name));
        }
    }

    fn reserve(&self, reply_bytes: usize) -> Result<(), Error> {
        match self.memory.as_ref().map(|it| it.get().admit(reply_bytes)) {
            Some(Err(NoRoom::Refuse(over))) => Err(over.into()),
            _ => Ok(()),
        }
    }

    /// Estimated memory use: the request, plus a value built from it.
    pub fn weight(&self) -> usize {
        2 * match &self.work {
            Work::Command(_, args) => args.held(),
            Work::Watch(_) => 0,
        }
    }
}
