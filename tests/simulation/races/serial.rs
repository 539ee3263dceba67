//! Whether operations on several lists can be put in one order that explains all that they saw, and
//! keeps those apart that did not overlap.

use std::collections::HashSet;

pub const KEYS: usize = 3;

/// A list of numbers, or a missing key.
pub type List = Option<Vec<u8>>;

#[derive(Clone, Debug, Default)]
pub struct Operation {
    pub node: usize,
    pub started: u64,
    /// `None` if its outcome is not known: it may take effect at any time, or never.
    pub ended: Option<u64>,
    /// What it appends to the keys in `pushes`.
    pub number: u8,
    pub pushes: Vec<usize>,
    /// A plain write. After a fault it may take effect more than once.
    pub put: Option<(usize, List)>,
    pub is_once: bool,
    pub saw: Vec<(usize, List)>,
    /// The writes of a batch, and which of its keys it has found.
    pub batch: Vec<(usize, List)>,
    pub found: Vec<(usize, bool)>,
}

struct Search<'a> {
    operations: &'a [Operation],
    /// Whether a key may vanish at any time.
    evicts: bool,
    tried: HashSet<(u32, [List; KEYS])>,
}

pub fn is_serial(first: [List; KEYS], operations: &[Operation], evicts: bool) -> bool {
    let tried = HashSet::new();
    Search {
        operations,
        evicts,
        tried,
    }
    .place(0, first)
}

impl Search<'_> {
    fn place(&mut self, placed: u32, lists: [List; KEYS]) -> bool {
        let left = || {
            self.operations
                .iter()
                .enumerate()
                .filter(|(at, _)| placed & 1 << at == 0)
        };
        let Some(first_end) = left().filter_map(|(_, it)| it.ended).min() else {
            return true;
        };
        let next = Vec::from_iter(left().filter(|(_, it)| it.started <= first_end));
        if !self.tried.insert((placed, lists.clone())) {
            return false;
        }
        for (at, operation) in next {
            let mut then = lists.clone();
            if operation.saw.iter().any(|(key, seen)| *seen != then[*key])
                || (operation.found.iter()).any(|&(key, is_found)| is_found != then[key].is_some())
            {
                continue;
            }
            for (key, list) in &operation.batch {
                then[*key].clone_from(list);
            }
            for &key in &operation.pushes {
                then[key].get_or_insert_default().push(operation.number);
            }
            if let Some((key, list)) = &operation.put {
                then[*key].clone_from(list);
                if !operation.is_once && self.place(placed, then.clone()) {
                    return true;
                }
            }
            if self.place(placed | 1 << at, then) {
                return true;
            }
        }
        let evicts = self.evicts;
        (0..KEYS)
            .filter(|&key| evicts && lists[key].is_some())
            .any(|key| {
                let mut then = lists.clone();
                then[key] = None;
                self.place(placed, then)
            })
    }
}
