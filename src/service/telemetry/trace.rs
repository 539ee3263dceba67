//! Spans of requests, of calls between nodes, and of background work.
//!
//! A core asks its [`Tracer`] whether to record a request. Usually the answer is no, which costs a branch if
//! tracing is off and a multiplication if it is on. Spans go into a bounded queue for another thread. A core
//! never waits for it: when the queue is full, the span is dropped and counted.
//!
//! What a span can say is a fixed list ([`Subject`]): kinds, names of nodes, lengths, counts.
//! It has no place for a key or a value.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, Sender};
use opentelemetry::{SpanId, TraceFlags, TraceId};

use super::counters::ExportCounters;
use super::latency::{Operation, Via};
use crate::runtime::random;
use crate::trace_context::Context;

/// Which new traces are recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// Whether a caller's decision to record its trace counts.
    pub parent_based: bool,
    /// A trace is recorded when the lower half of its id, without its last bit, is below
    /// this.
    limit: u64,
}

impl Sampler {
    /// Records this share of all traces, from 0 to 1.
    pub fn ratio(parent_based: bool, ratio: f64) -> Self {
        Self {
            parent_based,
            limit: (ratio.clamp(0.0, 1.0) * (1_u64 << 63) as f64) as u64,
        }
    }

    /// Whether it records a trace whose id ends in these bits.
    #[inline]
    fn takes(self, lower: u64) -> bool {
        lower >> 1 < self.limit
    }

    /// Whether it records a request whose trace began elsewhere.
    fn takes_child(self, parent: &Context) -> bool {
        match self.parent_based {
            true => parent.is_sampled(),
            false => self.takes(u128::from_be_bytes(parent.trace.to_bytes()) as u64),
        }
    }
}

/// What a span is about, and everything it can say.
#[derive(Clone, Debug, PartialEq)]
pub enum Subject {
    Request(Request),
    /// Operations sent to another node, until it has answered.
    PeerCall(PeerCall),
    /// Operations of another node, carried out here.
    PeerServe {
        bytes: u64,
        answer_bytes: u64,
    },
    /// Background work of a core, such as a repair.
    Background(Background),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http { is_encrypted: bool },
    Redis { database: Option<u32> },
    Memcached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub protocol: Protocol,
    /// Its method or command, or `_OTHER`.
    pub method: &'static str,
    /// The pattern that its path matches; empty if none does.
    pub route: &'static str,
    /// `None` for requests whose duration is not measured.
    pub operation: Option<Operation>,
    pub via: Via,
    /// The status of its answer; 0 where that is not known.
    pub status: u16,
    /// The code of a Redis or memcached error reply.
    pub error: Option<&'static str>,
    pub key_bytes: Option<u64>,
    /// Of the value that was written or read.
    pub value_bytes: Option<u64>,
}

impl Request {
    /// A request that has not been handled yet.
    pub fn new(protocol: Protocol, method: &'static str) -> Self {
        Self {
            protocol,
            method,
            route: "",
            operation: None,
            via: Via::Local,
            status: 0,
            error: None,
            key_bytes: None,
            value_bytes: None,
        }
    }
}

/// Operations on their way to another node and back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCall {
    pub peer: Arc<str>,
    /// Which of the connections to it: `data` or `bulk`.
    pub lane: &'static str,
    pub operations: u64,
    pub bytes: u64,
}

/// Background work of a core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Background {
    /// The name of the span.
    pub name: &'static str,
    pub peer: Option<Arc<str>>,
    pub core: u64,
    /// Attributes, by name.
    pub counts: Vec<(&'static str, u64)>,
}

/// A span that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    pub context: Context,
    pub parent: Option<SpanId>,
    /// Other spans that it also served.
    pub links: Vec<Context>,
    /// When it began, in nanoseconds since 1970.
    pub started_ns: u64,
    pub ended_ns: u64,
    pub subject: Subject,
    pub failed: bool,
}

/// A span that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct ActiveSpan {
    pub context: Context,
    parent: Option<SpanId>,
    at: Instant,
    at_ns: u64,
}

impl ActiveSpan {
    /// The span as it ends now.
    pub fn ended(&self, subject: Subject, failed: bool) -> Span {
        Span {
            context: self.context,
            parent: self.parent,
            links: Vec::new(),
            started_ns: self.at_ns,
            ended_ns: self.at_ns.saturating_add(nanos(self.at.elapsed())),
            subject,
            failed,
        }
    }
}

/// Where the spans of a node go. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tracing(Option<Arc<Recording>>);

struct Recording {
    sampler: Sampler,
    spans: Sender<Span>,
    /// The thread that takes the spans is woken when so many wait.
    batch: usize,
    exporter: OnceLock<Thread>,
    /// Whether it was woken since it last took any.
    woken: AtomicBool,
    counters: Arc<ExportCounters>,
}

