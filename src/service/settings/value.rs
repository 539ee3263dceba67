//! Value formats for settings, each with a description and a parser.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::security::Secret;
use crate::auth::mistakes::is_file_contents;
use crate::cluster::membership::{ID_BYTES_MAX, Seed};
use crate::commands::Consistency;
use crate::duration::GoDuration;
use crate::namespace::Namespace;
use crate::store::{EvictionPolicy, QUOTAS_MAX};
use crate::tls::ClientAuth;

/// What a setting accepts.
pub(super) struct Format<T> {
    /// In words, to follow "expected".
    pub(super) expected: &'static str,
    pub(super) parse: fn(&str) -> Option<T>,
    pub(super) secret: bool,
    /// Whether it cannot be switched off: then 0 gives the default.
    pub(super) never_off: bool,
    /// Whether quotes around the value are part of it. Other nodes and clients compare such a value,
    /// and snapshots have it.
    pub(super) keeps_quotes: bool,
    /// Whether `parse` gets the value through [`comma_list`].
    pub(super) is_list: bool,
}

pub(super) const fn accepts<T>(expected: &'static str, parse: fn(&str) -> Option<T>) -> Format<T> {
    Format {
        expected,
        parse,
        secret: false,
        never_off: false,
        keeps_quotes: false,
        is_list: false,
    }
}

impl<T> Format<T> {
    pub(super) const fn keeping_quotes(self) -> Self {
        Self {
            keeps_quotes: true,
            ..self
        }
    }

    pub(super) const fn list(self) -> Self {
        Self {
            is_list: true,
            ..self
        }
    }
}

pub(super) const ADDRESS: Format<ListenAddr> =
    accepts("host:port, :port or a port", ListenAddr::parse);
pub(super) const OPTIONAL_ADDRESS: Format<Option<ListenAddr>> =
    accepts("host:port, :port or a port", |v| {
        none_if("", v, ListenAddr::parse)
    });
pub(super) const COUNT: Format<usize> =
    accepts("a whole number of at least 1", |v| number(v, 1..=1 << 30));
pub(super) const OPTIONAL_COUNT: Format<Option<usize>> =
    accepts("auto, or a whole number of at least 1", |v| {
        none_if("auto", v, COUNT.parse)
    });
