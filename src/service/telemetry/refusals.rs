//! Redis requests that this node refuses although Redis would serve them.
//!
//! Applications often take any error of their cache for a miss, so the operator has to be told.
//! Reasons and command names come from fixed lists: nothing that a client sends reaches a label or
//! the log.
//!
//! A request counts once, although its change may be decided several times. So it is [reported](Refusal::report)
//! when its reply is written, and the connection's task then [names its client](attribute) before it yields.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

use serde::{Deserialize, Serialize};

use super::commands::{COMMANDS_MAX, CommandIndex, CommandNames};
use super::metric::{Point, label};
use crate::store::TooLarge;

named_enum! {
    /// Why a request was refused. [`Refusal::explained`] has the words.
    pub enum Refusal {
        UnsupportedCommand = "unsupported_command",
        KeyspaceEvents = "keyspace_events",
        TrackingMode = "tracking_mode",
        WatchedKeys = "watched_keys",
        ScriptsOff = "scripts_off",
        ScriptUnsupported = "script_unsupported",
        ScriptCpu = "script_cpu",
        WorkLimit = "work_limit",
        ValueLimit = "value_limit",
        BodyLimit = "body_limit",
        BatchLimit = "batch_limit",
        BufferLimit = "buffer_limit",
        ForbiddenWrite = "forbidden_write",
        CollectionLimit = "collection_limit",
        ScriptPartial = "script_partial",
    }
}

/// Stands for the setting in labels and logs if none would allow the request.
const NO_SETTING: &str = "none";

const MIB: usize = 1 << 20;

/// By reason and command; the last of a row is for refusals that name no command. All cores share
/// them, because scripts run inside a key's change, which cannot reach its core's counters.
static COUNTS: [[AtomicU64; COMMANDS_MAX + 1]; Refusal::ALL.len()] =
    [const { [const { AtomicU64::new(0) }; COMMANDS_MAX + 1] }; Refusal::ALL.len()];

/// By reason.
static LAST_MINUTE: [AtomicU64; Refusal::ALL.len()] = [const { AtomicU64::new(0) }; _];

/// The latest client of each reason. No core waits: whoever finds one in use does without it.
static CLIENTS: [Mutex<Option<String>>; Refusal::ALL.len()] = [const { Mutex::new(None) }; _];

/// The largest item that was refused for the latest limit. No core waits for this either.
static TOO_LARGE: Mutex<Option<TooLarge>> = Mutex::new(None);

/// The seeds of the latest scripts that have caught a refusal.
static CAUGHT_BY: [AtomicU64; 4096] = [const { AtomicU64::new(0) }; _];

thread_local! {
    /// A bit for each reason that the running task has reported.
    static UNATTRIBUTED: Cell<u32> = const { Cell::new(0) };
}

/// What the reports need to know of the node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    pub commands: &'static CommandNames,
    pub value_limit: usize,
    pub collection_limit: usize,
    /// These two are `None` unless they were set: otherwise they grow with the limits above.
    pub body_limit: Option<usize>,
    pub buffer_limit: Option<usize>,
}

static SETUP: OnceLock<Setup> = OnceLock::new();

impl Setup {
    /// Only the first call counts.
    pub fn install(self) {
        let _ = SETUP.set(self);
    }

    fn get() -> Self {
        SETUP.get().copied().unwrap_or_default()
    }

    /// The limit that has refused an item, or `None` if there was no room for it.
    fn limit_of(self, refused: TooLarge) -> Option<&'static str> {
        match refused.bytes_max {
            limit if limit == self.value_limit => Some("HYPERCACHE_VALUE_LIMIT"),
            limit if limit == self.collection_limit => Some("HYPERCACHE_COLLECTION_LIMIT"),
            _ => None,
        }
    }

    /// Names every setting that stands in an item's way, so that one restart is enough.
    fn cure_for(self, refused: TooLarge) -> String {
        let Some(limit) = self.limit_of(refused) else {
            return format!(
                "it has {refused}, so give the nodes more memory or its namespace a larger quota"
            );
        };
        let mib = (refused.bytes / MIB + 1).next_power_of_two().min(1024);
        let body_mib = self.body_limit.map_or(mib, |it| it.div_ceil(MIB).max(mib));
        let raised = |name, set: Option<usize>, mib: usize| {
            set.filter(|&bytes| bytes < mib * MIB)
                .map(|_| format!(", and {name} to {mib}MiB"))
                .unwrap_or_default()
        };
        let body = raised("HYPERCACHE_BODY_LIMIT", self.body_limit, mib);
        let buffers = raised("HYPERCACHE_BUFFER_LIMIT", self.buffer_limit, 4 * body_mib);
        format!("raise {limit} to {mib}MiB{body}{buffers}")
    }
}

