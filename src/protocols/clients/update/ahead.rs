//! Runs a job's conditional write ahead of the connection's earlier requests on other keys.
//!
//! Only its decision shows whether that is allowed. If not, the write is *put off*: it changes nothing,
//! and is decided again later. That happens in three cases:
//!
//! - It must follow all earlier requests, like a script that releases a lock ([`RunAhead`]). That script need not wait
//!   for those in its key's queue, because it takes effect after them anyway.
//! - Its reply is large, and the node has little memory for replies that wait, or
//!   [none for it even in its turn](crate::clients::reply_memory).
//! - The write before it on its key was put off. Writes of one key do not wait for each other's outcomes,
//!   so that they can share their rounds. Each checks on the key's core that it overtakes none.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{Shared, command, hashed_command};
use crate::budget::{CoreBudget, OverBudget};
use crate::clients::job::{IfOverBudget, Steps};
use crate::clients::reply_memory::{NoRoom, ReplyMemory, ReplyMode};
use crate::clock::UnixMs;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::order::Rank;
use crate::commands::{CommandId, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::server::pipeline::{Decided, Format, JobPlace, Pipeline, QueuedWrite, Tentative, Trial};
use crate::store::{Shard, ValueView};

/// How often a write tries to follow the one before it on its key. Then it tries in its queue's turn, and at last in its own.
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

    /// Whether the decision that it has just made on `present` may count. It gets neither item if it overtakes no request.
    fn may_run_ahead(&self, _present: Option<Present<'_>>, _made: Option<&Made<'_>>) -> bool {
        true
    }

    /// Whether that decision is all that the request does to its key.
    fn is_final(&self) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug)]
pub enum PutOff {
    /// The write before it is not decided.
    BehindOther,
    UntilTurn,
    ForMemory(NoRoom),
}

/// One attempt at a write.
#[derive(Debug)]
pub struct Attempt<D> {
    pub change: Arc<D>,
    is_ahead: bool,
    /// Whether it is ahead of requests outside its key's queue.
    overtakes: AtomicBool,
    memory: Shared<ReplyMemory>,
    decided: Option<Arc<Decided>>,
    before: Option<Arc<Decided>>,
    put_off: Shared<Option<PutOff>>,
}

/// Runs a conditional write as a step of a job, as early as it may. Returns its command.
///
/// # Errors
///
/// If there is no memory for its reply. It has then changed nothing.
pub async fn ask<F, D: RunAhead>(
    key: &[u8],
    change: &Arc<D>,
    steps: &mut Steps<'_, F>,
) -> Result<CommandId, OverBudget> {
    let write = steps.place.and_then(|it| it.write.as_deref());
    let write_before = steps.place.and_then(|it| it.write_before.as_deref());
    let attempts = async |steps: &mut Steps<'_, F>, memory: ReplyMemory| {
        let attempt = Attempt::new(Arc::clone(change), memory, [write, write_before]);
        let mut attempts_left = ATTEMPTS_AHEAD_MAX;
        loop {
            if attempts_left == 0 {
                steps.wait_for_queue_turn().await;
                if !steps.is_ahead() {
                    break;
                }
            }
            if let Some(before) = write_before.filter(|it| !it.may_be_followed()) {
                steps.wait(before.wait_until_sent()).await;
            }
            write_before.inspect(|before| before.note_followed());
            let overtakes = steps.place.is_some_and(JobPlace::overtakes);
            attempt.overtakes.store(overtakes, Relaxed);
            write.inspect(|write| write.set_sent(true));
            let asked = ask_now(key, Arc::clone(&attempt) as _, steps).await;
            match attempt.conclude(steps.outcome(asked), write) {
                None => return Ok(asked),
                Some(PutOff::BehindOther) if attempts_left > 0 => attempts_left -= 1,
                Some(PutOff::UntilTurn) if overtakes => attempts_left = 0,
                Some(PutOff::BehindOther | PutOff::UntilTurn) => break,
                Some(PutOff::ForMemory(no_room)) => return Err(no_room),
            }
        }
        // It waits for its turn.
        Err(NoRoom::Wait(0))
    };
    steps.decide(steps.weight, attempts).await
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

/// A write whose first attempt is a [tentative](Tentative) command, because it waits for no other request.
pub struct FirstAttempt<'a, D> {
    pub key: (&'a [u8], KeyHash),
    pub change: Arc<D>,
    pub request_bytes: usize,
    /// Whether later writes of its key may share its rounds.
    pub is_queued: bool,
    pub rank: Rank,
}

