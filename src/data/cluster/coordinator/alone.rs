//! Requests that need no other node, served from this core's items or its copies of other cores'.

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::found;
use crate::cluster::paxos::alone::change_alone;
use crate::cluster::quorum::writes::write_alone;
use crate::commands::Change;
use crate::commands::{Action, Batch, Command, Consistency, LeaseAsk, Outcome};
use crate::hash::{KeyHash, RoughCores};
use crate::store::{ItemView, ValueView};

impl Coordinator {
    /// Reads one of this core's keys. Returns `None` if that needs another node.
    #[inline]
    pub fn get_here(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self
            .replica
            .answers_alone(&self.env, hash, consistency, now)
            || !self.env.view.has_lease(now)
            || self.env.waypoints.may_have(hash)
        {
            return None;
        }
        Some(found(self.env.local.get(hash, key, now)))
    }

    /// Whether this core has all acknowledged writes of its partitions, as far as a read at ONE can tell.
    pub fn may_list_alone(&mut self, now: UnixMs) -> bool {
        if !self.replica.stalls().is_sure(now) {
            self.replica.stalls_mut().ask(&mut self.env, now);
        }
        let view = &self.env.view;
        view.joined()
            && !view.is_rebalancing()
            && self.repair.missing() == 0
            && !self.replica.is_behind()
            && self.replica.outdated().is_empty()
            && self.replica.stalls().is_sure(now)
    }

    /// Reads another core's key from a local copy, if one is valid at this consistency level.
    #[inline]
    pub fn get_copy(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let any_level = consistency != Consistency::One;
        if !self.env.view.has_lease(now) {
            return None;
        }
        let item = self.copies.get(hash, key, any_level, now)?;
        self.env
            .local
            .shard_mut()
            .inventory_mut()
            .count_copy_hit(key);
        Some(Outcome::Found(item.into()))
    }

    /// Prefetches keys that may be requested soon, and moves this core's to the front of `hashes`.
    /// Returns the cores that must be asked for the rest.
    pub fn prefetch(&self, hashes: &mut [KeyHash]) -> RoughCores {
        let mut own = 0;
        for index in 0..hashes.len() {
            if hashes[index].partition().core(self.env.config.cores) == self.env.config.core {
                hashes.swap(own, index);
                own += 1;
            }
        }
        let (own, others) = hashes.split_at(own);
        self.env.local.shard().contents().prefetch(own);
        self.copies.prefetch(others, self.env.config.cores)
    }

    /// Whether to request a copy of an item that is about to be read from another core.
    #[inline]
    pub fn wants_copy(&mut self, hash: KeyHash) -> bool {
        self.copies.wants(hash)
    }

    /// Stores the copies returned with a batch's outcomes.
    #[inline]
    pub fn keep_copies(&mut self, batch: &mut Batch) {
        if batch.has_permits() {
            self.insert_copies(batch);
        }
    }

    fn insert_copies(&mut self, batch: &mut Batch) {
        for (index, permit) in batch.take_permits() {
            if let Some((key, Outcome::Found(found))) = batch.outcome(index) {
                let item = ItemView {
                    key,
                    value: found.value,
                    attributes: found.attributes(),
                    version: found.version,
                    origin: found.origin,
                    expires_at: found.expires_at,
                };
                self.copies.insert(batch.command(index).hash, item, permit);
            }
        }
    }

    /// Maintains copies and copy permits. Call it about ten times a second.
    pub fn tick_copies(&mut self, now: UnixMs) {
        self.copies.tick(now);
        self.env.local.sweep_permits();
    }

    /// Writes one of this core's keys. Returns `None` unless this is a single-node cluster.
    #[inline(always)]
    pub fn write_here(
        &mut self,
        command: &Command<'_>,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.env.view.solo()
            || !self.env.view.joined()
            || self.replica.key_holds().contains(command.hash)
            || self.env.waypoints.may_have(command.hash)
        {
            return None;
        }
        Some(match command.action {
            Action::Change(_, Change::Transaction(_)) => return None,
            Action::Change(..) => change_alone(&mut self.env, command, now),
            _ => write_alone(&mut self.env, command, now),
        })
    }

    /// Grants a copy permit for the item just read, if this core served the
    /// read alone. Must run before the next operation, which may write the same key.
    pub(super) fn lend(&mut self, batch: &mut Batch, index: usize, now: UnixMs) {
        let command = batch.command(index);
        let (hash, consistency) = (command.hash, command.consistency);
        if !command.action.reads()
            || self.env.waypoints.may_have(hash)
            || !self
                .replica
                .answers_alone(&self.env, hash, consistency, now)
        {
            return;
        }
        let any_level = self.env.view.solo();
        let shard = self.env.local.shard_mut();
        if let Some(permit) = shard.lend(hash, command.key, any_level, now) {
            batch.lend(index, permit);
        }
    }

    /// Whether this core can serve a read alone, with a value that needs no recomputing.
    pub fn has_fresh(&mut self, command: &Command<'_>, ask: &LeaseAsk, now: UnixMs) -> bool {
        self.replica.is_fresh(&mut self.env, command, ask, now)
    }

    /// Reads a key if [`Coordinator::has_fresh`].
    pub fn get_fresh(
        &mut self,
        command: &Command<'_>,
        ask: &LeaseAsk,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let is_fresh = !self.env.waypoints.may_have(command.hash)
            && self.replica.is_fresh(&mut self.env, command, ask, now);
        is_fresh.then(|| found(self.env.local.get(command.hash, command.key, now)))
    }
}
