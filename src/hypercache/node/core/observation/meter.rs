//! Measures one core: how long requests take, which are slow, how late its ticks are, and which
//! pieces of work block it ([`super::stalls`]).
//!
//! The clock is read per pipeline, not per request: at the first request, after the local
//! responses, and after the remaining ones. Cluster time is derived from the same reading.
//!
//! All slow requests are counted. Logging is limited to `HYPERCACHE_SLOW_REQUEST_LOGS` lines per
//! second per core, because it would make a slow node slower. Each line reports how many were
//! suppressed.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::stalls::{Length, SUSPICIOUS, StallWatch};
use crate::bytes::Excerpt;
use crate::clock::UnixMs;
use crate::commands::Via;
use crate::hash::CoreId;
use crate::node::core::connection::{ConnectionState, Source};
use crate::runtime::{self, BootNs, ClusterClock};
use crate::server::Pipeline;
use crate::server::pipeline::{Format, LoneAnswer, LongBody, Subject};
use crate::settings::Settings;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::latency::Operation;
use crate::telemetry::live;
use crate::telemetry::slow_log::SlowRequest;
use crate::telemetry::work::Work;

/// Pieces of work with more CPU time are logged.
const BLOCKED: Duration = Duration::from_millis(10);

/// Handing smaller requests to other cores is too little work to read the clock for.
const TIMED_REQUEST_BYTES_MIN: usize = 4 << 10;

const BLOCKED_LOGS_PER_SECOND: u32 = 1;

/// A piece of work in progress.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    work: Work,
    pub began: BootNs,
    /// The thread's CPU time when it began, if that was read.
    cpu: Option<Duration>,
}

pub struct Meter {
    core: CoreId,
    counters: Arc<CoreCounters>,
    clock: ClusterClock,
    slow_logs: RefCell<LogLimit>,
    watch: StallWatch,
    blocked_logs: RefCell<LogLimit>,
    /// The CPU time that busy polling has taken.
    polling: Cell<Duration>,
    /// The thread's other CPU time when it was last read.
    cpu: Cell<Duration>,
    /// How long the thread had waited for a CPU by then.
    waited: Cell<Duration>,
}

impl Meter {
    pub fn new(
        core: CoreId,
        counters: Arc<CoreCounters>,
        settings: &Settings,
        clock: ClusterClock,
    ) -> Self {
        let now = Instant::now();
        live::set_slow_request(Some(settings.slow_request).filter(|it| !it.is_zero()));
        Self {
            core,
            counters,
            clock,
            slow_logs: RefCell::new(LogLimit::new(settings.slow_request_logs, now)),
            watch: StallWatch::new(now),
            blocked_logs: RefCell::new(LogLimit::new(BLOCKED_LOGS_PER_SECOND, now)),
            polling: Cell::default(),
            cpu: Cell::new(runtime::thread_cpu()),
            waited: Cell::new(runtime::thread_waited()),
        }
    }

    /// The boot clock, and cluster time.
    #[inline]
    pub fn now(&self) -> (BootNs, UnixMs) {
        let now = BootNs::now();
        (now, self.clock.at_boot_ms(now.as_ms()))
    }

    /// Call it after a long time without work.
    pub fn catch_up(&self) {
        self.waited.set(runtime::thread_waited());
    }

    /// Records that housekeeping came `late`.
    pub fn tick(&self, now: Instant, late: Duration) {
        self.counters.stall_us.add(late.as_micros() as u64);
        self.note_late(late);
        self.watch.tick(now, &self.counters.work);
    }

    /// Records CPU time in which the core polled and found nothing.
    pub fn polled(&self, cpu: Duration) {
        self.polling.set(self.polling.get() + cpu);
    }

    /// The thread's CPU time without polling, which would pass for work of the next piece.
    fn busy_cpu(&self) -> Duration {
        runtime::thread_cpu().saturating_sub(self.polling.get())
    }

    pub fn publish_cpu(&self) {
        let counters = &self.counters;
        let [busy, polling] =
            [self.busy_cpu(), self.polling.get()].map(|cpu| cpu.as_micros() as u64);
        // Polling is timed by the steady clock, so it may include a moment in which the thread did not run.
        let busy = busy.max(counters.busy_us.get());
        counters.busy_us.set(busy);
        counters.polling_us.set(polling);
        counters.cpu_us.set(busy + polling);
    }

