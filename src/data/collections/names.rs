//! A rope's index: for each name its hash, and the address of its leaf.
//!
//! An entry is only a hint, because the leaf is searched. So a clone can share the index, and needs
//! only to note its own additions.

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashTable;

use crate::hash::SPLITMIX64_STEP;

/// With more entries, the index has a table for each top byte of the hashes. Growing one then takes
/// well under a millisecond.
const ONE_TABLE_MAX: usize = 8192;
const TABLES: usize = 256;
/// About how much one step frees of them.
const FREED_BYTES: usize = 256 << 10;

/// Names a leaf while others come and go before it.
pub(super) type Address = u32;
type Entry = (u32, Address);

/// The same on all nodes and in all releases: the cursors of scans are ranges of it.
#[inline]
pub fn hash_of_name(name: &[u8]) -> u32 {
    xxhash_rust::xxh3::xxh3_64(name) as u32
}

fn spread(&(hash, _): &Entry) -> u64 {
    u64::from(hash).wrapping_mul(SPLITMIX64_STEP)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    tables: Vec<HashTable<Entry>>,
    bytes: usize,
}

impl Tables {
    fn number_of(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.tables.len() as u64) >> 32) as usize
    }

    fn change(&mut self, hash: u32, change: impl FnOnce(&mut HashTable<Entry>)) {
        let number = self.number_of(hash);
        if let Some(table) = self.tables.get_mut(number) {
            self.bytes -= table.allocation_size();
            change(table);
            self.bytes += table.allocation_size();
        }
    }

    fn insert(&mut self, entry: Entry) {
        match &self.tables[..] {
            [] => self.tables.push(HashTable::new()),
            [only] if only.len() == ONE_TABLE_MAX => {
                let old = std::mem::replace(&mut self.tables, vec![HashTable::new(); TABLES]);
                self.bytes = size_of_val(&self.tables[..]);
                old.into_iter()
                    .flatten()
                    .for_each(|entry| self.insert(entry));
            }
            _ => {}
        }
        self.change(entry.0, |table| {
            table.insert_unique(spread(&entry), entry, spread);
        });
    }

    fn remove(&mut self, entry: Entry) {
        self.change(entry.0, |table| {
            if let Ok(found) = table.find_entry(spread(&entry), |other| *other == entry) {
                found.remove();
            }
            if table.len() < table.capacity() / 8 {
                table.shrink_to(2 * table.len(), spread);
            }
        });
    }

    fn addresses_of(&self, hash: u32) -> impl Iterator<Item = Address> {
        let table = self.tables.get(self.number_of(hash)).into_iter();
        let entries = table.flat_map(move |table| table.iter_hash(spread(&(hash, 0))));
        entries.filter_map(move |&(other, address)| (other == hash).then_some(address))
    }

    /// Frees a few tables. Returns whether there were any.
    pub(super) fn free_some(&mut self) -> bool {
        let mut freed = 0;
        while freed < FREED_BYTES
            && let Some(table) = self.tables.pop()
        {
            freed += 1 + table.allocation_size();
        }
        freed > 0
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    own: Arc<Tables>,
    /// What was inserted while `own` was shared.
    added: Option<Arc<Tables>>,
}

impl Names {
    pub(super) fn insert(&mut self, hash: u32, address: Address) {
        if let Some(own) = Arc::get_mut(&mut self.own) {
            return own.insert((hash, address));
        }
        if !self.addresses_of(hash).any(|known| known == address) {
            Arc::make_mut(self.added.get_or_insert_default()).insert((hash, address));
        }
    }

    pub(super) fn remove(&mut self, hash: u32, address: Address) {
        if let Some(own) = Arc::get_mut(&mut self.own) {
            own.remove((hash, address));
        }
    }

    fn all(&self) -> impl Iterator<Item = &Tables> {
        [&*self.own].into_iter().chain(self.added.as_deref())
    }

    /// The leaves that may have a name with this hash.
    pub(super) fn addresses_of(&self, hash: u32) -> impl Iterator<Item = Address> {
        self.all().flat_map(move |tables| tables.addresses_of(hash))
    }

    /// The leaves that may have names with these hashes, each once.
    pub(super) fn addresses_in(&self, hashes: &Range<u64>) -> Vec<Address> {
        let mut addresses = Vec::new();
        for all in self.all() {
            let [first, last] = [hashes.start, hashes.end - 1].map(|it| all.number_of(it as u32));
            let entries = all.tables.iter().take(last + 1).skip(first).flatten();
            let entries = entries.filter(|(hash, _)| hashes.contains(&u64::from(*hash)));
            addresses.extend(entries.map(|(_, address)| address));
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    /// Memory use in bytes.
    pub(super) fn charge(&self) -> usize {
        self.own.bytes + self.added_bytes()
    }

    /// What a clone copies once it changes.
    pub(super) fn added_bytes(&self) -> usize {
        self.added.as_ref().map_or(0, |added| added.bytes)
    }

    /// The tables that no clone needs.
    pub(super) fn into_tables(self) -> Tables {
        Arc::into_inner(self.own).unwrap_or_default()
    }
}
