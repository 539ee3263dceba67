//! The log level and the threshold for slow requests, which an admin may change until the next start.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tracing::Level;
use tracing::level_filters::LevelFilter;

use super::logs;
use super::trace::nanos;

static SLOW_NS: AtomicU64 = AtomicU64::new(u64::MAX);

#[inline]
pub fn is_slow(took_ns: u64) -> bool {
    took_ns > SLOW_NS.load(Relaxed)
}

/// `None` if no request counts as slow.
pub fn slow_request() -> Option<Duration> {
    Some(SLOW_NS.load(Relaxed))
        .filter(|&it| it < u64::MAX)
        .map(Duration::from_nanos)
}

pub fn set_slow_request(threshold: Option<Duration>) {
    SLOW_NS.store(threshold.map_or(u64::MAX, nanos), Relaxed);
}

pub fn log_level() -> String {
    LevelFilter::current().to_string()
}

#[derive(Clone, Copy, Debug)]
pub enum LiveChange {
    LogLevel(Level),
    SlowRequest(Option<Duration>),
}

impl LiveChange {
    /// Also takes the names that Redis has.
    ///
    /// # Errors
    ///
    /// What is expected instead.
    pub fn log_level(name: &[u8]) -> Result<Self, &'static str> {
        Ok(Self::LogLevel(match &*name.to_ascii_lowercase() {
            b"debug" | b"verbose" => Level::DEBUG,
            b"info" | b"notice" => Level::INFO,
            b"warn" | b"warning" => Level::WARN,
            b"error" => Level::ERROR,
            _ => return Err("the log level must be debug, info, warn or error"),
        }))
    }

    pub fn apply(self) {
        tracing::warn!(change = ?self, "a setting is changed until the next start");
        match self {
            Self::LogLevel(level) => logs::set_level(level),
            Self::SlowRequest(threshold) => set_slow_request(threshold),
        }
    }
}
