//! For speed only: guesses the keys of unparsed requests, so that their items are in the CPU cache
//! by the time of the lookup. A wrong guess is harmless.

use std::sync::LazyLock;

use memchr::memmem::Finder;

/// Guesses the keys of the pipelined requests in `received`. Skips percent-encoded keys.
pub fn pipelined_keys(received: &[u8]) -> impl Iterator<Item = &[u8]> {
    const BEFORE_KEY: &[u8] = b" /v1/cache/";
    static KEYS: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(BEFORE_KEY));
    /// Enough for a few dozen requests.
    const AHEAD_BYTES_MAX: usize = 4 << 10;
    let mut rest = &received[..received.len().min(AHEAD_BYTES_MAX)];
    let mut gap = 0;
    let keys = std::iter::from_fn(move || {
        // Requests mostly differ only in their keys, so the gap between two keys repeats.
        if !rest
            .get(gap..)
            .is_some_and(|next| next.starts_with(BEFORE_KEY))
        {
            gap = KEYS.find(rest)?;
        }
        let key;
        (key, rest) = split_key(&rest[gap + BEFORE_KEY.len()..])?;
        Some((!rest.starts_with(b"%")).then_some(key))
    });
    keys.flatten()
}

/// Splits at the end of a key or at its first percent escape, if that has been received.
#[inline]
fn split_key(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(bytes.split_at(memchr::memchr3(b' ', b'?', b'%', bytes)?))
}

/// Guesses the key of the first request, unless it is percent-encoded.
#[inline]
pub fn first_key(received: &[u8]) -> Option<&[u8]> {
    let methods: [&[u8]; 4] = [b"GET ", b"PUT ", b"DELETE ", b"HEAD "];
    let mut targets = methods
        .iter()
        .filter_map(|method| received.strip_prefix(*method));
    let rest = targets.next()?.strip_prefix(b"/v1/cache/")?;
    let (key, rest) = split_key(rest)?;
    (!rest.starts_with(b"%")).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_requests_that_follow_are_guessed() {
        let received =
            b"GET /v1/cache/one HTTP/1.1\r\nHost: a\r\n\r\nPUT /v1/cache/two?ttl=1s HTTP/1.1\r\n\
            Content-Length: 2\r\n\r\nxxGET /healthz HTTP/1.1\r\n\r\nGET /v1/cache/cut";
        let keys: Vec<_> = pipelined_keys(received).collect();
        assert_eq!(keys, [b"one", b"two"]);
        assert_eq!(pipelined_keys(b" /v1/cache/").count(), 0);
    }

    #[test]
    fn the_first_key_is_that_of_the_request_which_begins_here() {
        let get = b"GET /v1/cache/one HTTP/1.1\r\n\r\nGET /v1/cache/two HTTP/1.1";
        assert_eq!(first_key(get), Some(&b"one"[..]));
        let delete = b"DELETE /v1/cache/ab?x=%20 HTTP/1.1";
        assert_eq!(first_key(delete), Some(&b"ab"[..]));
        for other in [
            &b"GET /v1/cache/on"[..],
            b"GET /health HTTP/1.1",
            b"XGET /v1/cache/k H",
            b"GET /v1/cache/a%20b HTTP/1.1",
            b"",
        ] {
            assert_eq!(first_key(other), None);
        }
    }
}
