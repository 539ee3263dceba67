//! Lets an owner that has restarted beside a broken link hold its partitions.
//!
//! It needs the data of all other owners, and cannot reach one of them. But an owner that reaches both can fetch that
//! data in its place, and then *vouches*: it has synced with all the others since the members last changed. A session with
//! the voucher that starts afterwards brings every write that was acknowledged before the restart.

use std::collections::BTreeMap;

use super::{Repair, Session};
use crate::clock::SteadyMs;
use crate::cluster::env::{Call, Env, Lane};
use crate::cluster::message::{PeerOp, VouchOp};
use crate::cluster::replica::Replica;
use crate::cluster::view::NodeIx;
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};

/// Most owners copy by themselves, so nobody vouches for them in the first 1/N of the bootstrap timeout.
const DELAY_SHARE: u64 = 6;

/// What this core has done for other owners since the members last changed.
#[derive(Debug, Default)]
pub(super) struct Vouching {
    changed: SteadyMs,
    /// The partitions that another owner lacks, each with the owners that it has been synced with since.
    synced: BTreeMap<PartitionId, Vec<NodeIx>>,
}

impl Vouching {
    pub(super) fn since(changed: SteadyMs) -> Self {
        Self {
            changed,
            synced: BTreeMap::new(),
        }
    }
}

impl Repair {
    /// Follows a session that has brought all of the peer's data for a partition, which this node holds.
    pub(super) fn vouch(
        &mut self,
        env: &mut Env,
        partition: PartitionId,
        session: &mut Session,
        is_held_by_peer: bool,
    ) {
        let (node, changed) = (session.node, self.vouching.changed);
        if session.started > changed
            && let Some(synced) = self.vouching.synced.get_mut(&partition)
            && !synced.contains(&node)
        {
            synced.push(node);
        }
        let owners = env.view.owners(partition);
        if is_held_by_peer || !owners.contains(&node) || !env.view.owns(partition) {
            return;
        }
        let delay_ms =
            (env.config.bootstrap_timeout_ms / DELAY_SHARE).min(env.config.ack_window_ms);
        if env.steady.now().since(changed) < delay_ms {
            session.owes_vouch = true;
            return;
        }
        let synced = self.vouching.synced.entry(partition).or_default();
        let is_unsynced = |owner: &NodeIx| {
            ![node, env.view.me()].contains(owner)
                && !synced.contains(owner)
                && !env.view.given_up(*owner)
                && !planted(Mutation::VouchUnsynced)
        };
        let unsynced = Vec::from_iter(owners.iter().copied().filter(is_unsynced));
        session.owes_vouch |= !unsynced.is_empty();
        if let (true, Some(owner)) = (unsynced.is_empty(), env.view.node(node)) {
            let op = PeerOp::Vouch(VouchOp {
                partition,
                roster: env.view.rosters().reading,
                voucher: env.view.process(),
                owner: owner.process,
            });
            env.push(node, Lane::Data, Call::Repair, &op);
        }
        unsynced.into_iter().for_each(|owner| self.hurry(owner));
    }

    /// Notes a voucher, and syncs with it again.
    pub(in crate::cluster) fn handle_vouch(&mut self, env: &Env, replica: &Replica, op: &VouchOp) {
        let view = &env.view;
        let is_meant = op.owner == view.process()
            && op.roster == view.rosters().reading
            && view.owns(op.partition)
            && !replica.holds(op.partition);
        if is_meant
            && let Some((node, _)) = view.nodes().find(|(_, it)| it.process == op.voucher)
            && let Some(missing) = &mut self.missing[op.partition.index()]
        {
            if missing.voucher.is_none_or(|(known, _)| known != node) {
                missing.voucher = Some((node, env.steady.now()));
            }
            self.hurry(node);
        }
    }
}
