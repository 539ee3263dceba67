//! Lists keys through `GET /v1/cache/keys` on the Go server's client port.
//!
//! One query yields 50,000 keys at most. A larger set is split by its next byte, until each part is
//! small enough. The query is a plain prefix, unless it contains `*`, `?` or `[`. Then it is a glob,
//! whose `*` stops at a slash, so there is one query for each number of slashes.

use super::pages::{self, PAGE_KEYS_MAX, Page, escaped};
use super::{Filter, Key, Observer, is_lossy, pass_names};
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::server::Server;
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

pub fn list(server: &Server, filter: &Filter, observer: &mut dyn Observer) -> Result<(), Failure> {
    if !go_server::can_list(server)? {
        return Err(Failure::Failed(format!(
            "{} cannot list its keys: the Go server does that from v0.8.7 on",
            server.url()
        )));
    }
    let mut parts = Part::with_prefix(filter.prefix().to_vec());
    while let Some(part) = parts.pop() {
        let query = part.query();
        let mut walk = Walk::default();
        let is_whole = loop {
            let Some(page) = pages::page(server, &query, walk.cursor, filter.needs_quorum)? else {
                let why = "the source refuses to list the keys that begin like this";
                report(query, why, observer)?;
                break true;
            };
            if page.truncated {
                break false;
            }
            let (new, is_last) = walk.take(&page);
            pass_names(new, filter, observer)?;
            if is_last {
                break true;
            }
        };
        if !is_whole {
            pass_unsplittable(server, &part, filter, observer)?;
            parts.extend(part.split());
        }
    }
    Ok(())
}

/// Passes on what the smaller parts of `part` lack.
fn pass_unsplittable(
    server: &Server,
    part: &Part,
    filter: &Filter,
    observer: &mut dyn Observer,
) -> Result<(), Failure> {
    let query = part.query();
    match (part, str::from_utf8(&query)) {
        (Part::Prefix(_), Ok(name)) if !name.is_empty() && go_server::lists(server, name)? => {
            pass_names([name], filter, observer)
        }
        (Part::Exact(_), _) => {
            let why = "too many keys match this pattern to list them";
            report(query, why, observer)
        }
        _ => Ok(()),
    }
}

fn report(bytes: Vec<u8>, why: &str, observer: &mut dyn Observer) -> Result<(), Failure> {
    let namespace = Namespace::DEFAULT;
    observer.unreadable(&Key { namespace, bytes }, why)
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
    use crate::keyspace::glob::KeyFilter;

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