/// Remembers the size of an item that is refused with [`Refusal::ValueLimit`], for the advice.
#[cold]
pub fn note_too_large(refused: TooLarge) {
    if let Ok(mut largest) = TOO_LARGE.try_lock() {
        let is_larger =
            |it: &TooLarge| it.bytes_max == refused.bytes_max && it.bytes > refused.bytes;
        *largest = largest.filter(is_larger).or(Some(refused));
    }
}

fn too_large() -> Option<TooLarge> {
    *TOO_LARGE.try_lock().ok()?
}

/// Whether the argument at which a request has become too long is itself too large a value. Then the limit of requests
/// is not the one to raise.
pub fn is_large_value(bytes: usize) -> bool {
    let bytes_max = SETUP.get().map_or(usize::MAX, |it| it.value_limit);
    if bytes > bytes_max {
        note_too_large(TooLarge { bytes, bytes_max });
    }
    bytes > bytes_max
}

/// The Redis command with this name.
pub fn command_named(name: &str) -> CommandIndex {
    let named = Setup::get().commands.iter().filter(|it| it.1 == name);
    named
        .map(|it| it.0)
        .min_by_key(|it| it.get())
        .unwrap_or_default()
}

/// Names the client of the refusals that the running task has reported.
#[inline]
pub fn attribute(client: impl FnOnce() -> Option<String>) {
    if UNATTRIBUTED.get() != 0 {
        set_client(UNATTRIBUTED.take(), client());
    }
}

#[cold]
fn set_client(reasons: u32, client: Option<String>) {
    for (reason, latest) in CLIENTS.iter().enumerate() {
        if reasons & 1 << reason != 0
            && let Ok(mut latest) = latest.try_lock()
        {
            latest.clone_from(&client);
        }
    }
}

impl Refusal {
    /// What was refused, and the setting that would allow it.
    #[rustfmt::skip]
    pub fn explained(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::UnsupportedCommand => ("a command that this cache lacks", None),
            Self::KeyspaceEvents => ("a request for key events, which are off", Some("HYPERCACHE_REDIS_KEY_EVENTS")),
            Self::TrackingMode => ("client tracking in RESP2 without REDIRECT", None),
            Self::WatchedKeys => ("a command that cannot be part of a transaction after WATCH", None),
            Self::ScriptsOff => ("a script, while scripts are off", Some("HYPERCACHE_SCRIPTS")),
            Self::ScriptUnsupported => ("a command or key that scripts cannot use", None),
            Self::ScriptPartial => ("an incremental script's delete of a key that another client has changed", None),
            Self::ScriptCpu => ("a script that takes too much CPU time", Some("HYPERCACHE_SCRIPT_CPU_LIMIT")),
            Self::WorkLimit => ("a script or transaction that needs too much work or memory", Some("HYPERCACHE_VALUE_LIMIT")),
            Self::ValueLimit => ("a value that is too large", Some("HYPERCACHE_VALUE_LIMIT")),
            Self::CollectionLimit => ("a hash, list, set or sorted set that is too large", Some("HYPERCACHE_COLLECTION_LIMIT")),
            Self::BodyLimit => ("a request that is too large", Some("HYPERCACHE_BODY_LIMIT")),
            Self::BatchLimit => ("a command with too many keys", Some("HYPERCACHE_BATCH_LIMIT")),
            Self::BufferLimit => ("too many subscriptions, or too large a command on many keys", Some("HYPERCACHE_BUFFER_LIMIT")),
            Self::ForbiddenWrite => ("a write, script or message beyond the client's scopes", Some("HYPERCACHE_AUTH_CONFIG")),
        }
    }

    /// The setting that would allow it, unless the node has that already.
    fn missing_setting(self) -> Option<&'static str> {
        match self {
            Self::ValueLimit if let Some(refused) = too_large() => Setup::get().limit_of(refused),
            _ => self.explained().1,
        }
    }

    /// What to do about it under the node's settings.
    fn cure(self) -> String {
        match (self, self.missing_setting()) {
            (Self::ValueLimit, _) if let Some(refused) = too_large() => {
                Setup::get().cure_for(refused)
            }
            (Self::BodyLimit, Some(limit)) if Setup::get().buffer_limit.is_some() => {
                format!("raise {limit}, and keep HYPERCACHE_BUFFER_LIMIT at four times as much")
            }
            (Self::TrackingMode, _) => "use RESP3 or REDIRECT".to_owned(),
            (Self::ScriptsOff, Some(setting)) => format!("set {setting}=auto"),
            (Self::KeyspaceEvents, Some(setting)) => format!("set {setting}"),
            (Self::ForbiddenWrite, Some(setting)) => format!("grant the scope in {setting}"),
            (_, Some(limit)) => format!("raise {limit}"),
            (_, None) => "turn that feature of the application off, or keep it on Redis".to_owned(),
        }
    }

    /// Counts a refusal whose reply is being written.
    #[cold]
    pub fn report(self, command: CommandIndex) {
        UNATTRIBUTED.set(UNATTRIBUTED.get() | 1 << self as u32);
        self.add(command);
    }

    /// Counts a refusal that a script has caught, once for all runs with this seed.
    #[cold]
    pub fn report_caught(self, command: CommandIndex, seed: u64) {
        if CAUGHT_BY[seed as usize % CAUGHT_BY.len()].swap(seed, Relaxed) != seed {
            self.add(command);
        }
    }

    /// Logs the first refusal for each reason and command.
    fn add(self, command: CommandIndex) {
        if COUNTS[self as usize][command.get().min(COMMANDS_MAX)].fetch_add(1, Relaxed) == 0 {
            let named = Setup::get().commands.iter().find(|it| it.0 == command);
            tracing::warn!(
                reason = self.name(),
                what = self.explained().0,
                command = named.map(|(_, name)| name),
                setting = self.missing_setting().unwrap_or(NO_SETTING),
                cure = self.cure(),
                "a Redis request was refused, and its application may hide that"
            );
        }
    }

    pub fn set_last_minute(self, count: u64) {
        LAST_MINUTE[self as usize].store(count, Relaxed);
    }

    /// How often it has occurred since the node started.
    pub fn count(self) -> u64 {
        let counts = COUNTS[self as usize].iter();
        counts.map(|count| count.load(Relaxed)).sum()
    }
}

