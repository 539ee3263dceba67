//! Transactions that read at ONE. They ask one owner of each key, this node if possible, and then ask again.
//!
//! An owner answers only if it would serve a plain read, and so not while a transaction that may write the key holds it.
//! All prompt owners have that hold before any has one of its writes. So if both rounds find the same items, those were all
//! current between them. Otherwise the transaction goes on like any other that reads (`reads`).

use super::{Transaction, queued_transactions};
use crate::clock::UnixMs;
use crate::cluster::env::{Env, Stamp, Targets};
use crate::cluster::paxos::register::{Ask, Role};
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::Outcome;
use crate::store::ValueView;

/// How often it starts over, because the items have changed, before it asks a quorum.
const GLANCES_MAX: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Glances {
    count: u8,
    /// What the first round has found, once the transaction has run on that.
    found: Option<Found>,
}

#[derive(Debug)]
struct Found {
    stamps: Vec<Option<Stamp>>,
    invalidations: u32,
    outcome: Outcome<ValueView<'static>>,
}

/// This node, or else the nearest prompt owner.
fn nearest_owner(env: &Env, targets: &Targets) -> Option<NodeIx> {
    let owners = targets.among(env.in_reach(targets) & targets.reading);
    let order = |&it: &NodeIx| (it != env.view.me(), env.is_slow(it), !env.view.is_near(it));
    owners.map(|(_, owner)| owner).min_by_key(order)
}

impl Transaction {
    pub(super) fn begin_glancing(&mut self) -> Step {
        self.glances.found = None;
        self.glances.count += 1;
        match self.glances.count <= GLANCES_MAX {
            true => Step::Ask(Phase::Glance),
            false => self.stop_glancing(),
        }
    }

    fn stop_glancing(&mut self) -> Step {
        self.proposer.restart();
        Step::Queue
    }

    /// Asks for the items, or in the second round for their stamps.
    pub(super) fn glance(&mut self, here: &mut Here<'_>, first: &Request<'_>) {
        let is_first = self.glances.found.is_none();
        if self.members.is_empty() {
            self.members.extend(queued_transactions(here.env, first, 0));
            self.members
                .iter()
                .for_each(|it| drop(self.keys.add_all(&**it)));
        }
        let ask = Ask {
            role: Role::KeyOfTransaction,
            is_alone: true,
            is_retry: true,
            wants_only_stamp: !is_first,
            takes_stub: self.members.iter().any(|it| it.works_on_parts()),
            ..Ask::default()
        };
        let call = self.proposer.call(here.env);
        self.owners.begin_round();
        for key in self.keys.iter_mut() {
            key.begin_survey(here, None, ask);
            let register = &mut key.register;
            let Some(owner) = nearest_owner(here.env, register.targets()) else {
                continue;
            };
            register.ask(here, call, &key.name, register.targets().bit(owner));
            self.owners.get(owner).owed += u32::from(register.votes().open.any());
        }
    }

    pub(super) fn after_glancing(&mut self, here: &mut Here<'_>) -> Step {
        if self
            .owners
            .open()
            .any(|(owner, _)| here.env.is_stalled(owner))
        {
            return self.stop_glancing();
        }
        if self.owners.open().next().is_some() {
            return Step::Wait;
        }
        if self
            .keys
            .iter()
            .any(|it| it.register.votes().done.is_empty())
        {
            return self.stop_glancing();
        }
        (self.keys.iter_mut()).for_each(|it| it.register.follow_denial(here.env));
        let (stamps, invalidations) = (self.stamps(here.now), here.env.local.invalidations());
        if let Some(found) = self.glances.found.take() {
            let is_same = (found.stamps, found.invalidations) == (stamps, invalidations);
            return match is_same {
                true => Step::Done(found.outcome),
                false => self.begin_glancing(),
            };
        }
        let outcome = match self.run_group(here) {
            Ok(outcomes) if matches!(outcomes[0], Outcome::PutOff) => {
                return Step::Done(outcomes[0]);
            }
            Ok(outcomes) => outcomes[0],
            Err(Some(step @ (Step::Wait | Step::Done(_)))) => return step,
            // It needs a whole value. The next round knows that.
            Err(None) if self.glances.count < GLANCES_MAX => {
                self.glances.count += 1;
                return Step::Ask(Phase::Glance);
            }
            Err(_) => return self.stop_glancing(),
        };
        debug_assert!(!self.keys.has_writes(), "only a reader is at ONE");
        self.glances.found = Some(Found {
            stamps,
            invalidations,
            outcome,
        });
        Step::Ask(Phase::Glance)
    }

    /// Each key's newest item, deleted or not. One that has expired counts as another.
    fn stamps(&self, now: UnixMs) -> Vec<Option<Stamp>> {
        let newest = self.keys.iter().map(|it| it.register.stamp());
        newest.chain(self.keys.stamps(now)).collect()
    }
}
