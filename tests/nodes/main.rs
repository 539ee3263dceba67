//! Real nodes, alone and in clusters, as their clients and operators meet them. Each module is a
//! subject: `cargo test --test nodes tls::` runs one.
//!
//! `get_hit_allocations.rs`, `large_reads.rs`, `network_faults.rs` and `orphans.rs` need a process each: see Cargo.toml.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test may fail")]

use hypercache_test_support as support;

mod attributes;
mod auth;
mod batch_fields;
mod bursts;
mod checks;
mod clocks;
mod cluster;
mod cluster_history;
mod commands;
mod conditional;
mod container;
mod copies;
mod culprits;
mod full;
mod healthy;
mod hop;
mod hostile;
mod http_api;
mod http_framing;
mod http_semantics;
mod http_smuggling;
mod hung_cores;
mod identity;
mod incidents;
mod incompatible;
mod invalidate;
mod lapsed_logins;
mod large_items;
mod large_tag;
mod leases;
mod lifecycle;
mod listings;
mod lost_majority;
mod management;
mod memcached;
mod memcached_binary;
mod memcached_dump;
mod memory_limit;
mod namespaces;
mod oidc;
mod openapi;
mod operations_doc;
mod optional_credentials;
mod otlp;
mod overlap;
mod peer_security;
mod pipelined_order;
mod planned_changes;
mod polling;
mod proxies;
mod redis;
mod reports;
mod reused_addresses;
mod seccomp;
mod settings;
mod shedding;
mod snapshot;
mod snapshot_files;
mod tag_log;
mod tls;
mod tours;
mod transfer;
mod twins;
mod usage;
