//! Batch bodies: the first byte chooses the batch, the rest is the body.
//!
//! * Another reader of JSON accepts what is accepted, and finds the same items; but that one
//!   refuses halves of surrogate pairs.
//! * What is refused is refused with 400 or 413; what nests deeply, always.
//! * Each item has a place in the answer, and only keys of an allowed length are asked
//!   for.

use hypercache::api::batch::Request;
use hypercache::clock::UnixMs;
use hypercache::commands::{Action, Consistency, Fanout};
use hypercache::hash::CoreCount;
use hypercache::http::Status;
use hypercache::keyspace::batch::Kind;
use hypercache::namespace::Namespace;
use hypercache::server::ApiError;
use hypercache::store::KEY_BYTES_MAX;
use serde_json::Value;

const ITEMS_MAX: usize = 50;
const NOW: UnixMs = UnixMs(1_800_000_000_000);

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    let Some((choice, body)) = bytes.split_first() else {
        return;
    };
    let kind = match choice % 3 {
        0 => Kind::Get,
        1 => Kind::Put,
        _ => Kind::Delete,
    };
    let mut request = Request::new(kind, Namespace::DEFAULT, body.to_vec(), Consistency::One);
    let mut fanout = Fanout::new(CoreCount::ONE);
    let asked = request.ask(&mut fanout, ITEMS_MAX, NOW);
    let batches = fanout.batch_count();
    let mut keys = Vec::new();
    for slot in 0..batches {
        let batch = fanout.take(slot).expect("a batch");
        for index in 0..batch.len() {
            let command = batch.command(index);
            assert!((1..=KEY_BYTES_MAX).contains(&command.key.len()));
            assert!(std::str::from_utf8(command.key).is_ok());
            let put = matches!(command.action, Action::Put { .. });
            assert_eq!(put, kind == Kind::Put);
            keys.push(command.key.to_vec());
        }
    }
    match asked {
        Ok(entries) => {
            assert!(entries.len() <= ITEMS_MAX && keys.len() <= entries.len());
            // The node allows a byte order mark, and serde_json does not.
            let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
            let read: Value = match serde_json::from_slice(json) {
                Err(error) if error.to_string().contains("hex escape") => return,
                read => read.expect("another reader accepts it"),
            };
            let named = named_keys(kind, &read).expect("it has the same form there");
            assert_eq!(named.len(), entries.len());
            // Those that were asked for are among those named, in order.
            let mut named = named.iter();
            for key in &keys {
                assert!(named.any(|name| name.as_bytes() == key.as_slice()));
            }
        }
        Err(error) => refused(&error, body, batches),
    }
}

fn refused(error: &ApiError, body: &[u8], batches: usize) {
    assert!(matches!(
        error.status,
        Status::BadRequest | Status::PayloadTooLarge
    ));
    assert!(!error.message.is_empty() && error.message.len() < 1000 + body.len());
    assert_eq!(batches, 0, "nothing is asked of a batch that is refused");
}

/// The keys of a batch, as serde_json finds them.
fn named_keys(kind: Kind, body: &Value) -> Option<Vec<String>> {
    let list = if kind == Kind::Put { "items" } else { "keys" };
    let items = match body.get(list)? {
        Value::Null => &[],
        items => items.as_array()?.as_slice(),
    };
    let named = items.iter().map(|item| {
        let key = match kind {
            Kind::Put => key_of(item).unwrap_or(&Value::Null),
            Kind::Get | Kind::Delete => item,
        };
        match key {
            Value::Null => Some(String::new()),
            key => key.as_str().map(str::to_owned),
        }
    });
    named.collect()
}

/// The field `key` of an item, or else that name in another case.
fn key_of(item: &Value) -> Option<&Value> {
    let is_key =
        |(name, key): &(&String, &Value)| name.eq_ignore_ascii_case("key") && key.is_string();
    let other = || item.as_object()?.iter().find(is_key).map(|(_, key)| key);
    item.get("key").filter(|key| !key.is_null()).or_else(other)
}
