//! Faults that can be planted, one at a time, to see that tests find them: the simulation by [`plant`], and
//! those with real processes by the environment variable `PLANTED_FAULT`, which names one.
//!
//! Without the feature `mutations`, which no release has, [`planted`] is always
//! false and costs nothing.

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// No write is kept for an owner that did not take it.
    SkipHints,
    /// A hint is not replaced by a newer write of its key.
    KeepFirstHint,
    /// A replica acknowledges a write it did not apply.
    AckBeforeApply,
    /// A replica acknowledges a delete it did not apply.
    DropTombstones,
    /// Equal versions of different origins: the first to come stays.
    IgnoreOrigin,
    /// A node that is suspected does not defend itself.
    ForgetRefutation,
    /// The absence of a key counts although the replica lacks its partition's data.
    TrustEmptyReplicas,
    /// A write that came too late by the clock counts as acknowledged.
    AcceptStaleWrites,
    /// A hint is replayed as if it had been written just now.
    RestampHints,
    /// Being in step with a replica that lacks data is as good as with any other.
    CountEmptyCoOwners,
    /// Former owners are dropped from writes as soon as the members change.
    SkipJointStage,
    /// A node leaves although not all know of those that leave as well.
    LeaveUnannounced,
    /// A node that was cut off for long goes on as if it had not been.
    IgnoreFence,
    /// Other cores go on reading their copies of an item that was written.
    KeepLeases,
    /// Cluster time is what this machine's wall clock reads.
    FollowWall,
    /// A process takes its id without asking whether another one has it.
    TakeIds,
    /// A conditional write counts as stored where something newer is.
    NewerIsStored,
    /// An owner promises and forgets it at once.
    ForgetPromises,
    /// An owner that is short of room forgets promises under which a write may yet come.
    ForgetUnsettled,
    /// A ballot that is withdrawn takes the promises before it along.
    WithdrawEarlier,
    /// Plain writes heed no promise.
    IgnorePromises,
    /// What came as a repair below a promise proves as much as anything.
    TrustRepairs,
    /// A plain write may have come before a conditional one that did not see it.
    CountOvertaken,
    /// A conditional write that some owners have is made again.
    RepeatUnknown,
    /// A linearizable read answers with the newest it has seen.
    AnswerUnproven,
    /// What is to be kept from eviction is stored like any other item.
    EvictKept,
    /// Owners heed promises and answers of processes that are no more.
    IgnoreConfiguration,
    /// A plain write counts the answer of an owner that has restarted and caught up since.
    CountFormerProcess,
    /// What is forgotten by name is told once, and not compared.
    TellClearsOnce,
    /// A node that was away for longer than marks are remembered keeps what it holds.
    KeepForgotten,
    /// What was made stale by name is fresh again once its mark has ended.
    FreshenStale,
    /// A node comes back with items that are older than what the others remember of deletes.
    KeepOutdated,
    /// An owner gives the lease of a key that somebody has.
    GiveLeasesTwice,
    /// A lease fills its key whatever has happened to that since.
    FillWhateverCame,
    /// Partitions are placed as if members had no zones.
    IgnoreZones,
}

impl Mutation {
    /// Those that the simulation finds by chance. The others need circumstances so rare
    /// that a scenario makes them.
    pub const BY_CHANCE: [Self; 12] = [
        Self::SkipHints,
        Self::KeepFirstHint,
        Self::AckBeforeApply,
        Self::DropTombstones,
        Self::ForgetRefutation,
        Self::TrustEmptyReplicas,
        Self::AcceptStaleWrites,
        Self::RestampHints,
        Self::SkipJointStage,
        Self::KeepLeases,
        Self::FollowWall,
        Self::TellClearsOnce,
    ];

    /// Those that it finds by chance where keys are changed conditionally.
    pub const OF_CHANGES: [Self; 5] = [
        Self::NewerIsStored,
        Self::ForgetPromises,
        Self::IgnorePromises,
        Self::RepeatUnknown,
        Self::AnswerUnproven,
    ];
}

#[cfg(feature = "mutations")]
mod state {
    use std::cell::Cell;

    use super::Mutation;

    thread_local! {
        static PLANTED: Cell<Option<Mutation>> = Cell::new(named());
    }

    /// The fault that the environment names.
    fn named() -> Option<Mutation> {
        let name = std::env::var("PLANTED_FAULT").ok()?;
        let mut known = Mutation::BY_CHANCE.into_iter().chain(Mutation::OF_CHANGES);
        let named = known.find(|mutation| format!("{mutation:?}") == name);
        assert!(named.is_some(), "PLANTED_FAULT names no fault: {name}");
        named
    }

    /// Plants one fault, or none, in this thread.
    pub fn plant(mutation: Option<Mutation>) {
        PLANTED.set(mutation);
    }

    /// Whether this fault is planted in this thread.
    pub fn planted(mutation: Mutation) -> bool {
        PLANTED.get() == Some(mutation)
    }
}

#[cfg(feature = "mutations")]
pub use state::{plant, planted};

/// Whether this fault is planted in this thread: never, in this build.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub fn planted(_mutation: Mutation) -> bool {
    false
}
