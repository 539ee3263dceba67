//! The pages of the Go server's `GET /v1/cache/keys`.

use serde::Deserialize;

use crate::cli::failure::Failure;
use crate::cli::retry::retrying;
use crate::cli::server::{Server, encoded};

/// The limits of the route's parameters `limit` and `max`.
pub const PAGE_KEYS_MAX: usize = 500;
const MATCHES_MAX: usize = 50_000;

#[derive(Deserialize)]
pub struct Page {
    /// Go encodes an empty list as `null`.
    keys: Option<Vec<String>>,
    #[serde(default)]
    pub next_cursor: String,
    #[serde(default)]
    pub total_matched: usize,
    #[serde(default)]
    pub truncated: bool,
    partial_nodes: Option<Vec<String>>,
}

impl Page {
    pub fn keys(&self) -> &[String] {
        self.keys.as_deref().unwrap_or_default()
    }

    /// Whether matching keys may be on a later page, or on a node that did not answer.
    pub fn is_partial(&self) -> bool {
        !self.next_cursor.is_empty() || !self.silent_nodes().is_empty()
    }

    fn silent_nodes(&self) -> &[String] {
        self.partial_nodes.as_deref().unwrap_or_default()
    }
}

/// Escapes the special characters of Go's `path.Match`.
pub fn escaped(literal: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| b"*?[\\".contains(byte).then_some(b'\\');
    let bytes = literal.iter().map(|byte| [escape(byte), Some(*byte)]);
    bytes.flatten().flatten().collect()
}

/// A page of the keys that match `query`. `None` if the server cannot take this query.
pub fn page(
    server: &Server,
    query: &[u8],
    cursor: usize,
    needs_all_nodes: bool,
) -> Result<Option<Page>, Failure> {
    let query = encoded(query);
    let target =
        format!("/v1/cache/keys?q={query}&cursor={cursor}&limit={PAGE_KEYS_MAX}&max={MATCHES_MAX}");
    retrying(|| {
        let response = server.get(&target)?;
        if matches!(response.status, 400 | 414 | 431) {
            return Ok(None);
        }
        let page: Page = response.json()?;
        match page.silent_nodes() {
            silent @ [_, ..] if needs_all_nodes => Err(Failure::Unavailable(format!(
                "cannot list all keys: {} did not answer",
                silent.join(", ")
            ))),
            _ => Ok(Some(page)),
        }
    })
}
