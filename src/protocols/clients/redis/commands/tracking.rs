//! The subcommands of CLIENT for client-side caching.

use crate::clients::redis::execution::{Call, Called, job};
use crate::clients::redis::messaging::Mode;
use crate::clients::redis::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_length, push_map,
};
use crate::server::ApiError;
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

/// CLIENT TRACKING
pub fn tracking(mut call: Call<'_, '_>) -> Called {
    let (mut mode, mut skips_own_writes) = (Mode::All, false);
    for option in call.args.from(3) {
        match (option.to_ascii_uppercase().as_slice(), mode) {
            (b"NOLOOP", _) => skips_own_writes = true,
            (b"OPTIN", Mode::All | Mode::OptIn) => mode = Mode::OptIn,
            (b"OPTOUT", Mode::All | Mode::OptOut) => mode = Mode::OptOut,
            (b"OPTIN" | b"OPTOUT", _) => {
                return Err(Error::new("OPTIN and OPTOUT exclude each other"));
            }
            (b"BCAST" | b"PREFIX" | b"REDIRECT", _) => {
                return Err(Error::new(
                    "CLIENT TRACKING supports OPTIN, OPTOUT and NOLOOP on a RESP3 connection, but not BCAST, PREFIX or REDIRECT",
                ).refused(Refusal::TrackingMode));
            }
            _ => return Err(Error::syntax()),
        }
    }
    if call.session.exec.is_some() {
        return Err(Error::new(
            "CLIENT TRACKING is not allowed in a transaction",
        ));
    }
    match call.args.get(2).to_ascii_uppercase().as_slice() {
        b"OFF" => {
            call.messaging().tracking = None;
            call.ok()
        }
        b"ON" if call.session.resp == Resp::V2 => Err(Error::new(
            "CLIENT TRACKING needs RESP3; send HELLO 3 first",
        )
        .refused(Refusal::TrackingMode)),
        b"ON" if (call.endpoint)().is_anonymous => Err(ApiError::unauthorized().into()),
        b"ON" => {
            let tracking = call.messaging().start_tracking();
            (tracking.mode, tracking.skips_own_writes) = (mode, skips_own_writes);
            tracking.has_exception = false;
            job(Operation::List, 0, async |steps| {
                steps.core.track().await;
                steps.pipeline.responses.bytes.extend_from_slice(OK);
                Ok(())
            })
        }
        _ => Err(Error::syntax()),
    }
}

/// CLIENT CACHING
pub fn caching(call: Call<'_, '_>) -> Called {
    let (mode, refusal) = match call.args.get(2).to_ascii_uppercase().as_slice() {
        b"YES" => (
            Mode::OptIn,
            "CLIENT CACHING YES needs CLIENT TRACKING ON OPTIN",
        ),
        b"NO" => (
            Mode::OptOut,
            "CLIENT CACHING NO needs CLIENT TRACKING ON OPTOUT",
        ),
        _ => return Err(Error::syntax()),
    };
    let is_in_transaction = call.session.exec.is_some();
    let tracking = call.session.tracking_mut().filter(|it| it.mode == mode);
    // A transaction's keys were recorded when it began.
    tracking.ok_or_else(|| Error::new(refusal))?.has_exception = !is_in_transaction;
    call.ok()
}

/// CLIENT GETREDIR
pub fn redirect(call: Call<'_, '_>) -> Called {
    let is_on = call.session.tracking_mut().is_some();
    push_integer(&mut call.pipeline.responses.bytes, i64::from(is_on) - 1);
    Ok(None)
}

/// CLIENT TRACKINGINFO
pub fn info(call: Call<'_, '_>) -> Called {
    let resp = call.session.resp;
    let tracking = call.session.tracking_mut();
    let mut flags = vec![if tracking.is_some() { "on" } else { "off" }];
    if let Some(tracking) = &tracking {
        let named = match tracking.mode {
            Mode::All => &[][..],
            Mode::OptIn => &["optin", "caching-yes"],
            Mode::OptOut => &["optout", "caching-no"],
        };
        flags.extend(named.iter().take(1 + usize::from(tracking.has_exception)));
        flags.extend(tracking.skips_own_writes.then_some("noloop"));
    }
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, 3, resp);
    push_bulk(out, b"flags");
    push_length(out, if resp == Resp::V3 { b'~' } else { b'*' }, flags.len());
    flags
        .iter()
        .for_each(|flag| push_bulk(out, flag.as_bytes()));
    push_bulk(out, b"redirect");
    push_integer(out, i64::from(tracking.is_some()) - 1);
    push_bulk(out, b"prefixes");
    push_array(out, 0);
    Ok(None)
}
