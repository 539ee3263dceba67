//! Commands on hashes. The only supported hash is an [`Entry`] of .NET's distributed cache.

use crate::clients::redis::entry::{Entry, Fields, wrong_type};
use crate::clients::redis::execution::effect::read;
use crate::clients::redis::execution::{Decision, Lookup, Translated};
use crate::clients::redis::parser::{Args, integer};
use crate::clients::redis::render::Reply;
use crate::clients::redis::reply::{Error, OK, push_integer};
use crate::clients::redis::time::Moment;

/// HGET and HMGET
pub fn get<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let names: [&[u8]; 3] = [b"absexp", b"sldexp", b"data"];
    let is_asked = |names: &[&[u8]]| args.from(2).eq(names.iter().copied());
    let fields = match args.get(0).len() {
        4 if is_asked(&names[2..]) => Fields::Data,
        5 if is_asked(&names[..2]) => Fields::Times,
        5 if is_asked(&names) => Fields::All,
        _ => return Err(unserved()),
    };
    read(Reply::Entry(fields))
}

/// HSET and HMSET
pub fn set<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let entry = given(lookup.args)?;
    let former = lookup.value();
    if former.is_some_and(|value| Entry::of(value).is_none()) {
        return Err(wrong_type());
    }
    match lookup.args.get(0).len() {
        // HSET (four letters) returns the number of new fields. HMSET returns OK.
        4 => push_integer(reply, if former.is_none() { 3 } else { 0 }),
        _ => reply.extend_from_slice(OK),
    }
    Ok(Some(lookup.revised(entry.value())))
}

/// Parses the arguments of HSET.
fn given(args: Args<'_>) -> Result<Entry<'_>, Error> {
    let field = |name: &[u8]| {
        let place = (2..args.len())
            .step_by(2)
            .find(|&place| args.get(place) == name);
        place.map(|place| args.get(place + 1)).ok_or_else(unserved)
    };
    let entry = Entry {
        absexp: field(b"absexp")?,
        sldexp: field(b"sldexp")?,
        data: field(b"data")?,
    };
    integer(entry.absexp)?;
    integer(entry.sldexp)?;
    let digits = entry.absexp.len() + entry.sldexp.len();
    match args.len() {
        8 if digits <= 40 => Ok(entry),
        _ => Err(unserved()),
    }
}

#[cold]
fn unserved() -> Error {
    Error::new(
        "hashes are supported only for .NET's distributed cache (fields absexp, sldexp and data)",
    )
}
