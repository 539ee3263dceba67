//! Maps single-key requests to commands.

use std::sync::Arc;

use super::cas::{self, Touch};
use super::render::MemcachedFormat;
use super::request::{KeyRequest, Verb};
use super::revise::{Revise, Revision};
use super::style::Style;
use crate::clock::{UnixMs, Version};
use crate::commands::{Action, Addition, Beyond, Change, Condition, LeaseToken};
use crate::keyspace::keys::value_in;
use crate::server::Context;
use crate::store::NewAttributes;

/// The largest relative exptime. Larger values are Unix times.
const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

/// How a request is executed.
pub enum Work<'a> {
    /// One command.
    Command(Action<'a>, MemcachedFormat),
    /// A read-modify-write, because the reply includes data of the changed item.
    Revise(Revise),
}

/// Translates a request. `value` is stored with `attributes`, and is `None` if it is too large.
#[inline]
pub fn work<'a>(
    request: &KeyRequest<'_>,
    value: Option<&'a [u8]>,
    attributes: Option<&'a NewAttributes>,
    context: &Context<'_>,
) -> Work<'a> {
    let mut format = MemcachedFormat {
        verb: request.verb,
        style: request.style,
        is_conditional: false,
        bytes: value.map_or(0, |value| value.len() as u32),
    };
    let Some(value) = value else {
        format.verb = Verb::Refuse;
        let action = match (request.verb, request.cas) {
            // Delete the old value, so that the client does not keep reading it after a failed `set`.
            (Verb::Set, None) => Action::Delete,
            _ => Action::Get,
        };
        return Work::Command(action, format);
    };
    let given = request.exptime;
    let expires_at = given.and_then(|exptime| expires_at(exptime, context));
    let attributes = || attributes.and_then(NewAttributes::to_put);
    let put = || Change::Put {
        value: value_in(value),
        attributes: attributes(),
        expires_at,
    };
    let present = || request.cas.map_or(Condition::Present, version_is);
    let returns = |flags: &[u8]| matches!(request.style, Style::Meta(meta) if meta.returns(flags));
    let (condition, change) = match request.verb {
        Verb::Get if given.is_none() => {
            let action = request.lease.map_or(Action::Get, Action::Lease);
            return Work::Command(action, format);
        }
        Verb::Debug | Verb::Refuse => return Work::Command(Action::Get, format),
        Verb::Set if request.cas.is_none() => {
            let put = Action::put_if(Condition::Any, value_in(value), attributes(), expires_at);
            return Work::Command(put, format);
        }
        // With `noreply`, there is no need to find out whether the key existed.
        Verb::Delete if request.style == Style::text(true) => {
            return Work::Command(Action::Delete, format);
        }
        // Even an `mg` that asks for no data needs the item, to report whether it is stale.
        Verb::Get => {
            let touch = Revision::Touch(Touch { expires_at });
            return Work::Revise(Revise::new(touch, Some(expires_at), format));
        }
        // The binary response to a touch has the item's flags and CAS value.
        Verb::Touch if matches!(request.style, Style::Binary(_)) => {
            let touch = Revision::Touch(Touch { expires_at });
            return Work::Revise(Revise::new(touch, Some(expires_at), format));
        }
        Verb::Touch => {
            let touch = Arc::new(Touch { expires_at });
            (Condition::Present, Change::Decided(touch))
        }
        Verb::Add => (Condition::Absent, put()),
        Verb::Replace if request.cas.is_none() => (Condition::Present, put()),
        Verb::Set | Verb::Replace => {
            format.verb = Verb::Set;
            // A lease holder sends its token as the CAS value, to check that the key is unchanged.
            let lease = request.cas.and_then(LeaseToken::from_number);
            (lease.map_or_else(present, Condition::Lease), put())
        }
        Verb::Clear => (present(), put()),
        Verb::Invalidate => {
            let expires_at = given.map(|_| expires_at);
            (present(), Change::Stale { expires_at })
        }
        Verb::Append => (present(), Change::Append(value_in(value))),
        Verb::Prepend => (present(), Change::Prepend(value_in(value))),
        Verb::Delete => (present(), Change::Delete),
        Verb::Increment | Verb::Decrement => {
            let condition = request.cas.map_or(Condition::Any, version_is);
            let addition = addition(request, context);
            if given.is_some() || returns(b"t") {
                let expires_at = given.map(|_| expires_at);
                return Work::Revise(Revise::new(
                    Revision::Add(condition, addition),
                    expires_at,
                    format,
                ));
            }
            (condition, Change::Add(addition))
        }
    };
    format.is_conditional = true;
    Work::Command(cas::action(condition, change), format)
}

/// The condition for a CAS value. One that is not a valid version matches no item.
fn version_is(cas: u64) -> Condition {
    Condition::Version(Version::new(cas).unwrap_or(Version::ZERO))
}

/// Counters are unsigned 64-bit numbers. Increments wrap around, and decrements stop at 0.
fn addition(request: &KeyRequest<'_>, context: &Context<'_>) -> Addition {
    let delta = i128::from(request.delta);
    let (by, beyond) = match request.verb {
        Verb::Decrement => (-delta, Beyond::Clamp),
        _ => (delta, Beyond::Wrap),
    };
    let (initial, exptime) = request.initial.unzip();
    Addition {
        by,
        min: 0,
        max: u64::MAX.into(),
        beyond,
        initial: initial.map(i128::from),
        expires_at: exptime.and_then(|exptime| expires_at(exptime, context)),
    }
}

/// Converts an exptime to cluster time. `None` means no expiry.
fn expires_at(exptime: i64, context: &Context<'_>) -> Option<UnixMs> {
    Some(match exptime {
        0 => return None,
        // Not `now`: the clock of the key's core may be slightly behind this one.
        ..0 => UnixMs(0),
        1..=RELATIVE_SECONDS_MAX => UnixMs(context.now.0 + 1000 * exptime as u64),
        _ => {
            let at = UnixMs((exptime as u64).saturating_mul(1000));
            context.calendar.in_cluster_time(at)
        }
    })
}
