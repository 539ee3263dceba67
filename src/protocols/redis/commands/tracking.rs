//! The subcommands of CLIENT for client-side caching.

use crate::cluster::Prefixes;
use crate::namespace::KEY_BYTES_MAX;
use crate::redis::execution::{Call, Called, Command, job};
use crate::redis::messaging::{LinkState, Mode, Tracking};
use crate::redis::parser::{Args, integer};
use crate::redis::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_length, push_map,
};
use crate::server::ApiError;
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

/// How many prefixes a connection may follow.
const PREFIXES_MAX: usize = 256;

/// The options of CLIENT TRACKING.
struct Options<'a> {
    mode: Mode,
    skips_own_writes: bool,
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        let mut options = Self {
            mode: Mode::All,
            skips_own_writes: false,
            redirect: None,
            prefixes: Vec::new(),
        };
        let mut words = args.from(3);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(Error::syntax);
            match (word.to_ascii_uppercase().as_slice(), options.mode) {
                (b"NOLOOP", _) => options.skips_own_writes = true,
                (b"OPTIN", Mode::All | Mode::OptIn) => options.mode = Mode::OptIn,
                (b"OPTOUT", Mode::All | Mode::OptOut) => options.mode = Mode::OptOut,
                (b"BCAST", Mode::All | Mode::Broadcast) => options.mode = Mode::Broadcast,
                (b"OPTIN" | b"OPTOUT" | b"BCAST", _) => {
                    return Err(Error::new("OPTIN, OPTOUT and BCAST exclude each other"));
                }
                (b"PREFIX", _) => options.prefixes.push(value()?),
                (b"REDIRECT", _) if options.redirect.is_none() => {
                    let target = u64::try_from(integer(value()?)?);
                    options.redirect = Some(target.map_err(|_| no_target())?);
                }
                _ => return Err(Error::syntax()),
            }
        }
        match options.mode {
            Mode::Broadcast if options.prefixes.is_empty() => options.prefixes.push(b""),
            Mode::Broadcast => {}
            _ if options.prefixes.is_empty() => {}
            _ => return Err(Error::new("PREFIX needs BCAST")),
        }
        Ok(options)
    }

    /// Checks that tracking which is on can go on with these options, and miss no invalidation.
    fn check_change(&self, tracking: &Tracking) -> Result<(), Error> {
        let is_same_kind = (self.mode == Mode::Broadcast) == (tracking.mode == Mode::Broadcast);
        match is_same_kind && (self.redirect == tracking.redirect || tracking.link.is_some()) {
            true => Ok(()),
            false => Err(Error::new(
                "turn CLIENT TRACKING off before you change BCAST or REDIRECT",
            )),
        }
    }
}

fn no_target() -> Error {
    Error::new("no connection of this identity has the ID to redirect to")
}

/// Whether a request has the node name keys, or reach another connection. That needs the read scope.
#[inline]
pub fn tells_names(command: &Command, args: Args<'_>) -> bool {
    let is_such =
        |it: &[u8]| it.eq_ignore_ascii_case(b"BCAST") || it.eq_ignore_ascii_case(b"REDIRECT");
    command.name == "client"
        && args.get(1).eq_ignore_ascii_case(b"TRACKING")
        && args.from(3).any(is_such)
}

/// CLIENT TRACKING
pub fn tracking(mut call: Call<'_, '_>) -> Called {
    let options = Options::parse(call.args)?;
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
        b"ON" if call.session.resp == Resp::V2 && options.redirect.is_none() => Err(Error::new(
            "CLIENT TRACKING needs REDIRECT, or RESP3; send HELLO 3 first",
        )
        .refused(Refusal::TrackingMode)),
        b"ON" if (call.endpoint)().is_anonymous => Err(ApiError::unauthorized().into()),
        b"ON" => turn_on(call, &options),
        _ => Err(Error::syntax()),
    }
}

fn turn_on(mut call: Call<'_, '_>, options: &Options<'_>) -> Called {
    let is_broadcast = options.mode == Mode::Broadcast;
    let needs_cluster = is_broadcast || options.redirect.is_some();
    if needs_cluster && (call.session).refuses_while_loading(call.context, call.pipeline) {
        return Ok(None);
    }
    let before = call.session.tracking_mut().map(|it| &*it);
    before.map_or(Ok(()), |tracking| options.check_change(tracking))?;
    let followed = before.into_iter().flat_map(|it| it.prefixes.iter());
    let prefixes = Prefixes::from_iter(followed.chain(options.prefixes.iter().copied()));
    if prefixes.iter().len() > PREFIXES_MAX || prefixes.iter().any(|it| it.len() > KEY_BYTES_MAX) {
        return Err(Error::new(format!(
            "a connection may follow {PREFIXES_MAX} prefixes of up to {KEY_BYTES_MAX} bytes"
        )));
    }
    let user = call.context.caller.map_or("", |caller| &caller.id);
    let (redirect, resp) = (options.redirect.map(|it| (it, user)), call.session.resp);
    let tracking = call.messaging().start_tracking(redirect, resp);
    (tracking.mode, tracking.skips_own_writes) = (options.mode, options.skips_own_writes);
    tracking.has_exception = false;
    let link = tracking.link.clone();
    if is_broadcast {
        call.set_audience();
        call.messaging().follow_prefixes(prefixes);
    }
    let (invalidator, connection) = (call.messaging().invalidator(), call.session.profile.id);
    job(Operation::List, 0, async move |steps| {
        if let Some(link) = link {
            steps.core.open_link(&link).await;
            if link.state.get() == LinkState::Refused {
                return Err(no_target());
            }
        }
        steps.core.track().await;
        invalidator.confirm(connection);
        steps.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(())
    })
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
    let target = target_of(call.session.tracking_mut().as_deref());
    push_integer(&mut call.pipeline.responses.bytes, target);
    Ok(None)
}

/// -1 while tracking is off, and 0 without REDIRECT.
fn target_of(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |it| it.redirect.unwrap_or(0) as i64)
}

/// CLIENT TRACKINGINFO
pub fn info(call: Call<'_, '_>) -> Called {
    let resp = call.session.resp;
    let tracking = call.session.tracking_mut().map(|it| &*it);
    let mut flags = vec![if tracking.is_some() { "on" } else { "off" }];
    if let Some(tracking) = &tracking {
        let named = match tracking.mode {
            Mode::All => &[][..],
            Mode::OptIn => &["optin", "caching-yes"],
            Mode::OptOut => &["optout", "caching-no"],
            Mode::Broadcast => &["bcast"],
        };
        flags.extend(named.iter().take(1 + usize::from(tracking.has_exception)));
        flags.extend(tracking.skips_own_writes.then_some("noloop"));
        flags.extend(tracking.has_lost_target().then_some("broken_redirect"));
    }
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, 3, resp);
    push_bulk(out, b"flags");
    push_length(out, if resp == Resp::V3 { b'~' } else { b'*' }, flags.len());
    flags
        .iter()
        .for_each(|flag| push_bulk(out, flag.as_bytes()));
    push_bulk(out, b"redirect");
    push_integer(out, target_of(tracking));
    push_bulk(out, b"prefixes");
    let prefixes = Vec::from_iter(tracking.into_iter().flat_map(|it| it.prefixes.iter()));
    push_array(out, prefixes.len());
    prefixes.iter().for_each(|prefix| push_bulk(out, prefix));
    Ok(None)
}
