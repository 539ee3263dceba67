//! Trace spans for client requests, peer calls and background work.
//!
//! Sampling is decided at the start of an operation, and the rest of this module runs only for
//! sampled ones. Spans never contain keys or values.

use std::sync::Arc;

use crate::api::router::Operation as Asked;
use crate::api::{Request, Route};
use crate::cluster::activity::{Activity, Done};
use crate::cluster::coordinator::{Lane, Travelling};
use crate::cluster::{Coordinator, NodeIx, View};
use crate::commands::Via;
use crate::http::Method;
use crate::node::access::AccessControl;
use crate::node::security::ListenerKind;
use crate::server::Pipeline;
use crate::server::pipeline::{Format, Recorded};
use crate::telemetry::latency::Operation;
use crate::telemetry::trace::{self, ActiveSpan, Background, PeerCall, Span, Subject, Tracer};
use crate::trace_context::Context;

/// The span of a call to another node.
pub struct Calling {
    pub begun: ActiveSpan,
    /// Further traces that the call serves, besides its parent.
    links: Vec<Context>,
    call: PeerCall,
}

pub struct Spans {
    pub tracer: Tracer,
}

impl Spans {
    /// Ends the span of the request that was being handled, unless its response waits for other
    /// cores.
    pub fn end_recording<F: Format>(&self, pipeline: &mut Pipeline<F>, via: Via) {
        if let Some(mut recorded) = pipeline.measured.recording.take() {
            recorded.note_response::<F>(via, &pipeline.responses);
            self.end_request(&recorded);
        }
    }

    /// Ends the spans of requests whose responses have waited for other cores.
    pub fn end_recorded<F: Format>(&self, pipeline: &mut Pipeline<F>) {
        for recorded in pipeline.measured.answered.drain(..) {
            self.end_request(&recorded);
        }
    }

    fn end_request(&self, recorded: &Recorded) {
        let failed = recorded.request.status >= 500 || recorded.request.error.is_some();
        let subject = Subject::Request(recorded.request);
        self.tracer.end(&recorded.begun, subject, failed);
    }

    /// Begins the span of a call to another node, if it serves a traced request.
    pub fn begin_call(
        &self,
        view: &View,
        node: NodeIx,
        lane: Lane,
        frame: &Travelling,
    ) -> Option<Calling> {
        let (parent, links) = frame.contexts().split_first()?;
        let begun = self.tracer.begin_part_of(parent)?;
        let peer = name_of(view, node).unwrap_or_default();
        let lane = match lane {
            Lane::Data => "data",
            Lane::Bulk => "bulk",
        };
        Some(Calling {
            begun,
            links: links.to_vec(),
            call: PeerCall {
                peer,
                lane,
                operations: frame.requested() as u64,
                bytes: frame.encoded_len() as u64,
            },
        })
    }

    pub fn end_call(&self, calling: Calling, failed: bool) {
        let Calling { begun, links, call } = calling;
        let span = begun.ended(Subject::PeerCall(call), failed);
        self.tracer.record(Span { links, ..span });
    }

    /// Ends the span of a frame that another node has sent.
    pub fn end_serving(&self, begun: &ActiveSpan, bytes: usize, answer: Option<usize>) {
        let subject = Subject::PeerServe {
            bytes: bytes as u64,
            answer_bytes: answer.unwrap_or(0) as u64,
        };
        self.tracer.end(begun, subject, answer.is_none());
    }

    /// Records what this core did by itself since the last call.
    pub fn record_activities(&self, cluster: &mut Coordinator) {
        for activity in cluster.take_activities() {
            if let Some(root) = self.tracer.begin_root() {
                self.record_activity(cluster, &root, activity);
            }
        }
    }

    fn record_activity(&self, cluster: &Coordinator, root: &ActiveSpan, activity: Activity) {
        let record = |begun: &ActiveSpan, name, counts| {
            let background = Background {
                name,
                peer: activity.node.and_then(|node| name_of(cluster.view(), node)),
                core: cluster.config().core.index() as u64,
                counts,
            };
            let mut span = begun.ended(Subject::Background(background), activity.failed);
            // The work was over before its span began.
            let took_ns = activity.took_ms.saturating_mul(1_000_000);
            span.started_ns = span.ended_ns.saturating_sub(took_ns);
            self.tracer.record(span);
        };
        match activity.done {
            Done::HintReplay { sent, taken } => {
                let counts = vec![
                    ("hypercache.hints_sent", sent),
                    ("hypercache.hints_taken", taken),
                ];
                record(root, "hint.replay", counts);
            }
            Done::Bootstrap { keys, bytes } => {
                let counts = vec![
                    ("hypercache.keys_copied", keys),
                    ("hypercache.bytes_copied", bytes),
                ];
                record(root, "bootstrap", counts);
            }
            Done::Sync(told) => {
                let counts = vec![
                    ("hypercache.partitions", told.partitions),
                    ("hypercache.keys_pulled", told.pulled),
                    ("hypercache.keys_pushed", told.pushed),
                ];
                record(root, "sync", counts);
                if told.has_transfer()
                    && let Some(part) = self.tracer.begin_part_of(&root.context)
                {
                    let counts = vec![
                        ("hypercache.keys_copied", told.copied),
                        ("hypercache.bytes_copied", told.copied_bytes),
                        ("hypercache.keys_handed_over", told.handed_over),
                    ];
                    record(&part, "transfer", counts);
                }
            }
        }
    }
}

fn name_of(view: &View, node: NodeIx) -> Option<Arc<str>> {
    view.node(node).map(|node| Arc::clone(&node.id))
}

/// The span of a request, with what its head tells.
#[cold]
pub fn recorded(access: &AccessControl, begun: ActiveSpan, request: &Request<'_>) -> Recorded {
    let operation = match request.route {
        Route::Found(endpoint, _) => kind_of(endpoint.operation),
        Route::WrongMethod(_) | Route::Unknown => None,
    };
    let method = match request.head.method {
        Method::Other => "_OTHER",
        method => method.name(),
    };
    let is_encrypted = access.security().tls(ListenerKind::Client).is_some();
    let request = trace::Request {
        route: request.route.path(),
        operation,
        ..trace::Request::new(trace::Protocol::Http { is_encrypted }, method)
    };
    Recorded {
        begun,
        request,
        response_at: 0,
    }
}

/// Begins the span of a Redis or memcached command.
#[cold]
pub fn record_command<F>(begun: ActiveSpan, request: trace::Request, pipeline: &mut Pipeline<F>) {
    pipeline.fanout.context = Some(begun.context);
    pipeline.measured.recording = Some(Recorded {
        begun,
        request,
        response_at: pipeline.responses.bytes.len(),
    });
}

fn kind_of(operation: Asked) -> Option<Operation> {
    Some(match operation {
        Asked::GetKey | Asked::HeadKey => Operation::Get,
        Asked::PutKey => Operation::Put,
        Asked::DeleteKey => Operation::Delete,
        Asked::ListKeys => Operation::List,
        Asked::BatchGet => Operation::BatchGet,
        Asked::BatchPut => Operation::BatchPut,
        Asked::BatchDelete => Operation::BatchDelete,
        _ => return None,
    })
}
