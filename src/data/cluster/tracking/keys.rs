//! Which clients of a core cache which keys.

use hashbrown::HashTable;

use super::Invalidate;
use crate::hash::{KeyHash, splitmix64};
use crate::mutation::{Mutation, planted};

/// The keys are spread over so many tables. Growing one, or emptying one for room, is a small step.
const TABLES: usize = 256;

/// What a key costs besides its name: its slot in a table that is half empty, and two allocations.
const KEY_BYTES: usize = 144;

/// What each of its clients costs, in a list that is half empty.
const CLIENT_BYTES: usize = 16;

/// Names a connection. It is never used again, so those that have ended need not be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

#[derive(Debug)]
struct Entry {
    /// Of the stored key.
    hash: KeyHash,
    /// As clients name it.
    key: Box<[u8]>,
    /// When a client read it last.
    read_at_ms: u64,
    /// Sorted.
    clients: Vec<ClientId>,
}

impl Entry {
    fn tell(&self, mut tell: impl Invalidate) {
        self.clients
            .iter()
            .for_each(|&client| tell(client, &self.key));
    }

    fn bytes(&self) -> usize {
        KEY_BYTES + self.key.len() + CLIENT_BYTES * self.clients.len()
    }
}

#[derive(Debug)]
pub(super) struct TrackedKeys {
    /// Empty until the first key.
    tables: Vec<HashTable<Entry>>,
    len: usize,
    bytes: usize,
    bytes_max: usize,
    /// The table that makes room next.
    victim: usize,
    displaced: u64,
}

/// The table of a key, and its hash within that.
fn place(hash: KeyHash) -> (usize, u64) {
    (hash.0 as usize % TABLES, splitmix64(hash.0))
}

impl TrackedKeys {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            tables: Vec::new(),
            len: 0,
            bytes: 0,
            bytes_max,
            victim: 0,
            displaced: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn displaced(&self) -> u64 {
        self.displaced
    }

    pub(super) fn insert(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        client: ClientId,
        now_ms: u64,
        mut tell: impl Invalidate,
    ) {
        self.tables.resize_with(TABLES, HashTable::new);
        while self.len > 0 && self.bytes + KEY_BYTES + key.len() + CLIENT_BYTES > self.bytes_max {
            self.victim = (self.victim + 1) % TABLES;
            for entry in std::mem::take(&mut self.tables[self.victim]) {
                self.displaced += 1;
                match planted(Mutation::DisplaceSilently) {
                    true => self.release(entry, |_, _| {}),
                    false => self.release(entry, &mut tell),
                }
            }
        }
        let (table, order) = place(hash);
        let is_own = |entry: &Entry| entry.hash == hash && *entry.key == *key;
        let found = self.tables[table].entry(order, is_own, |entry| place(entry.hash).1);
        let entry = found.or_insert_with(|| {
            (self.len, self.bytes) = (self.len + 1, self.bytes + KEY_BYTES + key.len());
            let (key, clients) = (key.into(), Vec::with_capacity(1));
            Entry {
                hash,
                key,
                read_at_ms: now_ms,
                clients,
            }
        });
        let entry = entry.into_mut();
        entry.read_at_ms = now_ms;
        let clients = &mut entry.clients;
        if let Err(index) = clients.binary_search(&client) {
            clients.insert(index, client);
            self.bytes += CLIENT_BYTES;
        }
    }

    /// Returns whether the key was tracked for the client.
    pub(super) fn remove(&mut self, hash: KeyHash, key: &[u8], client: ClientId) -> bool {
        let (table, order) = place(hash);
        let is_own = |entry: &Entry| entry.hash == hash && *entry.key == *key;
        let table = self.tables.get_mut(table);
        let Some(mut entry) = table.and_then(|it| it.find_entry(order, is_own).ok()) else {
            return false;
        };
        let Ok(index) = entry.get().clients.binary_search(&client) else {
            return false;
        };
        entry.get_mut().clients.remove(index);
        self.bytes -= CLIENT_BYTES;
        if entry.get().clients.is_empty() {
            let (entry, _) = entry.remove();
            self.release(entry, |_, _| {});
        }
        true
    }

    /// Invalidates every key with this hash. One that was read at `kept_from_ms` or later stays tracked.
    pub(super) fn invalidate(
        &mut self,
        hash: KeyHash,
        kept_from_ms: u64,
        mut tell: impl Invalidate,
    ) {
        let (table, order) = place(hash);
        let goes = |entry: &Entry| entry.hash == hash && entry.read_at_ms < kept_from_ms;
        while let Some(table) = self.tables.get_mut(table)
            && let Ok(entry) = table.find_entry(order, goes)
        {
            let (entry, _) = entry.remove();
            self.release(entry, &mut tell);
        }
        let candidates = self.tables.get(table).map(|table| table.iter_hash(order));
        let kept = candidates
            .into_iter()
            .flatten()
            .filter(|it| it.hash == hash);
        kept.for_each(|entry| entry.tell(&mut tell));
    }

    /// The same for all keys.
    pub(super) fn invalidate_all(&mut self, kept_from_ms: u64, mut tell: impl Invalidate) {
        for index in 0..self.tables.len() {
            for entry in std::mem::take(&mut self.tables[index]) {
                if entry.read_at_ms < kept_from_ms {
                    self.release(entry, &mut tell);
                } else {
                    entry.tell(&mut tell);
                    let order = |entry: &Entry| place(entry.hash).1;
                    self.tables[index].insert_unique(order(&entry), entry, order);
                }
            }
        }
    }

    fn release(&mut self, entry: Entry, tell: impl Invalidate) {
        (self.len, self.bytes) = (self.len - 1, self.bytes - entry.bytes());
        entry.tell(tell);
    }
}