/// A series for every reason, also at 0, so that Prometheus sees the first refusal as an increase.
pub(super) fn points() -> Vec<Point> {
    let point = |refusal: Refusal| {
        let setting = label("setting", refusal.explained().1.unwrap_or(NO_SETTING));
        let labels = vec![label("reason", refusal.name()), setting];
        Point::number(labels, refusal.count())
    };
    Refusal::ALL.map(point).into()
}

/// The refusals for one reason since the node started. Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RefusalUsage {
    pub reason: String,
    pub what: String,
    pub setting: Option<String>,
    pub cure: String,
    pub commands: Vec<String>,
    pub count: u64,
    pub last_minute: u64,
    /// Only the admin scope may see it.
    pub client: Option<String>,
}

/// The reasons that have occurred.
pub fn occurred(with_clients: bool) -> Vec<RefusalUsage> {
    let usage = |refusal: Refusal| {
        let count = Some(refusal.count()).filter(|&count| count > 0)?;
        let (counts, names) = (&COUNTS[refusal as usize], Setup::get().commands.iter());
        let refused = names.filter(|(index, _)| counts[index.get()].load(Relaxed) > 0);
        let client = || CLIENTS[refusal as usize].try_lock().ok()?.clone();
        Some(RefusalUsage {
            reason: refusal.name().to_owned(),
            what: refusal.explained().0.to_owned(),
            setting: refusal.missing_setting().map(str::to_owned),
            cure: refusal.cure(),
            commands: refused.map(|&(_, name)| name.to_owned()).collect(),
            count,
            last_minute: LAST_MINUTE[refusal as usize].load(Relaxed),
            client: with_clients.then(client).flatten(),
        })
    };
    Refusal::ALL.into_iter().filter_map(usage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cure_for_an_item_names_each_setting_in_its_way() {
        let value = "raise HYPERCACHE_VALUE_LIMIT to 8MiB";
        for ((body_mib, buffer_mib), (bytes, max_mib), expected) in [
            ((None, None), (5_900_000, 4), value.to_owned()),
            ((Some(8), Some(32)), (5_900_000, 4), value.to_owned()),
            (
                (Some(4), Some(16)),
                (5_900_000, 4),
                format!("{value}, and HYPERCACHE_BODY_LIMIT to 8MiB, and HYPERCACHE_BUFFER_LIMIT to 32MiB"),
            ),
            ((None, None), (17 * MIB, 16), "raise HYPERCACHE_COLLECTION_LIMIT to 32MiB".to_owned()),
            (
                (None, None),
                (2_000_000, 1),
                "it has 2000000 bytes, at most 1048576 fit, so give the nodes more memory or its namespace a larger quota".to_owned(),
            ),
        ] {
            let setup = Setup {
                value_limit: 4 * MIB,
                collection_limit: 16 * MIB,
                body_limit: body_mib.map(|mib: usize| mib * MIB),
                buffer_limit: buffer_mib.map(|mib: usize| mib * MIB),
                ..Setup::default()
            };
            let bytes_max = max_mib * MIB;
            assert_eq!(setup.cure_for(TooLarge { bytes, bytes_max }), expected);
        }
    }
}
