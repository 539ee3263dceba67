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
    /// The marks of all namespaces together are at their limit.
    #[error(
        "nothing was invalidated: too many namespaces have recent invalidations; try again later"
    )]
    TableFull,
    /// The namespace has as many marks as it may.
    #[error(
        "nothing was invalidated: this namespace has as many recently invalidated tags or prefixes as \
         HYPERCACHE_MARKS and HYPERCACHE_TAG_LOG allow; try again later, or invalidate the whole namespace"
    )]
    TooMany,
}