impl Recording {
    #[cold]
    fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel)
            && let Some(exporter) = self.exporter.get()
        {
            exporter.unpark();
        }
    }
}

/// Receives the spans of a node.
pub struct Spans {
    spans: Receiver<Span>,
    recording: Arc<Recording>,
}

impl Spans {
    /// Has this thread woken when a batch is full.
    pub fn wake_this_thread(&self) {
        let _ = self.recording.exporter.set(std::thread::current());
    }

    /// Takes what there is, at most a batch.
    pub fn take(&self) -> Vec<Span> {
        self.recording.woken.store(false, Ordering::Release);
        self.spans.try_iter().take(self.recording.batch).collect()
    }

    /// Whether a batch is full.
    pub fn has_batch(&self) -> bool {
        self.spans.len() >= self.recording.batch
    }

    pub fn waiting(&self) -> usize {
        self.spans.len()
    }
}

impl Tracing {
    pub fn off() -> Self {
        Self(None)
    }

    /// Records what the sampler chooses. At most `queue` spans wait; the thread that takes them is woken
    /// for each `batch`.
    pub fn new(
        sampler: Sampler,
        queue: usize,
        batch: usize,
        counters: Arc<ExportCounters>,
    ) -> (Self, Spans) {
        let (sender, receiver) = crossbeam_channel::bounded(queue);
        let recording = Arc::new(Recording {
            sampler,
            spans: sender,
            batch,
            exporter: OnceLock::new(),
            woken: AtomicBool::new(false),
            counters,
        });
        let spans = Spans {
            spans: receiver,
            recording: Arc::clone(&recording),
        };
        (Self(Some(recording)), spans)
    }

    pub fn tracer(&self) -> Tracer {
        Tracer {
            recording: self.0.clone(),
            ids: Ids::new(),
        }
    }
}

/// What one thread records with.
pub struct Tracer {
    recording: Option<Arc<Recording>>,
    ids: Ids,
}

impl Tracer {
    /// Whether anything is recorded at all.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.recording.is_some()
    }

    /// Begins the span of a request with this `traceparent`, if it is sampled.
    #[inline]
    pub fn begin_request(&self, traceparent: Option<&[u8]>) -> Option<ActiveSpan> {
        match traceparent {
            None => self.begin_root(),
            Some(_) if !self.is_on() => None,
            Some(header) => self.continue_trace(header),
        }
    }

    /// Begins a new trace, if it is sampled.
    #[inline]
    pub fn begin_root(&self) -> Option<ActiveSpan> {
        let recording = self.recording.as_ref()?;
        let lower = self.ids.next();
        if !recording.sampler.takes(lower) {
            return None;
        }
        let trace = TraceId::from(u128::from(self.ids.next()) << 64 | u128::from(lower));
        Some(self.begun(trace, None))
    }

    #[cold]
    fn continue_trace(&self, header: &[u8]) -> Option<ActiveSpan> {
        let Some(parent) = Context::parse(header) else {
            return self.begin_root();
        };
        let recorded = self.recording.as_ref()?.sampler.takes_child(&parent);
        recorded.then(|| self.begun(parent.trace, Some(parent.span)))
    }

    /// Begins a child of a span, if that one is recorded.
    pub fn begin_part_of(&self, parent: &Context) -> Option<ActiveSpan> {
        let recorded = self.is_on() && parent.is_sampled();
        recorded.then(|| self.begun(parent.trace, Some(parent.span)))
    }

    /// Begins a child of another node's span, if that one is recorded.
    pub fn begin_remote_part(&self, traceparent: Option<&[u8]>) -> Option<ActiveSpan> {
        self.recording.as_ref()?;
        self.begin_part_of(&Context::parse(traceparent?)?)
    }

    fn begun(&self, trace: TraceId, parent: Option<SpanId>) -> ActiveSpan {
        // The one id that would be none comes once in 2^64 times.
        let span = SpanId::from(self.ids.next().max(1));
        let flags = TraceFlags::SAMPLED;
        ActiveSpan {
            context: Context { trace, span, flags },
            parent,
            at: Instant::now(),
            at_ns: unix_ns(),
        }
    }

    pub fn end(&self, begun: &ActiveSpan, subject: Subject, failed: bool) {
        self.record(begun.ended(subject, failed));
    }

    pub fn record(&self, span: Span) {
        let Some(recording) = &self.recording else {
            return;
        };
        if recording.spans.try_send(span).is_err() {
            recording.counters.spans_dropped.count();
        } else if recording.spans.len() >= recording.batch {
            recording.wake();
        }
    }
}

/// Nanoseconds since 1970.
pub(super) fn unix_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, nanos)
}

