//! Client tracking: tells clients when a key that they cache may have changed.
//!
//! ```text
//!  every core of every node                          a core with tracking clients
//!  Shard ─► ChangeLog ─► Changes::since ◄─ Cursor ── Tracker::poll
//!                                       ── Changes ► Tracker::answered ─► invalidations
//! ```
//!
//! A key is recorded before it is read at QUORUM. If that read misses a write that a quorum
//! acknowledges, an owner in both quorums stored the write after it answered the read. That owner's
//! log reports it, or the owner falls silent. A tracker that has not heard from a node for
//! [`SILENCE_MS`], or has missed a part of its log, invalidates all keys.
//!
//! A tracker follows all nodes that its reads can reach, so changes of ownership do not concern it.
//! Owners keep nothing for it, and a writer that dies after its acknowledgement hides nothing.
//!
//! For clients that follow prefixes, polls carry those, and answers the [`Names`] under them. Such a client
//! may read at ONE from an owner that lacks the write, so it gets the report of every owner.

mod changes;
mod keys;
mod names;
mod relay;

pub use changes::{Changes, Cursor};
pub use keys::ClientId;
pub use names::Names;
pub use relay::Relay;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{NodeIx, Prefixes};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use keys::TrackedKeys;

/// How long a change may stay unknown.
pub const SILENCE_MS: u64 = 1_000;

/// How often to poll each node, and to call [`Tracker::tick`].
pub const POLL_MS: u64 = 15;

/// For how long other cores, which have their own views, may still read from a node that is gone.
const VIEW_LAG_MS: u64 = 500;

/// A key stays tracked if it is invalidated this soon after a read. Each owner reports a write, so a
/// client that reads again after the first report often gets the next right behind its reply. Some
/// clients, such as Lettuce, then store the value after they have handled the invalidation.
const RECENT_MS: u64 = 250;

/// Tells a client that a key, as it has named it, may have changed.
pub trait Invalidate: FnMut(ClientId, &[u8]) {}

impl<F: FnMut(ClientId, &[u8])> Invalidate for F {}

/// A node whose log is followed.
#[derive(Debug)]
struct Source {
    cursor: Cursor,
    /// Clients have been told of all that it changed before this time.
    known_until_ms: u64,
    gone_since_ms: Option<u64>,
}

/// A request for a node's changes.
#[derive(Debug)]
pub struct Poll {
    node: NodeIx,
    pub cursor: Cursor,
    sent_ms: u64,
}

/// The keys that the clients of one core cache, and how far it has read the logs of all nodes.
///
/// Call [`follow`](Self::follow) for each view. Every [`POLL_MS`], [`poll`](Self::poll) each node
/// that has no poll in flight, and [`tick`](Self::tick). A failed poll needs no report. Time must
/// include the pauses of the process.
#[derive(Debug)]
pub struct Tracker {
    keys: TrackedKeys,
    sources: BTreeMap<NodeIx, Source>,
    /// Of the clients that follow prefixes, if there are any.
    prefixes: Option<Arc<Prefixes>>,
    flushes: u64,
    /// As of the last tick.
    now_ms: u64,
}

