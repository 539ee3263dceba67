//! The versions of the peer protocol.
//!
//! Consecutive releases run in one cluster, so a node may use what a version adds only with peers that have it.
//!
//! Code that only the last release needs depends on [`View::has_older_member`](super::View::has_older_member), or has a
//! comment that names that release. Search for both when [`OLDEST_PROTOCOL`] rises.

/// This release's version of the peer protocol.
pub const PROTOCOL: u8 = 18;

/// The version of release 0.12.0, the oldest that can be a member.
pub(super) const OLDEST_PROTOCOL: u8 = 17;
