//! Takes an operation through its rounds. Only this file chooses between a change's rounds and a transaction's.

use super::change::KeyChange;
use super::proposer::Proposer;
use super::step::{Phase, Request, Step};
use super::tours::is_next_beside;
use super::transaction::Transaction;
use crate::cluster::env::{Env, PeerAnswer, Wait};
use crate::cluster::message::PeerOp;
use crate::cluster::quorum::spread::Committed;
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Turn;
use crate::cluster::view::NodeIx;
use crate::commands::{Action, Change, Command, Outcome};
use crate::hash::KeyHash;
use crate::namespace::is_record;

/// The most finished changes whose memory a core keeps for new ones: under a megabyte.
const SPARE_MAX: usize = 1024;

/// Blank changes.
pub type Spare = Vec<Box<KeyChange>>;

#[derive(Debug)]
pub enum Rounds {
    Change(Box<KeyChange>),
    Transaction(Box<Transaction>),
}

impl Rounds {
    pub fn of(command: &Command<'_>, spare: &mut Spare) -> Self {
        match command.action {
            Action::Change(_, Change::Transaction(_)) => Self::Transaction(Box::default()),
            _ => Self::Change(spare.pop().unwrap_or_default()),
        }
    }

    /// Frees what the owners have reported, and names the keys that a transaction has held.
    pub fn end(mut self, env: &mut Env, spare: &mut Spare, is_free: impl FnMut(KeyHash)) {
        self.proposer_mut().register.replace_newest(env, None);
        match self {
            Self::Change(mut change) if spare.len() < SPARE_MAX => {
                *change = KeyChange::default();
                spare.push(change);
            }
            Self::Change(_) => {}
            Self::Transaction(transaction) => transaction.end(env, is_free),
        }
    }

    pub fn proposer(&self) -> &Proposer {
        match self {
            Self::Change(it) => &it.proposer,
            Self::Transaction(it) => &it.proposer,
        }
    }

    pub fn proposer_mut(&mut self) -> &mut Proposer {
        match self {
            Self::Change(it) => &mut it.proposer,
            Self::Transaction(it) => &mut it.proposer,
        }
    }

    /// Runs rounds until the operation has to wait, pause or end. Never returns [`Step::Ask`]. `first` is the step that
    /// its attempt has chosen.
    #[inline(always)]
    pub fn run(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        mut first: Option<Step>,
    ) -> Step {
        loop {
            let step = match first.take().unwrap_or_else(|| self.step(here, request)) {
                step @ (Step::Wait | Step::Decided(_)) => return step,
                Step::Sent => continue,
                // A rewrite and the head of its key's queue would otherwise outbid each other, in step and for ever.
                Step::Ask(Phase::Start)
                    if !request.is_queued && self.proposer().phase() == Phase::Accept =>
                {
                    Step::Pause
                }
                step => step,
            };
            let proposer = self.proposer_mut();
            proposer.register.end_round(&mut proposer.contention);
            let stays = proposer.contention.keeps_place(&step);
            self.give_back(here, request, !stays);
            let goes_on = matches!(step, Step::Defer | Step::Ask(Phase::Look | Phase::Prepare));
            if goes_on && self.proposer().is_overdue(here.env, request) {
                return self.proposer().give_up();
            }
            // A transaction that waits for its record would hold up the changes in the lines of its keys.
            let asks_now =
                matches!(step, Step::Ask(Phase::Prepare)) && !self.proposer().awaits_tour(request);
            if let (Self::Transaction(it), false) = (&mut *self, asks_now) {
                it.leave_lines_of_keys(here);
            }
            let phase = match step {
                Step::Ask(Phase::Prepare) if self.proposer().awaits_tour(request) => Phase::Turn,
                Step::Ask(phase) => phase,
                _ => return step,
            };
            self.proposer_mut().begin_round(here.env, phase);
            match (phase, &mut *self) {
                (Phase::Start | Phase::Turn, _) => {}
                (Phase::Inquire, any) => any.proposer_mut().begin_inquiry(here.env, request.key),
                (_, Self::Change(it)) => it.ask(here, request),
                (_, Self::Transaction(it)) => it.ask(here, request),
            }
        }
    }

    #[inline(always)]
    fn step(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        let votes = self.proposer().register.votes();
        debug_assert!(
            (votes.open & votes.done).is_empty(),
            "an owner answers a round once"
        );
        match self.proposer().phase() {
            Phase::Start if let Some(step) = self.await_start(here, request) => return step,
            Phase::Turn if request.turn == Turn::Open => return Step::Ask(Phase::Start),
            Phase::Turn if self.proposer().awaits_tour(request) => return Step::Wait,
            _ => {}
        }
        match self {
            Self::Change(it) => it.step(here, request),
            Self::Transaction(it) => it.step(here, request),
        }
    }

