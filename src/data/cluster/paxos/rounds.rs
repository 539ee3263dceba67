//! One change's way through its rounds. [`super`] has the diagram.

use super::delegation::Delegation;
use super::denials::Denial;
use super::group::{Group, Request};
use super::making::make_here;
use super::propose::Withheld;
use super::transaction::Transaction;
use super::unconfirmed::Unconfirmed;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::Stamp;
use crate::cluster::env::{Best, BestBody, Call, Env, Lane, PeerAnswer, Targets};
use crate::cluster::inquiry::Inquiry;
use crate::cluster::message::{Answer, PeerOp, WriteOp};
use crate::cluster::outbox::Backlog;
use crate::cluster::pubsub::Messages;
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::Replica;
use crate::cluster::replica::lines::in_line;
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::change::Made;
use crate::commands::{Action, Change, Command, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::{Tiers, ValueIn, ValueView};

/// A read reserves its key after plain writes have outrun it so often. It then waits like a change.
const READ_OUTRUNS_MAX: u8 = 3;

/// The phase of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Round {
    /// About to start or restart.
    #[default]
    Start,
    /// Owners report their items.
    Look,
    /// Owners report their items and promise a ballot.
    Prepare,
    /// Owners store the new item.
    Accept {
        /// When it expires.
        expires_at: Option<UnixMs>,
        /// Set if it is a proposal that a slow owner has not been sent.
        withheld: Option<Withheld>,
    },
    /// Owners store the newest existing item (write-back).
    Confirm,
    /// Owners store the keys of a transaction that is committed.
    Install,
    /// Owners tell whether the unconfirmed write has had an effect.
    Inquire,
}

/// A conditional write or a linearizable read. Sets of owners are bitmasks over `targets`.
#[derive(Debug, Default)]
pub(super) struct ChangeWork {
    // These last as long as the operation.
    pub(super) slot: usize,
    pub(super) hash: KeyHash,
    pub(super) patience: SteadyMs,
    /// Whether the operation is in its key's queue.
    pub(super) queued: bool,
    /// The disputed version, if the operation exists to end a dispute by rewriting what it finds.
    pub(super) settles: Option<Version>,
    /// Whether every owner is asked for the value.
    pub(super) values: bool,
    /// Whether the newest item cannot be proven and must be rewritten.
    pub(super) renews: bool,
    /// Set while an owner may have the new item.
    pub(super) unconfirmed: Option<Unconfirmed>,
    /// The first owner, if this node may be in its line.
    pub(super) line: Option<NodeIx>,
    /// Whether the next Prepare goes to all owners at once, past the line: it is this operation's turn.
    pub(super) has_turn: bool,
    /// In how many rounds a plain write has replaced the item, or got ahead of the ballot.
    pub(super) outruns: u8,
    /// The newest version for which an owner has refused its write. Only a retry goes above it: it may
    /// be that of an invalidation, which this node's writes must not outrank before it knows.
    pub(super) outbid_by: Version,
    /// Whether its Prepare reserves the key.
    pub(super) reserves: bool,
    /// Whether an owner has refused it for another write of the key.
    pub(super) is_contended: bool,
    /// The backlog at which it may still send.
    pub(super) allowed: Backlog,
    /// Whether too few owners had the base of a patch.
    pub(super) lacked_base: bool,
    /// Set if the key is a commit record.
    pub(super) transaction: Option<Box<Transaction>>,
    /// Whether this is one of a transaction's keys, and no operation of its own.
    pub(super) in_transaction: bool,
    /// For such a key: whether a transaction [works on parts](crate::commands::Transact::works_on_parts).
    pub(super) works_on_parts: bool,
    /// The operation that this transaction clears the way for.
    pub(super) resumes: Option<Call>,
    /// Whether it exists to announce an expiry.
    pub(super) is_expiry: bool,

    // These last for one round.
    pub(super) round: Round,
    pub(super) votes: Votes,
    pub(super) delegation: Option<Box<Delegation>>,
    pub(super) awaits_room_since: Option<SteadyMs>,
    pub(super) inquiry: Option<Box<Inquiry>>,

