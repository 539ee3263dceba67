//! What cores publish of their namespaces, commands and hit ratio curves, and the node's totals.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, TryLockError};

use serde::Serialize;

use super::commands::{CommandIndex, CommandNames, OTHER};
use super::counters::CoreCounters;
use super::local_counter::LocalCounter;
use super::protocols::CommandCounters;
use crate::namespace::Namespace;
use crate::store::{ACCOUNTS_MAX, CurveCounts, Keys, NamespaceUsage};

/// The figures of one core, or of all.
#[derive(Clone, Debug, Default)]
pub struct StoreUsage {
    pub namespaces: Vec<NamespaceUsage>,
    pub keys: Keys,
    /// Of the last minutes.
    pub curve: CurveCounts,
    pub sampled_keys: u64,
    /// The items that have made room for copies from other nodes, since the last flush.
    pub evicted_for_copies: u64,
    /// A core that is full, largely of one hash tag.
    pub crowded_core: Option<usize>,
}

impl StoreUsage {
    /// The total of these cores, the largest namespace first. Never waits, so a core may call it.
    pub fn of(cores: &[Arc<CoreCounters>]) -> Self {
        let mut total = Self::default();
        let default = Some(Namespace::DEFAULT);
        let mut namespaces = BTreeMap::from([(default, NamespaceUsage::of(default))]);
        for core in cores {
            core.usage.read(|usage| {
                total.curve.add(&usage.curve, 1.0);
                total.keys.count += usage.keys.count;
                total.keys.partitions += usage.keys.partitions;
                total.keys.is_estimate |= usage.keys.is_estimate;
                total.evicted_for_copies += usage.evicted_for_copies;
                total.sampled_keys += usage.sampled_keys;
                total.crowded_core = total.crowded_core.or(usage.crowded_core);
                usage
                    .namespaces
                    .iter()
                    .for_each(|it| add(&mut namespaces, it));
            });
        }
        total.namespaces = namespaces.into_values().collect();
        total
            .namespaces
            .sort_by_key(|it| std::cmp::Reverse(it.bytes));
        total
    }
}

/// Cores may count different namespaces apart, so the node needs a limit of its own.
fn add(totals: &mut BTreeMap<Option<Namespace>, NamespaceUsage>, usage: &NamespaceUsage) {
    let named = totals.len() - 1 - usize::from(totals.contains_key(&None));
    let has_place = named < ACCOUNTS_MAX || totals.contains_key(&usage.namespace);
    let namespace = usage.namespace.filter(|_| has_place);
    let total = totals.entry(namespace);
    total.or_insert(NamespaceUsage::of(namespace)).add(usage);
}

/// The name of a namespace in metrics and JSON. No real one starts with an underscore.
pub fn name_of(usage: &NamespaceUsage) -> &str {
    usage.namespace.as_ref().map_or(OTHER, Namespace::name)
}

/// One core's figures, twice. The core writes one copy at a time and skips one that is being read,
/// so neither it nor a reader waits.
#[derive(Debug, Default)]
pub struct SharedUsage([RwLock<StoreUsage>; 2]);

impl SharedUsage {
    pub fn publish(&self, write: impl Fn(&mut StoreUsage)) {
        for copy in &self.0 {
            if let Ok(mut copy) = copy.try_write() {
                write(&mut copy);
            }
        }
    }

    fn read(&self, read: impl FnOnce(&StoreUsage)) {
        for copy in self.0.iter().cycle() {
            match copy.try_read() {
                Ok(copy) => return read(&copy),
                Err(TryLockError::Poisoned(copy)) => return read(copy.get_ref()),
                Err(TryLockError::WouldBlock) => {}
            }
        }
    }
}

/// The requests of one command on all cores.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct CommandUsage {
    pub protocol: &'static str,
    pub command: &'static str,
    pub requests: u64,
    /// Requests that were refused or failed.
    pub errors: u64,
    /// Requests that never ran.
    pub refused: u64,
}

/// The commands that were requested, the most frequent first.
pub fn requested(cores: &[Arc<CoreCounters>], names: &CommandNames) -> Vec<CommandUsage> {
    let usage = |&(index, command): &(CommandIndex, &'static str)| {
        let of_cores = cores.iter().map(|it| &it.protocols.commands[index.get()]);
        let sum = |cell: fn(&CommandCounters) -> &LocalCounter| -> u64 {
            of_cores.clone().map(|it| cell(it).get()).sum()
        };
        let refused = sum(|it| &it.refused);
        CommandUsage {
            protocol: index.protocol(),
            command,
            errors: refused + sum(|it| &it.failed),
            requests: refused + sum(|it| &it.calls),
            refused,
        }
    };
    let mut all = Vec::from_iter(names.iter().map(usage).filter(|it| it.requests > 0));
    all.sort_by_key(|it| std::cmp::Reverse(it.requests));
    all
}
