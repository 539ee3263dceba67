//! The secret that the nodes of one cluster share.
//!
//! An address may lead to another program by now, and the token is often that of clients too. So a node sends a
//! *proof* instead: the HMAC-SHA-256 of its request's target under the token. A target names its receiver. That of
//! a membership message, which is all that a seed gets, also has the [`digest`] of its body.

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::auth::credentials::bearer;
use crate::auth::secret::same;

const SCHEME: &str = "Proof ";

/// The `WWW-Authenticate` of the peer port.
pub const CHALLENGE: &str = "Proof realm=\"hypercache\"";

/// The parameter with the [`digest`] of a request's body.
pub const DIGEST: &str = "digest=";

/// The tokens of a cluster: this node proves the first and accepts all. Without any, peers need
/// none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PeerToken(Vec<String>);

impl std::fmt::Debug for PeerToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PeerToken({} of them)", self.0.len())
    }
}

impl PeerToken {
    /// There are two while a new one replaces the old.
    pub fn new(tokens: Vec<String>) -> Self {
        Self(tokens)
    }

    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    fn first(&self) -> &str {
        self.0.first().map_or("", |it| it)
    }

    /// The `Authorization` that proves the token for a request with this target.
    pub fn proof(&self, target: &str) -> String {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        proof(self.first(), path.as_bytes(), query.as_bytes())
    }

    /// Whether an `Authorization` proves one of the tokens for this path and query, or shows it. Takes as
    /// long for a wrong one as for a right one.
    pub fn admits(&self, authorization: &[u8], path: &[u8], query: &[u8]) -> bool {
        let is_right = |token: &String| match bearer(authorization) {
            Some(shown) => same(token.as_bytes(), shown),
            None => same(proof(token, path, query).as_bytes(), authorization),
        };
        let tokens = self.0.iter();
        tokens.fold(false, |found, token| found | is_right(token))
    }
}

fn proof(token: &str, path: &[u8], query: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes());
    let mut mac = hmac::Context::with_key(&key);
    for part in [path, b"?", query] {
        mac.update(part);
    }
    let mut proof = SCHEME.to_owned();
    URL_SAFE_NO_PAD.encode_string(mac.sign(), &mut proof);
    proof
}

/// The value of [`DIGEST`]. With it, a proof is good for no other body.
pub fn digest(body: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(tokens: &[&str]) -> PeerToken {
        PeerToken::new(tokens.iter().map(|it| (*it).to_owned()).collect())
    }

    #[test]
    fn a_proof_admits_only_to_its_target() {
        let token = tokens(&["secret"]);
        let proof = token.proof("/a?to=1");
        assert!(!proof.contains("secret"));
        assert!(token.admits(proof.as_bytes(), b"/a", b"to=1"));
        assert!(!token.admits(proof.as_bytes(), b"/a", b"to=2"));
        assert!(!token.admits(proof.as_bytes(), b"/b", b"to=1"));
    }

    #[test]
    fn every_token_is_accepted_and_the_first_is_proved() {
        let rotating = tokens(&["secret", "older"]);
        let admits =
            |to: &PeerToken, from: &PeerToken| to.admits(from.proof("/").as_bytes(), b"/", b"");
        assert!(admits(&rotating, &tokens(&["older"])));
        assert!(admits(&tokens(&["secret"]), &rotating));
        assert!(!admits(&tokens(&["older"]), &rotating));
    }

    #[test]
    fn only_the_token_itself_admits_as_a_bearer() {
        let token = tokens(&["secret", "older"]);
        let admits = |shown: &str| token.admits(shown.as_bytes(), b"/", b"");
        for right in ["Bearer secret", "bearer secret", "Bearer older"] {
            assert!(admits(right), "{right}");
        }
        for wrong in [
            "",
            "Bearer ",
            "Bearer secre",
            "Bearer secrets",
            "Basic secret",
            "Proof secret",
        ] {
            assert!(!admits(wrong), "{wrong}");
        }
    }

    #[test]
    fn a_token_is_not_shown() {
        assert!(!format!("{:?}", tokens(&["secret"])).contains("secret"));
    }
}
