//! The tables of one partition.
//!
//! A partition starts with one table. A full table splits in two by the next bit of its keys'
//! positions (Fagin, Nievergelt, Pippenger and Strong, "Extendible hashing", 1979). So no rehash
//! touches more than [`TABLE_ITEMS_MAX`] items, and each table has a span of its partition.
//!
//! An empty table merges with its other half. That moves no item, so a removal never needs memory.

use std::mem::{size_of_val, take};
use std::ops::Range;

use super::digest::Digest;
use super::item::ItemId;
use super::memory::malloc_charge;
use super::slab::Slab;
use super::span::{POSITIONS_PER_PARTITION, Position};
use super::table::Table;
use crate::hash::KeyHash;

/// A table splits when it has this many items, which fill 1,024 slots.
pub const TABLE_ITEMS_MAX: usize = 896;

/// The tables of one partition. No larger than a single table.
pub(super) enum Tables {
    One(Table),
    Many(Directory),
}

/// A table, and the offsets of the positions that it has.
pub(super) struct Part<'a> {
    pub(super) table: &'a Table,
    pub(super) offsets: Range<u32>,
    /// `None` for a partition's only table.
    pub(super) digest: Option<Digest>,
}

impl Default for Tables {
    fn default() -> Self {
        Self::One(Table::default())
    }
}

impl Tables {
    /// The table for a hash.
    #[inline(always)]
    pub(super) fn get(&self, hash: KeyHash) -> &Table {
        match self {
            Self::One(table) => table,
            Self::Many(directory) => &directory.entries[directory.home(hash)].table,
        }
    }

    /// The table that has the position at `offset`.
    pub(super) fn part(&self, offset: u32) -> Part<'_> {
        match self {
            Self::One(table) => Part {
                table,
                offsets: 0..POSITIONS_PER_PARTITION,
                digest: None,
            },
            Self::Many(directory) => directory.part(offset),
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::One(table) => table.len(),
            Self::Many(directory) => directory.len as usize,
        }
    }

    /// Adds an item whose key is not present yet, and adds the change in memory use to `bytes`.
    #[inline]
    pub(super) fn insert(&mut self, slab: &Slab, hash: KeyHash, id: ItemId, bytes: &mut usize) {
        if self.get(hash).len() >= TABLE_ITEMS_MAX {
            self.split(slab, hash, bytes);
        }
        self.change(hash, bytes, |table| table.insert(slab, hash, id));
        if let Self::Many(directory) = self {
            directory.len += 1;
        }
    }

    /// Removes an item, which must be present, and subtracts the memory that it frees from `bytes`.
    #[inline]
    pub(super) fn remove(&mut self, slab: &Slab, hash: KeyHash, id: ItemId, bytes: &mut usize) {
        self.change(hash, bytes, |table| table.remove(slab, hash, id));
        if let Self::Many(directory) = self {
            directory.len -= 1;
            while directory.merge(hash) {}
            if directory.entries[0].width as usize == directory.entries.len() {
                *bytes -= directory.bytes();
                *self = Self::One(take(&mut directory.entries[0].table));
            }
        }
    }

    /// Updates the id of a moved item.
    pub(super) fn moved(&mut self, hash: KeyHash, from: ItemId, to: ItemId) {
        self.get_mut(hash).moved(hash, from, to);
    }

    /// Updates the digest of the table for a hash.
    #[inline]
    pub(super) fn update_digest(&mut self, hash: KeyHash, old: Digest, new: Digest) {
        if let Self::Many(directory) = self {
            let digest = &mut directory.entries[directory.home(hash)].digest;
            *digest = digest.without(old).with(new);
        }
    }

    #[inline]
    fn get_mut(&mut self, hash: KeyHash) -> &mut Table {
        match self {
            Self::One(table) => table,
            Self::Many(directory) => &mut directory.entries[directory.home(hash)].table,
        }
    }

    #[inline]
    fn change(&mut self, hash: KeyHash, bytes: &mut usize, change: impl FnOnce(&mut Table)) {
        let table = self.get_mut(hash);
        let before = table.bytes();
        change(table);
        *bytes = *bytes - before + table.bytes();
    }

    #[cold]
    fn split(&mut self, slab: &Slab, hash: KeyHash, bytes: &mut usize) {
        let mut directory = match take(self) {
            Self::One(table) => Directory::of(table),
            Self::Many(directory) => {
                *bytes -= directory.bytes();
                directory
            }
        };
        directory.split(slab, hash, bytes);
        *bytes += directory.bytes();
        *self = Self::Many(directory);
    }
}

