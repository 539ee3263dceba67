//! The passes of a [`Pipeline`] whose responses wait, and how those are put together in order.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::job_place::{JobPlace, Stage};
use super::joint_reads::JointRead;
use super::tentative::Trial;
use super::{
    Format, Measured, PIPELINE_BYTES_KEPT, PIPELINE_BYTES_MAX, Pipeline, Replier, Responses,
    Waiting, is_large,
};
use crate::budget::{CoreBudget, SMALL_BYTES_MAX};
use crate::clock::UnixMs;
use crate::commands::chunks::Chunks;
use crate::commands::schedule::{EntryId, Footprint, Order, Start};
use crate::commands::{Batch, Command, Outcome};
use crate::hash::CoreId;
use crate::runtime::BootNs;
use crate::server::Context;
use crate::server::pushes::Position;
use crate::store::{JUST_NOW, ValueView};

/// A connection handles no further request while so many of its passes wait. Each job ends a pass.
const PASSES_MAX: usize = 256;

/// The same for its commands, or the keys of its jobs.
const COMMANDS_MAX: usize = 1024;

/// A single node has no round trip to hide, so more would only hold more copies of values.
const SOLO_COMMANDS_MAX: usize = 64;

/// The same for the size of its requests, and of the responses behind them. That is what 16 Gbit/s
/// carry in a round trip of 2 ms.
const BYTES_MAX: usize = 4 << 20;

/// A pass copies so many bytes of responses, and takes the buffer of more.
const COPIED_BYTES_MAX: usize = 256;

/// How many empty passes are kept for the next ones.
const SPARES_MAX: usize = 4;

/// Requests that were handled together, with a job at their end if they have one.
#[derive(Debug)]
struct Pass<F> {
    /// The responses that did not have to wait.
    responses: Responses,
    waiting: Vec<Waiting<F>>,
    repliers: VecDeque<(usize, Arc<dyn Replier>)>,
    job: Option<Rc<JobPlace>>,
    /// How many of `waiting` are known to have their outcomes.
    returned: usize,
    /// The end of the pushes that are among the responses so far.
    pushes: Position,
    /// Its part of [`Passes::held`] and of [`Passes::bytes`].
    held: usize,
    bytes: usize,
    began: Option<(BootNs, UnixMs)>,
    measured: Box<Measured>,
}

/// How far [`Pipeline::complete`] has come in the oldest pass.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    waiting: usize,
    at: usize,
    shared: usize,
    /// The responses before this one were replaced by that of a joint read's job.
    replaced: usize,
    /// Whether it has stopped for lack of memory.
    needs_memory: bool,
}

#[derive(Debug)]
pub(super) struct Passes<F> {
    queue: VecDeque<Box<Pass<F>>>,
    #[allow(clippy::vec_box, reason = "a pass is large, and moves to the queue")]
    spares: Vec<Box<Pass<F>>>,
    /// The jobs of the queue, and that of the current pass.
    jobs: VecDeque<Rc<JobPlace>>,
    /// The job of the current pass, and its weight.
    job: Option<(Rc<JobPlace>, usize)>,
    /// Those of the queue and of the current pass.
    joint_reads: VecDeque<JointRead<F>>,
    /// How many passes have left the queue.
    completed: u64,
    completing: Option<Cursor>,
    /// The end of the pushes in the passes that are complete.
    pushes: Position,
    /// The memory of the queue and of the spares.
    held: usize,
    /// The size of the queue's responses, and the weight of its jobs.
    bytes: usize,
}

