//! Which events have subscribers. It may name further ones: subscriptions decide on delivery.

use crate::bytes::{Malformed, Reader};
use crate::cluster::Prefixes;
use crate::commands::{Event, EventFlags};
use crate::namespace::DATABASES;

/// By database. Sets of events are their [bits](Event::bit).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interests([InDatabase; DATABASES as usize]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct InDatabase {
    /// The events that are wanted of every key.
    of_all: u64,
    /// Those that are wanted of `keys`.
    of_keys: u64,
    keys: Prefixes,
}

impl Interests {
    /// `subscribed` tells for a database which channels of events have subscribers, and which of keys.
    pub fn new(mut subscribed: impl FnMut(u8) -> (u64, Prefixes)) -> Self {
        Self(std::array::from_fn(|database| {
            let (of_all, keys) = subscribed(database as u8);
            InDatabase {
                of_all,
                of_keys: if keys.is_empty() { 0 } else { u64::MAX },
                keys: keys.shortened(),
            }
        }))
    }

    pub fn everything() -> Self {
        Self::new(|_| (u64::MAX, Prefixes::from_iter([&[][..]])))
    }

    pub(super) fn has(&self, database: u8, key: &[u8], event: Event) -> bool {
        self.0.get(usize::from(database)).is_some_and(|it| {
            it.of_all & event.bit() != 0 || it.of_keys & event.bit() != 0 && it.keys.covers(key)
        })
    }

    /// The events that are wanted of any key.
    pub(super) fn events(&self) -> u64 {
        (self.0.iter()).fold(0, |events, it| events | it.of_all | it.of_keys)
    }

    pub fn is_empty(&self) -> bool {
        self.events() == 0
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            own.of_all |= other.of_all;
            own.of_keys |= other.of_keys;
            own.keys = Prefixes::from_iter(own.keys.iter().chain(other.keys.iter())).shortened();
        }
    }

    /// Without the events and channels that are turned off.
    pub(super) fn within(&self, flags: EventFlags) -> Self {
        let sent_if = |has_channel: bool| if has_channel { flags.events() } else { 0 };
        let mut allowed = self.clone();
        for it in &mut allowed.0 {
            it.of_all &= sent_if(flags.by_event());
            it.of_keys &= sent_if(flags.by_key());
        }
        allowed
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for it in &self.0 {
            out.extend(it.of_all.to_le_bytes());
            out.extend(it.of_keys.to_le_bytes());
            it.keys.write(out);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut interests = Self::default();
        for it in &mut interests.0 {
            (it.of_all, it.of_keys) = (reader.u64()?, reader.u64()?);
            it.keys = Prefixes::read(reader)?;
        }
        Ok(interests)
    }
}
