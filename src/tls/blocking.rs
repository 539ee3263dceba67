//! The HTTP client for threads that may block: it asks the issuer of identity tokens, and sends
//! telemetry to collectors.
//!
//! The server may be slow, gone or hostile: the head of a response is limited, redirects and proxies
//! are not followed, and certificates are verified.

use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;
use ureq::{Agent, Error};

use super::config::{certificates, provider, roots};

/// The largest head of a response that is read.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Makes a client that trusts these CAs, or the public ones. `None` if `ca_pem` has no certificate, or a
/// broken one.
pub fn client(ca_pem: Option<&[u8]>) -> Option<ConfigBuilder<AgentScope>> {
    let roots = match ca_pem {
        Some(pem) => authorities(pem)?,
        None => RootCerts::WebPki,
    };
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(provider());
    let client = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .max_response_header_size(HEAD_BYTES_MAX);
    Some(client)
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

fn authorities(pem: &[u8]) -> Option<RootCerts> {
    // ureq would pass over a broken one without a word.
    roots(pem).ok()?;
    let authorities = certificates(pem).ok()?.into_iter();
    Some(RootCerts::from(
        authorities.map(|der| Certificate::from_der(&der).to_owned()),
    ))
}
