//! The versions of the peer protocol.
//!
//! Consecutive releases run in one cluster, so a node may use what a version adds only with peers that have it.

use crate::hash::Placement;
use crate::store::Position;

/// This release's version of the peer protocol.
pub const PROTOCOL: u8 = 17;

/// The first version whose nodes take a proof of the peer token in place of the token.
pub const TOKEN_PROOFS: u8 = 17;

/// The first version whose nodes tell which messages of their writes are unsent.
pub const ORDERED_MESSAGES: u8 = 17;

/// The first version whose owners check for stalls and for tentative writes before they read alone.
pub(super) const CHECKED_READS: u8 = 17;

/// The first version whose owners grant holds, so that a transaction may have keys of any partitions.
pub const HOLDS: u8 = 17;

/// The first version whose nodes close clients for a `CLIENT KILL` on another node.
pub const CLOSES_CLIENTS: u8 = 17;

/// The first version whose founders spread replicas unless all ask for fixed partners.
pub(super) const SPREAD_BY_DEFAULT: u8 = 17;

/// The version of release 0.11.0, the oldest that can be a member.
pub(super) const OLDEST_PROTOCOL: u8 = 16;

/// Whether a client may get this position as its cursor.
///
/// Under hash placement, version 16 takes a cursor within a partition for the end of the scan. A client can
/// bring its cursor to a node that was rolled back since, so the members' versions do not decide this. Delete
/// this function and its callers' loops when [`OLDEST_PROTOCOL`] is 17.
pub fn is_cursor_of_all_versions(next: Position) -> bool {
    next.offset() == 0 || Placement::chosen() == Placement::Slots
}
