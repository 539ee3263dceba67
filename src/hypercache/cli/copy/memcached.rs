//! Reads one memcached server: `lru_crawler metadump` lists its keys, and `mg` reads each with its flags and TTL.
//!
//! The whole listing is read first, and held in memory. While it waits for a slow reader, memcached 1.6.18 holds the lock
//! of a bucket, and so stalls its other clients.

mod connection;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode;

use super::Item;
use super::feed::Feed;
use super::report::{Reason, Report};
use crate::bytes::{Reader, put_part};
use crate::cli::access::Access;
use crate::cli::arguments::SourceConnection;
use crate::cli::failure::Failure;
use crate::cli::listing::Filter;
use crate::cli::retry::{check_interrupt, retrying};
use crate::clients::keyspace::record::Record;
use crate::clock::UnixMs;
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
}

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
        })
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
            let (mut keys, mut request) = (Vec::new(), Vec::new());
            while request.len() < REQUEST_BYTES_MAX
                && keys.len() < feed.batch_keys()
                && let Ok(key) = rest.part()
            {
                let Some(spelled) = spell(key) else {
                    let why =
                        "only the binary protocol can name a key of this length with these bytes";
                    (feed.report).skip(&Namespace::DEFAULT, key, Reason::Unreadable, why)?;
                    continue;
                };
                // With `u`, the read does not change what memcached evicts next.
                request.extend([&b"mg "[..], &spelled, b" v f t u\r\n"].concat());
                keys.push(key);
            }
            check_interrupt()?;
            let asked_at = wall_time();
            self.0.send(&request)?;
            for key in keys {
                self.receive(key, asked_at, feed)?;
            }
            (feed.report).progress(1.0 - rest.0.len() as f64 / listing.len() as f64);
        }
        Ok(())
    }

    /// The wanted keys, each after its length.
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
            let spelled = fields.split(|&byte| byte == b' ').next();
            let key = Vec::from_iter(percent_decode(spelled.unwrap_or_default()));
            if filter.matches(&Namespace::DEFAULT, &key) {
                put_part(&mut listing, &key);
            }
            check_interrupt()?;
            line = self.0.line()?;
        }
        Ok(listing)
    }

    /// Returns the first line. memcached has one crawler, which also removes expired items.
    fn begin_listing(&mut self, order: &str) -> Result<Vec<u8>, Failure> {
        let request = format!("lru_crawler metadump {order}\r\n");
        retrying(|| match self.0.ask(request.as_bytes())? {
            line if line.starts_with(b"BUSY") => Err(Failure::Unavailable(format!(
                "{} is busy with another listing",
                self.0.server
            ))),
            line => Ok(line),
        })
    }

    fn receive(
        &mut self,
        key: &[u8],
        asked_at: UnixMs,
        feed: &mut Feed<'_>,
    ) -> Result<(), Failure> {
        let (line, report) = (self.0.line()?, feed.report);
        let skip = |reason, why: &str| report.skip(&Namespace::DEFAULT, key, reason, why);
        let hit = match Hit::parse(&line) {
            Some(hit) => hit,
            None if line == b"EN" => return skip(Reason::Expired, ""),
            None if line.starts_with(b"SERVER_ERROR") || line.starts_with(b"CLIENT_ERROR") => {
                return skip(Reason::Unreadable, &String::from_utf8_lossy(&line));
            }
            None => return Err(self.0.unexpected(&line, "that is no reply to mg")),
        };
        let value = self.0.value(hit.bytes)?;
        // It only marks that a client computes a missing value.
        if hit.is_leased && !hit.is_stale && value.is_empty() {
            return skip(Reason::Expired, "");
        }
        let mut attributes = NewAttributes::default().with_client_flags(hit.flags);
        if hit.is_stale {
            attributes = attributes.get().made_stale();
        }
        let expiry = |ttl_s: u64| UnixMs(asked_at.0.saturating_add(ttl_s.saturating_mul(1000)));
        feed.item(Item {
            attributes: attributes.get().bytes().to_vec().into(),
            value: value.into(),
            expires_at: hit.ttl_s.map(expiry),
            ..Record::of_key(Namespace::DEFAULT, key).into_owned()
        })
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
        };
        assert_eq!(Hit::parse(b"VA 3 f4294967295 t-1 X W"), Some(hit));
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
