//! Conditional writes (*changes*) and linearizable reads. See [`crate::cluster::promises`] for the
//! owners' side and the safety argument.
//!
//! ```text
//!  would it fail locally? ────────── yes, or it is a read ──► Look ◄──────────────────────┐
//!        │ no                                                  │                          │
//!        ▼                                                     ├─ a quorum agrees         │
//!  Prepare at the first owner, then at all ◄── condition met ──┤  ──► found, or unmet     │
//!        │ a quorum has promised                               │                          │
//!        ├── the newest item fails the condition ──► Look      └─ else: Confirm ──────────┤
//!        ▼                                                        (write the newest back) │
//!  Accept at all ──► a quorum has stored it ──► done                                      │
//!        ├── all refused, so no owner has it ──► start over                               │
//!        └── some have it ──► Look: is it the newest, and does it reach a quorum? ────────┘
//! ```
//!
//! - A read returns, and a condition fails on, only a *proven* item: a quorum reports the same
//!   newest item and is sure of it. No later read finds an older one, and no change in progress can
//!   undo it.
//! - An owner without an item reports its floor (`denials`). Absence is then proven like an item,
//!   so an owner that missed the key's last value cannot receive it afterwards.
//! - While writes go to two rosters, every round needs a quorum of each, even for reads.
//! - If a change is abandoned between rounds and repairs arrive below its promise, nothing can be
//!   proven. After a while, the newest item is rewritten with a version above that promise.
//! - A change that an owner may have stored is not retried until its fate is known. Each accepted
//!   write names its predecessor (`made_from`). If the newest item was made from ours, ours
//!   succeeded. If it was made from an older one, ours never reached a quorum and had no effect.
//!   Otherwise the outcome is unknown.
//! - Each core queues changes per key. The first owner admits one node at a time and refuses the
//!   others, which retry. This is only for speed: refusing is always safe.
//! - An unused ballot is withdrawn, so the next node need not wait for that turn to time out.
//! - Changes leave no hints, which could resurrect a refused write. An owner that did not respond
//!   is synced at once if this node is also an owner, and otherwise on schedule.

mod denials;
mod increments;
mod protection;

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};

use super::disputes::is_claim;
use super::reads::{Best, BestBody};
use super::writes::attributes_of;
use super::{COLLECTED_BYTES_MAX, Call, Coordinator, Lane, Targets, Work};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::message::{Answer, HeldBody, PeerOp, PrepareOp, Refusal, WriteOp};
use crate::cluster::promises::{Stamp, TURN_MS};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::change::{Made, Present, Unchanged};
use crate::commands::{Action, Change, Command, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Content, Heat, Resident, StoredItem, Tiers, ValueIn, ValueView};
use denials::Denial;
use increments::Increments;

/// The first [`PROTOCOL`](crate::cluster::membership::PROTOCOL) that supports these operations.
const CONDITIONAL: u8 = 1;

/// The phase of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Round {
    /// About to start or restart.
    #[default]
    Start,
    /// Owners report their items.
    Look,
    /// Owners report their items and promise a ballot.
    Prepare,
    /// Owners store the new item.
    Accept,
    /// Owners store the newest existing item (write-back).
    Confirm,
}

/// A conditional write or a linearizable read. Sets of owners are bitmasks over `targets`.
#[derive(Debug, Default)]
pub(super) struct ChangeWork {
    hash: KeyHash,
    /// Whether the operation is in its key's queue.
    queued: bool,
    round: Round,
    configuration: Configuration,
    targets: Targets,
    ballot: Version,
    /// Owners that have yet to respond.
    open: u32,
    /// Owners that completed this round.
    done: u32,
    /// Owners that hold the partition.
    held: u32,
    /// Owners that have the newest item and are sure of it.
    same: u32,
    /// Owners that have no item and are sure of it.
    absent: u32,
    /// Owners whose result is unknown.
    lost: u32,
    /// Owners that may have promised the ballot. Cleared when it is used or withdrawn.
    promised: u32,
    /// Owners not asked yet.
    unasked: u32,
    /// Whether a call to a peer completed in this round, so a retry need not pause.
    heard: bool,
    newest: Option<Best>,
    /// The floors that owners reported in place of an item.
    denials: Vec<Denial>,
    /// The tiers in which an owner has no room to keep an item.
    full: Tiers,
    /// The disputed version, if the operation exists to end a dispute by rewriting what it finds.
    settles: Option<Version>,
    /// Whether every owner is asked for the value.
    values: bool,
    /// Whether an owner may have the new item.
    written: bool,
    /// When the new item expires.
    expires_at: Option<UnixMs>,
    /// Whether the newest item cannot be proven and must be rewritten.
    renews: bool,
    number: Option<i128>,
    increments: Increments,
    patience: SteadyMs,
}

