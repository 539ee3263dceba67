//! Verifies identity tokens: whether the issuer signed a token, for us, and whether it is valid now.
//!
//! Anyone can send a token. Its header only selects one of the known keys; keys and URLs of keys that it
//! brings (`jwk`, `jku`, `x5u`, `x5c`) are ignored. Its claims are read only after its signature was
//! verified. The length of a token and the number of keys tried are limited.
//!
//! The jsonwebtoken crate checks form, algorithm and signature. Claims are checked here: time
//! is an argument, and the crate accepts a list as `iss` and refuses an `aud` list that has
//! anything but text in it.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Config;
use super::keys::{ALGORITHMS, Key, KeySet};
use crate::auth::{Scope, Scopes};

/// The longest token that is accepted.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;
/// The longest name of a caller.
pub const IDENTITY_BYTES_MAX: usize = 256;
/// How many keys are tried when a token does not name its key.
const KEYS_TRIED_MAX: usize = 8;

/// What an accepted token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub id: Arc<str>,
    /// What it may do; nothing when the token does not say.
    pub scopes: Scopes,
    /// When the token expires: its `exp` plus the leeway.
    pub expires_at_unix_s: u64,
}

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the token is too long")]
    TooLong,
    #[error("not a signed token")]
    Malformed,
    /// By its header's `typ`.
    #[error("wrong token type (typ)")]
    Type,
    #[error("unsupported critical header (crit)")]
    Critical,
    #[error("the token's algorithm is not accepted")]
    Algorithm,
    #[error("no keys of the issuer are known yet")]
    NoKeys,
    #[error("the token's key is not known")]
    UnknownKey,
    #[error("invalid signature")]
    Signature,
    #[error("issuer mismatch (iss)")]
    Issuer,
    #[error("audience mismatch (aud)")]
    Audience,
    #[error("the token has no expiry (exp)")]
    NoExpiry,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the identity claim is missing or invalid")]
    Identity,
}

impl Refusal {
    /// Whether it might be accepted once the issuer's keys are fetched again: some issuers
    /// put another key behind the same id.
    pub fn refetch_may_help(self) -> bool {
        matches!(self, Self::UnknownKey | Self::NoKeys | Self::Signature)
    }
}

type Claims = Map<String, Value>;

pub fn verify(
    keys: &KeySet,
    config: &Config,
    token: &str,
    now_unix_s: u64,
) -> Result<Verified, Refusal> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Refusal::TooLong);
    }
    let (header, algorithm) = header(token)?;
    let claims = signed_claims(keys, header.kid.as_deref(), algorithm, token)?;
    check_origin(config, &claims)?;
    let expires_at_unix_s = check_time(config, &claims, now_unix_s)?;
    Ok(Verified {
        id: identity(&claims, &config.identity_claim)?,
        scopes: scopes(config, &claims),
        expires_at_unix_s,
    })
}

/// The members of a header that we use (RFC 7515, section 4.1).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    #[serde(default, deserialize_with = "is_there")]
    crit: bool,
}

/// Reads the header and what it asks for.
fn header(token: &str) -> Result<(Header, Algorithm), Refusal> {
    let (header, rest) = token.split_once('.').ok_or(Refusal::Malformed)?;
    if rest.matches('.').count() != 1 {
        return Err(Refusal::Malformed);
    }
    let header = URL_SAFE_NO_PAD
        .decode(header)
        .map_err(|_| Refusal::Malformed)?;
    let header: Header = serde_json::from_slice(&header).map_err(|_| Refusal::Malformed)?;
    if header.crit {
        return Err(Refusal::Critical);
    }
    if !header.typ.as_deref().is_none_or(is_our_type) {
        return Err(Refusal::Type);
    }
    let named = header.alg.parse().ok();
    let accepted = named.filter(|algorithm| ALGORITHMS.contains(algorithm));
    Ok((header, accepted.ok_or(Refusal::Algorithm)?))
}

/// An issuer signs other things with the same keys, such as notices of a logout
/// (RFC 8725, section 3.11).
fn is_our_type(typ: &str) -> bool {
    let is = |name: &str| typ.eq_ignore_ascii_case(name);
    is("JWT") || is("at+jwt") || is("application/at+jwt") || is("application/jwt")
}

/// The claims, if a key of the issuer has signed them.
fn signed_claims(
    keys: &KeySet,
    id: Option<&str>,
    algorithm: Algorithm,
    token: &str,
) -> Result<Claims, Refusal> {
    if keys.is_empty() {
        return Err(Refusal::NoKeys);
    }
    if id.is_some_and(|id| !keys.knows(id)) {
        return Err(Refusal::UnknownKey);
    }
    for key in keys.of(algorithm, id).take(KEYS_TRIED_MAX) {
        match claims_signed_by(key, token) {
            Err(Refusal::Signature) => {}
            found => return found,
        }
    }
    Err(match id {
        // Signed by one that we may not know yet.
        None => Refusal::UnknownKey,
        Some(_) if keys.of(algorithm, id).next().is_none() => Refusal::Algorithm,
        Some(_) => Refusal::Signature,
    })
}