    /// `None` if the operation may start now.
    fn await_start(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Option<Step> {
        debug_assert!(
            !self.proposer().is_inquiring(),
            "no restart ends an inquiry"
        );
        let slot = self.proposer().slot();
        // The wakeup may have been meant for the slot's previous change.
        if request.is_queued && !request.queues.is_first(request.hash, slot) {
            return Some(Step::Wait);
        }
        if request.is_queued && request.batch.is_finished(here.env.operations.place(slot).1) {
            // An earlier command of its batch has taken it along.
            return Some(Step::Done(Outcome::PutOff));
        }
        // A restart may have interrupted a Prepare round.
        self.give_back(here, request, false);
        // The other owners have that hold too, and would only be asked again and again.
        if matches!(self, Self::Change(_))
            && (here.replica.key_holds_mut()).await_brief_hold(here.env, request.hash)
        {
            here.env.operations.renew_call(slot);
            here.env.operations.pause(slot);
            return Some(Step::Wait);
        }
        self.proposer_mut()
            .awaits_room(here.env)
            .then_some(Step::Wait)
    }

    /// Withdraws unused promises, which would make other nodes wait for their timeout.
    #[inline(always)]
    fn give_back(&mut self, here: &mut Here<'_>, request: &Request<'_>, leaves_lines: bool) {
        if let Self::Transaction(it) = self {
            it.withdraw_keys(here);
        }
        self.proposer_mut().register.withdraw(here, request.key);
        if leaves_lines && let Self::Transaction(it) = self {
            it.leave_lines_of_keys(here);
        }
        if leaves_lines || request.turn != Turn::Open {
            self.proposer_mut().register.leave_line(here, request.key);
        }
    }

    /// Whether another node's ballot would get in the way of the present round.
    pub fn needs_turn(&self, here: &Here<'_>) -> bool {
        let proposer = self.proposer();
        match (self, proposer.phase()) {
            (_, Phase::Prepare) | (Self::Transaction(_), Phase::Accept) => true,
            (Self::Transaction(it), Phase::Install) if it.is_moving() => true,
            (_, Phase::Accept | Phase::Install) => is_next_beside(here, proposer.register.hash()),
            _ => false,
        }
    }

    /// Whether a client's write is on its way to the owners.
    pub fn is_writing(&self) -> bool {
        self.proposer().phase() == Phase::Accept
            && !matches!(self, Self::Transaction(it) if it.only_reads())
    }

    /// Records an owner's response.
    pub fn note_answer(&mut self, here: &mut Here<'_>, op: &PeerOp<'_>, peer: &PeerAnswer<'_>) {
        if !(self.proposer_mut()).note_aside(here.env, peer.node, op, Some(peer)) {
            match self {
                Self::Change(it) => it.note_answer(here, op, peer),
                Self::Transaction(it) => it.note_answer(here, op, peer),
            }
        }
    }

    /// Records a failed call, which the owner may still have executed.
    pub fn note_failure(&mut self, env: &mut Env, node: NodeIx, op: &PeerOp<'_>) {
        if self.proposer_mut().note_aside(env, node, op, None) {
            return;
        }
        match self {
            Self::Transaction(it) if !op.key().is_some_and(is_record) => {
                it.note_failure_of_key(env, node, op)
            }
            _ => {
                let register = &mut self.proposer_mut().register;
                let bit = register.targets().bit(node);
                register.note_heard(bit);
                register.lose(bit, op.write());
            }
        }
    }

    /// Whether a slow owner has yet to answer anything.
    pub fn awaits_slow_owner(&self, env: &Env) -> bool {
        let Proposer {
            register,
            delegation,
            ..
        } = self.proposer();
        env.slow_among(register.targets(), register.votes().open)
            .any()
            || delegation.awaits_slow_owner(env, register)
            || matches!(self, Self::Transaction(it) if it.awaits_slow_owner(env))
    }

    /// See [`Transaction::awaited_holders`].
    pub fn awaited_holders(&self) -> impl Iterator<Item = Wait> {
        let transaction = match self {
            Self::Change(_) => None,
            Self::Transaction(it) => Some(it),
        };
        transaction.into_iter().flat_map(|it| it.awaited_holders())
    }

    /// Announces the write, and returns what its reply has to wait for. `followers` are the batches that share it.
    pub fn commit(&mut self, env: &mut Env, followers: Vec<usize>) -> Committed {
        let (version, owed) = match self {
            Self::Change(it) => (it.proposer.register.ballot(), Vec::new()),
            Self::Transaction(it) => it.spreading(),
        };
        let follows_lapse = self.proposer().has_lost_tour();
        let Proposer {
            register, group, ..
        } = self.proposer_mut();
        group.commit(env, register.hash());
        Committed {
            targets: *register.targets(),
            version,
            open: register.votes().open,
            owed,
            follows_lapse,
            missed: register.take_missed(),
            followers,
        }
    }
}
