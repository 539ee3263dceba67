//! What can happen to a key, in the words of Redis's keyspace notifications.
//! [`cluster::key_events`](crate::cluster::key_events) announces them.
//!
//! A change lists its events in the item that it makes. They follow that item through drafts, groups and
//! delegation, so a discarded run takes them along.

use std::fmt;

/// Declares [`Event`] from rows of a class's letter in [`EventFlags`], and its events.
macro_rules! events {
    ($($class:literal: $($event:ident = $name:literal),+;)+) => {
        /// The positions are sent, so a new event goes last.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Event {
            $($($event,)+)+
        }

        impl Event {
            pub const ALL: &[Self] = &[$($(Self::$event,)+)+];

            pub const fn name(self) -> &'static str {
                match self {
                    $($(Self::$event => $name,)+)+
                }
            }

            fn class(self) -> u8 {
                match self {
                    $($(Self::$event)|+ => $class,)+
                }
            }
        }
    };
}

events! {
    b'g': Del = "del", Expire = "expire", Persist = "persist", RenameFrom = "rename_from",
        RenameTo = "rename_to", CopyTo = "copy_to";
    b'$': Set = "set", Setrange = "setrange", Incrby = "incrby", Incrbyfloat = "incrbyfloat",
        Append = "append", Setbit = "setbit", Pfadd = "pfadd";
    b'l': Lpush = "lpush", Rpush = "rpush", Lpop = "lpop", Rpop = "rpop", Linsert = "linsert",
        Lset = "lset", Lrem = "lrem", Ltrim = "ltrim";
    b's': Sadd = "sadd", Srem = "srem", Spop = "spop", Sinterstore = "sinterstore",
        Sunionstore = "sunionstore", Sdiffstore = "sdiffstore";
    b'h': Hset = "hset", Hincrby = "hincrby", Hincrbyfloat = "hincrbyfloat", Hdel = "hdel";
    b'z': Zadd = "zadd", Zincr = "zincr", Zrem = "zrem", Zremrangebyscore = "zremrangebyscore",
        Zremrangebyrank = "zremrangebyrank", Zremrangebylex = "zremrangebylex", Zpopmin = "zpopmin",
        Zpopmax = "zpopmax", Zinterstore = "zinterstore", Zunionstore = "zunionstore",
        Zdiffstore = "zdiffstore", Zrangestore = "zrangestore";
    b'x': Expired = "expired";
    b'e': Evicted = "evicted";
}

const _: () = assert!(Event::ALL.len() <= u64::BITS as usize);

impl Event {
    pub const fn named(name: &str) -> Option<Self> {
        let mut index = 0;
        while index < Self::ALL.len() {
            if Self::ALL[index].name().eq_ignore_ascii_case(name) {
                return Some(Self::ALL[index]);
            }
            index += 1;
        }
        None
    }

    /// The inverse of `as u8`.
    pub fn of_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// Its place in a set of events.
    pub fn bit(self) -> u64 {
        1 << self as u8
    }
}

/// The events of one write of a key, in their order. The first few take no allocation, because they
/// are noted whether or not anybody listens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    first: [Option<Event>; 8],
    #[allow(clippy::box_collection, reason = "every write moves this around")]
    rest: Option<Box<Vec<Event>>>,
}

impl Events {
    #[inline]
    pub fn of(event: Option<Event>) -> Self {
        let mut events = Self::default();
        events.first[0] = event;
        events
    }

    /// Those of a write that stores a value.
    #[inline]
    pub fn of_put(sets_expiry: bool) -> Self {
        let mut events = Self::of(Some(Event::Set));
        events.first[1] = sets_expiry.then_some(Event::Expire);
        events
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.first[0].is_none()
    }

    #[inline]
    pub fn push(&mut self, event: Event) {
        match self.first.iter_mut().find(|place| place.is_none()) {
            Some(place) => *place = Some(event),
            None => self.rest.get_or_insert_default().push(event),
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Event> {
        let rest = self.rest.as_deref().into_iter().flatten();
        self.first.iter().flatten().chain(rest).copied()
    }
}

impl FromIterator<Event> for Events {
    fn from_iter<I: IntoIterator<Item = Event>>(all: I) -> Self {
        let mut events = Self::default();
        all.into_iter().for_each(|event| events.push(event));
        events
    }
}

/// The letters of [`EventFlags`]. The positions are sent and stored. No event has the class `t` or
/// `d`, but `A` includes them.
const LETTERS: &[u8] = b"g$lshzxetdKE";

/// The bits of the classes for which `A` stands.
const ALL_CLASSES: u16 = (1 << 10) - 1;

/// Which events are sent, and on which channels: the value of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventFlags(pub u16);

impl EventFlags {
    /// `None` if `text` has another letter.
    pub fn parse(text: &str) -> Option<Self> {
        let bits_of = |letter| match letter {
            b'A' => Some(ALL_CLASSES),
            _ => Some(1 << LETTERS.iter().position(|&it| it == letter)?),
        };
        let bits = (text.bytes()).try_fold(0, |bits, letter| Some(bits | bits_of(letter)?));
        bits.map(Self)
    }

    fn has(self, letter: u8) -> bool {
        let position = LETTERS.iter().position(|&it| it == letter);
        position.is_some_and(|position| self.0 & 1 << position != 0)
    }

    /// Whether events go to the channel of their key.
    pub fn by_key(self) -> bool {
        self.has(b'K')
    }

    /// Whether events go to the channel of their name.
    pub fn by_event(self) -> bool {
        self.has(b'E')
    }

    /// The [bits](Event::bit) of the events that are sent.
    pub fn events(self) -> u64 {
        let has_channel = self.by_key() || self.by_event();
        let sent = (Event::ALL.iter()).filter(|event| has_channel && self.has(event.class()));
        sent.fold(0, |bits, event| bits | event.bit())
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if self.0 & ALL_CLASSES == ALL_CLASSES {
            f.write_str("A")?;
            rest.0 &= !ALL_CLASSES;
        }
        let mut letters = LETTERS.iter().filter(|&&letter| rest.has(letter));
        letters.try_for_each(|&letter| write!(f, "{}", char::from(letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_shown_as_redis_shows_them() {
        for (given, shown) in [("", ""), ("Egx", "gxE"), ("KEA", "AKE"), ("EE$", "$E")] {
            assert_eq!(EventFlags::parse(given).unwrap().to_string(), shown);
        }
        assert_eq!(["En", "Km", "E x"].map(EventFlags::parse), [None; 3]);
    }

    #[test]
    fn flags_without_a_kind_of_channel_send_nothing() {
        let events = |text| EventFlags::parse(text).unwrap().events();
        assert_eq!((events("A"), events("Kx")), (0, Event::Expired.bit()));
    }

    #[test]
    fn many_events_keep_their_order() {
        let events = Events::from_iter(Event::ALL.iter().copied());
        assert_eq!(Vec::from_iter(events.iter()), Event::ALL);
    }
}
