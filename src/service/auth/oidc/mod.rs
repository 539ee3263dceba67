//! Identity tokens of an OpenID Connect issuer.
//!
//! A node trusts one issuer. A background thread ([`fetch`], scheduled by [`refresh`]) downloads
//! its public keys ([`discovery`], [`keys`]), and tokens are verified locally ([`token`]).
//!
//! Invariants:
//! - A token must be signed by one of the issuer's keys, with that key's algorithm. The key ID is
//!   the only key information taken from the token.
//! - A key is dropped only when the issuer stops listing it, never because a fetch failed.
//! - Until the first keys are fetched, no token is accepted.
//! - Clients cannot make a node flood the issuer with requests.

use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;

pub mod discovery;
pub mod fetch;
pub mod issuer;
pub mod keys;
pub mod proxy;
pub mod refresh;
pub mod token;

pub use fetch::Fetcher;
pub use issuer::{Issuer, Scheme};
pub use keys::KeySet;
pub use proxy::HttpsProxy;
pub use token::{Refusal, Verified, verify};

/// Reads a JSON object. Serde alone would also take an array of its members' values.
fn parse_object<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    let is_object = json.trim_ascii_start().starts_with(b"{");
    serde_json::from_slice(json).ok().filter(|_| is_object)
}

/// Which issuer is trusted, and for what.
#[derive(Clone, Debug)]
pub struct Config {
    pub issuer: Issuer,
    pub audience: String,
    /// The claim with the name of the caller.
    pub identity_claim: String,
    /// The claim with its scopes.
    pub scope_claim: String,
    /// By how much the issuer's clock and ours may differ.
    pub leeway: Duration,
    pub refresh_interval: Duration,
    /// How long a connection to the issuer may take to be made, its handshake included.
    pub connect_timeout: Duration,
    /// How long each of the two documents may take, from the first step to its last byte.
    pub fetch_timeout: Duration,
    /// PEM authorities that the issuer's certificate is verified by, instead of the public ones.
    pub ca_pem: Option<Vec<u8>>,
    /// Where the keys are, if the discovery document is not to be asked.
    pub jwks_url: Option<String>,
    /// A bearer token for the issuer. It is read for each request, because a kubelet replaces it.
    pub token_file: Option<PathBuf>,
    pub proxy: Option<HttpsProxy>,
}

impl Config {
    /// How the keys are fetched.
    pub fn scheme(&self) -> Scheme {
        let given = self.jwks_url.as_deref().map(issuer::check_url);
        given.and_then(Result::ok).unwrap_or(self.issuer.scheme())
    }

    /// Tokens of `issuer` for `audience`, and defaults for the rest.
    pub fn new(issuer: Issuer, audience: &str) -> Self {
        Self {
            issuer,
            audience: audience.to_owned(),
            identity_claim: "sub".to_owned(),
            scope_claim: "scope".to_owned(),
            leeway: Duration::from_secs(60),
            refresh_interval: Duration::from_secs(300),
            connect_timeout: Duration::from_secs(5),
            fetch_timeout: Duration::from_secs(10),
            ca_pem: None,
            jwks_url: None,
            token_file: None,
            proxy: None,
        }
    }
}
