//! Has a large command take its [working memory](working) before it copies or builds anything.

use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::command::{Command, Run};
use super::{Job, Steps};
use crate::budget::working::{self, COUNTED_BYTES_MIN, WorkingGrant};
use crate::budget::{Budget, CoreBudget};
use crate::redis::parser::Args;
use crate::server::connection::Next;
use crate::server::memory_queue::wait_to_work;
use crate::telemetry::latency::Operation;
use crate::update::Shared;

/// The working memory of a connection's next request.
#[derive(Debug, Default)]
pub struct Admission {
    /// Whatever outlasts the request's handler takes this along.
    pub grant: Option<Arc<WorkingGrant>>,
    /// What the large commands of the open transaction will need.
    queued_bytes: usize,
    /// Whether the last request has the node's turn. It keeps that until its reply, which must not wait for a later one.
    has_turn: bool,
    /// That turn, wherever it is kept.
    pub turn: Weak<WorkingGrant>,
    /// Where the job that waits for it leaves it.
    awaited: Option<Rc<Shared<Option<WorkingGrant>>>>,
}

impl Admission {
    /// Whether a request of this length has to be [admitted](Self::admit).
    #[inline]
    pub fn concerns(&self, length: usize) -> bool {
        length + self.queued_bytes >= COUNTED_BYTES_MIN || self.has_turn
    }

    /// Returns the step to take before the request is handled again, unless it may run. It stays in its
    /// connection's buffer meanwhile. `is_first` if all earlier replies are written.
    #[cold]
    pub fn admit(
        &mut self,
        (command, args): (&Command, Args<'_>),
        is_in_multi: bool,
        is_first: bool,
        budget: &CoreBudget,
    ) -> Option<Next<Job>> {
        if std::mem::take(&mut self.has_turn) && !is_first {
            return Some(Next::Drain);
        }
        let bytes = match is_in_multi {
            true if command.name == "exec" => self.queued_bytes,
            true => {
                self.queued_bytes += needs(command, args)?;
                return None;
            }
            false => {
                self.queued_bytes = 0;
                needs(command, args)?
            }
        };
        let awaited = self.awaited.take().and_then(|it| it.get().take());
        let may_take_turn = is_first && budget.working_queue().is_empty();
        self.grant = (awaited
            .or_else(|| WorkingGrant::try_take(budget.budget(), bytes, may_take_turn)))
        .map(Arc::new);
        match &self.grant {
            Some(grant) => {
                self.has_turn = grant.has_turn();
                if self.has_turn {
                    self.turn = Arc::downgrade(grant);
                }
                None
            }
            None if !is_first => Some(Next::Drain),
            None => {
                let awaited = Rc::clone(self.awaited.insert(Rc::default()));
                Some(Next::Run(Job::new(Operation::Put, 0, async move |steps| {
                    steps.operation = None;
                    let grant = wait(steps, bytes).await;
                    *awaited.get() = grant;
                })))
            }
        }
    }
}

/// `None` if the buffers count all that a request takes.
fn needs(command: &Command, args: Args<'_>) -> Option<usize> {
    let builds = match command.run {
        Run::ReadModifyWrite(_) | Run::Query(_) => true,
        Run::OnKey(_) => command.works_on_parts || command.also_reads(args),
        _ => false,
    };
    (builds && args.size() >= COUNTED_BYTES_MIN).then(|| working::estimate(args.size(), args.len()))
}

/// Takes the working memory of a job, which must hold none.
async fn wait(steps: &mut Steps<'_>, bytes: usize) -> Option<WorkingGrant> {
    let mut grant = WorkingGrant::try_take(steps.budget().budget(), bytes, false);
    if grant.is_none() {
        steps.wait_for_turn().await;
        let memory = steps.memory();
        (steps.wait(async { grant = Some(wait_to_work(memory.core(), bytes).await) })).await;
    }
    grant
}

/// The working memory of a job that learns what it needs from its keys. A decision cannot wait, so it takes
/// the memory if that is free, and otherwise notes what is lacking.
#[derive(Debug)]
pub struct JobMemory {
    budget: Arc<Budget>,
    may_take_turn: bool,
    grant: Shared<Option<WorkingGrant>>,
    pub lacking: Shared<Option<usize>>,
}

impl JobMemory {
    /// Decisions get only weak references, because their batches outlast the job.
    pub fn new(steps: &Steps<'_>) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(steps.budget().budget()),
            may_take_turn: !steps.is_ahead() && steps.budget().working_queue().is_empty(),
            grant: Shared::default(),
            lacking: Shared::default(),
        })
    }

    /// Returns whether the job may take `bytes` in all. If not, it holds none.
    pub fn try_cover(&self, bytes: usize) -> bool {
        let mut grant = self.grant.get();
        let mut is_covered = bytes < working::estimate(COUNTED_BYTES_MIN, 0)
            || grant.as_ref().is_some_and(|it| it.covers(bytes));
        if !is_covered {
            *grant = None;
            *grant = WorkingGrant::try_take(&self.budget, bytes, self.may_take_turn);
            is_covered = grant.is_some();
        }
        *self.lacking.get() = (!is_covered).then_some(bytes);
        is_covered
    }

    /// Waits until it may.
    pub async fn cover(&self, bytes: usize, steps: &mut Steps<'_>) {
        if !self.try_cover(bytes) {
            let grant = wait(steps, bytes).await;
            (*self.grant.get(), *self.lacking.get()) = (grant, None);
        }
    }

    /// Trades what the job holds for `bytes`, if those are free.
    pub fn shrink_to(&self, bytes: usize) {
        let held = self.grant.get().take();
        if !self.try_cover(bytes) {
            *self.grant.get() = held;
        }
    }
}
