//! The databases that a transaction flushes right after a segment.
//!
//! A flush is no part of a commit, so readers could see that segment's writes in between. They are committed as deletes
//! instead. If the flush then fails, their keys are missing, and do not have the values from before.

use super::Requests;
use crate::namespace::{self, Namespace};
use crate::redis::execution::command::are_flush_options;

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed(pub u16);

fn bit_of(database: &Namespace) -> u16 {
    (database.database())
        .and_then(|it| 1_u16.checked_shl(it))
        .unwrap_or(0)
}

impl Flushed {
    /// What the request at `index` flushes, if there is one.
    pub fn by(requests: &Requests, index: usize) -> Self {
        let request = (index < requests.count()).then(|| requests.get(index));
        Self(
            match request.filter(|(_, args)| are_flush_options(args.without(1))) {
                Some((command, _)) if command.name == "flushall" => u16::MAX,
                Some((command, _)) if command.name == "flushdb" => bit_of(requests.database(index)),
                _ => 0,
            },
        )
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether it has the database of a key in stored form.
    pub fn has(self, key: &[u8]) -> bool {
        let database = || Namespace::of_stored(namespace::split(key).0).unwrap_or_default();
        !self.is_empty() && self.0 & bit_of(&database()) != 0
    }
}