#[inline]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Numbers for ids: Lehmer's generator with 128 bits of state, seeded by the system. They
/// are random enough to be unique and to sample by; they are no secrets.
struct Ids(Cell<u128>);

impl Ids {
    fn new() -> Self {
        let random = || u128::from(random());
        // Odd, or it would end in zeros.
        Self(Cell::new(random() << 64 | random() | 1))
    }

    #[inline]
    fn next(&self) -> u64 {
        let state = self.0.get().wrapping_mul(0xda94_2042_e4dd_58b5);
        self.0.set(state);
        (state >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::SpanKind;
    use opentelemetry_sdk::trace::{Sampler as Reference, SamplingDecision, ShouldSample};
    use proptest::prelude::*;

    use super::*;

    const SAMPLED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    const UNSAMPLED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";

    fn tracer(sampler: Sampler, queue: usize) -> (Tracer, Spans, Arc<ExportCounters>) {
        let counters = Arc::new(ExportCounters::default());
        let (tracing, spans) = Tracing::new(sampler, queue, queue, Arc::clone(&counters));
        (tracing.tracer(), spans, counters)
    }

    fn serve() -> Subject {
        Subject::PeerServe {
            bytes: 1,
            answer_bytes: 2,
        }
    }

    #[test]
    fn where_tracing_is_off_nothing_begins() {
        let tracer = Tracing::off().tracer();
        assert!(tracer.begin_request(Some(SAMPLED)).is_none());
        assert!(tracer.begin_request(None).is_none());
        assert!(tracer.begin_root().is_none());
        assert!(tracer.begin_remote_part(Some(SAMPLED)).is_none());
    }

    #[test]
    fn a_parent_decides_where_the_sampler_says_so() {
        let (tracer, ..) = tracer(Sampler::ratio(true, 0.0), 1);
        let begun = tracer.begin_request(Some(SAMPLED)).unwrap();
        let parent = Context::parse(SAMPLED).unwrap();
        assert_eq!(begun.context.trace, parent.trace);
        assert_eq!(begun.parent, Some(parent.span));
        assert!(begun.context.is_sampled() && begun.context.span != parent.span);
        assert!(tracer.begin_request(None).is_none());
        assert!(tracer.begin_request(Some(b"nonsense")).is_none());

        let (tracer, ..) = super::tests::tracer(Sampler::ratio(true, 1.0), 1);
        assert!(tracer.begin_request(Some(UNSAMPLED)).is_none());
        assert!(tracer.begin_request(None).is_some());
        let (tracer, ..) = super::tests::tracer(Sampler::ratio(false, 1.0), 1);
        assert!(tracer.begin_request(Some(UNSAMPLED)).is_some());
        assert!(tracer.begin_remote_part(Some(UNSAMPLED)).is_none());
    }

    #[test]
    fn about_the_share_that_is_asked_for_is_recorded() {
        let (tracer, ..) = tracer(Sampler::ratio(true, 0.25), 1);
        let taken = (0..40_000).filter(|_| tracer.begin_root().is_some());
        let taken = taken.count();
        assert!((9_000..11_000).contains(&taken), "{taken}");
    }

    #[test]
    fn a_full_queue_drops_spans_and_counts_them() {
        let (tracer, spans, counters) = tracer(Sampler::ratio(true, 1.0), 2);
        for _ in 0..5 {
            let begun = tracer.begin_root().unwrap();
            tracer.end(&begun, serve(), false);
        }
        assert_eq!(counters.spans_dropped.get(), 3);
        assert_eq!(spans.take().len(), 2);
        assert_eq!(spans.waiting(), 0);
    }

    #[test]
    fn ids_differ_between_threads_and_from_one_to_the_next() {
        let ids: Vec<u64> = (0..100)
            .flat_map(|_| {
                let ids = Ids::new();
                (0..100).map(|_| ids.next()).collect::<Vec<_>>()
            })
            .collect();
        let distinct: std::collections::HashSet<_> = ids.iter().collect();
        assert_eq!(distinct.len(), ids.len());
    }

    proptest! {
        #[test]
        fn traces_are_chosen_as_by_other_implementations(
            trace in 1_u128..,
            ratio in prop_oneof![Just(0.0), Just(1.0), 0.0..1.0],
        ) {
            let trace = TraceId::from(trace);
            let theirs = Reference::TraceIdRatioBased(ratio)
                .should_sample(None, trace, "", &SpanKind::Server, &[], &[]);
            let context = Context {
                trace,
                span: SpanId::from(1),
                flags: TraceFlags::NOT_SAMPLED,
            };
            prop_assert_eq!(
                Sampler::ratio(false, ratio).takes_child(&context),
                theirs.decision == SamplingDecision::RecordAndSample,
            );
        }
    }
}
