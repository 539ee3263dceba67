//! The protocols of clients: the HTTP [`api`], [`redis`] and [`memcached`]. They translate requests to
//! [`commands`], and outcomes to responses. They reach the keys only through the traits that a core implements.
//!
//! Each protocol has a folder. [`keyspace`] has what they all need to know about keys, and
//! [`collections`] the values that are not strings. To add a protocol:
//!
//! 1. **Parser.** Implement [`KeyProtocol`](requests::KeyProtocol) to parse requests from received
//!    bytes. It must do no I/O, never panic, and limit every length that a client controls. Add a
//!    fuzz target in `fuzz/`. The HTTP parser is in [`crate::server::http`], because other
//!    listeners use it too.
//! 2. **Table.** Map each request to a [`Command`] in one `match` or table, using the
//!    [stored](crate::namespace::Namespace::stored) form of the key. Reject unsupported features by
//!    name instead of ignoring them. See [`api::router`] and [`api::key_requests`].
//! 3. **Renderer.** Implement [`Format`] to serialize a command's
//!    [`Outcome`]. Keep it small: it is stored while the command waits
//!    for another core. See [`api::render`].
//! 4. **Execute.** Call [`execute`] with the command and the format. It responds immediately or
//!    forwards the command to the key's core, and keeps responses in request order. A request
//!    of several steps is a [`job`], which must name its keys, or it stops its connection.
//! 5. **Listen.** Add a variant to [`ClientProtocol`], and fix the compile errors in its setting,
//!    its sockets and `node::core::serving::accept`. [`service`] provides limits, timeouts, memory budgets,
//!    TLS, authentication and draining.
//!
//! Commands are the only way to access data. If a protocol needs something that no [`Command`]
//! expresses, add an [`Action`] that all protocols can use.

pub mod api;
pub mod collections;
pub mod commit_order;
pub mod connected;
pub mod counted;
pub mod job;
mod joint_reads;
pub mod keyspace;
pub mod lookups;
pub mod memcached;
pub mod redis;
pub mod reply_memory;
pub mod requests;
pub mod service;
mod throttle;
pub mod update;

pub use hypercache_service::*;

use std::sync::Arc;

use crate::cluster::Coordinator;
use crate::commands::{Action, Command, Consistency, Outcome, Schedule};
use crate::hash::{CoreId, KeyHash, RoughCores};
use crate::server::pipeline::{Destination, Format, Replier};
use crate::server::{Context, Pipeline, Responses};
use crate::store::{PREFETCHED_MAX, ValueIn, ValueView};

/// A client protocol. Each has its own listener on every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// The native API: [`api`].
    Http,
    /// [`redis`].
    Redis,
    /// [`memcached`].
    Memcached,
}

impl ClientProtocol {
    /// Every protocol.
    pub const ALL: [Self; 3] = [Self::Http, Self::Redis, Self::Memcached];

    /// The name used in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Memcached => "memcached",
        }
    }
}

/// For speed only: prefetches the items for upcoming requests, and tells the schedule which other
/// cores to expect commands for.
#[inline]
pub fn expect(hashes: &mut [KeyHash], cluster: &Coordinator, schedule: &mut Schedule) {
    let others = match hashes {
        [] => RoughCores::default(),
        hashes => cluster.prefetch(hashes),
    };
    schedule.expect(others);
}

/// Like [`expect`], but takes keys. Only the first [`PREFETCHED_MAX`] are used.
#[inline]
pub fn expect_keys<'k>(
    keys: impl Iterator<Item = &'k [u8]>,
    cluster: &Coordinator,
    schedule: &mut Schedule,
) {
    let mut hashes = [KeyHash(0); PREFETCHED_MAX];
    let found = hashes.iter_mut().zip(keys);
    let count = found.map(|(hash, key)| *hash = KeyHash::of(key)).count();
    expect(&mut hashes[..count], cluster, schedule);
}

/// The level for a write; `listener` overrides the default.
#[inline]
pub fn write_level(listener: Option<Consistency>, context: &Context<'_>) -> Consistency {
    match listener.unwrap_or(context.settings.write_consistency) {
        // This node may be gone before it has passed the write on.
        Consistency::One if context.draining => Consistency::Quorum,
        level => level,
    }
}

