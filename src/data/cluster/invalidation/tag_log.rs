//! The tag log: recent tag invalidations, as numbered batches of the process that took them.
//!
//! A digest of marks never matches while new ones are in flight, and a mismatch costs the whole
//! list. A log needs neither. Each node holds a gapless run of every process's batches, so a
//! [`Position`] says exactly what it lacks, and any peer can supply that.
//!
//! This file is the container. The [`Ledger`](super::Ledger) spreads and expires it.

use std::collections::{BTreeMap, VecDeque};

use crate::clock::{UnixMs, Version};
use crate::cluster::membership::{Position, ProcessId, TagBatch, Tags};
use crate::mutation::{Mutation, planted};
use crate::store::{Mark, TagMarks};

/// One origin's batches.
#[derive(Debug, Default)]
struct Run {
    first: u64,
    next: u64,
    /// In order. Those before `first` were retired by a peer, and are no longer passed on.
    batches: VecDeque<TagBatch>,
    /// When the last batch expires.
    until: UnixMs,
}

/// All batches that a node knows, and the marks that they add up to.
#[derive(Debug, Default)]
pub struct TagLog {
    runs: BTreeMap<ProcessId, Run>,
    marks: TagMarks,
    batch_bytes: usize,
    /// The sequence number of this process's next batch.
    own_next: u64,
}

impl TagLog {
    /// The marks of all batches.
    pub fn marks(&self) -> &TagMarks {
        &self.marks
    }

    /// The memory of the batches and their marks.
    pub fn bytes(&self) -> usize {
        self.batch_bytes + self.marks.bytes()
    }

    /// Whether clients may add to a log of `limit` bytes. Renewed batches, which are those up to `outlived`,
    /// may take as much again, so that a renewal does not lower the rate of new ones.
    pub(super) fn has_room(&self, limit: u64, outlived: Version) -> bool {
        let bytes = self.bytes() as u64;
        let outlived_bytes = || {
            let is_outlived = |batch: &&TagBatch| batch.mark.version <= outlived;
            let batches =
                (self.runs.values()).flat_map(|run| run.batches.iter().take_while(is_outlived));
            let share: usize = batches.map(|batch| batch.tags.bytes()).sum();
            bytes * share as u64 / self.batch_bytes.max(1) as u64
        };
        bytes < limit || bytes < limit + outlived_bytes().min(limit)
    }

    pub(super) fn positions(&self) -> Vec<Position> {
        let position = |(&origin, run): (&ProcessId, &Run)| Position {
            origin,
            first: run.first,
            next: run.next,
        };
        self.runs.iter().map(position).collect()
    }

    /// Adds a batch of this process.
    pub(super) fn append(&mut self, origin: ProcessId, mark: Mark, tags: Tags) -> TagBatch {
        let sequence = self.own_next;
        self.own_next += 1;
        self.skip_to(origin, sequence, mark.until);
        let batch = TagBatch {
            origin,
            sequence,
            mark,
            tags,
        };
        self.insert(batch.clone());
        batch
    }

    /// Stops asking for an origin's batches before `first`, because a peer has retired them.
    pub(super) fn skip_to(&mut self, origin: ProcessId, first: u64, now: UnixMs) {
        let run = self.runs.entry(origin).or_default();
        run.until = run.until.max(now);
        if run.next < first {
            (run.first, run.next) = (first, first);
        }
    }

    /// Adds a batch if it is its origin's next. Returns whether it was.
    pub(super) fn insert(&mut self, batch: TagBatch) -> bool {
        let Some(run) = self.runs.get_mut(&batch.origin) else {
            return false;
        };
        let skips = batch.sequence > run.next && planted(Mutation::SkipLogGap);
        if batch.sequence != run.next && !skips {
            return false;
        }
        run.next = batch.sequence.saturating_add(1);
        run.until = run.until.max(batch.mark.until);
        for &tag in batch.tags.tags.iter() {
            self.marks.add(tag, batch.tags.is_soft, batch.mark);
        }
        self.batch_bytes += batch.tags.bytes();
        run.batches.push_back(batch);
        true
    }

    /// Whether a peer at this position has batches that this node lacks.
    pub(super) fn lacks(&self, position: &Position) -> bool {
        let next = self.runs.get(&position.origin).map_or(0, |run| run.next);
        position.first.max(next) < position.next
    }

    /// The batches that a peer at these positions lacks, each origin's in order.
    pub(super) fn after(&self, positions: &[Position]) -> impl Iterator<Item = &TagBatch> {
        self.runs.iter().flat_map(move |(origin, run)| {
            let theirs = positions.iter().find(|it| it.origin == *origin);
            let from = theirs.map_or(0, |it| it.next).max(run.first);
            let at = run.batches.partition_point(|batch| batch.sequence < from);
            run.batches.range(at..)
        })
    }

    /// Whether [`TagLog::retire`] would drop a batch.
    pub(super) fn has_expired(&self, now: UnixMs) -> bool {
        let mut oldest = self.runs.values().filter_map(|run| run.batches.front());
        oldest.any(|batch| batch.mark.until <= now)
    }

    /// Drops expired batches, and returns the latest expiry among them. An origin's position stays
    /// for another `remember_ms`, so that a peer that retires later does not send them again.
    pub(super) fn retire(&mut self, now: UnixMs, remember_ms: u64) -> Option<UnixMs> {
        let mut retired = None;
        for run in self.runs.values_mut() {
            while let Some(batch) = run.batches.pop_front_if(|batch| batch.mark.until <= now) {
                for &tag in batch.tags.tags.iter() {
                    self.marks
                        .retire(tag, batch.tags.is_soft, batch.mark.version);
                }
                self.batch_bytes -= batch.tags.bytes();
                run.first = run.first.max(batch.sequence.saturating_add(1));
                retired = retired.max(Some(batch.mark.until));
            }
            if run.batches.len() < run.batches.capacity() / 4 {
                run.batches.shrink_to_fit();
            }
        }
        let is_recent = |run: &Run| now.0 < run.until.0.saturating_add(remember_ms);
        self.runs
            .retain(|_, run| !run.batches.is_empty() || is_recent(run));
        retired
    }

    /// Extends every batch's expiry to at least `until`.
    pub(super) fn renew(&mut self, until: UnixMs) {
        for run in self.runs.values_mut() {
            for batch in &mut run.batches {
                batch.mark.until = batch.mark.until.max(until);
                run.until = run.until.max(until);
            }
        }
    }
}
