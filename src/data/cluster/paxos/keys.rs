//! The keys of the transactions that share a write: what the owners report, and what is made of it.

use std::borrow::Cow;
use std::collections::HashMap;

use super::making::{content, renewed};
use super::protection::{Replaced, protect};
use super::register::{Ask, Register, Wants};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Best, Call, Env, OwnerSet, Stamp, Targets};
use crate::cluster::message::WriteOp;
use crate::cluster::pubsub::Messages;
use crate::cluster::replica::Here;
use crate::cluster::replica::runs::{Reported, put_item};
use crate::cluster::view::NodeIx;
use crate::commands::change::{Made, Present};
use crate::commands::transaction::Writes;
use crate::commands::{Action, Command, Consistency, Outcome, Series, Transact};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, TooLarge, ValueView};

/// A record may take 1/N of a shard: its keys take as much again.
const RECORD_SHARE: usize = 4;
/// And no more than this, so that the next coordinator can fetch it beside their values.
const RECORD_BYTES_MAX: usize = 20 << 20;
/// An item that moves by reference may take 1/N of a shard, which may also have its source and the item that it replaces.
const MOVED_SHARE: usize = 3;
/// About what a write takes in a record besides its key, attributes and value.
const ENTRY_BYTES: usize = 52;

/// One key of a group of transactions.
#[derive(Debug)]
pub struct Key {
    pub name: Box<[u8]>,
    pub register: Register,
    wants: Wants,
    /// Whether a stub is too little, because the transactions run far from its owners.
    is_wanted_whole: bool,
    may_write: bool,
    /// Whether a transaction [works on parts](Transact::works_on_parts).
    works_on_parts: bool,
    write: Option<Series<'static>>,
}

impl Key {
    /// Forgets what its owners have reported, and what the transactions have made. One ballot asks the same owners each time.
    pub fn begin_survey(&mut self, here: &mut Here<'_>, record: Option<&Register>, mut ask: Ask) {
        let (env, register) = (&mut *here.env, &mut self.register);
        let partition = register.hash().partition();
        let known = |it: &Register| (*it.targets(), it.survey().configuration);
        let (targets, configuration) =
            if let Some(record) = record.filter(|it| it.hash().partition() == partition) {
                known(record)
            } else if register.targets().len > 0 {
                known(register)
            } else {
                (
                    Targets::of(&env.view, partition),
                    env.view.configuration(partition),
                )
            };
        (self.works_on_parts, self.write) = (ask.takes_stub, None);
        if !ask.wants_only_stamp {
            (ask.wants, ask.whole) = (self.wants, self.is_wanted_whole);
        }
        ask.takes_stub &= !ask.whole;
        ask.hold
            .iter_mut()
            .for_each(|it| it.may_write = self.may_write);
        match env.is_here(partition) {
            true => (env.local.shard_mut()).heed_soft_marks(register.hash(), &self.name, here.now),
            false => env.spans_cores = true,
        }
        register.begin_round();
        register.begin_survey(env, (&targets, configuration), ask);
    }

    /// Asks all its owners.
    pub fn ask(&mut self, here: &mut Here<'_>, call: Call, ballot: Version, line: Option<NodeIx>) {
        self.register.begin_ballot(ballot, line);
        let owners = self.register.targets().all();
        self.register.ask(here, call, &self.name, owners);
    }

    /// Whether all its owners have answered as they were asked.
    pub fn is_unanimous(&self) -> bool {
        self.register.votes().done == self.register.targets().all()
    }

    /// Takes the local item, on a node that has no peers to ask.
    pub fn look_here(&mut self, env: &mut Env, works_on_parts: bool, now: UnixMs) {
        let (shard, hash) = (env.local.shard_mut(), self.register.hash());
        shard.heed_soft_marks(hash, &self.name, now);
        shard.touch(hash);
        self.works_on_parts = works_on_parts;
        self.register.look_here(env, &self.name);
    }

    pub fn needs_value(&self) -> bool {
        self.wants != Wants::Stamp
    }

    pub fn wants_all_values(&self) -> bool {
        self.wants == Wants::AllValues
    }

    pub fn want_all_values(&mut self) {
        self.wants = Wants::AllValues;
    }

    /// Whether the key was only read, and has to be rewritten for that to count.
    pub fn is_doubted(&self) -> bool {
        self.write.is_none() && (self.register.survey().has_doubt || !self.register.is_proven())
    }

    pub fn has_write(&self) -> bool {
        self.write.is_some()
    }

    fn refers(&self) -> bool {
        (self.write.as_ref()).is_some_and(|it| it.made.referred_bytes().is_some())
    }

