//! The interface between a data core and the non-HTTP client protocols.
//!
//! A protocol parses a request ([`requests`](super::requests)), authorizes it with
//! [`KeyService::admit`], and [handles](KeyService::with_cluster) it. Most requests are one
//! command, run by [`execute`](super::execute). A request that combines several outcomes, or does a
//! read-modify-write, is a [`Job`]:
//!
//! ```text
//!  step ─► Commands: the core runs the commands in the fanout ───┐
//!   ▲  ├─► Keys: all nodes scan their keys ──────────────────────┤
//!   │  └─► Clear: one namespace, or everything, is cleared ──────┤
//!   └────────────────────────────────────────────────────────────┘
//!      └─► Done: the response is written
//! ```

use std::sync::Arc;
use std::time::Duration;

use super::connected::{Query, Selected};
use super::keyspace::scan;
use super::redis::messaging::Endpoint;
use crate::auth::{Identity, Scope};
use crate::clock::Version;
use crate::cluster::Coordinator;
use crate::cluster::pubsub::{Census, Counts, Messages, Question};
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::server::connection::{Next, Service};
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Pipeline};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::latency::Operation;
use crate::telemetry::trace;

/// The services that a data core provides to non-HTTP protocols.
pub trait KeyService: Service {
    /// Authorizes a request for `scope`. Returns `None` if it may proceed, or else the step to take
    /// before retrying it.
    ///
    /// `shown` holds the client's credentials in HTTP form (`Basic …` or `Bearer …`), which is how
    /// sessions cache them. If the caller has the scope for only some keys, `is_within` decides
    /// whether the request stays within them.
    ///
    /// # Errors
    ///
    /// If access is denied.
    fn admit(
        &self,
        state: &Self::State,
        shown: Option<&[u8]>,
        scope: Option<Scope>,
        is_within: impl FnOnce(&Identity, Scope) -> bool,
    ) -> Result<Option<Next<Self::Job>>, ApiError>;

    /// Counts a request and calls `handle` with the core's coordinator. `handle` must not block.
    fn with_cluster<R>(
        &self,
        state: &Self::State,
        pipeline: &mut Pipeline<Self::Format>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<Self::Format>, &Context<'_>) -> R,
    ) -> R;

    /// Begins the span of the request that is being handled, if it is sampled.
    fn begin_span(
        &self,
        _pipeline: &mut Pipeline<Self::Format>,
        _describe: impl FnOnce() -> trace::Request,
    ) {
    }

    /// Ends that span, unless its response waits for another core.
    fn end_span(&self, _pipeline: &mut Pipeline<Self::Format>) {}

    /// Asked between requests: whether the connection is to close after the responses so far.
    fn closes_connections(&self) -> bool;

    /// How long the node has been running.
    fn uptime(&self) -> Duration;

    /// The counters of every core on this node.
    fn counters(&self) -> &[Arc<CoreCounters>];

    /// The position of this connection's core among [`counters`](Self::counters).
    fn core_index(&self) -> usize {
        0
    }

    /// What the process uses. This reads files in `/proc`, so it is only for monitors.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// What the connection needs to get pushes.
    fn endpoint(&self, _state: &Self::State) -> Endpoint {
        Endpoint::default()
    }

    /// Whether a write of the connection has missed its consistency level since the last call.
    fn take_write_failure(&self, _state: &Self::State) -> bool {
        false
    }

    /// For speed only: prefetches the guessed keys of upcoming requests.
    fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        pipeline: &mut Pipeline<Self::Format>,
    );
}

/// The resources of the node's process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The limit for items.
    pub memory_limit_bytes: u64,
    pub resident_bytes: u64,
    pub user_cpu: Duration,
    pub system_cpu: Duration,
}

/// A request that takes more than one command.
pub trait Job<F: Format>: 'static {
    /// The label for latency metrics.
    fn operation(&self) -> Operation;

    /// The job's memory use in bytes, excluding its commands.
    fn weight(&self) -> usize {
        0
    }

    /// The bytes that the job has collected beyond its weight.
    fn collected(&self) -> usize {
        0
    }

    /// Advances the job after the previous [`Step`] has completed. Outcomes stay in the fanout
    /// until it is reset, which a job must do before adding more commands. A job writes its
    /// response before it returns [`Step::Done`].
    fn step(
        &mut self,
        pipeline: &mut Pipeline<F>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Step;
}

/// What a [`Job`] waits for.
pub enum Step {
    /// The outcomes of the commands that the job added to the fanout.
    Commands,
    /// A cluster-wide key listing.
    Keys(scan::Request),
    /// A cluster-wide clear of one namespace, or of all (`None`).
    Clear(Option<Namespace>),
    /// The delivery of these messages to the subscribers of all nodes.
    Publish(Arc<Messages>),
    /// A count of the subscribers of all nodes.
    Census(Arc<Question>),
    /// The first news of changes from all nodes, for a client that has turned tracking on.
    Track,
    /// A query on the connections of this node.
    Connections(Box<Query>),
    /// Nothing: the response is written.
    Done,
}

/// The result of a [`Step`] that does not use the fanout.
pub enum Answer {
    /// After [`Step::Keys`].
    Keys(Keys),
    /// After [`Step::Clear`].
    Cleared(Result<Version, NotCleared>),
    /// After [`Step::Publish`].
    Published(Counts),
    /// After [`Step::Census`].
    Census(Census),
    /// After [`Step::Connections`], in the order of their ids.
    Connections(Vec<Selected>),
}

/// The result of a cluster-wide key listing.
pub struct Keys {
    /// Sorted and deduplicated.
    pub keys: Vec<Box<[u8]>>,
    /// Whether the scan hit a limit and left keys out.
    pub truncated: bool,
    /// How many nodes did not answer.
    pub silent: usize,
    /// Where the next listing begins.
    pub reach: crate::store::Position,
    /// The result of [`scan::Goal::Count`].
    pub count: usize,
}

impl Keys {
    /// Merges the finished scans of all cores and nodes.
    pub fn of(request: &scan::Request, scans: Vec<scan::KeyScan>, silent: usize) -> Self {
        let (reach, count) = (request.reach(&scans), scan::Request::count(&scans));
        let (keys, truncated) = request.merge(scans);
        Self {
            keys,
            truncated,
            silent,
            reach,
            count,
        }
    }
}