impl<D: RunAhead> FirstAttempt<'_, D> {
    /// Adds the command to the pipeline. `tentative` makes what answers it.
    #[inline]
    pub fn send<F: Format, T: Tentative + 'static>(
        self,
        format: F,
        budget: &CoreBudget,
        pipeline: &mut Pipeline<F>,
        tentative: impl FnOnce(Arc<Attempt<D>>) -> T,
    ) {
        // Behind unwritten replies, its messages would wait for the client, and other publishers for them.
        let mode = match pipeline.is_waiting() {
            true => ReplyMode::Ahead,
            false => ReplyMode::InTurn {
                request_bytes: self.request_bytes,
            },
        };
        // A write that arrives after this one has left comes too late for its rounds.
        let may_share = self.is_queued && !pipeline.responses.is_for_lone_request;
        let queued = may_share.then(|| Rc::new(QueuedWrite::after(None)));
        let memory = ReplyMemory::new(budget.budget(), mode);
        let attempt = Attempt::new(self.change, memory, [queued.as_deref(), None]);
        let command = hashed_command(self.key, Arc::clone(&attempt) as _);
        let (write, rank) = (Arc::new(tentative(attempt)), self.rank);
        pipeline.note_key(command.hash, command.key);

        pipeline.add_tentative(
            &command,
            format,
            Trial {
                write,
                queued,
                rank,
            },
        );
    }
}

impl<D: RunAhead> Attempt<D> {
    pub fn new(
        change: Arc<D>,
        memory: ReplyMemory,
        [write, before]: [Option<&QueuedWrite>; 2],
    ) -> Arc<Self> {
        Arc::new(Self {
            change,
            is_ahead: memory.is_ahead(),
            overtakes: memory.is_ahead().into(),
            memory: memory.into(),
            decided: write.map(|it| Arc::clone(&it.decided)),
            before: before.map(|it| Arc::clone(&it.decided)),
            put_off: Shared::default(),
        })
    }

    /// Tells `write` how the attempt has ended. Returns why it was put off, if it was.
    pub fn conclude(
        &self,
        outcome: Outcome<ValueView<'_>>,
        write: Option<&QueuedWrite>,
    ) -> Option<PutOff> {
        match (outcome, self.put_off.get().take()) {
            (Outcome::Unmet { .. }, Some(put_off)) => {
                write.inspect(|write| write.set_sent(false));
                Some(put_off)
            }
            (Outcome::Stored(_) | Outcome::Deleted(_) | Outcome::Unmet { .. }, None) => {
                write.inspect(|write| write.note_done());
                None
            }
            _ => None,
        }
    }

    /// Whether its last decision was put off. Ask before it is [concluded](Self::conclude).
    pub fn is_put_off(&self) -> bool {
        self.put_off.get().is_some()
    }

    /// Whether it is judged by what it makes of the item, so that no owner can decide for it.
    fn is_judged_by_item(&self) -> bool {
        D::IS_JUDGED && self.overtakes.load(Relaxed)
    }

    fn check_order(&self) -> Result<(), PutOff> {
        match self.is_ahead && self.before.as_ref().is_some_and(|it| !it.holds()) {
            true => Err(PutOff::BehindOther),
            false => Ok(()),
        }
    }

    fn judge(&self, present: Option<Present<'_>>, made: Option<&Made<'_>>) -> Result<(), PutOff> {
        match D::IS_JUDGED && self.is_ahead && !self.change.may_run_ahead(present, made) {
            true => Err(PutOff::UntilTurn),
            false => Ok(()),
        }
    }

    fn reserve(&self, bytes: usize) -> Result<(), PutOff> {
        match D::HAS_REPLY || self.is_ahead {
            true => self.memory.get().admit(bytes).map_err(PutOff::ForMemory),
            false => Ok(()),
        }
    }

    fn try_decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Result<Made<'static>, Unchanged>, PutOff> {
        self.check_order()?;
        let is_judged = D::IS_JUDGED && self.is_ahead;
        // Scripts share batches. After a slow one, other clients get a turn before each further one.
        if is_judged && (present.is_some_and(|it| it.is_stub()) || self.change.was_slow()) {
            return Err(PutOff::UntilTurn);
        }
        let made = self.change.decide(present, now);
        match self.is_judged_by_item() {
            true => self.judge(present, made.as_ref().ok())?,
            false => self.judge(None, None)?,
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
        debug_assert!(
            tried.is_err() || self.check_order().is_ok(),
            "it would overtake a write that was put off"
        );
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

    fn read_level(&self) -> Option<Consistency> {
        self.change.read_level().filter(|_| !self.is_put_off())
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
        // The writes behind one that is put off do not run, so they can all learn that in one round.
        self.change.was_slow() && !self.is_put_off()
    }

    fn needs_elements(&self) -> bool {
        !self.is_judged_by_item() && self.change.needs_elements()
    }

    fn works_on_parts(&self) -> bool {
        self.change.works_on_parts()
    }

    fn takes_stub(&self) -> bool {
        self.change.takes_stub()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        !self.is_judged_by_item() && self.change.delegate(request)
    }

    fn adopt(&self, report: &[u8]) -> bool {
        let allowed = (self.check_order()).and_then(|()| self.reserve(report.len()));
        let adopted = allowed.map(|()| self.change.adopt(report));
        let judged = adopted.and_then(|adopted| self.judge(None, None).map(|()| adopted));
        self.note(judged).unwrap_or(false)
    }
}
