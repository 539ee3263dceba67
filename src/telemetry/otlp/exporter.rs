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

use super::client::{Answer, Client};
use super::config::Config;
use super::protobuf::Message;
use super::{metrics, request, resource, spans};
use crate::runtime::process_usage;
use crate::telemetry::counters::ExportCounters;
use crate::telemetry::snapshot::Sources;
use crate::telemetry::table::METRICS;
use crate::telemetry::trace::{Spans, Tracing, unix_ns};

/// How long a stopping node waits until its last spans and metrics are sent.
pub const FLUSH_MAX: Duration = Duration::from_secs(1);

/// How often a batch of spans is sent at most.
const TRIES: u32 = 5;

const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The most characters of a collector's message that are logged.
const WORDS_MAX: usize = 200;

/// An exporter that does not run yet.
pub struct Exporter {
    metrics: Option<Client>,
    spans: Option<(Client, Spans)>,
    counters: Arc<ExportCounters>,
    config: Config,
}

impl Exporter {
    /// Prepares what the configuration asks for. Returns no exporter if nothing is to be exported.
    pub fn prepare(
        config: &Config,
        counters: &Arc<ExportCounters>,
    ) -> Result<(Option<Self>, Tracing), String> {
        let metrics = config.metrics.as_ref().map(Client::new).transpose()?;
        let client = config.traces.as_ref().map(Client::new).transpose()?;
        let (mut tracing, mut spans) = (Tracing::off(), None);
        if let Some(client) = client {
            let (queue, batch) = (config.spans_queue, config.spans_batch);
            let (on, taken) = Tracing::new(config.sampler, queue, batch, Arc::clone(counters));
            (tracing, spans) = (on, Some((client, taken)));
        }
        let exporter = (!config.is_off()).then(|| Self {
            metrics,
            spans,
            counters: Arc::clone(counters),
            config: config.clone(),
        });
        Ok((exporter, tracing))
    }

    pub fn start(self, sources: Arc<Sources>) -> io::Result<Handle> {
        tracing::info!(
            metrics = self.metrics.as_ref().map(Client::authority),
            traces = self.spans.as_ref().map(|(client, _)| client.authority()),
            "telemetry export enabled"
        );
        let resource = resource(&sources.facts.node_id, &self.config.attributes);
        let ended = Arc::new(AtomicBool::new(false));
        let signal = |what, client, source, interval| Signal {
            what,
            client,
            source,
            resource: resource.clone(),
            interval,
            due: Instant::now() + interval,
            unsent: None,
            failures: 0,
            logged: None,
            logged_rejection: false,
            counters: Arc::clone(&self.counters),
        };
        let spans = self.spans.map(|(client, spans)| {
            let source = Source::Spans(spans);
            signal("spans", client, source, self.config.spans_delay)
        });
        let metrics = self.metrics.map(|client| {
            let since_ns = process_usage().started_s * 1_000_000_000;
            let source = Source::Metrics(sources, since_ns);
            signal("metrics", client, source, self.config.metrics_interval)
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
    resource: Message,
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
    /// All that is counted, and since when.
    Metrics(Arc<Sources>, u64),
    Spans(Spans),
}

struct Batch {
    message: Message,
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
        let (message, spans) = match &self.source {
            Source::Metrics(sources, since_ns) => {
                let (now_ns, snapshot) = (unix_ns(), sources.snapshot());
                let encode = |metric| metrics::encode(metric, &snapshot, *since_ns..now_ns);
                (request(&self.resource, METRICS.iter().map(encode)), 0)
            }
            Source::Spans(spans) => {
                let spans = spans.take();
                let count = spans.len() as u64;
                if count == 0 {
                    return None;
                }
                let spans = spans.into_iter().map(spans::encode);
                (request(&self.resource, spans), count)
            }
        };
        Some(Batch {
            message,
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
        let (reason, again) = match self.client.send(batch.message.as_ref(), most) {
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
                url = self.client.authority(),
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
