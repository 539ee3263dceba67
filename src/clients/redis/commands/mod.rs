//! The function of each command, by family. The [`table`](super::table) has their rows.

pub mod client;
pub mod connection;
pub mod expiry;
pub mod hashes;
pub mod keys;
pub mod leases;
pub mod monitoring;
pub mod numbers;
pub mod scripts;
pub mod server;
pub mod strings;
pub mod transactions;
