//! What a change does with the newest item that the owners have reported.

use super::KeyChange;
use crate::clock::Origin;
use crate::cluster::env::{Best, BestBody};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::delegation::delegates_for_followers;
use crate::cluster::paxos::deltas::DELTA_BYTES_MIN;
use crate::cluster::paxos::group::{Basis, Group, Outcomes};
use crate::cluster::paxos::making::{make, renewed};
use crate::cluster::paxos::protection::NoRoom;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::replica::Here;
use crate::commands::change::{Made, Unchanged};
use crate::commands::{Action, Outcome};

impl KeyChange {
    /// Decides the next step once the newest item is proven.
    pub(super) fn answer_by_newest(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        if let Some(step) = self.learn_fate(here, request) {
            return step;
        }
        if request.action.reads() {
            let is_here = |newest: &Best| match newest.body {
                BestBody::Reply(_) => true,
                _ if newest.is_stub() => !matches!(request.action, Action::Query(_)),
                _ => here.env.value_of(request, newest, here.now).is_some(),
            };
            return match self.proposer.register.visible(here.now).is_none_or(is_here) {
                true => Step::Found,
                false => self.fetch(here, request),
            };
        }
        match self.make(here, request) {
            Some(Err(unchanged)) => {
                let (group, basis) = self.group();
                Step::Unchanged(group.add_unchanged_followers(here, request, basis, unchanged))
            }
            Some(Ok(_)) => Step::Ask(Phase::Prepare),
            None => self.fetch(here, request),
        }
    }

    /// What the proven item tells of an unconfirmed write, if there is one.
    fn learn_fate(&mut self, here: &Here<'_>, request: &Request<'_>) -> Option<Step> {
        let (unconfirmed, register) = (self.proposer.unconfirmed()?, &self.proposer.register);
        Some(if unconfirmed.has_succeeded(here, register) {
            let owners = register.survey().same;
            self.proposer.register.note_effective(owners);
            self.committed()
        } else if unconfirmed.is_superseded(here, register) {
            self.proposer.forget_unconfirmed();
            Step::Ask(Phase::Start)
        } else if self.proposer.may_write(here, request.key) {
            Step::Ask(Phase::Prepare)
        } else {
            Step::Done(Outcome::Unknown)
        })
    }

