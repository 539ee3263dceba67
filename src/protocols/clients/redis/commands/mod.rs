//! The function of each command, by family. The [`table`](super::table) has their rows.

pub mod bit_fields;
pub mod bitmaps;
pub mod client;
pub mod cluster;
mod collection;
pub mod connection;
pub mod dump;
pub mod expiry;
pub mod hashes;
pub mod hyperloglogs;
pub mod key_events;
pub mod keys;
pub mod leases;
pub mod lists;
pub mod monitoring;
pub mod moves;
pub mod numbers;
pub mod pubsub;
pub mod replication;
pub mod scripts;
pub mod sentinel;
pub mod server;
pub mod sets;
pub mod sorted_sets;
pub mod strings;
pub mod tracking;
pub mod transactions;
