//! Changes and reads of a rope or a large string that this node lacks. Owners report only its stub.
//!
//! An owner that has the newest item computes the change and its followers, or the reply to a query
//! (`replica::runs`). This node still commits the result, so a stalled owner costs a hedge and leaves
//! no outcome unknown. What an owner cannot compute is done here, on the whole value. Transactions on
//! several keys are computed in the same way.

use std::collections::VecDeque;
use std::sync::Arc;

use super::group::follower;
use super::state::{ChangeWork, Request, Step, TransactionKeys};
use crate::bytes::{Reader, put_part};
use crate::clock::UnixMs;
use crate::cluster::env::{Best, Call, Env, Lane, OwnerSet};
use crate::cluster::message::{Answer, HeldBody, PeerOp, QueryOp, WriteOp};
use crate::cluster::replica::Here;
use crate::cluster::replica::runs::{Decision, put_change, read_result};
use crate::cluster::view::NodeIx;
use crate::collections::patch::{HEAD_BYTES, Head};
use crate::commands::change::Made;
use crate::commands::{Action, Change, Command, Transact, WHOLE, WHOLE_AGAIN};
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Heat};

/// No follower joins a request of this size.
const REQUEST_BYTES_MAX: usize = 1 << 20;

impl ChangeWork {
    /// The first change's decision, if an owner has computed it from the newest item.
    pub(super) fn delegated(&mut self, env: &Env, first: &Request<'_>) -> Option<Decision> {
        let count = self.count_followers(first);
        let delegation = self.round.delegation.as_mut()?;
        let newest = self.survey.newest.as_ref().map(Best::stamp);
        let answer = delegation.answer.as_ref();
        let Some((_, results)) =
            answer.filter(|it| Some(it.0) == newest || planted(Mutation::RunOnAnyBase))
        else {
            delegation.decisions = None;
            return None;
        };
        // A reply counts only with the write of the same run, so both are taken over in one step.
        let (mut reader, mut decisions) = (Reader(results), VecDeque::new());
        let followers = (0..count).map_while(|at| follower(env, first, at));
        let actions = followers.map(|command| command.action);
        for action in [first.action.map(Clone::clone)].into_iter().chain(actions) {
            let Ok((decision, report)) = read_result(&mut reader) else {
                break;
            };
            if let Action::Change(_, Change::Decided(it)) = action
                && let Err(unchanged) = it.adopt(report)
            {
                // The later ones were computed from its write.
                decisions.push_back(Err(unchanged));
                break;
            }
            decisions.push_back(decision);
        }
        delegation.decisions = Some(decisions);
        delegation.next()
    }