pub(super) const BOOLEAN: Format<bool> = accepts("true or false", boolean);
/// `auto` gives zero.
pub(super) const SIZE_LIMIT: Format<ByteSize> =
    accepts("auto, or bytes such as 16MiB, at most 1GiB", |v| {
        none_if("auto", v, |v| bytes(v, 1..=1 << 30)).map(Option::unwrap_or_default)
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
pub(super) const FILE: Format<PathBuf> = accepts("the path of a file", path);
pub(super) const CLAIM: Format<String> = accepts("the name of a claim", text);
pub(super) const TOKEN: Format<Secret> = Format {
    secret: true,
    keeps_quotes: true,
    ..accepts("visible characters without spaces", Secret::parse)
};
pub(super) const CLIENT_AUTH: Format<ClientAuth> = accepts("require or request", |v| {
    use ClientAuth::{Request, Require};
    word(v, &[("require", Require), ("request", Request)])
});

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Where to listen: `host:port`, or `:port` or a bare port for every address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAddr {
    /// A name or an address, without brackets.
    pub host: Option<String>,
    /// The port, 0 for any free one.
    pub port: u16,
}

impl ListenAddr {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((host, port)) = text.rsplit_once(':') else {
            // A bare 0 disables a listener of Redis, but would open one here.
            let port = number(text, 1..=u64::from(u16::MAX))?;
            return Some(Self { host: None, port });
        };
        let host = match host.strip_prefix('[') {
            Some(host) => host.strip_suffix(']').filter(|host| host.contains(':'))?,
            None if host.contains(':') => return None,
            None => host,
        };
        let visible = host
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"@\"'".contains(&byte));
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

/// Rewrites a list as YAML and JSON have it, so that only commas stand between its entries. It may be
/// in brackets, quoted, or on several lines with dashes and comments.
pub(super) fn comma_list(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    let in_brackets = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let lines = in_brackets.unwrap_or(text).lines().map(|line| {
        let line = line.trim_start();
        let line = line.strip_prefix("- ").unwrap_or(line);
        // On a single line, a comment may hide entries that YAML has folded into it.
        match text.contains('\n') {
            true if line.starts_with('#') => "",
            true => line.split(" #").next().unwrap_or(line),
            false => line,
        }
    });
    let entries = lines.flat_map(|line| line.split([',', '"', '\'']));
    let entries = entries.map(|entry| Vec::from_iter(entry.split('=').map(str::trim)).join("="));
    Vec::from_iter(entries.filter(|entry| !entry.is_empty())).join(",")
}

pub(super) fn sentinel_names(text: &str) -> Option<Vec<String>> {
    let names = Vec::from_iter(text.split(',').map(str::to_owned));
    let is_valid = |name: &String| {
        (1..=128).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_graphic())
    };
    (names.len() <= 64 && names.iter().all(is_valid)).then_some(names)
}

/// Also takes spaces between the entries, as shells write them.
pub(super) fn seeds(text: &str) -> Option<Vec<Seed>> {
    let entries = text.split(|char: char| char == ',' || char.is_whitespace());
    entries.filter(|text| !text.is_empty()).map(seed).collect()
}

pub(super) fn seed(text: &str) -> Option<Seed> {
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

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut units = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
        let whole = units.find(|(shift, _)| self.0 > 0 && self.0.trailing_zeros() >= *shift);
        let (shift, unit) = whole.unwrap_or((0, ""));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

/// A size such as `512mb` or `1.5GiB`. `1G` is 10⁹ bytes, as in Kubernetes and Redis. `1GB` is 2³⁰,
/// as in Redis and Docker.
pub(super) fn bytes(text: &str, range: RangeInclusive<u64>) -> Option<ByteSize> {
    let (amount, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let scale = match unit.to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 1,
        [prefix, rest @ ..] => {
            let power = b"kmgt".iter().position(|known| known == prefix)? as u32 + 1;
            match rest {
                [] => 1000_u128.pow(power),
                b"i" | b"ib" | b"b" => 1024_u128.pow(power),
                _ => return None,
            }
        }
    };
    let (whole, fraction) = match amount.trim_end().split_once('.') {
        None => (amount.trim_end(), ""),
        Some(_) if scale == 1 => return None,
        Some(parts) => parts,
    };
    let digits: u128 = number(&format!("{whole}{fraction}"), 0..=u64::MAX)?;
    let value = digits * scale / 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let value = u64::try_from(value).ok()?;
    range.contains(&value).then_some(ByteSize(value))
}

/// A comma list of namespaces with sizes, such as `shop=512MiB`.
pub(super) fn quotas(text: &str) -> Option<Vec<(Namespace, ByteSize)>> {
    let entries = text.split(',').map(str::trim);
    let mut quotas: Vec<(Namespace, ByteSize)> = Vec::new();
    for entry in entries.filter(|entry| !entry.is_empty()) {
        let (name, size) = entry.split_once('=')?;
        let namespace = Namespace::parse(name.trim().as_bytes())?;
        if quotas.len() == QUOTAS_MAX || quotas.iter().any(|(other, _)| *other == namespace) {
            return None;
        }
        quotas.push((namespace, bytes(size.trim(), 1 << 20..=1 << 50)?));
    }
    Some(quotas)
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

    pub fn parse(text: &str) -> Option<Self> {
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

/// A name or an IP address; one of version 6 may stand in brackets.
pub(super) fn host(text: &str) -> Option<String> {
    match text.parse::<std::net::Ipv6Addr>() {
        Ok(_) => Some(text.to_owned()),
        Err(_) => ListenAddr::parse(&format!("{text}:1"))?
            .host
            .filter(|host| host.len() <= ID_BYTES_MAX),
    }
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

pub(super) fn path(text: &str) -> Option<PathBuf> {
    (!is_file_contents(text)).then(|| PathBuf::from(text))
}

pub(super) fn interval(text: &str) -> Option<Duration> {
    duration(text, Duration::from_millis(1)..=DAY)
}

/// A duration such as `1m30s`, `5min` or `30 seconds`.
pub(super) fn duration(text: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
    // Only Go's grammar has `.5s`, `1.s`, `+1s` and `1μs`.
    let duration = match GoDuration::parse(text) {
        Ok(parsed) => Duration::from_nanos(u64::try_from(parsed.as_nanos()).ok()?),
        // In lower case, `5M` is minutes and not months.
        Err(_) => humantime::parse_duration(&text.to_ascii_lowercase()).ok()?,
    };
    range.contains(&duration).then_some(duration)
}

pub(super) fn boolean(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 6]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_any(["true", "1", "yes", "y", "on", "enabled"]) {
        return Some(true);
    }
    is_any(["false", "0", "no", "n", "off", "disabled"]).then_some(false)
}

/// Whether threads keep to CPUs that no other process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    Never,
    Possible,
    Required,
}

/// Which scripts Redis clients may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scripts {
    Off,
    Auto,
}

/// How MULTI and MSET commit the keys of several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Multi {
    Atomic,
    /// A batch is sent as a pipeline.
    PerKey,
}

pub(super) fn multi(text: &str) -> Option<Multi> {
    word(
        text,
        &[("atomic", Multi::Atomic), ("per-key", Multi::PerKey)],
    )
}

/// Which connections a crowded node may close for a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShedConnections {
    Off,
    /// Those whose clients cannot notice.
    Safe,
    All,
}

