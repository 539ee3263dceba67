//! What a change does with the newest item that the owners have reported.

use super::contention::Setback;
use super::group::Outcomes;
use super::making::{make, renewed};
use super::protection::{NoRoom, protect};
use super::state::{ChangeWork, Phase, Request, Step};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Best, BestBody, Env};
use crate::cluster::pubsub::Messages;
use crate::cluster::replica::Here;
use crate::commands::change::{Made, Unchanged};
use crate::commands::{Action, Command, Outcome};

impl ChangeWork {
    /// Decides the next step once the newest item is proven.
    pub(super) fn answer_by_newest(
        &mut self,
        env: &mut Env,
        command: &Request<'_>,
        now: UnixMs,
    ) -> Step {
        if let Some(unconfirmed) = self.op.unconfirmed {
            return self.learn_fate(env, command, unconfirmed, now);
        }
        let newest = self.survey.newest.as_ref();
        if command.action.reads() {
            let is_here = newest
                .filter(|it| it.is_visible(now))
                .is_none_or(|newest| match newest.body {
                    BestBody::Reply(_) => true,
                    _ if newest.is_stub() => !matches!(command.action, Action::Query(_)),
                    _ => env.value_of(command, newest, now).is_some(),
                });
            return if is_here {
                Step::Found
            } else {
                self.fetch(env, command)
            };
        }
        match self.make(env, command, now) {
            Some(Err(unchanged)) => {
                Step::Unchanged(self.add_unchanged_followers(env, command, unchanged, now))
            }
            Some(Ok(_)) => Step::Ask(Phase::Prepare),
            None => self.fetch(env, command),
        }
    }

    /// What the change makes of the newest item. `None` for a read, or if a needed value is remote.
    fn make<'a>(
        &mut self,
        env: &Env,
        command: &'a Request<'_>,
        now: UnixMs,
    ) -> Option<Result<Made<'a>, Unchanged>> {
        match self.delegated(env, command) {
            None if self.delegates_for_followers(env, command, now) => None,
            None => make(env, command, self.survey.newest.as_ref(), now),
            decided => decided,
        }
    }

    /// Turns a change's result into the item to write: decides whether it is kept, and runs the
    /// followers.
    pub(super) fn complete<'a>(
        &mut self,
        env: &mut Env,
        request: &Request<'_>,
        (mut made, before): (Made<'a>, Outcomes),
        now: UnixMs,
    ) -> Result<Made<'a>, NoRoom> {
        let newest = self.survey.newest.as_ref();
        let kept = newest.filter(|newest| newest.is_kept_value(now));
        protect(
            env,
            request.key,
            &mut made,
            kept.map(Best::resident),
            self.survey.full,
            now,
        )?;
        self.op.events = Messages::default();
        let replaced = (request.key, || newest.map(Best::resident));
        env.events.stage(&mut self.op.events, replaced, &made, now);
        Ok(self.add_followers(env, request, (made, before), now))
    }

    /// Whether an owner knows of a recent invalidation that this node does not. It may cover the change's sources.
    fn awaits_invalidation(&self, env: &Env, command: &Command<'_>, now: UnixMs) -> bool {
        let is_news = |newest: &Best| {
            newest.origin == Origin::CLEAR
                && newest.version > Version::at(now)
                && env.local.shard().keeps(command.key, newest.version)
        };
        self.survey.newest.as_ref().is_some_and(is_news)
            && matches!(&command.action, Action::Change(_, change) if change.inputs().sources)
    }

    pub(super) fn after_promises(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        debug_assert!(self.ballot.version.is_conditional());
        if self.survey.unasked.any()
            && self.round.votes.open.is_empty()
            && self.round.votes.may_have_effect()
        {
            // The first owner has promised or is unreachable: ask the rest.
            self.ask_to_promise(here, command, self.survey.unasked);
        }
        if self.transaction.is_some()
            && let Some(step) = self.ask_for_keys(here, command)
        {
            return step;
        }
        if !self.suffices(self.round.votes.done) {
            let is_refused = self.survey.unasked.any() && self.round.votes.open.is_empty();
            return match self.is_worth_waiting(here.env, self.round.votes.done) && !is_refused {
                true => Step::Wait,
                false => {
                    // The withdrawal and the next ballot travel together, so the key stays reserved.
                    if self.round.votes.is_outrun && self.round.votes.done.any() {
                        self.op.contention.note(Setback::Interrupted);
                    }
                    self.again()
                }
            };
        }
        if !self.weigh_denials(here.env, here.now) {
            return self.await_verdict();
        }
        if self.awaits_room(here.env) {
            return Step::Wait;
        }
        if self.transaction.is_some() {
            return self.transact(here, command);
        }
        if !self.may_write(here.env, command, here.now) {
            return Step::Ask(Phase::Look);
        }
        if self.awaits_invalidation(here.env, command, here.now) {
            return Step::Pause;
        }
        let decided = self.make(here.env, command, here.now);
        let of_follower = match decided {
            Some(Err(unchanged)) if self.op.unconfirmed.is_none() => {
                self.write_of_follower(here.env, command, unchanged, here.now)
            }
            _ => None,
        };
        // A follower's lock that has no room fails alone, in its own turn.
        let of_follower =
            of_follower.and_then(|it| self.complete(here.env, command, it, here.now).ok());
        let newest = self.survey.newest.as_ref();
        let made = match decided {
            _ if of_follower.is_some() => {
                self.op.renews = false;
                of_follower
            }
            Some(Ok(made)) => {
                self.op.renews = false;
                match self.complete(here.env, command, (made, Vec::new()), here.now) {
                    Ok(made) => Some(made),
                    Err(NoRoom) => return Step::Done(Outcome::NoRoomForLock),
                }
            }
            // An unmet condition is final only once the unconfirmed write is superseded.
            Some(Err(_)) if self.op.unconfirmed.is_some() => {
                self.op.renews = true;
                renewed(here.env, command, newest, here.now)
            }
            None if self.op.unconfirmed.is_some() => None,
            _ if let Some(disputed) = self.op.settles => {
                if newest.is_some_and(|newest| newest.version > disputed && !newest.is_denial()) {
                    // A write has ended the dispute, and must keep its version.
                    return Step::Done(Outcome::Missing);
                }
                self.op.renews = true;
                renewed(here.env, command, newest, here.now)
            }
            _ if self.suffices(self.proofs()) => {
                self.spread_denial(here.env, command.key);
                return self.answer_by_newest(here.env, command, here.now);
            }
            _ if self.op.renews => renewed(here.env, command, newest, here.now),
            // Plain writes would outrun a write-back too.
            _ if self.op.contention.reserves() && (decided.is_some() || command.action.reads()) => {
                self.op.renews = true;
                renewed(here.env, command, newest, here.now)
            }
            Some(Err(_)) => return Step::Ask(Phase::Look),
            None => None,
        };
        match made {
            Some(made) if self.has_base_for(here, command.key, &made) => {
                self.have_accepted(here, command, &made)
            }
            Some(_)
                if (self.round.votes.open
                    & !here
                        .env
                        .slow_among(&self.survey.targets, self.round.votes.open))
                .any() =>
            {
                Step::Wait
            }
            Some(_) => self.await_base(),
            None => self.fetch(here.env, command),
        }
    }
}
