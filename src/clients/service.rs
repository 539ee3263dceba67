//! The interface between a data core and the non-HTTP client protocols.
//!
//! A protocol parses a request ([`requests`](super::requests)), authorizes it with
//! [`KeyService::admit`], and [handles](KeyService::with_cluster) it. Most requests are one
//! command, run by [`execute`](super::execute). A request that combines several outcomes, or does a
//! read-modify-write, is a [`Job`]:
//!
//! ```text
//!  step ─► Commands: the core carries out what the fanout holds ─┐
//!   ▲  ├─► Keys: all nodes look through their keys ──────────────┤
//!   │  └─► Clear: a namespace, or everything, is forgotten ──────┤
//!   └────────────────────────────────────────────────────────────┘
//!      └─► Done: the response is written
//! ```

use std::sync::Arc;
use std::time::Duration;

use super::http::list;
use crate::auth::{Identity, Scope};
use crate::clock::Version;
use crate::cluster::Coordinator;
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::server::connection::{Next, Service};
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Pipeline};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::latency::Operation;

/// What a data core does with the requests of a protocol other than HTTP.
pub trait KeyService: Service {
    /// Whether a request may do what needs `scope`: nothing if it may, else what has to happen before it is handed over
    /// again. `shown` is what the client has shown, as HTTP writes it (`Basic …` or `Bearer …`): sessions remember
    /// credentials in that form. If the caller has the scope for a part of the keys, `is_within` says whether the request is
    /// about no others.
    ///
    /// # Errors
    ///
    /// Why it may not.
    fn admit(
        &self,
        state: &Self::State,
        shown: Option<&[u8]>,
        scope: Option<Scope>,
        is_within: impl FnOnce(&Identity, Scope) -> bool,
    ) -> Result<Option<Next<Self::Job>>, ApiError>;

    /// Counts a request, and hands over what it is handled with. Nothing in it may wait.
    fn with_cluster<R>(
        &self,
        state: &Self::State,
        pipeline: &mut Pipeline<Self::Format>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<Self::Format>, &Context<'_>) -> R,
    ) -> R;

    /// Whether connections are to close after the next response.
    fn closes_connections(&self) -> bool;

    /// How long the node has been running.
    fn uptime(&self) -> Duration;

    /// What each core of the node counts.
    fn counters(&self) -> &[Arc<CoreCounters>];

    /// For speed only: told the keys of requests that are about to be handled, as far as they can be
    /// guessed.
    fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        pipeline: &mut Pipeline<Self::Format>,
    );
}

/// Work for one request that takes more than one command.
pub trait Job<F: Format>: 'static {
    /// What was asked for, as durations are recorded.
    fn operation(&self) -> Operation;

    /// How much memory it takes beside the commands it asks for.
    fn weight(&self) -> usize {
        0
    }

    /// Goes on, once what it asked for last is there. Outcomes of commands are in the fanout until it is reset: a
    /// job that asks for more resets it first. When it is done, it has written its response.
    fn step(
        &mut self,
        pipeline: &mut Pipeline<F>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Step;
}

/// What a [`Job`] waits for.
pub enum Step {
    /// The outcomes of the commands that it has added to the fanout.
    Commands,
    /// The keys of the whole cluster.
    Keys(list::Request),
    /// Everything, or what was written to one namespace, is forgotten everywhere.
    Clear(Option<Namespace>),
    /// Nothing.
    Done,
}

/// What a [`Job`] has waited for, if that is not in the fanout.
pub enum Answer {
    /// After [`Step::Keys`].
    Keys(Keys),
    /// After [`Step::Clear`].
    Cleared(Result<Version, NotCleared>),
}

/// Keys of the whole cluster.
pub struct Keys {
    /// Each key once, in order.
    pub keys: Vec<Box<[u8]>>,
    /// Whether there are more: the scan was cut short by its limits.
    pub truncated: bool,
    /// How many nodes did not answer.
    pub silent: usize,
}
