//! Searches for an order of the operations on one string that explains their replies, and that keeps both real time and
//! the order of each connection.

use std::collections::HashSet;

use crate::kernel::Time;

#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    Nothing,
    Set(String),
    Create(String),
    Append(String),
    Delete,
    DeleteIf(String),
}

/// What a reply tells.
#[derive(Clone, Debug, PartialEq)]
pub enum Seen {
    Nothing,
    /// The write may take effect, at any later time.
    Unknown,
    Before(Option<String>),
    After(Option<String>),
    Changed(bool),
}

pub struct Operation {
    pub write: Write,
    pub seen: Seen,
    pub began: Time,
    pub ended: Time,
}

/// Stands for all values that nobody sees or compares, which keeps the search small.
const UNSEEN: &str = "?";

/// # Errors
///
/// How far each connection had come in the longest order that was found.
pub fn search(connections: &[Vec<Operation>]) -> Result<(), Vec<usize>> {
    let named =
        Vec::from_iter(
            connections
                .iter()
                .flatten()
                .filter_map(|it| match (&it.seen, &it.write) {
                    (Seen::Before(Some(value)) | Seen::After(Some(value)), _)
                    | (_, Write::DeleteIf(value)) => Some(value),
                    _ => None,
                }),
        );
    let deadlines = Vec::from_iter(connections.iter().map(|it| deadlines(it)));
    let mut furthest = vec![0; connections.len()];
    let (mut open, mut tried) = (vec![(furthest.clone(), None::<String>)], HashSet::new());
    while let Some((places, value)) = open.pop() {
        let deadline = places
            .iter()
            .zip(&deadlines)
            .map(|(&at, all)| all[at])
            .min()
            .unwrap();
        if deadline == Time::MAX {
            return Ok(());
        }
        for (connection, operations) in connections.iter().enumerate() {
            let next = operations
                .get(places[connection])
                .filter(|it| it.began <= deadline);
            for result in next.map_or(Vec::new(), |it| it.results(&value)) {
                let result = result.map(|value| {
                    if named.iter().any(|it| it.starts_with(&value)) {
                        value
                    } else {
                        UNSEEN.into()
                    }
                });
                let mut state = (places.clone(), result);
                state.0[connection] += 1;
                open.extend(tried.insert(state.clone()).then_some(state));
            }
        }
        furthest = std::cmp::max_by_key(furthest, places, |it| it.iter().sum::<usize>());
    }
    Err(furthest)
}

/// For each place, the time by which an operation from there on has taken effect.
fn deadlines(operations: &[Operation]) -> Vec<Time> {
    let first_known = |at: usize| operations[at..].iter().find(|it| it.seen != Seen::Unknown);
    (0..=operations.len())
        .map(|at| first_known(at).map_or(Time::MAX, |it| it.ended))
        .collect()
}

impl Operation {
    /// The values that it can leave, given its reply.
    fn results(&self, before: &Option<String>) -> Vec<Option<String>> {
        let after = match &self.write {
            Write::Nothing => before.clone(),
            Write::Set(value) => Some(value.clone()),
            Write::Create(value) => before.clone().or(Some(value.clone())),
            Write::Append(value) => Some(before.clone().unwrap_or_default() + value),
            Write::Delete => None,
            Write::DeleteIf(value) => before.clone().filter(|it| it != value),
        };
        let fits = match &self.seen {
            Seen::Unknown => return vec![before.clone(), after],
            Seen::Nothing => true,
            Seen::Before(seen) => seen == before,
            Seen::After(seen) => *seen == after,
            Seen::Changed(has_changed) => *has_changed == (after != *before),
        };
        Vec::from_iter(fits.then_some(after))
    }
}
