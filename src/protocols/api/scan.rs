//! `GET /v1/scan`: the keys of a range of partitions, in one namespace or in all.
//!
//! Unlike a [listing](super::list), a scan has no limit, keeps keys that are not UTF-8 intact, and
//! returns every key that exists throughout it, because keys never change position. Under
//! slot placement a page may end before the partitions that were asked for do.
//!
//! It needs a quorum, unless the request itself asks for ONE: the node's default does not count.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use crate::auth::{Identity, Scope};
use crate::cluster::{NodeIx, View};
use crate::commands::Consistency;
use crate::hash::{PartitionId, Placement};
use crate::http::{Head, Query, Status};
use crate::keyspace::keys;
use crate::keyspace::scan::{self, Goal, Matches, PAGE_KEYS_MAX, number};
use crate::namespace::{self, Namespace};
use crate::server::{ApiError, ResponseWriter};
use crate::store::Position;

const PARTITIONS_DEFAULT: usize = 16;

#[derive(Debug)]
pub struct Request {
    pub scan: scan::Request,
    /// `None` for all.
    namespace: Option<Namespace>,
    start: Position,
    needs_quorum: bool,
}

#[derive(Serialize)]
struct ScanResponse<'a> {
    keys: Vec<Listed<'a>>,
    next_cursor: Option<usize>,
    /// Without a quorum: how many of the partitions have no owner that answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing_partitions: Option<usize>,
}

#[derive(Serialize)]
struct Listed<'a> {
    namespace: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
}

impl Request {
    /// # Errors
    ///
    /// 400 for an invalid parameter, or for all namespaces while a node is too old to scan them.
    /// 403 unless the caller may read all keys that are scanned. 503 before this node has joined.
    pub fn parse(
        head: &Head<'_>,
        caller: Option<&Identity>,
        view: &View,
    ) -> Result<Self, ApiError> {
        let given = |name: &str| Query::first(head.query, name.as_bytes());
        let number = |name, least| {
            given(name)
                .map(|value| number(name, &value, least))
                .transpose()
        };
        let start = Position::of_cursor(number("cursor", 0)?.unwrap_or(0));
        let partitions = number("partitions", 1)?.unwrap_or(PARTITIONS_DEFAULT);
        let end = start.partition_index().saturating_add(partitions);
        let pattern = given("match").unwrap_or(Cow::Borrowed(b"*"));
        let mut scan = scan::Request::of_partitions(start, end, scan::check_pattern(&pattern)?);
        // Under hash placement clients may compute cursors, so a page has all the partitions that they ask for.
        if Placement::chosen() == Placement::Slots {
            scan.goal = Goal::Page(PAGE_KEYS_MAX);
        }
        let namespace = given("namespace")
            .map(|name| keys::namespace(&name))
            .transpose()?;
        let scan = match namespace {
            Some(namespace) => {
                keys::check_right(caller, Scope::Read, &namespace, b"")?;
                scan.within(namespace)
            }
            None if caller.is_some_and(|caller| !caller.scopes.contains(Scope::Read)) => {
                let message = "this identity may not read all namespaces; name a namespace";
                return Err(ApiError::new(Status::Forbidden, "FORBIDDEN", message));
            }
            None => scan.in_all_namespaces(),
        };
        if !view.joined() {
            return Err(ApiError::joining());
        }
        Ok(Self {
            scan,
            namespace,
            start,
            needs_quorum: head.consistency.and_then(Consistency::parse) != Some(Consistency::One),
        })
    }

    /// Writes the page; `silent` names the nodes that did not answer.
    pub fn respond(&self, matches: Matches, silent: &[String], writer: &mut ResponseWriter<'_>) {
        // If fewer than a quorum are silent, every QUORUM write is on a node that answered.
        let view = writer.context.view;
        let has_quorum = silent.len() < Consistency::Quorum.needed(view.fewest_owners());
        if !has_quorum && self.needs_quorum {
            let message = format!("cannot list all keys: {} did not answer", silent.join(", "));
            return writer.error(&ApiError::unavailable(message));
        }
        let reach = matches.reach();
        let (keys, truncated) = matches.into_keys();
        if truncated {
            return writer.error(&ApiError::too_large(
                "these partitions have too many keys; ask for fewer",
            ));
        }
        let body = ScanResponse {
            keys: keys.iter().filter_map(|key| self.listed(key)).collect(),
            next_cursor: reach.cursor(),
            missing_partitions: (!has_quorum).then(|| self.missing_partitions(view, silent, reach)),
        };
        writer.json(Status::Ok, &body);
    }

    /// An owner that restarted empty, and has not copied its data since, does not count.
    fn missing_partitions(&self, view: &View, silent: &[String], reach: Position) -> usize {
        let has_keys = |&owner: &NodeIx| {
            view.node(owner)
                .is_some_and(|node| node.holding && !silent.iter().any(|id| **id == *node.id))
        };
        let scanned = PartitionId::all()
            .skip(self.start.partition_index())
            .take_while(|partition| Position::of_partition(partition.index()) < reach);
        scanned
            .filter(|&partition| !view.owners(partition).iter().any(has_keys))
            .count()
    }

    /// `None` for a key that clients cannot address, such as a script's.
    fn listed<'a>(&'a self, found: &'a [u8]) -> Option<Listed<'a>> {
        let (namespace, key) = match (&self.namespace, namespace::split(found)) {
            (Some(namespace), _) => (namespace.name().into(), found),
            (None, ([], key)) => (Namespace::DEFAULT.name().into(), key),
            (None, (name, key)) => (
                Namespace::parse(name).map(|_| String::from_utf8_lossy(name))?,
                key,
            ),
        };
        let text = std::str::from_utf8(key).ok();
        Some(Listed {
            namespace,
            key: text,
            key_base64: text.is_none().then(|| STANDARD.encode(key)),
        })
    }
}
