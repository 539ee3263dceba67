//! The store, the cluster and the commands they execute. All are state machines without sockets,
//! threads or clocks: time, randomness and messages go in, and actions come out. So the simulation
//! drives them just as a node does.
//!
//! This is a separate crate so that it builds and is tested without the I/O shell.
//!
//! ```text
//! cluster ► commands ► store ► collections ► budget, clock, hash, …
//! ```

pub mod branches;
pub mod budget;
pub mod bytes;
pub mod clock;
pub mod cluster;
pub mod collections;
pub mod commands;
pub mod duration;
pub mod hash;
pub mod mutation;
pub mod namespace;
pub mod slot;
pub mod store;
pub mod trace_context;
