//! The discovery document of an issuer: where its keys are.
//!
//! It must name the issuer that it was fetched for (OpenID Connect Discovery 1.0,
//! section 4.3).

use serde::Deserialize;

use super::issuer::{Issuer, UrlError, check_url};

/// The largest document that is read.
pub const DOCUMENT_BYTES_MAX: u64 = 64 << 10;

/// The most characters of a wrong issuer that an error repeats.
const TOLD_CHARS_MAX: usize = 200;

/// What is read of a discovery document.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Discovery {
    issuer: String,
    /// Where the keys are.
    pub jwks_uri: String,
}

impl Discovery {
    pub fn parse(body: &[u8], issuer: &Issuer) -> Result<Self, DiscoveryError> {
        let found: Self = super::parse_object(body).ok_or(DiscoveryError::Document)?;
        if found.issuer != issuer.as_str() {
            let told = found.issuer.chars().take(TOLD_CHARS_MAX).collect();
            return Err(DiscoveryError::Issuer(told));
        }
        let scheme = check_url(&found.jwks_uri).map_err(DiscoveryError::KeysUrl)?;
        if scheme > issuer.scheme() {
            return Err(DiscoveryError::KeysUrl(UrlError::Plaintext));
        }
        Ok(found)
    }
}

/// What is wrong with a discovery document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    #[error("not a discovery document")]
    Document,
    #[error(
        "issuer mismatch: the document names {0:?}, and HYPERCACHE_OIDC_ISSUER must be exactly that"
    )]
    Issuer(String),
    #[error("invalid jwks_uri: {0}")]
    KeysUrl(UrlError),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(issuer: &str, document: &str) -> Result<String, DiscoveryError> {
        let issuer = Issuer::parse(issuer).expect("an issuer");
        Discovery::parse(document.as_bytes(), &issuer).map(|found| found.jwks_uri)
    }

    #[test]
    fn the_place_of_the_keys_is_read_and_the_rest_passed_over() {
        let document = r#"{"issuer":"https://a/","authorization_endpoint":"x",
            "jwks_uri":"https://keys.example.com/a?v=1","claims_supported":["sub"]}"#;
        assert_eq!(
            parse("https://a/", document).as_deref(),
            Ok("https://keys.example.com/a?v=1")
        );
    }

    #[test]
    fn another_issuer_is_refused_byte_for_byte() {
        for told in [
            "https://a",
            "https://a//",
            "https://A/",
            "https://a/ ",
            "http://a/",
            "",
        ] {
            let document = format!(r#"{{"issuer":"{told}","jwks_uri":"https://a/keys"}}"#);
            assert_eq!(
                parse("https://a/", &document),
                Err(DiscoveryError::Issuer(told.to_owned()))
            );
        }
    }

    #[test]
    fn keys_come_no_less_safely_than_the_discovery_document() {
        let with = |issuer: &str, keys: &str| {
            let document = format!(r#"{{"issuer":"{issuer}","jwks_uri":"{keys}"}}"#);
            parse(issuer, &document).map(drop)
        };
        let plaintext = Err(DiscoveryError::KeysUrl(UrlError::Plaintext));
        assert_eq!(with("https://a", "https://b/keys"), Ok(()));
        assert_eq!(with("https://a", "http://localhost/keys"), plaintext);
        assert_eq!(with("https://a", "http://a/keys"), plaintext);
        assert_eq!(with("http://localhost", "http://127.0.0.1/keys"), Ok(()));
        assert_eq!(with("http://localhost", "https://b/keys"), Ok(()));
        assert_eq!(with("http://localhost", "http://b/keys"), plaintext);
        assert_eq!(with("http://a", "http://b/keys"), Ok(()));
        for scheme in ["file:///etc/passwd", "/keys", ""] {
            let error = Err(DiscoveryError::KeysUrl(UrlError::Scheme));
            assert_eq!(with("https://a", scheme), error);
        }
    }

    #[test]
    fn what_is_no_discovery_document_is_refused() {
        let deep = "[".repeat(100_000);
        for document in [
            "",
            "null",
            "[]",
            r#"["https://a","https://a"]"#,
            "{}",
            r#"{"issuer":"https://a"}"#,
            r#"{"issuer":"https://a","jwks_uri":7}"#,
            r#"{"issuer":"https://a","issuer":"https://a","jwks_uri":"https://a"}"#,
            r#"{"issuer":"https://a","jwks_uri":"https://a"} x"#,
            "<html>",
            &deep,
        ] {
            assert_eq!(parse("https://a", document), Err(DiscoveryError::Document));
        }
    }
}
