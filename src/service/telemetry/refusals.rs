//! Redis requests that this node refuses although Redis would serve them.
//!
//! Applications often take any error of their cache for a miss, so the operator has to be told.
//! Reasons and command names come from fixed lists: nothing that a client sends reaches a label or
//! the log.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use serde::Serialize;

use super::commands::{COMMANDS_MAX, CommandIndex, CommandNames};
use super::metric::{Point, label};

named_enum! {
    /// Why a request was refused. [`Refusal::explained`] has the words.
    pub enum Refusal {
        UnsupportedCommand = "unsupported_command",
        KeyspaceEvents = "keyspace_events",
        TrackingMode = "tracking_mode",
        WatchedKeys = "watched_keys",
        ScriptsOff = "scripts_off",
        ScriptKeys = "script_keys",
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

/// By reason and command; the last of a row is for refusals that name no command. All cores share
/// them, because scripts run inside a key's change, which cannot reach its core's counters.
static COUNTS: [[AtomicU64; COMMANDS_MAX + 1]; Refusal::ALL.len()] =
    [const { [const { AtomicU64::new(0) }; COMMANDS_MAX + 1] }; Refusal::ALL.len()];

impl Refusal {
    /// What was refused, and the setting that would allow it.
    #[rustfmt::skip]
    pub fn explained(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::UnsupportedCommand => ("a command that this cache lacks", None),
            Self::KeyspaceEvents => ("a request for key events, which are off", Some("HYPERCACHE_REDIS_KEY_EVENTS")),
            Self::TrackingMode => ("client tracking in RESP2 without REDIRECT", None),
            Self::WatchedKeys => ("a transaction with WATCH on keys that share no hash tag", Some("HYPERCACHE_PLACEMENT=slots")),
            Self::ScriptsOff => ("a script, while scripts are off", Some("HYPERCACHE_SCRIPTS")),
            Self::ScriptKeys => ("a script on more than its first key", Some("HYPERCACHE_SCRIPTS=multi-key")),
            Self::ScriptUnsupported => ("a command or key that scripts cannot use", None),
            Self::ScriptPartial => ("the rest of a script, after a conflict on keys that share no hash tag", None),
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

    /// Counts a refusal, and logs the first one for each reason and command.
    #[cold]
    pub fn report(self, command: Option<(CommandIndex, &'static str)>) {
        let column = command.map_or(COMMANDS_MAX, |(index, _)| index.get());
        if COUNTS[self as usize][column].fetch_add(1, Relaxed) == 0 {
            let (what, setting) = self.explained();
            tracing::warn!(
                reason = self.name(),
                what,
                command = command.map(|(_, name)| name),
                setting = setting.unwrap_or(NO_SETTING),
                "a Redis request was refused, and its application may hide that"
            );
        }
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

/// The refusals for one reason since the node started.
#[derive(Debug, Serialize)]
pub struct RefusalUsage {
    reason: &'static str,
    what: &'static str,
    setting: Option<&'static str>,
    /// Empty for the reasons that do not depend on the command.
    commands: Vec<&'static str>,
    count: u64,
}

/// The reasons that have occurred.
pub fn occurred(names: &CommandNames) -> Vec<RefusalUsage> {
    let usage = |refusal: Refusal| {
        let count = Some(refusal.count()).filter(|&count| count > 0)?;
        let (counts, (what, setting)) = (&COUNTS[refusal as usize], refusal.explained());
        let refused = (names.iter()).filter(|(index, _)| counts[index.get()].load(Relaxed) > 0);
        Some(RefusalUsage {
            reason: refusal.name(),
            what,
            setting,
            commands: refused.map(|&(_, name)| name).collect(),
            count,
        })
    };
    Refusal::ALL.into_iter().filter_map(usage).collect()
}
