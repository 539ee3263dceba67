//! Decides for all owners whether a conditional write is kept from eviction ([`crate::store::Tier`]).

use std::borrow::Cow;

use super::making::content;
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Env};
use crate::commands::change::{LOCK_BYTES_MAX, Made};
use crate::hash::KeyHash;
use crate::namespace::is_of_transaction;
use crate::store::{Attributes, Content, Resident, Tier, Tiers, ValueIn};

/// The write has no room to be kept, and would create a brief lock or has asked for that.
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

/// The digits of the largest counter.
const COUNTER_BYTES_MAX: usize = 20;

/// Whether a write leaves a whole number with a TTL, as a rate limiter's INCR and EXPIRE do.
fn is_counter(env: &Env, key: &[u8], made: &Made<'_>, now: UnixMs) -> bool {
    let is_number = |value: &[u8]| {
        let digits = value.strip_prefix(b"-").unwrap_or(value);
        (1..=COUNTER_BYTES_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit)
    };
    env.end_of(key, made.expires_at, now).is_some()
        && made.value.as_deref().is_some_and(is_number)
        && !Attributes::of(&made.attributes).is_collection()
}

/// False if [`protect`] has nothing to decide.
pub(super) fn may_be_kept(env: &Env, key: &[u8], made: &Made<'_>, now: UnixMs) -> bool {
    !made.attributes.is_empty() || is_counter(env, key, made, now)
}

/// Sets or clears the flags that protect a new item. `full` has the tiers in which an owner has no room.
pub(super) fn protect(
    env: &mut Env,
    key: &[u8],
    made: &mut Made<'_>,
    replaced: Replaced,
    full: Tiers,
    now: UnixMs,
) -> Result<(), NoRoom> {
    if is_of_transaction(key) {
        return Ok(());
    }
    let attributes = Attributes::of(&made.attributes);
    let expires_at = env.end_of(key, made.expires_at, now);
    let tier = Tier::of(attributes, Version::at(now), expires_at);
    let Some(tier) = tier.filter(|&tier| tier != Tier::Counter) else {
        let flags = match (is_counter(env, key, made, now), tier) {
            (true, _) if !attributes.is_kept() => Attributes::COUNTER,
            (false, Some(_)) => Attributes::NONE,
            _ => return Ok(()),
        };
        made.attributes = attributes.with_protection(flags);
        return Ok(());
    };
    let is_asked = attributes.asks_to_be_kept();
    let stays = matches!(replaced, Replaced::Kept(kept) if tier.replaces(kept));
    let has_room = (stays || !full.contains(tier))
        && (!is_asked || fits_here(env, key, made, (tier, expires_at), now));
    // To refuse a later write of a lock could leave it without its TTL, or fail a limiter in its last minute.
    if !has_room && (is_asked || matches!(replaced, Replaced::Nothing)) {
        env.counters.locks_refused += 1;
        return Err(NoRoom);
    }
    if !has_room {
        env.local.shard_mut().count_unkept();
    }
    if has_room != attributes.is_kept() {
        made.attributes = Cow::Owned(attributes.with_kept(has_room));
    }
    Ok(())
}

/// What a batch of so many bytes stores under a key. `None` if that needs its owners' room, or exceeds the key's quota.
pub fn content_of_batch<'a>(
    env: &mut Env,
    key: &[u8],
    made: &'a mut Made<'_>,
    bytes: usize,
    now: UnixMs,
) -> Option<Content<'a>> {
    let shard = env.local.shard();
    let fits = || bytes <= shard.limits().charge_max_of(shard.inventory(), key);
    if Attributes::of(&made.attributes).is_kept() || made.value.is_some() && !fits() {
        return None;
    }
    if may_be_kept(env, key, made, now) {
        protect(env, key, made, Replaced::Evictable, Tiers::NONE, now).ok()?;
    }
    Some(content(env, key, made, now))
}

/// Owners report only whether they have room for a small value. This node's shard stands for theirs with a larger one.
fn fits_here(
    env: &Env,
    key: &[u8],
    made: &Made<'_>,
    (tier, expires_at): (Tier, Option<UnixMs>),
    now: UnixMs,
) -> bool {
    let Some(value) = made.value.as_deref().filter(|it| it.len() > LOCK_BYTES_MAX) else {
        return true;
    };
    let content = Content::Value {
        value: ValueIn::Bytes(value),
        attributes: Attributes::of(&made.attributes),
        expires_at,
    };
    let write = (env.local).own_write(KeyHash::of(key), key, Version::at(now), content);
    env.local.shard().has_room_to_keep(tier, &write)
}
