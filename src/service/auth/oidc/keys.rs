//! The public keys of an issuer, read from a JSON Web Key Set (RFC 7517).
//!
//! A key serves exactly one algorithm, which its type decides: RSA RS256, P-256 ES256,
//! Ed25519 EdDSA. So no token can choose how a key is used. Keys that are of no use here
//! (for encryption, symmetric, of other types or curves, too small, malformed) are
//! skipped, since a set may hold keys for others. The number of keys and the length of their
//! names are limited.
//!
//! Two sets with the same keys are equal, whatever their order.

use std::collections::BTreeMap;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse, RSAKeyParameters,
    ThumbprintHash,
};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;

/// The largest key set that is read.
pub const DOCUMENT_BYTES_MAX: u64 = 256 << 10;
/// How many keys a set may have that are of use.
pub const KEYS_MAX: usize = 64;
/// The longest name of a key.
pub const KEY_ID_BYTES_MAX: usize = 256;

/// How tokens may be signed.
pub(super) const ALGORITHMS: [Algorithm; 3] =
    [Algorithm::RS256, Algorithm::ES256, Algorithm::EdDSA];

const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
const RSA_EXPONENT_BYTES_MAX: usize = 4;

#[derive(Clone, Debug, Default)]
pub struct KeySet {
    keys: BTreeMap<KeyName, Key>,
    skipped: usize,
}

/// Identifies a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyName {
    id: Option<String>,
    /// Of its type and numbers (RFC 7638).
    thumbprint: String,
}

/// A key, and the one algorithm that it serves.
pub(super) type Key = (Algorithm, DecodingKey);

#[derive(Deserialize)]
struct Document {
    /// Each is parsed by itself, so that an unknown kind of key does not fail the others.
    keys: Vec<serde_json::Value>,
}

impl KeySet {
    /// Reads a key set. Keys of no use are skipped.
    pub fn parse(body: &[u8]) -> Result<Self, KeysError> {
        let document: Document = super::parse_object(body).ok_or(KeysError::Document)?;
        let listed = document.keys.len();
        let usable: Vec<_> = document.keys.into_iter().filter_map(usable).collect();
        let skipped = listed - usable.len();
        let keys = BTreeMap::from_iter(usable);
        if keys.len() > KEYS_MAX {
            return Err(KeysError::TooMany(keys.len()));
        }
        Ok(Self { keys, skipped })
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// How many keys of the document are of no use here.
    pub fn skipped(&self) -> usize {
        self.skipped
    }

    /// Whether a key has this name.
    pub fn knows(&self, id: &str) -> bool {
        self.keys.keys().any(|name| name.id.as_deref() == Some(id))
    }

    /// The keys of an algorithm: those of that name, or all when none is named.
    pub(super) fn of(&self, algorithm: Algorithm, id: Option<&str>) -> impl Iterator<Item = &Key> {
        let named = move |name: &KeyName| id.is_none() || name.id.as_deref() == id;
        let keys = self.keys.iter();
        keys.filter(move |(name, (served, _))| *served == algorithm && named(name))
            .map(|(_, key)| key)
    }
}

impl PartialEq for KeySet {
    fn eq(&self, other: &Self) -> bool {
        self.keys.keys().eq(other.keys.keys())
    }
}

/// What is wrong with a key set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    #[error("not a key set")]
    Document,
    #[error("too many keys: {0}, and the limit is {KEYS_MAX}")]
    TooMany(usize),
}

/// Reads a key; none when it is of no use here.
fn usable(listed: serde_json::Value) -> Option<(KeyName, Key)> {
    let jwk: Jwk = serde_json::from_value(listed).ok()?;
    let (algorithm, decoding) = match &jwk.algorithm {
        AlgorithmParameters::RSA(key) => (Algorithm::RS256, rsa(key)?),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            (Algorithm::ES256, point(&jwk, &ECDSA_P256_SHA256_FIXED)?)
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            (Algorithm::EdDSA, point(&jwk, &ED25519)?)
        }
        _ => return None,
    };
    let thumbprint = jwk.thumbprint(ThumbprintHash::SHA256).ok()?;
    let told = jwk.common;
    let is_for_tokens = told
        .public_key_use
        .is_none_or(|purpose| purpose == PublicKeyUse::Signature)
        && told
            .key_operations
            .is_none_or(|operations| operations.contains(&KeyOperations::Verify))
        && told
            .key_algorithm
            .is_none_or(|named| named == algorithm.into());
    let id = told.key_id;
    let fits = id.as_ref().is_none_or(|id| id.len() <= KEY_ID_BYTES_MAX);
    (is_for_tokens && fits).then_some((KeyName { id, thumbprint }, (algorithm, decoding)))
}