    // These last from a Look or Prepare until the next: Accept and Confirm build on them.
    pub(super) configuration: Configuration,
    pub(super) targets: Targets,
    /// Owners not asked yet. After a proposal that is this node, until another owner has stored it.
    pub(super) unasked: u32,
    /// When the owners were asked, by the `WaitClock`.
    pub(super) since: SteadyMs,
    pub(super) seen: Seen,
    pub(super) group: Group,

    // These last until the next ballot: a later Look may find that its write has succeeded.
    pub(super) ballot: Version,
    /// Owners that may have promised the ballot. Cleared when it is used or withdrawn.
    pub(super) promised: u32,
    /// The result of a counter.
    pub(super) number: Option<i128>,
    /// The key events of the write, to announce once it is committed.
    pub(super) events: Messages,
    /// The owners that lack the new item.
    pub(super) missed: Missed,
}

/// How the owners have responded in one round.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// Owners that have yet to respond.
    pub(super) open: u32,
    /// Owners that completed the round.
    pub(super) done: u32,
    /// Owners whose result is unknown.
    pub(super) lost: u32,
    /// Owners that were asked for the value.
    pub(super) sources: u32,
    /// Whether a call to a peer has completed, so a retry need not pause.
    pub(super) heard: bool,
    /// Whether an owner has refused.
    pub(super) refused: bool,
    /// Whether that was because the key awaits a transaction.
    pub(super) met_transaction: bool,
    /// Whether it was for a newer plain write.
    pub(super) is_outrun: bool,
}

/// What the owners have reported of the key.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) newest: Option<Best>,
    /// Owners that hold the partition.
    pub(super) held: u32,
    /// Owners that have the newest item and are sure of it.
    pub(super) same: u32,
    /// Owners that have the newest item, sure or not.
    pub(super) have: u32,
    /// Whether an owner is not sure of its item.
    pub(super) has_doubt: bool,
    /// Owners that have no item and are sure of it.
    pub(super) absent: u32,
    /// The floors that owners reported in place of an item.
    pub(super) denials: Vec<Denial>,
    /// The tiers in which an owner has no room to keep an item.
    pub(super) full: Tiers,
}

impl Seen {
    pub(super) fn clear(&mut self) {
        (self.held, self.same, self.have, self.absent) = (0, 0, 0, 0);
        self.has_doubt = false;
        (self.newest, self.full) = (None, Tiers::NONE);
        self.denials.clear();
    }
}

