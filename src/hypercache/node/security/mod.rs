//! The security configuration: loaded at startup and reloaded when a file changes.
//!
//! ```text
//! files ── read ──► as before ──► nothing to do
//!             └───► changed ── load ──► Security ──► every core and the control thread
//!                                └── broken: what is in force stays, it is logged and
//!                                    counted, and read again
//! ```
//!
//! A [`Security`] is immutable and numbered. [`Loader`] builds it from settings and files, and
//! [`Watcher`] replaces it. New keys from the OIDC thread ([`crate::auth::oidc`]) also produce a
//! new [`Security`].

mod loader;
mod mismatches;
mod watcher;

pub use loader::{Loaded, Loader};
pub use mismatches::Mismatches;
pub use watcher::{Wake, Watcher};

use std::fmt;
use std::sync::Arc;

use super::verifying::TokenVerifier;
use crate::auth::Policy;
use crate::peers::dialer::PeerAuth;
use crate::tls::{ClientVerifier, ServerTls};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Client,
    Management,
    Peer,
}

/// Everything that decides who is let in.
#[derive(Clone)]
pub struct Security {
    /// Grows with each change; never 0.
    pub number: u64,
    pub policy: Arc<Policy>,
    /// Verifies identity tokens, once the keys of their issuer are known.
    pub token_verifier: Option<TokenVerifier>,
    pub peer_auth: PeerAuth,
    api_tls: Option<ServerTls>,
    mgmt_tls: Option<ServerTls>,
    peer_tls: Option<ServerTls>,
    /// Whether peers are served without TLS although there is TLS for them.
    pub peers_in_the_clear: bool,
    /// Likely mistakes in the tokens, one line each.
    pub warnings: Vec<String>,
}

impl Security {
    /// Verifies client certificates, if the listener asks for them.
    pub fn clients(&self, listener: ListenerKind) -> Option<&ClientVerifier> {
        self.tls(listener)?.clients.as_ref()
    }

    pub fn serves_plain_peers(&self) -> bool {
        self.peer_tls.is_none() || self.peers_in_the_clear
    }

    /// Whether peers without TLS are refused, because clients need credentials and there is no peer
    /// token.
    pub fn refuses_unknown_peers(&self) -> bool {
        !self.policy.is_open() && !self.peer_auth.token.is_set()
    }

    pub fn tls(&self, listener: ListenerKind) -> Option<&ServerTls> {
        let tls = match listener {
            ListenerKind::Client => &self.api_tls,
            ListenerKind::Management => &self.mgmt_tls,
            ListenerKind::Peer => &self.peer_tls,
        };
        tls.as_ref()
    }

    /// When the first certificate expires, in seconds since 1970.
    fn certificates_end_s(&self) -> Option<i64> {
        let listeners = [&self.api_tls, &self.mgmt_tls, &self.peer_tls];
        let ends = listeners.into_iter().flatten();
        ends.map(|tls| tls.expires_unix_s).min()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Security({})", self.number)
    }
}
