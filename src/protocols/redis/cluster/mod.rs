//! Cluster mode: tells clients of Redis Cluster which core of which node has a slot.
//!
//! Any port serves any key, so the map is only advice, and a stale one only costs hops.
//!
//! | file | |
//! |---|---|
//! | [`map`] | the shards, and the shard of each slot |
//! | [`route`] | counts a connection's hops, and redirects a client whose map stays stale |
//! | [`current`] | a core's map, and what it remembers of earlier ones |
//! | [`scope`] | which keys and subscribers a port reports |
//! | [`map_reads`] | which clients have been given an older map |
//! | [`library`] | where the needs of client libraries conflict |
//! | [`sentinels`] | the primary that clients of Sentinel are told |

mod current;
#[cfg(test)]
mod laws;
pub mod library;
pub mod map;
pub mod map_reads;
pub mod route;
pub mod scope;
pub mod sentinels;

pub use current::CurrentMap;
pub use library::Library;
pub use map::SlotMap;
pub use route::{Port, RequestContext, Routing};
