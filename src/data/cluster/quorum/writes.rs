//! Plain writes.
//!
//! A write is stamped with a version, applied locally if this node is an owner, and sent to the
//! other owners in parallel. It is an [attempt](super::attempts) until it meets an exception.
//!
//! ```text
//!            enough owners stored it ────────────► Stored / Deleted
//!  started ─┤ an owner has a newer version ──────► restamped and resent, if it has had no effect
//!            a quorum is no longer possible ─────► TooFewOwners: may or may not survive
//! ```
//!
//! An acknowledgement counts only if the owner applied the write and holds the partition. An owner
//! that restarted empty stores the write, but cannot tell whether it is newer than earlier
//! acknowledged writes. If an owner is down or slow, or its outbox is full, the write is queued as
//! a hint.
//!
//! An owner may have a newer version from a clock that runs ahead. The write is then restamped once
//! enough owners have responded, which puts it above everything acknowledged before it started. An
//! owner that has an even newer version after that still counts: the two writes were concurrent,
//! and ours is ordered first. An owner that has the same version from a lower origin stores
//! nothing, so the write is restamped again, up to [`RESTAMPS_MAX`] times.
//!
//! A write that another operation has used must not be restamped, or it would take effect twice. None
//! has if no owner stored it, or if a quorum has a newer plain write and no newer promise. In any other
//! case an inquiry decides (`cluster::inquiry`). If that cannot, the write fails, unless nothing but plain writes is in its way.
//!
//! A write that another of its key follows in its batch is *merged* instead: it takes effect just before that one. It
//! reports a version from the gap below, as far as the owners' answers show that no acknowledged write is there.
//!
//! An owner may store a write, restart empty, and copy from the others before the write reaches
//! them. Its acknowledgement must not form a quorum with theirs. They know its new process by then,
//! so each acknowledgement names its owner's [`Configuration`], and counts only if this core knew
//! that one before it sent the write. If too few count, or the rosters change, the write is
//! *repeated*: sent again under the same version, which cannot take effect twice.
//!
//! An owner also refuses a write below its floor ([`crate::store`]), or one stamped more than
//! [`Config::ack_window_ms`](crate::cluster::env::Config::ack_window_ms) ago. Either is restamped, and never counts as overwritten.

use super::attempts::{Attempt, Awaited, Stage};
use super::spread::{Committed, Missed};
use super::{Quorum, Work};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::env::{Call, Env, OwnerSet, PeerAnswer, Targets, ViewNumber, is_plain};
use crate::cluster::inquiry::{Inquiry, SplitWrite, Verdict};
use crate::cluster::latency::LATE_ROUND_TRIPS;
use crate::cluster::message::{Answer, InquireOp, PeerOp, Refusal, WriteOp};
use crate::cluster::outbox::{Backlog, Delivery};
use crate::cluster::replica::promises::reserved;
use crate::cluster::replica::tours::Tour;
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Content, TooLarge, ValueIn, ValueView, Write};

/// Maximum restamps of one write, unless conditional writes are in its way. Then time is the limit.
pub const RESTAMPS_MAX: u32 = 8;
/// How far a write that is outbid again and again is stamped ahead of the clock at most.
const LEAD_MS_MAX: u64 = 200;
/// How far a write is stamped above the last ballot of its key's tour. It matters while versions are ahead of the time.
const TOUR_LEAD_VERSIONS: u64 = 256;

/// A write that waits for owners.
#[derive(Debug)]
pub(super) struct WriteWork {
    version: Version,
    level: Consistency,
    targets: Targets,
    answers: Answers,
    missed: Missed,
    restamps: u32,
    /// How many of those were for a promise or a reservation.
    outbids: u32,
    /// Deadline for retries after a roster mismatch.
    patience: SteadyMs,
    /// Set once this version has been sent.
    sent: Option<Sent>,
    repeats: u32,
    /// This node's configuration when it last sent the write.
    configuration: Configuration,
    /// Other configurations that owners reported, each with the sending in which it was first seen.
    learned: Vec<(Configuration, (Version, u32))>,
    /// Set while it is not known whether this version has had an effect.
    inquiry: Option<Box<Inquiry>>,
    /// The inquiry of an earlier version, whose guard stays until the write is acknowledged.
    guarded: Option<Box<Inquiry>>,
    /// The newer versions that owners have answered with.
    newer: Vec<(OwnerSet, Version)>,
    is_merged: bool,
}

