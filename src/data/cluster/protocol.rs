//! The versions of the peer protocol, and the one table of what each has added.
//!
//! Consecutive releases run in one cluster, so a node uses a [`Feature`] only with peers that have it.
//! Most features need every member: ask [`View::supports`](super::View::supports).

/// This release's version of the peer protocol.
pub const PROTOCOL: u8 = 14;

/// The version of release 0.6.0, the oldest that can be a member.
pub(super) const OLDEST_PROTOCOL: u8 = 11;

/// Declares [`Feature`] from rows of a name and the first version that has it.
macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $since:literal,)+) => {
        /// What some releases that can be members lack.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        impl Feature {
            /// Whether a node of this version of the peer protocol has the feature.
            #[inline]
            pub const fn is_in(self, protocol: u8) -> bool {
                match self {
                    $(Self::$name => protocol >= $since,)+
                }
            }
        }

        $(const _: () = assert!(OLDEST_PROTOCOL < $since && $since <= PROTOCOL);)+
    };
}

features! {
    // Release 0.7.0
    /// Owners tell each other what they evict, and compare their live items before they scan.
    LiveDigests = 12,

    // Release 0.8.0
    /// A roster names the members that have a place but no vote.
    AwaitedInRoster = 13,
    /// An owner is told that hints for it were lost.
    LostHints = 13,
    /// Inquiries go on across planned changes, in which an old roster and a leaving member first stop voting.
    Continuity = 13,
    /// Founders that know the zones of all seeds put them into the first roster.
    ZonedFounding = 13,

    // Release 0.9.0
    /// The checksum of a delta need not have a slot in its top bits.
    PlainChecksums = 14,
    /// A peer passes on the notice that an owner is behind.
    RelayedNotices = 14,
    /// A listing can ask which partitions have keys of its namespace.
    Occupancy = 14,
    /// An owner runs the reads among the changes that it computes for another node.
    QueuedReads = 14,
}
