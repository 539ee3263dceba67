//! The thread that sends metrics and spans.
//!
//! ```text
//!             every interval ──► snapshot ──► request          the next has it all again
//!  metrics ─┤
//!             not taken ───────► sooner, after a back-off
//!
//!             every delay, or when a batch is full ──► batch ──► request
//!  spans   ─┤
//!             not taken ───────► the same again, after a back-off, TRIES times in all
//! ```
//!
//! It uses blocking I/O. Memory is bounded by the span queue, one batch awaiting retry and one
//! encoded message. A failure is logged when its reason changes. At shutdown it makes one attempt
//! to flush, for up to [`FLUSH_MAX`].

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::metrics::v1::Metric;

use super::client::Client;
use super::config::{Config, Target};
use super::export::{Answer, Payload, Pems};
use super::{metrics, resource, spans};
use crate::runtime::process_usage;
use crate::telemetry::counters::ExportCounters;
use crate::telemetry::snapshot::Sources;
use crate::telemetry::table::METRICS;
use crate::telemetry::trace::{Spans, Tracing, unix_ns};

/// How long a stopping node waits until its last spans and metrics are sent.
pub const FLUSH_MAX: Duration = Duration::from_secs(1);

/// How often a batch of spans is sent at most.
pub(super) const TRIES: u32 = 5;

pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(500);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The most characters of a collector's message that are logged.
const WORDS_MAX: usize = 200;

/// An exporter that does not run yet.
pub struct Exporter {
    spans: Option<Spans>,
    counters: Arc<ExportCounters>,
    config: Config,
}

impl Exporter {
    /// Prepares what the configuration asks for, and logs what is wrong with it. Returns no exporter
    /// if nothing is to be exported.
    pub fn prepare(config: &Config, counters: &Arc<ExportCounters>) -> (Option<Self>, Tracing) {
        let targets = config.traces.iter().chain(&config.metrics);
        let mut unusable: Vec<_> = targets
            .filter_map(|target| Pems::read(target).err())
            .collect();
        unusable.dedup();
        for problem in &config.warnings {
            tracing::warn!(problem, "ignoring an OpenTelemetry variable");
        }
        for problem in unusable {
            tracing::warn!(
                problem,
                "telemetry is not exported until its TLS files can be used"
            );
        }
        let (mut tracing, mut spans) = (Tracing::off(), None);
        if config.traces.is_some() {
            let (queue, batch) = (config.spans_queue, config.spans_batch);
            let (on, taken) = Tracing::new(config.sampler, queue, batch, Arc::clone(counters));
            (tracing, spans) = (on, Some(taken));
        }
        let exporter = (!config.is_off()).then(|| Self {
            spans,
            counters: Arc::clone(counters),
            config: config.clone(),
        });
        (exporter, tracing)
    }

    pub fn start(self, sources: Arc<Sources>) -> io::Result<Handle> {
        tracing::info!(
            metrics = self.config.metrics.as_ref().map(Target::authority),
            traces = self.config.traces.as_ref().map(Target::authority),
            "telemetry export enabled"
        );
        let resource = resource(&sources.facts.node_id, &self.config.attributes);
        let ended = Arc::new(AtomicBool::new(false));
        let signal = |what, target, source, interval| Signal {
            what,
            client: Client::new(target, resource.clone()),
            source,
            interval,
            due: Instant::now() + interval,
            unsent: None,
            failures: 0,
            logged: None,
            logged_rejection: false,
            counters: Arc::clone(&self.counters),
        };
        let spans = self.config.traces.zip(self.spans).map(|(target, spans)| {
            let source = Source::Spans(spans);
            signal("spans", target, source, self.config.spans_delay)
        });
        let metrics = self.config.metrics.map(|target| {
            let since_ns = process_usage().started_s * 1_000_000_000;
            let source = Source::Metrics(Metrics {
                sources,
                since_ns,
                is_delta: self.config.metrics_are_deltas,
                accepted: Vec::new(),
                sent: Vec::new(),
            });
            signal("metrics", target, source, self.config.metrics_interval)
        });
        let mut signals: Vec<_> = spans.into_iter().chain(metrics).collect();
        let (done, is_done) = mpsc::channel();
        let thread = thread::Builder::new().name("telemetry".to_owned()).spawn({
            let ended = Arc::clone(&ended);
            move || {
                // A library that panics must not take the thread with it: nothing would be
                // exported any more, and nobody would see it.
                while catch_unwind(AssertUnwindSafe(|| run(&mut signals, &ended))).is_err() {
                    tracing::error!("telemetry export panicked");
                    thread::park_timeout(BACKOFF_MAX);
                }
                let _ = done.send(());
            }
        })?;
        Ok(Handle {
            ended,
            thread: thread.thread().clone(),
            is_done,
        })
    }
}

