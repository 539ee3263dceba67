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
//! mostly need no promises (`transaction_reads`).

use std::sync::Arc;

use super::contention::Setback;
use super::deltas::push_change;
use super::group::follower;
use super::state::{ChangeWork, Key, Phase, Request, Step, Transaction, TransactionKeys, Votes};
use super::transaction_keys::RunResult;
use super::work::{committed, first_owner};
use crate::bytes::Reader;
use crate::clock::{Origin, UnixMs};
use crate::cluster::env::{Best, Call, Env, Lane, OwnerSet, PeerAnswer};
use crate::cluster::message::{Answer, Items, PeerOp, Refusal, WriteOp};
use crate::cluster::pubsub::Messages;
use crate::cluster::quorum::spread::resend;
use crate::cluster::replica::Here;
use crate::cluster::replica::runs::read_writes;
use crate::cluster::view::NodeIx;
use crate::commands::change::{Made, Present};
use crate::commands::transaction::Writes;
use crate::commands::{Action, Change, Command, Consistency, Outcome, Transact};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Heat, Resident, Tiers, ValueView};

/// No follower joins a group that has so many keys.
const SHARED_KEYS_MAX: usize = 1024;

/// A transaction that only takes its turn on a key, or on none.
#[derive(Debug)]
pub(super) struct Empty(pub(super) Option<Box<[u8]>>);

impl Transact for Empty {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.0.iter().for_each(|key| visit(key, false));
    }

    fn decide(&self, _: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        Some(Writes::new())
    }
}

fn transaction_of(command: &Command<'_>) -> Option<Arc<dyn Transact>> {
    match &command.action {
        Action::Change(_, Change::Transaction(transaction)) => Some(Arc::clone(transaction)),
        _ => None,
    }
}

/// The first transaction, and up to so many followers.
pub(super) fn queued_transactions(
    env: &Env,
    first: &Request<'_>,
    followers: usize,
) -> impl Iterator<Item = Arc<dyn Transact>> {
    let followers = (0..followers).map_while(|at| transaction_of(&follower(env, first, at)?));
    transaction_of(first).into_iter().chain(followers)
}

impl Transaction {
    fn owed_by(&mut self, bit: OwnerSet) -> &mut u32 {
        &mut self.owed[bit.position() % OwnerSet::CAPACITY]
    }

    /// See [`Committed::more`](crate::cluster::quorum::spread::Committed::more).
    pub(super) fn more_owed(&self) -> Vec<u32> {
        Vec::from(self.owed.map(|owed| owed.saturating_sub(1)))
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        self.key_set.keys.iter().map(|key| key.work.hash)
    }
}

impl ChangeWork {
    /// Runs `step` with the transaction taken out.
    pub(super) fn with_transaction<T>(
        &mut self,
        step: impl FnOnce(&mut Self, &mut Transaction) -> T,
    ) -> T {
        let mut transaction = self.transaction.take().unwrap_or_default();
        let result = step(self, &mut transaction);
        self.transaction = Some(transaction);
        result
    }

    /// Asks for the keys once all owners are asked for the record. Returns a step if that is all for now.
    pub(super) fn ask_for_keys(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
    ) -> Option<Step> {
        self.with_transaction(|work, transaction| {
            if std::mem::take(&mut transaction.is_mid_answer) {
                return Some(Step::Wait);
            }
            if work.survey.unasked.any() && work.round.votes.done.is_empty()
                || !transaction.members.is_empty()
            {
                return None;
            }
            for member in queued_transactions(here.env, first, work.survey.followers) {
                transaction.key_set.add_all(&*member);
                transaction.members.push(member);
                if transaction.key_set.keys.len() >= SHARED_KEYS_MAX {
                    break;
                }
            }
            work.prepare_keys(here, transaction);
            None
        })
    }

