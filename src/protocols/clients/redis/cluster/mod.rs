//! Cluster mode: tells clients of Redis Cluster which core of which node has a slot.
//!
//! Any port serves any key, so the map is only advice, and a stale one only costs hops.
//!
//! | file | |
//! |---|---|
//! | [`map`] | the shards, and the shard of each slot |
//! | [`route`] | counts a connection's hops, and redirects a client whose map stays stale |

pub mod map;
pub mod route;

pub use map::SlotMap;
pub use route::{CurrentMap, RequestContext, Routing};
