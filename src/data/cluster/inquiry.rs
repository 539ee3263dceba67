//! Learns the outcome of a write, plain or conditional, that some owners have stored and others refused.
//!
//! Another operation may have built on such a write, or read it. Sent again, it would then take effect
//! twice, and the key's item no longer tells once a plain write has replaced it. So its coordinator asks
//! the owners for their votes (`replica::votes`), and weighs them (`evidence`):
//!
//! | the write | its coordinator |
//! |---|---|
//! | has had an effect | acknowledges it |
//! | has had none, and never will | makes it again |
//! | would now be stored by enough owners | writes it back under the same version, and asks again |
//! | depends on a change in progress | asks again |
//! | depends on a change that has stopped | has the item rewritten, which supersedes that change, and asks again |
//! | is plain, and stays the newest item of a minority, as after a tie of versions | raises a [`Guard`], and asks again |
//! | depends on an owner that has not answered | waits |
//!
//! An owner answers only under its own configuration. So when owners change, the inquiry begins again under the new
//! one, and waits for the owners that have yet to learn of it. It fails only through a fault: an owner is lost, has
//! crashed with its votes (`env::continuity`), or time runs out.

mod evidence;

use self::evidence::{Evidence, Finding};
use super::env::{Env, Lane, OwnerSet, PeerAnswer, Stamp, Targets, ViewNumber, is_ballot};
use super::message::{Answer, InquireOp, PeerOp, PrepareOp, Refusal, Testimony, WriteOp};
use super::replica::Here;
use super::replica::testimony::testify;
use super::view::{Configuration, NodeIx};
use crate::clock::{Origin, SteadyMs, UnixMs};
use crate::commands::Consistency;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};

/// After so many rounds, the owners are asked only once a tick.
const QUICK_ROUNDS: u32 = 32;
/// After so many rounds without a change in progress, the inquiry is stuck.
const IDLE_ROUNDS: u32 = 3;

/// How an inquiry has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The write has taken effect. These owners have it, or a newer item.
    Effective {
        owners: OwnerSet,
    },
    /// The write has had no effect, and never will.
    Void,
    Unknown,
}

/// The write that an inquiry is about.
#[derive(Debug)]
pub struct SplitWrite {
    /// The slot of its operation.
    pub slot: usize,
    pub key: Box<[u8]>,
    pub stamp: Stamp,
    pub level: Consistency,
    /// The owners when it was last sent. A verdict names some of these.
    pub targets: Targets,
    /// The view and the configuration in which it was first sent.
    pub sent_in: (ViewNumber, Configuration),
}

/// A ballot that takes a turn on the key and writes nothing. It keeps conditional writes from building on
/// a plain write until that has its next version.
///
/// Its turn lasts two peer timeouts: one for the testimonies, and one for that version to arrive. So only a
/// fault ends it early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    Unused,
    Raised,
    Lowered,
}

/// One inquiry in progress.
#[derive(Debug)]
pub struct Inquiry {
    write: SplitWrite,
    /// The configuration under which the owners are asked. Sets of owners refer to the targets of `evidence`.
    configuration: Configuration,
    evidence: Evidence,
    /// Owners that have yet to answer.
    open: OwnerSet,
    /// Owners that have answered since the last step towards a cut.
    heard: OwnerSet,
    /// Owners that cannot testify.
    lost: OwnerSet,
    /// Owners that had another configuration when they last answered.
    lagging: OwnerSet,
    /// Until when those are asked again.
    lag_deadline: SteadyMs,
    /// Owners that had the write, and were sent it again so that they vote for it.
    reminded: OwnerSet,
    rounds: u32,
    idle_rounds: u32,
    /// Whether the next round waits for [`Inquiry::resume`].
    is_paused: bool,
    has_written_back: bool,
    guard: Guard,
    deadline: SteadyMs,
}

