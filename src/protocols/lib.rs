//! The protocols of clients: HTTP, Redis and memcached. They turn requests into commands and
//! results into replies, and reach the keys only through the traits that a core implements.

pub mod clients;

pub use hypercache_service::*;
