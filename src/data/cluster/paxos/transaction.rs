//! Transactions: atomic changes of several keys, of any partitions.
//!
//! Several writes in one message would not do. If it reached one owner, repair would spread one key
//! while another had moved on. So Paxos still decides one item, a partition's *commit record*, whose
//! value is all the writes. Repair, snapshots and rebalancing carry it like any item. The record's core coordinates, and
//! reaches the keys of its node's other cores like those of a peer.
//!
//! ```text
//!  Prepare the record, and hold the keys, with one ballot ◄─── further keys or values
//!        │ a quorum and all prompt owners hold each                   ▲
//!        ▼                                                            │
//!  run the transactions ──────────────────────────────────────────────┘
//!        ▼
//!  Accept the record: the commit ──► Install the keys ──► a quorum has each: retire the record
//! ```
//!
//! 1. A key never holds an uncommitted write, so repairs may deliver keys in any order.
//! 2. A committed write is in a live record, or on a quorum. A transaction that replaces a record first commits it
//!    once more as it is, and installs it (`predecessor`). Owners queue an empty transaction for a record that stays live.
//! 3. Nothing passes a transaction on its keys (`replica::holds`). Its holds outlast its coordinator, until their
//!    owners have had its record finished (`cluster::finishing`).
//! 4. A record is never evicted, and holds back its partition's horizon.
//! 5. A record has a patch only on a proven base, which no repair can replace by another change. Any
//!    other base is rewritten first, like a single key, once a record has superseded all earlier ones.
//! 6. A transaction that changes nothing still commits an empty record. That shows that none of its holds has been finished.
//!
//! The transactions queued behind the first share its rounds, as the changes of one key do. Those that meet on a key move
//! to one record, and so share theirs (`holding`). Those that only read mostly need no holds (`reads`, `glance`).
//! A large one has several records, which wait for one verdict (`parts`). That of a large item only refers to it (`moving`).

mod glance;
mod holding;
mod install;
mod moving;
mod owners;
mod parts;
mod predecessor;
mod reads;
mod record;

use std::sync::Arc;

use self::glance::Glances;
use self::holding::Obstacles;
use self::moving::Moving;
use self::owners::Owners;
use self::predecessor::Predecessors;
use self::reads::Looks;
use self::record::Purpose;
use super::group::Outcomes;
use super::keys::Keys;
use super::proposer::Proposer;
use super::register::Role;
use super::step::{Phase, Request, Step};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::{Env, OwnerSet, PeerAnswer, Targets};
use crate::cluster::inquiry::Verdict;
use crate::cluster::message::{Answer, PeerOp, Refusal};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::change::Present;
use crate::commands::transaction::Writes;
use crate::commands::{Action, Change, Command, Consistency, Transact};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;

/// No follower joins a group that has so many keys, or requests of this size. A group that outlasts its turn loses its
/// holds to the next node, and a node whose groups do so again and again starves.
const GROUP_KEYS_MAX: usize = 1024;
const GROUP_BYTES_MAX: usize = 512 << 10;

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
    owners: Owners,
    /// When they were last asked for the keys, by the `WaitClock`.
    asked_at: SteadyMs,
    /// How many keys a quorum had promised when the owners were last asked.
    promised_keys: usize,
    obstacles: Obstacles,
    predecessors: Predecessors,
    /// The record's value, from the Accept round on.
    record: Vec<u8>,
    purpose: Purpose,
    /// Whether the members have changed nothing. The record only rewrites keys, and can be made again.
    only_reads: bool,
    /// The ballots of the records that may hold the last decisions, and the members' outcomes.
    decided: (Vec<Version>, Outcomes),
    looks: Looks,
    glances: Glances,
    /// The owners of the keys in the Install round, and the version of their writes.
    written: Vec<Targets>,
    written_version: Version,
    /// Set until the item of a move has arrived.
    moving: Option<Moving>,
}

impl Transaction {
    /// Weighs the responses to the present round.
    pub fn step(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        let phase = self.proposer.phase();
        let step = match phase {
            Phase::Start if let Some(step) = self.obstacles.before_start(first) => step,
            Phase::Start if !first.is_queued && first.consistency == Consistency::One => {
                self.begin_glancing()
            }
            Phase::Start => self.first_step(here, first),
            Phase::Glance => self.after_glancing(here),
            Phase::Turn => self.begin_turn(here, first),
            Phase::Look => self.after_looking(here, first),
            Phase::Prepare => self.after_promises(here, first),
            Phase::Accept if self.proposer.is_accepted() => self.after_commit(here, first),
            Phase::Accept => self.await_acceptance(here.env),
            Phase::Inquire => self.await_inquiry(here, first),
            Phase::Install => self.after_installing(here, first),
            Phase::Confirm => unreachable!("a record is rewritten, not written back"),
        };
        debug_assert!(
            !matches!(step, Step::Ask(next) if !may_follow(next, phase)),
            "{step:?} in {phase:?}"
        );
        step
    }

