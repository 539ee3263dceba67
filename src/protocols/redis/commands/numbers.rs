//! Commands that count.

use crate::commands::{Action, Addition, Beyond, Change, Condition};
use crate::redis::decimal::Decimal;
use crate::redis::execution::{Decision, Effect, Lookup, Translated};
use crate::redis::parser::{Args, integer};
use crate::redis::render::Reply;
use crate::redis::reply::{Error, push_bulk};
use crate::redis::time::Moment;

/// INCR, INCRBY, DECR and DECRBY
pub fn add<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let mut by = args.from(2).next().map_or(Ok(1), integer)?;
    if let [b'D' | b'd', ..] = args.get(0) {
        by = by
            .checked_neg()
            .ok_or_else(|| Error::new("decrement would overflow"))?;
    }
    let addition = Addition {
        by: by.into(),
        min: i64::MIN.into(),
        max: i64::MAX.into(),
        beyond: Beyond::Refuse,
        initial: Some(by.into()),
        expires_at: None,
    };
    let add = Action::Change(Condition::Any, Change::Add(addition));
    Ok(Effect::Action(add, Reply::Number))
}

/// INCRBYFLOAT
pub fn incrbyfloat<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let former = Decimal::parse(lookup.string()?.unwrap_or(b"0"))?;
    let sum = former.plus(Decimal::parse(lookup.args.get(2))?)?;
    let text = sum.to_string().into_bytes();
    push_bulk(reply, &text);
    Ok(Some(lookup.revised(text)))
}
