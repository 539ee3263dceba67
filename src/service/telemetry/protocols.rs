//! Counters by command, and those that only Redis's `INFO` and memcached's `stats` report.

use std::sync::atomic::{AtomicU64, Ordering};

use super::commands::{COMMANDS_MAX, CommandIndex};
use super::local_counter::LocalCounter;

/// The codes of Redis errors that are counted apart. Any other counts as the first.
pub const REDIS_ERROR_CODES: [&str; 14] = [
    "ERR",
    "EXECABORT",
    "LOADING",
    "MOVED",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
    "NOREPLICAS",
    "NOSCRIPT",
    "READONLY",
    "TRYAGAIN",
    "UNKNOWN",
    "WRONGPASS",
    "WRONGTYPE",
];

/// One call of a command in so many is timed: reading the clock costs a good part of a GET.
const TIMED_ONCE_IN: u64 = 64;

named_enum! {
    /// The result of a memcached command, by its name in `stats`.
    pub enum MemcachedResult {
        CasHit = "cas_hits",
        CasMiss = "cas_misses",
        CasBadValue = "cas_badval",
        DeleteHit = "delete_hits",
        DeleteMiss = "delete_misses",
        IncrementHit = "incr_hits",
        IncrementMiss = "incr_misses",
        DecrementHit = "decr_hits",
        DecrementMiss = "decr_misses",
        TouchHit = "touch_hits",
        TouchMiss = "touch_misses",
        Flush = "cmd_flush",
    }
}

named_enum! {
    /// Where the key of a request on a cluster port is.
    pub enum Route {
        /// On the core that got the request.
        Direct = "direct",
        OtherCore = "other_core",
        OtherNode = "other_node",
        /// The client was redirected.
        Moved = "moved",
    }
}

const EVENTS: usize = REDIS_ERROR_CODES.len() + MemcachedResult::ALL.len();

/// Something that is counted as its reply is written.
#[derive(Clone, Copy, Debug)]
pub struct Event(u8);

impl Event {
    pub fn redis_error(code: &str) -> Self {
        let index = REDIS_ERROR_CODES.iter().position(|known| *known == code);
        Self(index.unwrap_or(0) as u8)
    }

    pub fn memcached(result: MemcachedResult) -> Self {
        Self(REDIS_ERROR_CODES.len() as u8 + result as u8)
    }
}

/// The events of replies that are not sent yet.
#[derive(Debug, Default)]
pub struct Events {
    /// The command whose reply is being written.
    pub running: CommandIndex,
    pending: Vec<Pending>,
}

/// An increment of one counter.
#[derive(Clone, Copy, Debug)]
enum Pending {
    Event(Event),
    Failed(CommandIndex),
    Refused(CommandIndex),
}

/// Room for so many is kept for the next replies.
const PENDING_KEPT: usize = 256;

impl Events {
    #[inline]
    pub fn add(&mut self, event: Event) {
        self.pending.push(Pending::Event(event));
    }

    /// The command whose error is being written, whether or not it has run.
    pub fn command(&self) -> CommandIndex {
        match (self.running, self.pending.last()) {
            (CommandIndex::NONE, Some(&Pending::Refused(command))) => command,
            (running, _) => running,
        }
    }

    /// Counts an error of the running command, unless it has one already.
    #[cold]
    pub fn fail(&mut self) {
        let command = std::mem::take(&mut self.running);
        self.fail_other(command);
    }

    /// Counts an error of a command that has run together with others.
    #[cold]
    pub fn fail_other(&mut self, command: CommandIndex) {
        if command != CommandIndex::NONE {
            self.pending.push(Pending::Failed(command));
        }
    }

    /// Takes over the events of `other`, but not its running command.
    #[inline]
    pub fn append(&mut self, other: &mut Self) {
        if !other.pending.is_empty() {
            self.pending.append(&mut other.pending);
            other.pending.shrink_to(PENDING_KEPT);
        }
    }

    /// Counts a request that does not run. Call it before the error is written.
    #[cold]
    pub fn refuse(&mut self, command: CommandIndex) {
        self.running = CommandIndex::NONE;
        self.pending.push(Pending::Refused(command));
    }
}

/// Scripts run inside a key's change, which cannot reach its core's counters.
static STOPPED_SCRIPTS: AtomicU64 = AtomicU64::new(0);

pub fn count_stopped_script() {
    STOPPED_SCRIPTS.fetch_add(1, Ordering::Relaxed);
}

pub fn stopped_scripts() -> u64 {
    STOPPED_SCRIPTS.load(Ordering::Relaxed)
}

static SPLIT_TRANSACTIONS: AtomicU64 = AtomicU64::new(0);

