//! Reads one memcached server: `lru_crawler metadump` lists its keys, and `mg` reads each with its flags and TTL.
//!
//! The whole listing is read first, and held in memory. While it waits for a slow reader, memcached 1.6.18 holds the lock
//! of a bucket, and so stalls its other clients.

mod connection;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode;

use super::Item;
use super::feed::{BATCH_BYTES_MAX, Feed};
use super::report::{Reason, Report};
use crate::bytes::{Reader, put_part};
use crate::cli::access::Access;
use crate::cli::arguments::SourceConnection;
use crate::cli::failure::Failure;
use crate::cli::listing::Filter;
use crate::cli::retry::{check_interrupt, retrying};
use crate::clock::UnixMs;
use crate::keyspace::record::Record;
use crate::namespace::Namespace;
use crate::runtime::wall_time;
use crate::store::NewAttributes;
use connection::Connection;

/// So much always fits the sockets' buffers, while memcached does not read because its replies wait.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Of a key as it is sent, so also of one in base64.
const KEY_BYTES_MAX: usize = 250;

pub struct Source(Connection);

/// The first line of a hit.
#[derive(Debug, PartialEq, Eq)]
struct Hit {
    bytes: u64,
    flags: u32,
    ttl_s: Option<u64>,
    is_stale: bool,
    /// Whether a client has been told to compute the value.
    is_leased: bool,
    /// The item's CAS value, if this read was told to compute it.
    won: Option<u64>,
}

/// An item, or why there is none.
type Found = Result<(Hit, Vec<u8>), (Reason, String)>;

impl Hit {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(line).ok()?.strip_prefix("VA ")?.split(' ');
        let bytes = words.next()?.parse().ok()?;
        let flag = |letter| words.clone().find_map(|word| word.strip_prefix(letter));
        Some(Self {
            bytes,
            flags: flag('f')?.parse().ok()?,
            ttl_s: match flag('t')? {
                "-1" => None,
                seconds => Some(seconds.parse().ok()?),
            },
            is_stale: flag('X').is_some(),
            is_leased: flag('Z').is_some(),
            won: flag('W').and_then(|_| flag('c')?.parse().ok()),
        })
    }

    fn item(&self, key: &[u8], value: Vec<u8>, asked_at: UnixMs) -> Item {
        let mut attributes = NewAttributes::default().with_client_flags(self.flags);
        if self.is_stale {
            attributes = attributes.get().made_stale();
        }
        let expiry = |ttl_s: u64| UnixMs(asked_at.0.saturating_add(ttl_s.saturating_mul(1000)));
        Item {
            attributes: attributes.get().bytes().to_vec().into(),
            value: value.into(),
            expires_at: self.ttl_s.map(expiry),
            ..Record::of_key(Namespace::DEFAULT, key).into_owned()
        }
    }
}

impl Source {
    pub fn open(
        url: &str,
        access: Access,
        options: &SourceConnection,
        namespaces: &[Namespace],
    ) -> Result<Self, Failure> {
        if !namespaces.is_empty() && !namespaces.contains(&Namespace::DEFAULT) {
            return Err(Failure::Usage(
                "--namespace selects nothing: the keys of memcached go to namespace 0".into(),
            ));
        }
        let mut connection = Connection::open(url, access, options)?;
        let reply = connection.ask(b"mg hypercache-copy-probe u\r\n")?;
        let cure = match &reply[..] {
            b"EN" | b"HD" => return Ok(Self(connection)),
            b"CLIENT_ERROR unauthenticated" => return Err(connection.denied()),
            b"ERROR" => "the copy needs memcached 1.6 or newer",
            _ if reply.starts_with(b"CLIENT_ERROR flag u") => {
                "for a hypercache node, give its http:// address"
            }
            _ => "name a memcached server itself, and no proxy",
        };
        Err(connection.unexpected(&reply, cure))
    }

    pub fn read(&mut self, filter: &Filter, feed: &mut Feed<'_>) -> Result<(), Failure> {
        let listing = self.list(filter, feed.report)?;
        let mut rest = Reader(&listing);
        while !rest.0.is_empty() {
            let (mut keys, mut request, mut bytes) = (Vec::new(), Vec::new(), 0);
            while request.len() < REQUEST_BYTES_MAX
                && keys.len() < feed.batch_keys()
                && bytes < BATCH_BYTES_MAX
                && let (Ok(key), Ok(size)) = (rest.part(), rest.u32())
            {
                let Some(spelled) = spell(key) else {
                    let why =
                        "only the binary protocol can name a key of this length with these bytes";
                    (feed.report).skip(&Namespace::DEFAULT, key, Reason::Unreadable, why)?;
                    continue;
                };
                // With `u`, the read does not change what memcached evicts next.
                request.extend([&b"mg "[..], &spelled, b" v f t c u\r\n"].concat());
                keys.push((key, spelled));
                bytes += size as usize;
            }
            check_interrupt()?;
            let asked_at = wall_time();
            self.0.send(&request)?;
            let found: Vec<Found> = keys
                .iter()
                .map(|_| self.receive())
                .collect::<Result<_, _>>()?;
            // Before the feed, which can wait or fail.
            for ((_, spelled), found) in keys.iter().zip(&found) {
                if let Ok((Hit { won: Some(cas), .. }, _)) = found {
                    self.give_back(spelled, *cas, feed.report)?;
                }
            }
            for ((key, _), found) in keys.into_iter().zip(found) {
                match found {
                    Ok((hit, value)) => feed.item(hit.item(key, value, asked_at))?,
                    Err((reason, why)) => {
                        (feed.report).skip(&Namespace::DEFAULT, key, reason, &why)?;
                    }
                }
            }
            (feed.report).progress(1.0 - rest.0.len() as f64 / listing.len() as f64);
        }
        Ok(())
    }

