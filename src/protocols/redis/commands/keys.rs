//! Commands that delete, inspect and list keys, whatever their values.

use super::cluster::{StandbyGuess, map_read};
use super::collection::{asks_for_names, is, quoted};
use crate::collections::known_type;
use crate::commands::{Action, Change, Condition};
use crate::hash::{PARTITION_COUNT, splitmix64};
use crate::redis::cluster::Routing;
use crate::redis::cluster::map_reads::MapsGiven;
use crate::redis::execution::command::ScanOptions;
use crate::redis::execution::effect::read;
use crate::redis::execution::listing::{KEYS_AT_ONCE, Listing, push_page};
use crate::redis::execution::{Call, Called, Decision, Effect, Lookup, Steps, Translated};
use crate::redis::parser::{Args, integer};
use crate::redis::render::Reply;
use crate::redis::reply::{Error, push_integer};
use crate::redis::time::Moment;
use crate::store::Position;

/// The lower bound for SCAN's COUNT, because every call queries all nodes.
const SCANNED_MIN: usize = 100;

/// DEL and UNLINK
pub fn delete<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    let delete = Action::Change(Condition::Present, Change::Delete);
    Ok(Effect::Action(delete, Reply::IsDeleted))
}

/// DELIFEQ, used to release locks
pub fn delete_if_equal<'a>(
    lookup: &Lookup<'a>,
    reply: &mut Vec<u8>,
) -> Result<Decision<'a>, Error> {
    let is_equal = lookup.string()? == Some(lookup.args.get(2));
    push_integer(reply, is_equal.into());
    Ok(lookup.deleted().filter(|_| is_equal))
}

/// EXISTS and TOUCH
pub fn exists<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::IsThere)
}

/// TYPE
pub fn type_of<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::Type)
}

/// OBJECT
pub fn object<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"ENCODING" => read(Reply::Encoding),
        b"FREQ" | b"IDLETIME" | b"REFCOUNT" => Err(Error::new(
            "per-key usage statistics are not available; the management API lists hot keys",
        )),
        _ => Err(Error::new("only OBJECT ENCODING key is supported")),
    }
}

/// MEMORY
pub fn memory<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    match args.get(1).eq_ignore_ascii_case(b"USAGE") {
        true => read(Reply::Memory),
        false => Err(Error::new("only MEMORY USAGE key is supported")),
    }
}

/// KEYS
pub fn keys(call: Call<'_, '_>) -> Called {
    let pattern = call.args.get(1);
    list(&call, pattern, Position::START, KEYS_AT_ONCE, Listing::all)
}

/// Begins KEYS or SCAN. A client that has only seen the current map gets only this shard's current slots.
fn list(
    call: &Call<'_, '_>,
    pattern: &[u8],
    next: Position,
    keys: usize,
    function: impl AsyncFnOnce(Listing, &mut Steps<'_>) -> Result<(), Error> + 'static,
) -> Called {
    let own = call.session.routing.as_ref();
    let own = own.and_then(Routing::listed_for_new_client);
    let narrower = own.and_then(|own| Some((Box::new(own), map_read(call)?)));
    call.list(
        Routing::listed,
        pattern,
        next,
        keys,
        async move |mut listing, steps| {
            if let Some((own, read)) = narrower
                && steps.core.maps_given(read).await == MapsGiven::OnlyThis
            {
                listing.narrow(&own);
            }
            function(listing, steps).await
        },
    )
}

/// DBSIZE
pub fn dbsize(call: Call<'_, '_>) -> Called {
    let guess = StandbyGuess::of(&call);
    let count = async move |mut listing: Listing, steps: &mut Steps<'_>| {
        if let Some(guess) = guess
            && let Some(standby) = guess.confirm(steps).await
        {
            listing.narrow(&standby.counted());
        }
        listing.count(steps).await
    };
    call.list(Routing::counted, b"*", Position::START, KEYS_AT_ONCE, count)
}

/// RANDOMKEY
pub fn randomkey(call: Call<'_, '_>) -> Called {
    let random = splitmix64(call.context.now.0 ^ call.cluster.local().shard().len() as u64);
    let start = Position::of_partition(random as usize % PARTITION_COUNT);
    let resp = call.session.resp;
    call.list(
        Routing::counted,
        b"*",
        start,
        SCANNED_MIN,
        async move |it, steps| it.any(random, resp, steps).await,
    )
}

/// SCAN
pub fn scan(call: Call<'_, '_>) -> Called {
    let ScanOptions {
        next,
        pattern,
        count,
        only,
    } = scan_options(call.args)?;
    if next == Position::END {
        push_page(&mut call.pipeline.responses.bytes, Position::END, &[]);
        return Ok(None);
    }
    list(&call, pattern, next, count, async move |it, steps| {
        it.page(only, steps).await
    })
}

/// Parses a request for SCAN.
pub fn scan_options(args: Args<'_>) -> Result<ScanOptions<'_>, Error> {
    let cursor = std::str::from_utf8(args.get(1)).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse::<u64>().ok());
    let cursor = cursor.ok_or_else(|| Error::new("invalid cursor"))?;
    let (mut pattern, mut count, mut type_name) = (&b"*"[..], 0, None);
    for index in (2..args.len()).step_by(2) {
        let argument = args.get(index + 1);
        asks_for_names(args.get(index), None)?;
        match args.get(index).to_ascii_uppercase().as_slice() {
            _ if index + 1 == args.len() => return Err(Error::syntax()),
            b"MATCH" => pattern = argument,
            b"COUNT" => {
                let number = integer(argument)?;
                count = usize::try_from(number).map_err(|_| Error::syntax())?;
            }
            // Redis has streams, so a scan for them is no mistake. It finds none.
            b"TYPE" if known_type(argument).is_some() || is(argument, "stream") => {
                type_name = Some(argument)
            }
            b"TYPE" => {
                let name = quoted(argument);
                return Err(Error::new(format!("unknown type name '{name}'")));
            }
            _ => return Err(Error::syntax()),
        }
    }
    let next = Position::of_cursor(usize::try_from(cursor).unwrap_or(usize::MAX));
    let only = type_name.and_then(known_type);
    let is_over = next == Position::END || type_name.is_some() && only.is_none();
    Ok(ScanOptions {
        next: if is_over { Position::END } else { next },
        pattern,
        count: count.clamp(SCANNED_MIN, KEYS_AT_ONCE),
        only,
    })
}