/// What to do next.
#[derive(Debug)]
enum Step {
    /// Wait for more responses.
    Wait,
    /// Start a round.
    Ask(Round),
    /// Retry after a short delay.
    Pause,
    /// Finish with the newest item.
    Found,
    /// Finish with this outcome.
    Done(Outcome<ValueView<'static>>),
}

impl ChangeWork {
    /// Size of the buffered value.
    pub(super) fn newest_bytes(&self) -> usize {
        self.newest.as_ref().map_or(0, Best::bytes)
    }

    fn suffices(&self, owners: u32) -> bool {
        let level = Consistency::Quorum;
        self.targets.suffice(level, owners, owners & self.held)
    }

    /// Whether `owners` reach a quorum if all remaining owners respond and hold the partition.
    fn may_suffice(&self, owners: u32) -> bool {
        let more = self.open | self.unasked;
        let held = (owners & self.held) | more;
        self.targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// Restarts the operation. Pauses first if no peer was heard from, or it would spin forever.
    fn again(&self) -> Step {
        match self.heard {
            true => Step::Ask(Round::Start),
            false => Step::Pause,
        }
    }

    /// Waits for an owner that can decide a dispute. If none is left, tries again later.
    fn await_verdict(&self) -> Step {
        match self.open {
            0 => Step::Pause,
            _ => Step::Wait,
        }
    }

    /// Restarts the operation because the newest item's value is on another node.
    fn again_with_values(&mut self) -> Step {
        self.values = true;
        self.again()
    }

    /// The outcome on timeout.
    fn give_up(&self) -> Outcome<ValueView<'static>> {
        match self.written {
            true => Outcome::Unknown,
            false => self.targets.shortage(Consistency::Quorum, 0, 0),
        }
    }
}

/// Decides who changes a key next: the head of this core's queue, or another node.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Turns {
    queues: HashMap<KeyHash, Queue>,
    /// Slots of changes that can advance.
    ready: Vec<usize>,
    /// Slots of changes that yielded to another node, until the next tick at most.
    resting: Vec<usize>,
}

/// This core's pending changes to one key.
#[derive(Debug, Default)]
struct Queue {
    slots: VecDeque<usize>,
    /// When the head of the queue started its Prepare; `None` while it waits.
    since: Option<UnixMs>,
    /// Whether another node was refused meanwhile, and so goes next.
    owed: bool,
    /// How many other nodes have had a turn since this one.
    given: u32,
}

/// Maximum turns given to other nodes before this node goes again.
const GIVEN_MAX: u32 = 2;

impl Turns {
    /// Ends another node's turn on a key, after its Accept or Withdraw.
    pub(in crate::cluster) fn wake(&mut self, hash: KeyHash) {
        if !self.queues.is_empty()
            && let Some(queue) = self.queues.get_mut(&hash)
            && queue.since.is_none()
            && let Some(first) = queue.slots.front()
        {
            queue.given += 1;
            if !std::mem::take(&mut queue.owed) || queue.given >= GIVEN_MAX {
                self.ready.push(*first);
            }
        }
    }

    /// Records that another node was refused because the key was busy.
    pub(in crate::cluster) fn owe(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.owed = true;
        }
    }

    /// Whether this core is changing the key and its turn has not timed out.
    pub(in crate::cluster) fn is_taken(&self, hash: KeyHash, now: UnixMs) -> bool {
        let queue = self.queues.get(&hash);
        let since = queue.and_then(|queue| queue.since);
        since.is_some_and(|since| since.0 + TURN_MS > now.0)
    }

    fn enter(&mut self, hash: KeyHash, slot: usize) {
        let queue = self.queues.entry(hash).or_default();
        queue.slots.push_back(slot);
        if queue.slots.len() == 1 {
            self.ready.push(slot);
        }
    }

    fn is_first(&self, hash: KeyHash, slot: usize) -> bool {
        let queue = self.queues.get(&hash);
        queue.is_some_and(|queue| queue.slots.front() == Some(&slot))
    }

    /// Marks the head of a key's queue as in progress, or as waiting (`None`).
    fn set_asking(&mut self, hash: KeyHash, since: Option<UnixMs>) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.since = since;
        }
    }

    fn leave(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.slots.pop_front();
            (queue.since, queue.given) = (None, 0);
            let is_owed = std::mem::take(&mut queue.owed);
            match queue.slots.front() {
                Some(next) if is_owed => self.resting.push(*next),
                Some(next) => self.ready.push(*next),
                None => drop(self.queues.remove(&hash)),
            }
        }
    }

    /// Resumes changes that yielded a turn which no other node took.
    pub(in crate::cluster) fn end_rest(&mut self) {
        self.ready.append(&mut self.resting);
    }
}

