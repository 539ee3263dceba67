//! Computes a change's new item from the newest one.

use std::borrow::Cow;

use crate::clock::UnixMs;
use crate::cluster::env::{Best, Env};
use crate::cluster::quorum::writes::attributes_of;
use crate::commands::change::{Made, Unchanged};
use crate::commands::{Action, Change, Command, Condition, Outcome};
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Content, Resident, ValueIn, ValueView};

/// What a change would make of the local item, or the outcome if it would leave it unchanged.
pub(super) fn make_here<'a>(
    env: &Env,
    command: &Command<'_>,
    condition: Condition,
    change: &'a Change<ValueIn<'_>>,
    now: UnixMs,
) -> Result<Made<'a>, Outcome<ValueView<'static>>> {
    let item = env.local.shard().peek(command.hash, command.key, now);
    let present = item.map(|item| env.present_here(item));
    let resident = || env.local.known(command.hash, command.key);
    let made = match is_untouched(env, command, resident, now) {
        true => change.make(condition, present, now),
        false => Err(Unchanged::Unmet),
    };
    made.map_err(|unchanged| unchanged.outcome(present.map(|known| known.version)))
}

pub(super) fn content<'a>(env: &Env, key: &[u8], made: &'a Made<'_>, now: UnixMs) -> Content<'a> {
    match &made.value {
        Some(value) => {
            let attributes = Attributes::of(&made.attributes);
            let value = ValueIn::Bytes(value);
            let expires_at = env.end_of(key, made.expires_at, now);
            env.local.content(value, attributes, expires_at, now)
        }
        None => env.local.tombstone(now),
    }
}

/// For a write under a lease: whether the key and the new value's tags are untouched since the
/// lease was granted. For one that announces an expiry: whether no write has followed the expired value.
fn is_untouched(
    env: &Env,
    command: &Command<'_>,
    newest: impl FnOnce() -> Option<Resident>,
    now: UnixMs,
) -> bool {
    match &command.action {
        Action::Change(Condition::Lease(token), change) => {
            let attributes = match change {
                Change::Put { attributes, .. } => attributes_of(attributes),
                _ => Attributes::NONE,
            };
            let store = &env.local;
            store.is_untouched(*token, command.key, attributes, newest(), now)
        }
        Action::Change(Condition::Expired, _) => {
            newest().is_some_and(|item| item.is_expired_value(now))
                || planted(Mutation::ExpireUnchecked)
        }
        _ => true,
    }
}

/// Applies the change to the newest item. `None` for a read, or if a needed value is remote.
pub(super) fn make<'a>(
    env: &Env,
    command: &'a Command<'_>,
    newest: Option<&Best>,
    now: UnixMs,
) -> Option<Result<Made<'a>, Unchanged>> {
    let Action::Change(condition, change) = &command.action else {
        return None;
    };
    if !is_untouched(env, command, || newest.map(Best::resident), now) {
        return Some(Err(Unchanged::Unmet));
    }
    let newest = newest.filter(|newest| newest.is_visible(now));
    let value = match newest {
        Some(newest) if change.needs_value() => env.value_of(command, newest, now)?,
        Some(newest) => (ValueView::Bytes(&[]), Attributes::of(&newest.attributes)),
        None => (ValueView::Bytes(&[]), Attributes::NONE),
    };
    let present = newest.map(|newest| env.present(newest.stamp(), value, newest.expires_at));
    (!change.lacks_elements(present)).then(|| change.make(*condition, present, now))
}

/// A copy of the newest item or of its stub, to rewrite. `None` if its value is remote.
pub(super) fn renewed(
    env: &Env,
    command: &Command<'_>,
    newest: Option<&Best>,
    now: UnixMs,
) -> Option<Made<'static>> {
    let Some(newest) = newest.filter(|newest| newest.is_visible(now)) else {
        return Some(Made::default());
    };
    let (value, attributes) = env.value_of(command, newest, now)?;
    Some(Made {
        value: Some(Cow::Owned(value.bytes().to_vec())),
        attributes: Cow::Owned(attributes.bytes().to_vec()),
        expires_at: newest.expires_at,
        ..Made::default()
    })
}