/// When a version was first sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    at: UnixMs,
    view: ViewNumber,
    pub(super) configuration: Configuration,
}

impl Sent {
    #[inline]
    fn new(env: &Env, partition: PartitionId, at: UnixMs) -> Self {
        Self {
            at,
            view: env.operations.view(),
            configuration: env.view.configuration(partition),
        }
    }
}

/// The owners' responses to a write.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Answers {
    /// Owners that stored the write.
    stored: OwnerSet,
    /// The subset of `stored` that holds the partition.
    held: OwnerSet,
    /// Owners to ask again: they have a newer version, or know of a restart.
    stale: OwnerSet,
    /// The subset of `stale` that holds the partition.
    stale_held: OwnerSet,
    /// The subset of `stale` that has refused this version for good.
    declined: OwnerSet,
    /// The subset of `stale` that has a newer plain write, no newer promise and no vote for this one.
    overwritten: OwnerSet,
    /// Whether a promise or a reservation is in the way.
    is_outbid: bool,
    /// Owners that have yet to respond to this version.
    open: OwnerSet,
    /// Whether an owner uses a different roster.
    refused: bool,
    /// Whether an owner has told of a configuration that was not known when the write was sent.
    has_news: bool,
    /// Whether the rosters have changed since, so that only an inquiry can acknowledge the write.
    are_outdated: bool,
}

impl Answers {
    /// The owners in `stored` hold the partition, and no owner has answered otherwise.
    pub(super) fn of_holders(stored: OwnerSet, open: OwnerSet) -> Self {
        Self {
            stored,
            held: stored,
            open,
            ..Self::default()
        }
    }
}

impl WriteWork {
    /// A write's first version in the present view, with the answers so far if it has been `sent`.
    pub(super) fn new(
        env: &Env,
        partition: PartitionId,
        (version, level): (Version, Consistency),
        sent: Option<(Sent, Answers)>,
        patience: SteadyMs,
    ) -> Box<Self> {
        let (sent, answers) = sent.unzip();
        Box::new(Self {
            version,
            level,
            targets: Targets::of(&env.view, partition),
            answers: answers.unwrap_or_default(),
            missed: Missed::default(),
            restamps: 0,
            outbids: 0,
            patience,
            sent,
            repeats: 0,
            configuration: env.view.configuration(partition),
            learned: Vec::new(),
            inquiry: None,
            guarded: None,
            newer: Vec::new(),
            is_merged: false,
        })
    }

    /// Records a configuration. True if it may reflect a restart since this version was sent.
    fn learn(&mut self, configuration: Configuration) -> bool {
        if configuration == self.configuration
            || self.level == Consistency::One
            || planted(Mutation::CountFormerProcess)
        {
            return false;
        }
        match self
            .learned
            .iter()
            .find(|(known, _)| *known == configuration)
        {
            Some(&(_, sending)) => sending == (self.version, self.repeats),
            None => {
                self.learned
                    .push((configuration, (self.version, self.repeats)));
                true
            }
        }
    }

    fn repeat(&mut self, here: &mut Here<'_>, slot: usize, write: &Write<'_>) {
        let (partition, node) = (write.hash.partition(), here.env.view.me());
        (self.targets, self.configuration) = (
            Targets::of(&here.env.view, partition),
            here.env.view.configuration(partition),
        );
        (self.answers, self.missed, self.newer) = Default::default();
        self.repeats += 1;
        let call = here.env.operations.renew_call(slot);
        self.answers.open = send_to_peers(here.env, write, &self.targets, call, self.level, true);
        if self.targets.bit(node).any() {
            // The version is no longer the newest here, so this node answers like any owner.
            let op = WriteOp::of(write);
            let answer = &here
                .replica
                .handle_write(here.env, write.hash, &op, here.now);
            let own = PeerAnswer {
                node,
                answer,
                agrees: true,
                is_resent: false,
                frame: 0,
                configuration: None,
            };
            self.note_answer(here.env, &op, &own, here.now);
        }
    }

