//! An item as the Go server's nodes hold it, and what their replicas of it amount to. Pure.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::clock::UnixMs;

const NANOS_PER_MS: i64 = 1_000_000;

/// The body of `GET /internal/get`.
#[derive(Deserialize)]
pub struct Reply {
    pub item: Option<Replica>,
}

#[derive(Deserialize)]
pub struct Replica {
    #[serde(rename = "Value", deserialize_with = "bytes")]
    pub value: Vec<u8>,
    /// When this node got it. Versions are no help: a forwarded write has none.
    #[serde(rename = "LastUpdated", deserialize_with = "time")]
    written_at: UnixMs,
    /// When this node last served it, or got it.
    #[serde(rename = "LastAccess", deserialize_with = "time")]
    used_at: UnixMs,
    /// Counts from the last use. Only a positive one is a TTL.
    #[serde(rename = "Expiration")]
    ttl_ns: i64,
}

impl Replica {
    pub fn expires_at(&self) -> Option<UnixMs> {
        let ttl_ns = u64::try_from(self.ttl_ns).ok().filter(|&it| it > 0)?;
        Some(UnixMs(
            self.used_at.0 + ttl_ns / NANOS_PER_MS.unsigned_abs(),
        ))
    }

    /// An owner that lacks a key fetches it for a reader, and takes its nanoseconds for milliseconds.
    fn is_fetched_from(&self, other: &Self) -> bool {
        self.ttl_ns != 0
            && self.ttl_ns == other.ttl_ns.wrapping_mul(NANOS_PER_MS)
            && self.value == other.value
    }
}

/// The latest write, with its latest use on any node: a read restarts the TTL on one node only.
pub fn merge(mut replicas: Vec<Replica>) -> Option<Replica> {
    let is_original = |one: &Replica| !replicas.iter().any(|other| one.is_fetched_from(other));
    let (position, latest) = (replicas.iter().enumerate())
        .max_by_key(|(_, replica)| (is_original(replica), replica.written_at))?;
    let alike = replicas.iter().filter(|it| it.value == latest.value);
    let used_at = alike.map(|it| it.used_at).max()?;
    Some(Replica {
        used_at,
        ..replicas.swap_remove(position)
    })
}

fn bytes<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(input)?;
    STANDARD.decode(text).map_err(D::Error::custom)
}

fn time<'de, D: Deserializer<'de>>(input: D) -> Result<UnixMs, D::Error> {
    let text = String::deserialize(input)?;
    parse_time(&text).ok_or_else(|| D::Error::custom("expected a time as in RFC 3339"))
}

/// Go writes the machine's local time with its offset, and humantime reads only UTC.
fn parse_time(text: &str) -> Option<UnixMs> {
    let text = text.replace('Z', "+00:00");
    let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?;
    let (hours, minutes) = offset[1..].split_once(':')?;
    let minutes =
        60 * u64::from(hours.parse::<u8>().ok()?) + u64::from(minutes.parse::<u8>().ok()?);
    let utc = match offset.starts_with('+') {
        true => local - Duration::from_mins(minutes),
        false => local + Duration::from_mins(minutes),
    };
    let since_epoch = utc.duration_since(UNIX_EPOCH).ok()?;
    since_epoch.as_millis().try_into().ok().map(UnixMs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_in_any_zone() {
        for text in [
            "2001-09-09T01:46:40.5Z",
            "2001-09-09T07:16:40.500000001+05:30",
            "2001-09-08T17:46:40.500-08:00",
        ] {
            assert_eq!(parse_time(text), Some(UnixMs(1_000_000_000_500)), "{text}");
        }
        assert_eq!(parse_time("2001-09-09T01:46:40"), None);
    }
}
