//! Transactions: atomic changes of several keys of one partition.
//!
//! Several writes in one message would not do. If it reached one owner, repair would spread one key
//! while another had moved on. So Paxos still decides one item, the partition's *commit record*, whose
//! value is all the writes. Repair, snapshots and rebalancing carry it like any item.
//!
//! ```text
//!  Prepare the record and the keys, with one ballot ◄─── further keys, values, or a validation
//!        │ a quorum has promised each                           ▲
//!        ▼                                                      │
//!  run the transactions ────────────────────────────────────────┴─► nothing to write: done
//!        ▼
//!  Accept the record: the commit ──► Install the keys ──► a quorum has them: retire the record
//! ```
//!
//! 1. A key never holds an uncommitted write, so repairs may deliver keys in any order.
//! 2. A committed write is in a live record, or on a quorum. A transaction that replaces a record
//!    first commits it once more as it is, and delivers its writes. Then it starts over, and rewrites
//!    those keys that are not proven.
//! 3. No other change or linearizable read passes a transaction on its keys (`replica::promises`,
//!    rule 6). One that is refused queues an empty transaction on its key, which finishes or supersedes
//!    the other. Owners queue one for a record that stays live.
//! 4. A record is never evicted, and holds back its partition's horizon.
//! 5. A record has a patch only on a proven base, which no repair can replace by another change. Any
//!    other base is rewritten first, like a single key, once a record has superseded all earlier ones.
//! 6. A transaction builds on an item that is not proven only while its keys are reserved. Otherwise a
//!    plain write could replace its own before the owners have voted for it, and that item's writer would
//!    never learn that it was used (`cluster::inquiry`).
//!
//! A plain write that is newer than the ballot counts as later than the
//! transaction. It could have ended before the keys were all held, though, unseen by a mere quorum. So
//! unless all owners have answered, they are asked again: the *validation*.
//!
//! The transactions queued behind the first share its rounds, as the changes of one key do. Those that only read
//! mostly need no promises (`reads`).

mod install;
mod reads;
mod record;

use std::sync::Arc;

use self::reads::Looks;
use super::contention::Setback;
use super::group::Outcomes;
use super::keys::{Key, Keys};
use super::proposer::{Proposer, await_verdict, first_owner};
use super::register::{Ask, Role};
use super::step::{Phase, Request, Step};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Env, OwnerSet, PeerAnswer};
use crate::cluster::inquiry::Verdict;
use crate::cluster::message::{Answer, PeerOp, Refusal};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::change::Present;
use crate::commands::transaction::Writes;
use crate::commands::{Action, Change, Command, Transact};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;

/// No follower joins a group that has so many keys.
const SHARED_KEYS_MAX: usize = 1024;

/// A transaction that only takes its turn on a key, or on none.
#[derive(Debug)]
pub struct Empty(pub Option<Box<[u8]>>);

impl Transact for Empty {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.0.iter().for_each(|key| visit(key, false));
    }

    fn decide(&self, _: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        Some(Writes::new())
    }
}

/// The change of a commit record, and the registers of its keys.
#[derive(Debug, Default)]
pub struct Transaction {
    pub proposer: Proposer,
    /// The first transaction and its followers. Empty until the keys are asked for.
    members: Vec<Arc<dyn Transact>>,
    keys: Keys,
    /// How many answers on keys each owner owes, by the number of its bit.
    owed: [u32; OwnerSet::CAPACITY],
    /// Set by an answer that more of the same owner follow: there is nothing to look at yet.
    is_mid_answer: bool,
    /// How many keys a quorum had promised when the owners were last asked.
    held_keys: usize,
    /// The owners that are too far behind to keep the lines of keys.
    behind: OwnerSet,
    /// The record's value, from the Accept round on.
    record: Vec<u8>,
    /// Whether that only clears the way, so that the members have yet to run.
    renews: bool,
    /// Set if it is an earlier transaction's, or empty: the items to rewrite beside it.
    renewals: Option<Vec<u8>>,
    /// Whether the members have changed nothing. The record only rewrites keys, and can be made again.
    only_reads: bool,
    /// The ballots of the records that may hold the last decisions, and the members' outcomes.
    decided: (Vec<Version>, Outcomes),
    looks: Looks,
}

impl Transaction {
    /// Weighs the responses to the present round.
    pub fn step(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        match self.proposer.phase() {
            Phase::Start => self.first_step(here, first),
            Phase::Turn => self.begin_turn(here, first),
            Phase::Look => self.after_looking(here, first),
            Phase::Prepare => self.after_promises(here, first),
            Phase::Accept if self.proposer.is_accepted() => self.install(here, first),
            Phase::Accept => self.await_acceptance(here.env),
            Phase::Inquire => self.await_inquiry(here, first),
            Phase::Install => self.after_installing(here, first),
            Phase::Confirm => unreachable!("a record is rewritten, not written back"),
        }
    }

