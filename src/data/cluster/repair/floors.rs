//! Floors in anti-entropy ([`crate::store`]): adopting a peer's floor, and advancing the horizon.
//!
//! **Fetch first, then adopt.** A peer's floor denies whatever the peer lacks. This node first
//! stores all that the peer has. Then it drops what the peer denies and raises its own floor, in one
//! step. The other order would refuse, and then deny, items that are alive.
//!
//! **The horizon.** No owner acknowledges a write more than `ack_window_ms` after its version. A
//! complete session with a co-owner therefore brings every write that it will ever acknowledge with
//! a version that much older than the session. The horizon is the lowest such version among all
//! co-owners, less a margin for cluster times that differ. If they differ by more than the margin, a
//! write may be lost, but none comes back.

use super::Repair;
use crate::clock::{UnixMs, Version};
use crate::cluster::env::Env;
use crate::cluster::message::{WriteOp, leaf_of};
use crate::cluster::replica::disputes::is_claim;
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::{NodeIx, View};
use crate::hash::{KeyHash, PartitionId, splitmix64};
use crate::mutation::{Mutation, planted};
use crate::store::{Digest, Resident, Span};

/// How far the horizon trails a session, in ack windows: one, and two as the margin.
const HORIZON_WINDOWS: u64 = 3;

/// A peer's floor, to adopt once its items are stored.
#[derive(Debug, Default)]
pub(super) struct PeerFloor {
    pub(super) floor: Version,
    /// Bitmask of the leaves that were exchanged. The others were equal.
    pub(super) leaves: u64,
    /// The keys in those leaves that the peer does not deny, sorted.
    pub(super) undenied: Vec<KeyHash>,
}

impl Repair {
    /// Advances the horizons of the partitions shared with `node`, after a complete session.
    pub(super) fn advance_horizons(&mut self, env: &mut Env, replica: &Replica, node: NodeIx) {
        // While an owner is absent, no horizon advances, but floors still rise.
        env.local.shard_mut().inventory_mut().recheck_overdue();
        let holds = replica.key_holds().lowest_ballots();
        for partition in env.own_partitions() {
            let is_shared =
                env.view.takes(env.view.me(), partition) && env.view.takes(node, partition);
            if !is_shared || !replica.holds(partition) {
                continue;
            }
            let supported = env.view.co_owners(partition).map(|owner| {
                let owner = if planted(Mutation::HorizonFromOnePeer) {
                    node
                } else {
                    owner
                };
                self.peers.get(owner.index())?.horizon
            });
            if let Some(Some(horizon)) = supported.min() {
                // A floor above a live record or a hold would deny the new keys among its writes.
                let open = [
                    env.local.records().version(partition),
                    holds.get(&partition).copied(),
                ];
                let open = open
                    .into_iter()
                    .flatten()
                    .filter(|_| !planted(Mutation::HorizonPassesRecord));
                let horizon = open.map(Version::previous).fold(horizon, Version::min);
                env.local.shard_mut().set_horizon(partition, Some(horizon));
            }
        }
    }

    /// Tells the shard whether this node holds a partition, and whether it is the only owner.
    pub(super) fn follow_holding(
        &mut self,
        env: &mut Env,
        replica: &Replica,
        partition: PartitionId,
    ) {
        let is_alone = env.view.owns(partition) && env.view.co_owners(partition).next().is_none();
        let shard = env.local.shard_mut();
        let horizon = match shard.floors().horizon(partition) {
            _ if !replica.holds(partition) => None,
            _ if is_alone => Some(Version::MAX),
            None | Some(Version::MAX) => Some(Version::ZERO),
            known => known,
        };
        shard.set_horizon(partition, horizon);
        if self.missing_count == 0 {
            shard.recency_mut().reset_presumed();
        }
    }
}

/// Prepares the only owner of a partition that it has not copied, as a stand-in or after a restart. Any
/// earlier write may have been superseded, so its floor denies those that others still have.
pub(super) fn begin_alone(env: &mut Env, partition: PartitionId, old: &View) {
    if planted(Mutation::EmptyOwnerWithoutFloor) {
        return;
    }
    let stands_in = old.joined();
    if stands_in {
        env.local.shard_mut().drop_step(partition, usize::MAX);
    }
    if stands_in || env.view.has_predecessor() {
        let floor = env.local.newest().max(Version::at(env.steady.told()));
        env.local.raise_floor(partition, floor);
    }
}

/// The digest by which replicas compare a span. That of a whole partition covers the floor.
pub(super) fn compared_digest(env: &Env, span: Span) -> Digest {
    let shard = env.local.shard();
    match shard.floors().floor(span.partition()) {
        floor if floor == Version::ZERO || !span.is_whole() => shard.contents().digest(span),
        floor => shard
            .contents()
            .digest(span)
            .with(Digest(splitmix64(floor.get()))),
    }
}

/// The digest for a partition's second comparison. It leaves out overdue tombstones, which owners soon forget. While
/// an owner is absent and memory lasts, they stay, and so are compared like any item.
pub(super) fn rechecked_digest(env: &Env, partition: PartitionId) -> Digest {
    let (shard, view) = (env.local.shard(), &env.view);
    let forgets = shard.is_full() || view.co_owners(partition).all(|it| view.reachable(it));
    match forgets || planted(Mutation::OverdueNeverCompared) {
        true => shard.live_digest(partition),
        false => shard.contents().digest(partition),
    }
}

/// The horizon that a complete session supports if it starts now.
pub(super) fn horizon_of_session(env: &Env, now: UnixMs) -> Version {
    let lag_ms = HORIZON_WINDOWS * env.config.ack_window_ms;
    Version::at(UnixMs(now.0.saturating_sub(lag_ms)))
}

/// Drops what a peer denies in a span. If that is a whole partition, raises the floor to the
/// peer's.
pub(super) fn adopt_floor(here: &mut Here<'_>, span: Span, peer: &PeerFloor) {
    let partition = span.partition();
    let is_ignored = planted(Mutation::FloorNotInherited) && !here.replica.holds(partition);
    if peer.floor == Version::ZERO
        || !peer.floor.is_credible(here.now)
        || here.replica.retired().contains(partition)
        || is_ignored
    {
        return;
    }
    // The other spans may have items to fetch. Above this floor, tombstones stand in for it.
    let floor = match span.is_whole() {
        true => peer.floor,
        false => here.env.local.shard().floors().floor(partition),
    };
    let mut to_deny = Vec::new();
    if peer.leaves != 0 && !planted(Mutation::SyncIgnoresFloor) {
        let shard = here.env.local.shard_mut();
        shard.drop_denied(span, peer.floor, |item| {
            let hash = KeyHash::of(item.key());
            let is_denied = peer.leaves & 1 << leaf_of(span, hash) != 0
                && peer.undenied.binary_search(&hash).is_err();
            let is_above = item.resident().version > floor && !planted(Mutation::DropAboveFloor);
            if is_denied && (is_above || is_claim(item, here.now)) {
                to_deny.push(item.key().to_vec());
                return false;
            }
            is_denied
        });
    }
    here.env.local.raise_floor(partition, floor);
    deny(here, &to_deny, peer.floor);
}

/// Applies a peer's denial to each of these keys.
pub(super) fn deny(here: &mut Here<'_>, keys: &[Vec<u8>], floor: Version) {
    for key in keys.iter().filter(|_| !planted(Mutation::SyncIgnoresFloor)) {
        let denial = WriteOp::tombstone(key, Resident::denial(floor));
        here.take_in(KeyHash::of(key), &denial);
    }
}
