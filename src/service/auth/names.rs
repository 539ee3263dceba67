//! Scopes for names that somebody else vouches for: those in client certificates and identity
//! tokens.

use std::collections::HashMap;
use std::sync::Arc;

use super::identity::Identity;
use crate::tls::CertificateNames;

/// Identities by name. A name that ends in `*` stands for all names that begin like it.
#[derive(Debug, Default)]
pub(super) struct Patterns(pub(super) HashMap<String, Arc<Identity>>);

impl Patterns {
    /// The entry for exactly this name, or else the longest pattern that matches.
    fn find(&self, name: &str) -> Option<&Arc<Identity>> {
        let matches = |pattern: &str| {
            let prefix = pattern.strip_suffix('*');
            prefix.is_some_and(|prefix| name.starts_with(prefix))
        };
        self.0.get(name).or_else(|| {
            let matching = self.0.iter().filter(|(pattern, _)| matches(pattern));
            let longest = matching.max_by_key(|(pattern, _)| pattern.len());
            longest.map(|(_, identity)| identity)
        })
    }

    /// The identity of a token, with the scopes that the policy adds for its subject.
    pub(super) fn extend(&self, token: Arc<Identity>) -> Arc<Identity> {
        let Some(entry) = self.find(&token.id) else {
            return token;
        };
        Arc::new(Identity {
            id: Arc::clone(&token.id),
            scopes: token.scopes.iter().chain(entry.scopes.iter()).collect(),
            partial: Arc::clone(&entry.partial),
        })
    }
}

/// The identities of client certificates.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    pub(super) common_names: HashMap<String, Arc<Identity>>,
    pub(super) uris: Patterns,
    /// In lower case.
    pub(super) dns_names: HashMap<String, Arc<Identity>>,
}

impl Certificates {
    pub(super) fn is_empty(&self) -> bool {
        self.common_names.is_empty() && self.uris.0.is_empty() && self.dns_names.is_empty()
    }

    /// The identity of the first name that has one: the common name, then URIs, then DNS names.
    pub(super) fn find(&self, names: &CertificateNames) -> Option<Arc<Identity>> {
        let by_common_name = first(&self.common_names, names.common_name.as_slice());
        let by_uri = |uri: &String| {
            Some(Arc::new(Identity {
                id: Arc::from(&**uri),
                ..Identity::clone(self.uris.find(uri)?)
            }))
        };
        by_common_name
            .or_else(|| names.uris.iter().find_map(by_uri))
            .or_else(|| first(&self.dns_names, &names.dns_names))
    }
}

fn first(entries: &HashMap<String, Arc<Identity>>, names: &[String]) -> Option<Arc<Identity>> {
    names.iter().find_map(|name| entries.get(name)).cloned()
}
