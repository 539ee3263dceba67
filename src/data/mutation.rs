//! Faults that are planted, one at a time, to check that tests catch them. The simulation calls
//! `plant`. Tests with real processes set the environment variable `PLANTED_FAULT` to a fault
//! from `BY_CHANCE`, `OF_CHANGES` or `OF_REQUESTS`.
//!
//! Without the feature `mutations`, which no release has, [`planted`] is always
//! false and costs nothing.

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// An owner stores the writes of a batch as they come.
    StoreAtOnce,
    /// An owner stages a write below its item.
    StageBelowItem,
    /// An owner stages a write of a key that it has promised.
    StagePastPromise,
    /// A batch commits once a quorum of each key has staged it.
    BatchAtQuorum,
    /// A deletion counts what one owner has.
    CountDisputed,
    /// An overdue batch is committed, whatever its owners have.
    CommitWithoutPoll,
    /// An overdue batch commits, and an owner that lacks it goes on serving reads.
    CommitPastOwner,
    /// The holds of a batch end with the next commit of a record.
    RecordEndsBatch,
    /// A batch is aborted because an owner does not answer.
    SilenceIsNo,
    /// An owner stages a share that it has told a poll it lacks.
    PollWithoutFence,
    /// Each poll decides alone.
    DecideWithoutVerdict,
    /// An owner withdraws a share that a poll has counted.
    WithdrawPolled,
    /// A batch is made again although an owner has not withdrawn it.
    RetryAtOnce,
    /// An owner forgets a share as soon as it has stored it.
    ForgetAtCommit,
    /// Shares are forgotten although an owner has not stored its own.
    ForgetEarly,
    /// An owner ends the holds of an aborted batch without asking for their writes.
    AbortWithoutFetch,
    /// An owner that is still copying answers a poll.
    CopierSaysNo,
    /// A copy does not wait for a share that is stored.
    CopyPastShares,
    /// A snapshot has no shares.
    SnapshotForgetsShares,
    /// An owner acknowledges a plain write of a held key.
    PlainWritePassesHold,
    /// While an owner is down, an inquiry does not wait for the hold that keeps it from a cut.
    GiveUpBeforeCut,
    /// A read of several keys is not repeated, although an item was stored after it began.
    TrustYoungItems,
    /// Such a read takes one young item for harmless, without looking at its other keys again.
    TrustOneYoungItem,
    /// A hold ends by time.
    HoldLapses,
    /// A new owner copies from owners that have older holds.
    CopyPastHolds,
    /// A copy waits for a hold that cannot end without it.
    CopyAwaitsEveryHold,
    /// A transaction does not finish the record that it replaces.
    ReplaceLiveRecord,
    /// A record counts as finished as soon as an owner asks.
    FinishAtOnce,
    /// An owner does not log a committed write and its base.
    InstallIsNoVote,
    /// A transaction goes on although a prompt owner lacks its hold.
    HoldAtQuorumOnly,
    /// A plain read does not wait for a hold.
    ReadPassesHold,
    /// A peer's read waits for each hold that it meets.
    ReadAwaitsEveryHold,
    /// An owner ends a finished hold without asking for its write.
    ReleaseWithoutWrite,
    /// A snapshot has no holds.
    SnapshotForgetsHolds,
    /// The copy of a partition lacks the holds that its owner has from a snapshot.
    CopyWithoutHolds,
    /// A move installs its source before a quorum has the item.
    InstallSourceFirst,
    /// A move's item counts as evicted although no quorum has answered without it.
    GiveUpMoveEarly,
    /// A verdict replaces the one that stands.
    OverruleVerdict,
    /// A staged record is dropped without a verdict, once its coordinator is out of reach.
    AbortWithoutVerdict,
    /// A staged record is installed without a verdict.
    InstallWithoutVerdict,
    /// A slow transaction is finished as early in its second try as in its first.
    HurrySlowTransaction,
    /// A core that has stood still reads alone at once.
    OverlookStall,
    /// A node that hears from nobody does not count as cut off.
    OverlookSilence,
    /// A write is acknowledged while a silent owner may still have its read lease.
    OverlookReadLease,
    /// An owner serves a conditional write that it does not know to be chosen.
    ServeTentative,
    /// An owner calls a plain write overwritten although it has accepted a ballot above it.
    WriteIgnoresVotes,
    /// A testimony leaves out the promises that ended when their writes were accepted.
    TestimonyIgnoresVotes,
    /// No rival meets the promise of an attempt.
    HiddenPromise,
    /// A node stores its own proposal without an owner's checks.
    StoreUnchecked,
    /// A change that is unpacked starts over.
    UnpackStartsOver,
    /// A change that is unpacked gives up its promise.
    UnpackWithdraws,
    /// A plain write that is unpacked forgets who has stored it.
    UnpackForgetsStored,
    /// An attempt stays packed when a new view applies.
    PackedInNewView,
    /// An owner takes the copy of a recent conditional write for chosen.
    RepairDropsMark,
    /// The refusal of a resent plain write counts as final.
    TrustResentWrite,
    /// The same for a conditional write.
    TrustResentRefusal,
    /// A read at QUORUM returns a conditional write that only a minority has.
    ReadMinorityBallot,
    /// A lock's release shares its write with the next request for the lock.
    HandOverLock,
    /// A node stores its proposal when any other arrives, whatever that was made from.
    AcceptWithoutSuccessor,
    /// A node has its sponsor store a proposal before another owner has.
    SponsorAcceptsFirst,
    /// An owner accepts the proposal of a tour's stop, whatever that was made from.
    TrustTheTurn,
    /// A write of a tour gets no inquiry if only a failed owner may have it.
    ToursDoNotInquire,
    /// An owner does not remember the base of a proposal that it refuses.
    ForgetRefusedBase,
    /// An owner confirms the write-back of a toured key's item that it has never had.
    ConfirmUnshown,
    /// No hint is queued for an owner that missed a write.
    SkipHints,
    /// A hint is not replaced by a newer write of its key.
    KeepFirstHint,
    /// A replica acknowledges a write it did not apply.
    AckBeforeApply,
    /// A replica acknowledges a delete it did not apply.
    DropTombstones,
    /// Between equal versions from different origins, the first to arrive wins.
    IgnoreOrigin,
    /// A suspected node does not refute the suspicion.
    ForgetRefutation,
    /// A miss counts even from a replica that does not hold the partition.
    TrustEmptyReplicas,
    /// A quorum read keeps the reply to its query although another owner has a newer item.
    KeepFirstReply,
    /// A write that a replica rejected as stale counts as acknowledged.
    AcceptStaleWrites,
    /// An inquiry stays with the configuration in which its write was sent.
    InquiryKeepsView,
    /// A plain write gets a new version whenever the configuration changes.
    RestampInNewView,
    /// An owner that has left counts as a possible voter.
    AbsentOwnerMayVote,
    /// A member leaves without waiting for the operations that need its votes.
    LeaveAtOnce,
    /// A rebalance ends without waiting for the operations that need the old owners' votes.
    CloseAtOnce,
    /// It does so, and inquiries go on without those votes.
    ForgetOldRoster,
    /// The owners of both rosters vote on a key that moves.
    LearnersVote,
    /// A write of a key that moves is chosen only by the votes of both rosters.
    BothRostersChoose,
    /// The deaths that a member tells after a partition are believed.
    BelieveReturner,
    /// A patch is applied to whichever item an owner has.
    PatchAnyBase,
    /// An owner that lacks the base of a patch acknowledges it.
    NoBaseIsStored,
    /// An owner answers reads at ONE while it pulls their key.
    ServeWhilePulling,
    /// A partition is held although one of its ropes is still being pulled.
    HoldBeforePull,
    /// A change takes what an owner has computed from another item than the newest.
    RunOnAnyBase,
    /// The first owner announces the expiry of whatever it reaps.
    AnnounceReaped,
    /// The write that announces an expiry trusts its own node's item.
    ExpireUnchecked,
    /// A transaction writes its keys without a commit record.
    NoRecord,
    /// A record is retired before a quorum has its keys.
    RetireEarly,
    /// A transaction that writes nothing answers from items that are not proven.
    ReadUnproven,
    /// A record has a patch whose base is not proven.
    PatchUnproven,
    /// A live record is evicted like any item.
    EvictRecord,
    /// A partition's horizon passes a live record.
    HorizonPassesRecord,
    /// A hint is replayed as if it had been written just now.
    RestampHints,
    /// Syncing with a replica counts even if it does not hold the partition.
    CountEmptyCoOwners,
    /// Former owners are dropped from writes as soon as the members change.
    SkipJointStage,
    /// A node leaves before all members agree on which nodes are leaving.
    LeaveUnannounced,
    /// A node that was cut off for a long time ignores its fence.
    IgnoreFence,
    /// Such a node serves again as soon as members are alive, before it knows their rosters.
    UnfenceOnPing,
    /// An overwrite does not revoke the item's copy permit.
    KeepCopyPermits,
    /// Cluster time follows this machine's wall clock.
    FollowWall,
    /// A process claims its node id without checking for a duplicate.
    TakeIds,
    /// An owner acknowledges a conditional write despite a newer write or promise.
    NewerIsStored,
    /// An owner forgets its promises immediately.
    ForgetPromises,
    /// An owner that is short of room drops promises whose writes may still arrive.
    ForgetUnsettled,
    /// Withdrawing a ballot also drops earlier promises.
    WithdrawEarlier,
    /// Plain writes ignore promises.
    IgnorePromises,
    /// An item repaired below a promised ballot is trusted like any other.
    TrustRepairs,
    /// A plain write is ordered before a conditional one that did not see it.
    CountOvertaken,
    /// A conditional write that reached some owners is executed again.
    RepeatUnknown,
    /// A linearizable read returns the newest value it saw, even if unproven.
    AnswerUnproven,
    /// Kept items are evictable like any other.
    EvictKept,
    /// Owners honour promises and answers from processes that no longer exist.
    IgnoreConfiguration,
    /// A plain write counts the answer of an owner that has restarted and caught up since.
    CountFormerProcess,
    /// Marks are announced once, and their digests are never compared.
    TellClearsOnce,
    /// A clear or mark is not repeated when a peer confirms it with a newer version.
    SkipRepeat,
    /// The version of a repeat ignores what the peers have confirmed with.
    RepeatBlindly,
    /// A repeat counts as confirmed everywhere although its first round was not.
    ForgetFirstRound,
    /// Suspected nodes are not asked to confirm a clear or mark.
    SkipSuspects,
    /// A node that has not answered by the deadline counts as having confirmed.
    CountSilentPeers,
    /// A late confirmation counts for the next round.
    CountLateConfirmations,
    /// A node confirms a clear or mark that it has ignored.
    ConfirmIgnored,
    /// A node keeps its items after an absence longer than the lifetime of marks.
    KeepForgotten,
    /// A node advances past a batch of the tag log that it lacks.
    SkipLogGap,
    /// A node confirms a batch of the tag log that it could not take.
    ConfirmOverGap,
    /// A node does not tell that it has retired batches of the tag log.
    RetireBatchesSilently,
    /// An owner applies a delta to whatever value it has.
    TrustDeltaBase,
    /// Soft-marked items become fresh again when the mark expires.
    FreshenStale,
    /// A node rejoins with items older than the other nodes' tombstone retention.
    KeepOutdated,
    /// An owner grants a lease on a key that is already leased.
    GiveLeasesTwice,
    /// A lease fills its key even if the key changed since the grant.
    FillWhateverCame,
    /// Partitions are placed as if members had no zones.
    IgnoreZones,
    /// An owner forgets an item without raising its floor.
    ForgetWithoutFloor,
    /// An owner stores an absent key at or below its floor.
    AdmitBelowFloor,
    /// An owner reports an absent key without its floor.
    ReadIgnoresFloor,
    /// Anti-entropy keeps items that a peer denies.
    SyncIgnoresFloor,
    /// A node that copies a partition does not adopt its floor.
    FloorNotInherited,
    /// A node adopts a peer's floor before it stores the peer's items.
    AdoptBeforeFetch,
    /// A denied item of a span is dropped without a tombstone, though the floor is below it.
    DropAboveFloor,
    /// A new owner holds a large partition without a sweep under the floor that it has adopted.
    SweepOnce,
    /// Anti-entropy scans a partition at its first difference.
    ScanWithoutRecheck,
    /// Anti-entropy leaves out overdue tombstones also while an absent owner makes them last.
    OverdueNeverCompared,
    /// An owner does not tell the others what it evicts.
    EvictSilently,
    /// A node that takes over does not tell the others which copies it evicts.
    EvictCopiesSilently,
    /// A node that joins tells the others which copies it evicts.
    JoinTakesOver,
    /// A node that finishes a large transaction of another has only the usual turn.
    OutbidRecovery,
    /// The guard of an inquiry has only the usual turn.
    GuardForOneTurn,
    /// The first of two inquiries that withdraws their guard lowers it for both.
    LowerSharedGuard,
    /// A new owner adopts the floor that its source had when a sweep began.
    InheritFirstFloor,
    /// An operation reports a key as absent before a quorum has the denial.
    AbsenceUnconfirmed,
    /// A snapshot has no floors.
    SnapshotWithoutFloor,
    /// An owner with memory to spare forgets items above its horizon.
    ForgetBeforeHorizon,
    /// The horizon advances after a sync with any one co-owner.
    HorizonFromOnePeer,
    /// An owner acknowledges a write however old its version is.
    AckLateWrites,
    /// Eviction raises the floor of a partition that is still being copied.
    UnheldRaisesFloor,
    /// A denial removes a kept value like any other.
    DenialDropsKept,
    /// A receiver delivers the messages of a repeated frame again.
    DeliverDuplicates,
    /// A receiver keeps its subscribers although messages were lost.
    IgnoreGaps,
    /// A node that is new to a publisher is not told that it has missed messages.
    WelcomeSilently,
    /// Publishers keep waiting for a node that was late.
    AwaitLagging,
    /// A tracker keeps its keys while a node does not answer.
    IgnoreSilence,
    /// A tracker drops a dead node, whose last changes it has not seen, and keeps its keys.
    ForgetDeadSources,
    /// A position in the change log of one process counts in that of the next.
    IgnoreRestarts,
    /// A node hides that a tracker has missed a part of its change log.
    IgnoreOverruns,
    /// A shard does not log a key that it did not have before.
    MissCreations,
    /// A tracker that is full drops keys without invalidating them.
    DisplaceSilently,
    /// A tag mark does not report the tagged values that were read.
    ForgetTaggedReads,
    /// A tag mark does not report a value that was copied to another core before anybody tracked it.
    ForgetTaggedCopies,
    /// A node that copies a disputed kept value sides with the denial.
    NoDoubt,
    /// A node that copies a disputed kept value sides with the value.
    TrustDoubted,
    /// A write is acknowledged before all prompt owners have it.
    ReplyAtQuorum,
    /// An owner that refused a committed write does not get it again.
    RefusalIsStored,
    /// A conditional write leaves a hint before it is committed.
    HintUncommitted,
    /// An owner that was left behind still serves reads alone.
    IgnoreNotice,
    /// An owner accepts a proposal although it has a newer item than the base.
    SkipBaseCheck,
    /// A proposer stores its write before another owner has checked the base.
    AcceptOwnProposal,
    /// An owner that is still copying a partition accepts proposals.
    AcceptWhileCopying,
    /// An owner accepts a delayed copy of a proposal that it has refused.
    ForgetRefusals,
    /// A proposer withdraws a ballot although an owner's answer was lost.
    WithdrawLostProposal,
    /// An unconfirmed write is made again although the promises have reported a newer item.
    RepeatOverNewer,
    /// An unconfirmed write is made again although a clear may have removed it.
    RepeatCleared,
    /// An expired collection is reaped although a transaction is about to patch it.
    ReapAwaitedBase,
    /// A transaction reads some keys from before a clear, and others from after it.
    TearByClear,
    /// A transaction that only reads takes keys that another may still write.
    LookPastPromises,
    /// It takes what a mere quorum has reported once.
    LookAtQuorumOnce,
    /// It takes an owner's reports from several frames for one moment's.
    LookAcrossFrames,
    /// It does not compare its second Look with the first.
    LookTwiceAtAnything,
    /// It lets an item expire after the owners have reported it.
    ExpireAfterLook,
    /// A transaction that was expected to read is acknowledged without its writes.
    DropWriteOfReader,
    /// A record that no quorum can decide is dropped, and its keys stay.
    DropUndecidable,
    /// Kept keys are evicted with such a record.
    EvictUndecidedLock,
    /// The rewrite that supersedes an unconfirmed write is taken for that write.
    RenewalIsChange,
    /// An owner accepts a proposal below its promise, because a repair has brought the item.
    RepairIsAccepted,
    /// A queued change is answered from a round that began before it did.
    AnswerLateFollowers,
    /// A plain write is restamped without an inquiry.
    RestampBlindly,
    /// An inquiry finds a write void although an owner that it has not heard may have used it.
    VoidIfAmbiguous,
    /// An inquiry takes one owner's vote for a quorum's.
    OneVoteChooses,
    /// An inquiry overlooks the ballots that owners have promised.
    CutBelowPromises,
    /// An inquiry overlooks the writes that were computed from its own.
    IgnoreBases,
    /// An owner does not remember the items that it has shown to readers.
    ForgetShown,
    /// An owner stores plain writes of a reserved key.
    IgnoreReservations,
    /// A pipeline's command does not wait for the plain write of its key before it.
    OvertakeWrite,
    /// A pipeline's write does not wait for the read of its key before it.
    OvertakeRead,
    /// A read whose shared rounds have failed starts over, although a later write may have been made.
    RepeatOvertakenRead,
    /// Such a read returns the local item, although that has a later write.
    AnswerOvertakenRead,
    /// A change shares a write, although the command before it in its batch is put off.
    OvertakePutOff,
    /// A command starts, although one before it on its key was put off.
    StartBehindPutOff,
    /// A script that was put off is judged anew in each decision, by its core's last script.
    ForgetPutOff,
    /// A deletion does not wait for the earlier writes of its connection.
    ReleaseAhead,
    /// A write joins the batch before it on its key, and overtakes its leaders.
    JoinPastLeaders,
    /// A waypoint does not cover the commands that share its batch.
    CoverEarlierBatchesOnly,
    /// A change does not pass on the waypoints of its base.
    NoInheritance,
    /// A deletion carries no waypoint.
    BareTombstone,
    /// An owner's answer lacks the waypoints of its key.
    BareAnswer,
    /// An unmet condition is answered at once.
    BareRefusal,
    /// The watermark is the highest waypoint that is passed.
    HighestWaypoint,
    /// A reply waits for a watermark that comes by itself.
    NeverAsk,
    /// A transaction runs on keys that have open waypoints.
    RunPastWaypoints,
    /// Writes start beside an earlier transaction of their connection.
    WritesPassTransaction,
    /// Writes with waypoints keep coming while a transaction is put off.
    NeverStrict,
    /// An item counts as old while its waypoint is open.
    AgeBeforeWaypoint,
    /// The reads behind a young one are not checked.
    TrustRunOfReads,
    /// A change enters its key's queue just behind the head.
    JumpQueue,
    /// A change joins a group whose ballot is older than an invalidation.
    JoinAcrossInvalidation,
    /// A plain write is restamped above the next one of its pipeline.
    RestampOverwritten,
    /// Writes do not wait for room in the outboxes.
    NoBackpressure,
    /// Each node places keys by its own replication factor.
    OwnReplicationFactor,
    /// The replication factor changes as soon as the last restarted member is heard of.
    ChangeFactorAtOnce,
    /// A node that missed a failover completes another one.
    LaterEpochIsConsent,
    /// Both owners of a key can be away at once.
    BothOwnersAway,
    /// The two owners that remain of three do not compare their items.
    ShrinkWithoutSync,
    /// The only owner of a key serves it without a lease.
    ServeWithoutLease,
    /// A failover does not wait for the end of the grants.
    IgnoreGrants,
    /// A member gets grants while it is being replaced.
    GrantDuringFailover,
    /// A member that was replaced takes grants before it knows that.
    GrantFromLaterEpoch,
    /// An owner that starts empty, and has nobody to copy from, accepts older writes.
    EmptyOwnerWithoutFloor,
    /// A change of owners takes one wave, whatever room that needs.
    MoveAllAtOnce,
    /// A wave begins before the members have dropped what the last one took from them.
    WaveBeforeDrop,
    /// A newcomer waits for its own rebalance, although the members can no longer abort theirs.
    NewcomerKeepsTarget,
    /// Nodes with snapshots found their cluster from the seeds.
    ForgetSavedRoster,
    /// Founders do not wait for the members of the saved roster.
    FoundWithoutLateMembers,
    /// Nodes with snapshots hand their data over at once, although all are being stopped.
    HandOverInFullStop,
    /// A node that is still copying tells how little it has.
    RoomWhileCopying,
    /// A dead member is awaited although its keys have lost another owner.
    AwaitDespiteLoss,
    /// Awaited members keep their votes.
    AwaitedVote,
    /// Members that have stopped lose their places although all others drain.
    GiveUpInFullStop,
    /// Snapshots age while all members drain.
    ForgetInFullStop,
    /// A member that is late after a full stop loses its place at once.
    GiveUpAtFounding,
    /// A member that returns in another zone gets the keys of that zone at once.
    ChangeZoneAtOnce,
    /// Most seeds found a cluster, however many nodes are listed.
    FoundBySeedsAlone,
    /// The notice that an owner is behind takes only the direct link.
    NoticeOnlyDirectly,
    /// An owner serves reads once relayed notices stop, although their sender's hints have not come.
    TrustEndOfRelays,
    /// An owner votes on what it has after the bootstrap timeout.
    HoldAfterTimeout,
    /// An owner vouches for a partition before it has synced with the other owners.
    VouchUnsynced,
    /// Nothing warns of a zone whose loss would stop writes.
    OverlookCriticalZone,
    /// A member that answers only through relays is not reported.
    OverlookBrokenLink,
    /// An owner whose hints were lost serves reads before it has synced.
    ServeWithoutCatchingUp,
    /// A node that was cut off removes the members that it has not heard from yet.
    RemoveOnReturn,
    /// Most of the members that have not departed count as a majority.
    MajorityOfRemaining,
    /// With fewer than three copies, a node becomes Ready on the last word of a member that has crashed.
    ReadyWithoutRollCall,
    /// A rebalance waits for a member that has died in its last stages.
    NeverSeal,
    /// A sealed node still counts towards quorums.
    ServeWhileSealed,
    /// A sealed node follows a peer that has switched.
    AdoptWhileSealed,
    /// A node that has switched takes any later epoch for the end of its rebalance.
    AbortIsConsent,
    /// A handover waits for a member that is away.
    HandoverAwaitsAway,
    /// A node doubts the denial of a key's only owner.
    DoubtOnlyOwner,
}

