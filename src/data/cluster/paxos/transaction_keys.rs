//! The keys of the transactions that share a write: what the owners report, and what is made of it.

use super::making::{content, renewed};
use super::protection::protect;
use super::state::{ChangeWork, Key, Operation, Survey, Transaction, TransactionKeys};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Best, BestBody, Env, OwnerSet, Stamp};
use crate::cluster::message::WriteOp;
use crate::cluster::replica::runs::{Reported, put_item};
use crate::commands::change::{Made, Present};
use crate::commands::transaction::Writes;
use crate::commands::{Action, Change, Command, Condition, Consistency, Outcome, Series, Transact};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, TooLarge, ValueView};

/// A record may take 1/N of a shard: its keys take as much again.
const RECORD_SHARE: usize = 4;
/// And no more than this, so that the next coordinator can fetch it beside their values.
const RECORD_BYTES_MAX: usize = 20 << 20;
/// About what a write takes in a record besides its key, attributes and value.
const ENTRY_BYTES: usize = 32;

impl Key {
    /// The command by which the owners are asked.
    pub(super) fn command(name: &[u8], hash: KeyHash, needs_value: bool) -> Command<'_> {
        let action = match needs_value {
            true => Action::Get,
            false => Action::Change(Condition::Any, Change::Delete),
        };
        let consistency = Consistency::Linearizable;
        Command {
            hash,
            key: name,
            action,
            consistency,
        }
    }

    fn newest(&self, now: UnixMs) -> Option<&Best> {
        self.work
            .survey
            .newest
            .as_ref()
            .filter(|it| it.is_visible(now))
    }

    /// That of the newest item, even if it is deleted or expired.
    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.work.survey.newest.as_ref().map(Best::stamp)
    }

    fn value<'a>(&'a self, env: &'a Env, now: UnixMs) -> Option<(ValueView<'a>, Attributes<'a>)> {
        let command = Self::command(&self.name, self.work.hash, true);
        env.value_of(&command, self.newest(now)?, now)
    }

    /// Whether the key has a value that is on other nodes.
    pub(super) fn lacks_value(&self, env: &Env, now: UnixMs) -> bool {
        self.newest(now).is_some() && self.value(env, now).is_none()
    }

    /// Whether the owners were asked for the value, and this core had no room for it.
    pub(super) fn found_no_room(&self, now: UnixMs) -> bool {
        self.work.op.values && self.newest(now).is_some_and(Best::is_elsewhere)
    }

    /// Whether only an owner can compute with the value.
    fn is_remote(&self, now: UnixMs) -> bool {
        self.newest(now).is_some_and(Best::is_stub) || self.found_no_room(now)
    }

    /// The key as the transactions so far have left it. Their writes have the version `ballot`.
    fn present<'a>(&'a self, env: &'a Env, ballot: Version, now: UnixMs) -> Option<Present<'a>> {
        let stored = self.newest(now).map(|newest| {
            let unknown = (ValueView::Bytes(&[]), Attributes::of(&newest.attributes));
            let value = self.value(env, now).unwrap_or(unknown);
            env.present(newest.stamp(), value, newest.expires_at)
                .for_change(|| self.work.op.works_on_parts)
        });
        match &self.write {
            Some(write) => write.present(stored.and_then(|it| it.base), ballot, now),
            None => stored,
        }
    }

    /// Appends the newest item, if there is one, for an owner that is to run transactions. Returns false
    /// if that owner needs its own: the value takes patches, is not here, or would make `items` larger than `bytes_max`.
    pub(super) fn put_item(
        &self,
        env: &Env,
        items: &mut Vec<u8>,
        bytes_max: usize,
        now: UnixMs,
    ) -> bool {
        let Some((newest, item)) = self.newest(now).zip(self.present(env, Version::ZERO, now))
        else {
            return true;
        };
        let is_sent = !self.needs_value
            || item.rope.is_none()
                && item.base.is_none()
                && !self.is_remote(now)
                && items.len() + item.value.len() <= bytes_max;
        let made = Made {
            value: is_sent.then(|| if self.needs_value { item.value } else { &[] }.into()),
            attributes: item.attributes.bytes().into(),
            expires_at: item.expires_at,
            ..Made::default()
        };
        put_item(items, &self.name, newest.stamp(), &made);
        is_sent
    }

    /// Forgets what the owners have reported.
    pub(super) fn clear(&mut self, env: &mut Env) {
        env.operations.collected_bytes -= self.work.newest_bytes();
        self.work.survey = Survey::default();
        self.write = None;
    }

    fn push(&mut self, env: &Env, made: Made<'static>, now: UnixMs) {
        match &mut self.write {
            Some(write) => write.push(made),
            None => {
                let rope = self.value(env, now).and_then(|(value, _)| value.rope());
                self.write = Some(Series::new(made, rope));
            }
        }
    }

    /// Whether a write of a live record has yet to be stored. It never will be if it was cleared, or if
    /// it is a patch whose base was evicted or overwritten. Owners keep a base that has only expired.
    pub(super) fn awaits(&self, env: &Env, entry: &WriteOp<'_>) -> bool {
        let newest = self.work.survey.newest.as_ref();
        let value = newest.filter(|it| !matches!(it.body, BestBody::Tombstone | BestBody::Gone));
        let patch = entry.value.and_then(|value| entry.attributes.patch(value));
        newest.map(Best::stamp) < Some((entry.version, entry.origin))
            && env.local.shard().keeps(entry.key, entry.version)
            && patch.is_none_or(|head| value.map(Best::stamp) == Some(head.base))
    }

    /// Whether a quorum has the newest item, and no earlier ballot can replace it any more.
    pub(super) fn is_proven(&self) -> bool {
        self.work.suffices(self.work.proofs())
    }

    pub(super) fn renewed(&self, env: &Env, now: UnixMs) -> Option<Made<'static>> {
        let command = Self::command(&self.name, self.work.hash, true);
        renewed(env, &command, self.work.survey.newest.as_ref(), now)
    }

    /// Writes the newest item again, under the ballot.
    pub(super) fn rewrite(&mut self, env: &Env, now: UnixMs) {
        if let Some(made) = self.renewed(env, now) {
            self.push(env, made, now);
        }
    }

    fn record_bytes(&self, made: &Made<'_>) -> usize {
        let value = made.value.as_ref().map_or(0, |value| value.len());
        ENTRY_BYTES + self.name.len() + made.attributes.len() + value
    }
}

