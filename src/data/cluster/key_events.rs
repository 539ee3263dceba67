//! Key events: tells subscribers once what has happened to a key.
//!
//! ```text
//!  a core with subscribers ── Notice ──► Listeners of every core ─► Interests ─┐
//!                                                                             ▼
//!  the write's coordinator: decide ─► stage its events ─► commit ─► KeyEvents ─► pub/sub
//! ```
//!
//! **Writes.** Only the coordinator announces a write, and only its committed run. The command has named
//! the events ([`Made::events`]). A key's events all leave through its core, so that they keep their order. The core that has
//! committed a transaction hands them over before it does anything else with those keys.
//!
//! **Expiry** is a conditional write while somebody listens. Owners keep an expired value, and take turns
//! to replace it with a tombstone (`coordinator::expiry`). The conditional write that replaces such a
//! value announces it, and only one can. An owner that announced what it reaps would be silent while it
//! is dead, and after a stall it would end a key whose renewal it has missed.

mod interests;
mod listeners;

pub use interests::Interests;
pub use listeners::{Choice, Listeners, Notice};

use std::collections::BTreeMap;

use super::pubsub::{Message, MessageKind, Messages};
use crate::clock::UnixMs;
use crate::commands::change::Made;
use crate::commands::{Action, Command, Event, EventFlags, Events};
use crate::hash::{CoreCount, CoreId, KeyHash};
use crate::namespace::{Namespace, in_database};
use crate::store::Resident;

/// The events that a core has yet to publish may take so many bytes. Further ones are dropped.
const QUEUE_BYTES_MAX: usize = 2 << 20;

/// For so long, expiries wait for a last listener that has gone: it may only be reconnecting.
const RECONNECT_MS: u64 = 5_000;

/// An event of a key in a Redis database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyEvent<'a> {
    pub event: Event,
    pub database: u8,
    pub key: &'a [u8],
    /// Those of its coordinator. They say on which channels it goes out.
    pub flags: EventFlags,
}

impl<'a> KeyEvent<'a> {
    /// `None` for another message, or an event of a later release.
    pub fn of(message: Message<'a>) -> Option<Self> {
        let (MessageKind::KeyEvent, &[event, database, low, high]) =
            (message.kind, message.payload)
        else {
            return None;
        };
        Some(Self {
            event: Event::of_number(event)?,
            database,
            key: message.channel,
            flags: EventFlags(u16::from_le_bytes([low, high])),
        })
    }

    fn push_to(self, messages: &mut Messages) {
        let [low, high] = self.flags.0.to_le_bytes();
        messages.push(Message {
            kind: MessageKind::KeyEvent,
            channel: self.key,
            payload: &[self.event as u8, self.database, low, high],
        });
    }
}

/// Which events the cluster's subscribers want, and those that one core has yet to publish.
#[derive(Debug, Default)]
pub struct KeyEvents {
    /// `None` while nobody listens.
    wanted: Option<Box<Interests>>,
    flags: EventFlags,
    /// What was wanted before, and until when it holds back expiries.
    former: Option<(Box<Interests>, UnixMs)>,
    queue: Messages,
    /// Its core, unless that publishes the events of all keys.
    place: Option<(CoreId, CoreCount)>,
    /// The committed events of other cores' keys.
    of_others: BTreeMap<CoreId, Messages>,
    dropped: u64,
}

/// What becomes of a value that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    Unwanted,
    /// Its listener may come back.
    Awaited,
    Wanted,
}

impl KeyEvents {
    /// Announces what the flags allow of the subscribers' interests from now on.
    pub(super) fn listen(&mut self, flags: EventFlags, interests: &Interests, now: UnixMs) {
        let wanted = Some(Box::new(interests.within(flags))).filter(|it| !it.is_empty());
        self.former.take_if(|(_, until)| *until <= now);
        if self.wanted != wanted
            && let Some(mut former) = self.wanted.take()
        {
            (self.former.iter()).for_each(|(earlier, _)| former.add(earlier));
            self.former = Some((former, UnixMs(now.0 + RECONNECT_MS)));
        }
        self.former
            .take_if(|_| flags.events() & Event::Expired.bit() == 0);
        (self.wanted, self.flags) = (wanted, flags);
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.wanted.is_some()
    }

    /// Whether the event is wanted of any key.
    pub(super) fn wants_any(&self, event: Event) -> bool {
        (self.wanted.as_ref()).is_some_and(|wanted| wanted.events() & event.bit() != 0)
    }

    /// Whether [`KeyEvents::expiry`] has to be asked.
    #[inline]
    pub(super) fn follows_expiries(&self, now: UnixMs) -> bool {
        self.wants_any(Event::Expired) || self.former.as_ref().is_some_and(|it| now < it.1)
    }

    pub(super) fn expiry(&self, stored: &[u8], now: UnixMs) -> Expiry {
        let has_key = |interests: &Interests| {
            in_database(stored).is_some_and(|(it, key)| interests.has(it, key, Event::Expired))
        };
        match &self.former {
            _ if self.wanted.as_deref().is_some_and(has_key) => Expiry::Wanted,
            Some((former, until)) if now < *until && has_key(former) => Expiry::Awaited,
            _ => Expiry::Unwanted,
        }
    }