/// What to do next.
#[derive(Debug)]
pub(super) enum Step {
    /// Wait for more responses.
    Wait,
    /// Start a round.
    Ask(Round),
    /// Send a transaction's record to the owners.
    CommitRecord,
    /// Retry after a short delay.
    Pause,
    /// Retry once the transaction that the key awaits is out of the way.
    Defer,
    /// Wait in the key's queue.
    Queue,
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
        self.seen.newest.as_ref().map_or(0, Best::bytes)
    }

    pub(super) fn only_reads(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.only_reads)
    }

    pub(super) fn is_accepting(&self) -> bool {
        matches!(self.round, Round::Accept { .. })
    }

    pub(super) fn suffices(&self, owners: u32) -> bool {
        let level = Consistency::Quorum;
        self.targets.suffice(level, owners, owners & self.seen.held)
    }

    /// Whether `owners` reach a quorum if all remaining owners respond and hold the partition.
    pub(super) fn may_suffice(&self, owners: u32) -> bool {
        self.may_suffice_without(owners, 0)
    }

    fn may_suffice_without(&self, owners: u32, excluded: u32) -> bool {
        let more = (self.votes.open | self.unasked) & !excluded;
        let held = (owners & self.seen.held) | more;
        self.targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// The first owner and the time when it was asked, if nothing else can happen until it answers.
    pub(super) fn awaited_first_owner(&self) -> Option<(NodeIx, SteadyMs)> {
        let is_waiting = self.round == Round::Prepare && self.unasked != 0;
        let (_, owner) = self
            .targets
            .among(self.votes.open)
            .next()
            .filter(|_| is_waiting)?;
        Some((owner, self.since))
    }

    /// The owners that have yet to answer anything.
    pub(super) fn awaited(&self) -> u32 {
        let delegated = self.delegation.as_ref().map_or(0, |it| it.open);
        self.votes.open | delegated | self.transaction.as_ref().map_or(0, |it| it.open())
    }

    /// Records that an owner's result is unknown.
    pub(super) fn lose(&mut self, owner: u32, write: Option<&WriteOp<'_>>) {
        self.votes.lost |= owner;
        if let Some(write) = write.filter(|_| self.is_accepting()) {
            self.missed.note(owner, write);
        }
    }

    /// Restarts the operation. Pauses first if no peer was heard from, or it would spin forever.
    pub(super) fn again(&self) -> Step {
        match self.votes.heard {
            _ if self.votes.met_transaction => Step::Defer,
            true => Step::Ask(Round::Start),
            false => Step::Pause,
        }
    }

    /// Waits for an owner that can decide a dispute. If none is left, tries again later.
    pub(super) fn await_verdict(&self) -> Step {
        match self.votes.open {
            0 => Step::Pause,
            _ => Step::Wait,
        }
    }

    /// Restarts the operation because the newest item's value is on another node.
    pub(super) fn again_with_values(&mut self) -> Step {
        let newest = self.seen.newest.as_ref();
        self.votes.is_outrun |= newest.is_some_and(|it| matches!(it.body, BestBody::Local));
        self.values = true;
        self.again()
    }

    /// Whether the change has to wait before it sends a value. [`super::Paxos::resume`] ends that.
    pub(super) fn awaits_room(&mut self, env: &mut Env) -> bool {
        let allowed = std::mem::replace(&mut self.allowed, Backlog::Long);
        let call = env.operations.call(self.slot);
        if self.awaits_room_since.is_none()
            && env.wait_for_room(call, &self.targets, Consistency::Quorum, allowed)
        {
            self.awaits_room_since = Some(env.steady.now());
        }
        self.awaits_room_since.is_some()
    }

    /// Whether the operation may begin no further round.
    pub(super) fn is_overdue(&self, env: &Env, request: &Request<'_>) -> bool {
        let now = env.steady.now();
        if now < self.patience {
            return false;
        }
        let deadline = self.deadline(request);
        now >= match self.unconfirmed {
            _ if self.is_contended && env.in_reach(&self.targets) == self.targets.all() => {
                env.under_contention(deadline)
            }
            // A possibly applied change gets twice the time, to learn its fate.
            Some(_) => deadline.later(env.config.patience_ms),
            None => deadline,
        }
    }

    fn deadline(&self, request: &Request<'_>) -> SteadyMs {
        match self.queued {
            true => self.patience.max(request.queues.patience(self.hash)),
            false => self.patience,
        }
    }

    /// Runs rounds until the change has to wait, pause or end. Never returns [`Step::Ask`].
    pub(super) fn run_rounds(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        command: &Request<'_>,
        now: UnixMs,
    ) -> Step {
        loop {
            let step = self.step_of_change(env, replica, command, now);
            if matches!(step, Step::Wait) {
                return step;
            }
            self.is_contended |= self.votes.refused;
            let is_outrun = std::mem::take(&mut self.votes.is_outrun);
            self.outruns = self.outruns.saturating_add(u8::from(is_outrun));
            // The round is over. An unused promise would make other nodes wait for its timeout.
            self.withdraw(env, replica, command);
            // A change that will ask for a promise again keeps its place in the line.
            if !matches!(step, Step::Pause | Step::Ask(Round::Start | Round::Prepare)) {
                self.leave_line(env, replica, command);
            }
            if matches!(step, Step::Defer) && self.is_overdue(env, command) {
                return Step::Done(self.targets.shortage(Consistency::Quorum, 0, 0));
            }
            let Step::Ask(round) = step else {
                return step;
            };
            let begins = matches!(round, Round::Look | Round::Prepare);
            if begins && self.is_overdue(env, command) {
                return Step::Done(self.targets.shortage(Consistency::Quorum, 0, 0));
            }
            self.ask(env, replica, command, round, now);
        }
    }

    pub(super) fn step_of_change(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        command: &Request<'_>,
        now: UnixMs,
    ) -> Step {
        debug_assert!(
            self.votes.open & self.votes.done == 0,
            "an owner answers a round once"
        );
        match self.round {
            // The wakeup may have been meant for the slot's previous change.
            Round::Start if self.queued && !command.queues.is_first(self.hash, self.slot) => {
                Step::Wait
            }
            Round::Start => {
                // A restart may have interrupted a Prepare round.
                self.withdraw(env, replica, command);
                match self.awaits_room(env) {
                    true => Step::Wait,
                    false => self.first_step(env, replica, command, now),
                }
            }
            Round::Look => {
                self.hedge_look(env, replica, command, now);
                let is_told = self.suffices(self.votes.done);
                if is_told && !self.weigh_denials(env, now) {
                    return self.await_verdict();
                }
                let proofs = self.proofs();
                if self.suffices(proofs) || is_told && planted(Mutation::AnswerUnproven) {
                    self.spread_denial(env, command.key);
                    return self.answer_by_newest(env, command, now);
                }
                // This node's own promise may be what keeps the item from being proven.
                if is_told && self.unconfirmed.is_some() && self.may_write(env, command, now) {
                    return Step::Ask(Round::Prepare);
                }
                // Floors often differ, so waiting for an owner with the same one seldom helps.
                let is_denied = self.seen.newest.as_ref().is_some_and(Best::is_denial);
                let slow = env.slow_among(&self.targets, self.votes.open);
                match self.votes.open {
                    _ if self.may_suffice_without(proofs, slow) && !is_denied => Step::Wait,
                    _ if is_told => Step::Ask(Round::Confirm),
                    0 => self.again(),
                    _ => Step::Wait,
                }
            }
            Round::Confirm => {
                let proofs = self.proofs();
                match self.is_worth_waiting(env, proofs) {
                    _ if self.suffices(proofs) => self.answer_by_newest(env, command, now),
                    true => Step::Wait,
                    false if self.is_abandoned(env, command) => {
                        self.renews = true;
                        Step::Ask(Round::Prepare)
                    }
                    false => self.again(),
                }
            }
            Round::Prepare => self.after_promises(env, replica, command, now),
            Round::Inquire => self.await_inquiry(env, replica, command, now),
            Round::Install => self.after_installing(env, replica, command, now),
            Round::Accept { expires_at, .. } => {
                if self.suffices(self.votes.done) {
                    // A quorum has it. That also supersedes any earlier write of this change.
                    (self.promised, self.unconfirmed) = (0, None);
                    if self.transaction.is_some() {
                        return self.install(env, replica, command, now);
                    }
                    if !self.renews {
                        return committed(command, self);
                    }
                    if self.settles.is_some() {
                        return Step::Done(Outcome::Stored(self.ballot));
                    }
                    if let Some(newest) = &mut self.seen.newest {
                        (newest.version, newest.origin) = (self.ballot, env.local.origin());
                    }
                    return self.answer_by_newest(env, command, now);
                }
                self.hedge_proposal(env);
                let nobody_has_it = self.votes.done | self.votes.lost == 0;
                // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
                let may_suffice = match self.may_inquire(env) {
                    true => self.is_worth_waiting(env, self.votes.done),
                    false => self.may_suffice(self.votes.done),
                };
                if self.votes.open != 0 && nobody_has_it || may_suffice {
                    return Step::Wait;
                }
                // An owner may have the write, so its ballot must go on binding the others.
                if !nobody_has_it && !planted(Mutation::WithdrawLostProposal) {
                    self.promised = 0;
                    self.transaction
                        .iter_mut()
                        .for_each(|it| it.keep_promises());
                }
                // It may yet take effect. Made again blindly, it could take effect twice.
                let may_inquire = self.may_inquire(env);
                // A transaction that only rewrites its keys has yet to tell the owners their bases.
                let changes = !self.renews && (may_inquire || !self.only_reads());
                if !nobody_has_it && changes && !planted(Mutation::RepeatUnknown) {
                    self.note_unconfirmed(expires_at);
                    if may_inquire {
                        return Step::Ask(Round::Inquire);
                    }
                }
                self.again()
            }
        }
    }

    fn first_step(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        command: &Request<'_>,
        now: UnixMs,
    ) -> Step {
        let hash = command.hash;
        let is_read = command.action.reads() && self.settles.is_none();
        self.reserves = self.outruns > if is_read { READ_OUTRUNS_MAX } else { 0 };
        let Action::Change(condition, change) = &command.action else {
            return match self.reserves {
                false if is_read => Step::Ask(Round::Look),
                // Its ballot would outbid this node's changes.
                true if is_read && !self.queued => Step::Queue,
                _ => Step::Ask(Round::Prepare),
            };
        };
        if self.transaction.is_some() {
            return Step::Ask(Round::Prepare);
        }
        let is_owner = env.view.owns(hash.partition()) && replica.holds(hash.partition());
        if self.unconfirmed.is_some() {
            // Its fate must be known before anything else is written.
            return Step::Ask(Round::Look);
        }
        match (is_owner && !self.reserves).then(|| make_here(env, command, *condition, change, now))
        {
            // It will most likely write nothing, and a promise would only hold up other nodes.
            Some(Err(_)) => Step::Ask(Round::Look),
            Some(Ok(made))
                if self.may_propose(env, replica, *condition)
                    && !may_outrank_invalidation(env, change, now) =>
            {
                self.propose(env, replica, command, made, now)
            }
            _ => Step::Ask(Round::Prepare),
        }
    }

    /// Whether the change that blocks proving the newest item was likely abandoned between rounds.
    fn is_abandoned(&self, env: &Env, request: &Request<'_>) -> bool {
        let left_ms = self.deadline(request).since(env.steady.now());
        self.unconfirmed.is_none() && left_ms < env.config.patience_ms * 3 / 4
    }

    /// Whether to wait for `owners` to become a quorum. After a refusal, another try is quicker than
    /// a slow owner.
    pub(super) fn is_worth_waiting(&self, env: &Env, owners: u32) -> bool {
        let slow = match self.votes.refused {
            true => env.slow_among(&self.targets, self.votes.open),
            false => 0,
        };
        self.may_suffice_without(owners, slow)
    }

    pub(super) fn begin_round(&mut self, env: &mut Env, round: Round) {
        // Ignore late responses to the previous round.
        env.operations.renew_call(self.slot);
        (self.round, self.votes, self.delegation) = (round, Votes::default(), None);
        self.inquiry = None;
        self.awaits_room_since = None;
    }

    /// Begins the Accept round. The caller sends the write.
    pub(super) fn begin_accepting(&mut self, env: &mut Env, made: &Made<'_>, write: &WriteOp<'_>) {
        let (expires_at, withheld) = (write.expires_at, None);
        self.begin_round(
            env,
            Round::Accept {
                expires_at,
                withheld,
            },
        );
        (self.number, self.missed) = (made.number, Missed::default());
    }

    /// Begins any other round.
    fn ask(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        command: &Request<'_>,
        round: Round,
        now: UnixMs,
    ) {
        self.begin_round(env, round);
        if round == Round::Start {
            return;
        }
        if round == Round::Inquire {
            return self.begin_inquiry(env, command);
        }
        if round == Round::Confirm {
            return self.confirm(env, replica, command, now);
        }
        self.begin_asking(env, command);
        let mut first = self.unasked;
        if round == Round::Look {
            first &= !self.spare_owner(env, command);
        }
        if round == Round::Prepare {
            self.stamp_ballot(env, now);
            let has_rivals = replica.lines().is_contended(self.hash);
            // While nobody competes, the line would only cost a round trip.
            let skips_line = self.transaction.is_none() && !self.is_contended && !has_rivals;
            if !std::mem::take(&mut self.has_turn) && !skips_line {
                let owner = first_owner(env, replica, &self.targets);
                self.line = self.targets.among(owner).next().map(|(_, owner)| owner);
                // Ask only the first owner for now: it admits competing nodes in order. A transaction takes
                // its place in the line even while it asks all owners at once.
                if self.transaction.is_none() || has_rivals {
                    first = owner;
                }
            }
        }
        self.ask_to_promise(env, replica, command, first, now);
    }

    /// Forgets what the owners have reported.
    pub(super) fn begin_asking(&mut self, env: &mut Env, command: &Request<'_>) {
        let partition = self.hash.partition();
        self.targets = Targets::of(&env.view, partition);
        self.configuration = env.view.configuration(partition);
        env.operations.collected_bytes -= self.newest_bytes();
        self.seen.clear();
        if let Some(transaction) = &mut self.transaction {
            transaction.clear(env);
        }
        self.unasked = self.targets.all();
        self.since = env.peers.wait_clock.now();
        self.gather_followers(command);
    }

    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    pub(super) fn withdraw(&mut self, env: &mut Env, replica: &mut Replica, command: &Command<'_>) {
        let promised = std::mem::take(&mut self.promised);
        if let Some(transaction) = &mut self.transaction {
            transaction.withdraw(env, replica);
        }
        for (_, owner) in self.targets.among(promised) {
            send_withdrawal(
                env,
                replica,
                command,
                owner,
                (self.ballot, env.local.origin()),
            );
        }
    }

    /// Gives up this node's place in the first owner's line, so that nobody waits for it.
    pub(super) fn leave_line(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        command: &Command<'_>,
    ) {
        if let Some(transaction) = &mut self.transaction {
            transaction.leave_lines(env, replica);
        }
        if let Some(owner) = self.line.take() {
            let waiting = in_line(env.local.origin(), self.in_transaction);
            send_withdrawal(env, replica, command, owner, (Version::ZERO, waiting));
        }
    }

    /// Records an owner's response.
    pub(super) fn note_response(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let bit = self.targets.bit(node);
        if matches!(op, PeerOp::Query(_) | PeerOp::Run(_)) {
            return self.note_fetched(env, bit, op, Some(answer));
        }
        if let Some(inquiry) = &mut self.inquiry {
            return inquiry.note_answer(node, Some(peer));
        }
        if self.transaction.is_some() && !op.key().is_some_and(is_record) {
            return self.note_key_response(env, replica, op, peer, now);
        }
        self.votes.open &= !bit;
        self.votes.heard = true;
        match (op.write(), answer) {
            // Under other rosters its quorums may not overlap with ours, so it counts for nothing.
            (write, Answer::Stored { .. } | Answer::Promised { .. }) if !peer.agrees => {
                self.lose(bit, write)
            }
            (Some(write), _) => self.note_accepted(env, bit, write, answer, now),
            (None, _) => self.note_promised(env, replica, node, answer, now),
        }
        match op {
            // Stored here first, a proposal that all others refuse could still take effect.
            PeerOp::Propose(op) if self.votes.done != 0 => {
                self.accept_own_proposal(env, replica, op, now)
            }
            PeerOp::Accept { .. } if self.transaction.is_some() && self.votes.done != 0 => {
                self.accept_own_record(env, replica, op, now)
            }
            // Another node wants the key too, so the next changes go through the line.
            PeerOp::Propose(_) => replica.lines_mut().note_refusal(self.hash, None, now),
            _ => {}
        }
    }
}

