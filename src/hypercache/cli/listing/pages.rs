//! What the listings of earlier releases share: `GET /v1/cache/keys`, and keys as lossy text.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Filter, Key, Observer, note_lost_quorum, without_quorum};
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::retry::retrying;
use crate::cli::server::{Generation, Server, cache_path, encoded};
use crate::namespace::Namespace;

/// The limits of the route's parameters `limit` and `max`.
pub const PAGE_KEYS_MAX: usize = 500;
pub const MATCHES_MAX: usize = 50_000;

/// How many distinct lossy texts are remembered for [`binary_keys`](super::binary_keys).
const LOSSY_TEXTS_MAX: usize = 100_000;

#[derive(Deserialize)]
pub struct Page {
    /// Go encodes an empty list as `null`.
    keys: Option<Vec<String>>,
    #[serde(default)]
    pub next_cursor: String,
    #[serde(default)]
    pub total_matched: usize,
    #[serde(default)]
    pub truncated: bool,
    partial_nodes: Option<Vec<String>>,
}

impl Page {
    pub fn keys(&self) -> &[String] {
        self.keys.as_deref().unwrap_or_default()
    }

    /// Whether matching keys may be on a later page, or on a node that did not answer.
    pub fn is_partial(&self) -> bool {
        !self.next_cursor.is_empty() || self.partial_nodes.as_ref().is_some_and(|it| !it.is_empty())
    }
}

#[derive(Default, Deserialize)]
struct Members {
    replication: usize,
    members: Vec<Member>,
}

#[derive(Deserialize)]
pub struct Member {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Address")]
    pub peer_address: String,
    #[serde(rename = "State")]
    pub state: String,
}

pub struct Lister<'a> {
    pub server: &'a Server,
    pub generation: Generation,
    pub filter: &'a Filter,
    pub observer: &'a mut dyn Observer,
    pub members: Vec<Member>,
    /// How many nodes own each key.
    owners: usize,
    /// Listed keys that have U+FFFD, which may stand for bytes that are not UTF-8.
    pub lossy: BTreeSet<(Namespace, String)>,
}

pub fn is_lossy(text: &str) -> bool {
    text.contains(char::REPLACEMENT_CHARACTER)
}

/// Escapes the special characters of Go's `path.Match`.
pub fn escaped(literal: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| b"*?[\\".contains(byte).then_some(b'\\');
    let bytes = literal.iter().map(|byte| [escape(byte), Some(*byte)]);
    bytes.flatten().flatten().collect()
}

impl<'a> Lister<'a> {
    pub fn new(
        server: &'a Server,
        generation: Generation,
        filter: &'a Filter,
        observer: &'a mut dyn Observer,
    ) -> Result<Self, Failure> {
        if generation == Generation::Go && !go_server::can_list(server)? {
            return Err(Failure::Failed(format!(
                "{} cannot list its keys: the Go server does that from v0.8.7 on, and its chart \
                 installs v0.5.0. Upgrade it first, or let the new cluster start empty",
                server.url()
            )));
        }
        let cluster: Members = match server.send_retrying("GET", "/cluster/members", &[], &[])? {
            // The Go server has this route only on its management port. The number of owners is
            // then unknown, so every node must answer a listing.
            response if response.status == 404 => Members::default(),
            response => response.json()?,
        };
        Ok(Self {
            server,
            generation,
            filter,
            observer,
            owners: cluster.replication.min(cluster.members.len()),
            members: cluster.members,
            lossy: BTreeSet::new(),
        })
    }

    /// Fails if some keys may be only on these nodes, unless the listing needs no quorum.
    pub fn check_silent(&mut self, silent: &[String]) -> Result<(), Failure> {
        if silent.len() <= self.owners / 2 {
            return Ok(());
        }
        if self.filter.needs_quorum {
            let why = format!("cannot list all keys: {} did not answer", silent.join(", "));
            return Err(without_quorum(&why));
        }
        note_lost_quorum(self.observer, silent.len() >= self.owners);
        Ok(())
    }

    /// A page of the keys that match `query`. `None` if the server cannot take this query.
    pub fn page(
        &mut self,
        namespace: &Namespace,
        query: &[u8],
        cursor: usize,
        matches_max: usize,
    ) -> Result<Option<Page>, Failure> {
        let (path, query) = (cache_path(namespace), encoded(query));
        let target = format!(
            "{path}/keys?q={query}&cursor={cursor}&limit={PAGE_KEYS_MAX}&max={matches_max}"
        );
        retrying(|| {
            let response = self.server.get(&target)?;
            if matches!(response.status, 400 | 414 | 431) {
                return Ok(None);
            }
            let page: Page = response.json()?;
            self.check_silent(page.partial_nodes.as_deref().unwrap_or_default())?;
            Ok(Some(page))
        })
    }

    /// Passes on the keys that the filter takes.
    pub fn found(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<(), Failure> {
        let is_wanted = |key: &Key| self.filter.matches(&key.namespace, &key.bytes);
        let keys = keys.into_iter().filter(is_wanted).collect();
        self.observer.keys(keys)
    }

    /// Remembers a lossy text, whose keys are recovered after the listing.
    pub fn found_lossy(&mut self, namespace: Namespace, text: &str) -> Result<(), Failure> {
        let known = text
            .split(char::REPLACEMENT_CHARACTER)
            .next()
            .unwrap_or_default();
        let (known, prefix) = (known.as_bytes(), self.filter.prefix());
        let may_match = known.starts_with(prefix) || prefix.starts_with(known);
        if !may_match || !self.filter.has_namespace(&namespace) {
            return Ok(());
        }
        let entry = (namespace, text.to_owned());
        if self.lossy.len() < LOSSY_TEXTS_MAX || self.lossy.contains(&entry) {
            self.lossy.insert(entry);
            return Ok(());
        }
        let bytes = entry.1.into_bytes();
        let why = "the source has too many keys that are not UTF-8";
        self.observer.unreadable(&Key { namespace, bytes }, why)
    }
}