    fn note_answer(
        &mut self,
        env: &mut Env,
        write: &WriteOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let (version, own_origin) = (write.version, write.origin);
        let bit = self.targets.bit(node);
        if answer.outbids(write) {
            self.missed.note(bit, write);
        }
        let tells_of_restart = peer.configuration.is_some_and(|known| self.learn(known));
        let answers = &mut self.answers;
        answers.open &= !bit;
        answers.has_news |= tells_of_restart;
        let held = |holding: bool| match holding || planted(Mutation::TrustEmptyReplicas) {
            true => bit,
            false => OwnerSet::NONE,
        };
        match *answer {
            Answer::Stale { version, .. } if !version.is_credible(now) => {
                // No restamp can exceed that version, so this owner does not count.
                env.counters.versions_refused += 1;
            }
            Answer::Stored { .. } | Answer::Stale { .. } if !peer.agrees => {
                answers.refused = true;
            }
            Answer::Stale {
                version: known,
                origin,
                holding,
            } => {
                env.local.observe(known);
                self.newer.push((bit, known));
                // A restamped write is newer than everything a quorum had after it began. A still
                // newer write is concurrent, and ours is ordered first. That does not apply to a
                // conditional write, which would have had to see ours.
                let is_blind = !known.is_conditional() || planted(Mutation::CountOvertaken);
                // Nor does it apply to a denial, which may stand for no write to this key at all.
                let is_denial = matches!(origin, Origin::DENIAL | Origin::DOUBT);
                let is_blind = is_blind && !is_denial;
                let is_newer = (known, origin) > (version, own_origin);
                let came_before = self.restamps > 0 && is_newer && is_blind && !tells_of_restart;
                if came_before || planted(Mutation::AcceptStaleWrites) {
                    answers.stored |= bit;
                    answers.held |= held(holding);
                } else {
                    answers.stale |= bit;
                    answers.stale_held |= held(holding);
                    answers.is_outbid |= known.is_conditional() && !is_denial;
                    // A late write is denied, but stored. So may the first copy of a resent one be.
                    let may_be_stored =
                        is_denial || peer.is_resent && !planted(Mutation::TrustResentWrite);
                    if !may_be_stored && (known, origin) != reserved((version, own_origin)) {
                        answers.declined |= bit;
                    }
                    if known > version && is_plain((known, origin)) {
                        answers.overwritten |= bit;
                    }
                }
            }
            Answer::Stored { holding } if tells_of_restart => {
                answers.stale |= bit;
                answers.stale_held |= held(holding);
            }
            Answer::Stored { holding } => {
                answers.stored |= bit;
                answers.held |= held(holding);
            }
            Answer::Refused(Refusal::NotOwner | Refusal::NotJoined) => answers.refused = true,
            _ => {}
        }
    }

    fn is_met(&self) -> bool {
        let Answers { stored, held, .. } = self.answers;
        self.targets.suffice(self.level, stored, held) && !self.answers.are_outdated
    }

    /// Whether the level is met if all open owners succeed, plus the stale ones if `with_stale`.
    fn can_be_met(&self, with_stale: bool) -> bool {
        let answers = &self.answers;
        let (mut stored, mut held) = (answers.stored | answers.open, answers.held | answers.open);
        if with_stale {
            stored |= answers.stale;
            held |= answers.stale_held;
        }
        self.targets.suffice(self.level, stored, held)
    }

    /// Whether enough owners have responded to know which version a restamp must exceed.
    fn is_answered(&self) -> bool {
        let stored = self.answers.stored | self.answers.stale;
        let held = self.answers.held | self.answers.stale_held;
        self.targets.suffice(self.level, stored, held)
    }

    /// The lowest version above which enough owners had nothing, so that no earlier acknowledged write is above it.
    fn acknowledged_max(&self) -> Version {
        let answers = &self.answers;
        let bounds = |version: &Version| {
            let above = self.newer.iter().filter(|it| it.1 > *version);
            let owners = above.fold(answers.stored | answers.stale, |all, it| all & !it.0);
            let held = owners & (answers.held | answers.stale_held);
            self.targets.suffice(self.level, owners, held)
        };
        let versions = self.newer.iter().map(|it| it.1.max(self.version));
        let lowest = versions.chain([self.version]).filter(bounds).min();
        lowest.unwrap_or(Version::MAX)
    }

    /// Merges the write if another of its key follows, which a new version would overtake. Returns whether one does.
    fn merge(&mut self, env: &mut Env, slot: usize) -> bool {
        let (batch, index) = env.operations.place(slot);
        if let Some(held) = &env.operations.batches[batch]
            && !self.is_merged
            && held.later_writes(index).next().is_some()
            && !planted(Mutation::RestampOverwritten)
        {
            self.is_merged = true;
            // The next write may yet fail, but only a fault can cause that.
            if env.events.is_on() {
                env.events.commit_plain(&held.batch.command(index));
            }
        }
        self.is_merged
    }

