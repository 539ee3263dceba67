//! Percent-encoding (RFC 3986 section 2.1), query strings and hosts.

use std::borrow::Cow;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;

/// A `%` that is not followed by two hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadEscape;

/// Decodes percent escapes; `+` stays `+`. Borrows when there are none.
#[inline]
pub fn percent_decode(raw: &[u8]) -> Result<Cow<'_, [u8]>, BadEscape> {
    match memchr::memchr(b'%', raw) {
        None => Ok(Cow::Borrowed(raw)),
        Some(first) => decode_from(raw, first, false).map(Cow::Owned),
    }
}

fn decode_from(raw: &[u8], first: usize, plus_is_space: bool) -> Result<Vec<u8>, BadEscape> {
    let mut out = Vec::with_capacity(raw.len());
    out.extend_from_slice(&raw[..first]);
    let mut rest = &raw[first..];
    loop {
        let (byte, after) = match rest {
            [] => return Ok(out),
            [b'%', high, low, after @ ..] => (digit(*high)? << 4 | digit(*low)?, after),
            [b'%', ..] => return Err(BadEscape),
            [b'+', after @ ..] if plus_is_space => (b' ', after),
            [byte, after @ ..] => (*byte, after),
        };
        out.push(byte);
        rest = after;
    }
}

fn digit(byte: u8) -> Result<u8, BadEscape> {
    let digit = char::from(byte).to_digit(16).ok_or(BadEscape)?;
    Ok(digit as u8)
}

/// The `name=value` pairs of a query string, decoded; `+` is a space.
#[derive(Clone, Debug)]
pub struct Query<'a> {
    rest: &'a [u8],
}

impl<'a> Query<'a> {
    pub fn new(query: &'a [u8]) -> Self {
        Self { rest: query }
    }

    /// The value of the first pair of this name. Pairs with broken escapes are skipped.
    pub fn first(query: Option<&'a [u8]>, wanted: &[u8]) -> Option<Cow<'a, [u8]>> {
        let mut pairs = Self::new(query.unwrap_or_default()).flatten();
        let (_, value) = pairs.find(|(name, _)| name.as_ref() == wanted)?;
        Some(value)
    }

    /// The same for several names, in one pass.
    pub fn firsts<const N: usize>(
        query: Option<&'a [u8]>,
        wanted: [&str; N],
    ) -> [Option<Cow<'a, [u8]>>; N] {
        let mut values = [const { None }; N];
        for (name, value) in Self::new(query.unwrap_or_default()).flatten() {
            if let Some(at) = wanted.iter().position(|it| it.as_bytes() == &*name) {
                values[at].get_or_insert(value);
            }
        }
        values
    }
}

pub type Pair<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

impl<'a> Iterator for Query<'a> {
    type Item = Result<Pair<'a>, BadEscape>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // Pairs are too short for a vector search to pay.
        let end_of = |bytes: &[u8], mark| {
            bytes
                .iter()
                .position(|&byte| byte == mark)
                .unwrap_or(bytes.len())
        };
        while !self.rest.is_empty() {
            let (pair, rest) = self.rest.split_at(end_of(self.rest, b'&'));
            self.rest = rest.get(1..).unwrap_or_default();
            if !pair.is_empty() {
                let (name, rest) = pair.split_at(end_of(pair, b'='));
                let value = rest.get(1..).unwrap_or_default();
                let decoded = form_decode(name).and_then(|name| Ok((name, form_decode(value)?)));
                return Some(decoded);
            }
        }
        None
    }
}

#[inline]
fn form_decode(raw: &[u8]) -> Result<Cow<'_, [u8]>, BadEscape> {
    match raw.iter().position(|byte| matches!(byte, b'%' | b'+')) {
        None => Ok(Cow::Borrowed(raw)),
        Some(first) => decode_from(raw, first, true).map(Cow::Owned),
    }
}

/// Whether the host of a URL is the machine that uses the URL.
pub fn is_loopback(host: &str) -> bool {
    let v6 = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    match v6 {
        Some(v6) => v6.parse() == Ok(Ipv6Addr::LOCALHOST),
        None => {
            host.eq_ignore_ascii_case("localhost")
                || host.parse().is_ok_and(|v4: Ipv4Addr| v4.is_loopback())
        }
    }
}

/// The port of an address, if its host is the machine that uses it; 80 when it names none.
pub fn local_port(address: &[u8]) -> Option<NonZeroU16> {
    const HTTP: NonZeroU16 = NonZeroU16::new(80).unwrap();
    // The first bytes rule out most other addresses.
    if !matches!(
        address,
        [b'l' | b'L' | b'[', ..] | [b'0', b'.', ..] | [b'1', b'2', b'7', ..]
    ) {
        return None;
    }
    let address = std::str::from_utf8(address).ok()?;
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, HTTP),
    };
    // Docker shows mapped ports as those of 0.0.0.0, and that is what people copy.
    let is_local = is_loopback(host) || ["0.0.0.0", "[::]"].contains(&host);
    is_local.then_some(port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn addresses_of_the_machine_itself_are_told_from_others() {
        for (address, port) in [
            ("localhost:8080", Some(8080)),
            ("127.0.0.2:1", Some(1)),
            ("[::1]:1", Some(1)),
            ("0.0.0.0:1", Some(1)),
            ("LOCALHOST", Some(80)),
            ("[::1]", Some(80)),
            ("n1:8080", None),
            ("10.0.0.1:8080", None),
            ("[2001:db8::1]:8080", None),
            ("localhost.example:8080", None),
            ("localhost:0", None),
            ("", None),
        ] {
            let found = local_port(address.as_bytes());
            assert_eq!(found.map(NonZeroU16::get), port, "{address}");
        }
    }

    #[test]
    fn a_path_keeps_its_plus() {
        assert_eq!(percent_decode(b"a+b%2F%ff").unwrap().as_ref(), b"a+b/\xff");
        assert!(matches!(percent_decode(b"plain"), Ok(Cow::Borrowed(_))));
    }

    #[test]
    fn broken_escapes_are_refused() {
        for bad in [&b"%"[..], b"%1", b"%zz", b"a%+1", b"%1%"] {
            assert_eq!(percent_decode(bad), Err(BadEscape), "{bad:?}");
        }
    }

    #[test]
    fn a_query_is_decoded_pair_by_pair() {
        let pairs: Vec<_> = Query::new(b"q=a+b%2B&&flag&x==")
            .map(Result::unwrap)
            .collect();
        let expected: [(&[u8], &[u8]); 3] = [(b"q", b"a b+"), (b"flag", b""), (b"x", b"=")];
        for ((name, value), expected) in pairs.iter().zip(expected) {
            assert_eq!((name.as_ref(), value.as_ref()), expected);
        }
        assert_eq!(pairs.len(), 3);
    }

    proptest! {
        #[test]
        fn decoding_undoes_encoding(bytes in prop::collection::vec(any::<u8>(), 0..50)) {
            let encoded: String = bytes.iter().map(|byte| format!("%{byte:02X}")).collect();
            let decoded = percent_decode(encoded.as_bytes()).unwrap();
            prop_assert_eq!(decoded.as_ref(), bytes.as_slice());
        }
    }
}
