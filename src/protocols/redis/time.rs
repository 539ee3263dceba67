//! Expiries as commands give and report them, and the time at which a request runs.

use super::parser::{Args, integer};
use super::reply::{Error, push_array, push_bulk};
use crate::clock::UnixMs;
use crate::server::{Calendar, Context};
use crate::settings::Multi;
use crate::settings::{ScriptCpuLimit, Scripts};

/// The value limit of a transaction that has no working memory.
const TRIED_VALUE_BYTES: u64 = 256 << 10;

/// A larger value limit is meant for rare strings, and programs work on large collections in parts.
const PAGE_BYTES_MAX: u64 = 4 << 20;

/// A snapshot of the time and limits that apply to a request.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Cluster time.
    pub now: UnixMs,
    /// Converts between cluster time and wall-clock time.
    pub calendar: Calendar,
    pub value_bytes_max: u64,
    pub collection_bytes_max: u64,
    pub scripts: Scripts,
    pub script_cpu_limit: ScriptCpuLimit,
    /// Whether the request is part of a script or follows WATCH, and so may already have read the key.
    pub has_looked: bool,
    /// Whether a large item is to move [by reference](crate::commands::moves) instead.
    pub may_refer: bool,
    /// Whether the job of a transaction fetches what its scripts ask of all nodes.
    pub may_ask: bool,
    pub multi: Multi,
}

impl Moment {
    #[inline]
    pub fn of(context: &Context<'_>) -> Self {
        Self {
            now: context.now,
            calendar: *context.calendar,
            value_bytes_max: context.settings.value_limit.0,
            collection_bytes_max: context.settings.collection_limit.0,
            scripts: context.settings.scripts,
            script_cpu_limit: context.settings.script_cpu_limit,
            has_looked: false,
            may_refer: false,
            may_ask: true,
            multi: context.settings.multi,
        }
    }

    /// For a read on behalf of another node, whose reply does not depend on the time.
    pub fn timeless(value_bytes_max: u64) -> Self {
        let now = UnixMs::default();
        Self {
            now,
            calendar: Calendar::new(now, now),
            value_bytes_max,
            collection_bytes_max: value_bytes_max,
            scripts: Scripts::Off,
            script_cpu_limit: ScriptCpuLimit::Auto,
            has_looked: false,
            may_refer: false,
            may_ask: false,
            multi: Multi::Atomic,
        }
    }

    /// The moment at which a request that has waited for its key gets its turn. By the time of their
    /// arrival, the requests of one key would be out of order.
    #[must_use]
    pub fn at(self, now: UnixMs) -> Self {
        let now = now.max(self.now);
        Self { now, ..self }
    }

    /// The moment for a script, which may compare times that it has stored through other nodes.
    #[must_use]
    pub fn in_script(self) -> Self {
        Self {
            has_looked: true,
            calendar: self.calendar.corrected(),
            ..self
        }
    }

    /// The lower limits under which a command on several keys is tried while it has no working memory.
    #[must_use]
    pub fn tried(self) -> Self {
        Self {
            value_bytes_max: self.value_bytes_max.min(TRIED_VALUE_BYTES),
            ..self
        }
    }

    /// How many bytes one request may copy, replies included. That work blocks its core.
    pub fn work_bytes_max(&self) -> usize {
        work_limit(self.value_bytes_max)
    }

    /// The size of a scan's page.
    pub fn page_bytes_max(&self) -> u64 {
        self.value_bytes_max.min(PAGE_BYTES_MAX)
    }
}

fn work_limit(value_bytes_max: u64) -> usize {
    (1 << 20) + 4 * value_bytes_max as usize
}

/// Writes the reply to TIME.
pub fn push_time(unix_micros: u64, out: &mut Vec<u8>) {
    push_array(out, 2);
    push_bulk(out, (unix_micros / 1_000_000).to_string().as_bytes());
    push_bulk(out, (unix_micros % 1_000_000).to_string().as_bytes());
}

/// How an expiry is expressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryUnit {
    /// A Unix time instead of a TTL.
    pub is_absolute: bool,
    /// In milliseconds, not in seconds.
    pub in_ms: bool,
}

