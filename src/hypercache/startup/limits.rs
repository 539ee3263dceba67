//! The memory limits of the process and of its items.

use crate::runtime;
use crate::settings::Settings;
use crate::telemetry::snapshot::MemoryLimits;

/// Assumed where no memory limit can be read.
const MEMORY_FALLBACK: u64 = 1 << 30;

/// Limits in bytes.
#[derive(Clone, Copy)]
pub(super) struct Memory {
    /// `None` where nothing says so.
    pub(super) process: Option<u64>,
    /// For all items together.
    pub(super) items: u64,
}

impl Memory {
    pub(super) fn of(settings: &Settings) -> Self {
        let process = runtime::memory_limit_bytes();
        let items = settings
            .memory_limit
            .bytes_of(process.unwrap_or(MEMORY_FALLBACK));
        Self { process, items }
    }

    pub(super) fn publish(self, limits: &MemoryLimits) {
        limits.items.set(self.items);
        limits.process.set(self.process.unwrap_or(0));
        // Until the next look at the resident memory.
        limits.usable.set(self.process.unwrap_or(u64::MAX));
        limits.connections_now.set(u64::MAX);
        limits.connections_max.set(u64::MAX);
    }
}