/// What came of one transaction of a group.
pub(super) enum RunResult {
    /// Its writes, if it has any, are with their keys.
    Decided,
    /// It does not take the writes that an owner has made for it.
    Declined,
    /// It has found further keys.
    Guessed,
    /// It has keys that the owners have yet to be asked for. They have been added.
    Widened,
    /// Its writes cannot be stored.
    Failed(Outcome<ValueView<'static>>),
}

impl TransactionKeys {
    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.positions.get(name).copied()
    }

    /// Returns the key's position, and whether the owners have to be asked for more than before.
    pub(super) fn add(&mut self, name: &[u8], needs_value: bool) -> (usize, bool) {
        if let Some(position) = self.position(name) {
            let needed = &mut self.keys[position].needs_value;
            let is_more = needs_value && !*needed;
            *needed |= needs_value;
            return (position, is_more);
        }
        self.positions.insert(name.into(), self.keys.len());
        let (hash, in_transaction) = (KeyHash::of(name), true);
        self.keys.push(Key {
            name: name.into(),
            needs_value,
            work: ChangeWork {
                hash,
                op: Operation {
                    in_transaction,
                    ..Operation::default()
                },
                ..ChangeWork::default()
            },

            write: None,
        });
        (self.keys.len() - 1, true)
    }

    /// Adds a transaction's keys. Returns their positions, and whether the owners have to be asked.
    pub(super) fn add_all(&mut self, transaction: &dyn Transact) -> (Vec<usize>, bool) {
        let (mut positions, mut has_grown) = (Vec::new(), false);
        transaction.keys(&mut |name, needs_value| {
            let (position, is_more) = self.add(name, needs_value);
            positions.push(position);
            has_grown |= is_more;
        });
        (positions, has_grown)
    }

    /// Deletes the key of a record's write, unless a quorum has that write or a later one. Returns false if
    /// it may be a lock, which must not look free.
    pub(super) fn evict(&mut self, env: &Env, entry: &WriteOp<'_>, now: UnixMs) -> bool {
        let key = self.position(entry.key).map(|at| &mut self.keys[at]);
        let Some(key) = key.filter(|key| !key.is_proven() || key.awaits(env, entry)) else {
            return true;
        };
        let is_kept = key.newest(now).is_some_and(|it| it.is_kept_value(now));
        if (is_kept || entry.attributes.is_kept()) && !planted(Mutation::EvictUndecidedLock) {
            return false;
        }
        key.push(env, Made::default(), now);
        true
    }

    /// Whether some keys were reported before a clear, and others may have been reported after it.
    pub(super) fn is_torn(&self, env: &Env, now: UnixMs) -> bool {
        let shard = env.local.shard();
        let unknown_clear = |key: &Key| {
            let newest = key.work.survey.newest.as_ref()?;
            (newest.origin == Origin::CLEAR && shard.keeps(&key.name, newest.version))
                .then_some(newest.version)
        };
        let cleared = self.keys.iter().filter_map(unknown_clear).max();
        let is_cleared = |key: &Key| {
            key.newest(now).is_some_and(|it| {
                Some(it.version) <= cleared || !shard.keeps(&key.name, it.version)
            })
        };
        self.keys.len() > 1 && self.keys.iter().any(is_cleared)
    }

    /// The owners that have reported this very write.
    pub(super) fn holders_of(&self, write: &WriteOp<'_>) -> OwnerSet {
        let seen = self
            .position(write.key)
            .map(|at| &self.keys[at].work.survey);
        seen.filter(|it| it.newest.as_ref().map(Best::stamp) == Some((write.version, write.origin)))
            .map_or(OwnerSet::NONE, |it| it.have)
    }

    /// The keys' newest items.
    pub(super) fn stamps(&self, now: UnixMs) -> Vec<Option<Stamp>> {
        Vec::from_iter(self.keys.iter().map(|key| key.newest(now).map(Best::stamp)))
    }