/// Runs a command and writes its response if this core can do so alone. Otherwise queues it for the
/// key's core, which may in turn wait for other nodes.
// Always inlined: most callers pass a constant action and format, so only one branch remains.
#[inline(always)]
pub fn execute<F: Format>(
    command: &Command<'_>,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
) {
    let (hash, key, consistency) = (command.hash, command.key, command.consistency);
    pipeline.note_key(hash, key);
    let owner = hash.partition().core(cluster.config().cores);
    let is_own = owner == cluster.config().core;
    let now = context.now;
    let outcome = match (is_own, &command.action) {
        // If a batch goes to the owning core anyway, one more read there is cheaper than a CPU cache
        // miss on the copy.
        (false, _) if pipeline.schedule().asks(owner) => None,
        _ if pipeline.holds_up(command) => None,
        (true, Action::Get) => cluster.get_here(hash, key, consistency, now),
        (true, Action::Lease(ask)) => cluster.get_fresh(command, ask, now),
        (true, _) => cluster.write_here(command, now),
        (false, Action::Get) => cluster.get_copy(hash, key, consistency, now),
        (false, Action::Lease(ask)) => {
            let copy = cluster.get_copy(hash, key, consistency, now);
            copy.filter(|copy| !ask.is_due_after(copy, now))
        }
        (false, _) => None,
    };
    if let Some(outcome) = outcome
        && !(format.copies_value() && pipeline.postpones(&outcome))
    {
        if let Some(recording) = &mut pipeline.measured.recording {
            recording.note(key, format, &outcome);
        }
        let request = pipeline.answering(format, &outcome);
        format.write(key, outcome, &mut pipeline.responses, context);
        pipeline.answered(request, format, key);
        return;
    }
    defer(command, owner, format, None, cluster, pipeline);
}

/// How the response to a [`read`] is made.
pub struct Read<A, Q, R> {
    /// Writes it if this core has the item.
    pub answer: A,
    /// Appends the request of an [`Action::Query`], if another core or node is asked.
    pub request: Q,
    /// What writes it otherwise, unless the format does.
    pub replier: R,
}

/// Like [`execute`] for an [`Action::Get`] whose response needs only a part of the value.
#[inline]
pub fn read<F: Format>(
    command: &Command<'_>,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
    read: Read<
        impl FnOnce(Outcome<ValueView<'_>>, &mut Responses),
        impl FnOnce(&mut Vec<u8>),
        impl FnOnce() -> Option<Arc<dyn Replier>>,
    >,
) {
    let (hash, key, consistency) = (command.hash, command.key, command.consistency);
    pipeline.note_key(hash, key);
    let owner = hash.partition().core(cluster.config().cores);
    let outcome = match owner == cluster.config().core {
        _ if pipeline.holds_up_read(hash) => None,
        true => cluster.get_here(hash, key, consistency, context.now),
        false if pipeline.schedule().asks(owner) => None,
        false => cluster.get_copy(hash, key, consistency, context.now),
    };
    if let Some(outcome) = outcome
        && !pipeline.postpones(&outcome)
    {
        if let Some(recording) = &mut pipeline.measured.recording {
            recording.note(key, format, &outcome);
        }
        let request = pipeline.answering(format, &outcome);
        (read.answer)(outcome, &mut pipeline.responses);
        pipeline.answered(request, format, key);
        return;
    }
    let mut request = std::mem::take(&mut pipeline.responses.scratch);
    request.clear();
    (read.request)(&mut request);
    let action = Action::Query(ValueIn::Bytes(&request));
    defer(
        &Command { action, ..*command },
        owner,
        format,
        (read.replier)(),
        cluster,
        pipeline,
    );
    pipeline.responses.scratch = request;
}

/// Queues a command for the key's core, and reserves a slot for its response. A read of a hot key also asks for
/// a copy.
#[inline(never)]
fn defer<F: Format>(
    command: &Command<'_>,
    core: CoreId,
    format: F,
    replier: Option<Arc<dyn Replier>>,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
) {
    let (is_own, is_remote) = (core == cluster.config().core, !cluster.view().solo());
    let may_copy =
        command.action.reads() && (command.consistency == Consistency::One || !is_remote);
    let wants_copy = may_copy && !is_own && cluster.wants_copy(command.hash);
    pipeline.defer(command, Destination { core, wants_copy }, format, replier);
}
