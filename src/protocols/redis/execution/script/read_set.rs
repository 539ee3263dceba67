//! What a transaction has found out between the runs of its scripts.

use std::collections::HashMap;

use super::questions::Answers;

/// The position that no key has. Its draft stands in for keys that are not read yet.
pub const STAND_IN: usize = 0;

/// A key in stored form.
pub type Name = Box<[u8]>;

/// A key whose item comes with each run.
#[derive(Clone, Debug)]
pub struct Key {
    pub name: Name,
    /// False for a key that is only deleted or overwritten.
    pub is_read: bool,
}

#[derive(Clone, Debug)]
pub struct ReadSet {
    /// By position.
    pub keys: Vec<Key>,
    positions: HashMap<Name, usize>,
    pub answers: Answers,
}

impl Default for ReadSet {
    fn default() -> Self {
        Self::of_answers(Answers::default())
    }
}

impl ReadSet {
    pub fn of_answers(answers: Answers) -> Self {
        let (name, is_read) = (Name::default(), true);
        Self {
            keys: vec![Key { name, is_read }],
            positions: HashMap::new(),
            answers,
        }
    }

    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.positions.get(name).copied()
    }

    /// The same without a search if the key follows this position, as those of one request do.
    pub fn position_after(&self, last: usize, name: &[u8]) -> Option<usize> {
        match self.keys.get(last + 1) {
            Some(next) if *next.name == *name => Some(last + 1),
            _ => self.position(name),
        }
    }

    /// Adds a key, and returns its position.
    pub fn add(&mut self, name: &[u8], is_read: bool) -> usize {
        let position = self.position(name).unwrap_or_else(|| {
            self.positions.insert(name.into(), self.keys.len());
            let name = name.into();
            self.keys.push(Key { name, is_read });
            self.keys.len() - 1
        });
        self.keys[position].is_read |= is_read;
        position
    }

    /// How many keys it has.
    pub fn count(&self) -> usize {
        self.positions.len()
    }
}