    /// Adds the events of a write to those that wait for its commit. `replaced` is the key's newest
    /// item, unless that is `staged` too.
    #[inline]
    pub(super) fn stage(
        &self,
        staged: &mut Messages,
        (stored, replaced): (&[u8], impl FnOnce() -> Option<Resident>),
        made: &Made<'_>,
        now: UnixMs,
    ) {
        if !self.is_on() {
            return;
        }
        let before = replaced().is_some_and(|item| item.is_expired_value(now));
        // Such a value is stored as a tombstone.
        let after = made.value.is_some()
            && made.expires_at.is_some_and(|at| at <= now)
            && made.events.iter().next_back() != Some(Event::Del);
        let [before, after] = [before, after].map(|it| it.then_some(Event::Expired));
        let events = before.into_iter().chain(made.events.iter()).chain(after);
        self.select(stored, events)
            .for_each(|it| it.push_to(staged));
    }

    /// Queues the staged events of a write that is committed.
    #[inline]
    pub(super) fn commit(&mut self, staged: &Messages) {
        if !staged.is_empty() {
            (staged.iter().filter_map(KeyEvent::of)).for_each(|event| self.route(event));
        }
    }

    fn route(&mut self, event: KeyEvent<'_>) {
        let other = self.place.and_then(|(own, cores)| {
            let stored = Namespace::of_database(event.database.into()).stored(event.key);
            Some(KeyHash::of(&stored).partition().core(cores)).filter(|&it| it != own)
        });
        match other {
            Some(core) => event.push_to(self.of_others.entry(core).or_default()),
            None => self.enqueue(event),
        }
    }

    /// From now on, the events of other cores' keys wait for [`KeyEvents::take_of_others`].
    pub fn place_on(&mut self, core: CoreId, cores: CoreCount) {
        self.place = Some((core, cores));
    }

    #[inline]
    pub fn has_of_others(&self) -> bool {
        !self.of_others.is_empty()
    }

    pub fn take_of_others(&mut self) -> BTreeMap<CoreId, Messages> {
        std::mem::take(&mut self.of_others)
    }

    /// Queues events that a core has handed over.
    pub fn take_over(&mut self, events: &Messages) {
        (events.iter().filter_map(KeyEvent::of)).for_each(|event| self.enqueue(event));
    }

    /// Queues the events of a plain write that has succeeded.
    pub(super) fn commit_plain(&mut self, command: &Command<'_>) {
        let events = match command.action {
            Action::Put { expires_at, .. } => Events::of_put(expires_at.is_some()),
            _ => Events::of(Some(Event::Del)),
        };
        events.iter().for_each(|it| self.announce(command.key, it));
    }

    pub(super) fn announce(&mut self, stored: &[u8], event: Event) {
        let selected = self.select(stored, [event].into_iter()).next();
        selected.into_iter().for_each(|event| self.enqueue(event));
    }

    fn select<'k>(
        &self,
        stored: &'k [u8],
        events: impl Iterator<Item = Event>,
    ) -> impl Iterator<Item = KeyEvent<'k>> {
        let place = self.wanted.as_ref().zip(in_database(stored));
        events.filter_map(move |event| {
            let (wanted, (database, key)) = place?;
            wanted.has(database, key, event).then_some(KeyEvent {
                event,
                database,
                key,
                flags: self.flags,
            })
        })
    }

    fn enqueue(&mut self, event: KeyEvent<'_>) {
        match self.queue.size() < QUEUE_BYTES_MAX {
            true => event.push_to(&mut self.queue),
            false => self.dropped += 1,
        }
    }

    /// Whether events that can wait should, to leave room for those of writes.
    pub(super) fn is_crowded(&self) -> bool {
        self.queue.size() > QUEUE_BYTES_MAX / 2
    }

    pub(super) fn count_dropped(&mut self, events: u64) {
        self.dropped += events;
    }

    /// How many events were wanted, but not queued.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// How many wait for [`KeyEvents::take`].
    #[inline]
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The events to publish, in the order of their commits.
    pub fn take(&mut self) -> Messages {
        std::mem::take(&mut self.queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMs = UnixMs(1_000);

    fn listening() -> (KeyEvents, EventFlags) {
        let (mut events, flags) = (KeyEvents::default(), EventFlags::parse("Egx").unwrap());
        events.listen(flags, &Interests::everything(), NOW);
        (events, flags)
    }

    #[test]
    fn a_full_queue_counts_what_it_drops() {
        let (mut events, _) = listening();
        (0..5_000).for_each(|_| events.announce(&[b'k'; 1_000], Event::Del));
        let queued = events.take();
        assert!(queued.size() < QUEUE_BYTES_MAX + 2_000);
        assert_eq!(queued.len() as u64 + events.dropped(), 5_000);
    }

    #[test]
    fn expiries_wait_a_while_for_a_listener_that_has_gone() {
        let (mut events, flags) = listening();
        assert_eq!(events.expiry(b"k", NOW), Expiry::Wanted);
        events.listen(flags, &Interests::default(), NOW);
        assert_eq!(events.expiry(b"k", NOW), Expiry::Awaited);
        assert!(!events.follows_expiries(UnixMs(NOW.0 + RECONNECT_MS)));
    }
}