    pub fn take_write(&mut self) -> Option<Made<'static>> {
        Some(self.write.take()?.made)
    }

    fn as_read(&self) -> Command<'_> {
        Command {
            hash: self.register.hash(),
            key: &self.name,
            action: Action::Get,
            consistency: Consistency::Linearizable,
        }
    }

    fn value<'a>(&'a self, env: &'a Env, now: UnixMs) -> Option<(ValueView<'a>, Attributes<'a>)> {
        env.value_of(&self.as_read(), self.register.visible(now)?, now)
    }

    /// Whether the owners were asked for the value, and this core had no room for it.
    pub fn found_no_room(&self, now: UnixMs) -> bool {
        self.wants_all_values() && self.register.visible(now).is_some_and(Best::is_elsewhere)
    }

    /// Whether only an owner can compute with the value.
    fn is_remote(&self, now: UnixMs) -> bool {
        self.register.visible(now).is_some_and(Best::is_stub) || self.found_no_room(now)
    }

    /// The key as the transactions so far have left it. Their writes have the version `ballot`.
    fn present<'a>(&'a self, env: &'a Env, ballot: Version, now: UnixMs) -> Option<Present<'a>> {
        let stored = self.register.visible(now).map(|newest| {
            let unknown = (ValueView::Bytes(&[]), Attributes::of(&newest.attributes));
            let value = self.value(env, now).unwrap_or(unknown);
            env.present(newest.stamp(), value, newest.expires_at)
                .for_change(|| self.works_on_parts)
        });
        match &self.write {
            Some(write) => write.present(stored.and_then(|it| it.base), ballot, now),
            None => stored,
        }
    }

    /// Appends the newest item, if there is one, for a node that is to run transactions. There is a `bytes_max` if that
    /// owns the key. Returns false if it then needs its own item: the value takes patches, is not here, or would make
    /// `items` larger than that.
    pub fn put_item(&self, here: &Here<'_>, items: &mut Vec<u8>, bytes_max: Option<usize>) -> bool {
        let (env, now) = (&*here.env, here.now);
        let Some((newest, item)) =
            self.register
                .visible(now)
                .zip(self.present(env, Version::ZERO, now))
        else {
            return true;
        };
        let is_sent = !self.needs_value()
            || bytes_max.is_none_or(|bytes_max| {
                item.rope.is_none()
                    && item.base.is_none()
                    && !self.is_remote(now)
                    && items.len() + item.value.len() <= bytes_max
            });
        let value = || match item.rope {
            _ if !self.needs_value() => Cow::default(),
            Some(rope) => rope.flatten().into(),
            None => item.value.into(),
        };
        let made = Made {
            value: is_sent.then(value),
            attributes: item.attributes.bytes().into(),
            expires_at: item.expires_at,
            ..Made::default()
        };
        put_item(items, &self.name, newest.stamp(), &made);
        is_sent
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

    pub fn renewed(&self, here: &Here<'_>) -> Option<Made<'static>> {
        renewed(here.env, &self.as_read(), self.register.newest(), here.now)
    }

    /// Writes the newest item again, under the ballot.
    pub fn rewrite(&mut self, here: &Here<'_>) {
        if let Some(made) = self.renewed(here) {
            self.push(here.env, made, here.now);
        }
    }

    fn record_bytes(&self, made: &Made<'_>) -> usize {
        let value = made.value.as_ref().map_or(0, |value| value.len());
        ENTRY_BYTES + self.name.len() + made.attributes.len() + value
    }
}

/// What came of one transaction of a group.
pub enum RunResult {
    /// Its writes, if it has any, are with their keys.
    Decided,
    /// It does not take the writes that an owner has made for it.
    Declined,
    /// It has found further keys.
    Guessed,
    /// It has keys that the owners have yet to be asked for. They have been added.
    Widened,
    /// Its writes cannot be stored, or it is put off.
    Failed(Outcome<ValueView<'static>>),
}

/// Where transactions run that need values which are on other cores or nodes.
pub enum Site {
    /// At an owner of the key in this position.
    OwnersOf(usize),
    /// The owners have to be asked for whole values first.
    AwaitsValues,
    /// This core has no room for those.
    NoRoom,
}

/// The keys of a group of transactions, in the order in which they were found.
#[derive(Debug, Default)]
pub struct Keys {
    keys: Vec<Key>,
    positions: HashMap<Box<[u8]>, usize>,
    /// The key events of the transactions that have run.
    events: Messages,
}

impl Keys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Key> {
        self.keys.iter_mut()
    }

    pub fn at(&self, position: usize) -> &Key {
        &self.keys[position]
    }

    pub fn are_all_in(&self, partition: PartitionId) -> bool {
        self.iter()
            .all(|it| it.register.hash().partition() == partition)
    }

    /// Chooses the partition of the largest value, so that only smaller ones travel.
    pub fn site(&mut self, here: &Here<'_>) -> Site {
        let (env, now) = (&*here.env, here.now);
        let size = |key: &&Key| match key.present(env, Version::ZERO, now) {
            _ if key.found_no_room(now) => usize::MAX,
            item => item.map_or(0, |it| it.size()),
        };
        let largest = self.iter().filter(|it| it.needs_value()).max_by_key(size);
        let partition = largest.map(|it| it.register.hash().partition());
        let (mut there, mut has_others) = (None, false);
        let keys = self.keys.iter_mut().enumerate();
        for (position, key) in keys.filter(|(_, it)| it.needs_value() && it.is_remote(now)) {
            if Some(key.register.hash().partition()) == partition {
                there = Some(position);
            } else if key.found_no_room(now) || std::mem::replace(&mut key.is_wanted_whole, true) {
                return Site::NoRoom;
            } else {
                has_others = true;
            }
        }
        (there.filter(|_| !has_others)).map_or(Site::AwaitsValues, Site::OwnersOf)
    }

    pub fn get(&self, name: &[u8]) -> Option<&Key> {
        Some(&self.keys[*self.positions.get(name)?])
    }

    pub fn get_mut(&mut self, name: &[u8]) -> Option<&mut Key> {
        Some(&mut self.keys[*self.positions.get(name)?])
    }

    pub fn clear(&mut self, env: &mut Env) {
        for key in self.iter_mut() {
            key.register.replace_newest(env, None);
        }
        *self = Self::default();
    }

    pub fn take_events(&mut self) -> Messages {
        std::mem::take(&mut self.events)
    }

    pub fn has_writes(&self) -> bool {
        self.iter().any(Key::has_write)
    }

    /// See [`Register::set_promised`].
    pub fn set_promised(&mut self, owners: OwnerSet) {
        self.iter_mut()
            .for_each(|it| it.register.set_promised(owners));
    }

    /// Returns the key's position, and whether the owners have to be asked for more than before.
    pub fn add(&mut self, name: &[u8], needs_value: bool) -> (usize, bool) {
        let wants = Wants::value_if(needs_value);
        if let Some(&position) = self.positions.get(name) {
            let key = &mut self.keys[position];
            let is_more = wants > key.wants;
            key.wants = wants.max(key.wants);
            return (position, is_more);
        }
        self.positions.insert(name.into(), self.len());
        self.keys.push(Key {
            name: name.into(),
            register: Register::new(KeyHash::of(name)),
            wants,
            is_wanted_whole: false,
            may_write: false,
            works_on_parts: false,
            write: None,
        });
        (self.len() - 1, true)
    }

    /// Whether any key that `is_meant` has its value on other nodes. They will then all be asked for it.
    pub fn want_missing_values(
        &mut self,
        here: &Here<'_>,
        is_meant: impl Fn(&Key) -> bool,
    ) -> bool {
        let is_missing = |key: &Key| {
            key.register.visible(here.now).is_some() && key.value(here.env, here.now).is_none()
        };
        let missing = self.iter_mut().filter(|it| is_meant(it) && is_missing(it));
        missing.map(Key::want_all_values).count() > 0
    }

    /// If any patch has a base that is not proven, replaces all writes by rewrites of those bases (rule 5).
    pub fn rewrite_unproven_bases(&mut self, here: &Here<'_>) -> bool {
        // The base of a reference is the other key's item.
        let has_reference = self.iter().any(Key::refers);
        let is_premature = |key: &Key| {
            (key.write.as_ref()).is_some_and(|it| has_reference || it.made.patch().is_some())
                && !key.refers()
                && !key.register.is_proven()
                && !planted(Mutation::PatchUnproven)
        };
        let has_any = self.iter().any(is_premature);
        for key in self.iter_mut().filter(|_| has_any) {
            let is_renewed = is_premature(key);
            key.write = None;
            if is_renewed {
                key.rewrite(here);
            }
        }
        has_any
    }

    /// Adds a transaction's keys. Returns their positions, and whether the owners have to be asked.
    pub fn add_all(&mut self, transaction: &dyn Transact) -> (Vec<usize>, bool) {
        let (mut positions, mut has_grown) = (Vec::new(), false);
        transaction.keys(&mut |name, needs_value| {
            let (position, is_more) = self.add(name, needs_value);
            positions.push(position);
            has_grown |= is_more;
        });
        for (number, &position) in positions.iter().enumerate() {
            let key = &mut self.keys[position];
            if !key.may_write && transaction.may_write(number) {
                (key.may_write, has_grown) = (true, true);
            }
        }
        (positions, has_grown)
    }

    /// Whether some keys were reported before a clear, and others may have been reported after it.
    pub fn is_torn(&self, here: &Here<'_>) -> bool {
        let (shard, now) = (here.env.local.shard(), here.now);
        let unknown_clear = |key: &Key| {
            let newest = key.register.newest()?;
            (newest.origin == Origin::CLEAR
                && shard.invalidations().keeps(&key.name, newest.version))
            .then_some(newest.version)
        };
        let cleared = self.keys.iter().filter_map(unknown_clear).max();
        let is_cleared = |key: &Key| {
            key.register.visible(now).is_some_and(|it| {
                Some(it.version) <= cleared || !shard.invalidations().keeps(&key.name, it.version)
            })
        };
        self.keys.len() > 1 && self.keys.iter().any(is_cleared)
    }

    /// The keys' newest items.
    pub fn stamps(&self, now: UnixMs) -> Vec<Option<Stamp>> {
        Vec::from_iter(
            self.keys
                .iter()
                .map(|key| key.register.visible(now).map(Best::stamp)),
        )
    }

    /// Whether a transaction reads a value that only an owner can compute with.
    pub fn lacks_value_for(&self, transaction: &dyn Transact, now: UnixMs) -> bool {
        let mut lacks_any = false;
        if !transaction.refers() && self.keys.iter().any(|key| key.is_remote(now)) {
            transaction.keys(&mut |name, needs_value| {
                lacks_any |= needs_value && self.get(name).is_some_and(|key| key.is_remote(now));
            });
        }
        lacks_any
    }

    /// Runs a transaction on what those before have left, or takes what an owner has `reported` of it.
    /// `bytes` is the size of the record so far.
    pub fn run(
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
        let is_open =
            |&position: &usize| env.waypoints.is_open(self.keys[position].register.hash());
        if !env.waypoints.is_empty()
            && positions.iter().any(is_open)
            && transaction.heeds_waypoints()
            && !planted(Mutation::RunPastWaypoints)
        {
            return RunResult::Failed(Outcome::PutOff);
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
            debug_assert!(key.may_write, "plain reads would pass its hold");
            let newest = key.register.newest();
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
        let mut bytes_max =
            RECORD_BYTES_MAX.min(env.local.shard().limits().bytes_max() / RECORD_SHARE);
        for (position, made) in writes {
            let key = &self.keys[*position];
            if made.value.is_some() {
                // Larger writes would evict each other, and their record the keys of other namespaces.
                let shard = env.local.shard();
                bytes_max =
                    bytes_max.min(shard.limits().charge_max_of(shard.inventory(), &key.name));
            }
            let bytes_max_moved = env.local.shard().limits().bytes_max() / MOVED_SHARE;
            if let Some(bytes) = made.referred_bytes().filter(|&it| it > bytes_max_moved) {
                let bytes_max = bytes_max_moved;
                return Err(Outcome::TooLarge(TooLarge { bytes, bytes_max }));
            }
            let replaced = Replaced::of(key.register.visible(now), now);
            protect(
                env,
                &key.name,
                made,
                replaced,
                key.register.survey().full,
                now,
            )
            .map_err(|_| Outcome::NoRoomForLock)?;
            made.expires_at = env.end_of(&key.name, made.expires_at, now);
            let write = env.local.own_write(
                key.register.hash(),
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

    /// Takes the writes, and appends them to the value of a record. They name their bases if their keys `are_held`.
    pub fn encode(
        &mut self,
        here: &Here<'_>,
        ballot: Version,
        are_held: bool,
        mut record: Vec<u8>,
    ) -> Vec<u8> {
        let (env, now) = (&*here.env, here.now);
        // A reference comes first.
        let first = self.iter().position(Key::refers).unwrap_or(0);
        let (before, rest) = self.keys.split_at_mut(first);
        for key in rest.iter_mut().chain(before) {
            // The store changes a rope in place only if nothing else refers to it.
            if let Some(made) = key.take_write() {
                let content = content(env, &key.name, &made, now);
                let write = env
                    .local
                    .own_write(key.register.hash(), &key.name, ballot, content);
                let origin = env.origin_for(write.hash);
                let write = WriteOp {
                    origin,
                    ..WriteOp::of(&write)
                };
                match are_held {
                    true => key.register.install_op(write).encode(&mut record),
                    false => write.encode(&mut record),
                }
            }
        }
        record
    }
}
