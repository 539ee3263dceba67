//! A connection that speaks the Redis protocol, with a node of one core behind it.
//!
//! * The same bytes, whole or in any pieces, get the same replies.
//! * What is sent is replies and nothing else: any client can tell where each ends.
//! * Nobody is served who was denied, or not verified first.
//! * What the connection keeps in memory is bounded by the limits, not by the client.
//!
//! The token `no` is denied, those that begin with `v` have to be verified, and any others are good.

use hypercache::redis::{Connection, RedisFormat};
use hypercache::server::connection::Limits;

use super::cuts::Cuts;
use super::key_service::{Core, Shown, converse, judging};
use super::wire::small_limits;

/// What its connections may do.
pub const LIMITS: Limits = small_limits(3000);

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    let whole = talk(bytes, std::iter::repeat(usize::MAX));
    let mut rest = &whole.0[..];
    while !rest.is_empty() {
        rest = behind_reply(rest, 0);
    }
    if bytes.len() <= 600 {
        assert_eq!(talk(bytes, std::iter::repeat(1)), whole);
    }
    for (salt, longest) in [(0, 8), (1, 200)] {
        assert_eq!(talk(bytes, Cuts::of(bytes, salt, longest)), whole);
    }
}

/// What follows the reply that `bytes` begin with.
fn behind_reply(bytes: &[u8], depth: usize) -> &[u8] {
    assert!(depth < 5, "no reply is nested like this");
    let end = bytes.windows(2).position(|two| two == b"\r\n");
    let (line, rest) = bytes.split_at(end.expect("a line end"));
    let rest = &rest[2..];
    let (kind, line) = line.split_first().expect("a kind");
    let line = std::str::from_utf8(line).expect("text");
    assert!(line.bytes().all(|byte| byte >= b' '), "{line:?}");
    let number = || line.parse::<i64>().expect("a number");
    let replies = match kind {
        b'+' => 0,
        b'-' => {
            let code = line.split(' ').next().expect("a word");
            assert!(code.bytes().all(|byte| byte.is_ascii_uppercase()), "{line}");
            0
        }
        b':' => {
            number();
            0
        }
        b'_' => 0,
        b',' => line.parse::<f64>().map(|_| 0).expect("a double"),
        b'$' | b'*' if number() == -1 => 0,
        b'$' => {
            let length = usize::try_from(number()).expect("a length");
            let (_, rest) = rest.split_at(length);
            return rest.strip_prefix(b"\r\n").expect("an end");
        }
        b'*' | b'~' | b'>' => number(),
        b'%' => 2 * number(),
        kind => panic!("no reply begins with {kind}"),
    };
    (0..replies).fold(rest, |rest, _| behind_reply(rest, depth + 1))
}

/// Sends `bytes` in `pieces` to a node that holds nothing: its replies, and whether it has closed the connection.
pub fn talk(bytes: &[u8], pieces: impl Iterator<Item = usize>) -> (Vec<u8>, bool) {
    // A key's version seeds a random pick, and depends on the writes of other keys that went first.
    let mut words = bytes.windows(4).map(<[u8]>::to_ascii_uppercase);
    let picks_at_random = words.any(|word| word == b"SPOP" || word == b"RAND");
    let core = core(!picks_at_random);
    converse(core, Connection::new, LIMITS, bytes, pieces)
}

/// A node that holds nothing.
fn core(schedules_jobs: bool) -> Core<RedisFormat> {
    judging(schedules_jobs, |shown| match shown {
        Some(b"Bearer no") => Shown::Bad,
        Some([b'B', b'e', b'a', b'r', b'e', b'r', b' ', b'v', ..]) => Shown::Unverified(true),
        _ => Shown::Good,
    })
}
