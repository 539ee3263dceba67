//! Records of a core's background work, used for logs and events.
//!
//! They are recorded even without a consumer. Only the first [`ACTIVITIES_MAX`] since the last
//! drain are retained.

use super::view::NodeIx;

/// Maximum buffered activities.
pub const ACTIVITIES_MAX: usize = 64;

/// A finished background task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// The peer, if there was a single one.
    pub node: Option<NodeIx>,
    /// How long it took.
    pub took_ms: u64,
    /// Whether it failed.
    pub failed: bool,
    /// Its kind and results.
    pub done: Done,
}

/// The kind and results of an activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// Hints were replayed to a node.
    HintReplay {
        /// Hints sent.
        sent: u64,
        /// Hints the node accepted.
        taken: u64,
    },
    /// An anti-entropy session with another owner.
    Sync(Told),
    /// The initial copy of all owned partitions finished.
    Bootstrap {
        /// Items copied.
        keys: u64,
        /// Bytes copied.
        bytes: u64,
    },
}

/// Statistics of one anti-entropy session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// Partitions scheduled for comparison.
    pub partitions: u64,
    /// Items pulled.
    pub pulled: u64,
    /// Items sent.
    pub pushed: u64,
    /// Items pulled for missing partitions.
    pub copied: u64,
    /// Encoded bytes received for missing partitions.
    pub copied_bytes: u64,
    /// Items sent from retired partitions.
    pub handed_over: u64,
}

impl Told {
    /// Items pulled or pushed.
    pub fn moved(&self) -> u64 {
        self.pulled + self.pushed
    }

    /// Whether the session copied or handed over partition data, beyond routine repair.
    pub fn has_transfer(&self) -> bool {
        self.copied > 0 || self.handed_over > 0
    }
}

/// Activities not yet drained.
#[derive(Debug, Default)]
pub(super) struct Activities(Vec<Activity>);

impl Activities {
    pub(super) fn add(&mut self, activity: Activity) {
        if self.0.len() < ACTIVITIES_MAX {
            self.0.push(activity);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self) -> Vec<Activity> {
        std::mem::take(&mut self.0)
    }
}