    /// Asks all owners to report every key and, in a Prepare, to promise it, also those that have done so before.
    fn prepare_keys(&mut self, here: &mut Here<'_>, transaction: &mut Transaction) {
        let targets = self.survey.targets;
        let first = targets
            .among(first_owner(here.env, here.replica, &targets) & !transaction.behind)
            .next()
            .filter(|_| self.round.phase == Phase::Prepare);
        transaction.owed.fill(0);
        transaction.key_set.events = Messages::default();
        let works_on_parts = transaction.members.iter().any(|it| it.works_on_parts());
        let is_retry = transaction.members.iter().all(|it| it.is_retry());
        for key in &mut transaction.key_set.keys {
            key.clear(here.env);
            let Key {
                name,
                work,
                needs_value,
                ..
            } = key;
            here.env
                .local
                .shard_mut()
                .heed_soft_marks(work.hash, name, here.now);
            (work.slot, work.ballot.version, work.round.phase) =
                (self.slot, self.ballot.version, self.round.phase);
            work.op.values |= self.op.values && self.round.phase == Phase::Look && *needs_value;
            (work.survey.targets, work.survey.configuration) = (targets, self.survey.configuration);
            (work.op.is_reserved, work.op.works_on_parts) =
                (self.op.contention.reserves_keys(), works_on_parts);
            work.op.is_retry = is_retry;
            // In the line of a busy key, it gets its turn among the changes of that key alone.
            (work.round.votes, work.op.line) = (Votes::default(), first.map(|(_, owner)| owner));
            let command = Key::command(name, work.hash, *needs_value);
            work.ask_to_promise(here, &command, targets.all());
            for (bit, _) in targets.among(work.round.votes.open) {
                transaction.owed[bit.position()] += 1;
            }
        }
    }

    /// Goes on once a quorum has promised the record.
    pub(super) fn transact(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        let step = self.with_transaction(|work, transaction| {
            loop {
                if let Some(step) = work.await_keys(here.env, transaction, here.now) {
                    return step;
                }
                let keys = transaction.key_set.keys.len();
                if let Some(step) = work.decide(here, transaction, first) {
                    return step;
                }
                if work.is_overdue(here.env, first) {
                    return Step::Done(work.survey.targets.none_reached(Consistency::Quorum));
                }
                // The record's promises stand. Late answers on the keys would be taken for new ones.
                here.env.operations.renew_call(work.slot);
                (
                    work.round.votes.open,
                    work.round.delegation,
                    transaction.held_keys,
                ) = (OwnerSet::NONE, None, keys);
                work.prepare_keys(here, transaction);
            }
        });
        match step {
            Step::CommitRecord if planted(Mutation::NoRecord) => self.install(here, first),
            Step::CommitRecord => self.commit_record(here, first),
            step => step,
        }
    }

    /// `None` once a quorum has promised every key, and the prompt owners have all answered.
    fn await_keys(
        &mut self,
        env: &mut Env,
        transaction: &mut Transaction,
        now: UnixMs,
    ) -> Option<Step> {
        let open = transaction.open();
        if (open & !env.slow_among(&self.survey.targets, open)).any() {
            return Some(Step::Wait);
        }
        for Key { work, .. } in &mut transaction.key_set.keys {
            if work.suffices(work.round.votes.done) {
                match work.weigh_denials(env, now) {
                    true => continue,
                    false => return Some(work.await_verdict()),
                }
            }
            work.survey.unasked = OwnerSet::NONE;
            if work.is_worth_waiting(env, work.round.votes.done) {
                return Some(Step::Wait);
            }
            work.round.votes.tell(&mut self.op.contention);
            if !work.round.votes.heard {
                return Some(Step::Pause);
            }
            // The withdrawals and the next ballot travel together, so nobody gets in between.
            self.op.contention.note(Setback::Interrupted);
            return Some(Step::Ask(Phase::Prepare));
        }
        let is_in_progress = |key: &Key| {
            let newest = key.work.survey.newest.as_ref();
            newest.is_some_and(|it| !it.is_denial() && !env.is_late(it.version, now))
                && !key.is_proven()
        };
        if transaction
            .key_set
            .keys
            .iter()
            .any(|key| !key.work.op.is_reserved && is_in_progress(key))
            && !planted(Mutation::AdoptUnreserved)
        {
            self.op.contention.note(Setback::Outrun);
            self.op.contention.note(Setback::Interrupted);
            debug_assert!(
                self.op.contention.reserves_keys(),
                "rule 6 holds in the next round"
            );
            return Some(Step::Ask(Phase::Prepare));
        }
        None
    }