pub fn count_split_transaction() {
    SPLIT_TRANSACTIONS.fetch_add(1, Ordering::Relaxed);
}

pub fn split_transactions() -> u64 {
    SPLIT_TRANSACTIONS.load(Ordering::Relaxed)
}

static QUEUED_SCRIPTS: AtomicU64 = AtomicU64::new(0);

pub fn count_queued_script() {
    QUEUED_SCRIPTS.fetch_add(1, Ordering::Relaxed);
}

pub fn queued_scripts() -> u64 {
    QUEUED_SCRIPTS.load(Ordering::Relaxed)
}

/// The requests of one command.
#[derive(Debug, Default)]
pub struct CommandCounters {
    /// Those that ran.
    pub calls: LocalCounter,
    /// Those that ran and were answered with an error.
    pub failed: LocalCounter,
    pub refused: LocalCounter,
    /// For Redis, an estimate of the calls' time on the cores of all nodes.
    pub nanos: LocalCounter,
}

impl CommandCounters {
    /// Counts a call. If it is to be timed, returns how many calls its time stands for.
    #[inline]
    pub fn count(&self) -> Option<u64> {
        self.calls.add(1);
        match self.calls.get() {
            ..=TIMED_ONCE_IN => Some(1),
            calls => calls.is_multiple_of(TIMED_ONCE_IN).then_some(TIMED_ONCE_IN),
        }
    }
}

/// How many requests a core has handled lately.
#[derive(Debug, Default)]
pub struct RequestRate {
    pub per_second: LocalCounter,
    /// The core's uptime and its count of requests, when the current period began.
    began_ms: LocalCounter,
    began_with: LocalCounter,
}

impl RequestRate {
    /// Ends the period if it has lasted a second.
    pub fn sample(&self, requests: u64, uptime_ms: u64) {
        let period_ms = uptime_ms - self.began_ms.get();
        if period_ms >= 1000 {
            let handled = requests - self.began_with.get();
            self.per_second
                .set((handled * 1000 + period_ms / 2) / period_ms);
            self.began_ms.set(uptime_ms);
            self.began_with.set(requests);
        }
    }
}

/// The counters of one core.
#[derive(Debug)]
pub struct ProtocolCounters {
    /// By [`CommandIndex`], which for a Redis command is its position in the table.
    pub commands: [CommandCounters; COMMANDS_MAX],
    pub rate: RequestRate,
    /// By [`Route`].
    pub routes: [LocalCounter; Route::ALL.len()],
    events: [LocalCounter; EVENTS],
}

impl Default for ProtocolCounters {
    fn default() -> Self {
        Self {
            commands: std::array::from_fn(|_| CommandCounters::default()),
            rate: RequestRate::default(),
            routes: Default::default(),
            events: Default::default(),
        }
    }
}

impl ProtocolCounters {
    /// Adds to a command's time what it has taken after it was handled.
    #[inline]
    pub fn add_time(&self, command: CommandIndex, nanos: u64) {
        if let Some(counters) = self.commands.get(command.get()) {
            counters.nanos.add(nanos);
        }
    }

    /// Counts a request that runs now.
    #[inline]
    pub fn begin(&self, command: CommandIndex, events: &mut Events) {
        self.commands[command.get()].calls.add(1);
        events.running = command;
    }

    /// Moves pending events into the counters.
    #[inline]
    pub fn take(&self, events: &mut Events) {
        if !events.pending.is_empty() {
            self.take_all(events);
        }
    }

    fn take_all(&self, events: &mut Events) {
        for pending in events.pending.drain(..) {
            match pending {
                Pending::Event(event) => self.event(event).add(1),
                Pending::Failed(command) => self.commands[command.get()].failed.add(1),
                Pending::Refused(command) => self.commands[command.get()].refused.add(1),
            }
        }
        events.pending.shrink_to(PENDING_KEPT);
    }

    pub fn event(&self, event: Event) -> &LocalCounter {
        &self.events[usize::from(event.0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_period() {
        let rate = RequestRate::default();
        for (requests, uptime_ms, expected) in [
            (90, 900, 0),
            (300, 1500, 200),
            (310, 1600, 200),
            (350, 2500, 50),
            (350, 3500, 0),
        ] {
            rate.sample(requests, uptime_ms);
            assert_eq!(rate.per_second.get(), expected);
        }
    }

    #[test]
    fn the_timed_calls_stand_for_all_calls() {
        let command = CommandCounters::default();
        let weights = (0..10 * TIMED_ONCE_IN).filter_map(|_| command.count());
        assert_eq!(weights.sum::<u64>(), command.calls.get());
    }
}