    /// Whether the answers alone show that no operation has used this version, or ever will.
    fn is_void(&self) -> bool {
        let Answers {
            declined,
            overwritten,
            stale_held,
            ..
        } = self.answers;
        let is_written_back = self
            .inquiry
            .as_ref()
            .is_some_and(|it| it.has_written_back());
        let is_overwritten =
            self.targets
                .suffice(Consistency::Quorum, overwritten, overwritten & stale_held);
        is_overwritten || declined == self.targets.all() && !is_written_back && self.repeats == 0
    }

    /// Whether an inquiry has left open if a conditional write has built on this version. Made again, it would then take
    /// effect twice.
    fn may_have_been_used(&self) -> bool {
        (self.inquiry.as_ref()).is_some_and(|it| self.answers.is_outbid || it.has_met_votes())
    }

    /// The outcome of a version that too few owners have stored. `None` while an inquiry goes on.
    fn verdict(&mut self, here: &mut Here<'_>, slot: usize) -> Option<Verdict> {
        if self.is_void() || planted(Mutation::RestampBlindly) {
            return Some(Verdict::Void);
        }
        // A write at ONE must not wait for a quorum.
        let Some(sent) = self.sent.filter(|_| self.level != Consistency::One) else {
            return Some(Verdict::Unknown);
        };
        if self.inquiry.is_none() {
            let (batch, index) = here.env.operations.place(slot);
            let held = here.env.operations.batches[batch].as_ref()?;
            let write = SplitWrite {
                slot,
                key: held.batch.command(index).key.into(),
                stamp: (self.version, here.env.local.origin()),
                level: self.level,
                targets: self.targets,
                sent_in: (sent.view, sent.configuration),
            };
            self.inquiry = Some(Inquiry::new(here.env, write));
        }
        let inquiry = self.inquiry.as_mut()?;
        // An acknowledgement stands for a vote only under one configuration.
        let stored = self
            .answers
            .stored
            .when(self.learned.is_empty() && self.repeats == 0);
        inquiry.advance(here, stored, self.missed.write())
    }

    /// Keeps hints for the owners that have refused a write which will not be sent again.
    fn keep_hints(&self, env: &mut Env) {
        if let Some(write) = self.missed.write() {
            for (_, owner) in self
                .targets
                .among(self.missed.owners & !self.targets.bit(env.view.me()))
            {
                env.keep_hint(owner, &write);
            }
        }
    }

    /// Moves the clock past the ballots that will be stamped while the next version is on its way.
    /// Otherwise a stream of conditional writes would outbid every version.
    fn take_lead(&self, env: &mut Env, now: UnixMs) {
        let waited_ms = env.patience().since(self.patience).min(LEAD_MS_MAX);
        // Ballots follow the time, or count on from a version that is ahead of it.
        let counted = env.local.newest().get() + (64 << self.restamps.min(RESTAMPS_MAX));
        env.local.observe(Version::at(now).later(waited_ms));
        env.local.observe(Version::new(counted).unwrap_or_default());
    }
}