impl<F> Passes<F> {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            spares: Vec::new(),
            jobs: VecDeque::new(),
            job: None,
            joint_reads: VecDeque::new(),
            completed: 0,
            completing: None,
            pushes: Position::default(),
            held: 0,
            bytes: 0,
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.job.is_none()
    }

    #[inline]
    pub(super) fn held(&self) -> usize {
        self.held
    }

    pub(super) fn keep_tentative(&mut self, link: EntryId, trial: Trial) {
        self.held += trial.bytes;
        self.bytes += trial.bytes;
        self.jobs
            .push_back(Rc::new(JobPlace::new(link, Some(trial))));
    }

    pub(super) fn job(&self, entry: EntryId) -> Option<&Rc<JobPlace>> {
        let position = self.jobs.binary_search_by_key(&entry, |job| job.entry);
        self.jobs.get(position.ok()?)
    }

    /// Adds a job that earlier ones may follow already.
    pub(super) fn insert_job(&mut self, place: Rc<JobPlace>) {
        let position = self.jobs.partition_point(|job| job.entry < place.entry);
        self.jobs.insert(position, place);
    }

    pub(super) fn keep_joint_read(&mut self, read: JointRead<F>) {
        self.held += read.held;
        self.joint_reads.push_back(read);
    }

    pub(super) fn joint_read(&mut self, check: EntryId) -> Option<&mut JointRead<F>> {
        let position = self.joint_reads.binary_search_by_key(&check, |it| it.check);
        self.joint_reads.get_mut(position.ok()?)
    }

    /// The check and the places of each joint read of a pass.
    pub(super) fn joint_reads_of(
        &self,
        pass: u64,
    ) -> impl Iterator<Item = (EntryId, Range<usize>)> {
        let first = self.joint_reads.partition_point(|it| it.pass < pass);
        let reads = self.joint_reads.range(first..);
        (reads.take_while(move |it| it.pass == pass)).map(|it| (it.check, it.places()))
    }

    /// The number of the oldest pass, when it began, and its places.
    #[inline]
    pub(super) fn oldest(&self) -> Option<(u64, UnixMs, &[Waiting<F>])> {
        let pass = self.queue.front()?;
        let began = pass.began.map_or(JUST_NOW, |it| it.1);
        Some((self.completed, began, &pass.waiting))
    }

    /// The number of the current pass.
    pub(super) fn current(&self) -> u64 {
        self.completed + self.queue.len() as u64
    }

    /// The places of a pass in the queue.
    pub(super) fn waiting_of(&mut self, pass: u64) -> Option<&mut Vec<Waiting<F>>> {
        let pass = self.queue.get_mut((pass - self.completed) as usize)?;
        Some(&mut pass.waiting)
    }

    fn take_spare(&mut self) -> Box<Pass<F>> {
        let spare = self.spares.pop().inspect(|pass| self.held -= pass.held);
        spare.unwrap_or_else(|| {
            Box::new(Pass {
                responses: Responses::default(),
                waiting: Vec::new(),
                repliers: VecDeque::new(),
                job: None,
                returned: 0,
                pushes: Position::default(),
                held: 0,
                bytes: 0,
                began: None,
                measured: Box::default(),
            })
        })
    }

    /// Drops the oldest pass, which is complete.
    fn pop(&mut self) {
        let Some(mut pass) = self.queue.pop_front() else {
            return;
        };
        if pass.job.take().is_some() {
            self.jobs.pop_front();
        }
        (self.completing, self.pushes) = (None, pass.pushes);
        self.completed += 1;
        if self.joint_reads.is_empty() {
            self.joint_reads.shrink_to(SPARES_MAX);
        }
        self.held -= pass.held;
        self.bytes -= pass.bytes;
        if self.spares.len() < SPARES_MAX {
            // Only one spare keeps a large buffer.
            let kept = PIPELINE_BYTES_KEPT >> (4 * self.spares.len().min(1));
            pass.responses.clear(kept);
            pass.waiting.clear();
            pass.held = pass.responses.held();
            self.held += pass.held;
            self.spares.push(pass);
        }
    }
}

impl<F: Format> Pipeline<F> {
    /// Gives a job its place after the current pass, and moves what was noted of its request to `own`, the
    /// pipeline in which it will run.
    pub fn add_job(
        &mut self,
        footprint: &Footprint,
        order: Order,
        weight: usize,
        own: &mut Self,
    ) -> Rc<JobPlace> {
        let place = Rc::new(JobPlace::new(
            self.schedule().add_job(footprint, order),
            None,
        ));
        self.passes.jobs.push_back(Rc::clone(&place));
        self.passes.job = Some((Rc::clone(&place), weight));
        self.hand_over_request(own);
        if order != Order::Exclusive && matches!(footprint, Footprint::Keys(..)) {
            own.fanout.waypoint = self.schedule.waypoint_before(place.entry);
        }
        self.end_run((self.passes.current() + 1, 0));
        place
    }

