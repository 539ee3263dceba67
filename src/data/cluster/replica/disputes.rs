//! Disputes: one owner has a kept value, such as a lock, and another owner's floor denies it.
//!
//! An ordinary value loses to a denial, which at worst causes a miss. For a lock it would cause a
//! second holder. But the denial may be right: the lock may have been overwritten, and that write
//! forgotten. Only a quorum can tell (`paxos::register::denials`), so the owner starts a round that rewrites
//! the value, or deletes it, above all floors.
//!
//! A node that copies a partition and hears both sides must not tip the balance, because its former
//! process may have been on either. It stores a *doubt*, a tombstone with [`Origin::DOUBT`], and
//! counts towards no quorum for that key until the key is written or the doubt expires.

use std::collections::VecDeque;

use super::Replica;
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Env, Stamp};
use crate::cluster::message::{Answer, Held, Refusal, WriteOp};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, LOCK_MS_MAX, Resident, StoredItem};

/// Maximum disputes that wait for the next tick. Anti-entropy finds further ones again.
const WAITING_MAX: usize = 256;

/// The keys to settle, each with the stamp of its disputed item.
#[derive(Debug, Default)]
pub struct Disputes(VecDeque<(Box<[u8]>, Stamp)>);

impl Disputes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Whether a denial may not remove this item: it is an unexpired kept value or doubt.
///
/// A value that asked to be kept but found no room is none. Owners evict such values, and each that
/// a dispute brought back would evict the next, without end.
pub fn is_claim(item: StoredItem<'_>, now: UnixMs) -> bool {
    let known = item.resident();
    let claims = match known.tombstone {
        true => known.origin == Origin::DOUBT,
        false => item.is_kept() && !planted(Mutation::DenialDropsKept),
    };
    claims && known.is_current(now)
}

impl Replica {
    /// What this owner tells a coordinator of a key, without the value, and whether that counts
    /// towards a quorum.
    pub fn report(
        &self,
        env: &Env,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
    ) -> (Option<Held<'static>>, bool) {
        let holding = self.holds(hash.partition());
        let shard = env.local.shard();
        let Some(item) = shard.entry(hash, key) else {
            let denial = shard.denial(hash, key);
            let denial = denial.filter(|_| !planted(Mutation::ReadIgnoresFloor));
            return (denial.map(Held::of), holding);
        };
        let known = item.resident();
        if known.origin == Origin::DOUBT {
            let denial = Held::of(Resident::denial(known.version));
            return (Some(denial), holding && !known.is_current(now));
        }
        let mut held = Held::of(known);
        if !known.tombstone && item.attributes().is_kept() {
            held.attributes = Attributes::KEPT;
        }
        (Some(held), holding)
    }

    /// Handles a denial or a doubt that last-writer-wins must not decide. `None` for other writes.
    #[inline]
    pub(super) fn take_disputed(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Option<Answer<'static>> {
        if !matches!(write.origin, Origin::DENIAL | Origin::DOUBT) {
            return None;
        }
        let holds = self.holds(hash.partition());
        let item = env.local.shard().entry(hash, write.key);
        let claim = item
            .filter(|item| is_claim(*item, now))
            .map(StoredItem::resident);
        let is_doubt = write.origin == Origin::DOUBT && write.expires_at > Some(now);
        let Some(claim) = claim else {
            // A holder knows which side it is on.
            return (is_doubt && holds).then_some(Answer::Refused(Refusal::Busy));
        };
        if claim.version > write.version {
            return None;
        }
        // An only owner is its own quorum, so a node that copies from it has nothing to doubt.
        let is_decided = write.origin == Origin::DENIAL
            && matches!(env.view.owners(hash.partition()), [owner] if *owner != env.view.me())
            && !planted(Mutation::DoubtOnlyOwner);
        if holds && claim.origin != Origin::DOUBT {
            self.dispute(write.key, claim);
        } else if is_decided || planted(Mutation::NoDoubt) {
            return None;
        } else if !planted(Mutation::TrustDoubted) {
            let version = write.version;
            self.doubt(env, hash, write.key, Resident { version, ..claim }, now);
        }
        Some(Answer::Refused(Refusal::Busy))
    }

    /// Stores a doubt if this node is copying a kept value, or a doubt, that it already denies.
    pub fn doubt_if_denied(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) {
        let claims = match write.value {
            Some(_) => write.attributes.is_kept(),
            None => write.origin == Origin::DOUBT,
        };
        if claims
            && write.expires_at.is_none_or(|at| at > now)
            && !self.holds(hash.partition())
            && let Some(known) = env.local.known(hash, write.key)
            && known.origin == Origin::DENIAL
            && known.version >= write.version
            && !planted(Mutation::NoDoubt)
        {
            let expires_at = write.expires_at;
            self.doubt(
                env,
                hash,
                write.key,
                Resident {
                    expires_at,
                    ..known
                },
                now,
            );
        }
    }

    /// Stores a doubt at the denial's version, which expires with the value.
    fn doubt(&mut self, env: &mut Env, hash: KeyHash, key: &[u8], item: Resident, now: UnixMs) {
        // A value that outlives every lock is given up then, or its key could be blocked for ever.
        let latest = UnixMs(now.0 + LOCK_MS_MAX);
        let doubt = Resident {
            version: item.version,
            origin: Origin::DOUBT,
            tombstone: true,
            expires_at: Some(item.expires_at.map_or(latest, |at| at.min(latest))),
        };
        let write = WriteOp {
            attributes: Attributes::KEPT,
            ..WriteOp::tombstone(key, doubt)
        };
        env.local.restore(write.for_store(hash), now);
        if self.holds(hash.partition()) {
            self.dispute(key, doubt);
        }
    }

    fn dispute(&mut self, key: &[u8], item: Resident) {
        let waiting = &mut self.disputes.0;
        if waiting.len() < WAITING_MAX && waiting.iter().all(|(other, _)| **other != *key) {
            waiting.push_back((key.into(), (item.version, item.origin)));
        }
    }

    /// Takes the next dispute that no write has ended meanwhile: its key and disputed version.
    pub fn next_dispute(&mut self, env: &Env, now: UnixMs) -> Option<(Box<[u8]>, Version)> {
        while let Some((key, stamp)) = self.disputes.0.pop_front() {
            let item = env.local.resident(KeyHash::of(&key), &key);
            if item.is_some_and(|item| (item.version, item.origin) == stamp && item.is_current(now))
            {
                return Some((key, stamp.0));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::{CoreCount, CoreId};
    use crate::store::{EvictionPolicy, Heat, Shard, ShardConfig};

    #[test]
    fn a_value_that_found_no_room_to_be_kept_is_no_claim() {
        let now = UnixMs(1_800_000_000_000);
        let mut shard = Shard::new(ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            // One of them may be kept.
            items_max: 10,
            bytes_max: 1 << 20,
            value_bytes_max: 1 << 10,
            tombstones_max: 10,
            tombstone_ttl_ms: 1_000,
            eviction: EvictionPolicy::default(),
        })
        .unwrap();
        let claims = [b"a", b"b"].map(|key| {
            let hash = KeyHash::of(key);
            let write = WriteOp {
                key,
                version: Version::at(now),
                origin: Origin(1),
                value: Some(b"holder"),
                attributes: Attributes::KEPT,
                expires_at: None,
                heat: Heat::UNKNOWN,
            };
            shard.apply(write.for_store(hash), now).unwrap();
            is_claim(shard.entry(hash, key).unwrap(), now)
        });
        assert_eq!(claims, [true, false]);
    }
}