    /// Sends the requests of a Look or a Prepare for the record. Those for the keys follow.
    pub fn ask(&mut self, here: &mut Here<'_>, first: &Request<'_>) {
        self.keys.clear(here.env);
        (self.members, self.owed, self.is_mid_answer, self.held_keys) = Default::default();
        (self.record, self.renewals, self.only_reads) = Default::default();
        if self.proposer.phase() == Phase::Prepare {
            return self.proposer.prepare(here, first, Role::Record, None);
        }
        self.proposer.begin_survey(here.env, first, Role::Record);
        let owners = self.proposer.register.targets().all();
        self.proposer.ask(here, first, owners);
    }

    pub fn end(mut self: Box<Self>, env: &mut Env, is_free: impl FnMut(KeyHash)) {
        self.keys
            .iter()
            .map(|it| it.register.hash())
            .for_each(is_free);
        self.keys.clear(env);
    }

    pub fn withdraw_keys(&mut self, here: &mut Here<'_>) {
        for key in self.keys.iter_mut() {
            key.register.withdraw(here, &key.name);
        }
    }

    pub fn leave_lines_of_keys(&mut self, here: &mut Here<'_>) {
        for key in self.keys.iter_mut() {
            key.register.leave_line(here, &key.name);
        }
    }

    pub fn only_reads(&self) -> bool {
        self.only_reads
    }

    /// The owners that owe answers on keys.
    pub fn open(&self) -> OwnerSet {
        let owed = self.owed.iter().enumerate();
        owed.fold(OwnerSet::NONE, |open, (number, owed)| {
            open | OwnerSet::only(number).when(*owed > 0)
        })
    }

    /// See [`Committed::more`](crate::cluster::quorum::spread::Committed::more).
    pub fn more_owed(&self) -> Vec<u32> {
        Vec::from(self.owed.map(|owed| owed.saturating_sub(1)))
    }