impl Quorum {
    pub fn start_write<'a>(
        &mut self,
        env: &'a mut Env,
        replica: &mut Replica,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'a>>> {
        let partition = command.hash.partition();
        let targets = Targets::of(&env.view, partition);
        let primary = env.view.owners(partition).first().copied();
        env.counters.write_attempts += 1;
        if targets.as_slice() == [env.view.me()]
            && replica.holds(partition)
            && !replica.key_holds().contains(command.hash)
        {
            env.counters.write_acks += 1;
            return Some(write_alone(env, command, now));
        }
        let in_reach = env.in_reach(&targets);
        let mut level = command.consistency;
        if !targets.suffice(level, in_reach, in_reach) {
            level = env.view.level_for(level);
            if !targets.suffice(level, in_reach, in_reach) {
                // The write cannot succeed, so fail without sending it.
                return Some(targets.none_reached(level));
            }
        }
        let deletes = matches!(command.action, Action::Delete);
        if targets.bit(env.view.me()).is_empty() {
            let counter = match deletes {
                true => &mut env.counters.forward_remove,
                false => &mut env.counters.forward_set,
            };
            *counter += 1;
            if !primary.is_some_and(|primary| env.view.reachable(primary)) {
                env.counters.write_forward_promotion += 1;
            }
        }
        env.touch_before_write();
        if let Some(tour) = replica.tours().get(command.hash) {
            get_ahead_of(env, tour, now);
        }
        let version = env.local.stamp(now);
        let call = env.operations.next_call();
        let sent = match send_write(env, replica, command, version, &targets, call, now) {
            Ok(sent) => sent,
            Err(too_large) => return Some(Outcome::TooLarge(too_large)),
        };
        let sent = sent.map(|answers| (Sent::new(env, partition, now), answers));
        if let Some((
            sent,
            Answers {
                stored, held, open, ..
            },
        )) = sent
        {
            if targets.suffice(level, stored, held) {
                env.operations.abandon_call();
                env.counters.write_acks += 1;
                if env.events.is_on() {
                    env.events.commit_plain(command);
                }
                return Some(written(deletes, version));
            }
            if held | open == targets.all() && level != Consistency::One && Awaited::suits(&targets)
            {
                let stage = Stage::Sent {
                    level,
                    needed: level.needed(targets.len) as u8,
                    deletes,
                    stored,
                    sent,
                    patience: env.patience(),
                };
                let awaited = Awaited::new(&targets, open);
                self.wait(
                    env,
                    place,
                    Work::Attempt(Attempt {
                        partition,
                        version,
                        awaited,
                        stage,
                    }),
                );
                return None;
            }
            if !targets.suffice(level, stored | open, held | open) {
                env.operations.abandon_call();
                return Some(targets.shortage(level, stored, held));
            }
        }
        let work = WriteWork::new(env, partition, (version, level), sent, env.patience());
        self.wait(env, place, Work::Write(work));
        None
    }

    pub fn write_answered(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        write: &WriteOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        if work.version != write.version {
            return;
        }
        work.note_answer(here.env, write, peer, here.now);
        self.check_write(here, slot);
    }

    pub fn write_failed(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        node: NodeIx,
        version: Version,
    ) {
        if let Work::Write(work) = &mut self.work[slot]
            && work.version == version
        {
            work.answers.open &= !work.targets.bit(node);
            self.check_write(here, slot);
        }
    }

    /// Handles an owner's answer to a write's inquiry, or the failure of the call (`None`).
    pub fn inquiry_answered(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        node: NodeIx,
        (op, peer): (&InquireOp<'_>, Option<&PeerAnswer<'_>>),
    ) {
        if let Work::Write(work) = &mut self.work[slot]
            && let Some(inquiry) = &mut work.inquiry
        {
            inquiry.note_answer(here.env, node, op, peer);
            self.check_write(here, slot);
        }
    }

    /// Goes on with a write that has paused its inquiry, or has not been sent.
    pub fn resume_write(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        match &mut work.inquiry {
            Some(inquiry) => {
                inquiry.resume();
                self.check_write(here, slot);
            }
            None => {
                if work.restamps == 0 {
                    work.patience = here.env.patience();
                }
                self.send_write_again(here, slot);
            }
        }
    }

    fn check_write(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        let Answers {
            stored,
            held,
            stale,
            open,
            ..
        } = work.answers;
        debug_assert!(
            (held & !stored).is_empty(),
            "only an owner that stored the write counts"
        );
        debug_assert!(
            (open & (stored | stale)).is_empty(),
            "an owner answers a version once"
        );
        let spent = work.restamps >= RESTAMPS_MAX
            && (work.outbids == 0
                || here.env.steady.now() >= here.env.under_contention(work.patience));
        if work.is_merged {
            // The last write may yet be stored by another quorum than has answered so far.
            let awaited = work.targets.filter(open, |owner| here.env.waits_for(owner));
            if awaited.is_empty() || work.is_met() || work.level == Consistency::One {
                self.end_merged(here.env, slot);
            }
        } else if work.is_met() {
            self.acknowledge(here, slot);
        } else if work.is_answered() && work.answers.has_news && work.inquiry.is_none() {
            self.repeat_write(here, slot);
        } else if work.is_answered() && !spent {
            if work.inquiry.is_none() && work.merge(here.env, slot) {
                return self.check_write(here, slot);
            }
            match work.verdict(here, slot) {
                None => {}
                Some(Verdict::Effective { .. }) => self.acknowledge(here, slot),
                Some(Verdict::Unknown) if work.may_have_been_used() => self.fail_write(here, slot),
                Some(Verdict::Void | Verdict::Unknown) => {
                    here.env.counters.write_restamps += 1;
                    work.restamps += 1;
                    work.outbids += u32::from(work.answers.is_outbid);
                    // A write at ONE is resent for as long as a reservation lasts.
                    if work.outbids > 1 && work.answers.declined.any() {
                        work.take_lead(here.env, here.now);
                    }
                    self.send_write_again(here, slot);
                }
            }
        } else if !work.can_be_met(!spent) || work.answers.are_outdated {
            if work.answers.refused && here.env.steady.now() < work.patience {
                here.env.operations.wait_for_rosters(slot);
                return;
            }
            self.fail_write(here, slot);
        }
    }

    fn fail_write(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        let Answers { stored, held, .. } = work.answers;
        let outcome = work.targets.shortage(work.level, stored, held);
        for inquiry in [&mut work.guarded, &mut work.inquiry].into_iter().flatten() {
            inquiry.lower_guard(here);
        }
        // Other owners may have stored it all the same.
        work.keep_hints(here.env);
        self.finish(here, slot, outcome);
    }

    #[inline]
    fn acknowledge(&mut self, here: &mut Here<'_>, slot: usize) {
        let (batch, index) = here.env.operations.place(slot);
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        let batch = here.env.operations.batches[batch].as_ref();
        let deletes =
            batch.is_some_and(|held| matches!(held.batch.command(index).action, Action::Delete));
        let outcome = written(deletes, work.version);
        count_acknowledged(here.env, slot);
        for inquiry in [&mut work.guarded, &mut work.inquiry].into_iter().flatten() {
            inquiry.lower_guard(here);
        }
        if work.level == Consistency::One {
            work.keep_hints(here.env);
            return self.finish(here, slot, outcome);
        }
        let committed = Committed {
            owed: Vec::new(),
            follows_lapse: false,
            targets: work.targets,
            version: work.version,
            open: work.answers.open,
            missed: std::mem::take(&mut work.missed),
            followers: Vec::new(),
        };
        self.work[slot] = Work::Vacant;
        self.spread(here, slot, committed, outcome);
    }

    /// Stops a merged write's wait for a late owner, once the last write of its key has done without that one.
    pub fn review_merged(&mut self, env: &mut Env, slot: usize) {
        let (batch, index) = env.operations.place(slot);
        if matches!(&self.work[slot], Work::Write(work) if work.is_merged)
            && let Some(held) = &env.operations.batches[batch]
            && (held.later_writes(index).last()).is_none_or(|it| held.batch.is_finished(it))
        {
            self.end_merged(env, slot);
        }
    }

    /// Ends a write that gets its outcome from the next one of its batch.
    fn end_merged(&mut self, env: &mut Env, slot: usize) {
        let (batch, index) = env.operations.place(slot);
        if let (Work::Write(work), Some(held)) =
            (&self.work[slot], &mut env.operations.batches[batch])
        {
            held.overwritten.push((index, work.acknowledged_max()));
        }
        env.counters.write_acks += 1;
        if let Some((batch, _)) = self.release(env, slot) {
            env.operations.count_completed(batch);
        }
    }

    /// Goes on with a write under the present configuration. Earlier responses are discarded.
    pub(super) fn repeat_write(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        let keeps_version = work.level != Consistency::One && !planted(Mutation::RestampInNewView);
        let Some(sent) = work.sent.filter(|_| keeps_version) else {
            return self.send_write_again(here, slot);
        };
        let (batch, index) = here.env.operations.place(slot);
        if work.inquiry.is_some() {
            work.answers.are_outdated = true;
        } else if let Some(held) = here.env.operations.batches[batch].take() {
            let command = held.batch.command(index);
            // The same version must have the same expiry.
            let write = write_of(here.env, &command, work.version, sent.at);
            work.repeat(here, slot, &write);
            here.env.operations.batches[batch] = Some(held);
        }
        self.check_write(here, slot);
    }

    /// Restamps and resends a write because an owner has a newer version.
    /// Earlier responses are discarded. (Under the old version, the write could appear stored where
    /// only its hint had won a tie.)
    fn send_write_again(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Write(work) = &mut self.work[slot] else {
            return;
        };
        if work.merge(here.env, slot) {
            if work.sent.is_some()
                || work.level == Consistency::One
                || !is_first_open(here.env, slot)
            {
                return self.end_merged(here.env, slot);
            }
            // One of those that were held back has to learn what the owners have.
            let call = here.env.operations.renew_call(slot);
            if !here
                .env
                .wait_for_room(call, &work.targets, work.level, Backlog::Long)
            {
                work.sent = Some(Sent {
                    at: here.now,
                    view: here.env.operations.view(),
                    configuration: work.configuration,
                });
                self.repeat_write(here, slot);
            }
            return;
        }
        let version = restamp(here.env, slot, here.now);
        work.newer.clear();
        (work.version, work.missed) = (version, Missed::default());
        if let Some(inquiry) = work.inquiry.take().filter(|it| it.is_guarded()) {
            work.guarded = Some(inquiry);
        }
        let (batch_slot, index) = here.env.operations.place(slot);
        // Take the batch out so it can be read while the write is sent.
        let Some(held) = here.env.operations.batches[batch_slot].take() else {
            return;
        };
        let command = held.batch.command(index);
        let partition = command.hash.partition();
        let targets = Targets::of(&here.env.view, partition);
        let call = here.env.operations.renew_call(slot);
        // It has had its turn in the queue.
        here.env.operations.allowed = Backlog::Long;
        let sent = send_write(
            here.env,
            here.replica,
            &command,
            version,
            &targets,
            call,
            here.now,
        );
        here.env.operations.batches[batch_slot] = Some(held);
        if let Work::Write(work) = &mut self.work[slot] {
            work.targets = targets;
            let sending = Sent::new(here.env, partition, here.now);
            (work.configuration, work.repeats) = (sending.configuration, 0);
            work.sent = matches!(sent, Ok(Some(_))).then_some(sending);
            // If the write no longer fits, no owner has this version.
            work.answers = sent.unwrap_or_default().unwrap_or_default();
        }
        if !matches!(sent, Ok(None)) {
            self.check_write(here, slot);
        }
    }
}

