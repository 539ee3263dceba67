//! A transaction that is too large for one record commits in *parts*, which share one *verdict*.
//!
//! ```text
//!  stage each part: hold its keys, run it, commit its record ──► write the verdict ──► end each part: install its record
//! ```
//!
//! 1. A part is a small transaction with keys of its own. Its record names the verdict's key, and is not installed yet.
//! 2. The verdict is an item whose first value stands. Only the coordinator may propose to commit, once all parts are staged.
//! 3. If the coordinator has gone, whoever finds a staged record proposes to abort (`paxos::transaction::parts`).
//! 4. A staged record is replaced only by one who knows the verdict. Other transactions take another record.
//!
//! Parts are staged in the order of their keys' hashes, so that large transactions do not wait for each other in a circle.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::Command;
use super::change::{Made, Present};
use super::route::SPARE_RECORD;
use super::transaction::{Transact, Writes, command};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace::Namespace;
use crate::store::Attributes;

/// How long a coordinator that is in reach may take.
pub const STAGED_MS: u64 = 20_000;
/// How many records one transaction may try.
pub const PARTS_MAX: usize = PARTITION_COUNT / 2;
/// The coordinator deletes its verdict. After a fault it stays for so long, which covers a restart from snapshots.
const VERDICT_MS: u64 = 30 * 24 * 3_600_000;
/// The verdict on a batch is needed only until a quorum of each key has heard of it.
const BATCH_VERDICT_MS: u64 = 3_600_000;
/// Records that follow each other by this odd step are on different cores.
const RECORD_STEP: usize = 1_531;

/// The value of a verdict that commits.
pub const COMMIT: &[u8] = b"commit";

/// What a transaction is to the large one whose verdict has this key.
#[derive(Clone, Copy, Debug)]
pub enum Staging<'a> {
    Part(&'a [u8]),
    /// It ends a part, and tells whether that commits.
    End(&'a [u8], bool),
}

/// Proposes a verdict, and learns the one that stands.
#[derive(Debug)]
pub struct Verdict {
    key: Arc<[u8]>,
    /// It proposes to commit before this time, and otherwise to abort.
    commits_before: UnixMs,
    kept_ms: u64,
    commits: AtomicBool,
}

impl Verdict {
    pub fn to_abort(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            commits_before: UnixMs(0),
            kept_ms: VERDICT_MS,
            commits: false.into(),
        }
    }

    /// A proposal on the [batch](super::transaction::batch) with this stamp.
    pub fn on_batch((version, origin): (Version, Origin), commits: bool) -> Self {
        let name = [&version.get().to_be_bytes()[..], &origin.0.to_be_bytes()].concat();
        Self {
            commits_before: UnixMs(if commits { u64::MAX } else { 0 }),
            kept_ms: BATCH_VERDICT_MS,
            ..Self::to_abort(&Namespace::RECORDS.stored(&name))
        }
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The verdict, once this transaction has succeeded.
    pub fn commits(&self) -> bool {
        self.commits.load(Relaxed)
    }
}

impl Transact for Verdict {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        visit(&self.key, true);
    }

    /// It always writes, so that its record shows the verdict.
    fn decide(&self, items: &[Option<Present<'_>>], now: UnixMs) -> Option<Writes> {
        let first = items[0].filter(|_| !planted(Mutation::OverruleVerdict));
        let commits = first.map_or(now < self.commits_before, |it| it.value == COMMIT);
        self.commits.store(commits, Relaxed);
        let made = Made {
            value: Some(if commits { COMMIT } else { b"abort" }.into()),
            attributes: Attributes::KEPT.bytes().into(),
            expires_at: Some(UnixMs(now.0 + self.kept_ms)),
            ..Made::default()
        };
        Some(vec![(0, made)])
    }
}

/// Takes its turn on a part's record, and so installs or drops that.
#[derive(Debug)]
struct End(Arc<[u8]>, bool);

impl Transact for End {
    fn keys(&self, _: &mut dyn FnMut(&[u8], bool)) {}

    fn decide(&self, _: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        Some(Writes::new())
    }

    fn staging(&self) -> Option<Staging<'_>> {
        Some(Staging::End(&self.0, self.1))
    }
}

/// One attempt at a large transaction. If a command's outcome is `Unmet`, it has done nothing and needs another record.
#[derive(Debug)]
pub struct Attempt {
    verdict: Arc<Verdict>,
    tried: BTreeSet<PartitionId>,
    /// The records that may have one of its parts.
    pub staged: BTreeSet<PartitionId>,
}

impl Attempt {
    /// No other attempt in the cluster has the number `unique`.
    pub fn new(unique: u64, now: UnixMs) -> Self {
        let name = [unique.to_be_bytes(), now.0.to_be_bytes()];
        let verdict = Verdict {
            commits_before: UnixMs(now.0 + STAGED_MS),
            ..Verdict::to_abort(&Namespace::RECORDS.stored(name.as_flattened()))
        };
        Self {
            verdict: Arc::new(verdict),
            tried: [SPARE_RECORD].into(),
            staged: BTreeSet::new(),
        }
    }

    /// The verdict's key, which each part gives as [`Staging::Part`].
    pub fn key(&self) -> &Arc<[u8]> {
        &self.verdict.key
    }

    /// A record that it has not tried, if possible this one. `None` after [`PARTS_MAX`].
    fn next_record(&mut self, wanted: PartitionId) -> Option<PartitionId> {
        let all =
            (0..PARTITION_COUNT).map(|it| (wanted.index() + it * RECORD_STEP) % PARTITION_COUNT);
        let mut all = all.filter_map(PartitionId::new);
        (self.tried.len() <= PARTS_MAX).then(|| all.find(|&it| self.tried.insert(it)))?
    }

    /// The command that stages a part. If it fails, the attempt must not commit.
    pub fn stage(
        &mut self,
        part: Arc<dyn Transact>,
        near: PartitionId,
    ) -> Option<Command<'static>> {
        let record = self.next_record(near)?;
        self.staged.insert(record);
        Some(command(record, part))
    }

    /// The command that proposes to commit. It may be repeated until it succeeds.
    pub fn propose(&mut self) -> Option<Command<'static>> {
        let record = self.next_record(KeyHash::of(self.key()).partition())?;
        Some(command(record, Arc::clone(&self.verdict) as _))
    }

    /// The verdict, once that command has succeeded.
    pub fn commits(&self) -> bool {
        self.verdict.commits()
    }

    /// The command that ends the part in a record. If it is `Unmet`, that has been done. Once all parts have ended, the
    /// verdict may be deleted.
    pub fn end(&self, record: PartitionId, commits: bool) -> Command<'static> {
        command(record, Arc::new(End(Arc::clone(self.key()), commits)))
    }
}
