//! Replies and parsers against what they must be. The folders beside this file compare whole nodes with Valkey, the
//! OpenAPI document and earlier releases.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "the laws are written to panic, and shared with the fuzz targets"
)]

mod fuzz_corpus;
#[allow(dead_code, reason = "some of it is only for the fuzz targets")]
#[path = "../../fuzz/src/lib.rs"]
mod laws;
mod redis_replies;
