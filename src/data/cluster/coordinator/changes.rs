//! Conditional writes and linearizable reads. What owners do, and why this holds, is told in
//! [`crate::cluster::promises`].
//!
//! ```text
//!  would it fail by what is here? ── yes, or it is a read ──► Look ◄─────────────────────┐
//!        │ no                                                  │                          │
//!        ▼                                                     ├─ a quorum shows the same │
//!  Prepare at the first owner, then at all ◄── it would do ────┤  ──► found, or unmet     │
//!        │ a quorum has promised                               │                          │
//!        ├── what it shows does not meet the condition ──► Look└─ else: Confirm ──────────┤
//!        ▼                                                        (hands on the newest)   │
//!  Accept at all ──► a quorum has stored it ──► done                                      │
//!        ├── all have refused: nobody has it ──► from the start                           │
//!        └── some have it ──► Look: is it the newest, and does a quorum come to show it? ─┘
//! ```
//!
//! - What a read returns, or a condition failed by, is *proven*: a quorum shows the same newest item and is
//!   sure of it. So no later read finds something older, and no change that is in progress can undo it.
//! - Where two rosters are written to, a quorum of each is asked for everything, reads too.
//! - Where a conditional write was given up between its rounds, and copies came as repairs below its promise,
//!   nothing can be proven. After a while the newest is then written anew, under a version above that promise.
//! - A change of which an owner may have something is not made again before its fate is known. Each accepted write
//!   says what it was made from: the newest was made from ours, then ours has succeeded; or from something older,
//!   then no quorum ever had it, and nothing has happened. If neither shows, the outcome is unknown.
//! - Changes of one key wait in a queue of its core for their turn, and the first owner lets nodes change it in turn:
//!   it refuses others while one is at it, and these ask again. That is for speed: refusing is always safe.
//! - A ballot under which nothing is written is withdrawn, so the next node need not wait for its turn to end.
//! - No hints are kept: of a write that nobody acknowledged they could bring back what was refused. An owner that
//!   did not answer is compared with at once if this node is one too, else when its turn comes.

mod increments;

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};

use super::reads::{Best, BestBody};
use super::writes::attributes_of;
use super::{COLLECTED_BYTES_MAX, Call, Coordinator, Lane, Pending, Targets, Work};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::message::{Answer, Held, HeldBody, PeerOp, PrepareOp, Refusal, WriteOp};
use crate::cluster::promises::{Stamp, TURN_MS};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::change::{Made, Present, Unchanged};
use crate::commands::{Action, Change, Command, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Content, Resident, ValueIn, ValueView, Write};
use increments::Increments;

/// The [`PROTOCOL`](crate::cluster::membership::PROTOCOL) from which on nodes know these operations.
const CONDITIONAL: u8 = 1;

/// Where an operation stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    /// It begins, or begins anew.
    Start,
    /// Owners tell what they hold.
    Look,
    /// They also promise a ballot.
    Prepare,
    /// They take the new item.
    Accept,
    /// They take the newest that was there already.
    Confirm,
}

/// A conditional write or a linearizable read. Owners are bits, by their places among the targets.
#[derive(Debug)]
pub(super) struct ChangeWork {
    hash: KeyHash,
    /// Whether it waits in the queue of its key.
    queued: bool,
    round: Round,
    configuration: Configuration,
    targets: Targets,
    ballot: Version,
    /// Those that have yet to answer.
    open: u32,
    /// Those that have promised, told or stored what this round asks for.
    done: u32,
    /// Those that hold the partition.
    held: u32,
    /// Those that surely hold the newest.
    same: u32,
    /// Those that surely hold nothing.
    absent: u32,
    /// Those that may have done what they were asked to, or not.
    lost: u32,
    /// Those that may have promised the ballot, until something is written under it or it is withdrawn.
    promised: u32,
    /// Those that were not asked yet.
    unasked: u32,
    /// Whether anything came from another node in this round.
    heard: bool,
    newest: Option<Best>,
    /// Whether every owner is asked for the value.
    values: bool,
    /// Whether an owner may have the new item.
    written: bool,
    /// When that ceases to exist.
    expires_at: Option<UnixMs>,
    /// Whether the newest cannot be proven as it is, and is written anew.
    renews: bool,
    number: Option<i128>,
    increments: Increments,
    patience: SteadyMs,
}

