//! Cluster mode: tells clients of Redis Cluster which core of which node has a slot.
//!
//! Any port serves any key, so the map is only advice, and a stale one only costs hops.
//!
//! | file | |
//! |---|---|
//! | [`map`] | the shards, and the shard of each slot |
//! | [`route`] | counts a connection's hops, and redirects a client whose map stays stale |
//! | [`current`] | a core's map, and what it remembers of earlier ones |
//! | [`library`] | where the needs of client libraries conflict |
//! | [`sentinels`] | the primary that clients of Sentinel are told |

mod current;
mod library;
pub mod map;
pub mod route;
pub mod sentinels;

pub use current::CurrentMap;
pub use library::Library;
pub use map::SlotMap;
pub use route::{Port, RequestContext, Routing};