pub(super) fn shed_connections(text: &str) -> Option<ShedConnections> {
    use ShedConnections::{All, Off, Safe};
    word(text, &[("off", Off), ("safe", Safe), ("all", All)])
}

/// Redis names a policy `allkeys-` if it may evict any item.
pub(super) fn eviction(text: &str) -> Option<EvictionPolicy> {
    let name = text.to_ascii_lowercase();
    let plain = name.strip_prefix("allkeys-").filter(|it| !it.contains('-'));
    plain.unwrap_or(&name).parse().ok()
}

pub(super) fn scripts(text: &str) -> Option<Scripts> {
    use Scripts::{Auto, Off};
    // YAML turns an unquoted `off` into `false`.
    let switched = boolean(text).map(|is_on| if is_on { Auto } else { Off });
    switched.or_else(|| {
        word(
            text,
            &[("auto", Auto), ("single-key", Auto), ("multi-key", Auto)],
        )
    })
}

/// How much CPU time scripts may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptCpuLimit {
    /// A script that spins is stopped before other owners leave its core behind. Its commands are
    /// bounded by the work limit, and their time only has to suffice for 10,000 on a slow machine.
    Auto,
    Given(Duration),
}

impl ScriptCpuLimit {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let given = |text: &str| interval(text).filter(|&limit| limit <= Duration::from_secs(1));
        Some(none_if("auto", text, given)?.map_or(Self::Auto, Self::Given))
    }

    /// For one run, without its commands.
    pub fn run(self) -> Duration {
        match self {
            Self::Auto => Duration::from_millis(40),
            Self::Given(limit) => limit,
        }
    }

    /// What the commands of a run may take before they count against it, and all scripts in one write
    /// of a transaction together.
    pub fn commands(self) -> Duration {
        match self {
            Self::Auto => Duration::from_millis(160),
            Self::Given(limit) => 10 * limit,
        }
    }
}

pub(super) fn node_id(text: &str) -> Option<String> {
    let fits = (1..=253).contains(&text.len());
    let plain = text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b",@/".contains(&byte));
    (fits && plain).then(|| text.to_owned())
}