/// What to do next.
#[derive(Debug)]
enum Step {
    /// Others have yet to answer.
    Wait,
    /// A round begins.
    Ask(Round),
    /// It is tried again a little later.
    Pause,
    /// It is answered with the newest.
    Found,
    /// It is answered.
    Done(Outcome<ValueView<'static>>),
}

impl ChangeWork {
    /// Bytes of the value it keeps.
    pub(super) fn newest_bytes(&self) -> usize {
        self.newest.as_ref().map_or(0, Best::bytes)
    }

    fn suffices(&self, owners: u32) -> bool {
        let level = Consistency::Quorum;
        self.targets.suffice(level, owners, owners & self.held)
    }

    /// The same if those that have yet to answer do so, and hold the partition.
    fn may_suffice(&self, owners: u32) -> bool {
        let more = self.open | self.unasked;
        let held = (owners & self.held) | more;
        self.targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// Those that prove what the newest is.
    fn proofs(&self, now: UnixMs) -> u32 {
        let expires_at = self.newest.as_ref().map(|newest| newest.expires_at);
        match expires_at {
            // Owners forget it one after the other.
            Some(Some(at)) if at <= now => self.same | self.absent,
            None => self.absent,
            _ => self.same,
        }
    }

    /// Begins the operation anew. Without a word from others that would be for ever.
    fn again(&self) -> Step {
        match self.heard {
            true => Step::Ask(Round::Start),
            false => Step::Pause,
        }
    }

    /// What becomes of it when its time is over.
    fn give_up(&self) -> Outcome<ValueView<'static>> {
        match self.written {
            true => Outcome::Unknown,
            false => self.targets.shortage(Consistency::Quorum, 0, 0),
        }
    }
}

/// Whose turn it is to change a key: that of the first on this core, or of another node.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Turns {
    queues: HashMap<KeyHash, Queue>,
    /// Slots of changes that can go on.
    ready: Vec<usize>,
    /// The same at the next tick, if nothing comes before.
    resting: Vec<usize>,
}

/// Changes of one key on this core, by their slots.
#[derive(Debug, Default)]
struct Queue {
    slots: VecDeque<usize>,
    /// Since when the first is in progress, if it is.
    since: Option<UnixMs>,
    /// Whether another node was refused meanwhile: it is next.
    owed: bool,
    /// How many other nodes have had a turn since this one.
    given: u32,
}

/// How many other nodes have a turn before it is this one's again.
const GIVEN_MAX: u32 = 2;

impl Turns {
    /// Another node has changed a key.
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

    /// Another node was refused because a third one changes the key.
    pub(in crate::cluster) fn owe(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.owed = true;
        }
    }

    /// Whether a change of this core is in progress, and has been for no longer than others wait.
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

    /// The first of a key begins to ask others, or waits (`None`).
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

    /// Lets those go on that left their turn to other nodes, which did not take it.
    pub(in crate::cluster) fn end_rest(&mut self) {
        self.ready.append(&mut self.resting);
    }
}