fn claims_signed_by((algorithm, key): &Key, token: &str) -> Result<Claims, Refusal> {
    let mut signature_only = Validation::new(*algorithm);
    signature_only.required_spec_claims.clear();
    signature_only.validate_exp = false;
    signature_only.validate_aud = false;
    jsonwebtoken::decode(token, key, &signature_only)
        .map(|token| token.claims)
        .map_err(|error| match error.kind() {
            ErrorKind::InvalidSignature => Refusal::Signature,
            ErrorKind::InvalidAlgorithm => Refusal::Algorithm,
            _ => Refusal::Malformed,
        })
}

fn check_origin(config: &Config, claims: &Claims) -> Result<(), Refusal> {
    let issuer = claims.get("iss").and_then(Value::as_str);
    if issuer != Some(config.issuer.as_str()) {
        return Err(Refusal::Issuer);
    }
    let is_us = |audience: &Value| audience.as_str() == Some(&config.audience);
    let for_us = match claims.get("aud") {
        Some(Value::Array(audiences)) => audiences.iter().any(is_us),
        Some(audience) => is_us(audience),
        // Cognito's access tokens name their audience only in their scopes.
        None => scope_names(config, claims).any(|name| audience_scope(config, name).is_some()),
    };
    for_us.then_some(()).ok_or(Refusal::Audience)
}

/// Checks that now is between `nbf` and `exp`, give or take the leeway; returns until when.
fn check_time(config: &Config, claims: &Claims, now_unix_s: u64) -> Result<u64, Refusal> {
    let expiry = claims.get("exp").and_then(unix_s);
    let expiry = expiry.ok_or(Refusal::NoExpiry)?;
    let leeway_s = config.leeway.as_secs();
    let until = expiry.saturating_add(leeway_s);
    if now_unix_s >= until {
        return Err(Refusal::Expired);
    }
    if let Some(not_before) = claims.get("nbf") {
        let from = unix_s(not_before).ok_or(Refusal::Malformed)?;
        if now_unix_s.saturating_add(leeway_s) < from {
            return Err(Refusal::NotYetValid);
        }
    }
    Ok(until)
}

/// A time, which may be written with a fraction (RFC 7519, section 2).
fn unix_s(claim: &Value) -> Option<u64> {
    /// From here on a floating point number is not exact to the second.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let exact = claim.as_f64().filter(|s| (0.0..EXACT_MAX).contains(s));
    claim.as_u64().or(exact.map(|seconds| seconds as u64))
}

fn identity(claims: &Claims, name: &str) -> Result<Arc<str>, Refusal> {
    claim(claims, name)
        .and_then(Value::as_str)
        .filter(|id| !id.is_empty() && id.len() <= IDENTITY_BYTES_MAX)
        .filter(|id| !id.contains(char::is_control))
        .map(Arc::from)
        .ok_or(Refusal::Identity)
}

/// The claim with this name, or else the nested one at this path, such as `realm_access.roles`.
/// Names may have dots themselves, as in `kubernetes.io.namespace`.
fn claim<'a>(claims: &'a Claims, path: &str) -> Option<&'a Value> {
    let nested = |(dot, _)| claim(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]);
    claims
        .get(path)
        .or_else(|| path.match_indices('.').find_map(nested))
}

/// What the scope claim lists, in a string or an array.
fn scope_names<'a>(config: &Config, claims: &'a Claims) -> impl Iterator<Item = &'a str> {
    let claim = claim(claims, &config.scope_claim);
    let words = claim.and_then(Value::as_str).into_iter();
    let items = claim.and_then(Value::as_array).into_iter().flatten();
    words
        .flat_map(|list| list.split(' '))
        .chain(items.filter_map(Value::as_str))
}

/// A scope that is written `<audience>/read`.
fn audience_scope(config: &Config, name: &str) -> Option<Scope> {
    Scope::named(name.strip_prefix(&config.audience)?.strip_prefix('/')?)
}

/// The scopes of a token. Unknown ones are ignored, and so are bare ones in a token without `aud`:
/// they may be meant for another service.
fn scopes(config: &Config, claims: &Claims) -> Scopes {
    let bare = |name| Scope::named(name).filter(|_| claims.contains_key("aud"));
    let scope = |name| bare(name).or_else(|| audience_scope(config, name));
    scope_names(config, claims).filter_map(scope).collect()
}

/// Whether a member is present, with any value.
fn is_there<'de, D: serde::Deserializer<'de>>(member: D) -> Result<bool, D::Error> {
    serde::de::IgnoredAny::deserialize(member).map(|_| true)
}
