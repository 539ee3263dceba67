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
//! - A change that an owner may have stored is repeated only if it has had no effect (`unconfirmed`).
//! - An owner whose own item meets the condition first tries a single round trip (`propose`).
//! - Each core queues changes per key, and the queued ones share a write (`group`). Owners admit one
//!   node at a time and refuse the others, which retry (`turns`).
//! - A large value travels as its difference from the old one (`deltas`).
//! - An unused ballot is withdrawn, so the next node need not wait for that turn to time out.
//! - Only a committed change leaves hints (`spread`): any other could be resurrected.

#[path = "paxos/accept.rs"]
mod accept;
#[path = "paxos/deltas.rs"]
mod deltas;
#[path = "paxos/denials.rs"]
mod denials;
#[path = "paxos/group.rs"]
mod group;
#[path = "paxos/making.rs"]
mod making;
#[path = "paxos/prepare.rs"]
mod prepare;
#[path = "paxos/propose.rs"]
mod propose;
#[path = "paxos/protection.rs"]
mod protection;
#[path = "paxos/queues.rs"]
mod turns;
#[path = "paxos/unconfirmed.rs"]
mod unconfirmed;

use super::best::Best;
use super::disputes::Disputes;
use super::spread::{Committed, Missed};
use super::{Call, Coordinator, Lane, Targets, Work};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::message::{Answer, PeerOp, WriteOp};
use crate::cluster::promises::Promises;
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Tiers, ValueView};
pub use deltas::DELTA_BYTES_MIN;
use denials::Denial;
use group::{Group, Request};
use propose::{Refusals, Withheld};
use turns::Turns;
use unconfirmed::Unconfirmed;

/// The most finished changes whose memory a core keeps for new ones: under a megabyte.
const SPARE_MAX: usize = 1024;