impl Inquiry {
    pub fn new(env: &mut Env, write: SplitWrite) -> Box<Self> {
        debug_assert!(
            write.level != Consistency::One,
            "a write at ONE waits for no quorum"
        );
        env.counters.inquiries += 1;
        let mut inquiry = Box::new(Self {
            configuration: write.sent_in.1,
            evidence: Evidence {
                write: write.stamp,
                targets: write.targets,
                has_learners: false,
                abstainers: OwnerSet::NONE,
                stored: OwnerSet::NONE,
                witnesses: Vec::new(),
            },
            write,
            open: OwnerSet::NONE,
            heard: OwnerSet::NONE,
            lost: OwnerSet::NONE,
            lagging: OwnerSet::NONE,
            lag_deadline: env.steady.now(),
            reminded: OwnerSet::NONE,
            rounds: 0,
            idle_rounds: 0,
            is_paused: false,
            has_written_back: false,
            guard: Guard::Unused,
            deadline: env.under_contention(env.patience()),
        });
        inquiry.begin(env);
        inquiry
    }

    fn partition(&self) -> PartitionId {
        KeyHash::of(&self.write.key).partition()
    }

    /// Begins under the present configuration, if its owners know all votes since the write was sent.
    fn begin(&mut self, env: &Env) {
        let (partition, (sent_in, _)) = (self.partition(), self.write.sent_in);
        let (targets, configuration) = (
            Targets::of(&env.view, partition),
            env.view.configuration(partition),
        );
        if !env.continuity.is_unbroken(sent_in, &targets)
            || configuration == Configuration::default()
            || planted(Mutation::InquiryKeepsView)
        {
            self.lag_deadline = env.steady.now();
            return;
        }
        (self.configuration, self.lag_deadline) = (configuration, env.patience());
        self.evidence = Evidence {
            write: self.write.stamp,
            targets,
            has_learners: env.view.has_learners(partition),
            abstainers: env.continuity.abstainers(sent_in, &targets),
            stored: OwnerSet::NONE,
            witnesses: Vec::new(),
        };
        (
            self.open,
            self.heard,
            self.lost,
            self.lagging,
            self.reminded,
        ) = Default::default();
        (self.rounds, self.idle_rounds, self.is_paused) = (0, 0, false);
    }

    /// Follows the view, and takes the owners that have acknowledged the write.
    fn update(&mut self, env: &Env, stored: OwnerSet) {
        if env.view.configuration(self.partition()) != self.configuration {
            self.begin(env);
        }
        if env.steady.now() >= self.lag_deadline {
            self.lost |= std::mem::take(&mut self.lagging);
        }
        let evidence = &mut self.evidence;
        let learners = (!evidence.targets.reading).when(evidence.has_learners);
        let stored = evidence.targets.select(&self.write.targets, stored) & !learners;
        evidence.stored = stored.when(self.configuration == self.write.sent_in.1);
    }

    /// The owners whose votes matter, and cannot be had.
    fn missing(&self) -> OwnerSet {
        self.lost & !self.evidence.abstainers
    }

    /// Whether an owner that refused the write may have it after all.
    pub fn has_written_back(&self) -> bool {
        self.has_written_back
    }

    /// Whether an owner has told of a vote for the write, or for a later conditional one.
    pub fn has_met_votes(&self) -> bool {
        self.evidence.votes().next().is_some()
    }

    /// Whether conditional writes wait for [`Inquiry::lower_guard`].
    pub fn is_guarded(&self) -> bool {
        self.guard == Guard::Raised
    }

    /// Records an owner's answer, or the failure of the call (`None`).
    pub fn note_answer(
        &mut self,
        env: &Env,
        node: NodeIx,
        op: &InquireOp<'_>,
        peer: Option<&PeerAnswer<'_>>,
    ) {
        debug_assert_eq!(op.write, self.write.stamp, "each version has its own call");
        if op.configuration != self.configuration {
            return;
        }
        let bit = self.evidence.targets.bit(node);
        match peer {
            Some(peer) if peer.agrees => self.note(bit, peer.answer),
            Some(_) => self.note(bit, &Answer::Refused(Refusal::Reconfigured)),
            None => self.note_failure(env, bit, node),
        }
    }

    fn note_failure(&mut self, env: &Env, bit: OwnerSet, node: NodeIx) {
        let refusal = if env.view.is_starting(node) {
            Refusal::NotJoined
        } else {
            Refusal::Forgotten
        };
        self.note(bit, &Answer::Refused(refusal));
    }