/// Whether a change has sources, and this node's versions run ahead, as they do after an invalidation. It may not
/// know of that one yet, and only a Prepare would tell.
fn may_outrank_invalidation(env: &Env, change: &Change<ValueIn<'_>>, now: UnixMs) -> bool {
    change.has_sources() && env.local.newest() > Version::at(now).later(1)
}

fn send_withdrawal(
    env: &mut Env,
    replica: &mut Replica,
    command: &Command<'_>,
    owner: NodeIx,
    ballot: Stamp,
) {
    let key = command.key;
    if owner == env.view.me() {
        replica.take_withdrawal(command.hash, ballot);
    } else {
        env.push(
            owner,
            Lane::Data,
            Call::Repair,
            &PeerOp::Withdraw { key, ballot },
        );
    }
}

/// The bit of the owner that admits one conditional write at a time.
pub(super) fn first_owner(env: &Env, replica: &Replica, targets: &Targets) -> u32 {
    let in_reach = env.in_reach(targets);
    let mut owners = targets.among(in_reach);
    let first = owners.find(|&(_, owner)| replica.may_lead(env, owner));
    first.map_or(in_reach & in_reach.wrapping_neg(), |(bit, _)| bit)
}

pub(super) fn committed(command: &Command<'_>, work: &ChangeWork) -> Step {
    Step::Committed(match (work.group.first_outcome(), &command.action) {
        (Some(outcome), _) => outcome,
        (None, Action::Change(_, change)) => change.outcome(work.ballot, work.number),
        _ => Outcome::Stored(work.ballot),
    })
}
