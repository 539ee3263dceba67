//! The names under which the Go server stores keys.
//!
//! It does not decode a path. So its SDK's `Set("a/b")` stores `a%2Fb`, whereas a batch stores `a/b`. For our nodes
//! both calls mean `a/b`.

use std::borrow::Cow;

use percent_encoding::percent_decode;
use serde_json::{Value, json};

use super::failure::Failure;
use super::server::{Response, Server, path_segment};

/// The key that a stored name stands for. One that no client would spell so in a path has come in a batch.
pub fn key_of(name: &[u8]) -> Cow<'_, [u8]> {
    let decoded = Cow::from(percent_decode(name));
    match path_segment(&decoded).as_bytes() == name || is_escaped_text(name, &decoded) {
        true => decoded,
        false => Cow::Borrowed(name),
    }
}

/// Other clients than the SDK escape other signs, but each sign either always or never.
fn is_escaped_text(name: &[u8], decoded: &[u8]) -> bool {
    let count = |bytes: &[u8], sign: u8| bytes.iter().filter(|&&it| it == sign).count();
    let may_be_bare = |&byte: &u8| match byte {
        b'/' | b'?' | b'#' => false,
        b'%' => true,
        _ if byte.is_ascii_punctuation() => count(name, byte) == count(decoded, byte),
        _ => byte.is_ascii_alphanumeric(),
    };
    name.iter().all(may_be_bare)
        && decoded.len() + 2 * count(name, b'%') == name.len()
        && str::from_utf8(decoded).is_ok_and(|text| !text.contains(char::is_control))
}

/// Only a batch can spell every name.
pub fn send_batch(server: &Server, verb: &str, body: &Value) -> Result<Response, Failure> {
    let (target, body) = (format!("/v1/cache/batch/{verb}"), body.to_string());
    let media_type = [("Content-Type", &b"application/json"[..])];
    server.send_retrying("POST", &target, &media_type, body.as_bytes())
}

pub fn has(server: &Server, name: &str) -> Result<bool, Failure> {
    let reply: Value = send_batch(server, "get", &json!({"keys": [name]}))?.json()?;
    Ok(reply["results"][0]["found"] == true)
}
