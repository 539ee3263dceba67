//! Client protocols: they translate requests to [`commands`](crate::commands), and outcomes to
//! responses.
//!
//! Each protocol has a folder. To add one:
//!
//! 1. **Parser.** Implement [`KeyProtocol`](requests::KeyProtocol) to parse requests from received
//!    bytes. It must do no I/O, never panic, and limit every length that a client controls. Add a
//!    fuzz target in `fuzz/`. The HTTP parser is in [`crate::server::http`], because other
//!    listeners use it too.
//! 2. **Table.** Map each request to a [`Command`] in one `match` or table, using the
//!    [stored](crate::namespace::Namespace::stored) form of the key. Reject unsupported features by
//!    name instead of ignoring them. See [`http::router`] and [`http::key_requests`].
//! 3. **Renderer.** Implement [`Format`] to serialize a command's
//!    [`Outcome`](crate::commands::Outcome). Keep it small: it is stored while the command waits
//!    for another core. See [`http::render`].
//! 4. **Execute.** Call [`execute`] with the command and the format. It responds immediately or
//!    forwards the command to the key's core, and keeps responses in request order.
//! 5. **Listen.** Add a variant to [`ClientProtocol`], and fix the compile errors in its setting,
//!    its sockets and `node::core::accept`. [`service`] provides limits, timeouts, memory budgets,
//!    TLS, authentication and draining.
//!
//! Commands are the only way to access data. If a protocol needs something that no [`Command`]
//! expresses, add an [`Action`] that all protocols can use.

pub mod http;
pub mod memcached;
pub mod redis;
pub mod requests;
pub mod service;
pub mod update;

use crate::cluster::Coordinator;
use crate::commands::{Action, Command, Consistency, Fanout, Via};
use crate::hash::{CoreId, KeyHash, RoughCores};
use crate::server::pipeline::{Format, Subject};
use crate::server::{Context, Pipeline};
use crate::store::PREFETCHED_MAX;

/// What clients speak. Each has a listener of its own on every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// The API of this project: [`http`].
    Http,
    /// [`redis`].
    Redis,
    /// [`memcached`].
    Memcached,
}

impl ClientProtocol {
    /// As it stands in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Memcached => "memcached",
        }
    }
}

/// For speed only: prefetches the items of keys that are about to be asked for, and tells the fanout which
/// other cores will be asked.
#[inline]
pub fn expect(hashes: &mut [KeyHash], cluster: &Coordinator, fanout: &mut Fanout) {
    let others = match hashes {
        [] => RoughCores::default(),
        hashes => cluster.prefetch(hashes),
    };
    fanout.expect(others);
}

/// The same by their keys, of which so many count as can be prefetched at once.
#[inline]
pub fn expect_keys<'k>(
    keys: impl Iterator<Item = &'k [u8]>,
    cluster: &Coordinator,
    fanout: &mut Fanout,
) {
    let mut hashes = [KeyHash(0); PREFETCHED_MAX];
    let found = hashes.iter_mut().zip(keys);
    let count = found.map(|(hash, key)| *hash = KeyHash::of(key)).count();
    expect(&mut hashes[..count], cluster, fanout);
}

/// Carries a command out and writes the response, if this core can do so alone; else both wait for the
/// core that owns the key, and maybe for other nodes.
// Always inlined: most callers know action and format, and keep only their own branch.
#[inline(always)]
pub fn execute<F: Format>(
    command: &Command<'_>,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
) {
    let (hash, key, consistency) = (command.hash, command.key, command.consistency);
    let measured = &mut pipeline.measured;
    measured.keyed += 1;
    measured.subject = (measured.keyed == 1).then_some(Subject {
        partition: hash.partition(),
        key_bytes: key.len() as u16,
    });
    let owner = hash.partition().core(cluster.config().cores);
    let is_own = owner == cluster.config().core;
    let now = context.now;
    let outcome = match (is_own, &command.action) {
        // It would overtake a write of this connection that waits for other nodes.
        (true, Action::Get | Action::Lease(_)) if pipeline.fanout.writes(hash) => None,
        (true, Action::Get) => cluster.get_here(hash, key, consistency, now),
        (true, Action::Lease(ask)) => cluster.get_fresh(command, ask, now),
        (true, _) => cluster.write_here(command, now),
        // The same holds for a copy. And where its owner is asked anyway, one more read there costs less than
        // a copy that is in no near cache.
        (false, _) if pipeline.fanout.asks(owner) => None,
        (false, Action::Get) => cluster.get_copy(hash, key, consistency, now),
        (false, Action::Lease(ask)) => {
            let copy = cluster.get_copy(hash, key, consistency, now);
            copy.filter(|copy| !ask.is_due_after(copy, now))
        }
        (false, _) => None,
    };
    if let Some(outcome) = outcome {
        if let Some(recording) = &mut measured.recording {
            recording.note(key, format, &outcome);
        }
        format.write(key, outcome, &mut pipeline.responses, context);
        measured.tally.count(format.operation(), Via::Local);
        return;
    }
    defer(command, owner, format, cluster, pipeline);
}

/// Queues a command for the core that owns its key, and leaves a place for its response.
#[inline(never)]
fn defer<F: Format>(
    command: &Command<'_>,
    owner: CoreId,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
) {
    let is_own = owner == cluster.config().core;
    let may_copy = command.consistency == Consistency::One || cluster.view().solo();
    let wants_copy =
        command.action.reads() && !is_own && may_copy && cluster.wants_copy(command.hash);
    let command = pipeline.fanout.add_next(owner, command);
    if wants_copy {
        pipeline.fanout.want_copy(command);
    }
    pipeline.wait_for(command, format);
}
