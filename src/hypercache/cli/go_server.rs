//! The names under which the Go server stores keys.
//!
//! It does not decode a path. So its SDK's `Set("a/b")` stores `a%2Fb`, whereas a batch stores `a/b`. For our nodes
//! both calls mean `a/b`.

use std::borrow::Cow;

use percent_encoding::percent_decode;
use serde_json::{Value, json};

use super::failure::Failure;
use super::server::{Response, Server};

/// The key that a stored name stands for. One that is no valid segment of a path has come in a batch.
pub fn key_of(name: &[u8]) -> Cow<'_, [u8]> {
    let fits_path = |byte: &u8| byte.is_ascii_graphic() && !b"/?#".contains(byte);
    let escapes = name.iter().filter(|&&byte| byte == b'%').count();
    let decoded = Cow::from(percent_decode(name));
    match name.iter().all(fits_path) && decoded.len() + 2 * escapes == name.len() {
        true => decoded,
        false => Cow::Borrowed(name),
    }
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
