//! Reads at ONE that this core cannot answer: forwarded to one owner after another.
//!
//! A frame costs far more than a read in it, so a node asks as few peers as it can. It puts its peers
//! in a ring by their IDs, and asks the first owner that follows itself. With five nodes and three
//! replicas, two peers then have all the keys that it lacks. Each node is another's first choice, so
//! the load stays even.
//!
//! The choice ignores which frames are open. One node thus reads a key from one owner while that is
//! well, and does not see a write in progress come and go.

use super::reads::{NOBODY, asking};
use super::{Quorum, Work};
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Env, Lane, OwnerSet, Targets, found};
use crate::cluster::membership::State;
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::{NodeIx, View};
use crate::commands::{Command, Outcome};
use crate::hash::PartitionId;
use crate::store::ValueView;

/// The turn of owners that a forwarded read tries only after all others.
pub(super) const LAST_TURN: usize = 3;

/// A read that any one owner may answer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ForwardWork {
    /// The owners already tried.
    pub(super) tried: OwnerSet,
    /// How many of them have yet to answer.
    pub(super) open: usize,
    /// The owner that was asked last.
    pub(super) last: NodeIx,
    /// Whether an owner that may have the key failed or was unreachable.
    pub(super) failed: bool,
    /// Whether an owner declined because it may lack acknowledged writes.
    pub(super) met_behind: bool,
}

/// A peer's place in the ring of [`peers_in_ring_order`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Preference {
    /// How many peers come before it.
    pub(super) rank: usize,
    /// Whether it is in this node's zone.
    pub(super) is_near: bool,
}

/// The peers by ID, beginning after this node's.
pub(super) fn peers_in_ring_order(view: &View) -> Vec<NodeIx> {
    let own_id = view.node(view.me()).map(|me| &me.id);
    let mut peers: Vec<_> = view.nodes().filter(|(ix, _)| *ix != view.me()).collect();
    peers.sort_unstable_by_key(|&(_, node)| (Some(&node.id) < own_id, &node.id));
    peers.into_iter().map(|(ix, _)| ix).collect()
}

