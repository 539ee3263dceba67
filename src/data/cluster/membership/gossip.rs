//! Decides what to tell whom, and when: the rumors of a message, and the exchanges of full state.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::Arc;

use super::PIGGYBACK_MAX;
use super::member::Member;
use super::members::{Members, Peer};
use crate::cluster::rng::Rng;
use crate::hash::splitmix64;

/// Times the exchanges of full state.
#[derive(Debug)]
pub(super) struct Gossip {
    next_ms: u64,
    /// Earliest time to request a full state again.
    next_request_ms: u64,
    /// Cache for [`Self::digest`]: (version, digest).
    digest: Cell<(u64, u64)>,
}

impl Gossip {
    pub(super) fn new(now_ms: u64, interval_ms: u64) -> Self {
        Self {
            next_ms: now_ms.saturating_add(interval_ms),
            next_request_ms: now_ms,
            digest: Cell::default(),
        }
    }

    /// When the next exchange is due.
    pub(super) fn next_ms(&self) -> u64 {
        self.next_ms
    }

    pub(super) fn delay(&mut self, late_ms: u64) {
        self.next_ms = self.next_ms.saturating_add(late_ms);
    }

    /// Chooses a member that may lack this node's `digest`. Prefers members heard from recently, since
    /// other digests may be stale.
    pub(super) fn begin_exchange<'a>(
        &mut self,
        members: &'a Members,
        digest: u64,
        rng: &mut Rng,
    ) -> Option<&'a Member> {
        // Keep a fixed cadence, like probe rounds, so equal intervals share a tick.
        let interval_ms = members.config.gossip_interval_ms;
        self.next_ms = self.next_ms.saturating_add(interval_ms);
        if self.next_ms <= members.now_ms {
            self.next_ms = members.now_ms.saturating_add(interval_ms);
        }
        let there = || {
            let others = members.others.values();
            others.filter(|peer| peer.member.state.is_probed())
        };
        let has_spoken = |peer: &&Peer| {
            let silent_ms = members.now_ms.saturating_sub(peer.silent_since_ms);
            silent_ms < interval_ms
        };
        let mut candidates: Vec<_> = there().filter(has_spoken).collect();
        if candidates.is_empty() {
            candidates = there().collect();
        }
        candidates.retain(|peer| peer.said.digest != digest);
        if candidates.is_empty() {
            return None;
        }
        Some(&candidates[rng.below(candidates.len())].member)
    }

    /// Whether to request a full state now. That happens at most four times in a heartbeat.
    pub(super) fn begin_request(&mut self, members: &Members) -> bool {
        let is_due = members.now_ms >= self.next_request_ms;
        if is_due {
            self.next_request_ms = members
                .now_ms
                .saturating_add(members.config.heartbeat_ms / 4);
        }
        is_due
    }

    /// A hash of the members and rosters this node gossips, excluding observed IPs. Never 0.
    pub(super) fn digest(&self, members: &Members, rosters: impl FnOnce() -> u64) -> u64 {
        let (version, digest) = self.digest.get();
        if version == members.version {
            return digest;
        }
        let placed = members.all().filter(|member| member.state.is_placed());
        let sum = placed.fold(0_u64, |sum, member| sum.wrapping_add(digest_of(member)));
        let digest = splitmix64(sum ^ rosters()).max(1);
        self.digest.set((members.version, digest));
        digest
    }
}

/// Chooses the rumors that follow the records of `first` in a message, and counts them as told. Each
/// comes with how often it was told before, and its version.
pub(super) fn tell_rumors(
    members: &mut Members,
    first: &[&Arc<str>],
) -> Vec<(u32, Reverse<u64>, Arc<str>)> {
    let mut told: Vec<_> = members
        .rumors
        .iter()
        .filter(|(id, _)| !first.contains(id))
        .map(|(id, rumor)| (rumor.told, Reverse(rumor.version), Arc::clone(id)))
        .collect();
    // Prefer the rumors sent least often, then the newest.
    told.sort_unstable();
    told.truncate(PIGGYBACK_MAX.saturating_sub(first.len()));

    let tellings_max = tellings_max(members);
    for (_, _, id) in &told {
        if let Some(rumor) = members.rumors.get_mut(id) {
            rumor.told += 1;
            if rumor.told >= tellings_max {
                members.rumors.remove(id);
            }
        }
    }
    told
}

/// How often a rumor is sent: ⌈log₂(n + 1)⌉ + 5 times for n members, enough to reach all of
/// them with high probability.
pub(super) fn tellings_max(members: &Members) -> u32 {
    let placed = members
        .all()
        .filter(|member| member.state.is_placed())
        .count() as u64;
    (placed + 1).next_power_of_two().trailing_zeros() + 5
}

fn digest_of(member: &Member) -> u64 {
    let standing = &member.standing;
    let parts = [
        member.identity.process.0,
        member.incarnation,
        member.state as u64,
        standing.life,
        u64::from(standing.sequence),
    ];
    let names = [&*member.identity.id, standing.zone.name()];
    let names = names.map(|name| xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
    let parts = names.iter().chain(&parts);
    parts.fold(0, |sum, part| splitmix64(sum ^ part))
}
