//! Builds a [`Security`] from the settings and their files.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use super::{ListenerKind, Security};
use crate::auth::mistakes::{TokenMistake, is_surely_path};
use crate::auth::secret::MacKey;
use crate::auth::text_file;
use crate::auth::{Policy, oidc, token_file};
use crate::peers::dialer::{PeerAuth, TlsAuth};
use crate::peers::token::PeerToken;
use crate::settings::Settings;
use crate::settings::security::{
    self as settings, AuthMode, ListenerTls, NamedFile, PeerMode, Secret,
};
use crate::tls::config::ConfigError;
use crate::tls::{self, ClientVerifier, ServerTls};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents of all files that the settings name.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Files(Vec<(NamedFile, Vec<u8>)>);

impl Files {
    pub(super) fn of(&self, file: &NamedFile) -> &[u8] {
        let found = self.0.iter().find(|(named, _)| named == file);
        found.map_or(&[], |(_, bytes)| bytes)
    }

    /// The former [`Security`], if a listener's files have not changed since.
    fn unchanged<'a>(
        &self,
        former: Option<(&Self, &'a Security)>,
        tls: &ListenerTls,
    ) -> Option<&'a Security> {
        let (files, security) = former?;
        let is_same = |file: &NamedFile| files.of(file) == self.of(file);
        tls.files().all(is_same).then_some(security)
    }

    fn text(&self, file: &NamedFile) -> Result<String, String> {
        text_file::decode(self.of(file)).map_err(|why| format!("{file}: {why}"))
    }

    /// The tokens of a file, or else the one that is the value of `variable`.
    fn tokens(
        &self,
        file: Option<&NamedFile>,
        (variable, token): (&str, &Secret),
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, String> {
        if let Some(file) = file {
            let mut found = Vec::new();
            let tokens = token_file::parse(&self.text(file)?, &mut found);
            warnings.extend(found.iter().map(|warning| format!("{file}: {warning}")));
            return tokens.map_err(|error| format!("{file}: {error}"));
        }
        match TokenMistake::of(token.reveal()) {
            _ if token.is_empty() => return Ok(Vec::new()),
            // Ignoring it would let everybody in.
            Some(mistake @ TokenMistake::Placeholder) => {
                return Err(format!("{variable}: {mistake}"));
            }
            Some(mistake) => warnings.push(format!("{variable}: {mistake}")),
            None => {}
        }
        Ok(vec![token.reveal().to_owned()])
    }
}

fn unreadable(file: &NamedFile, error: &io::Error) -> String {
    if file.path.exists() || file.path.to_str().is_some_and(is_surely_path) {
        return format!("{file}: cannot be read: {error}");
    }
    format!(
        "{}=…: cannot be read: {error}; expected the path of a file; the value is hidden, as it \
         may be the secret itself",
        file.setting
    )
}

