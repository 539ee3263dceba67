//! Lists keys through `GET /v1/cache/keys`, which every server has.
//!
//! One query yields 50,000 keys at most. A larger set is split by its next byte, until each part is
//! small enough. The query is a plain prefix, unless it contains `*`, `?` or `[`. Then it is a glob,
//! whose `*` stops at a slash, so there is one query for each number of slashes.

use super::Key;
use super::pages::{Lister, MATCHES_MAX, PAGE_KEYS_MAX, Page, escaped, is_lossy};
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::server::{Generation, key_path};
use crate::namespace::Namespace;

/// How many slashes a key may have after its first `*`, `?` or `[`, if its set must be split there.
const SLASHES_MAX: usize = 32;

/// A cursor is an offset, so a delete moves the later keys to earlier pages. Pages overlap by this
/// many keys, and the listing steps back if that was not enough.
const OVERLAP: usize = 16;

/// A set of keys that one query selects.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Prefix(Vec<u8>),
    /// Keys that begin as this glob says, and have so many slashes after that.
    Glob(Vec<u8>, usize),
    /// Keys that match this glob, which has no `*`.
    Exact(Vec<u8>),
}

impl Part {
    /// The parts that together hold the keys with this prefix.
    fn with_prefix(prefix: Vec<u8>) -> Vec<Self> {
        if !prefix.iter().any(|byte| b"*?[".contains(byte)) {
            return vec![Self::Prefix(prefix)];
        }
        let glob = |slashes| Self::Glob(escaped(&prefix), slashes);
        (0..=SLASHES_MAX).map(glob).collect()
    }

    fn query(&self) -> Vec<u8> {
        match self {
            Self::Prefix(query) | Self::Exact(query) => query.clone(),
            Self::Glob(head, slashes) => [head, &b"*"[..], &b"/*".repeat(*slashes)].concat(),
        }
    }

    /// Smaller parts with the same keys, except for the key that equals a prefix.
    fn split(&self) -> Vec<Self> {
        match self {
            Self::Prefix(prefix) => (0..=u8::MAX)
                .flat_map(|byte| Self::with_prefix([prefix, &[byte][..]].concat()))
                .collect(),
            Self::Glob(head, slashes) => {
                let longer = |more: &[u8], slashes| Self::Glob([head, more].concat(), slashes);
                let ascii = (0..=0x7F).filter(|&byte| byte != b'/');
                let mut parts =
                    Vec::from_iter(ascii.map(|byte| longer(&escaped(&[byte]), *slashes)));
                parts.push(longer(b"[^\x00-\x7F]", *slashes));
                parts.push(match slashes {
                    0 => Self::Exact(head.clone()),
                    _ => longer(b"/", slashes - 1),
                });
                parts
            }
            Self::Exact(_) => Vec::new(),
        }
    }
}

