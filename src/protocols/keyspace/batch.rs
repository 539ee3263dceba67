//! The kinds and limits of requests with many keys.

use crate::telemetry::latency;

/// The largest response to one batch.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The limit on value bytes that one batch copies between cores and nodes. In base64, this many
/// fill the largest response.
pub const COPIES_BYTES_MAX: usize = RESPONSE_BYTES_MAX / 4 * 3;

/// The memory overhead per item while a batch is in progress.
pub const ITEM_BYTES: usize = 256;

/// The operation that a batch applies to its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Get,
    Put,
    Delete,
}

impl Kind {
    /// The label for latency metrics.
    pub fn operation(self) -> latency::Operation {
        match self {
            Self::Get => latency::Operation::BatchGet,
            Self::Put => latency::Operation::BatchPut,
            Self::Delete => latency::Operation::BatchDelete,
        }
    }
}