/// Ends the thread.
pub struct Handle {
    ended: Arc<AtomicBool>,
    thread: Thread,
    is_done: mpsc::Receiver<()>,
}

impl Handle {
    /// Has what there is sent, and waits for that, but not longer than [`FLUSH_MAX`].
    pub fn end(self) {
        self.ended.store(true, Ordering::Release);
        self.thread.unpark();
        if let Err(mpsc::RecvTimeoutError::Timeout) = self.is_done.recv_timeout(FLUSH_MAX) {
            tracing::warn!("final telemetry export timed out");
        }
    }
}

/// Exports until `ended` is set, then sends what is left.
fn run(signals: &mut [Signal], ended: &AtomicBool) {
    for signal in &*signals {
        if let Source::Spans(spans) = &signal.source {
            spans.wake_this_thread();
        }
    }
    while !ended.load(Ordering::Acquire) {
        let now = Instant::now();
        let next = signals.iter_mut().min_by_key(|signal| signal.due(now));
        match next {
            Some(signal) if signal.due(now) <= now => {
                signal.export(Duration::MAX);
            }
            // Ends early when a batch is full or all ends, and may for no reason.
            Some(signal) => thread::park_timeout(signal.due(now) - now),
            None => thread::park(),
        }
    }
    // A little less than is waited for.
    let until = Instant::now() + FLUSH_MAX * 9 / 10;
    for signal in signals {
        signal.flush(until);
    }
}

/// Metrics or spans, on their way to their collector.
struct Signal {
    what: &'static str,
    client: Client,
    source: Source,
    /// From one export to the next.
    interval: Duration,
    due: Instant,
    /// Spans to send again.
    unsent: Option<Batch>,
    /// How many requests in a row failed.
    failures: u32,
    /// The reason that was logged last, until a request succeeds.
    logged: Option<String>,
    /// Whether it was logged that a part was rejected.
    logged_rejection: bool,
    counters: Arc<ExportCounters>,
}

enum Source {
    Metrics(Metrics),
    Spans(Spans),
}

/// All that is counted, and since when.
struct Metrics {
    sources: Arc<Sources>,
    since_ns: u64,
    is_delta: bool,
    /// For deltas: the totals behind the last accepted export, so that a failed one loses nothing.
    accepted: Vec<Metric>,
    /// The totals behind the last export.
    sent: Vec<Metric>,
}

impl Metrics {
    fn collect(&mut self) -> Vec<Metric> {
        let (period, snapshot) = (self.since_ns..unix_ns(), self.sources.snapshot());
        let total = |metric| metrics::cumulative(metric, &snapshot, period.clone());
        let totals: Vec<_> = METRICS.iter().map(total).collect();
        if !self.is_delta {
            return totals;
        }
        self.sent.clone_from(&totals);
        let delta = |(index, total)| metrics::delta(total, self.accepted.get(index));
        totals.into_iter().enumerate().map(delta).collect()
    }
}

struct Batch {
    payload: Payload,
    /// How many spans are in it; none in metrics.
    spans: u64,
    tries: u32,
}

impl Signal {
    /// When there is something to do next.
    fn due(&self, now: Instant) -> Instant {
        match &self.source {
            Source::Spans(spans) if self.unsent.is_none() && spans.has_batch() => now,
            _ => self.due,
        }
    }