    /// What the change makes of the newest item. `None` for a read, or if a needed value is remote.
    fn make<'a>(
        &mut self,
        here: &Here<'_>,
        request: &'a Request<'_>,
    ) -> Option<Result<Made<'a>, Unchanged>> {
        let (register, delegation) = (&self.proposer.register, &mut self.proposer.delegation);
        match delegation.first(here.env, request, register.stamp()) {
            None if delegates_for_followers(here, request, register) => None,
            None => make(here.env, request, register.newest(), here.now),
            decided => decided,
        }
    }

    fn group(&mut self) -> (&mut Group, Basis<'_>) {
        let proposer = &mut self.proposer;
        let basis = Basis {
            newest: proposer.register.newest(),
            ballot: proposer.register.ballot(),
            full: proposer.register.survey().full,
            delegation: Some(&mut proposer.delegation),
        };
        (&mut proposer.group, basis)
    }

    /// See [`Group::complete`].
    fn complete<'a>(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        made: (Made<'a>, Outcomes),
    ) -> Result<Made<'a>, NoRoom> {
        let (group, basis) = self.group();
        group.complete(here, request, basis, made)
    }

    /// Gets what the operation needs of the newest item's value, which is on other nodes.
    fn fetch(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        let call = self.proposer.call(here.env);
        let (register, delegation) = (&self.proposer.register, &mut self.proposer.delegation);
        let votes = register.votes();
        if !register.newest().is_some_and(Best::is_stub) {
            // The other owners can form a quorum before the one that sends the value has answered.
            return match register.has_prompt(here.env, votes.open & votes.sources) {
                true => Step::Wait,
                false => self.proposer.again_with_values(),
            };
        }
        delegation.ask_for_change(here.env, call, register, request);
        if (votes.open | delegation.open()).any() {
            return Step::Wait;
        }
        if request.action.reads() {
            // No owner has that item any more. Changes that follow each other closely would starve the read.
            self.proposer.contention.note(Setback::Outrun);
        }
        self.proposer.again()
    }

    pub(super) fn after_promises(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        if self.proposer.take_sponsored()
            && let Some(step) = self.propose_in_turn(here, request)
        {
            return step;
        }
        self.proposer.ask_behind_first_owner(here, request);
        if let Some(step) = self.proposer.await_promises(here) {
            return step;
        }
        if !self.proposer.may_write(here, request.key) {
            return Step::Ask(Phase::Look);
        }
        let made = match self.make(here, request) {
            Some(Ok(made)) => {
                self.renews = false;
                match self.complete(here, request, (made, Vec::new())) {
                    Ok(made) => made,
                    Err(NoRoom) => return Step::Done(Outcome::NoRoomForLock),
                }
            }
            Some(Err(unchanged))
                if let Some(made) = self.write_of_follower(here, request, unchanged) =>
            {
                self.renews = false;
                made
            }
            decided => return self.without_write(here, request, decided.is_some()),
        };
        self.write_on_base(here, request, &made)
    }

    /// Proposes what the group makes of the sponsor's item. `None` if that takes the promises of a quorum.
    #[inline(never)]
    fn propose_in_turn(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Option<Step> {
        let base = self.proposer.register.newest()?;
        // Another sponsor may not have stored this write when the next patch or delta needs it. A local item has no bytes.
        let is_small = !base.is_stub() && base.bytes() < DELTA_BYTES_MIN;
        if base.origin >= Origin::DENIAL || !is_small || self.proposer.awaits_room(here.env) {
            return None;
        }
        let made = match self.make(here, request)? {
            Ok(made) => self.complete(here, request, (made, Vec::new())).ok()?,
            Err(unchanged) => match self.write_of_follower(here, request, unchanged) {
                Some(made) => made,
                // The Look travels ahead of the tour, and so finds the key at rest.
                None => return Some(Step::Ask(Phase::Look)),
            },
        };
        // A patch waits for a quorum's promises. Otherwise a tour outruns the owners that lack its base, and they pull whole ropes.
        (made.patch().is_none()).then(|| self.write(here, request, &made, true))
    }

    /// The write of a follower that can use the promises, which the first change has no use for.
    fn write_of_follower(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        unchanged: Unchanged,
    ) -> Option<Made<'static>> {
        if self.proposer.unconfirmed().is_some() {
            return None;
        }
        let (group, basis) = self.group();
        let made = group.write_of_follower(here, request, basis, unchanged)?;
        // A follower's lock that has no room fails alone, in its own turn.
        self.complete(here, request, made).ok()
    }

    /// Goes on with promises and nothing to write: it is a read, lacks the value, or its condition `is_unmet`.
    fn without_write(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        is_unmet: bool,
    ) -> Step {
        let (proposer, register) = (&self.proposer, &self.proposer.register);
        let has_ended = |disputed| {
            register
                .newest()
                .is_some_and(|it| it.version > disputed && !it.is_denial())
        };
        let renews = match request.settles {
            // An unmet condition is final only once the unconfirmed write is superseded.
            _ if proposer.unconfirmed().is_some() => is_unmet,
            // A write has ended the dispute, and must keep its version.
            Some(disputed) if has_ended(disputed) => return Step::Done(Outcome::Missing),
            Some(_) => true,
            None if register.is_proven() => {
                register.spread_denial(here, request.key);
                return self.answer_by_newest(here, request);
            }
            None if self.renews => true,
            // Plain writes would outrun a write-back too.
            None if register.is_reserved() && (is_unmet || request.action.reads()) => true,
            None if is_unmet => return Step::Ask(Phase::Look),
            None => false,
        };
        self.renews |= renews;
        match renews.then(|| renewed(here.env, request, register.newest(), here.now)) {
            Some(Some(made)) => self.write_on_base(here, request, &made),
            _ => self.fetch(here, request),
        }
    }

    /// Writes `made`, unless it is a patch that too few owners can apply. That would leave its outcome unknown.
    fn write_on_base(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        made: &Made<'_>,
    ) -> Step {
        let register = &self.proposer.register;
        if made.patch().is_none() || register.suffices(register.survey().have) {
            return self.write(here, request, made, false);
        }
        register.urge_to_pull(here, request.key, made);
        match register.has_prompt(here.env, register.votes().open) {
            true => Step::Wait,
            false => self.proposer.await_base(),
        }
    }
}