/// Counts a slot's write, which has its quorum, and announces its key events.
#[inline]
pub(super) fn count_acknowledged(env: &mut Env, slot: usize) {
    env.counters.write_acks += 1;
    let (batch, index) = env.operations.place(slot);
    if env.events.is_on()
        && let Some(held) = &env.operations.batches[batch]
    {
        env.events.commit_plain(&held.batch.command(index));
    }
}

/// Moves the clock past the ballots that a tour will stamp while a write is on its way. They would refuse most writes.
#[cold]
fn get_ahead_of(env: &mut Env, tour: &Tour, now: UnixMs) {
    let round_trip_ms = (env.peers.late_ms / LATE_ROUND_TRIPS).min(LEAD_MS_MAX);
    // Counted from the clock instead, a stream of plain writes would make versions run away from the time.
    let counted = tour.lap.ballot.get() + TOUR_LEAD_VERSIONS;
    env.local.observe(Version::at(now).later(round_trip_ms));
    env.local.observe(Version::new(counted).unwrap_or_default());
}

/// Whether the write of its key before a slot's write, if there is one, has its outcome.
fn is_first_open(env: &Env, slot: usize) -> bool {
    let (batch, index) = env.operations.place(slot);
    env.operations.batches[batch].as_ref().is_some_and(|held| {
        let previous = held.batch.earlier_writes(index).next();
        previous.is_none_or(|it| held.batch.is_finished(it))
    })
}