    /// Asks for the keys once all owners are asked for the record. Returns false while an answer is incomplete.
    fn ask_for_keys(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> bool {
        if std::mem::take(&mut self.is_mid_answer) {
            return false;
        }
        let record = &self.proposer.register;
        if self.members.is_empty()
            && (record.survey().unasked.is_empty() || record.votes().done.any())
        {
            for member in queued_transactions(here.env, first, self.proposer.group.followers()) {
                self.keys.add_all(&*member);
                self.members.push(member);
                if self.keys.len() >= SHARED_KEYS_MAX {
                    break;
                }
            }
            self.prepare_keys(here);
        }
        true
    }

    /// Asks all owners to report every key and, in a Prepare, to promise it, also those that have done so before.
    fn prepare_keys(&mut self, here: &mut Here<'_>) {
        let (proposer, record) = (&self.proposer, &self.proposer.register);
        let (targets, call) = (record.targets(), proposer.call(here.env));
        let ask = Ask {
            role: Role::KeyOfTransaction,
            promises: proposer.phase() == Phase::Prepare,
            takes_stub: self.members.iter().any(|it| it.works_on_parts()),
            is_retry: self.members.iter().all(|it| it.is_retry()),
            reserves: proposer.contention.reserves_keys(),
            needs_whole_turn: proposer.contention.reserves_keys(),
            ..Ask::default()
        };
        // In the line of a busy key, it gets its turn among the changes of that key alone.
        let line = first_owner(here.env, here.replica, targets);
        let line = line.filter(|&it| ask.promises && (targets.bit(it) & self.behind).is_empty());
        self.owed.fill(0);
        self.keys.take_events();
        for key in self.keys.iter_mut() {
            if proposer.wants_all_values() && !ask.promises && key.needs_value() {
                key.want_all_values();
            }
            key.ask(here, call, record, ask, line);
            for (bit, _) in targets.among(key.register.votes().open) {
                self.owed[bit.position()] += 1;
            }
        }
    }

    fn after_promises(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.proposer.ask_behind_first_owner(here, first);
        if !self.ask_for_keys(here, first) {
            return Step::Wait;
        }
        if let Some(step) = self.proposer.await_promises(here) {
            return step;
        }
        loop {
            if let Some(step) = self.await_keys(here) {
                return step;
            }
            let keys = self.keys.len();
            if let Some(step) = self.decide(here, first) {
                return step;
            }
            if self.proposer.is_overdue(here.env, first) {
                return self.proposer.give_up();
            }
            // The record's promises stand. Late answers on the keys would be taken for new ones.
            here.env.operations.renew_call(self.proposer.slot());
            self.proposer.register.stop_waiting();
            self.proposer.delegation.clear();
            self.held_keys = keys;
            self.prepare_keys(here);
        }
    }

    /// `None` once a quorum has promised every key, and the prompt owners have all answered.
    fn await_keys(&mut self, here: &mut Here<'_>) -> Option<Step> {
        if self.proposer.register.has_prompt(here.env, self.open()) {
            return Some(Step::Wait);
        }
        let contention = &mut self.proposer.contention;
        for Key { register, .. } in self.keys.iter_mut() {
            if register.has_quorum() {
                match register.weigh_denials(here.env, here.now) {
                    true => continue,
                    false => return Some(await_verdict(register)),
                }
            }
            register.take_unasked();
            if register.is_worth_waiting(here.env, register.votes().done) {
                return Some(Step::Wait);
            }
            register.end_round(contention);
            if !register.votes().heard {
                return Some(Step::Pause);
            }
            // The withdrawals and the next ballot travel together, so nobody gets in between.
            contention.note(Setback::Interrupted);
            return Some(Step::Ask(Phase::Prepare));
        }
        if self.keys.iter().any(|it| it.lacks_reservation(here)) {
            contention.note(Setback::Outrun);
            contention.note(Setback::Interrupted);
            debug_assert!(contention.reserves_keys(), "the next try satisfies rule 6");
            return Some(Step::Ask(Phase::Prepare));
        }
        None
    }

    fn await_acceptance(&mut self, env: &Env) -> Step {
        if let Some(step) = self.proposer.await_acceptance(env) {
            return step;
        }
        // An owner may have the record, so the keys must go on awaiting it. If it only repeats an earlier
        // record, they await that one.
        if self.renewals.is_none() && !planted(Mutation::WithdrawLostProposal) {
            self.keys.set_promised(OwnerSet::NONE);
        }
        // A transaction that only rewrites its keys has yet to tell the owners their bases.
        let changes = !self.renews && (self.proposer.may_inquire(env) || !self.only_reads);
        self.proposer.after_split(env, changes)
    }

    fn await_inquiry(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        let Some(verdict) = self.proposer.await_inquiry(here) else {
            return Step::Wait;
        };
        if verdict != Verdict::Unknown {
            // The inquiries of other writes wait to learn which keys the transaction has left alone.
            self.keys
                .set_promised(self.proposer.register.targets().all());
        } else if self.only_reads {
            self.proposer.forget_unconfirmed();
        }
        match verdict {
            Verdict::Effective { .. } => self.install(here, first),
            Verdict::Void | Verdict::Unknown => Step::Ask(Phase::Start),
        }
    }

    /// Records an owner's answer on the record or on one of the keys.
    pub fn note_answer(&mut self, here: &mut Here<'_>, op: &PeerOp<'_>, peer: &PeerAnswer<'_>) {
        let call = self.proposer.call(here.env);
        let record = &mut self.proposer.register;
        if op.key().is_some_and(is_record) {
            record.note_answer(here, op, peer);
            if matches!(op, PeerOp::Accept { .. }) && record.votes().done.any() {
                record.store_last(here, call, op);
            }
            return;
        }
        let bit = record.targets().bit(peer.node);
        record.note_heard(OwnerSet::NONE);
        match op {
            PeerOp::Accept { write, .. } if self.note_installed(here.env, write, peer) => return,
            PeerOp::Prepare(asked) if let Some(key) = self.keys.get_mut(asked.key) => {
                key.register.note_answer(here, op, peer);
                if self.proposer.phase() == Phase::Look {
                    self.looks.note_frame(peer);
                }
                self.behind |= bit.when(*peer.answer == Answer::Refused(Refusal::Behind));
            }
            _ => {}
        }
        self.count_answer(bit);
    }

    pub fn note_failure_of_key(&mut self, env: &mut Env, node: NodeIx, op: &PeerOp<'_>) {
        let bit = self.proposer.register.targets().bit(node);
        if let Some(write) = op.write() {
            self.proposer.register.lose(bit, None);
            env.note_missed(node, write);
        } else if let Some(key) = op.key().and_then(|key| self.keys.get_mut(key)) {
            key.register.note_heard(bit);
        }
        self.count_answer(bit);
    }

    fn count_answer(&mut self, bit: OwnerSet) {
        let owed = &mut self.owed[bit.position() % OwnerSet::CAPACITY];
        *owed -= 1;
        self.is_mid_answer =
            *owed > 0 && matches!(self.proposer.phase(), Phase::Look | Phase::Prepare);
    }
}

/// The first transaction, and up to so many followers.
fn queued_transactions<'a>(
    env: &'a Env,
    first: &Request<'a>,
    followers: usize,
) -> impl Iterator<Item = Arc<dyn Transact>> {
    let transaction_of = |command: &Command<'_>| match &command.action {
        Action::Change(_, Change::Transaction(transaction)) => Some(Arc::clone(transaction)),
        _ => None,
    };
    let followers = first
        .followers(env, followers)
        .map_while(move |it| transaction_of(&it));
    transaction_of(first).into_iter().chain(followers)
}