    /// Queues the current pass. `pushes` is the end of those that have been taken.
    pub fn end_pass(&mut self, pushes: Position) {
        self.schedule();
        let mut pass = self.passes.take_spare();
        std::mem::swap(&mut pass.responses, &mut self.responses);
        if pass.responses.bytes.len() <= COPIED_BYTES_MAX {
            // The buffer that has grown for whole responses stays, or both would grow.
            std::mem::swap(&mut pass.responses.bytes, &mut self.responses.bytes);
            pass.responses.bytes.append(&mut self.responses.bytes);
        }
        std::mem::swap(&mut pass.waiting, &mut self.waiting);
        std::mem::swap(&mut pass.repliers, &mut self.repliers);
        std::mem::swap(&mut pass.measured, &mut self.measured);
        let (job, weight) = self.passes.job.take().unzip();
        (pass.job, pass.began, pass.pushes, pass.returned) = (job, self.began, pushes, 0);
        pass.held = pass.responses.held() + size_of::<(Pass<F>, Measured)>();
        pass.bytes = pass.responses.len() + weight.unwrap_or(0);
        self.passes.held += pass.held;
        self.passes.bytes += pass.bytes;

        self.passes.queue.push_back(pass);
    }

    /// Whether a further pass may begin while others wait. While memory is crowded, that window shrinks to what
    /// may pass its queue.
    pub fn has_room(&self, budget: &CoreBudget) -> bool {
        let (passes, schedule) = (&self.passes, &self.schedule);
        passes.queue.len() < PASSES_MAX
            && schedule.load()
                < if self.is_solo {
                    SOLO_COMMANDS_MAX
                } else {
                    COMMANDS_MAX
                }
            && passes.bytes + schedule.bytes() < BYTES_MAX.min(budget.passing_max())
            && !schedule.has_postponed()
            && !self.has_postponed
            && !self.is_completing()
    }

    /// Whether it takes no request for now, because it repeats reads.
    #[inline]
    pub fn repeats_reads(&self) -> bool {
        self.run.is_in_doubt()
    }

    /// Whether [`Pipeline::can_complete`] has added something that has yet to start.
    #[inline]
    pub fn has_ready(&self) -> bool {
        self.schedule.has_ready()
    }

    /// The next batch that may leave. Jobs that may go on are woken meanwhile.
    pub fn next_batch(&mut self) -> Option<Box<Batch>> {
        loop {
            // A job that has ended ahead of its turn may be gone.
            match self.schedule.next_start()? {
                Start::Batch(batch) => return Some(batch),
                Start::Job(entry) => self.start_job(entry),
                Start::Check(entry) => self.check(entry),
                Start::Turn(entry) => {
                    if let Some(job) = self.passes.job(entry) {
                        job.company.set(self.schedule.company(entry));
                        job.advance(Stage::InTurn);
                    }
                }
            }
        }
    }

    /// Whether the oldest pass has all that its responses need. While memory is scarce, those before a tentative write
    /// are enough, because it may be waiting for their memory.
    pub fn can_complete(&mut self, budget: &CoreBudget) -> bool {
        let Some(pass) = self.passes.queue.front_mut() else {
            return false;
        };
        while let Some(next) = pass.waiting.get_mut(pass.returned) {
            if !self.schedule.has_outcome(&mut next.command)
                || self.waits.hold_up(next.command.entry())
                || (next.job)
                    .is_some_and(|it| !self.schedule.has_ended(it) || self.waits.hold_up(it))
            {
                let written = self.passes.completing.map_or(0, |it| it.waiting);
                let goes_on = next.job.is_some() && pass.returned > written && !budget.is_roomy();
                return goes_on && !self.run.is_in_doubt();
            }
            pass.returned += 1;
        }
        let is_over = |entry| self.schedule.has_ended(entry) && !self.waits.hold_up(entry);
        pass.job.as_ref().is_none_or(|it| is_over(it.entry))
            && (self.is_completing() || self.settle_run())
    }

