//! Decides for all owners whether a conditional write is kept from eviction ([`crate::store::Tier`]).

use std::borrow::Cow;

use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Env};
use crate::commands::change::Made;
use crate::namespace::is_of_transaction;
use crate::store::{Attributes, Resident, Tier, Tiers};

/// The write would create a brief lock that has no room to be kept.
#[derive(Debug)]
pub(super) struct NoRoom;

/// What a write replaces.
#[derive(Clone, Copy)]
pub(super) enum Replaced {
    Nothing,
    Evictable,
    Kept(Resident),
}

impl Replaced {
    /// `value` is the key's visible value.
    pub(super) fn of(value: Option<&Best>, now: UnixMs) -> Self {
        match value {
            None => Self::Nothing,
            Some(value) if value.is_kept_value(now) => Self::Kept(value.resident()),
            Some(_) => Self::Evictable,
        }
    }
}

/// Sets or clears the kept flag of a new item. `full` has the tiers in which an owner has no room.
pub(super) fn protect(
    env: &mut Env,
    key: &[u8],
    made: &mut Made<'_>,
    replaced: Replaced,
    full: Tiers,
    now: UnixMs,
) -> Result<(), NoRoom> {
    let attributes = Attributes::of(&made.attributes);
    let expires_at = env.end_of(key, made.expires_at, now);
    let tier = Tier::of(attributes, Version::at(now), expires_at);
    let Some(tier) = tier.filter(|_| !is_of_transaction(key)) else {
        return Ok(());
    };
    let stays = matches!(replaced, Replaced::Kept(kept) if tier.replaces(kept));
    let has_room = stays || !full.contains(tier);
    // To refuse a later write could leave a lock without its TTL, or fail a counter in its last minute.
    if !has_room && tier == Tier::Brief && matches!(replaced, Replaced::Nothing) {
        env.counters.locks_refused += 1;
        return Err(NoRoom);
    }
    // A long-lived value from `add` or SETNX most likely fills a cache: that is no cause for alarm.
    if !has_room && !matches!(tier, Tier::PresumedLasting | Tier::PresumedEndless) {
        env.local.shard_mut().count_unkept();
    }
    if has_room != attributes.is_kept() {
        made.attributes = Cow::Owned(attributes.with_kept(has_room));
    }
    Ok(())
}
