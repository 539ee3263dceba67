//! Errors from a clear or an invalidation.

/// Nothing was cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCleared {
    /// This node has not found its cluster yet.
    #[error("the node is joining its cluster")]
    Joining,
    /// This node is about to leave.
    #[error("node is draining; ask a peer")]
    Draining,
    /// This node cannot do it at the moment.
    #[error("the node is busy; try again")]
    Busy,
    /// A node runs a release that does not know this kind of invalidation.
    #[error("this can be invalidated once all nodes run a release that knows how")]
    OldRelease,
    /// The table of marks is full.
    #[error(
        "as many tags, prefixes and namespaces are remembered as invalidated as HYPERCACHE_MARKS allows; nothing \
         was: wait for a minute, or invalidate a whole namespace that is among them"
    )]
    TooMany,
}