/// What a core keeps for conditional writes, as a proposer and as an owner.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Changes {
    pub(in crate::cluster) promises: Promises,
    pub(in crate::cluster) turns: Turns,
    pub(super) disputes: Disputes,
    refusals: Refusals,
    refuses_unkept_locks: bool,
    /// Blank work for the next changes.
    #[allow(clippy::vec_box, reason = "an operation holds its work in a box")]
    spare: Vec<Box<ChangeWork>>,
}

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
    /// Owners not asked yet. After a proposal that is this node, until another owner has stored it.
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
    /// Set while an owner may have the new item.
    unconfirmed: Option<Unconfirmed>,
    /// The proposal in progress, if a slow owner has not been sent it.
    withheld: Option<Withheld>,
    /// When the new item expires.
    expires_at: Option<UnixMs>,
    /// Whether the newest item cannot be proven and must be rewritten.
    renews: bool,
    number: Option<i128>,
    group: Group,
    /// The owners that lack the new item.
    missed: Missed,
    /// Whether an owner has refused in this round.
    refused: bool,
    /// The first owner, if this node may be in its line.
    line: Option<NodeIx>,
    /// When the round began, by the [`WaitClock`](super::lagging::WaitClock).
    since: SteadyMs,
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
    /// The write has reached a quorum. Finish once it has spread.
    Committed(Outcome<ValueView<'static>>),
    /// Finish with this outcome, and the followers with theirs.
    Unchanged(Outcome<ValueView<'static>>),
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
        self.may_suffice_without(owners, 0)
    }

    fn may_suffice_without(&self, owners: u32, excluded: u32) -> bool {
        let more = (self.open | self.unasked) & !excluded;
        let held = (owners & self.held) | more;
        self.targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// The first owner and the time when it was asked, if nothing else can happen until it answers.
    pub(super) fn awaited_first_owner(&self) -> Option<(NodeIx, SteadyMs)> {
        let is_waiting = self.round == Round::Prepare && self.unasked != 0;
        let (_, owner) = self
            .targets
            .among(self.open)
            .next()
            .filter(|_| is_waiting)?;
        Some((owner, self.since))
    }

    /// Records that an owner's result is unknown.
    fn lose(&mut self, owner: u32, write: Option<&WriteOp<'_>>) {
        self.lost |= owner;
        if let Some(write) = write.filter(|_| self.round == Round::Accept) {
            self.missed.note(owner, write);
        }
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
}

impl Coordinator {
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
        if !targets.suffice(Consistency::Quorum, in_reach, in_reach) {
            self.counters.changes_refused += 1;
            return Some(targets.shortage(Consistency::Quorum, 0, 0));
        }
        self.touch_before_write();
        let mut work = self.new_change(command.hash, &targets);
        work.queued = !reads;
        let slot = self.operations.next_slot();
        self.operations.wait(place, Work::Change(work));
        match reads {
            true => self.changes.turns.ready.push(slot),
            false => self.changes.turns.enter(command.hash, slot),
        }
        None
    }

    fn new_change(&mut self, hash: KeyHash, targets: &Targets) -> Box<ChangeWork> {
        let mut work = self.changes.spare.pop().unwrap_or_default();
        (work.hash, work.targets, work.patience) = (hash, *targets, self.patience());
        work
    }

    /// Advances all ready changes. Call it after every event.
    #[inline]
    pub(in crate::cluster) fn go_on_with_changes(&mut self, now: UnixMs) {
        while let Some(slot) = self.changes.turns.ready.pop() {
            self.advance_change(slot, now);
        }
    }

    /// Cleans up after a finished change and passes the turn to the next in its queue.
    pub(super) fn change_released(&mut self, mut work: Box<ChangeWork>) {
        self.reads.collected_bytes -= work.newest_bytes();
        if work.queued {
            self.changes.turns.leave(work.hash);
        }
        if self.changes.spare.len() < SPARE_MAX {
            *work = ChangeWork::default();
            self.changes.spare.push(work);
        }
    }

    /// Takes a slot's change out of `self`. Other work stays.
    #[inline]
    pub(super) fn take_change(&mut self, slot: usize) -> Option<Box<ChangeWork>> {
        let work = &mut self.operations.pending[slot].work;
        match matches!(work, Work::Change(_)).then(|| std::mem::take(work)) {
            Some(Work::Change(change)) => Some(change),
            _ => None,
        }
    }

    /// Restarts a change after a roster change or, if `waits`, after a pause.
    pub(super) fn restart_change(&mut self, slot: usize, waits: bool) {
        if let Work::Change(work) = &mut self.operations.pending[slot].work {
            // An Accept in flight must finish: owners may already have stored the write.
            let asks = matches!(work.round, Round::Look | Round::Prepare | Round::Confirm);
            if asks || waits {
                work.round = Round::Start;
                self.changes.turns.ready.push(slot);
            }
        }
    }

    /// Takes a change and its command out of `self`, so `act` can borrow all three.
    fn with_change<R>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Self, &Request<'_>, &mut ChangeWork) -> R,
    ) -> Option<R> {
        let mut work = self.take_change(slot)?;
        let (batch, index) = self.operations.pending[slot].place;
        let result = self.with_batch(batch, |this, batch| {
            this.operations.context = batch.context(index);
            let command = batch.command(index);
            act(this, &Request { command, batch }, &mut work)
        });
        self.operations.context = None;
        self.operations.pending[slot].work = Work::Change(work);
        result
    }

    fn advance_change(&mut self, slot: usize, now: UnixMs) {
        loop {
            let step = self.with_change(slot, |this, command, work| {
                let step = this.step_of_change(slot, command, work, now);
                if !matches!(step, Step::Wait) {
                    this.withdraw(command, work);
                }
                if !matches!(
                    step,
                    Step::Wait | Step::Pause | Step::Ask(Round::Start | Round::Prepare)
                ) {
                    this.leave_line(command, work);
                }
                step
            });
            match step {
                None | Some(Step::Wait) => return,
                Some(Step::Pause) => {
                    self.with_change(slot, |this, _, work| {
                        work.round = Round::Start;
                        if work.queued {
                            this.changes.turns.pause(work.hash);
                        }
                    });
                    return self.operations.wait_for_rosters(slot);
                }
                Some(Step::Ask(round)) => {
                    let asked = self.with_change(slot, |this, command, work| {
                        let begins = matches!(round, Round::Look | Round::Prepare);
                        // A possibly applied change gets twice the time, to learn its fate.
                        let more_ms =
                            u64::from(work.unconfirmed.is_some()) * this.config.patience_ms;
                        if begins && this.steady.now() >= work.patience.later(more_ms) {
                            return Err(work.targets.shortage(Consistency::Quorum, 0, 0));
                        }
                        this.ask(slot, command, work, round, now);
                        Ok(())
                    });
                    if let Some(Err(outcome)) = asked {
                        return self.finish_change(slot, outcome);
                    }
                }
                Some(Step::Found) => return self.finish_with_newest(slot, now),
                Some(Step::Committed(outcome)) => return self.commit(slot, outcome, now),
                Some(Step::Unchanged(outcome)) => {
                    self.complete_followers(slot);
                    return self.finish_change(slot, outcome);
                }
                Some(Step::Done(outcome)) => return self.finish_change(slot, outcome),
            }
        }
    }

    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    fn withdraw(&mut self, command: &Command<'_>, work: &mut ChangeWork) {
        let promised = std::mem::take(&mut work.promised);
        for (_, owner) in work.targets.among(promised) {
            self.send_withdrawal(command, owner, work.ballot);
        }
    }

    /// Gives up this node's place in the first owner's line, so that nobody waits for it.
    fn leave_line(&mut self, command: &Command<'_>, work: &mut ChangeWork) {
        if let Some(owner) = work.line.take() {
            self.send_withdrawal(command, owner, Version::ZERO);
        }
    }

    fn send_withdrawal(&mut self, command: &Command<'_>, owner: NodeIx, ballot: Version) {
        let (key, ballot) = (command.key, (ballot, self.local.origin()));
        if owner == self.view.me() {
            self.take_withdrawal(command.hash, ballot);
        } else {
            self.push(
                owner,
                Lane::Data,
                Call::Repair,
                &PeerOp::Withdraw { key, ballot },
            );
        }
    }

    fn commit(&mut self, slot: usize, outcome: Outcome<ValueView<'static>>, now: UnixMs) {
        let followers = self.finish_followers(slot);
        self.count_change(&outcome);
        if let Work::Change(work) = &mut self.operations.pending[slot].work {
            let committed = Committed {
                targets: work.targets,
                version: work.ballot,
                open: work.open,
                missed: std::mem::take(&mut work.missed),
            };
            self.spread(slot, committed, outcome, followers, now);
        }
    }

    fn complete_followers(&mut self, slot: usize) {
        for batch in self.finish_followers(slot) {
            self.operations.count_completed(batch);
        }
    }

    /// Ends a change that has committed no write. If one is unconfirmed, the outcome is unknown.
    fn finish_change(&mut self, slot: usize, mut outcome: Outcome<ValueView<'static>>) {
        if let Work::Change(work) = &mut self.operations.pending[slot].work
            && let Some(unconfirmed) = work.unconfirmed
        {
            outcome = Outcome::Unknown;
            work.group.share(outcome, unconfirmed.members);
            self.complete_followers(slot);
        }
        self.count_change(&outcome);
        self.finish(slot, outcome);
    }

    fn count_change(&mut self, outcome: &Outcome<ValueView<'static>>) {
        let counter = match outcome {
            Outcome::Unmet { .. } | Outcome::NotANumber | Outcome::WrongType => {
                &mut self.counters.changes_unmet
            }
            Outcome::Unknown => &mut self.counters.changes_unknown,
            Outcome::TooFewOwners { .. } | Outcome::NoRoomForLock => {
                &mut self.counters.changes_refused
            }
            _ => &mut self.counters.changes,
        };
        *counter += 1;
    }

    /// Takes another look at a change that waits for an owner which has turned slow.
    pub(super) fn review_change(&mut self, slot: usize) {
        if let Work::Change(work) = &self.operations.pending[slot].work
            && self.slow_among(&work.targets, work.open) != 0
            && work.round != Round::Start
        {
            self.changes.turns.ready.push(slot);
        }
    }

    /// Starts a change over if the first owner that it waits for has been left behind.
    pub(super) fn pass_over_first_owner(&mut self, slot: usize) {
        if let Work::Change(work) = &self.operations.pending[slot].work
            && work.awaited_first_owner().is_some()
            && self.first_owner(&work.targets) != work.open
        {
            self.restart_change(slot, false);
        }
    }

    /// Whether to wait for `owners` to become a quorum. After a refusal, another try is quicker than
    /// a slow owner.
    fn is_worth_waiting(&self, work: &ChangeWork, owners: u32) -> bool {
        let slow = match work.refused {
            true => self.slow_among(&work.targets, work.open),
            false => 0,
        };
        work.may_suffice_without(owners, slow)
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
        self.operations.renew_call(slot);
        work.round = round;
        (work.open, work.done, work.lost) = (0, 0, 0);
        (work.heard, work.refused, work.withheld) = (false, false, None);
        if matches!(round, Round::Start | Round::Accept) {
            return;
        }
        if round == Round::Confirm {
            return self.confirm(slot, command, work, now);
        }
        self.begin_asking(work);
        let mut first = work.unasked;
        if round == Round::Prepare {
            self.stamp_ballot(work, now);
            // Ask only the first owner for now: it admits competing nodes in order.
            first = self.first_owner(&work.targets);
            work.line = work.targets.among(first).next().map(|(_, owner)| owner);
        }
        self.ask_to_promise(slot, command, work, first, now);
    }

    /// Forgets what the owners have reported.
    fn begin_asking(&mut self, work: &mut ChangeWork) {
        let partition = work.hash.partition();
        work.targets = Targets::of(&self.view, partition);
        work.configuration = self.view.configuration(partition);
        (work.held, work.same, work.absent) = (0, 0, 0);
        self.reads.collected_bytes -= work.newest_bytes();
        (work.newest, work.full) = (None, Tiers::NONE);
        work.denials.clear();
        work.unasked = work.targets.all();
        work.since = self.peers.wait_clock.now();
        self.gather_followers(work);
    }

    fn step_of_change(
        &mut self,
        slot: usize,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        match work.round {
            // The wakeup may have been meant for the slot's previous change.
            Round::Start if work.queued && !self.changes.turns.is_first(work.hash, slot) => {
                Step::Wait
            }
            Round::Start => {
                // A restart may have interrupted a Prepare round.
                self.withdraw(command, work);
                self.first_step(slot, command, work, now)
            }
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
                // This node's own promise may be what keeps the item from being proven.
                if is_told && work.unconfirmed.is_some() && self.may_write(command, work, now) {
                    return Step::Ask(Round::Prepare);
                }
                // Floors often differ, so waiting for an owner with the same one seldom helps.
                let is_denied = work.newest.as_ref().is_some_and(Best::is_denial);
                let slow = self.slow_among(&work.targets, work.open);
                match work.open {
                    _ if work.may_suffice_without(proofs, slow) && !is_denied => Step::Wait,
                    _ if is_told => Step::Ask(Round::Confirm),
                    0 => work.again(),
                    _ => Step::Wait,
                }
            }
            Round::Confirm => {
                let proofs = self.proofs(work, now);
                match self.is_worth_waiting(work, proofs) {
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
                    (work.promised, work.unconfirmed) = (0, None);
                    if !work.renews {
                        return committed(command, work);
                    }
                    if work.settles.is_some() {
                        return Step::Done(Outcome::Stored(work.ballot));
                    }
                    if let Some(newest) = &mut work.newest {
                        (newest.version, newest.origin) = (work.ballot, self.local.origin());
                    }
                    return self.answer_by_newest(command, work, now);
                }
                self.hedge_proposal(slot, work);
                let nobody_has_it = work.done | work.lost == 0;
                // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
                if work.open != 0 && nobody_has_it || work.may_suffice(work.done) {
                    return Step::Wait;
                }
                if !nobody_has_it && !planted(Mutation::WithdrawLostProposal) {
                    work.promised = 0;
                }
                if !nobody_has_it && !work.renews && !planted(Mutation::RepeatUnknown) {
                    work.note_unconfirmed();
                }
                work.again()
            }
        }
    }

    /// Whether the change that blocks proving the newest item was likely abandoned between rounds.
    fn is_abandoned(&self, work: &ChangeWork) -> bool {
        let left_ms = work.patience.since(self.steady.now());
        work.unconfirmed.is_none() && left_ms < self.config.patience_ms * 3 / 4
    }

    fn first_step(
        &mut self,
        slot: usize,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        let hash = command.hash;
        let Action::Change(condition, change) = &command.action else {
            return Step::Ask(if work.settles.is_some() {
                Round::Prepare
            } else {
                Round::Look
            });
        };
        let is_owner = self.view.owns(hash.partition()) && self.sync.holds(hash.partition());
        if work.unconfirmed.is_some() {
            return Step::Ask(Round::Look);
        }
        match is_owner.then(|| self.make_here(command, *condition, change, now)) {
            Some(Err(_)) => Step::Ask(Round::Look),
            Some(Ok(made)) if self.may_propose(work, *condition) => {
                self.propose(slot, command, work, made, now)
            }
            _ => Step::Ask(Round::Prepare),
        }
    }

    /// Handles an owner's response. `agrees` is whether each node writes where the other reads.
    pub(super) fn change_answered(
        &mut self,
        slot: usize,
        node: NodeIx,
        op: &PeerOp<'_>,
        answer: &Answer<'_>,
        agrees: bool,
        now: UnixMs,
    ) {
        let Some(mut work) = self.take_change(slot) else {
            return;
        };
        let bit = work.targets.bit(node);
        work.open &= !bit;
        work.heard = true;
        match (op.write(), answer) {
            (write, Answer::Stored { .. } | Answer::Promised { .. }) if !agrees => {
                work.lose(bit, write)
            }
            (Some(write), _) => self.note_accepted(&mut work, bit, write, answer, now),
            (None, _) => self.note_promised(&mut work, node, answer, now),
        }
        match op {
            PeerOp::Propose(op) if work.done != 0 => self.accept_own_proposal(&mut work, op, now),
            PeerOp::Propose(_) => self.changes.turns.note_refusal(work.hash, None, now),
            _ => {}
        }
        self.operations.pending[slot].work = Work::Change(work);
        self.advance_change(slot, now);
    }

    /// Handles a failed call, which the owner may still have executed.
    pub(super) fn change_failed(
        &mut self,
        slot: usize,
        node: NodeIx,
        op: &PeerOp<'_>,
        now: UnixMs,
    ) {
        if let Work::Change(work) = &mut self.operations.pending[slot].work {
            let bit = work.targets.bit(node);
            work.open &= !bit;
            work.heard = true;
            work.lose(bit, op.write());
        }
        self.advance_change(slot, now);
    }

    fn finish_with_newest(&mut self, slot: usize, now: UnixMs) {
        let newest = self.with_change(slot, |this, _, work| {
            this.reads.collected_bytes -= work.newest_bytes();
            work.newest.take()
        });
        match newest.flatten() {
            Some(newest) => self.finish_with_best(slot, &newest, now),
            None => self.finish(slot, Outcome::Missing),
        }
    }
}

fn committed(command: &Command<'_>, work: &ChangeWork) -> Step {
    Step::Committed(match (work.group.first_outcome(), &command.action) {
        (Some(outcome), _) => outcome,
        (None, Action::Change(_, change)) => change.outcome(work.ballot, work.number),
        _ => Outcome::Stored(work.ballot),
    })
}
