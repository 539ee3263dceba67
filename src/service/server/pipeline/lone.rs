//! A *lone request*: one command that waits while its connection has no other, as most do.
//!
//! It needs no order, so it stays out of the [`Schedule`], and waits as a small record while its pipeline serves
//! other connections. It becomes an ordinary request of a pipeline if a second one arrives, if memory is crowded,
//! or if its outcome leaves something to do.

use std::sync::Arc;

use super::tentative::Trial;
use super::{Format, Pipeline, Replier, Subject};
use crate::clock::UnixMs;
use crate::commands::schedule::Packed;
use crate::commands::{Batch, Outcome, Schedule, Via};
use crate::hash::CoreId;
use crate::runtime::BootNs;
use crate::server::Context;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::latency::Operation;

/// The most bytes that may stand around its response, such as memcached's `END` or a transaction's `QUEUED`s.
const FRAMING_BYTES_MAX: usize = 64;

/// A response of up to so many bytes takes about as long to write as the clock takes to read.
const BRIEF_BYTES_MAX: usize = 1 << 10;

/// What writes a response.
#[derive(Debug)]
pub(super) enum Writer {
    Format,
    Replier(Arc<dyn Replier>),
    Tentative(Trial),
}

/// The first command of a pipeline, while its schedule does not know of it.
#[derive(Debug)]
pub(super) struct First<F> {
    pub(super) packed: Packed,
    pub(super) writer: Writer,
    format: F,
    counted_as: CommandIndex,
    /// Its place in [`Responses::bytes`](super::Responses::bytes).
    at: usize,
}

/// All that a lone request holds while its batch is away.
#[derive(Debug)]
pub struct Lone<F> {
    first: First<F>,
    framing: [u8; FRAMING_BYTES_MAX],
    framing_len: u8,
    is_for_lone_request: bool,
    began: Option<(BootNs, UnixMs)>,
    subject: Option<Subject>,
    request_bytes: usize,
    worked_ns: u64,
}

/// For measuring only: how a lone request was answered.
#[derive(Clone, Copy, Debug)]
pub struct LoneAnswer {
    pub command: CommandIndex,
    pub operation: Operation,
    pub via: Via,
    /// Whether writing its response was too little work to be timed.
    pub is_brief: bool,
}

impl<F: Format> Pipeline<F> {
    /// The commands and jobs of all passes.
    #[inline(always)]
    pub fn schedule(&mut self) -> &mut Schedule {
        if self.first.is_some() {
            self.schedule_first();
        }
        &mut self.schedule
    }

    /// For a request that asks what it would wait for.
    pub fn claimed_schedule(&mut self) -> &Schedule {
        self.schedule().claim_for_reads();
        &self.schedule
    }

    pub fn schedule_and_responses(&mut self) -> (&Schedule, &mut super::Responses) {
        self.claimed_schedule();
        (&self.schedule, &mut self.responses)
    }

    #[inline(never)]
    fn schedule_first(&mut self) {
        if let Some((first, batch)) = self.first.take() {
            self.adopt(first, Some(batch));
        }
    }

    /// Whether the command that is being handled may turn out to be a lone request.
    #[inline]
    pub(super) fn may_be_lone(&self) -> bool {
        self.measured.keyed == 1 && !self.is_waiting() && self.fanout.context.is_none()
    }

    /// Keeps such a command out of the schedule for now.
    #[inline]
    pub(super) fn hold_first(
        &mut self,
        (batch, packed): (Box<Batch>, Packed),
        format: F,
        writer: Writer,
    ) {
        let first = First {
            packed,
            writer,
            format,
            counted_as: self.responses.events.running,
            at: self.responses.bytes.len(),
        };
        self.first = Some((first, batch));
    }

    fn adopt(&mut self, first: First<F>, batch: Option<Box<Batch>>) {
        let (command, job) = match first.writer {
            Writer::Format => (self.schedule.adopt(first.packed, batch), None),
            Writer::Replier(replier) => {
                self.repliers.push_back((0, replier));
                (self.schedule.adopt(first.packed, batch), None)
            }
            Writer::Tentative(trial) => {
                let link = self.schedule.adopt_tentative(first.packed, batch);
                self.passes.keep_tentative(link.entry(), trial);
                (link, Some(link.entry()))
            }
        };
        self.waiting.push(super::Waiting {
            at: first.at,
            command,
            job,
            format: first.format,
            counted_as: first.counted_as,
            recording: None,
        });
        self.note_in_run(first.packed.is_plain_read);
    }