/// Lists the keys that begin with `prefix` and whose text `is_wanted`.
pub fn list(
    lister: &mut Lister<'_>,
    namespace: Namespace,
    prefix: &[u8],
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<(), Failure> {
    let mut parts = Part::with_prefix(prefix.to_vec());
    while let Some(part) = parts.pop() {
        let query = part.query();
        let mut walk = Walk::default();
        let is_whole = loop {
            let Some(page) = lister.page(&namespace, &query, walk.cursor, MATCHES_MAX)? else {
                let bytes = query;
                let why = "the source refuses to list the keys that begin like this";
                lister.observer.unreadable(&Key { namespace, bytes }, why)?;
                break true;
            };
            if page.truncated {
                break false;
            }
            let (new, is_last) = walk.take(&page);
            let (lossy, exact): (Vec<_>, Vec<_>) = new
                .into_iter()
                .filter(|text| is_wanted(text))
                .partition(|text| is_lossy(text));
            for text in lossy {
                lister.found_lossy(namespace, text)?;
            }
            let bytes = exact.into_iter().map(Vec::from);
            lister.found(bytes.map(|bytes| Key { namespace, bytes }))?;
            if is_last {
                break true;
            }
        };
        if !is_whole {
            parts.extend(split(lister, namespace, &part, is_wanted)?);
        }
    }
    Ok(())
}

fn split(
    lister: &mut Lister<'_>,
    namespace: Namespace,
    part: &Part,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<Vec<Part>, Failure> {
    lister.observer.warn(
        "the source has over 50,000 keys and lists them slowly; \
         for a hypercache node, --source-management is much faster",
    );
    let bytes = part.query();
    match part {
        Part::Prefix(_) if !bytes.is_empty() && is_wanted(&String::from_utf8_lossy(&bytes)) => {
            let exists = match lister.generation {
                Generation::Go => {
                    go_server::lists(lister.server, &String::from_utf8_lossy(&bytes))?
                }
                _ => lister.server.has(&key_path(&namespace, &bytes))?,
            };
            if exists {
                lister.found([Key { namespace, bytes }])?;
            }
        }
        Part::Exact(_) => {
            let why = "too many keys match this pattern to list them";
            lister.observer.unreadable(&Key { namespace, bytes }, why)?;
        }
        _ => {}
    }
    Ok(part.split())
}

/// The way through the pages of one query, while keys come and go.
#[derive(Default)]
struct Walk {
    cursor: usize,
    /// The greatest key taken so far that is not lossy. Lossy texts do not sort as their keys do.
    last: Option<String>,
    /// The keys of the last page taken.
    previous: Vec<String>,
}

impl Walk {
    /// Takes the page at the cursor. Returns its new keys, and whether it was the last page. Lossy
    /// texts may be returned again.
    fn take<'p>(&mut self, page: &'p Page) -> (Vec<&'p str>, bool) {
        let keys = page.keys();
        let is_old =
            |key: &String| !is_lossy(key) && self.last.as_ref().is_some_and(|last| key <= last);
        let follows = |first: &String| is_old(first) || self.previous.contains(first);
        if self.cursor > 0 && !keys.first().is_some_and(follows) {
            self.cursor = self
                .cursor
                .saturating_sub(PAGE_KEYS_MAX / 2)
                .min(page.total_matched);
            return (Vec::new(), false);
        }
        let new = keys
            .iter()
            .filter(|key| !is_old(key))
            .map(String::as_str)
            .collect();
        let greatest = keys.iter().rfind(|key| !is_lossy(key)).cloned();
        self.last = self.last.take().max(greatest);
        self.previous = keys.to_vec();
        self.cursor += keys.len() - OVERLAP.min(keys.len() / 2);
        (new, page.next_cursor.is_empty() || keys.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::clients::keyspace::glob::KeyFilter;

    fn selects(part: &Part, key: &[u8]) -> bool {
        KeyFilter::parse(&part.query()).unwrap().matches(key)
    }

    fn page(keys: &[String], cursor: usize) -> Page {
        let (start, end) = (
            cursor.min(keys.len()),
            (cursor + PAGE_KEYS_MAX).min(keys.len()),
        );
        let next = if end < keys.len() {
            end.to_string()
        } else {
            String::new()
        };
        let page =
            json!({"keys": keys[start..end], "next_cursor": next, "total_matched": keys.len()});
        serde_json::from_value(page).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_key_is_in_exactly_one_part_of_each_split(key in r"[a*?\[\]\\/é^-]{1,6}") {
            let (key, mut part) = (key.as_bytes(), Part::Prefix(Vec::new()));
            while part != Part::Prefix(key.to_vec()) && !matches!(part, Part::Exact(_)) {
                let mut parts = part.split();
                parts.retain(|part| selects(part, key));
                prop_assert_eq!(parts.len(), 1, "{:?}", part);
                part = parts.remove(0);
            }
        }

        #[test]
        fn deletes_between_pages_hide_no_other_key(deletes in prop::collection::vec(0..700_usize, 8)) {
            let mut keys: Vec<String> = (0..3000).map(|number| format!("{number:04}")).collect();
            let (mut walk, mut seen, mut deletes) = (Walk::default(), Vec::new(), deletes.into_iter());
            loop {
                let page = page(&keys, walk.cursor);
                let (new, is_last) = walk.take(&page);
                seen.extend(new.into_iter().map(str::to_owned));
                if is_last {
                    break;
                }
                keys.drain(..deletes.next().unwrap_or(0).min(keys.len()));
            }
            prop_assert!(seen.is_sorted_by(|one, next| one < next));
            prop_assert!(keys.iter().all(|key| seen.binary_search(key).is_ok()));
        }
    }
}
