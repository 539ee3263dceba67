//! Runs a conditional write ahead of the connection's earlier requests on other keys.
//!
//! Only its decision shows whether that is allowed. If not, the write is *put off*: it changes nothing,
//! and a job decides it again in its turn. That happens in these cases:
//!
//! - It is a script that has messages to send, which follow all earlier requests.
//! - It is a script, and its core's last one was slow. Scripts share batches, so other clients would get no turn.
//! - Its reply is large, and the node has little memory for replies that wait, or
//!   [none for it even in its turn](crate::reply_memory).
//! - It is a tentative command, and has more to do to its key than this write.

use std::sync::{Arc, OnceLock};

use super::{Shared, command};
use crate::branches::{Branch, reached};
use crate::budget::{CopyGrant, OverBudget};
use crate::clock::UnixMs;
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commands::{CommandId, Outcome};
use crate::job::{IfOverBudget, Steps};
use crate::mutation::{Mutation, planted};
use crate::reply_memory::{NoRoom, ReplyMemory};

/// A conditional write that can be tried ahead of its turn.
pub trait RunAhead: Decide + 'static {
    /// Whether a run can be slow.
    const IS_SCRIPT: bool = false;

    /// The size of the reply that the last decision has left.
    fn reply_bytes(&self) -> usize {
        0
    }

    /// Frees that reply, because it is written or its decision does not count.
    fn drop_reply(&self) {}

    /// Whether that decision is all that the request does to its key.
    fn is_final(&self) -> bool {
        true
    }

    /// Whether that decision leaves work that must follow all earlier requests, such as messages to send.
    fn goes_on(&self) -> bool {
        false
    }
}

/// One attempt at a write.
#[derive(Debug)]
pub(super) struct Attempt<D> {
    pub change: Arc<D>,
    /// Whether later commands on its key may be on their way behind it.
    is_tentative: bool,
    is_ahead: bool,
    memory: Shared<ReplyMemory>,
    /// The first verdict stands. Decisions that disagreed could send each other into further rounds for ever.
    pub put_off: OnceLock<NoRoom>,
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
    let attempt = async |steps: &mut Steps<'_, F>, memory: ReplyMemory| {
        let attempt = Attempt::new(Arc::clone(change), memory, false);
        let asked = ask_now(key, Arc::clone(&attempt) as _, steps).await;
        match (steps.outcome(asked), attempt.put_off.get()) {
            (Outcome::PutOff, Some(&no_room)) => Err(no_room),
            _ => Ok(asked),
        }
    };
    steps.decide(steps.weight, attempt).await
}

/// Runs a conditional write as a step of a job, whatever earlier requests have yet to end.
async fn ask_now<F>(key: &[u8], change: Arc<dyn Decide>, steps: &mut Steps<'_, F>) -> CommandId {
    let asked = steps.fanout().ask(command(key, change));
    steps.run(IfOverBudget::Retry).await;
    asked
}

impl<D: RunAhead> Attempt<D> {
    pub fn new(change: Arc<D>, memory: ReplyMemory, is_tentative: bool) -> Arc<Self> {
        Arc::new(Self {
            change,
            is_tentative,
            is_ahead: memory.is_ahead(),
            memory: memory.into(),
            put_off: OnceLock::new(),
        })
    }

    /// What pays for its reply. Both must go with the response: its batch keeps the attempt until all commands are answered.
    #[inline]
    pub fn take_grant(&self) -> Option<CopyGrant> {
        self.memory.get().grant.take()
    }

    fn is_put_off(&self) -> bool {
        self.put_off.get().is_some() && !planted(Mutation::ForgetPutOff)
    }

    #[cold]
    fn put_off(&self, reason: Branch, until: NoRoom) -> Unchanged {
        reached(reason);
        self.change.drop_reply();
        self.put_off.get_or_init(|| until);
        Unchanged::PutOff
    }

    /// Whether the decision that has just been made may count.
    fn judge(&self, reply_bytes: usize) -> Result<(), Unchanged> {
        if self.is_tentative && !self.change.is_final() {
            return Err(self.put_off(Branch::PutOffUnfinished, NoRoom::TURN));
        }
        if self.is_ahead && self.change.goes_on() {
            return Err(self.put_off(Branch::PutOffForTurn, NoRoom::TURN));
        }
        let admitted = self.memory.get().admit(reply_bytes);
        admitted.map_err(|it| self.put_off(Branch::PutOffForMemory, it))
    }
}

impl<D: RunAhead> Decide for Attempt<D> {
    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        if self.is_put_off() {
            return Err(Unchanged::PutOff);
        }
        if D::IS_SCRIPT && self.is_ahead && self.change.was_slow() {
            return Err(self.put_off(Branch::PutOffAfterSlowScript, NoRoom::TURN));
        }
        let made = self.change.decide(present, now);
        self.judge(self.change.reply_bytes()).and(made)
    }

    fn inputs(&self) -> Inputs {
        let inputs = self.change.inputs();
        Inputs {
            elements: inputs.elements && !self.is_put_off(),
            read_level: inputs.read_level.filter(|_| !self.is_put_off()),
            ..inputs
        }
    }

    fn was_slow(&self) -> bool {
        self.change.was_slow() && self.put_off.get().is_none()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        self.change.delegate(request)
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        if self.is_put_off() {
            return Err(Unchanged::PutOff);
        }
        let adopted = self.change.adopt(report);
        self.judge(report.len()).and(adopted)
    }
}
