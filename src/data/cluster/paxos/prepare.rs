//! The rounds in which owners report their items: Look and Prepare.

use super::deltas::DELTA_BYTES_MIN;
use super::denials::Denial;
use super::group::Request;
use super::protection::NoRoom;
use super::rounds::{ChangeWork, Round, Step};
use crate::clock::UnixMs;
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::{Best, BestBody, COLLECTED_BYTES_MAX, Lane};
use crate::cluster::message::{Answer, HeldBody, PeerOp, PrepareOp, Refusal};
use crate::cluster::view::NodeIx;
use crate::commands::change::Made;
use crate::commands::{Action, Command, Outcome};
use crate::mutation::{Mutation, planted};

impl Coordinator {
    /// Asks the owners in `whom` for their items and, in the Prepare round, for a promise.
    pub(super) fn ask_to_promise(
        &mut self,
        command: &Command<'_>,
        work: &mut ChangeWork,
        whom: u32,
        now: UnixMs,
    ) {
        let call = self.env.operations.call(work.slot);
        let (hash, key) = (command.hash, command.key);
        let ballot = (work.round == Round::Prepare).then(|| (work.ballot, self.env.local.origin()));
        let targets = work.targets;
        let me = targets.bit(self.env.view.me());
        let needs_value = match &command.action {
            Action::Change(_, change) => change.needs_value(),
            _ => true,
        };
        let has_value = || me != 0 && self.env.local.shard().peek(hash, key, now).is_some();
        // The first owner has sent it. Another copy is worth its cost only if it is small.
        let has_fetched = work.newest_bytes() >= DELTA_BYTES_MIN;
        let mut value = whom != me && needs_value && !has_fetched && !has_value();
        let mut op = PrepareOp {
            configuration: work.configuration,
            key,
            value: false,
            ballot,
            queues: work.line.is_some() && ballot.is_some() && work.done | work.lost == 0,
        };
        work.unasked &= !whom;
        if ballot.is_some() {
            work.promised |= whom;
        }
        for (bit, owner) in targets.among(whom) {
            if bit == me {
                let answer = self.replica.promise(&mut self.env, hash, &op, now);
                self.note_promised(work, owner, &answer, now);
                continue;
            }
            op.value = value || work.values;
            if self.env.push(owner, Lane::Data, call, &PeerOp::Prepare(op)) {
                work.open |= bit;
                value &= self.env.is_slow(owner);
            } else {
                work.lost |= bit;
            }
        }
    }

    /// Records an owner's response in a Look or Prepare round.
    pub(super) fn note_promised(
        &mut self,
        work: &mut ChangeWork,
        node: NodeIx,
        answer: &Answer<'_>,
        now: UnixMs,
    ) {
        let bit = work.targets.bit(node);
        match *answer {
            Answer::Promised { held, .. } => {
                if work.round == Round::Prepare && work.line == Some(node) {
                    work.line = None;
                }
                if held.is_none_or(|held| held.version.is_credible(now)) {
                    self.note_told(work, node, answer);
                }
            }
            // The owner knows of a clear that we do not. The others may still form a quorum.
            Answer::Refused(Refusal::Skewed) if node != self.env.view.me() => {
                work.lost |= bit;
                work.heard = false;
            }
            // It will not be the first owner, but may be needed for a quorum.
            Answer::Refused(Refusal::Behind) => {
                work.lost |= bit;
                work.unasked |= bit;
            }
            Answer::Refused(Refusal::Busy) => {
                work.promised &= !bit;
                work.refused = true;
                self.replica.lines_mut().note_refusal(work.hash, None, now);
            }
            Answer::Stale { version, .. } if version.is_credible(now) => {
                work.refused = true;
                self.env.local.observe(version);
            }
            _ => {}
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
            self.env.operations.collected_bytes -= work.newest_bytes();
            let room = COLLECTED_BYTES_MAX.saturating_sub(self.env.operations.collected_bytes);
            let newest = match node == self.env.view.me() {
                true => Best::local(&held, node),
                false => Best::from_held(&held, node, room),
            };
            self.env.operations.collected_bytes += newest.bytes();
            work.newest = Some(newest);
        } else if known == Some(stamp)
            && let Some(newest) = &mut work.newest
        {
            newest.made_from = newest.made_from.or(held.made_from);
            if held.body == HeldBody::Tombstone {
                // A tag invalidated the item, and not all owners know yet.
                self.env.operations.collected_bytes -= newest.bytes();
                (newest.body, newest.expires_at) = (BestBody::Tombstone, held.expires_at);
            }
        }
        match known {
            Some(known) if known > stamp => {}
            Some(known) if known == stamp => work.same |= surely,
            _ => work.same = surely,
        }
    }

