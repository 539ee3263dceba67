//! hypercache: a distributed in-memory cache node, one thread per core.
//!
//! The library exists for the binary, its tests and its benchmarks; it is not an API for others, and
//! neither are the crates below it. Each crate re-exports the next, so `crate::store` means the same
//! in all of them. docs/internals.md says what each module is and follows two requests through them.
//!
//! ```text
//! crates:  hypercache ► protocols ► service ► io ► data
//! here:    cli ► startup ► admin ► node
//! ```

pub mod admin;
pub mod cli;
pub mod node;
pub mod startup;

pub use hypercache_protocols::*;
