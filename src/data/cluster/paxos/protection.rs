//! Decides for all owners whether a conditional write is kept from eviction ([`crate::store::Tier`]).

use std::borrow::Cow;

use crate::clock::{UnixMs, Version};
use crate::cluster::env::Env;
use crate::commands::change::Made;
use crate::store::{Attributes, Resident, Tier, Tiers};

/// The write is a lock that has no room to be kept, and such locks are to be refused.
#[derive(Debug)]
pub(super) struct NoRoom;

/// Sets or clears the kept flag of a new item. `kept` is the kept value that it replaces, if
/// any, and `full` the tiers in which an owner has no room.
pub(super) fn protect(
    env: &mut Env,
    key: &[u8],
    made: &mut Made<'_>,
    kept: Option<Resident>,
    full: Tiers,
    now: UnixMs,
) -> Result<(), NoRoom> {
    let attributes = Attributes::of(&made.attributes);
    let expires_at = env.end_of(key, made.expires_at, now);
    let Some(tier) = Tier::of(attributes, Version::at(now), expires_at) else {
        return Ok(());
    };
    let former = kept.and_then(|kept| Tier::of(Attributes::KEPT, kept.version, kept.expires_at));
    let stays = former.is_some_and(|former| former.is_lock() == tier.is_lock());
    let has_room = stays || !full.contains(tier);
    if !has_room && tier.is_lock() && env.refuses_unkept_locks {
        env.counters.locks_refused += 1;
        return Err(NoRoom);
    }
    // A long-lived value from `add` or SETNX most likely fills a cache: that is no cause for alarm.
    if !has_room && tier != Tier::PresumedLasting {
        env.local.shard_mut().count_unkept();
    }
    if has_room != attributes.is_kept() {
        made.attributes = Cow::Owned(attributes.with_kept(has_room));
    }
    Ok(())
}