    /// Whether an owner should compute a change that could do with a stub, because its followers cannot.
    pub(super) fn delegates_for_followers(
        &self,
        env: &Env,
        first: &Request<'_>,
        now: UnixMs,
    ) -> bool {
        let is_stub = |it: &Best| it.is_stub() && it.is_visible(now);
        let may_delegate = |command: &Command<'_>| {
            matches!(&command.action, Action::Change(condition, change)
                if !change.inputs().sources && put_change(&mut Vec::new(), *condition, change))
        };
        let needs_elements = |command: Command<'_>| matches!(command.action, Action::Change(_, Change::Decided(it)) if it.inputs().elements);
        self.survey.newest.as_ref().is_some_and(is_stub)
            && (0..self.count_followers(first))
                .map_while(|at| follower(env, first, at).filter(may_delegate))
                .any(needs_elements)
            && may_delegate(first)
    }

    /// Gets what the operation needs of the newest item's value, which is on other nodes.
    pub(super) fn fetch(&mut self, env: &mut Env, first: &Request<'_>) -> Step {
        if !self.survey.newest.as_ref().is_some_and(Best::is_stub) {
            // The other owners can form a quorum before the one that sends the value has answered.
            let coming = self.round.votes.open & self.round.votes.sources;
            return match coming & !env.slow_among(&self.survey.targets, coming) {
                OwnerSet::NONE => self.again_with_values(),
                _ => Step::Wait,
            };
        }
        let Some(owner) = self.whom_to_ask(env, self.survey.have) else {
            return if self.awaited().any() {
                Step::Wait
            } else {
                self.again()
            };
        };
        let mut request = Vec::new();
        let op = |request| QueryOp {
            key: first.key,
            request,
            unless_behind: false,
        };
        let op = match &first.action {
            Action::Query(request) => PeerOp::Query(op(request.bytes())),
            Action::Change(condition, change) if put_change(&mut request, *condition, change) => {
                for follower in
                    (0..self.count_followers(first)).map_while(|at| follower(env, first, at))
                {
                    let has_room = request.len() < REQUEST_BYTES_MAX;
                    if !matches!(&follower.action, Action::Change(condition, change) if has_room && put_change(&mut request, *condition, change))
                    {
                        break;
                    }
                }
                PeerOp::Run(op(&request))
            }
            Action::Change(_, change) if change.is_retry() => PeerOp::Query(op(WHOLE_AGAIN)),
            _ => PeerOp::Query(op(WHOLE)),
        };
        match self.ask_owner(env, owner, &op) {
            true => Step::Wait,
            false => self.fetch(env, first),
        }
    }

    /// The next owner among those that `have` the item, unless a prompt one is computing already.
    fn whom_to_ask(&mut self, env: &Env, have: OwnerSet) -> Option<(OwnerSet, NodeIx)> {
        let (targets, delegation) = (
            self.survey.targets,
            self.round.delegation.get_or_insert_default(),
        );
        let untried = have & !delegation.tried & !targets.bit(env.view.me());
        let prompt = untried & !env.slow_among(&targets, untried);
        let whom = match delegation.open {
            OwnerSet::NONE if prompt.is_empty() => untried,
            open if open == env.slow_among(&targets, open) => prompt,
            _ => OwnerSet::NONE,
        };
        targets.among(whom).next()
    }

    /// Returns whether the request was sent.
    fn ask_owner(
        &mut self,
        env: &mut Env,
        (bit, owner): (OwnerSet, NodeIx),
        op: &PeerOp<'_>,
    ) -> bool {
        let delegation = self.round.delegation.get_or_insert_default();
        delegation.tried |= bit;
        let is_sent = env.push(owner, Lane::Data, env.operations.call(self.slot), op);
        if is_sent {
            env.counters.hedges += u64::from(delegation.open.any());
            delegation.open |= bit;
        }
        is_sent
    }

    /// Has an owner run some transactions, and returns its results. Until it has, returns what to do: a
    /// step, or `None` to ask for the keys again.
    pub(super) fn run_elsewhere(
        &mut self,
        here: &mut Here<'_>,
        record: &[u8],
        (key_set, members): (&TransactionKeys, &[Arc<dyn Transact>]),
    ) -> Result<Vec<u8>, Option<Step>> {
        let (delegation, stamps) = (
            self.round.delegation.get_or_insert_default(),
            key_set.stamps(here.now),
        );
        if *delegation.stamps.get_or_insert_with(|| stamps.clone()) != stamps {
            // A late answer has reported a newer item.
            return Err(None);
        }
        if let Some((_, results)) = delegation.answer.take() {
            return Ok(results);
        }
        let (mut items, mut have) = (Vec::new(), self.survey.targets.all());
        let left_out = Vec::from_iter(
            key_set
                .keys
                .iter()
                .filter(|key| !key.put_item(here.env, &mut items, REQUEST_BYTES_MAX, here.now)),
        );
        left_out.iter().for_each(|key| have &= key.work.survey.have);
        while let Some(owner) = self.whom_to_ask(here.env, have) {
            let (mut request, mut own) =
                (self.ballot.version.get().to_le_bytes().to_vec(), Vec::new());
            put_part(&mut request, &items);
            for member in members {
                own.clear();
                if !member.delegate(&mut own) {
                    break;
                }
                put_part(&mut request, &own);
                if request.len() >= REQUEST_BYTES_MAX {
                    break;
                }
            }
            self.ask_owner(
                here.env,
                owner,
                &PeerOp::Run(QueryOp {
                    key: record,
                    request: &request,
                    unless_behind: false,
                }),
            );
        }
        if self
            .round
            .delegation
            .as_ref()
            .is_some_and(|it| it.open.any())
        {
            return Err(Some(Step::Wait));
        }
        // Each owner lacks one of the items.
        for key in left_out {
            key.renewed(here.env, here.now)
                .iter()
                .for_each(|made| key.work.urge_to_pull(here, &key.name, made));
        }
        Err(Some(self.await_base()))
    }

    /// Records an owner's answer to a request of [`ChangeWork::fetch`], or its failure.
    pub(super) fn note_fetched(
        &mut self,
        env: &mut Env,
        bit: OwnerSet,
        op: &PeerOp<'_>,
        answer: Option<&Answer<'_>>,
    ) {
        let newest_bytes = self.newest_bytes();
        let Some(delegation) = &mut self.round.delegation else {
            return;
        };
        delegation.open &= !bit;
        let Some(Answer::Read {
            held: Some(held), ..
        }) = answer
        else {
            return;
        };
        let newest = self
            .survey
            .newest
            .as_mut()
            .filter(|it| it.stamp() == held.stamp() || planted(Mutation::RunOnAnyBase));
        match (op, held.body, newest) {
            (PeerOp::Run(_), HeldBody::Reply(results), newest)
                if newest.is_some() || self.transaction.is_some() =>
            {
                delegation.answer = Some((held.stamp(), results.to_vec()))
            }
            (PeerOp::Query(_), HeldBody::Reply(_) | HeldBody::Value(_), Some(newest)) => {
                let fetched = Best::from_held(held, env.view.me(), usize::MAX);
                // Those of a string's stub have the mark of a patch.
                (newest.body, newest.attributes) = (fetched.body, fetched.attributes);
                env.operations.collected_bytes += newest.bytes();
                env.operations.collected_bytes -= newest_bytes;
            }
            _ => {}
        }
    }

    /// Whether a quorum has the base of what was `made`, if that is a patch. Otherwise the others are
    /// told to pull it: a patch that too few can apply would leave its outcome unknown.
    pub(super) fn has_base_for(&self, here: &mut Here<'_>, key: &[u8], made: &Made<'_>) -> bool {
        let has_base = made.patch().is_none() || self.suffices(self.survey.have);
        if !has_base {
            self.urge_to_pull(here, key, made);
        }
        has_base
    }

    /// Tells the owners that lack the base of a patch to pull it.
    fn urge_to_pull(&self, here: &mut Here<'_>, key: &[u8], made: &Made<'_>) {
        let Some((
            patch,
            Head {
                base: (version, origin),
                ..
            },
        )) = made
            .patch()
            .and_then(|patch| Some((patch, Head::of(patch)?)))
        else {
            return;
        };
        // No owner can store this write: it has that version, or lacks the base.
        let write = WriteOp {
            key,
            version,
            origin,
            value: Some(&patch[..HEAD_BYTES]),
            attributes: Attributes::of(&made.attributes),
            expires_at: made.expires_at,
            heat: Heat::UNKNOWN,
        };
        for (_, owner) in self
            .survey
            .targets
            .among(self.round.votes.done & !self.survey.have)
        {
            if owner == here.env.view.me() {
                here.replica.take_in(here.env, self.hash, &write, here.now);
            } else {
                here.env
                    .push(owner, Lane::Data, Call::Repair, &PeerOp::Apply(write));
            }
        }
    }

    /// What to do while too few owners have an item. Usually it is on its way to them.
    pub(super) fn await_base(&mut self) -> Step {
        match std::mem::replace(&mut self.op.lacked_base, true) {
            true => Step::Pause,
            false => self.again(),
        }
    }
}
