//! Turns PEM files into TLS configurations, and reads certificates.
//!
//! Pure, except that the keys of session tickets are random: a new configuration accepts no tickets of an
//! older one. An error says what is wrong with the bytes; the caller adds the file and the setting.
//!
//! Both sides speak TLS 1.2 and 1.3, with the application protocol `http/1.1`.
//!
//! **What a certificate must be** (RFC 5280; webpki checks it): X.509 version 3, not expired, and signed by a
//! certificate in the CA file, directly or through others.
//! - If it, or one between, has an *extended key usage*, that names `clientAuth` for a client and `serverAuth`
//!   for a server. A node is both to its peers. `anyExtendedKeyUsage` is not enough.
//! - It is not marked as a CA.
//! - A server's name or address is among its subject alternative names; the common name does not count.
//! - Revocation is not checked.
//!
//! **What a client's chain may cost.** Anyone may send any certificates, and webpki would check up to a hundred
//! signatures to find a path. So at most [`CHAIN_MAX`] are accepted, and of several with the same subject only
//! the first is used. Then there is one path at most, and each certificate on it is checked against the CAs that
//! have its issuer's name.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, InconsistentKeys,
    OtherError, RootCertStore, ServerConfig, SignatureScheme, SupportedProtocolVersion,
};

use super::x509::{Certificate, CertificateNames};

/// The versions spoken.
static VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13, &rustls::version::TLS12];

/// The most certificates that a client may show: its own, and six between that and a CA,
/// which is as long as webpki follows a chain, and the CA's.
const CHAIN_MAX: usize = 8;

const ALPN: &[u8] = b"http/1.1";

/// What is wrong with some PEM bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid PEM: {0}")]
    Malformed(String),
    #[error("no certificate found")]
    NoCertificate,
    /// One of the certificates, counted from 1.
    #[error("certificate {0} is invalid: {1}")]
    BadCertificate(usize, String),
    #[error("no private key found")]
    NoKey,
    #[error("encrypted private keys are not supported")]
    EncryptedKey,
    #[error("the private key is invalid: {0}")]
    BadKey(String),
    #[error("the private key does not match the first certificate")]
    KeyMismatch,
    #[error("{0}")]
    Other(String),
}