impl Coordinator {
    /// Changes a key that only this node has.
    pub(super) fn change_alone(
        &mut self,
        command: &Command<'_>,
        now: UnixMs,
    ) -> Outcome<ValueView<'static>> {
        let Command { hash, key, .. } = *command;
        let Action::Change(condition, change) = &command.action else {
            return Outcome::Missing;
        };
        let item = self.local.shard().peek(hash, key, now);
        let present = item.map(|item| Present {
            version: item.version,
            value: item.value.bytes(),
            attributes: item.attributes,
            expires_at: item.expires_at,
        });
        let resident = || self.local.resident(hash, key);
        let made = match self.is_untouched(command, resident, now) {
            true => change.make(*condition, present),
            false => Err(Unchanged::Unmet),
        };
        let made = match made {
            Ok(made) => made,
            Err(unchanged) => return unchanged.outcome(present.map(|known| known.version)),
        };
        let version = self.local.stamp_conditional(now);
        let origin = self.local.origin();
        let content = self.content(key, &made, now);
        let applied = self.local.apply(hash, key, version, origin, content, now);
        match applied {
            Ok(_) => change.outcome(version, made.number),
            Err(too_large) => Outcome::TooLarge(too_large),
        }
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
            None => Content::Tombstone {
                expires_at: self.local.tombstone_expiry(now),
                kept: false,
            },
        }
    }

    /// Starts a conditional write or a linearizable read; [`Coordinator::go_on_with_changes`] has it begin.
    pub(super) fn start_change(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        // What is made from a stale value is stale, too.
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
        let work = ChangeWork {
            hash: command.hash,
            queued: !reads,
            round: Round::Start,
            configuration: Configuration::default(),
            targets,
            ballot: Version::ZERO,
            open: 0,
            done: 0,
            held: 0,
            same: 0,
            absent: 0,
            lost: 0,
            promised: 0,
            unasked: 0,
            heard: false,
            newest: None,
            values: false,
            written: false,
            expires_at: None,
            renews: false,
            number: None,
            increments: Increments::of(command),
            patience: self.patience(),
        };
        let slot = self.next_slot();
        self.wait(place, Work::Change(Box::new(work)));
        match reads {
            true => self.turns.ready.push(slot),
            false => self.turns.enter(command.hash, slot),
        }
        None
    }

    /// Goes on with what can go on. Call it whenever something has happened.
    #[inline]
    pub(in crate::cluster) fn go_on_with_changes(&mut self, now: UnixMs) {
        while let Some(slot) = self.turns.ready.pop() {
            self.advance_change(slot, now);
        }
    }

    /// It has ended: the next of its key has its turn.
    pub(super) fn change_released(&mut self, work: &ChangeWork) {
        self.collected_bytes -= work.newest_bytes();
        if work.queued {
            self.turns.leave(work.hash);
        }
    }

    /// Begins a change anew because the rosters have changed, or (`waits`) a pause is over.
    pub(super) fn restart_change(&mut self, slot: usize, waits: bool) {
        if let Some(Pending {
            work: Work::Change(work),
            ..
        }) = &mut self.pending[slot].1
        {
            let asks = matches!(work.round, Round::Look | Round::Prepare | Round::Confirm);
            if asks || waits {
                work.round = Round::Start;
                self.turns.ready.push(slot);
            }
        }
    }

    /// Lends a change and its operation to a function that uses the rest of self.
    fn with_change<R>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Self, &Command<'_>, &mut ChangeWork) -> R,
    ) -> Option<R> {
        let pending = self.pending[slot].1.take();
        let Some(Pending {
            work: Work::Change(mut work),
            batch,
            index,
        }) = pending
        else {
            self.pending[slot].1 = pending;
            return None;
        };
        let held = self.batches[batch].take();
        let result = held.as_ref().map(|held| {
            self.context = held.batch.context(index);
            act(self, &held.batch.command(index), &mut work)
        });
        self.context = None;
        self.batches[batch] = held;
        let work = Work::Change(work);
        self.pending[slot].1 = Some(Pending { batch, index, work });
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
                        // Whoever may have changed something has as long again to find out.
                        let more_ms = if work.written {
                            this.config.patience_ms
                        } else {
                            0
                        };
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
        for (position, &owner) in work.targets.as_slice().iter().enumerate() {
            if promised & 1 << position == 0 {
                continue;
            }
            if owner == self.view.me() {
                self.promises.withdraw(command.hash, ballot);
            } else {
                self.push(
                    owner,
                    Lane::Data,
                    Call::Repair,
                    &PeerOp::Withdraw { key, ballot },
                );
            }
        }
    }

    fn finish_change(&mut self, slot: usize, outcome: Outcome<ValueView<'static>>) {
        let outcome = self.finish_followers(slot, outcome);
        let counter = match outcome {
            Outcome::Unmet { .. } | Outcome::NotANumber => &mut self.counters.changes_unmet,
            Outcome::Unknown => &mut self.counters.changes_unknown,
            Outcome::TooFewOwners { .. } => &mut self.counters.changes_refused,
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
        // What is still answered to the round before does not count.
        self.pending[slot].0 = self.pending[slot].0.wrapping_add(1);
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
        work.newest = None;
        work.unasked = (1_u64 << work.targets.len).wrapping_sub(1) as u32;
        let mut first = work.unasked;
        if round == Round::Prepare {
            if work.queued {
                self.turns.set_asking(work.hash, Some(now));
            }
            self.stamp_for_followers(work, now);
            work.ballot = self.local.stamp_conditional(now);
            let in_reach = self.in_reach(&work.targets);
            first = in_reach & in_reach.wrapping_neg();
        }
        self.ask_to_promise(slot, command, work, first, now);
    }

    /// Asks some owners what they hold, and to promise the ballot.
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
        for (position, &owner) in targets.as_slice().iter().enumerate() {
            let bit = 1 << position;
            if whom & bit == 0 {
                continue;
            }
            if bit == me {
                if let Ok(told) = self.promise(hash, &op, now) {
                    let holding = self.sync.holds(hash.partition());
                    self.note_told(work, owner, holding, told.sure, told.held(None));
                }
                continue;
            }
            op.value = value || work.values;
            if self.push(owner, Lane::Data, call, &PeerOp::Prepare(op)) {
                work.open |= bit;
                value = false;
            } else {
                work.lost |= bit;
            }
        }
    }

    /// An owner tells what it holds.
    fn note_told(
        &mut self,
        work: &mut ChangeWork,
        node: NodeIx,
        holding: bool,
        sure: bool,
        held: Option<Held<'_>>,
    ) {
        let bit = work.targets.bit(node);
        work.done |= bit;
        if holding || planted(Mutation::TrustEmptyReplicas) {
            work.held |= bit;
        }
        let surely = if sure { bit } else { 0 };
        let Some(held) = held else {
            work.absent |= surely;
            return;
        };
        let stamp = (held.version, held.origin);
        let known = work.newest.as_ref().map(Best::stamp);
        let fills = known == Some(stamp)
            && matches!(held.body, HeldBody::Value(_))
            && work.newest.as_ref().is_some_and(Best::is_elsewhere);
        if known < Some(stamp) || fills {
            self.collected_bytes -= work.newest_bytes();
            let room = COLLECTED_BYTES_MAX.saturating_sub(self.collected_bytes);
            let mut newest = Best::from_held(&held, node, room);
            if node == self.view.me() && newest.is_elsewhere() {
                newest.body = BestBody::Local;
            }
            self.collected_bytes += newest.bytes();
            work.newest = Some(newest);
        } else if known == Some(stamp)
            && let Some(newest) = &mut work.newest
        {
            newest.made_from = newest.made_from.or(held.made_from);
            if held.body == HeldBody::Tombstone {
                // It was forgotten by a tag, of which not all have heard.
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

    /// Whether a key has stayed as it was since its lease was given, and the tags of its new value, if that is asked for and this is
    /// the newest.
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

    /// What the operation makes of the newest; nothing while its value is elsewhere.
    fn make<'a>(
        &self,
        command: &'a Command<'_>,
        newest: Option<&Best>,
        now: UnixMs,
    ) -> Option<Result<Made<'a>, Unchanged>> {
        let Action::Change(condition, change) = &command.action else {
            return None;
        };
        let resident = || {
            newest.map(|newest| Resident {
                version: newest.version,
                origin: newest.origin,
                tombstone: matches!(newest.body, BestBody::Tombstone),
                expires_at: newest.expires_at,
            })
        };
        if !self.is_untouched(command, resident, now) {
            return Some(Err(Unchanged::Unmet));
        }
        let newest = newest.filter(|newest| newest.is_visible(now));
        let (value, attributes) = match newest {
            Some(newest) if change.needs_value() => self.value_of(command, newest, now)?,
            _ => (&[][..], Attributes::NONE),
        };
        let present = newest.map(|newest| Present {
            version: newest.version,
            value,
            attributes,
            expires_at: newest.expires_at,
        });
        Some(change.make(*condition, present))
    }

    /// The value of an item and what it carries beside it, if they are on this core.
    fn value_of<'a>(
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
            // Its slot may have been woken for the change that had it before.
            Round::Start if work.queued && !self.turns.is_first(work.hash, slot) => Step::Wait,
            Round::Start => self.first_step(command, work, now),
            Round::Look => {
                let is_told = work.suffices(work.done);
                let proofs = work.proofs(now);
                if work.suffices(proofs) || is_told && planted(Mutation::AnswerUnproven) {
                    return self.answer_by_newest(command, work, now);
                }
                match work.open {
                    _ if work.may_suffice(proofs) => Step::Wait,
                    _ if is_told => Step::Ask(Round::Confirm),
                    0 => work.again(),
                    _ => Step::Wait,
                }
            }
            Round::Confirm => {
                let proofs = work.proofs(now);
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
                    if let Some(newest) = &mut work.newest {
                        (newest.version, newest.origin) = (work.ballot, self.local.origin());
                    }
                    return self.answer_by_newest(command, work, now);
                }
                let nobody_has_it = work.done | work.lost == 0;
                if work.may_suffice(work.done) || work.open != 0 && nobody_has_it {
                    return Step::Wait;
                }
                work.written = !nobody_has_it && !work.renews && !planted(Mutation::RepeatUnknown);
                work.again()
            }
        }
    }

    /// Whether the conditional write that keeps the newest from being proven has most likely been given
    /// up between its rounds.
    fn is_abandoned(&self, work: &ChangeWork) -> bool {
        let left_ms = work.patience.since(self.steady.now());
        !work.written && left_ms < self.config.patience_ms * 3 / 4
    }

    /// The newest as it is, to be written anew; nothing while its value is elsewhere.
    fn renewed(
        &self,
        command: &Command<'_>,
        newest: Option<&Best>,
        now: UnixMs,
    ) -> Option<Made<'static>> {
        let newest = newest.filter(|newest| newest.is_visible(now));
        let (value, attributes) = match newest {
            Some(newest) => {
                let (value, attributes) = self.value_of(command, newest, now)?;
                (Some(value.to_vec()), attributes)
            }
            None => (None, Attributes::NONE),
        };
        Some(Made {
            value: value.map(Cow::Owned),
            attributes: Cow::Owned(attributes.bytes().to_vec()),
            expires_at: newest.and_then(|newest| newest.expires_at),
            number: None,
        })
    }

    fn first_step(&self, command: &Command<'_>, work: &ChangeWork, now: UnixMs) -> Step {
        let (hash, key) = (command.hash, command.key);
        let Action::Change(condition, change) = &command.action else {
            return Step::Ask(Round::Look);
        };
        let is_owner = self.view.owns(hash.partition()) && self.sync.holds(hash.partition());
        let item = self.local.shard().peek(hash, key, now);
        let present = item.map(|item| Present {
            version: item.version,
            value: item.value.bytes(),
            attributes: item.attributes,
            expires_at: item.expires_at,
        });
        let resident = || self.local.resident(hash, key);
        let fails = || {
            let is_untouched = self.is_untouched(command, resident, now);
            is_owner && (!is_untouched || change.make(*condition, present).is_err())
        };
        match work.written || fails() {
            true => Step::Ask(Round::Look),
            false => Step::Ask(Round::Prepare),
        }
    }

    /// The newest is proven.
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
            work.values = true;
            return work.again();
        }
        match self.make(command, newest, now) {
            Some(Err(unchanged)) => {
                let present = newest.filter(|newest| newest.is_visible(now));
                Step::Done(unchanged.outcome(present.map(|newest| newest.version)))
            }
            Some(Ok(_)) => Step::Ask(Round::Prepare),
            None => {
                work.values = true;
                work.again()
            }
        }
    }

    /// Some owners took the new item and some had promised a newer one. What the newest was made from tells
    /// whether a quorum took ours.
    fn learn_fate(&self, command: &Command<'_>, work: &mut ChangeWork, now: UnixMs) -> Step {
        let own = (work.ballot, self.local.origin());
        let newest = work.newest.as_ref();
        let (stamp, made_from) = match newest {
            Some(newest) => (Some(newest.stamp()), newest.made_from),
            None => (None, None),
        };
        if stamp == Some(own) || made_from == Some(own) {
            return Step::Done(succeeded(command, work));
        }
        let has_expired = work.expires_at.is_some_and(|at| at <= now);
        match made_from {
            // The owners that promised the newest had not seen ours, and take it no more: no quorum has it or
            // ever will, and nothing was made from it.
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
            // The first has promised, or is out of reach.
            self.ask_to_promise(slot, command, work, work.unasked, now);
        }
        if !work.suffices(work.done) {
            let is_refused = work.unasked != 0 && work.open == 0;
            return match work.may_suffice(work.done) && !is_refused {
                true => Step::Wait,
                false => work.again(),
            };
        }
        let newest = work.newest.as_ref();
        let made = match self.make(command, newest, now) {
            Some(Ok(made)) => {
                work.renews = false;
                Some(self.add_followers(work, made, now))
            }
            _ if work.suffices(work.proofs(now)) => {
                return self.answer_by_newest(command, work, now);
            }
            _ if work.renews => self.renewed(command, newest, now),
            Some(Err(_)) => return Step::Ask(Round::Look),
            None => None,
        };
        match made {
            Some(made) => self.have_accepted(slot, command, work, &made, now),
            None => {
                work.values = true;
                work.again()
            }
        }
    }

    /// A quorum has promised: has all owners take the new item.
    fn have_accepted(
        &mut self,
        slot: usize,
        command: &Command<'_>,
        work: &mut ChangeWork,
        made: &Made<'_>,
        now: UnixMs,
    ) -> Step {
        let Command { hash, key, .. } = *command;
        let (version, origin) = (work.ballot, self.local.origin());
        let content = self.content(key, made, now);
        let (value, attributes, expires_at) = match &content {
            Content::Value {
                attributes,
                expires_at,
                ..
            } => (made.value.as_deref(), *attributes, *expires_at),
            Content::Tombstone { expires_at, .. } => (None, Attributes::NONE, Some(*expires_at)),
        };
        let write = Write {
            hash,
            key,
            version,
            origin,
            content,
        };
        if let Err(too_large) = self.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        (work.number, work.expires_at) = (made.number, expires_at);
        let write = WriteOp {
            key,
            version,
            origin,
            value,
            attributes,
            expires_at,
        };
        self.ask(slot, command, work, Round::Accept, now);
        let all = (1_u64 << work.targets.len).wrapping_sub(1) as u32;
        // What was cleared counts as seen, or an own write among it would pass for one that nobody took.
        let cleared = (self.local.shard().kept_from(key), Origin(u32::MAX));
        let made_from = work.newest.as_ref().map_or(cleared, Best::stamp);
        self.send_accept(slot, work, Some(made_from), &write, all, now);
        match work.open {
            // Nobody will answer: this node itself has promised something newer.
            0 => self.step_of_change(slot, command, work, now),
            _ => Step::Wait,
        }
    }

    /// Hands the newest on to those that did not show it.
    fn confirm(&mut self, slot: usize, command: &Command<'_>, work: &mut ChangeWork, now: UnixMs) {
        let Some(newest) = &work.newest else {
            return;
        };
        let (value, attributes) = match newest.is_visible(now) {
            // Or it has expired: where something older lies this keeps it from showing again.
            false => (None, Vec::new()),
            true => match self.value_of(command, newest, now) {
                Some((value, attributes)) => (Some(value.to_vec()), attributes.bytes().to_vec()),
                None => {
                    // It is looked for again, and then with its value.
                    (work.values, work.heard) = (true, true);
                    return;
                }
            },
        };
        let write = WriteOp {
            key: command.key,
            version: newest.version,
            origin: newest.origin,
            expires_at: match value {
                Some(_) => newest.expires_at,
                None => newest
                    .expires_at
                    .max(Some(self.local.tombstone_expiry(now))),
            },
            value: value.as_deref(),
            attributes: Attributes::of(&attributes),
        };
        let all = (1_u64 << work.targets.len).wrapping_sub(1) as u32;
        let others = all & !work.same;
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
                // Something newer was promised here meanwhile: nobody else is troubled with it.
                return;
            }
        }
        work.promised = 0;
        let op = PeerOp::Accept {
            configuration,
            made_from,
            write: *write,
        };
        for (position, &owner) in targets.as_slice().iter().enumerate() {
            let bit = 1 << position;
            if whom & bit & !me != 0 && self.push(owner, Lane::Data, call, &op) {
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
            // A newer item confirms nothing. What is handed on may be the first stamp of a plain write that began
            // after that item was acknowledged, and has not taken effect yet.
            Answer::Stale { version, .. } if version.is_credible(now) => {
                self.local.observe(version)
            }
            _ => {}
        }
    }

    /// An owner answered a round; `agrees` says whether each of the two writes where the other reads.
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
                (
                    Round::Look | Round::Prepare,
                    Answer::Promised {
                        holding,
                        sure,
                        held,
                    },
                ) => {
                    let is_credible = held.is_none_or(|held| held.version.is_credible(now));
                    if is_credible {
                        this.note_told(work, node, holding, sure, held);
                    }
                }
                // It has cleared the key, of which this node has yet to hear: the others may do without it.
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

    /// An owner did not answer in time: it may have done what it was asked to.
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