    /// Computes the record. `None` if the owners have to be asked again first.
    fn decide(
        &mut self,
        here: &mut Here<'_>,
        transaction: &mut Transaction,
        first: &Request<'_>,
    ) -> Option<Step> {
        let newest = self.survey.newest.as_ref();
        let is_own = |it: &Best| {
            it.origin == here.env.local.origin() && transaction.decided.0.contains(&it.version)
        };
        let has_decided = self.op.unconfirmed.is_some() && newest.is_some_and(is_own);
        if !has_decided && !self.may_write(here.env, first, here.now) {
            return Some(Step::Done(Outcome::Unknown));
        }
        let live = match newest.filter(|it| it.is_visible(here.now)) {
            Some(newest) => match here.env.value_of(first, newest, here.now) {
                Some((value, _)) => Some(value.bytes().to_vec()),
                None => return Some(self.again_with_values()),
            },
            None => None,
        };
        let entries = Items(
            live.as_deref()
                .filter(|_| !planted(Mutation::NoWidening))
                .unwrap_or_default(),
        );
        let key_set = &mut transaction.key_set;
        let is_held = transaction.held_keys == key_set.keys.len() || key_set.keys.len() < 2;
        let is_valid = is_held
            || key_set
                .keys
                .iter()
                .all(|key| key.work.round.votes.done == self.survey.targets.all());
        let has_grown = entries
            .iter()
            .fold(false, |grown, it| grown | key_set.add(it.key, false).1);
        if has_grown || !is_valid && !planted(Mutation::SkipValidation) {
            return None;
        }
        if self.survey.is_undecidable {
            return Some(self.evict_keys_of(here.env, transaction, entries, here.now));
        }
        let is_awaited = |entry: WriteOp<'_>| {
            key_set
                .position(entry.key)
                .is_some_and(|at| key_set.keys[at].awaits(here.env, &entry))
        };
        if has_decided || entries.iter().any(is_awaited) {
            transaction
                .decided
                .0
                .extend(has_decided.then_some(self.ballot.version));
            self.ballot
                .group
                .set_outcomes(transaction.decided.1.clone());
            self.op.renews = !has_decided;
            (transaction.record, transaction.renewals) = (entries.0.to_vec(), Some(Vec::new()));
            return Some(Step::CommitRecord);
        }
        if key_set.is_torn(here.env, here.now) && !planted(Mutation::TearByClear) {
            return Some(Step::Pause);
        }
        let outcomes = match self.run_group(here, transaction, first) {
            Ok(outcomes) => outcomes,
            Err(step) => return step,
        };
        let record = self.survey.newest.as_ref().filter(|it| !it.is_denial());
        here.env
            .read_history
            .note_turn(self.hash, record.map(Best::stamp));
        let live = live.as_ref().map(|_| entries.0);
        self.make_record(here.env, transaction, outcomes, live, here.now)
    }

    /// Runs the members on the reported items, here or on an owner. Until they have outcomes, returns what to do: a
    /// step, or `None` to ask for the keys again.
    pub(super) fn run_group(
        &mut self,
        here: &mut Here<'_>,
        transaction: &mut Transaction,
        first: &Request<'_>,
    ) -> Result<Vec<Outcome<ValueView<'static>>>, Option<Step>> {
        let key_set = &mut transaction.key_set;
        if lacks_values(
            here.env,
            key_set,
            |key| key.needs_value && !key.found_no_room(here.now),
            here.now,
        ) {
            return Err(None);
        }
        let (members, mut results) = (&transaction.members[..], None);
        if members
            .first()
            .is_some_and(|it| key_set.lacks_value_for(&**it, here.now))
        {
            results = Some(self.run_elsewhere(here, first.key, (key_set, members))?);
        }
        // The members forget their last decisions, so no earlier record stands for them.
        transaction.decided.0.clear();
        self.run_members(here.env, transaction, results.as_deref(), here.now)
            .ok_or(None)
    }

    /// Encodes the members' writes, and rewrites of the keys that are not proven. `live` is the record
    /// that it replaces. `None` if the owners have to be asked for values first.
    fn make_record(
        &mut self,
        env: &Env,
        transaction: &mut Transaction,
        outcomes: Vec<Outcome<ValueView<'static>>>,
        live: Option<&[u8]>,
        now: UnixMs,
    ) -> Option<Step> {
        let key_set = &mut transaction.key_set;
        let has_writes =
            |key_set: &TransactionKeys| key_set.keys.iter().any(|key| key.write.is_some());
        transaction.only_reads = !has_writes(key_set);
        if has_writes(key_set) && self.survey.full.with(Tiers::RECORDS) == self.survey.full {
            return Some(Step::Done(Outcome::OverBudget));
        }
        if !planted(Mutation::ReadUnproven) {
            let is_doubted =
                |key: &Key| key.write.is_none() && (key.work.survey.has_doubt || !key.is_proven());
            if key_set
                .keys
                .iter()
                .any(|key| is_doubted(key) && key.found_no_room(now))
            {
                return Some(Step::Done(Outcome::OverBudget));
            }
            if lacks_values(env, key_set, is_doubted, now) {
                return None;
            }
            key_set
                .keys
                .iter_mut()
                .filter(|key| is_doubted(key))
                .for_each(|key| key.rewrite(env, now));
        }
        let is_premature = |key: &Key| {
            let is_patch = key
                .write
                .as_ref()
                .is_some_and(|it| it.made.patch().is_some());
            is_patch && !key.is_proven() && !planted(Mutation::PatchUnproven)
        };
        self.op.renews = key_set.keys.iter().any(is_premature);
        if self.op.renews {
            for key in &mut key_set.keys {
                let is_renewed = is_premature(key);
                key.write = None;
                if is_renewed {
                    key.rewrite(env, now);
                }
            }
            transaction.renewals = Some(key_set.encode(env, self.ballot.version, now));
            transaction.record = live.unwrap_or_default().to_vec();
            return Some(Step::CommitRecord);
        }
        self.ballot.group.set_outcomes(outcomes.clone());
        if !has_writes(key_set)
            && live.is_none()
            && self.op.unconfirmed.is_none()
            && self.op.settles.is_none()
        {
            return Some(Step::Unchanged(outcomes[0]));
        }
        transaction.record = key_set.encode(env, self.ballot.version, now);
        self.op.events = std::mem::take(&mut key_set.events);
        transaction.decided = (vec![self.ballot.version], outcomes);
        Some(Step::CommitRecord)
    }

    /// Runs the first transaction and as many followers as can share its record, unless there are an
    /// owner's `results`. `None` if they have found further keys.
    fn run_members(
        &self,
        env: &mut Env,
        transaction: &mut Transaction,
        results: Option<&[u8]>,
        now: UnixMs,
    ) -> Option<Vec<Outcome<ValueView<'static>>>> {
        let (key_set, mut results) = (&mut transaction.key_set, results.map(Reader));
        let (mut outcomes, mut bytes, mut has_widened) = (Vec::new(), 0, false);
        for member in &transaction.members {
            let had_widened = member.has_widened();
            if has_widened && had_widened && results.is_none() {
                continue;
            }
            let (is_alone, bytes_before) = (outcomes.is_empty(), bytes);
            let reported = match results.as_mut().map(read_writes) {
                Some(Ok(reported)) => Some(reported),
                None if !key_set.lacks_value_for(&**member, now) => None,
                _ => break,
            };
            match key_set.run(
                env,
                (&**member, reported),
                self.ballot.version,
                &mut bytes,
                now,
            ) {
                // The owner has run the others on its writes.
                RunResult::Declined => {
                    outcomes.push(Outcome::Stored(self.ballot.version));
                    break;
                }
                RunResult::Decided => {
                    env.read_history
                        .note_run(self.hash, &**member, bytes > bytes_before);
                    outcomes.push(Outcome::Stored(self.ballot.version));
                }
                // Its keys may depend on those before it, as on a counter. They commit first.
                RunResult::Guessed if had_widened && !has_widened && !is_alone => break,
                // The others run too, so that one more round finds the keys of all.
                RunResult::Guessed | RunResult::Widened => {
                    key_set.add_all(&**member);
                    has_widened = true;
                }
                RunResult::Failed(outcome) if is_alone => {
                    outcomes.push(outcome);
                    if results.is_some() {
                        break;
                    }
                }
                // It may fit in a record of its own.
                RunResult::Failed(_) => break,
            }
            if results.is_none() && member.was_slow() {
                break;
            }
        }
        (!has_widened && !outcomes.is_empty()).then_some(outcomes)
    }

    /// Sends the record to the other owners. This one stores it last, like a proposal: if all others
    /// refuse, nobody has it.
    fn commit_record(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.with_transaction(|work, transaction| {
            let write = WriteOp {
                key: first.key,
                version: work.ballot.version,
                origin: here.env.local.origin(),
                value: Some(&transaction.record),
                attributes: Attributes::KEPT,
                expires_at: None,
                heat: Heat::UNKNOWN,
            };
            work.begin_accepting(here.env, &Made::default(), &write);
            transaction.owed.fill(0);
            let (op, call) = (work.accept_op(write), here.env.operations.call(work.slot));
            let targets = work.survey.targets;
            work.survey.unasked = targets.bit(here.env.view.me());
            // A record that is committed once more is not sent to the owners that have it.
            let is_repeated = transaction.renewals.is_some();
            let delta = is_repeated
                .then(|| work.delta_of(here.env, first, &op, here.now))
                .flatten();
            for (bit, owner) in targets.among(!work.survey.unasked) {
                if push_change(here.env, owner, call, &op, delta.as_ref()) {
                    work.round.votes.open |= bit;
                }
            }
            if work.suffices(work.survey.unasked) {
                work.accept_own_record(here, &op);
            }
        });
        Step::Sent
    }

    /// The operation that stores a write over the newest item.
    fn accept_op<'a>(&self, write: WriteOp<'a>) -> PeerOp<'a> {
        let newest = self.survey.newest.as_ref().map(Best::stamp);
        PeerOp::Accept {
            configuration: self.survey.configuration,
            made_from: Some(newest.unwrap_or((write.version.previous(), Origin::DENIAL))),
            write,
        }
    }

    pub(super) fn accept_own_record(&mut self, here: &mut Here<'_>, op: &PeerOp<'_>) {
        let me = std::mem::take(&mut self.survey.unasked);
        if me.any()
            && let PeerOp::Accept {
                configuration,
                made_from,
                write,
            } = op
        {
            let answer = here.replica.accept(
                here.env,
                self.hash,
                *configuration,
                *made_from,
                write,
                here.now,
            );
            self.note_accepted(here.env, me, write, &answer, here.now);
        }
    }

    /// Sends the keys of a committed record to all owners. `votes.lost` are those that refuse any.
    pub(super) fn install(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.begin_round(here.env, Phase::Install);
        (self.survey.unasked, self.ballot.missed) = Default::default();
        if planted(Mutation::RetireEarly) {
            self.retire(here, first);
        }
        self.with_transaction(|work, transaction| {
            let record = std::mem::take(&mut transaction.record);
            transaction.owed.fill(0);
            let (delivered, new) = match transaction.renewals.as_mut().map(std::mem::take) {
                Some(renewals) => (record, renewals),
                None => (Vec::new(), record),
            };
            for write in Items(&delivered).iter() {
                work.send_key(here, transaction, &PeerOp::Apply(write));
            }
            for write in Items(&new).iter() {
                if let Some(position) = transaction.key_set.position(write.key) {
                    let key = &mut transaction.key_set.keys[position].work;
                    key.ballot.promised = OwnerSet::NONE;
                    let op = key.accept_op(write);
                    work.send_key(here, transaction, &op);
                }
            }
            transaction.withdraw(here);
        });
        self.after_installing(here, first)
    }

    fn send_key(&mut self, here: &mut Here<'_>, transaction: &mut Transaction, op: &PeerOp<'_>) {
        let (Some(write), call) = (op.write(), here.env.operations.call(self.slot)) else {
            return;
        };
        let targets = self.survey.targets;
        for (bit, owner) in targets.among(targets.all() & !transaction.key_set.holders_of(write)) {
            if owner == here.env.view.me() {
                let hash = KeyHash::of(write.key);
                if let PeerOp::Accept {
                    configuration,
                    made_from,
                    ..
                } = *op
                {
                    let answer = here.replica.accept(
                        here.env,
                        hash,
                        configuration,
                        made_from,
                        write,
                        here.now,
                    );
                    self.note_installed(bit, &answer);
                    if matches!(answer, Answer::Stored { .. }) {
                        continue;
                    }
                }
                here.replica.take_in(here.env, hash, write, here.now);
            } else if here.env.push(owner, Lane::Data, call, op) {
                *transaction.owed_by(bit) += 1;
            } else {
                here.env.note_missed(owner, write);
                self.round.votes.lost |= bit;
            }
        }
    }

    fn note_installed(&mut self, bit: OwnerSet, answer: &Answer<'_>) {
        self.round.votes.lost |= bit.when(!is_installed(answer));
        // It may have refused the record, and so not have told before.
        if let Answer::Stored { holding: true } | Answer::Stale { holding: true, .. } = answer {
            self.survey.held |= bit;
        }
    }

    pub(super) fn after_installing(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        debug_assert!(self.op.unconfirmed.is_none(), "the record is committed");
        self.round.votes.open = self
            .transaction
            .as_ref()
            .map_or(OwnerSet::NONE, |it| it.open());
        self.round.votes.done =
            self.survey.targets.all() & !self.round.votes.open & !self.round.votes.lost;
        self.round.votes.refused = self.round.votes.lost.any();
        let is_installed = self.suffices(self.round.votes.done);
        if !is_installed && self.is_worth_waiting(here.env, self.round.votes.done) {
            return Step::Wait;
        }
        if self.op.renews {
            self.op.contention.note(Setback::Interrupted);
            return self.await_base();
        }
        // Deliveries ignore promises, so they prove nothing to the next transaction.
        if is_installed
            && self
                .transaction
                .as_ref()
                .is_some_and(|it| it.renewals.is_none())
        {
            self.retire(here, first);
        }
        // A record that stays live is left to the next transaction.
        committed(first, self)
    }

    fn retire(&self, here: &mut Here<'_>, first: &Request<'_>) {
        let retired = Resident {
            version: self.ballot.version.next(),
            origin: here.env.local.origin(),
            tombstone: true,
            expires_at: Some(here.env.local.tombstone_expiry(here.now)),
        };
        let write = WriteOp::tombstone(first.key, retired);
        for (_, owner) in self.survey.targets.among(self.survey.targets.all()) {
            if owner == here.env.view.me() {
                here.replica.take_in(here.env, self.hash, &write, here.now);
            } else {
                here.env
                    .push(owner, Lane::Data, Call::Repair, &PeerOp::Apply(write));
            }
        }
    }

    /// Records an owner's answer on one of the keys.
    pub(super) fn note_key_response(
        &mut self,
        here: &mut Here<'_>,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let bit = self.survey.targets.bit(peer.node);
        self.round.votes.heard = true;
        self.with_transaction(|work, transaction| {
            if let PeerOp::Accept { write, .. } = op {
                work.note_installed(bit, peer.answer);
                work.round.votes.lost |= bit.when(!peer.agrees);
                // The write is committed, so an owner that refuses it gets it as a repair.
                if !matches!(peer.answer, Answer::Stored { .. })
                    && resend(here.env, work.slot, peer.node, write)
                {
                    return;
                }
            } else if let (PeerOp::Prepare(_), Some(position)) = (
                op,
                op.key().and_then(|key| transaction.key_set.position(key)),
            ) {
                transaction.key_set.keys[position]
                    .work
                    .note_vote(here, op, peer);
                let (frames, frame) = (&mut transaction.looks.frames, (peer.node, peer.frame));
                if work.round.phase == Phase::Look && !frames.contains(&frame) {
                    frames.push(frame);
                }
                if *peer.answer == Answer::Refused(Refusal::Behind) {
                    transaction.behind |= bit;
                }
            }
            *transaction.owed_by(bit) -= 1;
            transaction.is_mid_answer = matches!(work.round.phase, Phase::Look | Phase::Prepare)
                && *transaction.owed_by(bit) > 0;
        });
    }

    /// Records a failed call on one of the keys.
    pub(super) fn note_key_failure(&mut self, env: &mut Env, node: NodeIx, op: &PeerOp<'_>) {
        let bit = self.survey.targets.bit(node);
        self.with_transaction(|work, transaction| {
            if let Some(write) = op.write() {
                work.round.votes.lost |= bit;
                env.note_missed(node, write);
            } else if let Some(position) =
                op.key().and_then(|key| transaction.key_set.position(key))
            {
                let votes = &mut transaction.key_set.keys[position].work.round.votes;
                (votes.open, votes.heard) = (votes.open & !bit, true);
            }
            *transaction.owed_by(bit) -= 1;
            transaction.is_mid_answer = matches!(work.round.phase, Phase::Look | Phase::Prepare)
                && *transaction.owed_by(bit) > 0;
        });
    }
}

/// Whether the next transaction will find a key's write or a later one at this owner. An owner that
/// refuses it for a promise may have reported the older item already.
fn is_installed(answer: &Answer<'_>) -> bool {
    match *answer {
        Answer::Stored { .. } => true,
        Answer::Stale {
            version, origin, ..
        } => {
            !version.is_conditional()
                || origin == Origin::DENIAL
                || planted(Mutation::InstallIgnoresPromises)
        }
        _ => false,
    }
}

/// Whether any key that `is_meant` has its value on other nodes. They are then all asked for it.
fn lacks_values(
    env: &Env,
    key_set: &mut TransactionKeys,
    mut is_meant: impl FnMut(&Key) -> bool,
    now: UnixMs,
) -> bool {
    let mut lacks_any = false;
    for key in &mut key_set.keys {
        if is_meant(key) && key.lacks_value(env, now) {
            (key.needs_value, key.work.op.values, lacks_any) = (true, true, true);
        }
    }
    lacks_any
}