/// A new version for a slot's write. The writes that may merge with it get the versions just below, so those must be
/// new too.
fn restamp(env: &mut Env, slot: usize, now: UnixMs) -> Version {
    let (batch, index) = env.operations.place(slot);
    if let Some(held) = &env.operations.batches[batch] {
        env.local
            .leave_gap(held.batch.earlier_writes(index).count(), now);
    }
    env.local.stamp(now)
}

/// Puts or deletes a key whose only owner is this node.
pub fn write_alone(
    env: &mut Env,
    command: &Command<'_>,
    now: UnixMs,
) -> Outcome<ValueView<'static>> {
    let Command { hash, key, .. } = *command;
    let outcome = match &command.action {
        Action::Put {
            value,
            attributes,
            expires_at,
        } => {
            let (value, attributes) = (value.clone(), attributes_of(attributes));
            let expires_at = env.end_of(key, *expires_at, now);
            env.local
                .put(hash, key, value, attributes, expires_at, now)
                .map_or_else(Outcome::TooLarge, Outcome::Stored)
        }
        Action::Get | Action::Query(_) | Action::Lease(_) | Action::Change(..) => Outcome::Missing,
        Action::Delete => match env.local.delete(hash, key, now) {
            Ok(version) => Outcome::Deleted(version),
            Err(too_large) => Outcome::TooLarge(too_large),
        },
    };
    if env.events.is_on() && matches!(outcome, Outcome::Stored(_) | Outcome::Deleted(_)) {
        env.events.commit_plain(command);
    }
    outcome
}

