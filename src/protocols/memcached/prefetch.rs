//! For speed only: guesses the keys of unparsed requests, so that their items are in the CPU cache
//! by the time of the lookup. A wrong guess is harmless.

/// Enough for a few dozen requests.
const AHEAD_BYTES_MAX: usize = 4 << 10;

/// Guesses the keys of the requests in `received`. `names_more` means that it starts within the
/// keys of a retrieval line. Values are not skipped, and are treated as lines too.
pub fn keys(received: &[u8], names_more: bool) -> impl Iterator<Item = &[u8]> {
    let received = &received[..received.len().min(AHEAD_BYTES_MAX)];
    let mut rest = received;
    let lines = std::iter::from_fn(move || {
        let end = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
        let line = (!rest.is_empty()).then(|| &rest[..end]);
        rest = rest.get(end + 1..).unwrap_or_default();
        line
    });
    lines.enumerate().flat_map(move |(index, line)| {
        let mut words = line.trim_ascii_end().split(|&byte| byte == b' ');
        let goes_on = names_more && index == 0;
        let gets = goes_on
            || words
                .next()
                .is_some_and(|command| command.starts_with(b"get"));
        words.take(if gets { usize::MAX } else { 1 })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_requests_that_follow_are_guessed() {
        let received = b"c d\r\nmg e v\r\nset f 0 0 1\r\nx\r\nget g h\r\nmn\r\n";
        let guessed: Vec<_> = keys(received, true).collect();
        assert_eq!(guessed, [b"c", b"d", b"e", b"f", b"g", b"h"]);
        assert_eq!(keys(b"", false).count(), 0);
    }
}
