//! Settings of credentials and TLS: tokens, the policy, certificates, the issuer of identity tokens.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::ServerName;

use super::given::Part;
use crate::auth::oidc;
use crate::tls::ClientAuth;

/// Text that is never shown or logged.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let visible = text.bytes().all(|byte| byte.is_ascii_graphic());
        visible.then(|| Self(text.to_owned()))
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "none" } else { "…" })
    }
}

/// A file that a setting names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    pub setting: &'static str,
    pub path: PathBuf,
}

impl fmt::Display for NamedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.setting, self.path.display())
    }
}

impl Part<PathBuf> {
    /// The file, if one is given.
    pub(super) fn named(self) -> Option<NamedFile> {
        self.is_given.then_some(NamedFile {
            setting: self.setting.variable,
            path: self.value,
        })
    }
}

#[derive(Clone, Debug)]
pub struct ListenerTls {
    pub certificate: NamedFile,
    pub key: NamedFile,
    pub client_ca: Option<NamedFile>,
    pub client_auth: ClientAuth,
}

impl ListenerTls {
    pub(super) fn of(
        certificate: Part<PathBuf>,
        key: Part<PathBuf>,
        client_ca: Part<PathBuf>,
        client_auth: ClientAuth,
    ) -> Option<Self> {
        Some(Self {
            certificate: certificate.named()?,
            key: key.named()?,
            client_ca: client_ca.named(),
            client_auth,
        })
    }

    pub fn files(&self) -> impl Iterator<Item = &NamedFile> {
        let pair = [&self.certificate, &self.key];
        pair.into_iter().chain(&self.client_ca)
    }
}

/// How a node uses TLS with its peers. A running cluster turns it on in the steps `Accept`, `Prefer`,
/// `Require`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    /// TLS only.
    Require,
    /// Serves both, connects with TLS.
    Prefer,
    /// Serves both, connects without TLS.
    Accept,
}

/// Whether clients and peers must show the credentials that a node has. A running cluster gets its first ones in
/// the steps `Accept`, `Require`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMode {
    Require,
    /// Proves its token to peers, and serves callers without valid credentials too.
    Accept,
}

#[derive(Clone, Debug)]
pub struct Security {
    pub auth_mode: AuthMode,
    pub auth_token: Secret,
    pub auth_token_file: Option<NamedFile>,
    pub auth_config: Option<NamedFile>,
    pub peer_token: Secret,
    pub peer_token_file: Option<NamedFile>,
    pub api_tls: Option<ListenerTls>,
    pub mgmt_tls: Option<ListenerTls>,
    /// Always with a CA, which signs the certificates of both sides.
    pub peer_tls: Option<ListenerTls>,
    pub peer_tls_mode: PeerMode,
    pub peer_tls_server_name: Option<ServerName<'static>>,
    /// Without the contents of `oidc_ca`.
    pub oidc: Option<oidc::Config>,
    pub oidc_ca: Option<NamedFile>,
    pub reload_interval: Duration,
}

impl Security {
    /// The modes that still let in callers without credentials or TLS.
    pub fn permissive_modes(&self) -> Vec<String> {
        let auth = (self.auth_mode != AuthMode::Require).then_some("HYPERCACHE_AUTH_MODE");
        let tls = (self.peer_tls_mode != PeerMode::Require).then_some("HYPERCACHE_PEER_TLS_MODE");
        auth.into_iter().chain(tls).map(str::to_owned).collect()
    }
}
