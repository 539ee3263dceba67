//! Recovers the bytes of keys that are not UTF-8.
//!
//! Earlier releases list such a key with U+FFFD in place of each invalid sequence: a *gap* of one to
//! three bytes. Their globs, however, match invalid bytes one by one, also in ranges. So each byte
//! of a gap is found by bisection, in about ten queries.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::Key;
use super::pages::{Lister, PAGE_KEYS_MAX, escaped};
use crate::cli::failure::Failure;
use crate::namespace::Namespace;

const REPLACEMENT: &[u8] = "\u{FFFD}".as_bytes();

/// Recovers the keys behind all lossy texts that the lister has found.
pub fn recover(lister: &mut Lister<'_>) -> Result<(), Failure> {
    for (namespace, text) in std::mem::take(&mut lister.lossy) {
        let mut exists = |glob: &[u8]| has_match(lister, &namespace, glob, &text);
        let keys = match keys_behind(&text, &mut exists) {
            Ok(keys) => keys,
            Err(Stop::Failed(failure)) => return Err(failure),
            Err(Stop::Unsupported) => {
                let (bytes, why) = (
                    text.into(),
                    "the key is not UTF-8, and the source cannot spell it",
                );
                lister.observer.unreadable(&Key { namespace, bytes }, why)?;
                continue;
            }
        };
        lister.found(keys.into_iter().map(|bytes| Key { namespace, bytes }))?;
    }
    Ok(())
}

#[derive(Debug)]
enum Stop {
    /// The server's globs do not work on bytes, or the glob is too long for it.
    Unsupported,
    Failed(Failure),
}

/// Whether a key that is shown as `text` may match the glob.
fn has_match(
    lister: &mut Lister<'_>,
    namespace: &Namespace,
    glob: &[u8],
    text: &str,
) -> Result<bool, Stop> {
    let page = lister
        .page(namespace, glob, 0, PAGE_KEYS_MAX)
        .map_err(Stop::Failed)?;
    let page = page.ok_or(Stop::Unsupported)?;
    Ok(page.truncated || page.keys().iter().any(|key| key == text))
}

type Exists<'a> = &'a mut dyn FnMut(&[u8]) -> Result<bool, Stop>;

/// The known beginning of a key.
#[derive(Clone, Default)]
struct Beginning {
    bytes: Vec<u8>,
    /// A glob that matches exactly these bytes.
    glob: Vec<u8>,
    /// How many gaps are complete.
    gaps: usize,
    /// The bytes so far of the next gap.
    gap: Vec<u8>,
}

impl Beginning {
    fn with_text(mut self, text: &[u8]) -> Self {
        self.bytes.extend(text);
        self.glob.extend(escaped(text));
        self
    }

    /// The class keeps the byte from forming a character with its neighbours in the glob.
    fn with_invalid_byte(mut self, byte: u8) -> Self {
        self.bytes.push(byte);
        self.glob.extend([b'[', byte, b']']);
        self.gap.push(byte);
        self
    }
}

/// All keys that are shown as `text`. There are none if they were deleted meanwhile.
fn keys_behind(text: &str, exists: Exists<'_>) -> Result<BTreeSet<Vec<u8>>, Stop> {
    let literals: Vec<&[u8]> = text
        .split(char::REPLACEMENT_CHARACTER)
        .map(str::as_bytes)
        .collect();
    // Matches the text after gap number `gap`, with anything in the later gaps.
    let tail = |gap: usize| {
        let literals = literals[gap + 1..].iter().map(|literal| escaped(literal));
        literals.collect::<Vec<_>>().join(&b"?*"[..])
    };
    let start = Beginning::default().with_text(literals[0]);
    let any = [&start.glob, &b"?*"[..], &tail(0)].concat();
    let (mut keys, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(known) = open.pop() {
        if known.gaps + 1 == literals.len() {
            // A query without these characters is a prefix, in which nothing is escaped.
            let is_glob = known.glob.iter().any(|byte| b"*?[".contains(byte));
            let glob = if is_glob {
                known.glob
            } else {
                known.bytes.clone()
            };
            if String::from_utf8_lossy(&known.bytes) == text && exists(&glob)? {
                keys.insert(known.bytes);
            }
            continue;
        }
        let tail = tail(known.gaps);
        let closed = |known: Beginning| {
            let (gaps, gap) = (known.gaps + 1, Vec::new());
            Beginning { gaps, gap, ..known }.with_text(literals[gaps])
        };
        let is_unfinished =
            std::str::from_utf8(&known.gap).is_err_and(|error| error.error_len().is_none());
        let next_bytes = match known.gap.len() {
            0 => Some(0x80..=0xFF),
            _ => is_unfinished.then_some(0x80..=0xBF),
        };
        if let Some(range) = next_bytes {
            let mut is_in = |range: &RangeInclusive<u8>| {
                let class = [b'[', *range.start(), b'-', *range.end(), b']', b'*'];
                exists(&[&known.glob, &class[..], &tail].concat())
            };
            let bytes = bisect(range, &mut is_in)?;
            open.extend(
                bytes
                    .into_iter()
                    .map(|byte| known.clone().with_invalid_byte(byte)),
            );
        }
        if !known.gap.is_empty() {
            open.push(closed(known));
        } else if exists(&[&known.glob, REPLACEMENT, b"*", &tail].concat())? {
            // The key has a real U+FFFD here.
            open.push(closed(known.with_text(REPLACEMENT)));
        }
    }
    match keys.is_empty() && exists(&any)? {
        true => Err(Stop::Unsupported),
        false => Ok(keys),
    }
}

/// The bytes of `range` for which `is_in` holds.
fn bisect(
    range: RangeInclusive<u8>,
    is_in: &mut dyn FnMut(&RangeInclusive<u8>) -> Result<bool, Stop>,
) -> Result<Vec<u8>, Stop> {
    let (mut bytes, mut ranges) = (Vec::new(), Vec::new());
    if is_in(&range)? {
        ranges.push(range);
    }
    while let Some((low, high)) = ranges.pop().map(RangeInclusive::into_inner) {
        if low == high {
            bytes.push(low);
            continue;
        }
        let middle = low.midpoint(high);
        let (lower, upper) = (low..=middle, middle + 1..=high);
        let has_lower = is_in(&lower)?;
        if !has_lower || is_in(&upper)? {
            ranges.push(upper);
        }
        if has_lower {
            ranges.push(lower);
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::clients::keyspace::glob::KeyFilter;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let pieces: [&[u8]; 10] = [
            b"a",
            b"/",
            b"*",
            b"\\",
            b"\xFF",
            b"\x80",
            b"\xE2",
            b"\xF0\x9F",
            b"\xC3\xA9",
            REPLACEMENT,
        ];
        let piece = prop::sample::select(pieces.to_vec());
        prop::collection::vec(piece, 1..5).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn exactly_the_keys_behind_a_lossy_text_are_recovered(keys in prop::collection::btree_set(key(), 1..12)) {
            let shown = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
            for text in keys.iter().map(|key| shown(key)).filter(|text| text.contains('\u{FFFD}')) {
                let behind: BTreeSet<_> = keys.iter().filter(|key| shown(key) == text).cloned().collect();
                let mut exists = |query: &[u8]| {
                    let filter = KeyFilter::parse(query).unwrap();
                    Ok(behind.iter().any(|key| filter.matches(key)))
                };
                prop_assert_eq!(&keys_behind(&text, &mut exists).unwrap(), &behind);
            }
        }
    }
}
