//! Commands that read and change when a key expires.

use super::collection::{is, quoted};
use crate::clock::UnixMs;
use crate::commands::{Action, Change, Condition};
use crate::redis::execution::effect::read;
use crate::redis::execution::{Decision, Effect, Lookup, Translated};
use crate::redis::parser::Args;
use crate::redis::render::Reply;
use crate::redis::reply::{Error, push_integer};
use crate::redis::time::{ExpiryUnit, Moment, expiry_argument};

/// TTL, PTTL, EXPIRETIME and PEXPIRETIME
pub fn ttl<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::Expiry(ExpiryUnit::of(args.get(0))))
}

/// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT
pub fn expire<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    if args.len() > 3 {
        Conditions::parse(args)?;
        expiry_argument(args, moment)?;
        return Ok(Effect::Decided(expire_if));
    }
    let expires_at = Some(expiry_argument(args, moment)?);
    let touch = Action::Change(Condition::Present, Change::Touch { expires_at });
    Ok(Effect::Action(touch, Reply::IsStored(0)))
}

/// The options of the EXPIRE family.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    /// NX
    only_adds: bool,
    /// XX
    only_updates: bool,
    /// GT
    only_extends: bool,
    /// LT
    only_shortens: bool,
}

impl Conditions {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut all = Self::default();
        for option in args.from(3) {
            *match option {
                name if is(name, "NX") => &mut all.only_adds,
                name if is(name, "XX") => &mut all.only_updates,
                name if is(name, "GT") => &mut all.only_extends,
                name if is(name, "LT") => &mut all.only_shortens,
                name => return Err(Error::new(format!("Unsupported option {}", quoted(name)))),
            } = true;
        }
        let conflict =
            if all.only_adds && (all.only_updates || all.only_extends || all.only_shortens) {
                "NX and XX, GT or LT options at the same time are not compatible"
            } else if all.only_extends && all.only_shortens {
                "GT and LT options at the same time are not compatible"
            } else {
                return Ok(all);
            };
        Err(Error::new(conflict))
    }

    fn allow(self, former: Option<UnixMs>, end: UnixMs) -> bool {
        match former {
            // No expiry counts as an infinite TTL.
            None => !self.only_updates && !self.only_extends,
            Some(former) => {
                !(self.only_adds
                    || self.only_extends && end <= former
                    || self.only_shortens && end >= former)
            }
        }
    }
}

/// The EXPIRE family with NX, XX, GT or LT
fn expire_if<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let end = expiry_argument(lookup.args, &lookup.moment)?;
    let conditions = Conditions::parse(lookup.args)?;
    let is_met = lookup.present.is_some() && conditions.allow(lookup.expires_at(), end);
    push_integer(reply, is_met.into());
    Ok(lookup.touched(Some(end)).filter(|_| is_met))
}

/// PERSIST
pub fn persist<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let expires = lookup.expires_at().is_some();
    push_integer(reply, expires.into());
    Ok(lookup.touched(None).filter(|_| expires))
}
