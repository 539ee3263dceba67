//! Decides which unknown query parameters and JSON fields are safe to ignore.
//!
//! Cache busters, gateways and scrapers add parameters of their own, so most are ignored. But a
//! value with a misspelt `ttl` would be stored for ever, a listing without its filter would have
//! other keys, and a write without its condition would overwrite.

use super::ApiError;
use super::response::as_text;
use crate::http::Query;

/// What a request would lose if a name in it were ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    Ttl,
    Condition,
    Namespace,
    Tags,
    Filter,
    /// Whatever the name is. Nodes learn from the refusal that a peer is too old for a parameter.
    Any,
}

impl Meaning {
    /// Whether a [`folded`] name has this meaning in other caches and APIs, or is a typo of one.
    pub fn is_in(self, name: &str) -> bool {
        let is = |names: &[&str]| names.contains(&name);
        let starts = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        let is_like = |names: &[&str]| names.iter().any(|known| is_typo(name, known));
        match self {
            Self::Ttl => {
                is(&["ex", "px", "exp", "exat", "pxat", "tll", "tlt", "tt", "tl"])
                    || starts(&[
                        "ttl",
                        "expir",
                        "exptime",
                        "maxage",
                        "timetolive",
                        "lifetime",
                    ])
                    || ["ttl", "ttlms"].iter().any(|end| name.ends_with(end))
                    || is_like(&["ttlms", "expires", "stalems"])
            }
            Self::Condition => {
                is(&[
                    "nx",
                    "xx",
                    "cas",
                    "etag",
                    "ifexists",
                    "overwrite",
                    "prevexist",
                ]) || starts(&["ifmatch", "ifno", "ifpresent", "ifmissing", "onlyif"])
                    || is_like(&["ifversion", "ifabsent", "expectedversion"])
            }
            Self::Namespace => is(&["ns", "db", "database"]) || is_like(&["namespace"]),
            Self::Tags => is(&["tag", "tags", "cachetags"]),
            Self::Filter => {
                is(&["q", "key", "keys", "glob", "like", "regex", "startswith"])
                    || is_like(&["prefix", "pattern", "match", "filter", "query", "search"])
                    || name.ends_with("prefix")
            }
            Self::Any => true,
        }
    }

    pub fn noun(self) -> &'static str {
        match self {
            Self::Ttl => "a TTL",
            Self::Condition => "a condition",
            Self::Namespace => "a namespace",
            Self::Tags => "tags",
            Self::Filter | Self::Any => "a filter",
        }
    }
}

/// A name without case and punctuation, so that `ttl_ms`, `ttlMs` and `TTL-MS` are the same.
pub fn folded(name: &str) -> String {
    let kept = name.chars().filter(char::is_ascii_alphanumeric);
    kept.map(|char| char.to_ascii_lowercase()).collect()
}

/// Whether `name` is `known`, or one keystroke away from it with the same first letter.
pub fn is_typo(name: &str, known: &str) -> bool {
    name.len().abs_diff(known.len()) <= 1
        && name.bytes().next() == known.bytes().next()
        && strsim::osa_distance(name, known) <= 1
}

/// Checks a query against the `known` parameters of its route.
///
/// # Errors
///
/// 400 for a known parameter that is malformed or has two values, and for an unknown one that has
/// one of the `guarded` meanings or, on such a route, misspells a known one.
pub fn check(query: Option<&[u8]>, known: &[&str], guarded: &[Meaning]) -> Result<(), ApiError> {
    let mut given = 0_u32;
    for pair in query.unwrap_or_default().split(|&byte| byte == b'&') {
        let (name, value) = match Query::new(pair).next() {
            None => continue,
            Some(Ok((name, value))) => (name, Some(value)),
            // The name alone decides whether the broken escape matters.
            Some(Err(_)) => {
                let end = memchr::memchr(b'=', pair).unwrap_or(pair.len());
                let name = Query::new(&pair[..end]).flatten().next();
                (name.map_or(pair[..end].into(), |(name, _)| name), None)
            }
        };
        let Some(at) = known.iter().position(|known| known.as_bytes() == &*name) else {
            check_unknown(&as_text(&name), known, guarded)?;
            continue;
        };
        if value.is_none() {
            return Err(ApiError::bad_request(
                "the query has a malformed percent escape",
            ));
        }
        if given & 1 << at != 0 && Query::first(query, &name) != value {
            let name = known[at];
            return Err(ApiError::bad_request(format!(
                "the query parameter {name} is given twice"
            )));
        }
        given |= 1 << at;
    }
    Ok(())
}

#[cold]
fn check_unknown(name: &str, known: &[&str], guarded: &[Meaning]) -> Result<(), ApiError> {
    let plain = folded(name);
    let Some(lost) = guarded.iter().find(|meaning| meaning.is_in(&plain)) else {
        // `MAX=10` on a counter is a condition too. On a read, such a mistake loses nothing.
        let is_misspelt = guarded.contains(&Meaning::Condition) && known.contains(&&*plain);
        return match is_misspelt {
            true => Err(refusal(name, "its effect", known)),
            false => Ok(()),
        };
    };
    Err(refusal(name, lost.noun(), known))
}

fn refusal(name: &str, lost: &str, known: &[&str]) -> ApiError {
    let known = match known {
        [] => "none".to_owned(),
        known => known.join(", "),
    };
    ApiError::bad_request(format!(
        "unknown query parameter {name:?}: ignoring it could lose {lost}; this route takes {known}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_write(query: &str) -> Result<(), ApiError> {
        let guarded = [Meaning::Ttl, Meaning::Condition, Meaning::Namespace];
        check(Some(query.as_bytes()), &["ttl", "max"], &guarded)
    }

    #[test]
    fn parameters_that_lose_nothing_are_ignored() {
        for query in [
            "",
            "&",
            "%74tl=1s",
            "ttl=1s&ttl=1s",
            "_=123&_=456",
            "=1",
            "t=100%&%zz",
            "v=2&key=abc&api-version=1&trace_id=7&throttle=1&experiment=a&iframe=1",
        ] {
            assert_eq!(of_write(query), Ok(()), "{query}");
        }
    }

    #[test]
    fn parameters_that_would_lose_something_are_refused_with_what() {
        for (query, why) in [
            ("TTL=1s", "lose a TTL; this route takes ttl, max"),
            ("ttlSeconds=1", "a TTL"),
            ("expires_in=1", "a TTL"),
            ("max-age=1", "a TTL"),
            ("tll=1s", "a TTL"),
            ("_=1&EX=%", "a TTL"),
            ("nx", "a condition"),
            ("if-none-match=*", "a condition"),
            ("namesapce=a", "a namespace"),
            ("Max=1", "its effect"),
            ("ttl=1s&ttl=2s", "ttl is given twice"),
            ("ttl=%zz", "percent escape"),
        ] {
            let error = of_write(query).unwrap_err();
            assert!(error.message.contains(why), "{query}: {error:?}");
        }
    }
}