/// Finds a table by the top bits of an offset.
pub(super) struct Directory {
    /// A power of two. A table has one or more consecutive entries, and is stored in the first.
    entries: Box<[Entry]>,
    /// The number of items.
    len: u32,
    /// Each entry stands for 2^shift positions.
    shift: u32,
}

#[derive(Default)]
struct Entry {
    table: Table,
    digest: Digest,
    /// How many entries share this one's table: a power of two.
    width: u32,
}

impl Directory {
    /// Its digest is valid only after the first split.
    fn of(table: Table) -> Self {
        Self {
            len: table.len() as u32,
            shift: POSITIONS_PER_PARTITION.ilog2(),
            entries: Box::new([Entry {
                table,
                digest: Digest::default(),
                width: 1,
            }]),
        }
    }

    /// The entry that stores the table for a hash.
    #[inline(always)]
    fn home(&self, hash: KeyHash) -> usize {
        self.home_of(Position::of(hash).offset())
    }

    #[inline(always)]
    fn home_of(&self, offset: u32) -> usize {
        let at = offset >> self.shift;
        (at & self.entries[at as usize].width.wrapping_neg()) as usize
    }

    fn part(&self, offset: u32) -> Part<'_> {
        let home = self.home_of(offset);
        let (entry, first) = (&self.entries[home], home as u32);
        Part {
            table: &entry.table,
            offsets: first << self.shift..(first + entry.width) << self.shift,
            digest: Some(entry.digest),
        }
    }

    /// The memory of the entries, without that of their tables.
    fn bytes(&self) -> usize {
        malloc_charge(size_of_val(&*self.entries))
    }

    /// Splits the table for a hash, unless it has a single position.
    fn split(&mut self, slab: &Slab, hash: KeyHash, table_bytes: &mut usize) {
        if self.entries[self.home(hash)].width == 1 {
            if self.shift == 0 {
                return;
            }
            self.double();
        }
        let home = self.home(hash);
        let (full, width) = (
            take(&mut self.entries[home].table),
            self.entries[home].width,
        );
        self.set_width(home..home + width as usize, width / 2);
        *table_bytes -= full.bytes();
        let items = full.hashed(slab);
        for half in [home, home + width as usize / 2] {
            let own = || items.iter().filter(|(hash, _)| self.home(*hash) == half);
            let (mut table, mut digest) = (Table::with_capacity(own().count()), Digest::default());
            for &(hash, id) in own() {
                table.insert(slab, hash, id);
                digest = digest.with(slab.item(id).digest(hash));
            }
            *table_bytes += table.bytes();
            (self.entries[half].table, self.entries[half].digest) = (table, digest);
        }
    }

    fn double(&mut self) {
        let mut doubled = Vec::with_capacity(2 * self.entries.len());
        for entry in take(&mut self.entries) {
            let width = 2 * entry.width;
            doubled.extend([entry, Entry::default()].map(|entry| Entry { width, ..entry }));
        }
        (self.entries, self.shift) = (doubled.into(), self.shift - 1);
    }

    /// Merges the table for a hash with its other half, if one is empty and the other would not
    /// soon split again. Returns whether it did.
    fn merge(&mut self, hash: KeyHash) -> bool {
        let home = self.home(hash);
        let width = self.entries[home].width as usize;
        let (lower, upper) = (home & !width, home | width);
        let Ok([first, second]) = self.entries.get_disjoint_mut([lower, upper]) else {
            return false;
        };
        let lens = (first.table.len(), second.table.len());
        if first.width != second.width
            || lens.0.min(lens.1) > 0
            || lens.0.max(lens.1) > TABLE_ITEMS_MAX / 2
        {
            return false;
        }
        if lens.0 == 0 {
            std::mem::swap(first, second);
        }
        self.set_width(lower..upper + width, 2 * width as u32);
        true
    }

    fn set_width(&mut self, entries: Range<usize>, width: u32) {
        for entry in &mut self.entries[entries] {
            entry.width = width;
        }
    }
}