impl Coordinator {
    /// Changes a key whose only owner is this node.
    pub(super) fn change_alone(
        &mut self,
        command: &Command<'_>,
        now: UnixMs,
    ) -> Outcome<ValueView<'static>> {
        let Command { hash, key, .. } = *command;
        let Action::Change(condition, change) = &command.action else {
            return Outcome::Missing;
        };
        let mut made = match self.make_here(command, *condition, change, now) {
            Ok(made) => made,
            Err(unchanged) => return unchanged,
        };
        if !made.attributes.is_empty() {
            let shard = self.local.shard();
            let kept = shard.entry(hash, key).filter(|item| is_claim(*item, now));
            let (kept, full) = (kept.map(StoredItem::resident), shard.full_tiers());
            if self.protect(key, &mut made, kept, full, now).is_err() {
                return Outcome::NoRoomForLock;
            }
        }
        let version = self.local.stamp_conditional(now);
        let content = self.content(key, &made, now);
        let write = self.local.own_write(hash, key, version, content);
        match self.local.apply(write, now) {
            Ok(_) => change.outcome(version, made.number),
            Err(too_large) => Outcome::TooLarge(too_large),
        }
    }

    /// What a change would make of the local item, or the outcome if it would leave it unchanged.
    fn make_here<'a>(
        &self,
        command: &Command<'_>,
        condition: Condition,
        change: &'a Change<ValueIn<'_>>,
        now: UnixMs,
    ) -> Result<Made<'a>, Outcome<ValueView<'static>>> {
        let item = self.local.shard().peek(command.hash, command.key, now);
        let present = item.map(|item| Present {
            version: item.version,
            value: item.value.bytes(),
            attributes: item.attributes,
            expires_at: item.expires_at,
        });
        let resident = || self.local.known(command.hash, command.key);
        let made = match self.is_untouched(command, resident, now) {
            true => change.make(condition, present),
            false => Err(Unchanged::Unmet),
        };
        made.map_err(|unchanged| unchanged.outcome(present.map(|known| known.version)))
    }

    fn content<'a>(&self, key: &[u8], made: &'a Made<'_>, now: UnixMs) -> Content<'a> {
        match &made.value {
            Some(value) => {
                let attributes = Attributes::of(&made.attributes);
                let attributes = self.view.known_attributes(attributes);
                let value = ValueIn::Bytes(value);
                let expires_at = self.end_of(key, made.expires_at, now);
                self.local.content(value, attributes, expires_at, now)
            }
            None => self.local.tombstone(now),
        }
    }

    /// Queues a conditional write or linearizable read for [`Coordinator::go_on_with_changes`].
    pub(super) fn start_change(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        // A value derived from a stale value is also stale.
        let shard = self.local.shard_mut();
        shard.heed_soft_marks(command.hash, command.key, now);
        let partition = command.hash.partition();
        let targets = Targets::of(&self.view, partition);
        let reads = command.action.reads();
        if targets.as_slice() == [self.view.me()] && self.sync.holds(partition) {
            return Some(match reads {
                true => super::found(self.local.get(command.hash, command.key, now)),
                false => self.change_alone(command, now),
            });
        }
        let in_reach = self.in_reach(&targets);
        let is_known = self.view.protocol() >= CONDITIONAL;
        if !is_known || !targets.suffice(Consistency::Quorum, in_reach, in_reach) {
            self.counters.changes_refused += 1;
            return Some(targets.shortage(Consistency::Quorum, 0, 0));
        }
        self.touch_before_write();
        let work = ChangeWork {
            queued: !reads,
            increments: Increments::of(command),
            ..self.new_change(command.hash)
        };
        let slot = self.next_slot();
        self.wait(place, Work::Change(Box::new(work)));
        match reads {
            true => self.turns.ready.push(slot),
            false => self.turns.enter(command.hash, slot),
        }
        None
    }

    fn new_change(&self, hash: KeyHash) -> ChangeWork {
        ChangeWork {
            hash,
            targets: Targets::of(&self.view, hash.partition()),
            patience: self.patience(),
            ..ChangeWork::default()
        }
    }

    /// Advances all ready changes. Call it after every event.
    #[inline]
    pub(in crate::cluster) fn go_on_with_changes(&mut self, now: UnixMs) {
        while let Some(slot) = self.turns.ready.pop() {
            self.advance_change(slot, now);
        }
    }

    /// Cleans up after a finished change and passes the turn to the next in its queue.
    pub(super) fn change_released(&mut self, work: &ChangeWork) {
        self.collected_bytes -= work.newest_bytes();
        if work.queued {
            self.turns.leave(work.hash);
        }
    }

    /// Restarts a change after a roster change or, if `waits`, after a pause.
    pub(super) fn restart_change(&mut self, slot: usize, waits: bool) {
        if let Work::Change(work) = &mut self.pending[slot].work {
            // An Accept in flight must finish: owners may already have stored the write.
            let asks = matches!(work.round, Round::Look | Round::Prepare | Round::Confirm);
            if asks || waits {
                work.round = Round::Start;
                self.turns.ready.push(slot);
            }
        }
    }

    /// Takes a change and its command out of `self`, so `act` can borrow all three.
    fn with_change<R>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Self, &Command<'_>, &mut ChangeWork) -> R,
    ) -> Option<R> {
        let mut work = std::mem::take(&mut self.pending[slot].work);
        let Work::Change(change) = &mut work else {
            self.pending[slot].work = work;
            return None;
        };
        let (batch, index) = self.pending[slot].place;
        let result = self.with_batch(batch, |this, batch| {
            this.context = batch.context(index);
            act(this, &batch.command(index), change)
        });
        self.context = None;
        self.pending[slot].work = work;
        result
    }

    fn advance_change(&mut self, slot: usize, now: UnixMs) {
        loop {
            let step = self.with_change(slot, |this, command, work| {
                let step = this.step_of_change(slot, command, work, now);
                if !matches!(step, Step::Wait) {
                    this.withdraw(command, work);
                }
                step
            });
            match step {
                None | Some(Step::Wait) => return,
                Some(Step::Pause) => {
                    self.with_change(slot, |this, _, work| {
                        work.round = Round::Start;
                        this.turns.set_asking(work.hash, None);
                    });
                    return self.wait_for_rosters(slot);
                }
                Some(Step::Ask(round)) => {
                    let asked = self.with_change(slot, |this, command, work| {
                        let begins = matches!(round, Round::Look | Round::Prepare);
                        // A possibly applied change gets twice the time, to learn its fate.
                        let more_ms = u64::from(work.written) * this.config.patience_ms;
                        if begins && this.steady.now() >= work.patience.later(more_ms) {
                            return Err(work.give_up());
                        }
                        this.ask(slot, command, work, round, now);
                        Ok(())
                    });
                    if let Some(Err(outcome)) = asked {
                        return self.finish_change(slot, outcome);
                    }
                }
                Some(Step::Found) => return self.finish_with_newest(slot, now),
                Some(Step::Done(outcome)) => return self.finish_change(slot, outcome),
            }
        }
    }

    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    fn withdraw(&mut self, command: &Command<'_>, work: &mut ChangeWork) {
        let promised = std::mem::take(&mut work.promised);
        let (key, ballot) = (command.key, (work.ballot, self.local.origin()));
        let op = PeerOp::Withdraw { key, ballot };
        for (_, owner) in work.targets.among(promised) {
            if owner == self.view.me() {
                self.promises.withdraw(command.hash, ballot);
            } else {
                self.push(owner, Lane::Data, Call::Repair, &op);
            }
        }
    }

    fn finish_change(&mut self, slot: usize, outcome: Outcome<ValueView<'static>>) {
        let outcome = self.finish_followers(slot, outcome);
        let counter = match outcome {
            Outcome::Unmet { .. } | Outcome::NotANumber => &mut self.counters.changes_unmet,
            Outcome::Unknown => &mut self.counters.changes_unknown,
            Outcome::TooFewOwners { .. } | Outcome::NoRoomForLock => {
                &mut self.counters.changes_refused
            }
            _ => &mut self.counters.changes,
        };
        *counter += 1;
        self.finish(slot, outcome);
    }

    /// Begins a round.
    fn ask(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        round: Round,
        now: UnixMs,
    ) {
        // Ignore late responses to the previous round.
        self.renew_call(slot);
        work.round = round;
        (work.open, work.done, work.lost) = (0, 0, 0);
        work.heard = false;
        if matches!(round, Round::Start | Round::Accept) {
            return;
        }
        if round == Round::Confirm {
            return self.confirm(slot, command, work, now);
        }
        let partition = command.hash.partition();
        work.targets = Targets::of(&self.view, partition);
        work.configuration = self.view.configuration(partition);
        (work.held, work.same, work.absent) = (0, 0, 0);
        self.collected_bytes -= work.newest_bytes();
        (work.newest, work.full) = (None, Tiers::NONE);
        work.denials.clear();
        work.unasked = work.targets.all();
        let mut first = work.unasked;
        if round == Round::Prepare {
            if work.queued {
                self.turns.set_asking(work.hash, Some(now));
            }
            self.stamp_for_followers(work, now);
            work.ballot = self.local.stamp_conditional(now);
            let in_reach = self.in_reach(&work.targets);
            // Ask only the first reachable owner for now: it serializes competing nodes.
            first = in_reach & in_reach.wrapping_neg();
        }
        self.ask_to_promise(slot, command, work, first, now);
    }

    /// Asks the owners in `whom` for their items and, in the Prepare round, for a promise.
    fn ask_to_promise(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        whom: u32,
        now: UnixMs,
    ) {
        let call = self.call(slot);
        let (hash, key) = (command.hash, command.key);
        let ballot = (work.round == Round::Prepare).then(|| (work.ballot, self.local.origin()));
        let targets = work.targets;
        let me = targets.bit(self.view.me());
        let needs_value = match &command.action {
            Action::Change(_, change) => change.needs_value(),
            _ => true,
        };
        let has_value = me != 0 && self.local.shard().peek(hash, key, now).is_some();
        let mut value = needs_value && !has_value;
        let mut op = PrepareOp {
            configuration: work.configuration,
            key,
            value: false,
            ballot,
            queues: ballot.is_some() && work.done | work.lost == 0,
        };
        work.unasked &= !whom;
        if ballot.is_some() {
            work.promised |= whom;
        }
        for (bit, owner) in targets.among(whom) {
            if bit == me {
                let answer = self.promise(hash, &op, now);
                self.note_told(work, owner, &answer);
                continue;
            }
            op.value = value || work.values;
            if self.push(owner, Lane::Data, call, &PeerOp::Prepare(op)) {
                work.open |= bit;
                value &= self.is_slow(owner);
            } else {
                work.lost |= bit;
            }
        }
    }

    /// Records the item that an owner reported.
    fn note_told(&mut self, work: &mut ChangeWork, node: NodeIx, answer: &Answer<'_>) {
        let Answer::Promised {
            holding,
            sure,
            full,
            held,
        } = *answer
        else {
            return;
        };
        let bit = work.targets.bit(node);
        work.done |= bit;
        work.full = work.full.with(full);
        if holding || planted(Mutation::TrustEmptyReplicas) {
            work.held |= bit;
        }
        let surely = if sure { bit } else { 0 };
        let Some(held) = held else {
            work.absent |= surely;
            return;
        };
        if held.is_denial() {
            let (owner, version) = (bit, held.version);
            return work.denials.push(Denial {
                owner,
                version,
                sure,
            });
        }
        let stamp = held.stamp();
        let known = work.newest.as_ref().map(Best::stamp);
        if work.newest.as_ref().is_none_or(|old| old.yields_to(&held)) {
            self.collected_bytes -= work.newest_bytes();
            let room = COLLECTED_BYTES_MAX.saturating_sub(self.collected_bytes);
            let newest = match node == self.view.me() {
                true => Best::local(&held, node),
                false => Best::from_held(&held, node, room),
            };
            self.collected_bytes += newest.bytes();
            work.newest = Some(newest);
        } else if known == Some(stamp)
            && let Some(newest) = &mut work.newest
        {
            newest.made_from = newest.made_from.or(held.made_from);
            if held.body == HeldBody::Tombstone {
                // A tag invalidated the item, and not all owners know yet.
                self.collected_bytes -= newest.bytes();
                (newest.body, newest.expires_at) = (BestBody::Tombstone, held.expires_at);
            }
        }
        match known {
            Some(known) if known > stamp => {}
            Some(known) if known == stamp => work.same |= surely,
            _ => work.same = surely,
        }
    }

    /// For a write under a lease: whether the key and the new value's tags are untouched since the
    /// lease was granted. True for any other command.
    fn is_untouched(
        &self,
        command: &Command<'_>,
        newest: impl FnOnce() -> Option<Resident>,
        now: UnixMs,
    ) -> bool {
        match &command.action {
            Action::Change(Condition::Lease(token), change) => {
                let attributes = match change {
                    Change::Put { attributes, .. } => attributes_of(attributes),
                    _ => Attributes::NONE,
                };
                let store = &self.local;
                store.is_untouched(*token, command.key, attributes, newest(), now)
            }
            _ => true,
        }
    }

    /// Applies the change to the newest item. `None` for a read, or if a needed value is remote.
    fn make<'a>(
        &self,
        command: &'a Command<'_>,
        newest: Option<&Best>,
        now: UnixMs,
    ) -> Option<Result<Made<'a>, Unchanged>> {
        let Action::Change(condition, change) = &command.action else {
            return None;
        };
        if !self.is_untouched(command, || newest.map(Best::resident), now) {
            return Some(Err(Unchanged::Unmet));
        }
        let newest = newest.filter(|newest| newest.is_visible(now));
        let (value, attributes) = match newest {
            Some(newest) if change.needs_value() => self.value_of(command, newest, now)?,
            Some(newest) => (&[][..], Attributes::of(&newest.attributes)),
            None => (&[][..], Attributes::NONE),
        };
        let present = newest.map(|newest| Present {
            version: newest.version,
            value,
            attributes,
            expires_at: newest.expires_at,
        });
        Some(change.make(*condition, present))
    }

    /// An item's value and attributes, if they are on this core.
    pub(super) fn value_of<'a>(
        &'a self,
        command: &Command<'_>,
        item: &'a Best,
        now: UnixMs,
    ) -> Option<(&'a [u8], Attributes<'a>)> {
        match &item.body {
            BestBody::Value(value) => Some((value, Attributes::of(&item.attributes))),
            BestBody::Local => {
                let here = self.local.shard().peek(command.hash, command.key, now)?;
                let is_same = (here.version, here.origin) == item.stamp();
                is_same.then(|| (here.value.bytes(), here.attributes))
            }
            _ => None,
        }
    }

    fn step_of_change(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        match work.round {
            // The wakeup may have been meant for the slot's previous change.
            Round::Start if work.queued && !self.turns.is_first(work.hash, slot) => Step::Wait,
            Round::Start => self.first_step(command, work, now),
            Round::Look => {
                let is_told = work.suffices(work.done);
                if is_told && !self.weigh_denials(work, now) {
                    return work.await_verdict();
                }
                let proofs = self.proofs(work, now);
                if work.suffices(proofs) || is_told && planted(Mutation::AnswerUnproven) {
                    self.spread_denial(command.key, work);
                    return self.answer_by_newest(command, work, now);
                }
                // Floors often differ, so waiting for an owner with the same one seldom helps.
                let is_denied = work.newest.as_ref().is_some_and(Best::is_denial);
                match work.open {
                    _ if work.may_suffice(proofs) && !is_denied => Step::Wait,
                    _ if is_told => Step::Ask(Round::Confirm),
                    0 => work.again(),
                    _ => Step::Wait,
                }
            }
            Round::Confirm => {
                let proofs = self.proofs(work, now);
                match work.may_suffice(proofs) {
                    _ if work.suffices(proofs) => self.answer_by_newest(command, work, now),
                    true => Step::Wait,
                    false if self.is_abandoned(work) => {
                        work.renews = true;
                        Step::Ask(Round::Prepare)
                    }
                    false => work.again(),
                }
            }
            Round::Prepare => self.after_promises(slot, command, work, now),
            Round::Accept => {
                if work.suffices(work.done) {
                    if !work.renews {
                        return Step::Done(succeeded(command, work));
                    }
                    if work.settles.is_some() {
                        return Step::Done(Outcome::Stored(work.ballot));
                    }
                    if let Some(newest) = &mut work.newest {
                        (newest.version, newest.origin) = (work.ballot, self.local.origin());
                    }
                    return self.answer_by_newest(command, work, now);
                }
                let nobody_has_it = work.done | work.lost == 0;
                // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
                if work.may_suffice(work.done) || work.open != 0 && nobody_has_it {
                    return Step::Wait;
                }
                work.written = !nobody_has_it && !work.renews && !planted(Mutation::RepeatUnknown);
                work.again()
            }
        }
    }

    /// The owners that count towards proving the newest item.
    fn proofs(&self, work: &ChangeWork, now: UnixMs) -> u32 {
        let Some(newest) = &work.newest else {
            return work.absent;
        };
        match newest.expires_at {
            _ if newest.is_denial() && planted(Mutation::AbsenceUnconfirmed) => work.done,
            // Without floors, an expired item leaves no trace, and owners remove it at different times.
            Some(at) if at <= now && !self.view.has_floors() => work.same | work.absent,
            _ => work.same,
        }
    }

    /// Whether the change that blocks proving the newest item was likely abandoned between rounds.
    fn is_abandoned(&self, work: &ChangeWork) -> bool {
        let left_ms = work.patience.since(self.steady.now());
        !work.written && left_ms < self.config.patience_ms * 3 / 4
    }

    /// A copy of the newest item, to rewrite. `None` if its value is remote.
    fn renewed(
        &self,
        command: &Command<'_>,
        newest: Option<&Best>,
        now: UnixMs,
    ) -> Option<Made<'static>> {
        let Some(newest) = newest.filter(|newest| newest.is_visible(now)) else {
            return Some(Made::default());
        };
        let (value, attributes) = self.value_of(command, newest, now)?;
        Some(Made {
            value: Some(Cow::Owned(value.to_vec())),
            attributes: Cow::Owned(attributes.bytes().to_vec()),
            expires_at: newest.expires_at,
            number: None,
        })
    }

    fn first_step(&self, command: &Command<'_>, work: &ChangeWork, now: UnixMs) -> Step {
        let hash = command.hash;
        let Action::Change(condition, change) = &command.action else {
            return Step::Ask(if work.settles.is_some() {
                Round::Prepare
            } else {
                Round::Look
            });
        };
        let is_owner = self.view.owns(hash.partition()) && self.sync.holds(hash.partition());
        let fails = || self.make_here(command, *condition, change, now).is_err();
        match work.written || is_owner && fails() {
            true => Step::Ask(Round::Look),
            false => Step::Ask(Round::Prepare),
        }
    }

    /// Decides the next step once the newest item is proven.
    fn answer_by_newest(
        &mut self,
        command: &Command<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        if work.written {
            return self.learn_fate(command, work, now);
        }
        let newest = work.newest.as_ref();
        if command.action.reads() {
            let is_here = newest.is_none_or(|newest| {
                !newest.is_visible(now) || self.value_of(command, newest, now).is_some()
            });
            if is_here {
                return Step::Found;
            }
            return work.again_with_values();
        }
        match self.make(command, newest, now) {
            Some(Err(unchanged)) => {
                let present = newest.filter(|newest| newest.is_visible(now));
                Step::Done(unchanged.outcome(present.map(|newest| newest.version)))
            }
            Some(Ok(_)) => Step::Ask(Round::Prepare),
            None => work.again_with_values(),
        }
    }

    /// Resolves an Accept that only some owners may have stored. The newest item's predecessor
    /// shows whether our write took effect.
    fn learn_fate(&self, command: &Command<'_>, work: &mut ChangeWork, now: UnixMs) -> Step {
        let own = (work.ballot, self.local.origin());
        let newest = work.newest.as_ref();
        let stamp = newest.map(Best::stamp);
        let made_from = newest.and_then(|newest| newest.made_from);
        if stamp == Some(own) || made_from == Some(own) {
            return Step::Done(succeeded(command, work));
        }
        let has_expired = work.expires_at.is_some_and(|at| at <= now);
        match made_from {
            // The owners that promised the newest item had not seen ours and now refuse it. Ours
            // can never reach a quorum, and nothing was derived from it.
            Some(made_from) if made_from < own && Some(own) < stamp && !has_expired => {
                work.written = false;
                Step::Ask(Round::Start)
            }
            _ => Step::Done(Outcome::Unknown),
        }
    }

    fn after_promises(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        if work.unasked != 0 && work.open == 0 && work.done | work.lost != 0 {
            // The first owner has promised or is unreachable: ask the rest.
            self.ask_to_promise(slot, command, work, work.unasked, now);
        }
        if !work.suffices(work.done) {
            let is_refused = work.unasked != 0 && work.open == 0;
            return match work.may_suffice(work.done) && !is_refused {
                true => Step::Wait,
                false => work.again(),
            };
        }
        if !self.weigh_denials(work, now) {
            return work.await_verdict();
        }
        let newest = work.newest.as_ref();
        let made = match self.make(command, newest, now) {
            Some(Ok(made)) => {
                let kept = newest.filter(|newest| newest.is_kept_value(now));
                let kept = kept.map(Best::resident);
                work.renews = false;
                let mut made = self.add_followers(work, made, now);
                if self
                    .protect(command.key, &mut made, kept, work.full, now)
                    .is_err()
                {
                    return Step::Done(Outcome::NoRoomForLock);
                }
                Some(made)
            }
            _ if let Some(disputed) = work.settles => {
                if newest.is_some_and(|newest| newest.version > disputed && !newest.is_denial()) {
                    // A write has ended the dispute, and must keep its version.
                    return Step::Done(Outcome::Missing);
                }
                work.renews = true;
                self.renewed(command, newest, now)
            }
            _ if work.suffices(self.proofs(work, now)) => {
                self.spread_denial(command.key, work);
                return self.answer_by_newest(command, work, now);
            }
            _ if work.renews => self.renewed(command, newest, now),
            Some(Err(_)) => return Step::Ask(Round::Look),
            None => None,
        };
        match made {
            Some(made) => self.have_accepted(slot, command, work, &made, now),
            None => work.again_with_values(),
        }
    }

    /// Sends the new item to all owners, once a quorum has promised.
    fn have_accepted(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        made: &Made<'_>,
        now: UnixMs,
    ) -> Step {
        let Command { hash, key, .. } = *command;
        let content = self.content(key, made, now);
        let write = self.local.own_write(hash, key, work.ballot, content);
        if let Err(too_large) = self.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let write = WriteOp::of(&write);
        (work.number, work.expires_at) = (made.number, write.expires_at);
        self.ask(slot, command, work, Round::Accept, now);
        // Count cleared versions as seen, or a cleared write would look as if never accepted.
        let cleared = (self.local.shard().kept_from(key), Origin(u32::MAX));
        let made_from = work.newest.as_ref().map_or(cleared, Best::stamp);
        self.send_accept(slot, work, Some(made_from), &write, work.targets.all(), now);
        match work.open {
            // No response is coming, for example because this node promised a newer ballot.
            0 => self.step_of_change(slot, command, work, now),
            _ => Step::Wait,
        }
    }

    /// Writes the newest item back to the owners not known to have it.
    fn confirm(&mut self, slot: usize, command: &Command<'_>, work: &mut ChangeWork, now: UnixMs) {
        let Some(newest) = &work.newest else {
            return;
        };
        let Some(copy) = self.renewed(command, Some(newest), now) else {
            // Look again, this time requesting the value.
            (work.values, work.heard) = (true, true);
            return;
        };
        let write = WriteOp {
            key: command.key,
            version: newest.version,
            origin: newest.origin,
            expires_at: match copy.value {
                Some(_) => newest.expires_at,
                None if newest.is_denial() => newest.expires_at,
                // Deleted or expired: a tombstone keeps older values from reappearing.
                None => newest
                    .expires_at
                    .max(Some(self.local.tombstone_expiry(now))),
            },
            value: copy.value.as_deref(),
            attributes: Attributes::of(&copy.attributes),
            heat: Heat::UNKNOWN,
        };
        let others = work.targets.all() & !work.same;
        self.send_accept(slot, work, None, &write, others, now);
    }

    fn send_accept(
        &mut self,
        slot: usize,
        work: &mut ChangeWork,
        made_from: Option<Stamp>,
        write: &WriteOp<'_>,
        whom: u32,
        now: UnixMs,
    ) {
        let (call, configuration) = (self.call(slot), work.configuration);
        let targets = work.targets;
        let me = targets.bit(self.view.me()) & whom;
        if me != 0 {
            let answer = self.accept(configuration, made_from, write, now);
            self.note_accepted(work, me, &answer, now);
            if made_from.is_some() && work.done == 0 {
                // This node has since promised a newer ballot, so skip the other owners.
                return;
            }
        }
        work.promised = 0;
        let op = PeerOp::Accept {
            configuration,
            made_from,
            write: *write,
        };
        for (bit, owner) in targets.among(whom & !me) {
            if self.push(owner, Lane::Data, call, &op) {
                work.open |= bit;
            }
        }
    }

    fn note_accepted(&mut self, work: &mut ChangeWork, bit: u32, answer: &Answer<'_>, now: UnixMs) {
        match *answer {
            Answer::Stored { holding } => {
                work.done |= bit;
                work.held |= if holding { bit } else { 0 };
                work.same |= if work.round == Round::Confirm { bit } else { 0 };
            }
            // A newer item confirms nothing. We may be writing back the first stamp of a plain
            // write that began after that item was acknowledged and has not taken effect yet.
            Answer::Stale { version, .. } if version.is_credible(now) => {
                self.local.observe(version)
            }
            _ => {}
        }
    }

    /// Handles an owner's response. `agrees` is whether each node writes where the other reads.
    pub(super) fn change_answered(
        &mut self,
        slot: usize,
        node: NodeIx,
        answer: &Answer<'_>,
        agrees: bool,
        now: UnixMs,
    ) {
        self.with_change(slot, |this, _, work| {
            let bit = work.targets.bit(node);
            work.open &= !bit;
            work.heard = true;
            match (work.round, *answer) {
                (_, Answer::Stored { .. } | Answer::Promised { .. }) if !agrees => {
                    work.lost |= bit;
                }
                (Round::Look | Round::Prepare, Answer::Promised { held, .. }) => {
                    if held.is_none_or(|held| held.version.is_credible(now)) {
                        this.note_told(work, node, answer);
                    }
                }
                // The owner knows of a clear that we do not. The others may still form a quorum.
                (Round::Prepare, Answer::Refused(Refusal::Skewed)) => {
                    work.lost |= bit;
                    work.heard = false;
                }
                (Round::Prepare, Answer::Refused(Refusal::Busy)) => work.promised &= !bit,
                (_, answer) => this.note_accepted(work, bit, &answer, now),
            }
        });
        self.advance_change(slot, now);
    }

    /// Handles a failed call, which the owner may still have executed.
    pub(super) fn change_failed(&mut self, slot: usize, node: NodeIx, now: UnixMs) {
        self.with_change(slot, |_, _, work| {
            let bit = work.targets.bit(node);
            work.open &= !bit;
            work.lost |= bit;
            work.heard = true;
        });
        self.advance_change(slot, now);
    }

    fn finish_with_newest(&mut self, slot: usize, now: UnixMs) {
        let newest = self.with_change(slot, |this, _, work| {
            this.collected_bytes -= work.newest_bytes();
            work.newest.take()
        });
        match newest.flatten() {
            Some(newest) => self.finish_with_best(slot, &newest, now),
            None => self.finish(slot, Outcome::Missing),
        }
    }
}

fn succeeded(command: &Command<'_>, work: &ChangeWork) -> Outcome<ValueView<'static>> {
    match &command.action {
        Action::Change(_, change) => change.outcome(work.ballot, work.number),
        _ => Outcome::Stored(work.ballot),
    }
}
