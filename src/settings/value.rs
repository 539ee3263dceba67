//! Value formats for settings, each with a description and a parser.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::security::Secret;
use crate::cluster::membership::Seed;
use crate::commands::Consistency;
use crate::duration::GoDuration;
use crate::tls::ClientAuth;

/// What a setting accepts.
pub(super) struct Format<T> {
    /// In words, to follow "expected".
    pub(super) expected: &'static str,
    pub(super) parse: fn(&str) -> Option<T>,
    pub(super) secret: bool,
    /// Whether it cannot be switched off: then 0 gives the default.
    pub(super) never_off: bool,
}

pub(super) const fn accepts<T>(expected: &'static str, parse: fn(&str) -> Option<T>) -> Format<T> {
    Format {
        expected,
        parse,
        secret: false,
        never_off: false,
    }
}

pub(super) const ADDRESS: Format<ListenAddr> = accepts("host:port or :port", ListenAddr::parse);
pub(super) const OPTIONAL_ADDRESS: Format<Option<ListenAddr>> =
    accepts("host:port or :port", |v| none_if("", v, ListenAddr::parse));
pub(super) const COUNT: Format<usize> =
    accepts("a whole number of at least 1", |v| number(v, 1..=1 << 30));
pub(super) const BODY_SIZE: Format<ByteSize> = accepts("bytes such as 4MiB, at most 1GiB", |v| {
    bytes(v, 1..=1 << 30)
});
pub(super) const INTERVAL: Format<Duration> = accepts(
    "a duration such as 250ms or 1m30s, from 1ms to 24h",
    interval,
);
pub(super) const NEVER_OFF: Format<Duration> = Format {
    never_off: true,
    ..INTERVAL
};
pub(super) const LEVEL: Format<Consistency> = accepts("ONE, QUORUM, ALL or LINEARIZABLE", |v| {
    Consistency::parse(v.as_bytes())
});
pub(super) const OPTIONAL_LEVEL: Format<Option<Consistency>> =
    accepts("auto, ONE, QUORUM, ALL or LINEARIZABLE", |v| {
        none_if("auto", v, LEVEL.parse)
    });
pub(super) const FILE: Format<PathBuf> = accepts("the path of a file", |v| Some(PathBuf::from(v)));
pub(super) const CLAIM: Format<String> = accepts("the name of a claim", text);
pub(super) const TOKEN: Format<Secret> = Format {
    secret: true,
    ..accepts("visible characters without spaces", Secret::parse)
};
pub(super) const CLIENT_AUTH: Format<ClientAuth> = accepts("require or request", |v| {
    use ClientAuth::{Request, Require};
    word(v, &[("require", Require), ("request", Request)])
});

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Where to listen: `host:port`, or `:port` for every address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAddr {
    /// A name or an address, without brackets.
    pub host: Option<String>,
    /// The port, 0 for any free one.
    pub port: u16,
}

impl ListenAddr {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(host) => host.strip_suffix(']').filter(|host| host.contains(':'))?,
            None if host.contains(':') => return None,
            None => host,
        };
        let visible = host
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'@');
        visible.then_some(Self {
            host: (!host.is_empty()).then(|| host.to_owned()),
            port: number(port, 0..=u64::from(u16::MAX))?,
        })
    }
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Some(host) if host.contains(':') => write!(f, "[{host}]:{}", self.port),
            Some(host) => write!(f, "{host}:{}", self.port),
            None => write!(f, ":{}", self.port),
        }
    }
}

/// An address that others can connect to.
pub(super) fn advertised(text: &str) -> Option<ListenAddr> {
    let address = ListenAddr::parse(text)?;
    let names_host = address.host.as_ref().is_some_and(|host| host.len() <= 253);
    (names_host && address.port > 0).then_some(address)
}

pub(super) fn seeds(text: &str) -> Option<Vec<Seed>> {
    let entries = text.split(',').map(str::trim);
    entries.filter(|text| !text.is_empty()).map(seed).collect()
}

