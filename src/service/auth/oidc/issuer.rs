//! Checks the URLs that keys are fetched from.
//!
//! An attacker who can change the keys on their way can forge tokens, so they are fetched over https. Plain
//! http is accepted for a loopback host, and for a trusted network if the settings say so. The text of an
//! issuer is kept as it was given: documents and tokens must repeat it byte for byte (OpenID Connect
//! Discovery 1.0, section 4.3).

use ureq::http::Uri;

use crate::http::is_loopback;

/// The longest URL that is accepted.
const URL_BYTES_MAX: usize = 2048;

/// An issuer's URL, checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    url: String,
    scheme: Scheme,
}

impl Issuer {
    /// Checks an issuer: a URL without user, query or fragment.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let scheme = check_url(text)?;
        if text.contains('?') {
            return Err(UrlError::Query);
        }
        Ok(Self {
            url: text.to_owned(),
            scheme,
        })
    }

    /// As it was given, and as tokens must name it.
    pub fn as_str(&self) -> &str {
        &self.url
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Where its discovery document is (OpenID Connect Discovery 1.0, section 4.1).
    pub fn discovery_url(&self) -> String {
        let base = self.url.strip_suffix('/').unwrap_or(&self.url);
        format!("{base}/.well-known/openid-configuration")
    }
}

/// How a host is spoken to, the safest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Over TLS.
    Https,
    /// In the clear, to a loopback host.
    HttpToLoopback,
    /// In the clear, through a network.
    Http,
}

/// What is wrong with a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("expected a URL with a host")]
    Form,
    #[error("the URL must start with https://")]
    Scheme,
    #[error("the URL must use https, as the issuer's does")]
    Plaintext,
    #[error("the URL must not contain a user name")]
    User,
    #[error("the URL must not have a query")]
    Query,
    #[error("the URL must not have a fragment")]
    Fragment,
}

/// Whether keys may be fetched from this URL, and how.
pub fn check_url(url: &str) -> Result<Scheme, UrlError> {
    let plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
    if url.len() > URL_BYTES_MAX || !url.bytes().all(plain) {
        return Err(UrlError::Form);
    }
    let encrypted = url.starts_with("https://");
    if !encrypted && !url.starts_with("http://") {
        return Err(UrlError::Scheme);
    }
    if url.contains('#') {
        return Err(UrlError::Fragment);
    }
    let uri: Uri = url.parse().map_err(|_| UrlError::Form)?;
    let authority = uri.authority().ok_or(UrlError::Form)?;
    if authority.as_str().contains('@') {
        return Err(UrlError::User);
    }
    // A port that is no number would be taken for the default port.
    let host = authority.host();
    let has_port = authority.as_str().len() > host.len();
    if host.is_empty() || has_port && authority.port_u16().is_none() {
        return Err(UrlError::Form);
    }
    Ok(match (encrypted, is_loopback(host)) {
        (true, _) => Scheme::Https,
        (false, true) => Scheme::HttpToLoopback,
        (false, false) => Scheme::Http,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_urls_are_issuers_and_keep_their_bytes() {
        for url in [
            "https://id.example.com",
            "https://id.example.com/",
            "https://id.example.com:8443/realms/Main",
            "https://10.0.0.1/x",
            "https://[2001:db8::1]:8443",
        ] {
            let issuer = Issuer::parse(url).expect(url);
            assert_eq!(issuer.as_str(), url);
            assert_eq!(issuer.scheme(), Scheme::Https);
        }
    }

    #[test]
    fn http_to_a_loopback_host_is_told_from_http_through_a_network() {
        for url in [
            "http://localhost:8080",
            "http://LocalHost",
            "http://127.0.0.1:5556/dex",
            "http://127.8.9.1",
            "http://[::1]:8080/",
        ] {
            let issuer = Issuer::parse(url).expect(url);
            assert_eq!(issuer.scheme(), Scheme::HttpToLoopback, "{url}");
        }
        for url in [
            "http://id.example.com",
            "http://localhost.example.com",
            "http://localhost.",
            "http://127.0.0.1.example.com",
            "http://127.1",
            "http://128.0.0.1",
            "http://0.0.0.0",
            "http://[::]",
            "http://[::2]",
            "http://[::ffff:127.0.0.1]",
        ] {
            let issuer = Issuer::parse(url).expect(url);
            assert_eq!(issuer.scheme(), Scheme::Http, "{url}");
        }
    }

    #[test]
    fn what_an_issuer_must_not_have_is_named() {
        for (url, error) in [
            ("", UrlError::Scheme),
            ("id.example.com", UrlError::Scheme),
            ("HTTPS://id.example.com", UrlError::Scheme),
            ("ftp://id.example.com", UrlError::Scheme),
            ("https://", UrlError::Form),
            ("https:///path", UrlError::Form),
            ("https://:443", UrlError::Form),
            ("https://host:", UrlError::Form),
            ("https://host:99999", UrlError::Form),
            ("https://host:4 43", UrlError::Form),
            ("https://ho\\st", UrlError::Form),
            ("https://host/\n", UrlError::Form),
            ("https://hóst", UrlError::Form),
            ("https://me@host", UrlError::User),
            ("http://localhost@host", UrlError::User),
            ("https://me:secret@host/", UrlError::User),
            ("https://host?", UrlError::Query),
            ("https://host/?a=b", UrlError::Query),
            ("https://host#", UrlError::Fragment),
            ("https://host/#x", UrlError::Fragment),
        ] {
            assert_eq!(Issuer::parse(url), Err(error), "{url}");
        }
        let long = format!("https://host/{}", "a".repeat(URL_BYTES_MAX));
        assert_eq!(Issuer::parse(&long), Err(UrlError::Form));
    }

    #[test]
    fn the_discovery_document_is_below_the_issuer() {
        for (issuer, url) in [
            ("https://a", "https://a/.well-known/openid-configuration"),
            ("https://a/", "https://a/.well-known/openid-configuration"),
            (
                "https://a/b/",
                "https://a/b/.well-known/openid-configuration",
            ),
        ] {
            assert_eq!(Issuer::parse(issuer).expect(issuer).discovery_url(), url);
        }
    }
}