    /// Whether [`Pipeline::complete`] has stopped within a pass.
    #[inline]
    pub fn is_completing(&self) -> bool {
        self.passes.completing.is_some()
    }

    /// Whether the next response of [`Pipeline::complete`] has to wait for memory.
    #[inline]
    pub fn needs_memory(&self) -> bool {
        (self.passes.completing).is_some_and(|cursor| cursor.needs_memory)
    }

    /// That response's read, if its value was not copied and it has to be repeated.
    pub fn postponed_read(&self) -> Option<Command<'_>> {
        let waiting = &self.passes.queue.front()?.waiting;
        let next = waiting.get(self.passes.completing?.waiting)?;
        self.schedule.postponed(next.command)
    }

    /// The end of the pushes among the responses that are complete.
    pub fn completed_pushes(&self) -> Position {
        self.passes.pushes
    }

    /// Turns to the oldest pass, which [can be completed](Pipeline::can_complete). From here on
    /// [`Pipeline::measured`] is that of this pass.
    pub fn begin_completing(&mut self) {
        if let Some(pass) = self.passes.queue.front_mut() {
            self.passes.completing = Some(Cursor::default());
            std::mem::swap(&mut self.measured, &mut pass.measured);
            self.measured.response_at = self.responses.len();
            self.began = pass.began;
            self.responses.is_for_lone_request = pass.responses.is_for_lone_request;
            self.responses.take_counts(&mut pass.responses);
        }
    }

    /// Appends the responses of that pass, as many as one write takes. If it [stops
    /// early](Pipeline::is_completing), the caller writes the responses and calls this again. `repeated` is
    /// the outcome of the [postponed read](Pipeline::postponed_read).
    pub fn complete(
        &mut self,
        core: CoreId,
        context: &Context<'_>,
        mut repeated: Option<(&[u8], Outcome<ValueView<'_>>)>,
    ) {
        let Self {
            responses,
            schedule,
            passes,
            measured,
            shares,
            is_crowded,
            is_abandoned,
            ..
        } = self;
        let (Some(pass), Some(cursor)) = (passes.queue.front_mut(), &mut passes.completing) else {
            return;
        };
        let Pass {
            responses: between,
            waiting,
            repliers,
            returned,
            ..
        } = &mut **pass;
        while let Some(next) = waiting.get_mut(cursor.waiting) {
            if responses.len() > PIPELINE_BYTES_MAX || cursor.waiting == *returned {
                return;
            }
            if next.job.is_some()
                && let Some(read) =
                    (passes.joint_reads).pop_front_if(|it| Some(it.check) == next.job)
            {
                passes.held -= read.held;
                let place = passes.jobs.pop_front_if(|it| it.entry == read.check);
                let again = [read.repeated, place].into_iter().flatten();
                let mut again = again.filter_map(|it| it.take_response());
                if let Some(again) = again.find(|it| !it.is_empty()) {
                    let (start, end) = (read.responses.start, read.responses.end);
                    responses.append_from(between, cursor.at, start.at, &mut cursor.shared);
                    responses.append(again);
                    (cursor.at, cursor.shared, cursor.replaced) = (end.at, end.shared, end.waiting);
                }
            }
            let is_replaced = cursor.waiting < cursor.replaced;
            if !is_replaced {
                if cursor.at < next.at || between.has_shared() {
                    responses.append_from(between, cursor.at, next.at, &mut cursor.shared);
                }
                cursor.at = next.at;
            }
            // Every batch comes back with all its outcomes.
            let nothing = Outcome::TooFewOwners {
                reached: 0,
                needed: 1,
            };
            let outcome = match repeated {
                None => schedule.outcome(next.command),
                Some(_) => repeated.take(),
            };
            let (key, outcome) = outcome.unwrap_or((&[], nothing));
            let has_waited = std::mem::take(&mut cursor.needs_memory);
            let has_replier = repliers.front().is_some_and(|it| it.0 == cursor.waiting);
            let is_built_from_large =
                || (has_replier || next.format.copies_value()) && is_large(&outcome);
            let is_postponed = schedule.is_postponed(next.command);
            let is_skipped = *is_abandoned && (is_postponed || is_built_from_large());
            // Memory may have filled since a value was copied or computed.
            let lacks_room = || !*is_abandoned && lacks_room(&outcome, responses);
            let needs_memory =
                is_postponed || *is_crowded && (is_built_from_large() || lacks_room());
            if needs_memory && !has_waited && !is_skipped && !is_replaced {
                cursor.needs_memory = true;
                return;
            }
            cursor.waiting += 1;
            responses.events.running = next.counted_as;
            let via = schedule.via(next.command, core);
            measured.tally.count(next.format.operation(), via);
            if let Some(recording) = &mut next.recording {
                recording.note(key, next.format, &outcome);
                recording.response_at = responses.bytes.len();
            }
            let (weight, response_at) = (
                super::blame::weight(next.format, &outcome),
                responses.bytes.len(),
            );
            if let Outcome::Found(found) = &outcome
                && Chunks::may_have(found.value.bytes())
                && let Some((chunk, range)) = schedule.chunked(next.command)
            {
                responses.offered = Some((Arc::clone(chunk), range));
            }
            match repliers.pop_front_if(|_| has_replier) {
                _ if let Some(place) =
                    passes.jobs.pop_front_if(|it| Some(it.entry) == next.job)
                    && let Some(trial) = &place.trial =>
                {
                    passes.held -= trial.bytes;
                    passes.bytes -= trial.bytes;
                    match place.take_response() {
                        None => trial.write.reply(key, &[], outcome, responses, context),
                        Some(of_job) => responses.append(of_job),
                    }
                }
                _ if is_skipped => {}
                _ if is_replaced => count_only(next.format, (key, outcome), responses, context),
                None => next.format.write(key, outcome, responses, context),
                Some((_, replier)) => replier.reply(
                    key,
                    schedule.query(next.command),
                    outcome,
                    responses,
                    context,
                ),
            }
            responses.offered = None;
            let weight = weight + responses.bytes.len().saturating_sub(response_at) as u64;
            measured.weigh(next.counted_as, key, via, weight);
            shares.add(next.counted_as, weight);

            schedule.answered(next.command);
            if let Some(mut recording) = next.recording.take() {
                recording.note_response::<F>(via, responses);
                measured.answered.push(*recording);
            }
        }
        let end = between.bytes.len();
        responses.append_from(between, cursor.at, end, &mut cursor.shared);
        // A job that waits for all other requests follows this pass, and counts as its last command.
        responses.events.running = between.events.running;
        if let Some(of_job) = pass.job.as_ref().and_then(|job| job.take_response()) {
            responses.append(of_job);
        }
        passes.pop();
    }
}

/// Counts what a response would count, without writing it.
#[cold]
fn count_only(
    format: impl Format,
    (key, outcome): (&[u8], Outcome<ValueView<'_>>),
    responses: &mut Responses,
    context: &Context<'_>,
) {
    let mut discarded = Responses::default();
    discarded.events.running = responses.events.running;
    format.write(key, outcome, &mut discarded, context);
    responses.take_counts(&mut discarded);
}

/// Whether an outcome has large bytes of its own, for which the responses have no room.
fn lacks_room(outcome: &Outcome<ValueView<'_>>, responses: &Responses) -> bool {
    let bytes = match outcome {
        Outcome::Computed(found) => found.value.bytes().len(),
        Outcome::Found(found) if !is_large(outcome) => found.value.bytes().len(),
        _ => 0,
    };
    bytes > SMALL_BYTES_MAX && !responses.has_room_for(bytes)
}