/// Applies a write locally if this node is a target, and sends or hints it to the others. `None` if it
/// has to wait for [`Quorum::resume_write`].
#[inline]
fn send_write(
    env: &mut Env,
    replica: &mut Replica,
    command: &Command<'_>,
    version: Version,
    targets: &Targets,
    call: Call,
    now: UnixMs,
) -> Result<Option<Answers>, TooLarge> {
    let (hash, level) = (command.hash, command.consistency);
    let write = write_of(env, command, version, now);
    let is_reserved = match replica.key_holds_mut().refusal_of_write(env, hash) {
        Some(Answer::Refused(_)) => return Ok(Some(Answers::default())),
        Some(_) if !planted(Mutation::PlainWritePassesHold) => true,
        _ => replica.reservations().contains(hash, now),
    };
    if is_reserved || env.peers.has_backlog {
        env.local.shard().accepts(&write)?;
        if is_reserved {
            env.counters.writes_delayed += 1;
            env.operations.paused.push(call);
            return Ok(None);
        }
        if env.wait_for_room(call, targets, level, env.operations.allowed) {
            return Ok(None);
        }
    }
    let mut answers = Answers::default();
    let me = targets.bit(env.view.me());
    if me.any() {
        env.local.apply(write.clone(), now)?;
        answers.stored |= me;
        if replica.holds(hash.partition()) {
            answers.held |= me;
        }
    } else {
        env.local.shard().accepts(&write)?;
    }
    let is_awaited = level != Consistency::One || answers.stored.is_empty();
    answers.open = send_to_peers(env, &write, targets, call, level, is_awaited);
    Ok(Some(answers))
}

#[inline]
fn write_of<'a>(env: &Env, command: &'a Command<'_>, version: Version, now: UnixMs) -> Write<'a> {
    let Command { hash, key, .. } = *command;
    let content = match &command.action {
        Action::Put {
            value,
            attributes,
            expires_at,
        } => {
            let attributes = attributes_of(attributes);
            let expires_at = env.end_of(key, *expires_at, now);
            env.local
                .content(value.clone(), attributes, expires_at, now)
        }
        _ => env.local.tombstone(now),
    };
    env.local.own_write(hash, key, version, content)
}

/// Returns the owners that will answer. The others get a hint.
#[inline]
fn send_to_peers(
    env: &mut Env,
    write: &Write<'_>,
    targets: &Targets,
    call: Call,
    level: Consistency,
    is_awaited: bool,
) -> OwnerSet {
    let mut open = OwnerSet::NONE;
    let delivery = Delivery {
        is_awaited,
        shared_value: match &write.content {
            Content::Value {
                value: ValueIn::Shared(value),
                ..
            } => Some(value),
            _ => None,
        },
    };
    let write = WriteOp::of(write);
    let op = PeerOp::Write(write);
    let bytes = write.value.map_or(0, <[u8]>::len);
    for (bit, owner) in targets.among(!targets.bit(env.view.me())) {
        if env.push_write(owner, call, (&op, bytes), level, delivery) {
            open |= bit;
        } else {
            env.note_missed(owner, &write);
        }
    }
    let fanout = match write.value {
        Some(_) => &mut env.counters.replica_fanout_set,
        None => &mut env.counters.replica_fanout_remove,
    };
    *fanout += open.len() as u64;
    open
}

/// Queues a hint if the owner rejected a write that it will eventually need.
pub fn keep_hint_of_untaken(env: &mut Env, node: NodeIx, write: &WriteOp<'_>, answer: &Answer<'_>) {
    match answer {
        Answer::Refused(Refusal::Skewed | Refusal::NotJoined | Refusal::NotOwner) => {
            env.keep_hint(node, write);
        }
        _ if answer.outbids(write) => env.keep_hint(node, write),
        _ => {}
    }
}

pub fn attributes_of<'a>(given: &'a Option<ValueIn<'_>>) -> Attributes<'a> {
    let bytes = given.as_ref().map(ValueIn::bytes);
    bytes.map_or(Attributes::NONE, Attributes::of)
}

#[inline]
pub(super) fn written(deletes: bool, version: Version) -> Outcome<ValueView<'static>> {
    if deletes {
        Outcome::Deleted(version)
    } else {
        Outcome::Stored(version)
    }
}
