//! Deletes keys for an incremental script, and knows which of them exist.
//!
//! A key that the script has read may be the index of the others. It is deleted after them, and only if it is unchanged.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::read_set::Name;
use crate::clock::Version;
use crate::commands::{Action, Change, Command, CommandId, Condition, Consistency, Outcome};
use crate::hash::checksum;
use crate::job::IfOverBudget;
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys;
use crate::namespace::split;
use crate::redis::execution::Steps;
use crate::redis::reply::Error;
use crate::store::ValueIn;
use crate::telemetry::refusals::Refusal;
use crate::write_level;

/// How many keys one step looks for.
const READS_AT_ONCE: usize = 128;

/// How many it deletes. More would only queue up, and use up their time to wait.
pub const DELETES_AT_ONCE: usize = 1024;

/// How many listed keys it remembers from earlier listings. DEL has to look for the others.
const LISTED_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub struct Deletes {
    /// Whether keys exist that were listed or looked for, by the hashes of their names. That is all that DEL needs for its reply.
    existence: HashMap<u64, bool>,
    /// What each key was when the script first read it.
    read: HashMap<u64, Condition>,
    /// The keys among those that it has deleted, and that are still there.
    indexes: BTreeMap<Name, Version>,
}

impl Deletes {
    pub fn exists(&self, name: &[u8]) -> Option<bool> {
        match self.indexes.contains_key(name) {
            true => Some(false),
            false => self.existence.get(&checksum(name)).copied(),
        }
    }

    pub fn begin_listing(&mut self) {
        if self.existence.len() > LISTED_MAX {
            self.existence.clear();
        }
    }

    pub fn note_listed(&mut self, name: &[u8]) {
        self.existence.insert(checksum(name), true);
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.existence.capacity() * size_of::<(u64, bool)>()
            + self.read.capacity() * size_of::<(u64, Condition)>()
            + self.indexes.len() * ITEM_BYTES
    }

    /// Finds out which keys exist, and returns their versions.
    ///
    /// # Errors
    ///
    /// If a read fails.
    pub async fn look_for(
        &mut self,
        names: &[Name],
        steps: &mut Steps<'_>,
    ) -> Result<Vec<Option<Version>>, Error> {
        let mut versions = Vec::new();
        for names in names.chunks(READS_AT_ONCE) {
            // An empty request asks for nothing of the value.
            let query = |name| (name, Action::Query(ValueIn::Bytes(&[])));
            let asked = ask(names.iter().map(query), Consistency::Quorum, steps).await;
            for (name, asked) in names.iter().zip(asked) {
                let version = match steps.outcome(asked) {
                    Outcome::Found(found) | Outcome::Computed(found) => Some(found.version),
                    other => Error::of(&other, false).map_or(Ok(None), Err)?,
                };
                self.existence.insert(checksum(name), version.is_some());
                versions.push(version);
            }
        }
        Ok(versions)
    }

    /// Call it before a command on these keys, and again with `is_written` after one that has changed them.
    ///
    /// # Errors
    ///
    /// If a read or a delete fails.
    pub async fn note_use(
        &mut self,
        mut names: Vec<Name>,
        is_written: bool,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        if names.iter().any(|it| self.indexes.contains_key(it)) {
            self.delete_indexes(steps).await?;
        }
        names.retain(|it| is_written || !self.read.contains_key(&checksum(it)));
        for (name, version) in names.iter().zip(self.look_for(&names, steps).await?) {
            let state = version.map_or(Condition::Absent, Condition::Version);
            self.read.insert(checksum(name), state);
        }
        Ok(())
    }

    /// Deletes keys, except that those which were read wait for [`Deletes::delete_indexes`].
    ///
    /// # Errors
    ///
    /// If a delete fails.
    pub async fn delete(
        &mut self,
        names: BTreeSet<Name>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        let mut unread = Vec::new();
        for name in names {
            self.existence.remove(&checksum(&name));
            match self.read.remove(&checksum(&name)) {
                Some(Condition::Version(version)) => drop(self.indexes.insert(name, version)),
                None if !self.indexes.contains_key(&name) => {
                    unread.push((name, Condition::Present))
                }
                // Whatever is there now is another client's.
                _ => {}
            }
        }
        delete_all(&unread, steps).await
    }

    /// # Errors
    ///
    /// If a delete fails, or another client has changed such a key.
    pub async fn delete_indexes(&mut self, steps: &mut Steps<'_>) -> Result<(), Error> {
        for name in self.indexes.keys() {
            self.existence.remove(&checksum(name));
        }
        let indexes = std::mem::take(&mut self.indexes).into_iter();
        let unchanged = indexes.map(|(name, version)| (name, Condition::Version(version)));
        delete_all(&Vec::from_iter(unchanged), steps).await
    }
}

async fn delete_all(keys: &[(Name, Condition)], steps: &mut Steps<'_>) -> Result<(), Error> {
    for keys in keys.chunks(DELETES_AT_ONCE) {
        let context = steps.core.context();
        let level = write_level(context.settings.redis_consistency, &context);
        let deletes = (keys.iter()).map(|(name, it)| (name, Action::Change(*it, Change::Delete)));
        for ((name, _), asked) in keys.iter().zip(ask(deletes, level, steps).await) {
            match steps.outcome(asked) {
                Outcome::Unmet { present: Some(_) } => return Err(changed(name)),
                other => Error::of(&other, false).map_or(Ok(()), Err)?,
            }
        }
    }
    Ok(())
}

/// Runs an action on each key, as a step.
async fn ask<'n>(
    actions: impl Iterator<Item = (&'n Name, Action<'n>)>,
    level: Consistency,
    steps: &mut Steps<'_>,
) -> Vec<Option<CommandId>> {
    let fanout = steps.fanout();
    let ask = |(name, action): (&'n Name, Action<'n>)| {
        keys::is_valid(name).then(|| fanout.ask(Command::new(name, action, level)))
    };
    let asked = actions.map(ask).collect();
    steps.run(IfOverBudget::Retry).await;
    asked
}

fn changed(stored: &[u8]) -> Error {
    let name = split(stored).1;
    let name = name[..name.len().min(64)].escape_ascii();
    Error::new(format!(
        "the script's result is partial: '{name}' was not deleted because another client changed it"
    ))
    .refused(Refusal::ScriptPartial)
}