impl Mutation {
    /// The faults that random simulation finds. Rarer ones need a scripted scenario.
    pub const BY_CHANCE: [Self; 11] = [
        Self::SkipHints,
        Self::KeepFirstHint,
        Self::AckBeforeApply,
        Self::DropTombstones,
        Self::ForgetRefutation,
        Self::AcceptStaleWrites,
        Self::RestampHints,
        Self::SkipJointStage,
        Self::KeepCopyPermits,
        Self::FollowWall,
        Self::TellClearsOnce,
    ];

    /// The faults that random simulation finds with conditional writes.
    pub const OF_CHANGES: [Self; 5] = [
        Self::NewerIsStored,
        Self::ForgetPromises,
        Self::IgnorePromises,
        Self::RepeatUnknown,
        Self::AnswerUnproven,
    ];

    /// The faults that the simulation of whole requests finds.
    pub const OF_REQUESTS: [Self; 12] = [
        Self::TrustYoungItems,
        Self::OvertakePutOff,
        Self::TrustOneYoungItem,
        Self::ForgetPutOff,
        Self::StartBehindPutOff,
        Self::ReleaseAhead,
        Self::JoinPastLeaders,
        Self::TrustRunOfReads,
        Self::JumpQueue,
        Self::OvertakeRead,
        Self::OvertakeWrite,
        Self::DropWriteOfReader,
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
        let known = Mutation::BY_CHANCE
            .into_iter()
            .chain(Mutation::OF_CHANGES)
            .chain(Mutation::OF_REQUESTS);
        let mut known = known.chain([Mutation::RestampBlindly, Mutation::IgnoreBases]);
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
