//! One shard: everything one data core stores.
//!
//! Pure state: no I/O, no async, no threads, no clock. Callers pass in the time as
//! [`UnixMs`](crate::clock::UnixMs), so the same code serves a data core, the simulation and tests.
//!
//! A [`Shard`] guarantees:
//!
//! * **Last writer wins.** All writes go through [`Shard::apply`]. The greatest (version, origin)
//!   wins, regardless of reordering or duplication. A stale write changes nothing.
//! * **Limits hold after every call.** Items, bytes and tombstones are bounded, and the call that
//!   needs room makes it. Bytes are counted as allocated, the shard's own structures included.
//! * **Bounded work.** No call walks all items: tables split before they are large, the timing
//!   wheel advances in steps, and eviction sweeps stop after a fixed number of items. A partition can
//!   be any size, so callers walk it by [`Contents::step_from`].
//! * **Exact expiry.** An item is invisible from the millisecond it expires, reaped or not. Reads
//!   never extend its TTL.
//!
//! A shard never hashes a key for a caller's lookup, reads a clock, or assigns partitions.
//!
//! ```text
//!   KeyHash ─ partition ─► Table (hashbrown, u32 ids) ─► Slab ─► Item (one block of the Pool)
//!                 │                                        ▲
//!                 └─► Digest            eviction lists, tombstone queue and
//!                                       timing wheel are threaded through items
//! ```

mod accounts;
mod allocator;
mod arrivals;
mod attributes;
mod block;
mod change_log;
mod change_recorder;
mod class;
mod contents;
mod copies;
mod cpu_cache;
mod curve;
mod detached_ropes;
mod digest;
mod directory;
mod eviction;
mod eviction_list;
mod floors;
mod frequency;
mod groups;
mod heat;
mod hotkeys;
mod invalidations;
mod inventory;
mod item;
mod kept;
mod key_counts;
mod limits;
mod list;
mod loans;
mod marks;
mod memory;
mod misses;
mod name_log;
mod origins;
mod partition;
mod patch_log;
mod permit;
mod pool;
mod recency;
mod rope_rules;
mod shard;
mod shared;
mod slab;
mod span;
mod stats;
mod sweeper;
mod table;
mod tag_marks;
mod tagged_reads;
mod timing_wheel;
mod usage;
mod write;

pub use accounts::{ACCOUNTS_MAX, NamespaceUsage};
pub use allocator::Allocator;
pub use arrivals::{Age, Arrival, Arrivals, JUST_NOW, LONG_AGO};
pub use attributes::{
    ATTRIBUTES_BYTES_MAX, Attributes, CONTENT_ENCODING_BYTES_MAX, CONTENT_TYPE_BYTES_MAX,
    NewAttributes, TAGS_ALWAYS, TAGS_MAX, Tag,
};
pub use block::{KEY_BYTES_MAX, SHARED_VALUE_BYTES};
pub use change_log::ChangeLog;
pub use change_recorder::ChangeRecorder;
pub use contents::Contents;
pub use copies::{Copies, CopyCounts};
pub use cpu_cache::PREFETCHED_MAX;
pub use curve::{CURVE_FACTORS, CurveCounts};
pub use detached_ropes::DetachedRopes;
pub use digest::Digest;
pub use directory::TABLE_ITEMS_MAX;
pub use eviction::{EvictionPolicy, UnknownEvictionPolicy};
pub use eviction_list::EvictionList;
pub use floors::Floors;
pub use heat::Heat;
pub use hotkeys::{HotKey, HotKeys, SAMPLE as HOT_KEYS_SAMPLE};
pub use invalidations::Invalidations;
pub use inventory::{Inventory, QUOTAS_MAX};
pub use item::{ItemView, Resident, StoredItem, ValueView};
pub use kept::{LOCK_MS_MAX, Tier, Tiers};
pub use key_counts::{KeyCounts, Keys};
pub use limits::{Limits, ShardConfig, ShardTooSmall};
pub use loans::Loans;
pub use marks::{
    Allotment, Fate, MARKS_MAX, Mark, Marks, NAME_BYTES_MAX, Name, NamespaceId, PREFIX_BYTES_MAX,
};
pub use misses::Misses;
pub use name_log::NameLog;
pub use permit::{CopyPermit, CopyPermits, PERMITS_MAX};
pub use pool::SHARD_BYTES_MAX;
pub use recency::Recency;
pub use rope_rules::ROPE_BYTES_MIN;
pub use shard::{Shard, Spare};
pub use span::{POSITIONS_PER_PARTITION, Position, Span};
pub use stats::ShardStats;
pub use sweeper::Sweeper;
pub use tag_marks::TagMarks;
pub use usage::Usage;
pub use write::{Applied, Content, TooLarge, ValueIn, Write};