    /// Whether the current pass is a lone request.
    #[inline]
    pub fn has_lone(&self) -> bool {
        self.first.is_some()
            && self.responses.len() <= FRAMING_BYTES_MAX
            && !self.closes
            && !self.is_crowded
    }

    /// Takes that request with the batch to send, and leaves the pipeline empty.
    #[inline(always)]
    pub fn take_lone(&mut self) -> Option<(Lone<F>, Box<Batch>)> {
        let (first, mut batch) = self.first.take()?;
        batch.close_lone();
        let (bytes, mut framing) = (&self.responses.bytes, [0; FRAMING_BYTES_MAX]);
        if !bytes.is_empty() {
            framing[..bytes.len()].copy_from_slice(bytes);
        }
        let lone = Lone {
            first,
            framing,
            framing_len: bytes.len() as u8,
            is_for_lone_request: self.responses.is_for_lone_request,
            began: self.began,
            subject: self.measured.subject,
            request_bytes: self.measured.bytes,
            worked_ns: self.measured.worked_ns,
        };
        self.responses.clear(super::PIPELINE_BYTES_KEPT);
        Some((lone, batch))
    }

    /// Gives an empty pipeline what the one that handled the request had measured. Its key is in its batch.
    #[inline]
    fn begin_with(&mut self, lone: &Lone<F>) {
        self.begin();
        self.began = lone.began;
        self.responses.is_for_lone_request = lone.is_for_lone_request;
        self.responses.events.running = lone.first.counted_as;
        let measured = &mut self.measured;
        (measured.subject, measured.bytes, measured.worked_ns) =
            (lone.subject, lone.request_bytes, lone.worked_ns);
    }

    /// Makes a lone request the current pass of an empty pipeline. Its batch has yet to be put back.
    #[inline(never)]
    pub fn resume(&mut self, lone: Lone<F>) {
        self.begin_with(&lone);
        self.responses.bytes.extend_from_slice(lone.framing());
        self.adopt(lone.first, None);
    }

    /// Writes the response to a lone request into an empty pipeline. If that takes more than the batch that has
    /// returned, it [resumes](Pipeline::resume) the request instead.
    #[inline(always)]
    pub fn complete_lone(
        &mut self,
        lone: Lone<F>,
        batch: Box<Batch>,
        core: CoreId,
        context: &Context<'_>,
    ) -> Option<LoneAnswer> {
        let answer = self.answer(&lone, &batch, core, context);
        if answer.is_some() {
            self.schedule.recycle(batch);
        } else {
            self.resume(lone);
            self.schedule.put_back(batch);
        }
        answer
    }

    #[inline(always)]
    fn answer(
        &mut self,
        lone: &Lone<F>,
        batch: &Batch,
        core: CoreId,
        context: &Context<'_>,
    ) -> Option<LoneAnswer> {
        let (first, (key, outcome, via)) = (&lone.first, batch.lone_outcome(core)?);
        let replier: Option<&dyn Replier> = match &first.writer {
            _ if self.is_crowded || matches!(outcome, Outcome::OverBudget) => return None,
            Writer::Format => None,
            Writer::Replier(replier) => Some(&**replier),
            Writer::Tentative(trial) if !trial.write.needs_job(&outcome) => Some(&*trial.write),
            Writer::Tentative(_) => return None,
        };
        self.begin_with(lone);
        self.measured.note_first_key(first.counted_as, key);
        let is_simple = replier.is_none() && !super::is_large(&outcome);
        let (responses, (before, behind)) =
            (&mut self.responses, lone.framing().split_at(first.at));
        responses.bytes.extend_from_slice(before);
        match replier {
            None => first.format.write(key, outcome, responses, context),
            Some(replier) => replier.reply(key, batch.query(0), outcome, responses, context),
        }
        responses.bytes.extend_from_slice(behind);
        Some(LoneAnswer {
            command: first.counted_as,
            operation: first.format.operation(),
            via,
            is_brief: is_simple && responses.len() <= BRIEF_BYTES_MAX,
        })
    }
}

impl<F> First<F> {
    /// Its memory use, without its large value.
    #[inline]
    pub(super) fn held(&self) -> usize {
        match &self.writer {
            Writer::Tentative(trial) => self.packed.batch_bytes + trial.bytes,
            _ => self.packed.batch_bytes,
        }
    }
}

impl<F> Lone<F> {
    /// See [`Pipeline::held`].
    #[inline]
    pub fn held(&self) -> usize {
        self.first.held()
    }

    /// See [`Pipeline::value_bytes`].
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.first.packed.value_bytes
    }

    #[inline]
    fn framing(&self) -> &[u8] {
        &self.framing[..self.framing_len.into()]
    }
}
