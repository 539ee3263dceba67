//! Reads the items of listed keys from the Go server's peer ports.
//!
//! There, `GET /internal/get` gives a node's own replica. It neither checks nor restarts the TTL.

use std::borrow::Cow;

use super::feed::BATCH_BYTES_MAX;
use super::fetch::Write;
use super::go_replicas::{Replica, Reply, merge};
use super::report::{Reason, Report};
use super::sample::Sample;
use super::{Item, RESPELLED};
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::listing::Key;
use crate::cli::server::{Server, encoded};
use crate::keyspace::record::Record;

/// Applications may have deleted so many of the keys that the Go server has listed.
const DELETED_PERCENT_MAX: usize = 10;

const TOO_LONG: &str =
    "the peer port of the Go server takes no key that exceeds 4 KiB once it is escaped";

#[derive(Clone, Copy)]
pub struct PeerReader<'a> {
    pub peers: &'a [Server],
    /// Whether a stored name stands for [a decoded key](go_server::key_of).
    pub decodes: bool,
    /// Of the listed keys.
    pub sample: &'a Sample,
    pub report: &'a Report,
}

impl PeerReader<'_> {
    /// Hands the items to `write`, some at a time.
    pub fn fetch(&self, keys: &[Key], write: Write<'_>) -> Result<(), Failure> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for key in keys {
            if let Some(item) = self.read(key)? {
                bytes += item.encoded_len();
                items.push(item);
            }
            if bytes >= BATCH_BYTES_MAX {
                write(std::mem::take(&mut items))?;
                bytes = 0;
            }
        }
        write(items)
    }

    /// The item, which may have expired. Reports a key that has none.
    fn read(&self, key: &Key) -> Result<Option<Item>, Failure> {
        let Key { namespace, bytes } = key;
        let skip = |reason, detail| self.report.skip(namespace, bytes, reason, detail);
        let Some(replicas) = self.replicas(bytes)? else {
            return skip(Reason::Unreadable, TOO_LONG).map(|()| None);
        };
        let merged = merge(replicas);
        let expires_at = merged.as_ref().and_then(Replica::expires_at);
        self.sample
            .add(bytes, || String::from_utf8_lossy(bytes).into(), expires_at);
        let Some(merged) = merged else {
            return skip(Reason::Expired, "").map(|()| None);
        };
        let decoded = match self.decodes {
            true => go_server::key_of(bytes),
            false => Cow::from(bytes),
        };
        if *decoded != **bytes {
            self.report.warn(RESPELLED);
        }
        Ok(Some(Item {
            value: merged.value.into(),
            expires_at,
            ..Record::of_key(*namespace, &decoded).into_owned()
        }))
    }

    /// Asks every node, because only the Go server knows the owners. `None` if the name is too long.
    fn replicas(&self, name: &[u8]) -> Result<Option<Vec<Replica>>, Failure> {
        let target = format!("/internal/get?key={}", encoded(name));
        let mut replicas = Vec::new();
        for peer in self.peers {
            match peer.send_retrying("GET", &target, &[], &[])? {
                response if matches!(response.status, 414 | 431) => return Ok(None),
                response => replicas.extend(response.json::<Reply>()?.item),
            }
        }
        Ok(Some(replicas))
    }

    /// Fails if the Go server has lost many of the keys that it listed, as its sweep makes it do.
    pub fn check_not_emptied(&self) -> Result<(), Failure> {
        let has = |name: &str| {
            Ok(self
                .replicas(name.as_bytes())?
                .is_some_and(|it| !it.is_empty()))
        };
        let (missing, checked) = self.sample.count_missing(|name| has(name))?;
        let is_one_delete = missing == 1 && checked > 1;
        if is_one_delete || missing * 100 <= checked * DELETED_PERCENT_MAX {
            return Ok(());
        }
        Err(Failure::Emptied(format!(
            "the Go server has lost {missing} of {checked} sampled keys since it listed them. Unless they were \
             deleted, its sweep or an application's read of an expired key has emptied it. Keep what was copied: \
             another copy cannot bring those back, even if it exits with 0"
        )))
    }
}
