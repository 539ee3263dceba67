//! Redis clients on real nodes. tests/conformance/redis_replies.rs has the replies of each command.

pub mod client;
mod client_list;
mod cluster_mode;
mod cluster_reports;
pub mod collections;
mod connections;
mod errors;
mod hash_tags;
mod key_events;
mod large_collections;
mod large_strings;
mod many_keys;
mod message_order;
mod monitoring;
mod pipelines;
mod pubsub;
mod refusals;
mod replication;
mod script_rules;
mod scripts;
mod scripts_of_locks;
mod scripts_on_several_keys;
mod scripts_that_clean_up;
mod slow_node;
mod tracking;
mod tracking_modes;
mod transactions;
