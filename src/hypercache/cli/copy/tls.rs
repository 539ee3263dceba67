//! TLS with Redis and memcached.
//!
//! A cluster usually announces IP addresses, while its certificates have host names. So a member
//! may also prove a name that is not its address.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses that as a server's.
//! Such a certificate is accepted if the CA file has that very one, as by OpenSSL.

use std::net::TcpStream;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, StreamOwned,
};

use crate::cli::access::Access;
use crate::cli::failure::Failure;
use crate::tls::config::{ConfigError, certificates, certified_key, chain_end, provider, roots};

pub struct Tls {
    authorities: Arc<WebPkiServerVerifier>,
    /// The certificates of the CA file.
    trusted: Arc<[CertificateDer<'static>]>,
    identity: Option<Arc<CertifiedKey>>,
    verifies_server: bool,
}

impl Tls {
    pub fn new(access: &Access, verifies_server: bool) -> Result<Self, Failure> {
        let unusable = |error| Failure::Usage(format!("a TLS file cannot be used: {error}"));
        Self::of_files(access, verifies_server).map_err(unusable)
    }

    fn of_files(access: &Access, verifies_server: bool) -> Result<Self, ConfigError> {
        let roots = match &access.ca_pem {
            Some(pem) => roots(pem)?,
            None => RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
        };
        let authorities = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
        let trusted = access.ca_pem.as_deref().map(certificates).transpose()?;
        let identity = access.cert_and_key_pem.as_ref();
        let identity = identity.map(|(cert, key)| certified_key(cert, key));
        Ok(Self {
            authorities: authorities
                .build()
                .map_err(|error| ConfigError::Other(error.to_string()))?,
            trusted: trusted.unwrap_or_default().into(),
            identity: identity.transpose()?.map(|(key, _)| key.into()),
            verifies_server,
        })
    }

    /// The server must have a certificate for `host`, or for one of the `aliases`.
    pub fn start(
        &self,
        socket: TcpStream,
        host: &str,
        aliases: &[&str],
    ) -> Result<StreamOwned<ClientConnection, TcpStream>, Error> {
        let name = |host: &str| ServerName::try_from(host.to_owned()).ok();
        let verifier = Verifier {
            authorities: Arc::clone(&self.authorities),
            trusted: Arc::clone(&self.trusted),
            aliases: aliases.iter().copied().filter_map(name).collect(),
            verifies_server: self.verifies_server,
        };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match self.identity.clone() {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        let host = name(host).ok_or(Error::UnsupportedNameType)?;
        let session = ClientConnection::new(config.into(), host)?;
        Ok(StreamOwned::new(session, socket))
    }
}

#[derive(Debug)]
struct Verifier {
    authorities: Arc<WebPkiServerVerifier>,
    /// The certificates of the CA file.
    trusted: Arc<[CertificateDer<'static>]>,
    aliases: Vec<ServerName<'static>>,
    verifies_server: bool,
}

/// Checks the name and the expiry of a certificate that needs no issuer.
fn verify_trusted(
    own: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
    match chain_end(std::slice::from_ref(own)) {
        Some(end_s) if now.as_secs() as i64 <= end_s => Ok(ServerCertVerified::assertion()),
        _ => Err(CertificateError::Expired.into()),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.verifies_server {
            return Ok(ServerCertVerified::assertion());
        }
        let is_trusted = self.trusted.contains(own);
        let verify = |name: &ServerName<'_>| match is_trusted {
            true => verify_trusted(own, name, now),
            false => (self.authorities).verify_server_cert(own, others, name, ocsp, now),
        };
        verify(host).or_else(|error| {
            let verified = self.aliases.iter().find_map(|alias| verify(alias).ok());
            verified.ok_or(error)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.verifies_server {
            true => self
                .authorities
                .verify_tls12_signature(message, own, signed),
            // webpki cannot read the X.509 version 1 that many self-made certificates have.
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.verifies_server {
            true => self
                .authorities
                .verify_tls13_signature(message, own, signed),
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}