    /// Records that a timer fired `late`.
    fn note_late(&self, late: Duration) {
        let worst = self.watch.note_late(late);
        self.counters.stall_us_max.set(worst.as_micros() as u64);
    }

    /// Records how late a piece of work begins. Must be called some ten times a second while
    /// there is work.
    pub fn note_late_piece(&self, expected: Instant) {
        self.note_late(expected.elapsed());
        self.waited.set(runtime::thread_waited());
    }

    /// Begins a piece of work that is rare or long: its CPU time is measured exactly.
    pub fn begin(&self, work: Work) -> Piece {
        let cpu = self.busy_cpu();
        self.cpu.set(cpu);
        Piece {
            work,
            began: BootNs::now(),
            cpu: Some(cpu),
        }
    }

    /// Begins a piece of work that may be one of very many: its CPU time is estimated.
    #[inline]
    pub fn begin_lightly(&self, work: Work) -> Piece {
        Piece {
            work,
            began: BootNs::now(),
            cpu: None,
        }
    }

    /// Cluster time when a piece of work began.
    #[inline]
    pub fn began_at(&self, piece: &Piece) -> UnixMs {
        self.clock.at_boot_ms(piece.began.as_ms())
    }

    /// Ends a piece of work: other tasks can run.
    #[inline]
    pub fn end(&self, piece: Piece) {
        self.worked(piece, piece.began.elapsed_ns());
    }

    /// Like [`Meter::end`], and returns its nanoseconds.
    #[inline]
    pub fn end_timed(&self, piece: Piece) -> u64 {
        let wall = piece.began.elapsed_ns();
        self.worked(piece, wall);
        wall
    }

    #[inline]
    fn worked(&self, piece: Piece, wall_ns: u64) {
        let wall = Duration::from_nanos(wall_ns);
        if self.watch.is_notable(piece.work, wall) {
            self.note_work(piece, wall);
        }
    }

    #[cold]
    fn note_work(&self, piece: Piece, wall: Duration) {
        let mut length = Length::of(wall, wall);
        if wall > SUSPICIOUS {
            let now = self.busy_cpu();
            let before = self.cpu.replace(now);
            length = match piece.cpu {
                Some(began) => Length::of(wall, now.saturating_sub(began)),
                None => {
                    let waited = runtime::thread_waited();
                    let waited = waited.saturating_sub(self.waited.replace(waited));
                    let ran = wall.saturating_sub(waited);
                    Length::of(wall, ran.min(now.saturating_sub(before)))
                }
            };
        }
        self.watch.note(piece.work, length, &self.counters.work);
        if length.cpu < BLOCKED {
            return;
        }
        let Some(left_out) = self.blocked_logs.borrow_mut().take(Instant::now()) else {
            return;
        };
        tracing::warn!(
            core = self.core.index(),
            work = piece.work.name(),
            duration_us = length.wall.as_micros() as u64,
            cpu_us = length.cpu.as_micros() as u64,
            left_out,
            "core stalled by a long task"
        );
    }

    /// Records the requests of a pipeline that this core has answered alone.
    #[inline]
    pub fn answered_alone<F: Format>(&self, state: &ConnectionState, pipeline: &mut Pipeline<F>) {
        if let Some((began, took)) = self.answered(state, pipeline, &[Via::Local]) {
            let cpu = None;
            let work = Work::Requests;
            pipeline.measured.worked_ns += took;
            self.worked(Piece { work, began, cpu }, took);
        } else if pipeline.measured.bytes >= TIMED_REQUEST_BYTES_MIN
            && let Some((began, _)) = pipeline.began
        {
            pipeline.measured.worked_ns += began.elapsed_ns();
        }
    }

    /// Leaves out the time in which earlier responses of a pipeline were written: how long a client
    /// takes to read is not how long its requests took.
    pub fn resumed<F: Format>(&self, pipeline: &mut Pipeline<F>) {
        let paused = pipeline.measured.paused.take();
        if let (Some(paused), Some((started, _))) = (paused, &mut pipeline.began) {
            started.0 += paused.elapsed_ns();
        }
    }