    /// What to send next: what was not taken, or something new, if there is any.
    fn next(&mut self) -> Option<Batch> {
        if let Some(unsent) = self.unsent.take() {
            return Some(unsent);
        }
        let (payload, spans) = match &mut self.source {
            Source::Metrics(source) => {
                let request = metrics::request(self.client.resource(), source.collect());
                (Payload::Metrics(request), 0)
            }
            Source::Spans(spans) => {
                let spans = spans.take();
                let count = spans.len() as u64;
                if count == 0 {
                    return None;
                }
                let spans = spans.into_iter().map(spans::finished);
                (Payload::Spans(spans.collect()), count)
            }
        };
        Some(Batch {
            payload,
            spans,
            tries: 0,
        })
    }

    /// Sends the next batch. Returns false if the collector did not take it.
    fn export(&mut self, most: Duration) -> bool {
        self.due = Instant::now() + self.interval;
        let Some(mut batch) = self.next() else {
            return true;
        };
        batch.tries += 1;
        let (reason, again) = match self.client.send(batch.payload.clone(), most) {
            Answer::Accepted(rejected, reason) => {
                self.accepted(batch.spans, rejected, &reason);
                return true;
            }
            Answer::Refused(reason) => (reason, None),
            Answer::Later(reason, after) => (reason, Some(after)),
        };
        self.failed(reason);
        match again {
            Some(after) if batch.tries < TRIES => {
                let after = after.unwrap_or_else(|| backoff(self.failures));
                self.due = Instant::now() + after.max(BACKOFF_MIN / 2);
                // Metrics are not kept: the next ones include them.
                self.unsent = Some(batch).filter(|batch| batch.spans > 0);
            }
            _ => self.counters.spans_dropped.add(batch.spans),
        }
        false
    }

    fn accepted(&mut self, spans: u64, rejected: u64, reason: &str) {
        self.failures = 0;
        if let Source::Metrics(metrics) = &mut self.source {
            metrics.accepted = std::mem::take(&mut metrics.sent);
        }
        if self.logged.take().is_some() {
            tracing::info!(what = self.what, "telemetry export recovered");
        }
        let dropped = rejected.min(spans);
        self.counters.exports.count();
        self.counters.spans_dropped.add(dropped);
        self.counters.spans_exported.add(spans - dropped);
        if (rejected > 0 || !reason.is_empty()) && !self.logged_rejection {
            self.logged_rejection = true;
            let reason: String = reason.chars().take(WORDS_MAX).collect();
            tracing::warn!(
                what = self.what,
                count = rejected,
                reason,
                "the collector rejected part of the telemetry; this is logged only once"
            );
        }
    }

    fn failed(&mut self, reason: String) {
        self.counters.export_failures.count();
        self.failures = self.failures.saturating_add(1);
        if self.logged.as_ref() != Some(&reason) {
            tracing::warn!(
                what = self.what,
                url = self.client.target().authority(),
                error = reason,
                "telemetry export failed"
            );
            self.logged = Some(reason);
        }
    }

    /// Sends what there is, until something is not taken.
    fn flush(&mut self, until: Instant) {
        let waiting = |signal: &Self| match &signal.source {
            Source::Metrics(..) => 0,
            Source::Spans(spans) => spans.waiting() as u64,
        };
        // Zero would mean no timeout.
        let left = || (until - Instant::now()).max(Duration::from_millis(1));
        while self.export(left()) && waiting(self) > 0 && Instant::now() < until {}
        let lost = waiting(self) + self.unsent.as_ref().map_or(0, |unsent| unsent.spans);
        if lost > 0 {
            tracing::warn!(spans = lost, "spans were dropped at shutdown");
        }
    }
}

/// Longer with each failure in a row, and not the same for all nodes.
fn backoff(failures: u32) -> Duration {
    let doubled = BACKOFF_MIN * (1 << failures.saturating_sub(1).min(16));
    let half = doubled.min(BACKOFF_MAX) / 2;
    half + half / 1000 * (unix_ns() % 1000) as u32
}
