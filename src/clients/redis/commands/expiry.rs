//! Commands that read and change when a key expires.

use crate::clients::redis::execution::effect::read;
use crate::clients::redis::execution::{Decision, Effect, Lookup, Translated};
use crate::clients::redis::parser::Args;
use crate::clients::redis::render::Reply;
use crate::clients::redis::reply::{Error, push_integer};
use crate::clients::redis::time::{ExpiryUnit, Moment, expiry_argument};
use crate::commands::{Action, Change, Condition};

/// TTL, PTTL, EXPIRETIME and PEXPIRETIME
pub fn ttl<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::Expiry(ExpiryUnit::of(args.get(0))))
}

/// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT
pub fn expire<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    let expires_at = Some(expiry_argument(args, moment)?);
    if args.len() > 3 {
        return Ok(Effect::Decided(expire_if));
    }
    let touch = Action::Change(Condition::Present, Change::Touch { expires_at });
    Ok(Effect::Action(touch, Reply::IsStored(0)))
}

/// The EXPIRE family with NX, XX, GT or LT
fn expire_if<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let end = expiry_argument(lookup.args, &lookup.moment)?;
    let former = lookup.expires_at();
    let mut is_met = lookup.present.is_some();
    let options = lookup.args.from(3);
    let has_lt = options.clone().any(|name| name.eq_ignore_ascii_case(b"LT"));
    for option in options {
        is_met &= match option.to_ascii_uppercase().as_slice() {
            b"NX" if lookup.args.len() == 4 => former.is_none(),
            b"XX" => former.is_some(),
            // No expiry counts as an infinite TTL.
            b"GT" if !has_lt => former.is_some_and(|former| end > former),
            b"LT" => former.is_none_or(|former| end < former),
            _ => {
                return Err(Error::new("Unsupported option or conflicting options"));
            }
        };
    }
    push_integer(reply, is_met.into());
    Ok(lookup.touched(Some(end)).filter(|_| is_met))
}

/// PERSIST
pub fn persist<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let expires = lookup.expires_at().is_some();
    push_integer(reply, expires.into());
    Ok(lookup.touched(None).filter(|_| expires))
}
