//! Message authentication codes (MACs), which are stored in place of secrets.

use aws_lc_rs::{hmac, rand};

/// What is kept in place of a secret: HMAC-SHA-256 of it under a key of this process.
///
/// MACs need no comparison in constant time: without the key, they reveal nothing about the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Mac([u8; 32]);

impl Mac {
    /// One of `lanes`, always the same for the same secret.
    pub fn lane(&self, lanes: usize) -> usize {
        usize::from(self.0[0]) % lanes.max(1)
    }
}

/// A random key, which never leaves the process.
#[derive(Clone, Debug)]
pub struct MacKey(hmac::Key);

impl MacKey {
    /// `None` if the system has no randomness.
    pub fn new() -> Option<Self> {
        let mut key = [0; 32];
        rand::fill(&mut key).ok()?;
        Some(Self(hmac::Key::new(hmac::HMAC_SHA256, &key)))
    }

    pub fn mac(&self, secret: &[u8]) -> Mac {
        let signed = hmac::sign(&self.0, secret);
        let mut mac = [0; 32];
        mac.copy_from_slice(signed.as_ref());
        Mac(mac)
    }
}

/// Compares without telling by its time where two texts differ.
#[inline]
pub fn same(a: &[u8], b: &[u8]) -> bool {
    aws_lc_rs::constant_time::verify_slices_are_equal(a, b).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mac_depends_on_the_secret_and_on_the_key() {
        let (one, other) = (MacKey::new().unwrap(), MacKey::new().unwrap());
        assert_eq!(one.mac(b"a"), one.clone().mac(b"a"));
        assert_ne!(one.mac(b"a"), one.mac(b"b"));
        assert_ne!(one.mac(b"a"), other.mac(b"a"));
    }

    #[test]
    fn only_equal_texts_are_the_same() {
        assert!(same(b"", b"") && same(b"ab", b"ab"));
        assert!(!same(b"ab", b"ac") && !same(b"ab", b"abc") && !same(b"", b"a"));
    }
}
