//! Changes and reads of a rope or a large string that this node lacks. Owners report only its stub.
//!
//! An owner that has the newest item computes the change and its followers, or the reply to a query
//! (`replica::runs`). This node still commits the result, so a stalled owner costs a hedge and leaves
//! no outcome unknown. What an owner cannot compute is done here, on the whole value. Transactions on
//! several keys are computed in the same way.

use std::collections::VecDeque;
use std::sync::Arc;

use super::register::Register;
use super::step::Request;
use crate::bytes::{Reader, put_part};
use crate::clock::Version;
use crate::cluster::env::{Best, Call, Env, Lane, OwnerSet, PeerAnswer, Stamp, Targets};
use crate::cluster::message::{Answer, HeldBody, PeerOp, QueryOp};
use crate::cluster::replica::Here;
use crate::cluster::replica::runs::{Decision, put_change, read_result};
use crate::cluster::view::NodeIx;
use crate::commands::transaction::record_key;
use crate::commands::{Action, Change, Command, Transact, WHOLE, WHOLE_AGAIN};
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;

/// No follower joins a request of this size.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;

/// One round's requests to compute.
#[derive(Debug, Default)]
pub struct Delegation {
    open: OwnerSet,
    tried: OwnerSet,
    /// The last answer: the item that it was computed from, and the results.
    answer: Option<(Stamp, Vec<u8>)>,
    /// What the first change and some followers have made of that item.
    decisions: VecDeque<Decision>,
    /// For transactions: the items of their keys when the first owner was asked.
    stamps: Option<Vec<Option<Stamp>>>,
    /// For transactions: the owners to which `open` and `tried` refer.
    site: Option<Targets>,
}

impl Delegation {
    pub fn clear(&mut self) {
        if self.tried.any() || self.stamps.is_some() {
            *self = Self::default();
        }
    }

    /// The owners that are computing.
    pub fn open(&self) -> OwnerSet {
        self.open
    }

    /// Whether one of those is slow.
    pub fn awaits_slow_owner(&self, env: &Env, register: &Register) -> bool {
        env.slow_among(self.owners(register), self.open).any()
    }

    fn owners<'a>(&'a self, register: &'a Register) -> &'a Targets {
        self.site.as_ref().unwrap_or(register.targets())
    }

    /// The first change's decision, if an owner has computed it from the `newest` item.
    pub fn first(
        &mut self,
        env: &Env,
        first: &Request<'_>,
        newest: Option<Stamp>,
    ) -> Option<Decision> {
        self.decisions.clear();
        let answer = self.answer.as_ref();
        let (_, results) =
            answer.filter(|it| Some(it.0) == newest || planted(Mutation::RunOnAnyBase))?;
        // A reply counts only with the write of the same run, so both are taken over in one step.
        let mut reader = Reader(results);
        let actions = first
            .followers(env, first.count_followers())
            .map(|command| command.action);
        for action in [first.action.map(Clone::clone)].into_iter().chain(actions) {
            let Ok((decision, report)) = read_result(&mut reader) else {
                break;
            };
            if let Action::Change(_, Change::Decided(it)) = action
                && let Err(unchanged) = it.adopt(report)
            {
                // The later ones were computed from its write.
                self.decisions.push_back(Err(unchanged));
                break;
            }
            self.decisions.push_back(decision);
        }
        self.next()
    }

    /// The decision of the next follower.
    pub fn next(&mut self) -> Option<Decision> {
        self.decisions.pop_front()
    }

    /// Has an owner compute a change or a query, or else send the whole value.
    pub fn ask_for_change(
        &mut self,
        env: &mut Env,
        call: Call,
        register: &Register,
        first: &Request<'_>,
    ) {
        while let Some(owner) = self.whom_to_ask(env, register, register.survey().have) {
            let mut changes = Vec::new();
            let op = |request| QueryOp {
                key: first.key,
                request,
                unless_behind: false,
            };
            let op = match &first.action {
                Action::Query(request) => PeerOp::Query(op(request.bytes())),
                Action::Change(condition, change)
                    if put_change(&mut changes, *condition, change) =>
                {
                    for follower in first.followers(env, first.count_followers()) {
                        let has_room = changes.len() < REQUEST_BYTES_MAX;
                        if !matches!(&follower.action, Action::Change(condition, change) if has_room && put_change(&mut changes, *condition, change))
                        {
                            break;
                        }
                    }
                    PeerOp::Run(op(&changes))
                }
                Action::Change(..) => PeerOp::Query(op(WHOLE_AGAIN)),
                _ => PeerOp::Query(op(WHOLE)),
            };
            if self.ask_owner(env, call, owner, &op) {
                return;
            }
        }
    }