impl From<rustls::Error> for ConfigError {
    fn from(error: rustls::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// Whether clients must show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// A client without one is refused.
    Require,
    /// A client without one is anonymous. One that is shown must be good.
    Request,
}

#[derive(Clone)]
pub struct ServerTls {
    pub config: Arc<ServerConfig>,
    /// `None` if clients are not asked for certificates.
    pub clients: Option<ClientVerifier>,
    /// When the first of the listener's own certificates expires, in seconds of Unix time.
    pub expires_unix_s: i64,
}

/// Makes a listener's configuration from its certificate chain, its private key and the CAs of its clients.
/// Accepts expired certificates: see [`ServerTls::expires_unix_s`].
pub fn server_config(
    cert_pem: &[u8],
    key_pem: &[u8],
    client_ca_pem: Option<&[u8]>,
    client_auth: ClientAuth,
) -> Result<ServerTls, ConfigError> {
    let (key, expires_unix_s) = certified_key(cert_pem, key_pem)?;
    let clients = client_ca_pem
        .map(|ca_pem| ClientVerifier::new(ca_pem, client_auth))
        .transpose()?;
    let builder =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(VERSIONS)?;
    let builder = match &clients {
        Some(clients) => builder.with_client_cert_verifier(Arc::new(clients.clone())),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Sessions live in tickets that clients keep: the cache for others is behind a lock.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    Ok(ServerTls {
        config: Arc::new(config),
        clients,
        expires_unix_s,
    })
}

/// Makes a client's configuration from the CAs of the servers, and its own certificate chain and key if it has any.
/// Sessions are not resumed: nodes keep their connections, and each new one verifies the server again.
pub fn client_config(
    ca_pem: &[u8],
    cert_and_key_pem: Option<(&[u8], &[u8])>,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)?
        .with_root_certificates(roots(ca_pem)?);
    let mut config = match cert_and_key_pem {
        None => builder.with_no_client_auth(),
        Some((cert_pem, key_pem)) => {
            let (key, _) = certified_key(cert_pem, key_pem)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Verifies clients' certificates, in a handshake and again later: after a change of CAs, connections that the new
/// ones do not trust are closed.
#[derive(Clone, Debug)]
pub struct ClientVerifier(Arc<dyn ClientCertVerifier>);

impl ClientVerifier {
    pub fn new(ca_pem: &[u8], client_auth: ClientAuth) -> Result<Self, ConfigError> {
        let roots = Arc::new(roots(ca_pem)?);
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let builder = match client_auth {
            ClientAuth::Require => builder,
            ClientAuth::Request => builder.allow_unauthenticated(),
        };
        let verifier = builder.build().map(Self);
        verifier.map_err(|error| ConfigError::Other(error.to_string()))
    }

    /// Whether this is the same verifier, not just an equal one.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Verifies a client's chain, its own certificate first.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), rustls::Error> {
        let (own, others) = chain
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        self.verify_client_cert(own, others, now).map(|_| ())
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if others.len() >= CHAIN_MAX {
            return Err(CertificateError::Other(OtherError(Arc::new(ChainTooLong))).into());
        }
        let others = first_of_each_subject(others)?;
        self.0.verify_client_cert(own, &others, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the client's chain has more than {CHAIN_MAX} certificates")]
struct ChainTooLong;

/// Leaves out certificates whose subject an earlier one has.
fn first_of_each_subject<'a>(
    chain: &'a [CertificateDer<'_>],
) -> Result<Vec<CertificateDer<'a>>, rustls::Error> {
    let mut subjects = Vec::with_capacity(chain.len());
    let mut firsts = Vec::with_capacity(chain.len());
    for der in chain {
        let certificate = Certificate::read(der).ok_or(CertificateError::BadEncoding)?;
        if !subjects.contains(certificate.subject()) {
            subjects.push(certificate.subject().clone());
            firsts.push(CertificateDer::from(&der[..]));
        }
    }
    Ok(firsts)
}

/// When the first certificate of a chain expires, in seconds of Unix time, whether it was needed or not. `None` if
/// the chain is empty or cannot be read.
pub fn chain_end(chain: &[CertificateDer<'_>]) -> Option<i64> {
    expires_unix_s(chain).ok().filter(|_| !chain.is_empty())
}

/// The common name of a certificate's subject, if it has exactly one that is text
/// without control characters.
pub fn subject_cn(cert_der: &[u8]) -> Option<String> {
    CertificateNames::of(cert_der).common_name
}

/// Checks a client's CAs, and its certificate and key, as far as it has them.
pub fn check_client_files(
    ca_pem: Option<&[u8]>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<(), ConfigError> {
    ca_pem.map(roots).transpose()?;
    identity
        .map(|(certificate, key)| certified_key(certificate, key))
        .transpose()?;
    Ok(())
}

pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// The certificates in some PEM bytes: at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(ConfigError::NoCertificate),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(ConfigError::Malformed(error.to_string())),
    }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, ConfigError> {
    let is_encrypted = memchr::memmem::find(pem, b"ENCRYPTED PRIVATE KEY").is_some();
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| match error {
        pem::Error::NoItemsFound if is_encrypted => ConfigError::EncryptedKey,
        pem::Error::NoItemsFound => ConfigError::NoKey,
        // Not what the parser says, which may quote the key.
        _ => ConfigError::Malformed("a section is damaged".into()),
    })
}

/// A chain with its private key, and when the first of its certificates expires.
pub fn certified_key(cert_pem: &[u8], key_pem: &[u8]) -> Result<(CertifiedKey, i64), ConfigError> {
    let chain = certificates(cert_pem)?;
    let expires_unix_s = expires_unix_s(&chain)?;
    let key = provider()
        .key_provider
        .load_private_key(private_key(key_pem)?)
        .map_err(|error| ConfigError::BadKey(error.to_string()))?;
    let certified = CertifiedKey::new(chain, key);
    match certified.keys_match() {
        // Some keys do not tell their public half. Then a handshake finds out.
        Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
        Err(rustls::Error::InconsistentKeys(_)) => return Err(ConfigError::KeyMismatch),
        Err(error) => return Err(ConfigError::BadCertificate(1, error.to_string())),
    }
    Ok((certified, expires_unix_s))
}

fn expires_unix_s(chain: &[CertificateDer<'_>]) -> Result<i64, ConfigError> {
    let mut first = i64::MAX;
    for (index, der) in chain.iter().enumerate() {
        let certificate = Certificate::read(der)
            .ok_or_else(|| ConfigError::BadCertificate(index + 1, "not X.509".into()))?;
        first = first.min(certificate.expires_unix_s());
    }
    Ok(first)
}

pub fn roots(ca_pem: &[u8]) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    for (index, certificate) in certificates(ca_pem)?.into_iter().enumerate() {
        roots
            .add(certificate)
            .map_err(|error| ConfigError::BadCertificate(index + 1, error.to_string()))?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;
