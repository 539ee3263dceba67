//! Atomic read-modify-write on one key, for commands such as GETDEL.
//!
//! A [`Plan`] applies its request to a [`Draft`], and the result is committed as one
//! [`update`](crate::update).

use std::sync::Arc;

use super::command::{Command, Group};
use super::delegation::{self, Delegated};
use super::draft::Draft;
use crate::budget::working::WorkingGrant;
use crate::clock::{UnixMs, Version};
use crate::commands::Outcome;
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::lookups::Lookups;
use crate::redis::parser::OwnedArgs;
use crate::redis::render::RedisFormat;
use crate::redis::reply::{Error, OK, Resp, push_reply};
use crate::redis::time::Moment;
use crate::server::pipeline::Replier;
use crate::server::{Context, Responses};
use crate::store::ValueView;
use crate::telemetry::refusals::{self, Refusal};
use crate::update::Shared;
use crate::update::ahead::RunAhead;
use crate::update::queued::Request;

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
    /// Those of the last decision.
    lookups: Shared<Lookups>,
    pub working_memory: Option<Arc<WorkingGrant>>,
}

impl Decide for Plan {
    fn inputs(&self) -> Inputs {
        match self.work {
            Work::Watch(_) => Inputs {
                elements: false,
                only_looks: true,
                ..Inputs::ALL
            },
            Work::Command(command, _) => Inputs {
                stub: command.works_on_parts || command.group == Group::Expiry,
                ..Inputs::on_parts(command.takes_patches())
            },
        }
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

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        report.clone_into(&mut self.reply.get());
        *self.refusal.get() = refusal_in(report);
        // Only a large value is worth a delegation, so there is one.
        let reads = matches!(&self.work, Work::Command(it, args) if it.looks_up(args.get()));
        *self.lookups.get() = if reads {
            Lookups::one(true)
        } else {
            Lookups::default()
        };
        Ok(())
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
            Work::Command(command, args) => {
                draft.look_up(command, args.get());
                draft.request(command, args.get(), reply)
            }
            Work::Watch(seen) => {
                *seen.get() = Some(version);
                reply.extend_from_slice(OK);
                Ok(())
            }
        };
        *self.lookups.get() = draft.lookups();
        if let Err(error) = done {
            // Roll back: discard the draft and the partial reply.
            reply.clear();
            self.fail(&error, reply);
            return Err(Unchanged::Unmet);
        }
        draft.finish().ok_or(Unchanged::Unmet)
    }
}

/// An owner reports only the reply, so a refusal shows by the words of its error.
fn refusal_in(reply: &[u8]) -> Option<Refusal> {
    let error = str::from_utf8(reply.strip_prefix(b"-")?).ok()?;
    let is_named = |it: &Refusal| it.explained().1.is_some_and(|limit| error.contains(limit));
    let named = [Refusal::CollectionLimit, Refusal::ValueLimit]
        .into_iter()
        .find(is_named);
    named.or(error
        .contains("the value would have")
        .then_some(Refusal::ValueLimit))
}

impl RunAhead for Plan {
    fn reply_bytes(&self) -> usize {
        self.reply.get().len()
    }

    fn drop_reply(&self) {
        *self.reply.get() = Vec::new();
    }
}

impl Request for Plan {
    type Format = RedisFormat;

    fn respond(
        self: &Arc<Self>,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        self.reply(key, &[], outcome, responses, context);
    }
}

impl Replier for Plan {
    fn reply(
        &self,
        key: &[u8],
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        match Error::of(&outcome, false) {
            Some(error) => error.answer(responses),
            None => {
                std::mem::take(&mut *self.lookups.get()).note(key);
                let reply = self.reply.get();
                self.report_refusal(&reply);
                push_reply(responses, &reply);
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
            lookups: Shared::default(),
            working_memory: None,
        }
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

    /// Estimated memory use: the request, plus a value built from it.
    pub fn weight(&self) -> usize {
        2 * match &self.work {
            Work::Command(_, args) => args.held(),
            Work::Watch(_) => 0,
        }
    }
}
