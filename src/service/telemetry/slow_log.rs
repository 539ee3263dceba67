//! A core's latest slow requests, for Redis's `SLOWLOG`.
//!
//! No core waits for another: whoever finds a log in use does without it. So an entry is lost, or a
//! core's entries are left out of one reply, if the two coincide.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::commands::CommandIndex;
use super::latency::{Operation, Via};
use crate::bytes::Excerpt;
use crate::clock::UnixMs;
use crate::hash::PartitionId;

/// How many entries a log keeps, and a reply has.
pub const SLOW_LOG_MAX: usize = 128;

/// Ids grow across all cores, so that they order the entries of the node.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// Requests of one pipeline that took longer than `HYPERCACHE_SLOW_REQUEST`.
#[derive(Clone, Copy, Debug)]
pub struct SlowRequest {
    /// By the wall clock.
    pub ended: UnixMs,
    pub duration_us: u64,
    pub operation: Operation,
    pub via: Via,
    /// That of the key, if there was only one.
    pub partition: Option<PartitionId>,
    pub requests: u64,
    /// The command and the stored key of the request that most likely took longest.
    pub command: CommandIndex,
    pub key: Excerpt,
    pub client: Option<SocketAddr>,
    pub client_name: Excerpt,
}

#[derive(Debug)]
pub struct SlowLog {
    /// With their ids, the oldest first.
    entries: Mutex<VecDeque<(u64, SlowRequest)>>,
    /// Entries below this id were reset.
    first_id: AtomicU64,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            // Even a slow GET allocates nothing.
            entries: Mutex::new(VecDeque::with_capacity(SLOW_LOG_MAX)),
            first_id: AtomicU64::new(0),
        }
    }
}

impl SlowLog {
    pub fn record(&self, request: SlowRequest) {
        if let Ok(mut entries) = self.entries.try_lock() {
            if entries.len() == SLOW_LOG_MAX {
                entries.pop_front();
            }
            entries.push_back((NEXT_ID.fetch_add(1, Ordering::Relaxed), request));
        }
    }

    pub fn reset(&self) {
        let next = NEXT_ID.load(Ordering::Relaxed);
        self.first_id.store(next, Ordering::Relaxed);
    }

    /// The latest entries of all these logs with their ids, the newest first.
    pub fn latest<'a>(logs: impl Iterator<Item = &'a Self>) -> Vec<(u64, SlowRequest)> {
        let mut all = Vec::new();
        for log in logs {
            let first_id = log.first_id.load(Ordering::Relaxed);
            if let Ok(entries) = log.entries.try_lock() {
                all.extend(entries.iter().filter(|(id, _)| *id >= first_id));
            }
        }
        all.sort_unstable_by_key(|&(id, _): &(u64, SlowRequest)| std::cmp::Reverse(id));
        all.truncate(SLOW_LOG_MAX);
        all
    }
}
