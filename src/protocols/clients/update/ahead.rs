//! Runs a job's conditional write ahead of the connection's earlier requests on other keys.
//!
//! Only its decision shows whether that is allowed. If not, the write is *put off*: it changes nothing,
//! and is decided again later. That happens in three cases:
//!
//! - It must follow all earlier requests, like a script that releases a lock ([`RunAhead`]).
//! - Its reply is large, and the node has little memory for replies that wait, or
//!   [none for it even in its turn](super::reply_memory).
//! - The write before it on its key was put off. Writes of one key do not wait for each other's outcomes,
//!   so that they can share their rounds. Each checks on the key's core that it overtakes none.

use std::sync::Arc;

use super::reply_memory::ReplyMemory;
use super::{Shared, command};
use crate::budget::{CopyBudget, CopyGrant};
use crate::clients::job::{IfOverBudget, Steps};
use crate::clock::UnixMs;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{CommandId, Outcome};
use crate::server::pipeline::Decided;
use crate::store::Shard;

/// How often a write tries to follow the one before it on its key. Then it waits for its turn.
const ATTEMPTS_AHEAD_MAX: usize = 2;

/// A conditional write that a job can try ahead of its turn.
pub trait RunAhead: Decide + 'static {
    /// Whether [`RunAhead::may_run_ahead`] has to see each decision, so that no owner can make it instead.
    const IS_JUDGED: bool = false;

    /// Whether it keeps a reply, which may have to wait for memory.
    const HAS_REPLY: bool = true;

    /// The size of the reply that the last decision has left.
    fn reply_bytes(&self) -> usize {
        0
    }

    /// Frees that reply, because the decision does not count.
    fn drop_reply(&self) {}

    /// Whether the decision that it has just made on `present` may count.
    fn may_run_ahead(&self, _present: Option<Present<'_>>, _made: Option<&Made<'_>>) -> bool {
        true
    }

    /// Whether that decision is all that the request does to its key.
    fn is_final(&self) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug)]
enum PutOff {
    /// The write before it is not decided.
    BehindOther,
    UntilTurn,
    /// Until there is memory for a reply of this size.
    ForMemory(usize),
}

/// One attempt at a write.
#[derive(Debug)]
struct Attempt<D> {
    change: Arc<D>,
    /// Set while it runs ahead. Pays for what the decision holds for its reply.
    grant: Option<Shared<CopyGrant>>,
    /// Pays for that in its turn, unless the job has reserved it.
    memory: Option<Shared<ReplyMemory>>,
    decided: Option<Arc<Decided>>,
    before: Option<Arc<Decided>>,
    put_off: Shared<Option<PutOff>>,
}

/// Runs a conditional write as a step of a job, as early as it may. Returns its command; `None` if it has
/// changed nothing, because there is no memory for its reply.
pub async fn ask<F, D: RunAhead>(
    key: &[u8],
    change: &Arc<D>,
    steps: &mut Steps<'_, F>,
) -> Option<CommandId> {
    let place = steps.place.filter(|it| it.is_ahead() || it.write.is_some());
    let write = place.and_then(|it| it.write.as_ref());
    let write_before = place.and_then(|it| it.write_before.as_ref());
    let (mut attempts_left, mut reserved) = (ATTEMPTS_AHEAD_MAX, None);
    loop {
        match write_before {
            _ if attempts_left == 0 => steps.wait_for_turn().await,
            Some(before) if !before.is_sent() => steps.wait(before.wait_until_sent()).await,
            _ => {}
        }
        let grant = || CopyGrant::new(CopyBudget::of(Arc::clone(steps.budget().budget()))).into();
        let may_wait = D::HAS_REPLY && !steps.is_ahead() && reserved.is_none();
        let attempt = Arc::new(Attempt {
            change: Arc::clone(change),
            grant: steps.is_ahead().then(grant),
            memory: may_wait.then(|| ReplyMemory::new(steps, steps.weight).into()),
            decided: write.map(|it| Arc::clone(&it.decided)),
            before: write_before.map(|it| Arc::clone(&it.decided)),
            put_off: Shared::default(),
        });
        write.inspect(|write| write.set_sent(true));
        let asked = ask_now(key, Arc::clone(&attempt) as _, steps).await;
        let put_off = *attempt.put_off.get();
        attempts_left = match (steps.outcome(asked), put_off) {
            (Outcome::Unmet { .. }, Some(PutOff::BehindOther)) => attempts_left - 1,
            (Outcome::Unmet { .. }, Some(PutOff::UntilTurn | PutOff::ForMemory(_))) => 0,
            (Outcome::Stored(_) | Outcome::Deleted(_) | Outcome::Unmet { .. }, None) => {
                write.inspect(|write| write.note_done());
                return Some(asked);
            }
            _ => return Some(asked),
        };
        write.inspect(|write| write.set_sent(false));
        if let Some(PutOff::ForMemory(bytes)) = put_off {
            // Boxed, or each job would pay for its size.
            reserved = Some(Box::pin(steps.reserve_reply(bytes)).await?);
        }
    }
}

