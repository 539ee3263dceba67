//! Appends the members of the JSON objects that responses about items consist of.
//!
//! A serializer would search every name, time and base64 text for characters to escape, which takes several times as
//! long as writing them. Each function begins with the comma that follows an earlier member.

use std::sync::LazyLock;

use base64::Engine;

use crate::commands::Found;
use crate::http::push_number;
use crate::server::Context;
use crate::server::calendar::Rfc3339;
use crate::server::owners::{OwnerIds, origin_name};
use crate::server::response::push_text;
use crate::store::ValueView;

/// Standard base64 with padding. It chooses its vector instructions when it is first used.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub static BASE64: LazyLock<base64::engine::Simd> =
    LazyLock::new(|| base64::engine::Simd::standard(base64::engine::general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub static BASE64: LazyLock<base64::engine::GeneralPurpose> =
    LazyLock::new(|| base64::engine::general_purpose::STANDARD);

#[inline(always)]
pub fn name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

#[inline(always)]
pub fn number(out: &mut Vec<u8>, member: &str, number: u64) {
    name(out, member);
    push_number(out, number);
}

#[inline(always)]
pub fn text(out: &mut Vec<u8>, member: &str, text: &str) {
    name(out, member);
    push_text(out, text.as_bytes());
}

#[inline(always)]
fn time(out: &mut Vec<u8>, member: &str, time: Rfc3339) {
    name(out, member);
    out.push(b'"');
    out.extend_from_slice(&time.to_ascii());
    out.push(b'"');
}

pub fn owners(out: &mut Vec<u8>, owners: OwnerIds<'_>) {
    out.extend_from_slice(b",\"owners\":[");
    for (index, owner) in owners.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        push_text(out, owner.as_bytes());
    }
    out.push(b']');
}

/// The value and its metadata, as envelopes and batch results have them.
pub fn item(out: &mut Vec<u8>, found: &Found<ValueView<'_>>, context: &Context<'_>) {
    /// Room for the usual other members, so that they do not double the buffer of a large value.
    const REST_BYTES: usize = 512;
    let (value, times) = (found.value.bytes(), Times::of(found, context));
    out.reserve(value.len() / 3 * 4 + REST_BYTES);
    out.extend_from_slice(b",\"value\":\"");
    push_base64(out, value);
    out.extend_from_slice(b"\",\"value_encoding\":\"base64\"");
    if let Some((ttl_ms, expires_at)) = times.expiry {
        number(out, "ttl_ms", ttl_ms);
        time(out, "expires_at", expires_at);
    }
    number(out, "version", found.version.get());
    text(out, "origin", &origin_name(context.view, found.origin));
    time(out, "last_updated", times.last_updated);
}

fn push_base64(out: &mut Vec<u8>, value: &[u8]) {
    /// The engine uses no vectors on less. From a third of this on, it is quicker to fill up with zeros.
    const VECTOR_BYTES_MIN: usize = 128;
    let mut filled = [0; VECTOR_BYTES_MIN];
    let input = match filled.get_mut(..value.len()) {
        Some(start) if value.len() > VECTOR_BYTES_MIN / 3 => {
            start.copy_from_slice(value);
            &filled
        }
        _ => value,
    };
    let start = out.len();
    out.resize(start + input.len().div_ceil(3) * 4, 0);
    // The room is exactly enough.
    let _ = BASE64.encode_slice(input, &mut out[start..]);
    out.truncate(start + value.len().div_ceil(3) * 4);
    out[start + (value.len() * 4).div_ceil(3)..].fill(b'=');
}

/// An item's times, as clients see them.
pub struct Times {
    /// The remaining milliseconds, and their end.
    pub expiry: Option<(u64, Rfc3339)>,
    pub last_updated: Rfc3339,
}

impl Times {
    pub fn of(found: &Found<ValueView<'_>>, context: &Context<'_>) -> Self {
        let (calendar, now) = (context.calendar, context.now);
        Self {
            expiry: (found.expires_at).map(|at| (at.0.saturating_sub(now.0), calendar.shown(at))),
            // Versions can run ahead of cluster time.
            last_updated: calendar.shown(found.version.stamped_at().min(now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_matches_the_scalar_engine_at_every_length() {
        let bytes = Vec::from_iter((0..300_u32).map(|at| (255 + at * 37) as u8));
        for length in 0..bytes.len() {
            let mut out = b"before".to_vec();
            push_base64(&mut out, &bytes[..length]);
            let expected = base64::engine::general_purpose::STANDARD.encode(&bytes[..length]);
            assert_eq!(out, format!("before{expected}").as_bytes());
        }
    }
}
