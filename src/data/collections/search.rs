//! Finds many names in linear time. A request can have millions, so the tables hold only their numbers.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packed::{Packed, Position};
use super::{Collection, Element};

/// Up to this many names are searched one by one. For more, a hash table is faster.
const SEARCHES_MAX: usize = 16;

/// Numbers of distinct names. Its caller has the names, and passes a function that returns them.
pub struct NameTable {
    numbers: HashTable<u32>,
    seed: u64,
}

impl NameTable {
    pub fn with_capacity(names: usize) -> Self {
        Self {
            numbers: HashTable::with_capacity(names),
            seed: RandomState::new().hash_one(names),
        }
    }

    pub fn get<'n>(&self, name: &[u8], name_of: impl Fn(usize) -> &'n [u8]) -> Option<usize> {
        let is_same = |&it: &u32| name_of(it as usize) == name;
        Some(
            *self
                .numbers
                .find(xxh3_64_with_seed(name, self.seed), is_same)? as usize,
        )
    }

    /// The number of a name. A new one gets `next`.
    pub fn get_or_insert<'n>(
        &mut self,
        name: &[u8],
        next: usize,
        name_of: impl Fn(usize) -> &'n [u8],
    ) -> usize {
        let entry = self.numbers.entry(
            xxh3_64_with_seed(name, self.seed),
            |&it| name_of(it as usize) == name,
            |&it| xxh3_64_with_seed(name_of(it as usize), self.seed),
        );
        *entry.or_insert(next as u32).get() as usize
    }
}

/// For each of `count` names, the number of the first that equals it.
pub fn first_mentions<'n>(
    count: usize,
    name_of: impl Fn(usize) -> &'n [u8],
) -> impl Iterator<Item = usize> {
    let mut table = (count > SEARCHES_MAX).then(|| NameTable::with_capacity(count));
    (0..count).map(move |number| match &mut table {
        Some(table) => table.get_or_insert(name_of(number), number, &name_of),
        None => (0..number)
            .take_while(|&it| name_of(it) != name_of(number))
            .count(),
    })
}

/// Looks names up in a whole collection.
pub struct Finder<'a> {
    collection: Collection<'a>,
    /// For many names in a flat collection: its elements, and their offsets.
    index: Option<(NameTable, Vec<u32>)>,
}

fn element_at<'a>(packed: &Packed<'a>, offsets: &[u32], index: usize) -> Option<Element<'a>> {
    let offset = offsets[index] as usize;
    packed.element_at(Position { index, offset })
}

fn names<'a>(packed: &Packed<'a>, offsets: &[u32]) -> impl Fn(usize) -> &'a [u8] {
    |index| element_at(packed, offsets, index).map_or(&[], |it| it.name)
}

impl<'a> Finder<'a> {
    #[inline]
    pub fn new(collection: Collection<'a>, searches: usize) -> Self {
        let index = match collection {
            Collection::Packed(packed) if searches.min(packed.len()) > SEARCHES_MAX => {
                let offsets = Vec::from_iter(packed.iter().map(|it| it.at.offset as u32));
                let mut table = NameTable::with_capacity(packed.len());
                for element in packed {
                    table.get_or_insert(element.name, element.at.index, names(&packed, &offsets));
                }
                Some((table, offsets))
            }
            _ => None,
        };
        Self { collection, index }
    }

    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<Element<'a>> {
        match (&self.collection, &self.index) {
            (Collection::Packed(packed), Some((table, offsets))) => {
                element_at(packed, offsets, table.get(name, names(packed, offsets))?)
            }
            (collection, _) => collection.find(name),
        }
    }
}