    /// The wanted keys, each after its length and before the size of its item.
    fn list(&mut self, filter: &Filter, report: &Report) -> Result<Vec<u8>, Failure> {
        let mut line = self.begin_listing("hash")?;
        if line.starts_with(b"BADCLASS") {
            report.doubt(
                "this release of memcached lists its keys in the order of eviction, so it may leave out \
                 keys that are used meanwhile; run the copy again while its clients pause",
            );
            line = self.begin_listing("all")?;
        }
        let mut listing = Vec::new();
        while line != b"END" {
            let Some(fields) = line.strip_prefix(b"key=") else {
                let cure =
                    "it must list its keys, so start it without -X and without -o no_lru_crawler";
                return Err(self.0.unexpected(&line, cure));
            };
            let mut fields = fields.split(|&byte| byte == b' ');
            let key = Vec::from_iter(percent_decode(fields.next().unwrap_or_default()));
            if filter.matches(&Namespace::DEFAULT, &key) {
                let size = fields.find_map(|it| {
                    str::from_utf8(it.strip_prefix(b"size=")?)
                        .ok()?
                        .parse::<u32>()
                        .ok()
                });
                put_part(&mut listing, &key);
                listing.extend(size.unwrap_or(0).to_le_bytes());
            }
            check_interrupt()?;
            line = self.0.line()?;
        }
        Ok(listing)
    }

    /// Returns the first line. memcached has one crawler, which also removes expired items, and cannot list its hash
    /// table while that grows.
    fn begin_listing(&mut self, order: &str) -> Result<Vec<u8>, Failure> {
        let request = format!("lru_crawler metadump {order}\r\n");
        retrying(|| {
            let mut line = self.0.ask(request.as_bytes())?;
            // Since memcached 1.6.43.
            if line == b"OK" {
                line = self.0.line()?;
            }
            let why = match &line {
                _ if line.starts_with(b"BUSY") => "is busy with another listing",
                _ if line.starts_with(b"ERROR locked") => "is still growing its hash table",
                _ => return Ok(line),
            };
            Err(Failure::Unavailable(format!("{} {why}", self.0.server)))
        })
    }

    fn receive(&mut self) -> Result<Found, Failure> {
        let line = self.0.line()?;
        let missing = || Err((Reason::Expired, String::new()));
        let hit = match Hit::parse(&line) {
            Some(hit) => hit,
            None if line == b"EN" => return Ok(missing()),
            None if line.starts_with(b"SERVER_ERROR") || line.starts_with(b"CLIENT_ERROR") => {
                let why = String::from_utf8_lossy(&line).into_owned();
                return Ok(Err((Reason::Unreadable, why)));
            }
            None => return Err(self.0.unexpected(&line, "that is no reply to mg")),
        };
        let value = self.0.value(hit.bytes)?;
        // It only marks that a client computes a missing value.
        if hit.is_leased && !hit.is_stale && value.is_empty() {
            return Ok(missing());
        }
        Ok(Ok((hit, value)))
    }

    /// memcached tells only the first reader of a stale item to compute it, and no flag of `mg` declines that. Marking
    /// the unchanged item as stale again passes the turn to the next reader.
    fn give_back(&mut self, spelled: &[u8], cas: u64, report: &Report) -> Result<(), Failure> {
        let request = [b"md ", spelled, format!(" I C{cas}\r\n").as_bytes()].concat();
        if !matches!(&self.0.ask(&request)?[..], b"HD" | b"EX" | b"NF") {
            report.warn("memcached refuses md, so it tells none of its clients to recompute the stale items that were copied");
        }
        Ok(())
    }
}

/// The key as `mg` takes it, with the flag for base64 if it needs that.
fn spell(key: &[u8]) -> Option<Vec<u8>> {
    if !key.iter().any(|byte| b" \r\n\0".contains(byte)) {
        return Some(key.to_vec());
    }
    let encoded = STANDARD.encode(key);
    (encoded.len() <= KEY_BYTES_MAX).then(|| format!("{encoded} b").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_needs_its_size_flags_and_ttl() {
        let hit = Hit {
            bytes: 3,
            flags: u32::MAX,
            ttl_s: None,
            is_stale: true,
            is_leased: false,
            won: Some(7),
        };
        assert_eq!(Hit::parse(b"VA 3 f4294967295 t-1 c7 X W"), Some(hit));
        for line in [
            "VA 3 f1",
            "VA 3 t1",
            "VA -3 f1 t1",
            "VA 3 f1 t-2",
            "HD f1 t1",
        ] {
            assert_eq!(Hit::parse(line.as_bytes()), None, "{line}");
        }
    }
}
