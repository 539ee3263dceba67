//! Parses and validates the flags of meta commands.

use super::numbers::{signed, unsigned};
use super::request::{KeyRequest, Verb};
use super::style::{Meta, Opaque};
use crate::commands::lease::{LEASE_MS_MAX, LeaseAsk, Refresh};

/// The flags of one meta command.
pub struct MetaFlags {
    /// Bit set of the flags that the command accepts.
    taken: u64,
    /// Bit set of the flags parsed so far.
    seen: u64,
    /// The reply options that the flags set.
    pub meta: Meta,
}

impl MetaFlags {
    #[inline]
    pub fn of(verb: Verb) -> Self {
        // P and L are hints for proxies.
        let taken = match verb {
            Verb::Get => const { bits(b"bcfkNOqRstvTPL") },
            Verb::Set => const { bits(b"bcCFkMOqsTPL") },
            Verb::Delete => const { bits(b"bCIkOqTxPL") },
            Verb::Debug => const { bits(b"bPL") },
            _ => const { bits(b"bcCDJkMNOqtTvPL") },
        };
        Self {
            taken,
            seen: 0,
            meta: Meta::default(),
        }
    }

    /// Parses one flag and applies it to `request` or to the reply options.
    ///
    /// # Errors
    ///
    /// The error line for an unsupported, duplicate or malformed flag.
    #[inline]
    pub fn read(
        &mut self,
        flag: u8,
        argument: &[u8],
        request: &mut KeyRequest<'_>,
    ) -> Result<(), &'static str> {
        const BAD_NUMBER: &str = "CLIENT_ERROR bad token in command line format";
        let bit = bit(flag);
        if self.taken & bit == 0 {
            return Err(not_served(flag));
        }
        if self.seen & bit != 0 {
            return Err("CLIENT_ERROR duplicate flag");
        }
        self.seen |= bit;
        let meta = &mut self.meta;
        match flag {
            b'v' => meta.with_value = true,
            b'q' => meta.is_quiet = true,
            b'b' => meta.is_base64 = true,
            b'k' | b'c' | b'f' | b's' | b't' => meta.add_returned(flag),
            b'O' => {
                meta.opaque = Opaque::new(argument).ok_or("CLIENT_ERROR opaque token too long")?;
                meta.add_returned(flag);
            }
            b'T' => {
                request.exptime = Some(signed(argument).ok_or(BAD_NUMBER)?);
                meta.with_old_ttl = meta.returns(b"t");
            }
            b'C' => request.cas = Some(unsigned(argument).ok_or(BAD_NUMBER)?),
            b'F' => {
                let flags = unsigned(argument).and_then(|flags| u32::try_from(flags).ok());
                request.client_flags = flags.ok_or(BAD_NUMBER)?;
            }
            b'D' => {
                let delta = unsigned(argument);
                request.delta = delta.ok_or("CLIENT_ERROR invalid numeric delta value")?;
            }
            b'J' => {
                let first = unsigned(argument);
                let first = first.ok_or("CLIENT_ERROR invalid numeric initial value")?;
                request.initial = Some((first, request.initial.map_or(0, |(_, exptime)| exptime)));
            }
            b'N' | b'R' if request.verb == Verb::Get => {
                let seconds = unsigned(argument).ok_or(BAD_NUMBER)?;
                let ms = u32::try_from(seconds.saturating_mul(1000)).unwrap_or(u32::MAX);
                let lease = request.lease.get_or_insert(RENEWAL);
                match flag {
                    b'R' => lease.refresh = Refresh::Within(ms),
                    _ => {
                        lease.of_missing = true;
                        // 0 means no expiry, so it wraps around to the longest lease.
                        lease.lease_ms = ms.wrapping_sub(1).min(LEASE_MS_MAX - 1) + 1;
                    }
                }
            }
            b'N' => {
                let exptime = signed(argument).ok_or(BAD_NUMBER)?;
                request.initial = Some((request.initial.map_or(0, |(first, _)| first), exptime));
            }
            b'M' => request.verb = mode(request.verb, argument)?,
            b'x' => request.verb = Verb::Clear,
            b'I' => request.verb = Verb::Invalidate,
            // P and L are for proxies.
            _ => {}
        }
        Ok(())
    }

    /// Validates the combination of flags, after the last one.
    ///
    /// # Errors
    ///
    /// The error line for conflicting flags.
    #[inline]
    pub fn end(&self, request: &mut KeyRequest<'_>) -> Result<(), &'static str> {
        let has = |flag| self.seen & bit(flag) != 0;
        // J sets a counter's initial value, but only N creates a missing counter.
        if !has(b'N') {
            request.initial = None;
        }
        match request.verb {
            Verb::Add if has(b'C') => Err("CLIENT_ERROR flag C cannot be combined with mode E"),
            _ if has(b'x') && has(b'I') => Err("CLIENT_ERROR flag x cannot be combined with I"),
            _ if request.lease.is_some() && has(b'T') => {
                Err("CLIENT_ERROR flag T cannot be combined with N or R")
            }
            _ => Ok(()),
        }
    }
}

/// The defaults for `R` without `N`: no lease is granted on a miss.
const RENEWAL: LeaseAsk = LeaseAsk {
    lease_ms: 30_000,
    of_missing: false,
    refresh: Refresh::Never,
};

/// The verb that the `M` flag selects.
fn mode(verb: Verb, mode: &[u8]) -> Result<Verb, &'static str> {
    Ok(match (verb, mode) {
        (Verb::Set, b"S") => Verb::Set,
        (Verb::Set, b"E") => Verb::Add,
        (Verb::Set, b"R") => Verb::Replace,
        (Verb::Set, b"A") => Verb::Append,
        (Verb::Set, b"P") => Verb::Prepend,
        (Verb::Set, _) => return Err("CLIENT_ERROR invalid mode for ms M token"),
        (_, b"I" | b"+") => Verb::Increment,
        (_, b"D" | b"-") => Verb::Decrement,
        _ => return Err("CLIENT_ERROR invalid mode for ma M token"),
    })
}

const fn bits(flags: &[u8]) -> u64 {
    let (mut bits, mut index) = (0, 0);
    while index < flags.len() {
        bits |= bit(flags[index]);
        index += 1;
    }
    bits
}

/// A flag's bit in a set, or 0 outside `A..=z`.
const fn bit(flag: u8) -> u64 {
    match flag {
        b'A'..=b'z' => 1 << (flag - b'A'),
        _ => 0,
    }
}

#[cold]
fn not_served(flag: u8) -> &'static str {
    match flag {
        b'I' => "CLIENT_ERROR flag I is supported only for md",
        b'E' => "CLIENT_ERROR flag E is not supported: the cluster assigns CAS values",
        b'h' => "CLIENT_ERROR flag h is not supported: per-item hit status is not available",
        b'l' => "CLIENT_ERROR flag l is not supported: access times are not tracked",
        b'u' => "CLIENT_ERROR flag u is not supported: every read affects eviction order",
        _ => "CLIENT_ERROR invalid flag",
    }
}
