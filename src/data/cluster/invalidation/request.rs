//! What a client asks for, what the cores do for it, and what it is answered.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Version;
use crate::cluster::membership::{BATCH_TAGS_MAX, Tags};
use crate::namespace::Namespace;
use crate::store::{Mark, Name};

/// A client's request.
#[derive(Debug)]
pub struct Request {
    /// That of all names.
    pub namespace: Namespace,
    /// `None` for everything.
    pub names: Option<Vec<Name>>,
}

/// How much room requests have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// How many tags each namespace may have among the marks, and as many prefixes.
    pub marks: usize,
    /// A tag log of this size takes no more requests.
    pub tag_log_bytes: u64,
}

/// A clear or invalidation that a node's cores apply before its peers learn of it.
#[derive(Clone, Debug)]
pub struct Forget {
    /// Whether to clear everything.
    pub everything: bool,
    /// The tags, prefixes or namespaces to mark.
    pub names: Vec<Name>,
    /// The mark's minimum version and its expiry.
    pub mark: Mark,
}

/// A request has taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleared {
    /// It covers writes up to this version.
    pub version: Version,
    /// Whether every live node has confirmed it.
    pub everywhere: bool,
}

impl Request {
    /// Clears one namespace, or everything.
    pub fn clear(namespace: Option<Namespace>) -> Self {
        Self {
            namespace: namespace.unwrap_or(Namespace::DEFAULT),
            names: namespace.map(|namespace| vec![Name::namespace(&namespace)]),
        }
    }

    pub(super) fn is_of_tags(&self) -> bool {
        let is_tag = |name: &Name| name.as_tag().is_some();
        (self.names.as_ref()).is_some_and(|names| names.iter().all(is_tag))
    }
}

/// The tags of these requests, as few batches.
pub(super) fn batches<'r>(requests: impl Iterator<Item = &'r Request>) -> Vec<Tags> {
    let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
    for request in requests {
        let names = request.names.iter().flatten();
        for (tag, is_soft) in names.filter_map(|name| name.as_tag()) {
            let group = groups.entry((request.namespace, is_soft)).or_default();
            group.insert(tag);
        }
    }
    let mut batches = Vec::new();
    for ((namespace, is_soft), tags) in groups {
        let tags = Vec::from_iter(tags);
        batches.extend(tags.chunks(BATCH_TAGS_MAX).map(|tags| Tags {
            namespace,
            is_soft,
            tags: tags.into(),
        }));
    }
    batches
}
