//! The interface between a data core and the non-HTTP client protocols.
//!
//! A protocol parses a request ([`requests`](super::requests)), authorizes it with
//! [`KeyService::admit`], and [handles](KeyService::with_cluster) it. Most requests are one
//! command, run by [`execute`](super::execute). A request that combines several outcomes, or does a
//! read-modify-write, is a [`job`](super::job).

use std::sync::Arc;
use std::time::Duration;

use super::redis::messaging::Endpoint;
use crate::auth::{Identity, Scope};
use crate::cluster::Coordinator;
use crate::server::connection::{Next, Service};
use crate::server::{ApiError, Context, Pipeline};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::trace;

/// How many keys of one sampled request count for the hot keys, so that the sample does not block its core.
pub const SAMPLED_KEYS_MAX: usize = 1024;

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

    /// Notes that a request was refused because the connection's login is no longer valid. Returns whether to close
    /// the connection, because it goes on without a new login: most clients fetch credentials only when they connect.
    fn refuse_lapsed_login(&self, _state: &Self::State) -> bool {
        false
    }

    /// Counts a request and calls `handle` with the core's coordinator. `handle` must not block.
    fn with_cluster<R>(
        &self,
        state: &Self::State,
        pipeline: &mut Pipeline<Self::Format>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<Self::Format>, &Context<'_>) -> R,
    ) -> R;

    /// Asked once for each request. If it is sampled for the hot keys, returns how many requests it stands for.
    fn samples_keys(&self) -> Option<u64> {
        None
    }

    /// Counts a stored key of such a request.
    fn count_key(&self, _state: &Self::State, _key: &[u8], _uses: u64) {}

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
    fn closes_after_reply(&self, _must_stay_open: bool) -> bool {
        false
    }

    /// Whether the node has closed the connection in a pause. A request that has crossed that must not run.
    fn is_dismissed(&self) -> bool {
        false
    }

    /// See [`View::has_older_member`](crate::cluster::View::has_older_member).
    fn has_older_peer(&self) -> bool {
        false
    }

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
