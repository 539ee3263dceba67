//! Large values, which responses share with the shard instead of copying them.
//!
//! They come from the [allocator](super::allocator), since a response may hold one for longer than the shard.

use std::sync::Arc;

use super::memory::{malloc_charge, shared_charge};

/// The shared values of a shard, by the numbers that their items store.
#[derive(Default)]
pub(super) struct SharedValues {
    values: Vec<Option<Arc<[u8]>>>,
    vacant: Vec<u32>,
    bytes: usize,
}

impl SharedValues {
    pub(super) fn insert(&mut self, value: Arc<[u8]>) -> u32 {
        let number = self.vacant.pop().unwrap_or_else(|| self.grow());
        self.bytes += shared_charge(value.len());
        self.values[number as usize] = Some(value);
        number
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Arc<[u8]>> {
        let value = self.values[number as usize].take()?;
        self.vacant.push(number);
        self.bytes -= shared_charge(value.len());
        Some(value)
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> &Arc<[u8]> {
        match &self.values[number as usize] {
            Some(value) => value,
            None => unreachable!("no such shared value"),
        }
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
        // Removing a value must never allocate.
        self.vacant.reserve(self.values.len());
        self.bytes += self.table_bytes();
        self.values.len() as u32 - 1
    }

    fn table_bytes(&self) -> usize {
        malloc_charge(self.values.capacity() * size_of::<Arc<[u8]>>())
            + malloc_charge(self.vacant.capacity() * size_of::<u32>())
    }
}