    /// Whether the keys of the transactions still have the items on which an owner was first asked to run them.
    pub fn is_current(&mut self, stamps: Vec<Option<Stamp>>) -> bool {
        *self.stamps.get_or_insert_with(|| stamps.clone()) == stamps
    }

    /// What an owner has made of the transactions.
    pub fn take_results(&mut self) -> Option<Vec<u8>> {
        self.answer.take().map(|(_, results)| results)
    }

    /// Has an owner of a key run transactions on these `items`. It must be among those that `have` the other ones.
    pub fn ask_for_transactions(
        &mut self,
        env: &mut Env,
        call: Call,
        (site, ballot): (&Register, Version),
        (items, have): (&[u8], OwnerSet),
        members: &[Arc<dyn Transact>],
    ) {
        self.site = Some(*site.targets());
        let key = record_key(site.hash().partition());
        while let Some(owner) = self.whom_to_ask(env, site, have) {
            let (mut request, mut own) = (ballot.get().to_le_bytes().to_vec(), Vec::new());
            put_part(&mut request, items);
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
            let op = QueryOp {
                key,
                request: &request,
                unless_behind: false,
            };
            self.ask_owner(env, call, owner, &PeerOp::Run(op));
        }
    }

    /// The next owner among those that `have` the item, unless a prompt one is computing already.
    fn whom_to_ask(
        &self,
        env: &Env,
        register: &Register,
        have: OwnerSet,
    ) -> Option<(OwnerSet, NodeIx)> {
        let targets = register.targets();
        let untried = have & !self.tried & !register.own_bit(env);
        let prompt = untried & !env.slow_among(targets, untried);
        let whom = match self.open {
            OwnerSet::NONE if prompt.is_empty() => untried,
            open => prompt.when(!register.has_prompt(env, open)),
        };
        targets.among(whom).next()
    }

    /// Returns whether the request was sent.
    fn ask_owner(
        &mut self,
        env: &mut Env,
        call: Call,
        (bit, owner): (OwnerSet, NodeIx),
        op: &PeerOp<'_>,
    ) -> bool {
        self.tried |= bit;
        let is_sent = env.push(owner, Lane::Data, call, op);
        if is_sent {
            env.counters.hedges += u64::from(self.open.any());
            self.open |= bit;
        }
        is_sent
    }

    /// Records an owner's answer, or the failure of the call (`None`).
    pub fn note_answer(
        &mut self,
        env: &mut Env,
        register: &mut Register,
        node: NodeIx,
        op: &PeerOp<'_>,
        peer: Option<&PeerAnswer<'_>>,
    ) {
        self.open &= !self.owners(register).bit(node);
        let Some(Answer::Read {
            held: Some(held), ..
        }) = peer.map(|it| it.answer)
        else {
            return;
        };
        let is_newest = |it: Stamp| it == held.stamp() || planted(Mutation::RunOnAnyBase);
        let is_newest = register.stamp().is_some_and(is_newest);
        match (op, held.body) {
            (PeerOp::Run(op), HeldBody::Reply(results)) if is_newest || is_record(op.key) => {
                self.answer = Some((held.stamp(), results.to_vec()))
            }
            (PeerOp::Query(_), HeldBody::Reply(_) | HeldBody::Value(_)) if is_newest => {
                register.note_fetched(env, held)
            }
            _ => {}
        }
    }
}

/// Whether an owner should compute a change that could do with a stub, because its followers cannot.
pub fn delegates_for_followers(here: &Here<'_>, first: &Request<'_>, register: &Register) -> bool {
    let may_delegate = |command: &Command<'_>| {
        matches!(&command.action, Action::Change(condition, change)
            if put_change(&mut Vec::new(), *condition, change))
    };
    let needs_elements = |command: Command<'_>| matches!(command.action, Action::Change(_, Change::Decided(it)) if it.inputs().elements);
    let followers = || first.followers(here.env, first.count_followers());
    register.visible(here.now).is_some_and(Best::is_stub)
        && followers().take_while(may_delegate).any(needs_elements)
        && may_delegate(first)
}