/// A key that is a point on the algorithm's curve.
fn point(jwk: &Jwk, algorithm: &'static dyn VerificationAlgorithm) -> Option<DecodingKey> {
    let key = DecodingKey::from_jwk(jwk).ok()?;
    let point = UnparsedPublicKey::new(algorithm, key.try_get_as_bytes().ok()?);
    point.parse().is_ok().then_some(key)
}

fn rsa(key: &RSAKeyParameters) -> Option<DecodingKey> {
    let (n, e) = (number(&key.n)?, number(&key.e)?);
    let bits = n.len() * 8 - n.first()?.leading_zeros() as usize;
    let odd = |number: &[u8]| number.last().is_some_and(|last| last & 1 == 1);
    let exponent_fits = e.len() <= RSA_EXPONENT_BYTES_MAX && odd(&e) && e != [1];
    let fits = RSA_BITS.contains(&bits) && odd(&n) && exponent_fits;
    fits.then(|| DecodingKey::from_rsa_raw_components(&n, &e))
}

/// Some issuers write numbers as signed ones, with a zero byte in front.
fn number(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    Some(bytes.into_iter().skip_while(|&byte| byte == 0).collect())
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
    };
    use serde_json::{Value, json};

    use super::*;

    fn base64(bytes: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// A modulus of so many bits: nothing but its size and oddness is looked at.
    fn rsa(id: &str, bits: usize) -> Value {
        let mut n = vec![0xff; bits.div_ceil(8)];
        n[0] = 0xff >> (n.len() * 8 - bits);
        json!({"kty": "RSA", "kid": id, "n": base64(&n), "e": "AQAB"})
    }

    fn p256(id: &str) -> Value {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key");
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": id, "x": base64(x), "y": base64(y)})
    }

    fn ed25519(id: &str) -> Value {
        let pair = Ed25519KeyPair::generate().expect("a key");
        json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": base64(pair.public_key().as_ref())})
    }

    fn with(mut key: Value, field: &str, value: Value) -> Value {
        key[field] = value;
        key
    }

    fn set(keys: &[Value]) -> KeySet {
        KeySet::parse(json!({ "keys": keys }).to_string().as_bytes()).expect("a set")
    }

    fn is_of_use(key: Value) -> bool {
        set(&[key]).len() == 1
    }

    #[test]
    fn keys_serve_the_algorithm_of_their_type_and_no_other() {
        let keys = set(&[rsa("r", 2048), p256("p"), ed25519("e")]);
        assert_eq!(keys.len(), 3);
        assert_eq!(keys.skipped(), 0);
        for (id, algorithm) in [
            ("r", Algorithm::RS256),
            ("p", Algorithm::ES256),
            ("e", Algorithm::EdDSA),
        ] {
            assert!(keys.knows(id));
            for other in ALGORITHMS {
                assert_eq!(
                    keys.of(other, Some(id)).count(),
                    usize::from(other == algorithm)
                );
            }
            assert_eq!(keys.of(algorithm, None).count(), 1);
        }
        assert!(!keys.knows("x"));
    }

    #[test]
    fn keys_may_tell_their_use_and_algorithm() {
        let told = |key: Value, algorithm: &str| {
            let key = with(key, "use", json!("sig"));
            let key = with(key, "key_ops", json!(["verify"]));
            with(key, "alg", json!(algorithm))
        };
        assert!(is_of_use(told(rsa("r", 2048), "RS256")));
        assert!(is_of_use(told(p256("p"), "ES256")));
        assert!(is_of_use(told(ed25519("e"), "EdDSA")));
    }

    #[test]
    fn keys_for_other_uses_and_algorithms_are_passed_over() {
        for (field, value) in [
            ("use", json!("enc")),
            ("use", json!("")),
            ("use", json!(1)),
            ("key_ops", json!(["encrypt"])),
            ("key_ops", json!([])),
            ("alg", json!("RS512")),
            ("alg", json!("PS256")),
            ("alg", json!("ES256")),
            ("alg", json!("HS256")),
            ("alg", json!("none")),
            ("kty", json!("oct")),
            ("kty", json!("rsa")),
            ("kty", json!(null)),
            ("kid", json!(7)),
            ("kid", json!("x".repeat(KEY_ID_BYTES_MAX + 1))),
        ] {
            let key = with(rsa("r", 2048), field, value.clone());
            assert!(!is_of_use(key), "{field}: {value}");
        }
        let symmetric = json!({"kty": "oct", "kid": "o", "alg": "HS256", "k": base64(&[7; 32])});
        assert!(!is_of_use(symmetric));
    }

    #[test]
    fn rsa_keys_have_2048_to_8192_bits_and_a_small_odd_exponent() {
        for bits in [2048, 2049, 3072, 4096, 8192] {
            assert!(is_of_use(rsa("r", bits)), "{bits}");
        }
        for bits in [8, 512, 1024, 2047, 8193, 16384] {
            assert!(!is_of_use(rsa("r", bits)), "{bits}");
        }
        for e in [&[][..], &[0], &[1], &[2], &[1, 0, 0], &[1, 0, 0, 0, 1]] {
            let key = with(rsa("r", 2048), "e", json!(base64(e)));
            assert!(!is_of_use(key), "{e:?}");
        }
        let even = with(rsa("r", 2048), "n", json!(base64(&[0xfe; 256])));
        assert!(!is_of_use(even));
        let zeros_in_front = [&[0], &[0xff; 255][..]].concat();
        let small = with(rsa("r", 2048), "n", json!(base64(&zeros_in_front)));
        assert!(!is_of_use(small));
        let signed = [&[0], &[0xff; 256][..]].concat();
        let signed = with(rsa("r", 2048), "n", json!(base64(&signed)));
        assert!(is_of_use(signed));
    }

    #[test]
    fn points_that_are_none_are_passed_over() {
        for (field, value) in [
            ("x", json!(base64(&[7; 32]))),
            ("x", json!(base64(&[7; 31]))),
            ("x", json!("")),
            ("x", json!("AA==")),
            ("x", json!("*")),
            ("y", json!(null)),
            ("crv", json!("P-384")),
            ("crv", json!("secp256k1")),
            ("crv", json!(null)),
        ] {
            let key = with(p256("p"), field, value.clone());
            assert!(!is_of_use(key), "{field}: {value}");
        }
        for (field, value) in [
            ("x", json!(base64(&[7; 31]))),
            ("x", json!(base64(&[7; 44]))),
            ("x", json!(null)),
            ("crv", json!("X25519")),
            ("crv", json!("Ed448")),
        ] {
            let key = with(ed25519("e"), field, value.clone());
            assert!(!is_of_use(key), "{field}: {value}");
        }
    }

    #[test]
    fn keys_of_no_use_do_not_spoil_the_others() {
        let keys = set(&[
            json!(null),
            json!([]),
            json!({}),
            json!({"kty": "XYZ"}),
            ed25519("e"),
        ]);
        assert_eq!((keys.len(), keys.skipped()), (1, 4));
        assert!(set(&[]).is_empty());
    }

    #[test]
    fn what_is_no_key_set_is_refused() {
        let deep = "[".repeat(100_000);
        let nested = format!("{{\"keys\":{deep}");
        for body in [
            "",
            "null",
            "[]",
            "[[]]",
            "{}",
            r#"{"keys":{}}"#,
            r#"{"keys":[]} x"#,
            &deep,
            &nested,
        ] {
            assert_eq!(KeySet::parse(body.as_bytes()), Err(KeysError::Document));
        }
    }

    #[test]
    fn more_keys_than_the_limit_are_refused_whole() {
        let keys = |count: usize| {
            let keys: Vec<Value> = (0..count).map(|id| rsa(&id.to_string(), 2048)).collect();
            KeySet::parse(json!({ "keys": keys }).to_string().as_bytes())
        };
        assert!(keys(KEYS_MAX).is_ok());
        assert_eq!(keys(KEYS_MAX + 1), Err(KeysError::TooMany(KEYS_MAX + 1)));
    }

    #[test]
    fn sets_are_equal_when_their_keys_are_in_whatever_order() {
        let (a, b) = (p256("a"), ed25519("b"));
        let keys = set(&[a.clone(), b.clone()]);
        assert_eq!(keys, set(&[b.clone(), a.clone(), b.clone()]));
        assert_eq!(keys, set(&[b.clone(), json!({}), a.clone()]));
        assert_ne!(keys, set(std::slice::from_ref(&a)));
        assert_ne!(keys, set(&[with(a, "kid", json!("c")), b.clone()]));
        assert_ne!(keys, set(&[p256("a"), b]));
    }
}
