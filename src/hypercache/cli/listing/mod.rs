//! Finds every key that exists on a server throughout the listing, in bounded memory.
//!
//! | file | for | cost |
//! |---|---|---|
//! | [`partitions`] | this release | one pass over the keys |
//! | [`management`] | earlier releases, if their management listeners are known | one pass |
//! | [`prefixes`] | any server | a pass for every page of 500 keys |
//! | [`binary_keys`] | keys that the last two show only as lossy text | some passes for each such key |

mod binary_keys;
mod management;
mod pages;
mod partitions;
mod prefixes;

use std::collections::BTreeSet;

use super::failure::Failure;
use super::go_server;
use super::server::{Generation, Server};
use crate::clients::keyspace::glob::KeyFilter;
use crate::namespace::Namespace;
use pages::Lister;
pub use pages::{Page, escaped};

/// The namespaces that Redis clients can select.
pub const REDIS_DATABASES: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub namespace: Namespace,
    pub bytes: Vec<u8>,
}

/// Which keys are wanted.
pub struct Filter {
    /// Empty for all.
    pub namespaces: Vec<Namespace>,
    /// In the syntax of Redis.
    pub pattern: Vec<u8>,
    /// Without it, the keys of the nodes that answer are listed, however few those are.
    pub needs_quorum: bool,
    /// Whether the listed names are the Go server's, whose decoded keys match too.
    pub decodes: bool,
    matcher: KeyFilter,
}

impl Filter {
    pub fn new(mut namespaces: Vec<Namespace>, pattern: &[u8]) -> Self {
        namespaces.sort_unstable();
        namespaces.dedup();
        Self {
            namespaces,
            pattern: pattern.to_vec(),
            needs_quorum: true,
            decodes: false,
            matcher: KeyFilter::Redis(pattern.to_vec()),
        }
    }

    pub fn has_namespace(&self, namespace: &Namespace) -> bool {
        self.namespaces.is_empty() || self.namespaces.contains(namespace)
    }

    pub fn matches(&self, namespace: &Namespace, key: &[u8]) -> bool {
        self.has_namespace(namespace)
            && (self.matcher.matches(key)
                || self.decodes && self.matcher.matches(&go_server::key_of(key)))
    }

    /// What every matching key begins with.
    pub fn prefix(&self) -> &[u8] {
        let may_be_escaped = |byte: &u8| self.decodes && !byte.is_ascii_alphanumeric();
        let mut literals = self
            .pattern
            .split(|byte| b"*?[\\".contains(byte) || may_be_escaped(byte));
        literals.next().unwrap_or_default()
    }
}

/// Receives the results of a listing as they come.
pub trait Observer {
    fn keys(&mut self, keys: Vec<Key>) -> Result<(), Failure>;

    /// The server has a key that looks like this one, but its exact bytes cannot be learned.
    fn unreadable(&mut self, key: &Key, why: &str) -> Result<(), Failure>;

    /// This share of all keys, from 0 to 1, has been listed.
    fn progress(&mut self, _share: f64) {}

    /// Something that the user should know.
    fn warn(&mut self, _text: &str) {}

    /// The listing may lack keys that cannot be named.
    fn doubt(&mut self, _text: &str) {}
}

/// Collects the keys of one namespace that can be named.
impl Observer for BTreeSet<Vec<u8>> {
    fn keys(&mut self, keys: Vec<Key>) -> Result<(), Failure> {
        self.extend(keys.into_iter().map(|key| key.bytes));
        Ok(())
    }

    fn unreadable(&mut self, _key: &Key, _why: &str) -> Result<(), Failure> {
        Ok(())
    }
}

/// Tells what a listing without a quorum lacks. `is_lossy` if some partitions have no owner left.
fn note_lost_quorum(observer: &mut dyn Observer, is_lossy: bool) {
    match is_lossy {
        true => observer.doubt(
            "no owner of some of the source's keys answers, so those are missing; \
             bring more of its nodes back, and run the copy again",
        ),
        false => observer.warn(
            "the source has no quorum, so writes that reached only its missing nodes are not copied",
        ),
    }
}

/// The failure of a listing that needs more nodes.
fn without_quorum(why: &str) -> Failure {
    Failure::Unavailable(format!(
        "{why}; copy --source-consistency ONE reads what the other nodes have"
    ))
}

pub fn list(
    server: &Server,
    generation: Generation,
    management: &[Server],
    filter: &Filter,
    observer: &mut dyn Observer,
) -> Result<(), Failure> {
    // Release 0.3.0 scans only with a quorum, but its management listeners list keys without one.
    if generation == Generation::Transfer && (filter.needs_quorum || management.is_empty()) {
        return partitions::list(server, filter, observer);
    }
    let mut lister = Lister::new(server, generation, filter, observer)?;
    if management.is_empty() {
        for namespace in namespaces_to_try(generation, filter, lister.observer) {
            prefixes::list(&mut lister, namespace, filter.prefix(), &|_| true)?;
        }
    } else {
        management::list(&mut lister, management)?;
    }
    binary_keys::recover(&mut lister)
}

/// The client API of earlier releases does not tell which namespaces exist.
fn namespaces_to_try(
    generation: Generation,
    filter: &Filter,
    observer: &mut dyn Observer,
) -> Vec<Namespace> {
    match generation {
        Generation::Go | Generation::Plain => {
            Vec::from_iter(Some(Namespace::DEFAULT).filter(|one| filter.has_namespace(one)))
        }
        _ if filter.namespaces.is_empty() => {
            observer.doubt(
                "the source does not tell its namespaces, so only 0 to 15 are copied; \
                 give --source-management to find all, or name them with --namespace",
            );
            (0..REDIS_DATABASES).map(Namespace::of_database).collect()
        }
        _ => filter.namespaces.clone(),
    }
}