fn read(file: &NamedFile) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(&file.path)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let why = format!("expected at most {FILE_BYTES_MAX} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Makes a [`Security`] of settings and files.
pub struct Loader {
    pub(super) settings: settings::Security,
    mac_key: MacKey,
    /// Whether there are seeds.
    in_cluster: bool,
}

impl Loader {
    /// Loads for the start. The error is one line that names the setting.
    pub fn load(settings: &Settings) -> Result<Loaded, String> {
        let loader = Self {
            settings: settings.security.clone(),
            mac_key: MacKey::new().ok_or("the system gives no randomness")?,
            in_cluster: !settings.seeds.is_empty(),
        };
        let files = loader.read()?;
        let security = Arc::new(loader.build(&files, None)?);
        Ok(Loaded {
            loader,
            files,
            security,
        })
    }

    fn named_files(&self) -> Vec<&NamedFile> {
        let settings = &self.settings;
        let mut files = Vec::new();
        files.extend(&settings.auth_token_file);
        files.extend(&settings.auth_config);
        files.extend(&settings.peer_token_file);
        for tls in [&settings.api_tls, &settings.mgmt_tls, &settings.peer_tls] {
            files.extend(tls.iter().flat_map(ListenerTls::files));
        }
        files.extend(&settings.oidc_ca);
        files
    }

    pub(super) fn read(&self) -> Result<Files, String> {
        let read = |file: &NamedFile| match read(file) {
            Ok(bytes) => Ok((file.clone(), bytes)),
            Err(error) => Err(unreadable(file, &error)),
        };
        let files = self.named_files().into_iter().map(read);
        files.collect::<Result<_, _>>().map(Files)
    }

    /// Makes a [`Security`] of the files. Where the files of a listener's TLS have not changed it
    /// keeps the very same TLS, so that sessions and peers' connections go on.
    pub(super) fn build(
        &self,
        files: &Files,
        former: Option<(&Files, &Security)>,
    ) -> Result<Security, String> {
        let settings = &self.settings;
        let mut warnings = Vec::new();
        let token = ("HYPERCACHE_AUTH_TOKEN", &settings.auth_token);
        let client_tokens =
            files.tokens(settings.auth_token_file.as_ref(), token, &mut warnings)?;
        let mut policy = self.policy(files, &client_tokens)?;
        if settings.auth_mode == AuthMode::Accept {
            policy = policy.with_anonymous();
        }
        if let Some(file) = &settings.auth_config {
            warnings.extend(policy.warnings.iter().map(|it| format!("{file}: {it}")));
        }
        let token = ("HYPERCACHE_PEER_TOKEN", &settings.peer_token);
        let mut peer_tokens =
            files.tokens(settings.peer_token_file.as_ref(), token, &mut warnings)?;
        if peer_tokens.is_empty() {
            peer_tokens = client_tokens;
        }
        let listener = |tls: &Option<ListenerTls>, listener| {
            let Some(tls) = tls else {
                return Ok(None);
            };
            match files.unchanged(former, tls) {
                Some(former) => Ok(former.tls(listener).cloned()),
                None => listener_tls(files, tls).map(Some),
            }
        };
        let peer_tls = listener(&settings.peer_tls, ListenerKind::Peer)?;
        let to_peers = match &settings.peer_tls {
            Some(tls) => match files.unchanged(former, tls) {
                Some(former) => former.peer_auth.tls.clone(),
                None => self.tls_to_peers(files, tls)?,
            },
            None => None,
        };
        let security = Security {
            number: former.map_or(1, |(_, security)| security.number + 1),
            policy: Arc::new(policy),
            token_verifier: former.and_then(|(_, security)| security.token_verifier.clone()),
            peer_auth: PeerAuth {
                token: PeerToken::new(peer_tokens),
                tls: to_peers,
            },
            api_tls: listener(&settings.api_tls, ListenerKind::Client)?,
            mgmt_tls: listener(&settings.mgmt_tls, ListenerKind::Management)?,
            peers_in_the_clear: peer_tls.is_some() && settings.peer_tls_mode != PeerMode::Require,
            peer_tls,
            warnings,
        };
        if self.in_cluster && security.serves_plain_peers() && security.refuses_unknown_peers() {
            return Err(
                "HYPERCACHE_PEER_TOKEN is empty: expected a token, its file, or \
                        HYPERCACHE_PEER_TLS_CERT, because clients are asked who they are and \
                        peers could do everything"
                    .to_owned(),
            );
        }
        Ok(security)
    }

    /// The TLS of connections to peers, if this node is to use it yet.
    fn tls_to_peers(&self, files: &Files, tls: &ListenerTls) -> Result<Option<TlsAuth>, String> {
        let ca = tls.client_ca.as_ref().ok_or("peers need a CA")?;
        let pair = (files.of(&tls.certificate), files.of(&tls.key));
        let auth = TlsAuth {
            config: tls::client_config(files.of(ca), Some(pair))
                .map_err(|error| in_pair(&tls.certificate, &tls.key, &error))?,
            server_name: self.settings.peer_tls_server_name.clone(),
        };
        Ok((self.settings.peer_tls_mode != PeerMode::Accept).then_some(auth))
    }

    fn policy(&self, files: &Files, tokens: &[String]) -> Result<Policy, String> {
        let settings = &self.settings;
        let policy = match &settings.auth_config {
            Some(file) => Policy::parse(&files.text(file)?, &self.mac_key)
                .map_err(|error| format!("{file}: {error}"))?,
            None if !tokens.is_empty() => Policy::of_tokens(tokens, &self.mac_key),
            None if settings.oidc.is_some() => Policy::closed(&self.mac_key),
            None => Policy::open(&self.mac_key),
        };
        let Some(oidc) = &settings.oidc else {
            if policy.has_oidc_identities() {
                let why = "expected a value, because the policy has oidc_identities";
                return Err(format!("HYPERCACHE_OIDC_ISSUER is empty: {why}"));
            }
            return Ok(policy);
        };
        if let Some(path) = &oidc.token_file {
            oidc::fetch::bearer(path)
                .map_err(|error| format!("HYPERCACHE_OIDC_TOKEN_FILE: cannot be read: {error}"))?;
        }
        if let Some(ca) = &settings.oidc_ca {
            tls::client_config(files.of(ca), None).map_err(|error| format!("{ca}: {error}"))?;
        }
        Ok(policy.with_identity_tokens())
    }

    /// How to check identity tokens, if there is an issuer.
    pub(super) fn oidc(&self, files: &Files) -> Option<oidc::Config> {
        let ca = self.settings.oidc_ca.as_ref();
        Some(oidc::Config {
            ca_pem: ca.map(|file| files.of(file).to_vec()),
            ..self.settings.oidc.clone()?
        })
    }
}

fn listener_tls(files: &Files, listener: &ListenerTls) -> Result<ServerTls, String> {
    let client_auth = listener.client_auth;
    let (certificate, key) = (&listener.certificate, &listener.key);
    if let Some(ca) = &listener.client_ca {
        ClientVerifier::new(files.of(ca), client_auth).map_err(|error| format!("{ca}: {error}"))?;
    }
    let ca = listener.client_ca.as_ref().map(|file| files.of(file));
    tls::server_config(files.of(certificate), files.of(key), ca, client_auth)
        .map_err(|error| in_pair(certificate, key, &error))
}

/// Names the file that an error is about.
fn in_pair(certificate: &NamedFile, key: &NamedFile, error: &ConfigError) -> String {
    use ConfigError::{BadKey, EncryptedKey, KeyMismatch, Malformed, NoKey};
    match error {
        NoKey | EncryptedKey | BadKey(_) | KeyMismatch => format!("{key}: {error}"),
        Malformed(_) => format!("{certificate}, {key}: {error}"),
        _ => format!("{certificate}: {error}"),
    }
}

pub struct Loaded {
    pub(super) loader: Loader,
    pub(super) files: Files,
    pub security: Arc<Security>,
}
