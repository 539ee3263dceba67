//! Large values: bytes, which responses share with the shard instead of copying them, and ropes.
//!
//! They come from the [allocator](super::allocator), since a response may hold one for longer than the shard.

use std::sync::Arc;

use super::item::ValueView;
use super::memory::{malloc_charge, shared_charge};
use super::patch_log::PatchLog;
use crate::collections::Rope;
use crate::hash::KeyHash;

/// A value outside its item's block.
#[derive(Clone)]
pub(super) enum Large {
    Bytes(Arc<[u8]>),
    /// With its charge, which stays as it is while the rope is changed in place.
    Rope(Arc<StoredRope>, usize),
    /// The same for a string that a patch has made.
    Patched(Arc<PatchedString>, usize),
}

pub(super) struct PatchedString {
    pub(super) bytes: Arc<[u8]>,
    pub(super) log: PatchLog,
}

impl PatchedString {
    pub(super) fn charge(&self) -> usize {
        malloc_charge(16 + size_of::<Self>()) + shared_charge(self.bytes.len()) + self.log.charge()
    }
}

pub(super) struct StoredRope {
    pub(super) rope: Rope,
    pub(super) log: PatchLog,
}

impl StoredRope {
    pub(super) fn charge(&self) -> usize {
        malloc_charge(16 + size_of::<Self>()) + self.rope.charge() + self.log.charge()
    }
}

impl Large {
    #[inline]
    pub(super) fn charge(&self) -> usize {
        match self {
            Self::Bytes(bytes) => shared_charge(bytes.len()),
            Self::Rope(_, charge) | Self::Patched(_, charge) => *charge,
        }
    }

    #[inline]
    pub(super) fn view(&self) -> ValueView<'_> {
        match self {
            Self::Bytes(bytes) => ValueView::Shared(bytes),
            Self::Rope(stored, _) => ValueView::Rope(&stored.rope),
            Self::Patched(string, _) => ValueView::Shared(&string.bytes),
        }
    }

    /// The string in the form that takes patches, with its bytes and its charge as they are.
    pub(super) fn make_patched(&mut self) -> Option<&mut Arc<PatchedString>> {
        if let Self::Bytes(bytes) = self {
            let (bytes, log) = (Arc::clone(bytes), PatchLog::default());
            *self = Self::Patched(Arc::new(PatchedString { bytes, log }), self.charge());
        }
        match self {
            Self::Patched(string, _) => Some(string),
            _ => None,
        }
    }
}

/// The shared values of a shard, by the numbers that their items store.
#[derive(Default)]
pub(super) struct SharedValues {
    values: Vec<Option<Large>>,
    /// The hash of the key of each, so that the largest items can be found.
    hashes: Vec<KeyHash>,
    vacant: Vec<u32>,
    bytes: usize,
}

impl SharedValues {
    pub(super) fn insert(&mut self, key: &[u8], value: Large) -> u32 {
        let number = self.vacant.pop().unwrap_or_else(|| self.grow());
        self.bytes += value.charge();
        self.values[number as usize] = Some(value);
        self.hashes[number as usize] = KeyHash::of(key);
        number
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Large> {
        let value = self.values[number as usize].take()?;
        self.vacant.push(number);
        self.bytes -= value.charge();
        Some(value)
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> &Large {
        match &self.values[number as usize] {
            Some(value) => value,
            None => unreachable!("no such shared value"),
        }
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Large> {
        self.values[number as usize].as_mut()
    }

    /// The hash and the memory of each value from a number on; `None` for a vacant one.
    pub(super) fn sizes(&self, from: usize) -> impl Iterator<Item = Option<(KeyHash, usize)>> {
        (from..self.values.len())
            .map(|at| Some((self.hashes[at], self.values[at].as_ref()?.charge())))
    }

    /// The memory used by the values and their table.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a number when none is vacant.
    fn grow(&mut self) -> u32 {
        self.bytes -= self.table_bytes();
        self.values.push(None);
        self.hashes.push(KeyHash::default());
        // Removing a value must never allocate.
        self.vacant.reserve(self.values.len());
        self.bytes += self.table_bytes();
        self.values.len() as u32 - 1
    }

    fn table_bytes(&self) -> usize {
        malloc_charge(self.values.capacity() * size_of::<Large>())
            + malloc_charge(self.hashes.capacity() * size_of::<KeyHash>())
            + malloc_charge(self.vacant.capacity() * size_of::<u32>())
    }
}