    /// Records the requests of a pipeline for which other cores were asked, as far as their
    /// responses are complete. `began` is when they were put together.
    pub fn completed<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        began: BootNs,
    ) {
        if let Some((started, took)) = self.answered(state, pipeline, &Via::ALL) {
            let waited = began.ns_since(started);
            let (work, cpu) = (Work::Answers, None);
            let piece = Piece { work, began, cpu };
            let worked = took.saturating_sub(waited);
            self.worked(piece, worked);
            pipeline.measured.worked_ns += worked;
            pipeline.shares.nanos += worked;
        }
        if !pipeline.is_completing() {
            let shares = pipeline.shares.take();
            shares.for_each(|(command, nanos)| self.counters.protocols.add_time(command, nanos));
        }
        pipeline.measured.paused = pipeline.is_completing().then(BootNs::now);
    }

    /// Like [`Meter::completed`], for a lone request.
    #[inline]
    pub fn completed_lone<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        answer: LoneAnswer,
        began: BootNs,
    ) {
        let (work, cpu) = (Work::Answers, None);
        let writing_ns = match answer.is_brief {
            true => 0,
            false => self.end_timed(Piece { work, began, cpu }),
        };
        let worked_ns = state.worked_ns.take() + writing_ns;
        pipeline.measured.worked_ns += worked_ns;
        self.counters.protocols.add_time(answer.command, worked_ns);
        if let Some((started, _)) = pipeline.began {
            let took = began.ns_since(started) + writing_ns;
            self.done(state, pipeline, answer.operation, answer.via, took);
        }
    }

    /// Records the requests of a pipeline that went one of these `ways`: when they began and how
    /// long they took, if there were any.
    #[inline]
    fn answered<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        ways: &[Via],
    ) -> Option<(BootNs, u64)> {
        if !ways.iter().any(|&via| pipeline.measured.tally.has(via)) {
            return None;
        }
        let (started, _) = pipeline.began?;
        let took = started.elapsed_ns();
        if live::is_slow(took) {
            self.note_slow_pass(state, pipeline, ways, took);
        } else if pipeline.responses.has_pieces() {
            let has = |via: &&Via| pipeline.measured.tally.has(**via);
            let via = ways.iter().rfind(has).map_or(Via::Local, |it| *it);
            leave_to_pieces(pipeline, via, took);
        }
        for &via in ways {
            let tally = &mut pipeline.measured.tally;
            tally.record(&self.counters.latencies, via, took);
        }
        Some((started, took))
    }

    /// Records one request that `took` so many nanoseconds.
    #[inline]
    pub fn done<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        operation: Operation,
        via: Via,
        took: u64,
    ) {
        self.counters.latencies.record(operation, via, took, 1);
        if live::is_slow(took) {
            self.counters.slow_requests.add(1);
            if !leave_to_pieces(pipeline, via, took) {
                self.log_slow_pass(state, pipeline, operation, via, 1, took);
            }
        } else if pipeline.responses.has_pieces() {
            leave_to_pieces(pipeline, via, took);
        }
    }

    /// Counts and logs a read whose response was written in pieces, if it was slow with the time of making them.
    pub fn sent_pieces(&self, state: &ConnectionState, body: &LongBody) {
        let took = body.took_ns + body.pieces_ns;
        if live::is_slow(took) {
            let (via, is_counted) = body.answered.unwrap_or((Via::Local, false));
            self.counters.slow_requests.add(u64::from(!is_counted));
            let mut key = Excerpt::default();
            key.set(&body.key);
            let blamed = (body.command, key, Some(body.subject));
            self.log_slow(
                state,
                blamed,
                (Operation::Get, via),
                1,
                took,
                body.sent_bytes,
            );
        }
    }

    /// Counts the requests that went these `ways`, and logs them as one once their last response is written.
    #[cold]
    fn note_slow_pass<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        ways: &[Via],
        took: u64,
    ) {
        let mut farthest = None;
        for &via in ways {
            if let Some((operation, requests)) = pipeline.measured.tally.summary(via) {
                self.counters.slow_requests.add(requests);
                pipeline.measured.unlogged += requests;
                farthest = Some((operation, via));
            }
        }
        let is_left = farthest.is_some_and(|(_, via)| leave_to_pieces(pipeline, via, took));
        let Some((operation, via)) = farthest.filter(|_| !pipeline.is_completing()) else {
            return;
        };
        let requests = std::mem::take(&mut pipeline.measured.unlogged);
        // Requests for other cores are not to blame for the time of those that were answered before them.
        let logged_ns = std::mem::replace(&mut pipeline.measured.logged_ns, took);
        if !is_left && live::is_slow(took.saturating_sub(logged_ns)) {
            self.log_slow_pass(state, pipeline, operation, via, requests, took);
        }
        pipeline.measured.heaviest.set_weight(0);
    }

    #[cold]
    fn log_slow_pass<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &Pipeline<F>,
        operation: Operation,
        via: Via,
        requests: u64,
        took: u64,
    ) {
        let measured = &pipeline.measured;
        let (command, key) = match measured.keyed {
            0 => (pipeline.responses.events.running, Default::default()),
            _ => (measured.heaviest.command, measured.heaviest.key),
        };
        let (blamed, answer_bytes) = ((command, key, measured.subject), pipeline.responses.len());
        self.log_slow(
            state,
            blamed,
            (operation, via),
            requests,
            took,
            answer_bytes,
        );
    }

    fn log_slow(
        &self,
        state: &ConnectionState,
        (command, key, subject): (CommandIndex, Excerpt, Option<Subject>),
        (operation, via): (Operation, Via),
        requests: u64,
        took: u64,
        answer_bytes: usize,
    ) {
        self.counters.slow_log.record(SlowRequest {
            ended: runtime::wall_time(),
            duration_us: took / 1000,
            operation,
            via,
            partition: subject.map(|subject| subject.partition),
            requests,
            command,
            key,
            client: state.source.as_ref().and_then(Source::address),
            client_name: state.source.as_ref().map(Source::name).unwrap_or_default(),
        });
        let Some(left_out) = self.slow_logs.borrow_mut().take(Instant::now()) else {
            return;
        };
        tracing::warn!(
            core = self.core.index(),
            operation = operation.name(),
            via = via.name(),
            duration_us = took / 1000,
            requests,
            partition = subject.map(|subject| subject.partition.index()),
            key_bytes = subject.map(|subject| subject.key_bytes),
            answer_bytes,
            left_out,
            "slow request"
        );
    }
}

