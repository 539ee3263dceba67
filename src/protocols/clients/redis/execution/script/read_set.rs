//! What a script's job has found out about keys, between the runs or steps of the script.

use std::collections::{BTreeSet, HashMap};

use super::questions::Answers;
use crate::budget::ConnectionBudget;
use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::Steps;
use crate::clients::redis::execution::procedure::Item;
use crate::clients::redis::reply::Error;
use crate::clients::write_level;
use crate::commands::{Action, Change, Command, CommandId, Condition, Consistency, Outcome};
use crate::hash::checksum;
use crate::store::{ValueIn, ValueView};
use crate::telemetry::refusals::Refusal;

/// How many keys a script may read or write. Those that it only deletes do not count.
pub const KEYS_MAX: usize = 1024;

/// How many keys one step reads.
const READS_AT_ONCE: usize = 128;

/// How many it deletes. More would only queue up, and use up their time to wait.
pub const DELETES_AT_ONCE: usize = 1024;

/// The position that no key has. Its draft stands in for keys that are not read yet.
pub const STAND_IN: usize = 0;

/// A key in stored form.
pub type Name = Box<[u8]>;

/// A key that was read.
#[derive(Clone, Debug)]
pub struct Key {
    pub name: Name,
    pub item: Option<Item>,
    /// False for a key that is only deleted or overwritten.
    pub is_read: bool,
}

#[derive(Clone, Debug)]
pub struct ReadSet {
    /// By position.
    pub keys: Vec<Key>,
    positions: HashMap<Name, usize>,
    /// Whether keys exist that were listed or looked for, by the hashes of their names. That is all
    /// that DEL needs for its reply.
    pub existence: HashMap<u64, bool>,
    pub answers: Answers,
}

impl Default for ReadSet {
    fn default() -> Self {
        let (name, item) = Default::default();
        Self {
            keys: vec![Key {
                name,
                item,
                is_read: true,
            }],
            positions: HashMap::new(),
            existence: HashMap::new(),
            answers: Answers::default(),
        }
    }
}

impl ReadSet {
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.positions.get(name).copied()
    }

    /// Adds a key without an item, which comes with each run of its transaction. Returns its position.
    pub fn add(&mut self, name: &[u8], is_read: bool) -> usize {
        let position = self.position(name).unwrap_or_else(|| {
            self.positions.insert(name.into(), self.keys.len());
            let (name, item) = (name.into(), None);
            self.keys.push(Key {
                name,
                item,
                is_read,
            });
            self.keys.len() - 1
        });
        self.keys[position].is_read |= is_read;
        position
    }

    /// How many keys were read.
    pub fn count(&self) -> usize {
        self.positions.len()
    }

    pub fn exists(&self, name: &[u8]) -> Option<bool> {
        self.existence.get(&checksum(name)).copied()
    }

    pub fn note_existence(&mut self, name: &[u8], exists: Option<bool>) {
        match exists {
            Some(exists) => self.existence.insert(checksum(name), exists),
            None => self.existence.remove(&checksum(name)),
        };
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.read_bytes() + self.existence.capacity() * size_of::<(u64, bool)>()
    }

    /// The part of that for the keys that were read.
    pub fn read_bytes(&self) -> usize {
        let value = |key: &Key| key.item.as_ref().map_or(0, |it| it.present().value.len());
        let keys = (self.keys.iter()).map(|key| ITEM_BYTES + 2 * key.name.len() + value(key));
        keys.sum()
    }

    /// Forgets keys. The others change their positions.
    pub fn forget(&mut self, is_forgotten: impl Fn(&[u8]) -> bool) {
        (self
            .keys
            .extract_if(STAND_IN + 1.., |key| is_forgotten(&key.name)))
        .for_each(drop);
        let left = self.keys.iter().enumerate().skip(STAND_IN + 1);
        self.positions = left.map(|(at, key)| (key.name.clone(), at)).collect();
    }

    /// Reads the keys that are not read yet.
    ///
    /// # Errors
    ///
    /// If they are too many or too large, or a read fails.
    pub async fn read(
        &mut self,
        names: BTreeSet<Name>,
        memory: &mut ConnectionBudget,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        let names = Vec::from_iter(names.into_iter().filter(|it| self.position(it).is_none()));
        if self.count() + names.len() > KEYS_MAX {
            return Err(Error::new(format!(
                "a script may read or write at most {KEYS_MAX} keys; nothing was changed"
            ))
            .refused(Refusal::ScriptUnsupported));
        }
        for (index, names) in names.chunks(READS_AT_ONCE).enumerate() {
            let asked = self
                .ask(
                    names,
                    |_| Action::get_whole(),
                    Consistency::Linearizable,
                    steps,
                )
                .await;
            for (name, asked) in names.iter().cloned().zip(asked) {
                let item = Item::read(steps.outcome(asked))?;
                self.positions.insert(name.clone(), self.keys.len());
                self.keys.push(Key {
                    name,
                    item,
                    is_read: true,
                });
            }
            memory.hold(self.held());
            // The budget has let the values of one step in already.
            if index > 0 {
                memory.admit(ITEM_BYTES)?;
            }
        }
        Ok(())
    }

    /// Finds out which keys exist.
    ///
    /// # Errors
    ///
    /// If a read fails.
    pub async fn look_for(&mut self, names: &[Name], steps: &mut Steps<'_>) -> Result<(), Error> {
        for names in names.chunks(READS_AT_ONCE) {
            // An empty request asks for nothing of the value.
            let query = |_: &Name| Action::Query(ValueIn::Bytes(&[]));
            let asked = self.ask(names, query, Consistency::Quorum, steps).await;
            for (name, asked) in names.iter().zip(asked) {
                self.note_existence(name, Some(existed(&steps.outcome(asked))?));
            }
        }
        Ok(())
    }

    /// Deletes keys, whatever they hold.
    ///
    /// # Errors
    ///
    /// If a delete fails.
    pub async fn delete(&self, names: &[Name], steps: &mut Steps<'_>) -> Result<(), Error> {
        let delete = |_: &Name| Action::Change(Condition::Present, Change::Delete);
        for names in names.chunks(DELETES_AT_ONCE) {
            let context = steps.core.context();
            let level = write_level(context.settings.redis_consistency, &context);
            for asked in self.ask(names, delete, level, steps).await {
                existed(&steps.outcome(asked))?;
            }
        }
        Ok(())
    }

    /// Runs one action on each key, as a step.
    async fn ask(
        &self,
        names: &[Name],
        action: impl Fn(&Name) -> Action<'static>,
        level: Consistency,
        steps: &mut Steps<'_>,
    ) -> Vec<Option<CommandId>> {
        let fanout = steps.fanout();
        let ask = |name: &Name| {
            keys::is_valid(name).then(|| fanout.ask(Command::new(name, action(name), level)))
        };
        let asked = names.iter().map(ask).collect();
        steps.run(IfOverBudget::Retry).await;
        asked
    }
}

fn existed(outcome: &Outcome<ValueView<'_>>) -> Result<bool, Error> {
    let existed = !matches!(outcome, Outcome::Missing | Outcome::Unmet { .. });
    Error::of(outcome, false).map_or(Ok(existed), Err)
}
