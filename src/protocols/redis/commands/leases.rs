//! Leases, which let one client recompute a value that many miss at once.

use crate::clock::UnixMs;
use crate::commands::lease::{LEASE_MS_MAX, LeaseAsk, LeaseToken, Refresh};
use crate::commands::{Action, Condition};
use crate::keyspace::keys::value_in;
use crate::redis::execution::{Call, Called};
use crate::redis::parser::integer;
use crate::redis::render::Reply;
use crate::redis::reply::Error;
use crate::redis::time::{ExpiryUnit, NewExpiry, invalid_expiry};
use crate::store::NewAttributes;

/// GETLEASE: returns the value, and a lease to recompute it if it is missing or stale
pub fn getlease(call: Call<'_, '_>) -> Called {
    let lease_ms = u32::try_from(integer(call.args.get(2))?).ok();
    let lease_ms = lease_ms.filter(|ms| (1..=LEASE_MS_MAX).contains(ms));
    let ask = LeaseAsk {
        lease_ms: lease_ms.ok_or_else(|| {
            Error::new(format!(
                "the lease duration must be 1 to {LEASE_MS_MAX} milliseconds"
            ))
        })?,
        of_missing: true,
        refresh: Refresh::Never,
    };
    call.run(Action::Lease(ask), Reply::Lease)
}

/// SETLEASE: stores a value computed under a lease, unless the key has changed since
pub fn setlease(call: Call<'_, '_>) -> Called {
    let (args, moment) = (call.args, call.moment());
    let token = u64::try_from(integer(args.get(2))?).ok();
    let token = token.and_then(LeaseToken::from_number);
    let token =
        token.ok_or_else(|| Error::new("invalid lease token; use the one returned by GETLEASE"))?;
    let fresh_until = match args.len() {
        4 => None,
        6 | 8 => {
            let unit = ExpiryUnit::of_option(args.get(4)).ok_or_else(Error::syntax)?;
            NewExpiry::parse(args, 5, unit, &moment)?.end(None)
        }
        _ => return Err(Error::syntax()),
    };
    let (mut expires_at, mut attributes) = (fresh_until, NewAttributes::default());
    if let Some(until) = fresh_until.filter(|_| args.len() == 8) {
        let stale_ms = u64::try_from(integer(args.get(7))?).map_err(|_| invalid_expiry(args))?;
        if !args.get(6).eq_ignore_ascii_case(b"STALE") {
            return Err(Error::syntax());
        }
        attributes = attributes.with_fresh_until(until);
        expires_at = Some(UnixMs(until.0.saturating_add(stale_ms)));
    }
    let (condition, value) = (Condition::Lease(token), args.get(3));
    let put = Action::put_if(condition, value_in(value), attributes.to_put(), expires_at);
    call.run(put, Reply::Stored(value.len() as u32))
}