/// Tells the new responses in pieces how their requests were answered. Returns whether such a request was the only
/// one, so that [`Meter::sent_pieces`] logs all that it `took`.
#[cold]
fn leave_to_pieces<F: Format>(pipeline: &mut Pipeline<F>, via: Via, took: u64) -> bool {
    let (is_alone, mut is_left) = (pipeline.measured.keyed == 1, false);
    for body in pipeline
        .responses
        .long_bodies()
        .filter(|it| it.answered.is_none())
    {
        body.answered = Some((via, live::is_slow(took)));
        body.took_ns = if is_alone { took } else { 0 };
        is_left = is_alone;
    }
    is_left
}

/// Lets a number of log lines through in each second, and counts the others.
#[derive(Debug)]
struct LogLimit {
    per_second: u32,
    since: Instant,
    taken: u32,
    left_out: u64,
}

impl LogLimit {
    fn new(per_second: u32, now: Instant) -> Self {
        Self {
            per_second,
            since: now,
            taken: 0,
            left_out: 0,
        }
    }

    /// Whether a line may be written, and then how many were left out since the last one.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.since) >= Duration::from_secs(1) {
            self.since = now;
            self.taken = 0;
        }
        if self.taken >= self.per_second {
            self.left_out += 1;
            return None;
        }
        self.taken += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_says_how_many_it_stands_for() {
        let start = Instant::now();
        let mut limit = LogLimit::new(2, start);
        let taken: Vec<_> = (0..5).map(|_| limit.take(start)).collect();
        assert_eq!(taken, [Some(0), Some(0), None, None, None]);
        let later = start + Duration::from_secs(1);
        assert_eq!(limit.take(later), Some(3));
        assert_eq!(limit.take(later), Some(0));
        assert_eq!(limit.take(later), None);
    }
}