fn seed(text: &str) -> Option<Seed> {
    let (id, address) = match text.split_once('@') {
        Some((id, address)) => (Some(node_id(id)?.into()), address),
        None => (None, text),
    };
    let address = ListenAddr::parse(address).filter(|address| address.host.is_some())?;
    let address = address.to_string().into();
    Some(Seed { id, address })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByteSize(pub u64);

pub(super) fn bytes(text: &str, range: RangeInclusive<u64>) -> Option<ByteSize> {
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = match unit {
        "" => 0,
        "Ki" | "KiB" => 10,
        "Mi" | "MiB" => 20,
        "Gi" | "GiB" => 30,
        _ => return None,
    };
    let value = number::<u64>(digits, 0..=u64::MAX)?.checked_mul(1 << shift)?;
    range.contains(&value).then_some(ByteSize(value))
}

/// The memory for the items of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    Bytes(ByteSize),
    /// A percentage of the memory of the process.
    Share {
        percent: u64,
        /// That memory; `None` for what the container or the machine has.
        of: Option<ByteSize>,
    },
}

impl MemoryLimit {
    /// The rest is for connections, requests in flight, hints, and what the allocator cannot
    /// reuse.
    pub const AUTO: Self = Self::Share {
        percent: 70,
        of: None,
    };
    const LEAST: u64 = 16 << 20;
    const MOST: u64 = 1 << 50;

    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.eq_ignore_ascii_case("auto") {
            return Some(Self::AUTO);
        }
        let Some((percent, of)) = text.split_once('%') else {
            return bytes(text, Self::LEAST..=Self::MOST).map(Self::Bytes);
        };
        let of = match of {
            "" => None,
            of => Some(bytes(of.strip_prefix(" of ")?, 0..=Self::MOST)?),
        };
        let percent = number(percent, 10..=90)?;
        let share = Self::Share { percent, of };
        let enough = of.is_none() || share.bytes_of(0) >= Self::LEAST;
        enough.then_some(share)
    }

    /// In bytes; `process` is what the process may take.
    pub fn bytes_of(self, process: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.0,
            Self::Share { percent, of } => {
                let whole = u128::from(of.map_or(process, |of| of.0));
                (whole * u128::from(percent) / 100) as u64
            }
        }
    }
}

pub(super) fn number<T: TryFrom<u64>>(text: &str, range: RangeInclusive<u64>) -> Option<T> {
    // `parse` also accepts a plus sign.
    let plain = text.bytes().all(|byte| byte.is_ascii_digit());
    let value = text.parse().ok().filter(|value| range.contains(value))?;
    T::try_from(value).ok().filter(|_| plain)
}

/// The meaning of a word, which may be in any case.
pub(super) fn word<T: Copy>(text: &str, words: &[(&str, T)]) -> Option<T> {
    let mut words = words.iter();
    let (_, meaning) = words.find(|(word, _)| word.eq_ignore_ascii_case(text))?;
    Some(*meaning)
}

/// `Some(None)` if the text is this word.
#[allow(clippy::option_option)]
pub(super) fn none_if<T>(
    none: &str,
    text: &str,
    parse: fn(&str) -> Option<T>,
) -> Option<Option<T>> {
    match text.eq_ignore_ascii_case(none) {
        true => Some(None),
        false => parse(text).map(Some),
    }
}

pub(super) fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

pub(super) fn interval(text: &str) -> Option<Duration> {
    duration(text, Duration::from_millis(1)..=DAY)
}

pub(super) fn duration(text: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
    let nanos = GoDuration::parse(text).ok()?.as_nanos();
    let duration = Duration::from_nanos(u64::try_from(nanos).ok()?);
    range.contains(&duration).then_some(duration)
}

pub(super) fn boolean(text: &str) -> Option<bool> {
    let words = [("true", true), ("false", false), ("1", true), ("0", false)];
    word(text, &words)
}

/// Whether threads keep to CPUs that no other process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    Never,
    Possible,
    Required,
}

pub(super) fn node_id(text: &str) -> Option<String> {
    let fits = (1..=253).contains(&text.len());
    let plain = text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b",@/".contains(&byte));
    (fits && plain).then(|| text.to_owned())
}
