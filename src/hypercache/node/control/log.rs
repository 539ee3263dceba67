//! Logs cluster events on the control thread.

use super::Control;
use crate::clock::UnixMs;
use crate::cluster::View;
use crate::cluster::membership::{Awaited, Stage, State};
use crate::runtime::{boot_ms, set_median_wall, wall_time};

impl Control {
    pub(super) fn log_what_is_missing(&self) {
        let membership = self.membership.borrow();
        let peers = listed(membership.incompatible().addresses());
        let missing = membership.missing_founders();
        if !missing.is_empty() {
            tracing::warn!(
                members = missing.join(","),
                error = self
                    .node
                    .settings
                    .listed_nodes()
                    .err()
                    .map(|it| it.to_string()),
                "waiting for most of the listed nodes: the others may be running as a cluster"
            );
        }
        if !membership.joined() && !peers.is_empty() {
            tracing::error!(
                peers,
                "waiting for incompatible peers to stop: this node will not start a second cluster"
            );
        } else if membership.awaited_members().next().is_some() {
            tracing::warn!(
                members = listed(membership.awaited_members()),
                "waiting for the members that the snapshots name"
            );
        } else if !membership.joined() {
            let (met, seeds) = membership.seeds_met();
            let failures = self.failures.borrow();
            let failures = failures.iter().map(|(to, why)| format!("{to}: {why}"));
            let failures = failures.collect::<Vec<_>>().join("; ");
            tracing::warn!(
                met,
                seeds,
                failures,
                "waiting for seeds: this node has not joined a cluster yet"
            );
        } else if !self.node.readiness.is_reached() && !membership.is_reached() {
            let members = listed(membership.unreached().map(|id| &**id));
            tracing::warn!(
                members,
                "waiting for members that cannot connect to this node"
            );
        }
    }

    /// Compares the wall clock with those of most members.
    pub(super) fn check_wall_clock(&self) {
        let mut membership = self.membership.borrow_mut();
        let (boot_ms, wall) = (boot_ms(), wall_time());
        membership.clock_mut().set_wall(boot_ms, wall);
        let offset_ms = membership.wall_offset_ms();
        let median = wall.0.saturating_add_signed(offset_ms.saturating_neg());
        set_median_wall(boot_ms, UnixMs(median));
        let is_wrong = offset_ms.unsigned_abs() > self.node.settings.clock_skew.as_millis() as u64;
        match (self.wall_is_wrong.replace(is_wrong), is_wrong) {
            (false, true) => tracing::warn!(
                offset_ms,
                "clock skew: this machine's clock differs from most members"
            ),
            (true, false) => tracing::info!(offset_ms, "this machine's clock is back in sync"),
            _ => {}
        }
    }
}

pub(super) fn changes(old: &View, new: &View) {
    for (ix, node) in new.nodes() {
        let before = old.node(ix).map(|node| node.state);
        if before != Some(node.state) {
            tracing::info!(
                member = %node.id,
                state = node.state.name(),
                incarnation = node.incarnation,
                address = %node.peer_address,
                "member"
            );
        }
    }
    let (was, is) = (old.stage(), new.stage());
    if is == Stage::Joint && was != Stage::Joint {
        let (from, to) = (listed(new.roster()), listed(new.roster_also()));
        tracing::info!(epoch = new.epoch(), from, to, "rebalance started");
    }
    if !new.is_rebalancing() && (new.epoch() != old.epoch() || was != Stage::Settled) {
        let owners = listed(new.roster());
        let away = listed(new.away());
        tracing::info!(
            epoch = new.epoch(),
            owners,
            away,
            replication = new.replication(),
            "partition ownership settled"
        );
    }
    let members = without_zone(new);
    if !members.is_empty() && members != without_zone(old) {
        tracing::warn!(members, "zones are ignored: these members have none");
    }
    if new.outdated() && !old.outdated() {
        tracing::warn!("snapshot too old for the tombstone TTL: starting empty");
    }
    majority(old, new);
    match (old.fenced(), new.fenced()) {
        (false, true) => tracing::error!(
            "fenced: cannot reach a majority of the cluster, refusing quorum requests"
        ),
        (true, false) => tracing::info!("no longer fenced: serving quorum requests again"),
        _ => {}
    }
}

pub(super) fn awaited(old: &Awaited, new: &Awaited, view: &View) {
    if new.members != old.members && !new.members.is_empty() {
        let advice = match view.roster().count() <= view.replication() {
            true => {
                "every node has every key, so nothing is evicted: start the members, or add a node"
            }
            false => "start the members within seconds_left, or the others evict keys",
        };
        tracing::warn!(
            advice,
            members = new.members.join(","),
            seconds_left = new.left_ms / 1000,
            "waiting for absent members: the others have no room for their keys"
        );
    }
}

fn majority(old: &View, new: &View) {
    let is_up = |id: &str| {
        let mut nodes = new.nodes();
        nodes.any(|(_, node)| &*node.id == id && node.state < State::Dead)
    };
    let is_leaving = new.node(new.me()).is_none_or(|me| me.draining);
    match (old.majority_lost(), new.majority_lost()) {
        (false, true) => tracing::error!(
            unreachable = listed(new.roster().filter(|id| !is_up(id))),
            "majority lost: bring the unreachable members back, or use POST /cluster/recover"
        ),
        (true, false) if !is_leaving => tracing::info!("a majority is reachable again"),
        _ => {}
    }
}

/// The members that have no zone, where others have one.
fn without_zone(view: &View) -> String {
    let members = view.members();
    if members.iter().all(|node| node.zone.is_none()) {
        return String::new();
    }
    let without = members.iter().filter(|node| node.zone.is_none());
    listed(without.map(|node| &*node.id))
}

fn listed<'a>(ids: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(ids).join(",")
}
