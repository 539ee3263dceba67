//! Lists keys through `GET /v1/scan`, a few partitions at a time.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::{Filter, Key, Observer};
use crate::cli::failure::Failure;
use crate::cli::retry::retrying;
use crate::cli::server::{Response, Server, encoded, is_transient};
use crate::hash::PARTITION_COUNT;
use crate::namespace::Namespace;
use crate::store::Position;

/// Pages grow until they have about this many keys. A core merges a page without yielding.
const KEYS_PER_PAGE: usize = 2000;

#[derive(Deserialize)]
struct Page {
    keys: Vec<Listed>,
    next_cursor: Option<usize>,
    /// Only a scan without a quorum has it.
    missing_partitions: Option<usize>,
}

#[derive(Deserialize)]
struct Listed {
    namespace: String,
    key: Option<String>,
    key_base64: Option<String>,
}

impl Listed {
    fn decode(self) -> Option<Key> {
        let bytes = match self.key {
            Some(text) => text.into_bytes(),
            None => STANDARD.decode(self.key_base64?).ok()?,
        };
        let namespace = Namespace::parse(self.namespace.as_bytes())?;
        Some(Key { namespace, bytes })
    }
}

pub fn list(server: &Server, filter: &Filter, observer: &mut dyn Observer) -> Result<(), Failure> {
    let named = |namespace: &Namespace| format!("&namespace={}", namespace.name());
    let mut passes: Vec<String> = filter.namespaces.iter().map(named).collect();
    if passes.is_empty() {
        passes.push(String::new());
    }
    let pattern = encoded(&filter.pattern);
    for (pass, namespace) in passes.iter().enumerate() {
        let (mut next, mut partitions) = (Some(0), 1);
        while let Some(cursor) = next {
            let target = format!(
                "/v1/scan?cursor={cursor}&partitions={partitions}&match={pattern}{namespace}"
            );
            let response = retrying(|| scan(server, &target, filter.needs_quorum))?;
            if response.status == 413 && partitions > 1 {
                partitions /= 2;
                continue;
            }
            let malformed = response.malformed();
            let page: Page = response.json()?;
            if let Some(missing) = page.missing_partitions {
                note_lost_quorum(observer, missing > 0);
            }
            if page.keys.len() < KEYS_PER_PAGE / 2 {
                partitions = PARTITION_COUNT.min(2 * partitions);
            }
            let keys: Option<Vec<Key>> = page.keys.into_iter().map(Listed::decode).collect();
            let reach = page.next_cursor.map_or(Position::END, Position::of_cursor);
            let advances = reach > Position::of_cursor(cursor);
            observer.keys(keys.filter(|_| advances).ok_or(malformed)?)?;
            next = page.next_cursor;
            observer.progress((pass as f64 + reach.share()) / passes.len() as f64);
        }
    }
    Ok(())
}

fn scan(server: &Server, target: &str, needs_quorum: bool) -> Result<Response, Failure> {
    let level = if needs_quorum { "QUORUM" } else { "ONE" };
    let headers = [("X-Cache-Consistency", level.as_bytes())];
    let response = server.send("GET", target, &headers, &[])?;
    if !is_transient(response.status) {
        return Ok(response);
    }
    let failure = response.failure();
    Err(
        match response.message().starts_with("cannot list all keys") {
            false => failure,
            true if needs_quorum => Failure::Unavailable(format!(
                "{failure}; copy --source-consistency ONE reads what the other nodes have"
            )),
            true => Failure::Unavailable(format!(
                "{failure}; if the source runs release 0.3.0, use the hypercache binary of release 0.11.0"
            )),
        },
    )
}

/// Tells what a listing without a quorum lacks. `is_lossy` if some partitions have no owner left.
fn note_lost_quorum(observer: &mut dyn Observer, is_lossy: bool) {
    match is_lossy {
        true => observer.doubt(
            "no owner of some of the source's keys answers, so those are missing; \
             bring more of its nodes back, and run the copy again",
        ),
        false => observer.warn(
            "the source has no quorum, so writes that reached only its missing nodes are not copied",
        ),
    }
}