    fn note(&mut self, bit: OwnerSet, answer: &Answer<'_>) {
        self.open &= !bit;
        self.lagging &= !bit;
        self.heard |= bit;
        match answer {
            // Its next item will be our next version, or a newer one.
            Answer::Testimony(testimony)
                if self.is_guarded() && testimony.promised == guard_above(self.write.stamp) =>
            {
                let guarded = Testimony {
                    is_taken: false,
                    sealed: testimony.sealed.max(testimony.promised),
                    promised: self.write.stamp,
                    ..*testimony
                };
                self.evidence.add(bit, &guarded);
            }
            Answer::Testimony(testimony) => self.evidence.add(bit, testimony),
            Answer::Refused(Refusal::Reconfigured | Refusal::NotOwner | Refusal::NotJoined) => {
                self.lagging |= bit
            }
            _ => self.lost |= bit,
        }
    }

    /// Ends a pause. Advance the inquiry afterwards.
    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Returns the verdict, or asks for more. `stored` are the owners that have acknowledged the write.
    /// `copy` is the write, if it may be written back.
    pub fn advance(
        &mut self,
        here: &mut Here<'_>,
        stored: OwnerSet,
        copy: Option<WriteOp<'_>>,
    ) -> Option<Verdict> {
        let SplitWrite { stamp, level, .. } = self.write;
        debug_assert!(copy.is_none_or(|it| (it.version, it.origin) == stamp));
        self.update(here.env, stored);
        let targets = self.evidence.targets;
        let could_suffice = |owners: OwnerSet| targets.suffice(level, owners, owners);
        loop {
            let finding = self.evidence.finding();
            let owners = self.evidence.owners(|witness| witness.sealed >= stamp);
            if finding == Finding::Effective && self.evidence.suffice(level, owners) {
                let owners = self.write.targets.select(&targets, owners);
                return Some(Verdict::Effective { owners });
            }
            if finding == Finding::Void {
                self.observe_versions(here.env, here.now);
                return Some(Verdict::Void);
            }
            let left = targets.all() & !self.lost;
            // A cut needs only a quorum of holders, but may have to wait for a transaction.
            let awaits_cut = finding == Finding::NoCut
                && could_suffice(left & !self.evidence.owners(|it| !it.holding))
                && !planted(Mutation::GiveUpBeforeCut);
            let is_spent = !awaits_cut && self.missing().any() && self.rounds >= QUICK_ROUNDS;
            if !could_suffice(left) || is_spent || here.env.steady.now() >= self.deadline {
                break;
            }
            if self.is_paused || !could_suffice(left & !self.open) {
                return None;
            }
            let is_written_back = copy.is_some_and(|it| self.write_back(here, &it));
            let unheard = self.open & !self.heard & !self.evidence.abstainers;
            let awaits_owner = match finding {
                Finding::NoCut => unheard != here.env.slow_among(&targets, unheard),
                Finding::Undecidable if self.rounds >= 2 * QUICK_ROUNDS => break,
                Finding::Undecidable => true,
                // No cut changes how an owner has voted.
                _ => (unheard | self.missing()).any(),
            };
            let is_stuck = !is_written_back && self.lagging.is_empty() && self.is_stuck();
            if is_stuck && !awaits_owner && !self.force_cut(here) {
                break;
            }
            self.ask(here);
        }
        here.env.counters.inquiries_failed += 1;
        Some(Verdict::Unknown)
    }

    /// Keeps the next attempt above all that the owners have told.
    fn observe_versions(&self, env: &mut Env, now: UnixMs) {
        for witness in &self.evidence.witnesses {
            let (version, _) = witness.sealed.max(witness.promised);
            if version.is_credible(now) {
                env.local.observe(version);
            }
        }
    }

    /// Asks the owners that owe no answer.
    fn ask(&mut self, here: &mut Here<'_>) {
        let (slot, targets) = (self.write.slot, self.evidence.targets);
        let call = here.env.operations.call(slot);
        for (bit, owner) in targets.among(!(self.open | self.lost)) {
            let op = InquireOp {
                configuration: self.configuration,
                key: &self.write.key,
                write: self.write.stamp,
            };
            if owner == here.env.view.me() {
                self.note(
                    bit,
                    &testify(here.env, here.replica, &op, &mut Vec::new(), here.now),
                );
            } else if here.env.push(owner, Lane::Data, call, &PeerOp::Inquire(op)) {
                self.open |= bit;
            } else {
                self.note_failure(here.env, bit, owner);
            }
        }
        self.rounds += u32::from(self.lagging.is_empty());
        if self.rounds >= QUICK_ROUNDS || self.lagging.any() {
            self.is_paused = true;
            here.env.operations.pause(slot);
        }
    }

