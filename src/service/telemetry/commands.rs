//! Requests and errors by protocol and command.
//!
//! Each protocol has a block of counters. Commands are known by their position in it, so what
//! clients send can never add a label.

/// The name of whatever has none of its own.
pub const OTHER: &str = "_other";

/// The most commands that the Redis table may have.
pub const REDIS_COMMANDS_MAX: usize = 256;

/// How many names of commands that this server lacks are counted apart.
pub const REDIS_UNSUPPORTED_MAX: usize = 256;
const HTTP_MAX: usize = 32;
const MEMCACHED_MAX: usize = 32;

// The Redis table comes first, so a position in it is an index.
const REDIS_UNSUPPORTED: usize = REDIS_COMMANDS_MAX;
const HTTP: usize = REDIS_UNSUPPORTED + REDIS_UNSUPPORTED_MAX;
const MEMCACHED: usize = HTTP + HTTP_MAX;
pub(super) const COMMANDS_MAX: usize = MEMCACHED + MEMCACHED_MAX;

/// The position of a command's counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandIndex(u16);

impl Default for CommandIndex {
    fn default() -> Self {
        Self::NONE
    }
}

impl CommandIndex {
    /// No command: nothing is counted.
    pub const NONE: Self = Self(u16::MAX);

    // The last of each block is for requests that name no known command.
    pub const OTHER_REDIS: Self = Self::unsupported_redis(REDIS_UNSUPPORTED_MAX - 1);
    pub const OTHER_HTTP: Self = Self::http(HTTP_MAX - 1);
    pub const OTHER_MEMCACHED: Self = Self::memcached(MEMCACHED_MAX - 1);

    #[inline]
    pub const fn redis(position: usize) -> Self {
        Self::within(0, REDIS_COMMANDS_MAX, position)
    }

    pub const fn unsupported_redis(position: usize) -> Self {
        Self::within(REDIS_UNSUPPORTED, REDIS_UNSUPPORTED_MAX, position)
    }

    #[inline]
    pub const fn http(position: usize) -> Self {
        Self::within(HTTP, HTTP_MAX, position)
    }

    #[inline]
    pub const fn memcached(position: usize) -> Self {
        Self::within(MEMCACHED, MEMCACHED_MAX, position)
    }

    #[inline]
    const fn within(first: usize, len: usize, position: usize) -> Self {
        debug_assert!(position < len);
        Self((first + position) as u16)
    }

    #[inline]
    pub(super) fn get(self) -> usize {
        self.0.into()
    }

    pub(super) fn protocol(self) -> &'static str {
        match self.get() {
            ..HTTP => "redis",
            HTTP..MEMCACHED => "http",
            MEMCACHED.. => "memcached",
        }
    }
}

/// The name of each command that is counted.
pub type CommandNames = [(CommandIndex, &'static str)];