impl Quorum {
    pub fn start_forward<'a>(
        &mut self,
        env: &'a mut Env,
        replica: &Replica,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'a>>> {
        env.counters.forward_get += 1;
        let call = env.operations.next_call();
        let mut work = ForwardWork::default();
        if self.forward(env, command, &mut work, call) {
            self.wait(env, place, Work::Forward(work));
            return None;
        }
        if knows(env, replica, command, &work) {
            return Some(found(env.local.get_for(command, now)));
        }
        Some(unanswered(env, command.action.reads_again()))
    }

    /// Asks the next owner: same zone first, then slow ones; stalled, suspect or draining last. False if none is left.
    fn forward(
        &self,
        env: &mut Env,
        command: &Command<'_>,
        work: &mut ForwardWork,
        call: Call,
    ) -> bool {
        let (partition, op) = (command.hash.partition(), asking(command, true));
        while let Some((bit, owner, steps_in)) = self.next_owner(env, partition, work) {
            work.tried |= bit;
            if env.push(owner, Lane::Data, call, &op) {
                env.counters.read_primary_promote += u64::from(steps_in);
                (work.open, work.last) = (work.open + 1, owner);
                return true;
            }
            work.failed = true;
        }
        false
    }

    /// The best owner that is untried, its bit, and whether it steps in for a better one.
    fn next_owner(
        &self,
        env: &Env,
        partition: PartitionId,
        work: &ForwardWork,
    ) -> Option<(OwnerSet, NodeIx, bool)> {
        let mut best: Option<((usize, usize), OwnerSet, NodeIx)> = None;
        let mut first_rank = usize::MAX;
        for (position, &owner) in env.view.owners(partition).iter().enumerate() {
            let bit = OwnerSet::only(position);
            if owner == env.view.me() || (work.tried & bit).any() {
                continue;
            }
            let order = (self.turn_of(env, owner), self.preference(owner).rank);
            first_rank = first_rank.min(order.1);
            if best.is_none_or(|(best, ..)| order < best) {
                best = Some((order, bit, owner));
            }
        }
        let ((turn, rank), bit, owner) = best?;
        // Once an owner has declined, a quorum answers sooner than a stalled owner.
        if turn == LAST_TURN && work.met_behind {
            return None;
        }
        // Preferring a nearby owner does not count as a failover.
        let steps_in = work.tried.any() || rank > first_rank && turn > 0;
        Some((bit, owner, steps_in))
    }

    fn preference(&self, owner: NodeIx) -> Preference {
        self.preferences
            .get(owner.index())
            .copied()
            .unwrap_or_default()
    }

    /// An owner's place in the order of `forward`.
    fn turn_of(&self, env: &Env, owner: NodeIx) -> usize {
        let node = env.view.node(owner);
        let is_well = node.is_some_and(|node| node.state == State::Alive && !node.draining);
        match is_well && !env.is_stalled(owner) {
            false => LAST_TURN,
            true if env.is_slow(owner) => LAST_TURN - 1,
            true => usize::from(!self.preference(owner).is_near),
        }
    }

    /// Asks another owner too if a forwarded read waits for a stalled one. Returns whether it did.
    pub fn hedge_read(&mut self, env: &mut Env, slot: usize) -> bool {
        let Work::Forward(work) = &self.work[slot] else {
            return false;
        };
        let (mut work, call) = (*work, env.operations.call(slot));
        let (batch, index) = env.operations.place(slot);
        let Some(held) = env.operations.batches[batch].take() else {
            return false;
        };
        let command = held.batch.command(index);
        let owners = Targets::of(&env.view, command.hash.partition());
        let mut untried = owners.among(owners.reading & !work.tried);
        let is_prompt = |owner| owner != env.view.me() && self.turn_of(env, owner) < LAST_TURN;
        let asked = env.is_stalled(work.last)
            && untried.any(|(_, owner)| is_prompt(owner))
            && self.forward(env, &command, &mut work, call);
        env.operations.batches[batch] = Some(held);
        self.work[slot] = Work::Forward(work);
        asked
    }

    /// Tries the next owner after one could not answer.
    pub(super) fn forward_on(&mut self, here: &mut Here<'_>, slot: usize, failed: bool) {
        let call = here.env.operations.call(slot);
        let Work::Forward(work) = &mut self.work[slot] else {
            return;
        };
        let mut work = std::mem::take(work);
        work.failed |= failed;
        work.open -= 1;
        let (batch, index) = here.env.operations.place(slot);
        let Some(held) = here.env.operations.batches[batch].take() else {
            return;
        };
        let command = held.batch.command(index);
        let asked = self.forward(here.env, &command, &mut work, call);
        let knows = !asked && knows(here.env, here.replica, &command, &work);
        let is_counted = command.action.reads_again();
        here.env.operations.batches[batch] = Some(held);
        self.work[slot] = Work::Forward(work);
        if asked || work.open > 0 && !work.met_behind {
            return;
        }
        if work.met_behind {
            self.collect_instead(here, slot);
        } else if knows {
            self.finish_from_local(here, slot);
        } else {
            let outcome = unanswered(here.env, is_counted);
            self.finish(here, slot, outcome);
        }
    }
}

/// The outcome of a read that no owner has answered. An only copy counts as lost with its owner.
fn unanswered(env: &mut Env, is_counted: bool) -> Outcome<ValueView<'static>> {
    if env.view.replication() == 1 {
        env.counters.ownerless_misses += u64::from(!is_counted);
        return Outcome::Missing;
    }
    NOBODY
}

/// Whether the local store can answer once all owners were tried: either this node is an owner
/// that has the key or holds its partition, or no owner failed.
fn knows(env: &Env, replica: &Replica, command: &Command<'_>, work: &ForwardWork) -> bool {
    let resident = env.local.resident(command.hash, command.key);
    let partition = command.hash.partition();
    let is_informed = resident.is_some() || replica.holds(partition);
    env.view.owns(partition) && is_informed || !work.failed
}