    /// Sends the write to the owners that would no longer refuse it. Returns whether there are any.
    fn write_back(&mut self, here: &mut Here<'_>, write: &WriteOp<'_>) -> bool {
        let stamp = self.write.stamp;
        let configuration = self.configuration;
        let lacking = self.evidence.owners(|it| it.sealed.0 < stamp.0);
        let undeclared = self.evidence.owners(|it| it.sealed == stamp)
            & !(self.evidence.supporters(stamp) | self.reminded);
        let unbound = self
            .evidence
            .owners(|it| it.promised <= stamp && !it.is_reserved);
        let willing = (lacking | undeclared) & unbound & !(self.open | self.lost);
        self.reminded |= willing & undeclared;
        let op = PeerOp::Accept {
            configuration,
            made_from: None,
            write: *write,
        };
        // Their next testimonies tell what came of it.
        self.tell(here, willing, &op);
        self.has_written_back |= willing.any();
        willing.any() && self.rounds < QUICK_ROUNDS
    }

    /// Whether asking again will not help.
    fn is_stuck(&mut self) -> bool {
        let busy = self.evidence.owners(|it| it.is_taken || it.is_reserved);
        // Changes can take one turn after the other, and never write.
        let is_busy = (busy & !self.open).any() && self.rounds <= QUICK_ROUNDS;
        self.idle_rounds = if is_busy { 0 } else { self.idle_rounds + 1 };
        self.idle_rounds > IDLE_ROUNDS
    }

    /// Takes the next step towards a cut. Returns false if there is none.
    fn force_cut(&mut self, here: &mut Here<'_>) -> bool {
        let stamp = self.write.stamp;
        let has_ballot = self
            .evidence
            .owners(|it| it.promised > stamp && is_ballot(it.promised))
            .any();
        self.idle_rounds = 0;
        self.heard = OwnerSet::NONE;
        match self.guard {
            Guard::Unused if !is_ballot(stamp) && !has_ballot => self.raise_guard(here),
            Guard::Raised => self.lower_guard(here),
            // A key without conditional writes keeps its versions, also while owners are away.
            _ if !is_ballot(stamp) && !has_ballot && self.missing().any() => return false,
            _ => {
                let items = self.evidence.witnesses.iter().map(|it| it.sealed.0);
                here.replica
                    .request_rewrite(&self.write.key, items.fold(stamp.0, Ord::max));
            }
        }
        true
    }

    fn raise_guard(&mut self, here: &mut Here<'_>) {
        debug_assert!(self.guard == Guard::Unused && !is_ballot(self.write.stamp));
        self.guard = Guard::Raised;
        let op = PrepareOp {
            configuration: self.configuration,
            key: &self.write.key,
            ballot: Some(guard_above(self.write.stamp)),
            ..PrepareOp::default()
        };
        self.tell(here, !self.lost, &PeerOp::Prepare(op));
    }

    /// Lets conditional writes go on, because the next version of the write is stored, or none follows.
    pub fn lower_guard(&mut self, here: &mut Here<'_>) {
        if !self.is_guarded() {
            return;
        }
        self.guard = Guard::Lowered;
        self.evidence.witnesses.clear();
        let key = &self.write.key;
        let ballot = guard_above(self.write.stamp);
        self.tell(here, !self.lost, &PeerOp::Withdraw { key, ballot });
    }

    fn tell(&self, here: &mut Here<'_>, whom: OwnerSet, op: &PeerOp<'_>) {
        for (_, owner) in self.evidence.targets.among(whom) {
            here.tell(owner, KeyHash::of(&self.write.key), op);
        }
    }
}

/// The lowest ballot above a plain write. It is no node's, so the changes of every node wait for it.
fn guard_above((version, _): Stamp) -> Stamp {
    (version.conditional(), Origin::DOUBT)
}
