//! The versions of the peer protocol, and the one table of what each has added.
//!
//! Consecutive releases run in one cluster, so a node uses a [`Feature`] only with peers that have it.
//! Most features need every member: ask [`View::supports`](super::View::supports).

/// This release's version of the peer protocol.
pub const PROTOCOL: u8 = 12;

/// The version of release 0.5.0, the oldest that can be a member.
pub(super) const OLDEST_PROTOCOL: u8 = 10;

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
    // Release 0.6.0
    /// A node records which slot maps it has given to which clients.
    MapReads = 11,
    /// A shard counts the subscribers that are connected to it.
    SubscribersByShard = 11,
    /// A roster may have interim owners, and founders with zones choose spread partners.
    Waves = 11,
    /// Founders propose the roster that their snapshots have saved.
    SavedRosters = 11,
    /// With two copies, a rebalance that a member has died in is sealed.
    Seals = 11,
    /// An owner answers the reads of one large value in one frame once.
    SharedAnswers = 11,
    /// The bit commands, HyperLogLogs and DUMP. An owner runs delegated requests by its own table.
    BitCommands = 11,
    /// A write to a part of a large string is a patch, and an owner reports such a string as its stub.
    StringPatches = 11,
    /// Key events. An owner's results name those of the changes that it has computed.
    KeyEvents = 11,
    /// Client tracking with REDIRECT and BCAST.
    TrackingModes = 11,

    // Release 0.7.0
    /// Owners tell each other what they evict, and compare their live items before they scan.
    LiveDigests = 12,
}