impl ExpiryUnit {
    /// Derives the unit from a command name: `P…` is milliseconds, `…AT` and `…TIME` are absolute.
    pub fn of(command: &[u8]) -> Self {
        let ends = |end: &[u8]| {
            let start = command.len().saturating_sub(end.len());
            command[start..].eq_ignore_ascii_case(end)
        };
        Self {
            is_absolute: ends(b"AT") || ends(b"TIME"),
            in_ms: matches!(command.first(), Some(b'P' | b'p')),
        }
    }

    /// The unit of the option EX, PX, EXAT or PXAT.
    pub fn of_option(option: &[u8]) -> Option<Self> {
        let mut names = ["EX", "PX", "EXAT", "PXAT"].into_iter();
        let is_known = names.any(|name| option.eq_ignore_ascii_case(name.as_bytes()));
        is_known.then(|| Self::of(option))
    }

    /// The reply of the TTL family: the expiry in this unit, -2 for a missing key, -1 for no
    /// expiry.
    pub fn told(self, expires_at: Option<Option<UnixMs>>, moment: &Moment) -> i64 {
        let ms = match expires_at {
            None => return -2,
            Some(None) => return -1,
            Some(Some(end)) if self.is_absolute => moment.calendar.shown(end).0.0,
            Some(Some(end)) => end.0.saturating_sub(moment.now.0),
        };
        // A stale period can take the expiry beyond the largest integer of the protocol.
        let ms = ms.min(i64::MAX as u64);
        (if self.in_ms { ms } else { (ms + 500) / 1000 }) as i64
    }
}

/// The expiry that a write sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewExpiry {
    /// KEEPTTL: keep the current expiry.
    Kept,
    /// No expiry.
    Endless,
    /// A deadline in cluster time.
    Until(UnixMs),
}

impl NewExpiry {
    /// Parses the time at `index`, the argument of an [option](ExpiryUnit::of_option).
    ///
    /// # Errors
    ///
    /// If it is not a positive integer, or overflows.
    pub fn parse(
        args: Args<'_>,
        index: usize,
        unit: ExpiryUnit,
        moment: &Moment,
    ) -> Result<Self, Error> {
        let number = integer(args.get(index))?;
        let end = (number > 0).then(|| end_of_life(number, unit, moment));
        end.flatten()
            .map(Self::Until)
            .ok_or_else(|| invalid_expiry(args))
    }

    /// The resulting expiry, given the `former` one.
    pub fn end(self, former: Option<UnixMs>) -> Option<UnixMs> {
        match self {
            Self::Kept => former,
            Self::Endless => None,
            Self::Until(end) => Some(end),
        }
    }
}

#[cold]
pub fn invalid_expiry(args: Args<'_>) -> Error {
    let name = args.get(0).to_ascii_lowercase();
    let name = name.escape_ascii();
    Error::new(format!("invalid expire time in '{name}' command"))
}

/// Converts an expiry argument to cluster time. Returns `None` on overflow.
fn end_of_life(number: i64, unit: ExpiryUnit, moment: &Moment) -> Option<UnixMs> {
    let ms = number.checked_mul(if unit.in_ms { 1 } else { 1000 })?;
    let time = |ms| UnixMs(u64::try_from(ms).unwrap_or(0));
    let end = match unit.is_absolute {
        true => moment.calendar.in_cluster_time(time(ms)),
        false => time(ms.checked_add_unsigned(moment.now.0)?),
    };
    // The clock of the core or the node that decides may be slightly behind this one.
    Some(if end <= moment.now { UnixMs(0) } else { end })
}

/// Parses argument 2 as an expiry in the command's unit. The result may be in the past.
///
/// # Errors
///
/// If it is not an integer, or overflows.
pub fn expiry_argument(args: Args<'_>, moment: &Moment) -> Result<UnixMs, Error> {
    let number = integer(args.get(2))?;
    end_of_life(number, ExpiryUnit::of(args.get(0)), moment).ok_or_else(|| invalid_expiry(args))
}