/// Runs a conditional write as a step of a job, whatever earlier requests have yet to end.
pub async fn ask_now<F>(
    key: &[u8],
    change: Arc<dyn Decide>,
    steps: &mut Steps<'_, F>,
) -> CommandId {
    let asked = steps.fanout().ask(command(key, change));
    steps.run(IfOverBudget::Retry).await;
    asked
}

impl<D: RunAhead> Attempt<D> {
    fn is_ahead(&self) -> bool {
        self.grant.is_some()
    }

    fn check_order(&self) -> Result<(), PutOff> {
        match self.is_ahead() && self.before.as_ref().is_some_and(|it| !it.holds()) {
            true => Err(PutOff::BehindOther),
            false => Ok(()),
        }
    }

    fn reserve(&self, bytes: usize) -> Result<(), PutOff> {
        if self
            .memory
            .as_ref()
            .is_some_and(|it| !it.get().admits(bytes))
        {
            return Err(PutOff::ForMemory(bytes));
        }
        let Some(mut grant) = self.grant.as_ref().map(Shared::get) else {
            return Ok(());
        };
        // Only the last decision counts.
        grant.release();
        match grant.ask_while_roomy(bytes) {
            true => Ok(()),
            false => Err(PutOff::UntilTurn),
        }
    }

    fn try_decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Result<Made<'static>, Unchanged>, PutOff> {
        self.check_order()?;
        let is_judged = D::IS_JUDGED && self.is_ahead();
        if is_judged && present.is_some_and(|it| it.is_stub()) {
            return Err(PutOff::UntilTurn);
        }
        let made = self.change.decide(present, now);
        if is_judged && !self.change.may_run_ahead(present, made.as_ref().ok()) {
            return Err(PutOff::UntilTurn);
        }
        // A change without a reply of its own holds no more than the value.
        self.reserve(match D::HAS_REPLY {
            true => self.change.reply_bytes(),
            false => present.map_or(0, |it| it.value.len()),
        })?;
        Ok(made)
    }

    /// Tells the job, and the next write of the key, how a decision has ended.
    fn note<T>(&self, tried: Result<T, PutOff>) -> Option<T> {
        *self.put_off.get() = tried.as_ref().err().copied();
        if tried.is_err() {
            self.change.drop_reply();
        }
        if let Some(decided) = &self.decided {
            decided.set(tried.is_ok() && self.change.is_final());
        }
        tried.ok()
    }
}

impl<D: RunAhead> Decide for Attempt<D> {
    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        let made = self.note(self.try_decide(present, now));
        made.unwrap_or(Err(Unchanged::Unmet))
    }

    fn needs_version(&self) -> bool {
        self.change.needs_version()
    }

    fn has_sources(&self) -> bool {
        self.change.has_sources()
    }

    fn is_outdated(&self, shard: &Shard) -> bool {
        self.change.is_outdated(shard)
    }

    fn was_slow(&self) -> bool {
        self.change.was_slow()
    }

    fn needs_elements(&self) -> bool {
        !(D::IS_JUDGED && self.is_ahead()) && self.change.needs_elements()
    }

    fn works_on_parts(&self) -> bool {
        self.change.works_on_parts()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        !(D::IS_JUDGED && self.is_ahead()) && self.change.delegate(request)
    }

    fn adopt(&self, report: &[u8]) -> bool {
        let allowed = (self.check_order()).and_then(|()| self.reserve(report.len()));
        let adopted = self.note(allowed.map(|()| self.change.adopt(report)));
        adopted.unwrap_or(false)
    }
}