    /// Sends the requests of a Glance, or those of a Look or a Prepare for the record. Those for the keys then follow.
    pub fn ask(&mut self, here: &mut Here<'_>, first: &Request<'_>) {
        if self.proposer.phase() == Phase::Glance {
            return self.glance(here, first);
        }
        self.keys.clear(here.env);
        self.owners.begin_round();
        (self.members, self.promised_keys) = Default::default();
        (self.record, self.purpose, self.only_reads) = Default::default();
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

    pub fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    pub fn only_reads(&self) -> bool {
        self.only_reads
    }

    /// Whether a slow owner owes an answer on a key.
    pub fn awaits_slow_owner(&self, env: &Env) -> bool {
        self.owners.open().any(|(owner, _)| env.is_slow(owner))
    }

    /// The version of the installed writes, and how many answers to them each owner owes.
    pub fn spreading(&self) -> (Version, Vec<(NodeIx, u32)>) {
        (self.written_version, self.owners.open().collect())
    }

    /// Asks for the keys once all owners are asked for the record. Returns false while an answer is incomplete.
    fn ask_for_keys(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> bool {
        if self.owners.take_mid_answer() {
            return false;
        }
        let record = &self.proposer.register;
        if self.members.is_empty()
            && (record.survey().unasked.is_empty() || record.votes().done.any())
        {
            let mut bytes = 0;
            for member in queued_transactions(here.env, first, self.proposer.group.followers()) {
                match self.obstacles.take_awaited_key() {
                    Some(key) => drop(self.keys.add(&key, false)),
                    None => drop(self.keys.add_all(&*member)),
                }
                bytes += member.request_bytes();
                self.members.push(member);
                let is_full = self.keys.len() >= GROUP_KEYS_MAX || bytes >= GROUP_BYTES_MAX;
                if is_full || !self.obstacles.allow_followers() {
                    break;
                }
            }
            self.prepare_keys(here);
        }
        true
    }

    fn after_promises(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.proposer.ask_behind_first_owner(here, first);
        if !self.ask_for_keys(here, first) {
            return Step::Wait;
        }
        if let Some(step) = self.proposer.await_promises(here) {
            return self.give_up_turn(here.env, first, &step).unwrap_or(step);
        }
        loop {
            if self.awaits_owners(here.env) {
                return Step::Wait;
            }
            if let Some(step) = self.finish_predecessor(here, first) {
                return step;
            }
            if let Some(step) = self.check_keys(here, first) {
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
            self.promised_keys = keys;
            self.prepare_keys(here);
        }
    }

    fn await_acceptance(&mut self, env: &Env) -> Step {
        if let Some(step) = self.proposer.await_acceptance(env) {
            return step;
        }
        if self.is_staging() {
            return self.give_up_part();
        }
        // An owner may have the record, so the keys must go on awaiting it. If it only repeats an earlier
        // record, they await that one.
        if !self.purpose.repeats() && !planted(Mutation::WithdrawLostProposal) {
            self.keys.set_promised(OwnerSet::NONE);
        }
        // A record without keys is simply made again. If it inquired, each request to finish it would start one more.
        let has_effect = self.purpose.is_own() && self.keys.len() > 0;
        // A transaction that only rewrites its keys has yet to tell the owners their bases.
        let changes = has_effect && (self.proposer.may_inquire(env) || !self.only_reads);
        self.proposer.after_split(env, changes)
    }

    fn await_inquiry(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        let Some(verdict) = self.proposer.await_inquiry(here) else {
            return Step::Wait;
        };
        if verdict != Verdict::Unknown {
            // The inquiries of other writes wait to learn which keys the transaction has left alone.
            self.keys.set_promised(!OwnerSet::NONE);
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
        record.note_heard(OwnerSet::NONE);
        match op {
            PeerOp::Apply(_) if self.is_moving() => {
                self.note_moved(peer.node, peer.answer);
                self.owners.get(peer.node).has_failed |= !peer.agrees;
            }
            PeerOp::Install(_) | PeerOp::Accept { .. } => {
                self.note_installed(peer.node, peer.answer);
                self.owners.get(peer.node).has_failed |= !peer.agrees;
                if let PeerOp::Accept { write, .. } = op
                    && self.repair_refused(here.env, write, peer)
                {
                    return;
                }
            }
            PeerOp::Prepare(asked) if let Some(key) = self.keys.get_mut(asked.key) => {
                key.register.note_answer(here, op, peer);
                if self.proposer.phase() == Phase::Look {
                    self.looks.note_frame(peer);
                    self.looks.has_met_waypoint |= here.env.waypoints.is_open(key.register.hash());
                }
                self.owners.get(peer.node).is_behind |=
                    *peer.answer == Answer::Refused(Refusal::Behind);
            }
            _ => {}
        }
        self.owners.count_answer(peer.node);
    }

    pub fn note_failure_of_key(&mut self, env: &mut Env, node: NodeIx, op: &PeerOp<'_>) {
        if let Some(write) = op.write() {
            self.owners.get(node).has_failed = true;
            // The others are committed by their kind, and have their hints.
            if matches!(op, PeerOp::Accept { .. }) {
                env.note_missed(node, write);
            }
        } else if let Some(key) = op.key().and_then(|key| self.keys.get_mut(key)) {
            key.register.note_heard(key.register.targets().bit(node));
        }
        self.owners.count_answer(node);
    }
}

/// Whether a transaction may ask for a round during another. `commit_record` and `install` begin the others, and check that.
fn may_follow(next: Phase, during: Phase) -> bool {
    use Phase::{Accept, Confirm, Glance, Inquire, Install, Look, Prepare, Start, Turn};
    match next {
        Start => true,
        Glance => matches!(during, Start | Glance),
        Turn => during == Start,
        Look => matches!(during, Start | Turn),
        Prepare => matches!(during, Start | Turn | Look | Prepare),
        Inquire => during == Accept,
        Accept | Install | Confirm => false,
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
    let is_alone = |it: &Arc<dyn Transact>| parts::verdict_key(&**it).is_some() || it.refers();
    let own = transaction_of(first);
    let followers = first
        .followers(env, followers * usize::from(!own.iter().any(is_alone)))
        .map_while(move |it| transaction_of(&it).filter(|it| !is_alone(it)));
    own.into_iter().chain(followers)
}
