//! Finds every key that exists on a server throughout the listing, in bounded memory.
//!
//! | file | for | cost |
//! |---|---|---|
//! | [`partitions`] | a node | one pass over the keys |
//! | [`shards`] | the Go server's peer ports | one pass |
//! | [`prefixes`] | the Go server's client port | a pass for every page of 500 keys |

mod pages;
pub mod partitions;
pub mod prefixes;
pub mod shards;

use std::collections::BTreeSet;

use super::failure::Failure;
use super::go_server;
use crate::keyspace::glob::KeyFilter;
use crate::namespace::Namespace;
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

/// The Go server lists a name with U+FFFD in place of the bytes that are not UTF-8.
fn is_lossy(name: &str) -> bool {
    name.contains(char::REPLACEMENT_CHARACTER)
}

/// Passes on those of the Go server's names that the filter takes, and reports the lossy ones.
fn pass_names<'n>(
    names: impl IntoIterator<Item = &'n str>,
    filter: &Filter,
    observer: &mut dyn Observer,
) -> Result<(), Failure> {
    let namespace = Namespace::DEFAULT;
    let mut keys = Vec::new();
    for name in names
        .into_iter()
        .filter(|_| filter.has_namespace(&namespace))
    {
        let bytes = name.into();
        let key = Key { namespace, bytes };
        if is_lossy(name) {
            observer.unreadable(&key, "the key is not UTF-8, and the source cannot spell it")?;
        } else if filter.matches(&namespace, &key.bytes) {
            keys.push(key);
        }
    }
    observer.keys(keys)
}