    /// The owners that count towards proving the newest item.
    pub(super) fn proofs(&self, work: &ChangeWork, now: UnixMs) -> u32 {
        let Some(newest) = &work.newest else {
            return work.absent;
        };
        match newest.expires_at {
            _ if newest.is_denial() && planted(Mutation::AbsenceUnconfirmed) => work.done,
            // Without floors, an expired item leaves no trace, and owners remove it at different times.
            Some(at) if at <= now && !self.env.view.has_floors() => work.same | work.absent,
            _ => work.same,
        }
    }

    /// Decides the next step once the newest item is proven.
    pub(super) fn answer_by_newest(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        if let Some(unconfirmed) = work.unconfirmed {
            return self.learn_fate(command, work, unconfirmed, now);
        }
        let newest = work.newest.as_ref();
        if command.action.reads() {
            let is_here = newest.is_none_or(|newest| {
                !newest.is_visible(now) || self.env.value_of(command, newest, now).is_some()
            });
            if is_here {
                return Step::Found;
            }
            return work.again_with_values();
        }
        match self.make(command, newest, now) {
            Some(Err(unchanged)) => {
                Step::Unchanged(self.add_unchanged_followers(command, work, unchanged, now))
            }
            Some(Ok(_)) => Step::Ask(Round::Prepare),
            None => work.again_with_values(),
        }
    }

    /// Turns a change's result into the item to write: decides whether it is kept, and runs the
    /// followers.
    pub(super) fn complete<'a>(
        &mut self,
        request: &Request<'_>,
        work: &mut ChangeWork,
        mut made: Made<'a>,
        now: UnixMs,
    ) -> Result<Made<'a>, NoRoom> {
        let newest = work.newest.as_ref();
        let kept = newest.filter(|newest| newest.is_kept_value(now));
        self.protect(
            request.key,
            &mut made,
            kept.map(Best::resident),
            work.full,
            now,
        )?;
        Ok(self.add_followers(request, work, made, now))
    }

    pub(super) fn after_promises(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        if work.unasked != 0 && work.open == 0 && work.done | work.lost != 0 {
            // The first owner has promised or is unreachable: ask the rest.
            self.ask_to_promise(command, work, work.unasked, now);
        }
        if !work.suffices(work.done) {
            let is_refused = work.unasked != 0 && work.open == 0;
            return match self.is_worth_waiting(work, work.done) && !is_refused {
                true => Step::Wait,
                false => work.again(),
            };
        }
        if !self.weigh_denials(work, now) {
            return work.await_verdict();
        }
        if !self.may_write(command, work, now) {
            return Step::Ask(Round::Look);
        }
        let newest = work.newest.as_ref();
        let made = match self.make(command, newest, now) {
            Some(Ok(made)) => {
                work.renews = false;
                match self.complete(command, work, made, now) {
                    Ok(made) => Some(made),
                    Err(NoRoom) => return Step::Done(Outcome::NoRoomForLock),
                }
            }
            // An unmet condition is final only once the unconfirmed write is superseded.
            Some(Err(_)) if work.unconfirmed.is_some() => {
                work.renews = true;
                self.renewed(command, newest, now)
            }
            None if work.unconfirmed.is_some() => None,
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
            Some(made) => self.have_accepted(command, work, &made, now),
            None => work.again_with_values(),
        }
    }
}