    /// Whether a transaction reads a value that only an owner can compute with.
    pub(super) fn lacks_value_for(&self, transaction: &dyn Transact, now: UnixMs) -> bool {
        let mut lacks_any = false;
        if self.keys.iter().any(|key| key.is_remote(now)) {
            transaction.keys(&mut |name, needs_value| {
                lacks_any |= needs_value
                    && self
                        .position(name)
                        .is_some_and(|at| self.keys[at].is_remote(now));
            });
        }
        lacks_any
    }

    /// Runs a transaction on what those before have left, or takes what an owner has `reported` of it.
    /// `bytes` is the size of the record so far.
    pub(super) fn run(
        &mut self,
        env: &mut Env,
        (transaction, reported): (&dyn Transact, Option<Reported<'_>>),
        ballot: Version,
        bytes: &mut usize,
        now: UnixMs,
    ) -> RunResult {
        let (positions, has_grown) = self.add_all(transaction);
        if has_grown {
            return RunResult::Widened;
        }
        let decided = match reported {
            None => self.decide(env, transaction, &positions, ballot, now),
            Some((report, writes)) => {
                let is_known = |writes: &Writes| writes.iter().all(|it| it.0 < positions.len());
                if !transaction.adopt(report) && writes.is_some() {
                    return RunResult::Declined;
                }
                writes.filter(is_known)
            }
        };
        let Some(mut writes) = decided else {
            return RunResult::Guessed;
        };
        writes
            .iter_mut()
            .for_each(|(position, _)| *position = positions[*position]);
        match self.admit(env, &mut writes, ballot, *bytes, now) {
            Ok(total) => *bytes = total,
            Err(failed) => return RunResult::Failed(failed),
        }
        for (position, made) in writes {
            let key = &mut self.keys[position];
            let newest = key.work.survey.newest.as_ref();
            let replaced = || newest.filter(|_| key.write.is_none()).map(Best::resident);
            (env.events).stage(&mut self.events, (&key.name, replaced), &made, now);
            key.push(env, made, now);
        }
        RunResult::Decided
    }

    fn decide(
        &mut self,
        env: &Env,
        transaction: &dyn Transact,
        positions: &[usize],
        ballot: Version,
        now: UnixMs,
    ) -> Option<Writes> {
        for &position in positions {
            self.keys[position]
                .write
                .iter_mut()
                .for_each(Series::catch_up);
        }
        let items = positions
            .iter()
            .map(|&it| self.keys[it].present(env, ballot, now));
        transaction.decide(&Vec::from_iter(items), now)
    }

    /// Checks that all writes can be stored, and decides which are kept. Returns the record's new size.
    fn admit(
        &self,
        env: &mut Env,
        writes: &mut Writes,
        ballot: Version,
        mut bytes: usize,
        now: UnixMs,
    ) -> Result<usize, Outcome<ValueView<'static>>> {
        let mut bytes_max = RECORD_BYTES_MAX.min(env.local.shard().bytes_max() / RECORD_SHARE);
        for (position, made) in writes {
            let key = &self.keys[*position];
            if made.value.is_some() {
                // Larger writes would evict each other, and their record the keys of other namespaces.
                bytes_max = bytes_max.min(env.local.shard().charge_max_of(&key.name));
            }
            let kept = key
                .newest(now)
                .filter(|it| it.is_kept_value(now))
                .map(Best::resident);
            protect(env, &key.name, made, kept, key.work.survey.full, now)
                .map_err(|_| Outcome::NoRoomForLock)?;
            made.expires_at = env.end_of(&key.name, made.expires_at, now);
            let write = env.local.own_write(
                key.work.hash,
                &key.name,
                ballot,
                content(env, &key.name, made, now),
            );
            env.local
                .shard()
                .accepts(&write)
                .map_err(Outcome::TooLarge)?;
            bytes += key.record_bytes(made);
        }
        match bytes <= bytes_max {
            true => Ok(bytes),
            false => Err(Outcome::TooLarge(TooLarge { bytes, bytes_max })),
        }
    }

    /// Takes the writes, as the value of a record.
    pub(super) fn encode(&mut self, env: &Env, ballot: Version, now: UnixMs) -> Vec<u8> {
        let mut record = Vec::new();
        for key in &mut self.keys {
            // The store changes a rope in place only if nothing else refers to it.
            if let Some(Series { made, .. }) = key.write.take() {
                let content = content(env, &key.name, &made, now);
                WriteOp::of(
                    &env.local
                        .own_write(key.work.hash, &key.name, ballot, content),
                )
                .encode(&mut record);
            }
        }
        record
    }
}

impl Transaction {
    /// Forgets the keys.
    pub(super) fn clear(&mut self, env: &mut Env) {
        self.key_set.keys.iter_mut().for_each(|key| key.clear(env));
        let (decided, behind) = (std::mem::take(&mut self.decided), self.behind);
        *self = Self {
            decided,
            behind,
            looks: std::mem::take(&mut self.looks),
            ..Self::default()
        };
    }
}
