//! The HTTP client for threads that may block: it asks the issuer of identity tokens, and sends
//! telemetry to collectors. The commands use it too.
//!
//! The server may be slow, gone or hostile: the head of a response is limited, redirects and proxies
//! are not followed, and certificates are verified.

use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;
use ureq::{Agent, Error};

use crate::tls::config::{ConfigError, certificates, certified_key, provider, roots};

/// The largest head of a response that is read.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Makes a client that trusts these CAs, or the public ones. `None` if `ca_pem` has no certificate, or a
/// broken one.
pub fn client(ca_pem: Option<&[u8]>) -> Option<ConfigBuilder<AgentScope>> {
    client_with(ca_pem, None, true).ok()
}

/// Like [`client`], with a certificate chain and key of its own, and perhaps without verification.
pub fn client_with(
    ca_pem: Option<&[u8]>,
    cert_and_key_pem: Option<(&[u8], &[u8])>,
    verifies_server: bool,
) -> Result<ConfigBuilder<AgentScope>, ConfigError> {
    let roots = match ca_pem {
        Some(pem) => authorities(pem)?,
        None => RootCerts::WebPki,
    };
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .client_cert(cert_and_key_pem.map(identity).transpose()?)
        .disable_verification(!verifies_server)
        .unversioned_rustls_crypto_provider(provider());
    let client = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .max_response_header_size(HEAD_BYTES_MAX);
    Ok(client)
}

fn identity((cert_pem, key_pem): (&[u8], &[u8])) -> Result<ClientCert, ConfigError> {
    // ureq would panic on a pair that does not match.
    let (pair, _) = certified_key(cert_pem, key_pem)?;
    let chain = pair
        .cert
        .iter()
        .map(|der| Certificate::from_der(der).to_owned());
    let key = PrivateKey::from_pem(key_pem).map_err(|_| ConfigError::NoKey)?;
    Ok(ClientCert::new_with_certs(&Vec::from_iter(chain), key))
}

/// Why TLS failed, if that is the error.
pub fn tls_failure(error: &Error) -> Option<String> {
    match error {
        Error::Rustls(error) => Some(error.to_string()),
        Error::Tls(error) => Some((*error).to_owned()),
        Error::Io(error) => {
            let inner = error.get_ref().filter(|inner| inner.is::<rustls::Error>());
            inner.map(ToString::to_string)
        }
        _ => None,
    }
}

fn authorities(pem: &[u8]) -> Result<RootCerts, ConfigError> {
    // ureq would pass over a broken one without a word.
    roots(pem)?;
    let authorities = certificates(pem)?.into_iter();
    Ok(RootCerts::from(
        authorities.map(|der| Certificate::from_der(&der).to_owned()),
    ))
}
