//! A whole connection of a client that speaks memcached's protocol, to a core with a store.
//!
//! * The same bytes, whole or in any pieces, give the same replies, apart from [which numbers are CAS values](CasRanks).
//! * Who has to log in and has not reads nothing.
//! * What the connection keeps in memory is bounded by the limits, not by the client.

use std::collections::HashMap;

use hypercache::clock::Version;
use hypercache::memcached::binary::REQUEST_MAGIC;
use hypercache::memcached::{Connection, MemcachedFormat};
use hypercache::server::connection::Limits;

use super::cuts::Cuts;
use super::fake_core::NOW;
use super::key_service::{Core, Shown, converse, judging};
use super::wire::small_limits;

const LIMITS: Limits = small_limits(2500);

/// "user pass".
const CREDENTIALS: &[u8] = b"Basic dXNlcjpwYXNz";

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    // The first byte selects the protocol, and the binary one has a law of its own.
    if bytes.first() == Some(&REQUEST_MAGIC) {
        return;
    }
    let whole = replies(bytes, false, std::iter::repeat(usize::MAX));
    if bytes.len() <= 600 {
        assert_eq!(replies(bytes, false, std::iter::repeat(1)), whole);
    }
    let locked = replies(bytes, true, std::iter::repeat(usize::MAX));
    for (salt, longest) in [(0, 8), (1, 200)] {
        let cuts = || Cuts::of(bytes, salt, longest);
        assert_eq!(replies(bytes, false, cuts()), whole);
        assert_eq!(replies(bytes, true, cuts()), locked);
    }
    let logs_in = bytes.windows(9).any(|part| part == b"user pass");
    let (sent, _) = locked;
    let tells = |word: &str| sent.lines().any(|line| line.starts_with(word));
    assert!(logs_in || !["VALUE", "VA ", "STORED", "STAT"].into_iter().any(tells));
}

/// What a connection is sent, and whether it is closed. If `locked`, the client has to log in.
pub fn responses(
    bytes: &[u8],
    locked: bool,
    pieces: impl Iterator<Item = usize>,
) -> (Vec<u8>, bool) {
    let judge: fn(Option<&[u8]>) -> Shown = match locked {
        false => |_| Shown::Good,
        true => |shown| match shown {
            None => Shown::Bad,
            Some(shown) => Shown::Unverified(shown == CREDENTIALS),
        },
    };
    let core: Core<MemcachedFormat> = judging(true, judge);
    converse(core, Connection::new, LIMITS, bytes, pieces)
}

fn replies(bytes: &[u8], locked: bool, pieces: impl Iterator<Item = usize>) -> (String, bool) {
    let (sent, closed) = responses(bytes, locked, pieces);
    let (mut text, mut ranks) = (String::new(), CasRanks::default());
    for part in sent.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        let part = part.escape_ascii().to_string();
        let rank = part.parse().ok().and_then(|number| ranks.of(number));
        text += &rank.map_or(part, |rank| format!("<cas {rank}>"));
    }
    (text.replace("\\r\\n", "\n"), closed)
}

/// Numbers CAS values from 1 on, as they appear. A core takes them from one clock, so they depend on which
/// writes of other keys went first. A client can only tell whether two are equal.
#[derive(Default)]
pub struct CasRanks(HashMap<u64, u64>);

impl CasRanks {
    /// `None` for a number that the core cannot have stamped.
    pub fn of(&mut self, number: u64) -> Option<u64> {
        Version::new(number).filter(|it| *it >= Version::at(NOW) && it.is_credible(NOW))?;
        let next = self.0.len() as u64 + 1;
        Some(*self.0.entry(number).or_insert(next))
    }
}
