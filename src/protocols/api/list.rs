//! `GET /v1/cache/keys`: paginated key listings.
//!
//! A cursor is an offset into the sorted keys of a fresh [scan]: keys that come and go between two
//! pages can be seen twice or not at all.

use std::borrow::Cow;

use serde::Serialize;

use crate::http::{Query, Status};
use crate::keyspace::scan::{self, Matches, number};
use crate::namespace::Namespace;
use crate::server::response::as_text;
use crate::server::{ApiError, ResponseWriter};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 500;

/// A request for one page of a key listing.
#[derive(Clone, Debug)]
pub struct Request {
    pub scan: scan::Request,
    cursor: usize,
    limit: usize,
}

#[derive(Serialize)]
struct ListKeysResponse<'a> {
    keys: Vec<Cow<'a, str>>,
    next_cursor: String,
    total_matched: usize,
    truncated: bool,
    node: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partial_nodes: Vec<String>,
}

impl Request {
    /// Parses the query of a listing of `namespace`.
    ///
    /// # Errors
    ///
    /// 400 for a malformed or oversized pattern, or an invalid number.
    pub fn parse(query: Option<&[u8]>, namespace: Namespace) -> Result<Self, ApiError> {
        let mut request = Self {
            scan: scan::Request::parse(query)?.within(namespace),
            cursor: 0,
            limit: LIMIT_DEFAULT,
        };
        for (name, value) in Query::new(query.unwrap_or_default()).flatten() {
            match name.as_ref() {
                b"cursor" => request.cursor = number("cursor", &value, 0)?,
                b"limit" => request.limit = number("limit", &value, 1)?.min(LIMIT_MAX),
                _ => {}
            }
        }
        Ok(request)
    }

    /// Writes the page; `silent` names the nodes that did not answer.
    pub fn respond(
        &self,
        matches: Matches,
        mut silent: Vec<String>,
        writer: &mut ResponseWriter<'_>,
    ) {
        let (keys, truncated) = matches.into_keys();
        silent.sort_unstable();
        let start = self.cursor.min(keys.len());
        let end = start.saturating_add(self.limit).min(keys.len());
        let is_last = end == keys.len();
        let body = ListKeysResponse {
            keys: keys[start..end].iter().map(|key| as_text(key)).collect(),
            next_cursor: if is_last {
                String::new()
            } else {
                end.to_string()
            },
            total_matched: keys.len(),
            truncated,
            node: &writer.context.settings.node_id,
            partial_nodes: silent,
        };
        writer.json(Status::Ok, &body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(query: &str) -> Result<Request, ApiError> {
        Request::parse(Some(query.as_bytes()), Namespace::DEFAULT)
    }

    #[test]
    fn limits_are_clamped_and_have_defaults() {
        let defaults = request("").unwrap();
        assert_eq!((defaults.limit, defaults.cursor), (100, 0));
        let clamped = request("limit=501&cursor=7").unwrap();
        assert_eq!((clamped.limit, clamped.cursor), (500, 7));
    }

    #[test]
    fn numbers_that_are_none_are_refused() {
        for query in [
            "limit=0",
            "limit=-1",
            "limit=x",
            "max=0",
            "max=",
            "cursor=-1",
            "cursor=1.0",
        ] {
            assert!(request(query).is_err(), "{query}");
        }
    }
}