impl Tracker {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            keys: TrackedKeys::new(bytes_max),
            sources: BTreeMap::new(),
            prefixes: None,
            flushes: 0,
            now_ms: 0,
        }
    }

    /// Forgets all keys and nodes, once no client is left.
    pub fn reset(&mut self) {
        self.keys.invalidate_all(u64::MAX, |_, _| {});
        self.sources.clear();
    }

    /// Sets the nodes that reads can reach, this one included.
    pub fn follow(&mut self, nodes: &[NodeIx], now_ms: u64) {
        for (node, source) in &mut self.sources {
            let since_ms = source.gone_since_ms.unwrap_or(now_ms);
            source.gone_since_ms = (!nodes.contains(node)).then_some(since_ms);
        }
        if planted(Mutation::ForgetDeadSources) {
            self.sources.retain(|node, _| nodes.contains(node));
        }
        for &node in nodes {
            self.sources.entry(node).or_insert_with(|| {
                let mut cursor = Cursor::default();
                cursor.set_prefixes(self.prefixes.as_ref());
                Source {
                    cursor,
                    known_until_ms: now_ms,
                    gone_since_ms: None,
                }
            });
        }
    }

    /// Sets the prefixes whose keys are reported by name. Answers to polls with others are ignored.
    pub fn set_prefixes(&mut self, prefixes: Prefixes) {
        self.prefixes = (!prefixes.is_empty()).then(|| Arc::new(prefixes.shortened()));
        for source in self.sources.values_mut() {
            source.cursor.set_prefixes(self.prefixes.as_ref());
        }
    }

    /// Whether all nodes have answered a poll. A node's first answer invalidates all keys.
    pub fn has_heard_all(&self) -> bool {
        self.sources.values().all(|it| it.cursor.has_begun())
    }

    /// Whether all nodes have answered a poll that was sent after this time.
    pub fn has_heard_all_after(&self, time_ms: u64) -> bool {
        self.sources.values().all(|it| it.known_until_ms > time_ms)
    }

    /// Records that a client is about to read `key` at QUORUM. Makes room by invalidating other keys.
    pub fn track(&mut self, hash: KeyHash, key: &[u8], client: ClientId, tell: impl Invalidate) {
        self.keys.insert(hash, key, client, self.now_ms, tell);
    }

    /// Stops tracking a key for one client. Returns whether it was tracked.
    pub fn untrack(&mut self, hash: KeyHash, key: &[u8], client: ClientId) -> bool {
        self.keys.remove(hash, key, client)
    }

    /// How far a node's log has been read.
    pub fn cursor(&self, node: NodeIx) -> Option<&Cursor> {
        Some(&self.sources.get(&node)?.cursor)
    }

    /// `None` for a node that is not followed.
    pub fn poll(&self, node: NodeIx, now_ms: u64) -> Option<Poll> {
        Some(Poll {
            node,
            cursor: self.cursor(node)?.clone(),
            sent_ms: now_ms,
        })
    }

    /// Returns what the clients that follow prefixes have to be told.
    pub fn answered(
        &mut self,
        poll: &Poll,
        changes: Changes,
        mut tell: impl Invalidate,
    ) -> Option<Names> {
        // The node may have been dropped, and followed anew, since the poll was sent.
        let source = self.sources.get_mut(&poll.node);
        let source = source.filter(|source| source.cursor == poll.cursor)?;
        source.cursor.advance(&changes);
        // The answer may have been on its way for long, so it only vouches for the time of the poll.
        source.known_until_ms = source.known_until_ms.max(poll.sent_ms);
        let kept_from_ms = self.kept_from_ms();
        match changes.hashes {
            Some(hashes) => {
                (hashes.iter()).for_each(|&it| self.keys.invalidate(it, kept_from_ms, &mut tell))
            }
            None => self.flush(tell),
        }
        changes.names
    }

    /// Invalidates all keys if a node has been silent for too long. Returns whether one has.
    pub fn tick(&mut self, now_ms: u64, tell: impl Invalidate) -> bool {
        self.now_ms = now_ms;
        let is_silent = |source: &Source| source.known_until_ms + SILENCE_MS <= now_ms;
        if !self.sources.values().any(is_silent) || planted(Mutation::IgnoreSilence) {
            return false;
        }
        self.flush(tell);
        self.sources.retain(|_, source| {
            source.known_until_ms = now_ms;
            (source.gone_since_ms).is_none_or(|since_ms| now_ms < since_ms + VIEW_LAG_MS)
        });
        true
    }

    fn flush(&mut self, tell: impl Invalidate) {
        self.flushes += u64::from(self.keys.len() > 0);
        self.keys.invalidate_all(self.kept_from_ms(), tell);
    }

    /// See [`RECENT_MS`]. A node that is alone reports each write once.
    fn kept_from_ms(&self) -> u64 {
        match self.sources.len() {
            ..=1 => u64::MAX,
            _ => self.now_ms.saturating_sub(RECENT_MS),
        }
    }

    pub fn counts(&self) -> TrackerCounts {
        TrackerCounts {
            keys: self.keys.len(),
            bytes: self.keys.bytes(),
            displaced: self.keys.displaced(),
            flushes: self.flushes,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackerCounts {
    pub keys: usize,
    pub bytes: usize,
    /// Keys that were invalidated to make room.
    pub displaced: u64,
    /// How often all keys were invalidated.
    pub flushes: u64,
}
