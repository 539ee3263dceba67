//! Channel names, and who may use which.
//!
//! As in Redis, channels belong to no database. So a channel is authorized as the key of the same
//! name in database 0, whichever database its client has selected.

use crate::auth::{Identity, Scope};
use crate::bytes::{Malformed, Reader, put_part};
use crate::cluster::pubsub::{CHANNEL_BYTES_MAX, Message, MessageKind, Topic};
use crate::keyspace::glob::literal_len;
use crate::namespace::Namespace;
use crate::redis::parser::Args;
use crate::redis::reply::Error;
use crate::telemetry::refusals::Refusal;

/// How the channels of key events begin. A database, `__:` and a key or an event follow.
pub const KEYSPACE: &[u8] = b"__keyspace@";
pub const KEYEVENT: &[u8] = b"__keyevent@";

/// The channel on which a RESP2 connection gets redirected invalidations.
pub const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

/// Checks the length of a channel name or pattern.
///
/// # Errors
///
/// If it is too long.
pub fn check(name: &[u8]) -> Result<&[u8], Error> {
    match name.len() {
        ..=CHANNEL_BYTES_MAX => Ok(name),
        _ => Err(Error::new(format!(
            "a channel name or pattern is limited to {CHANNEL_BYTES_MAX} bytes"
        ))),
    }
}

/// Whether a subscription is meant for Redis's keyspace notifications. `*` is not, but `__key*` is.
pub fn is_for_keyspace_events(topic: Topic, name: &[u8]) -> bool {
    name.starts_with(b"__keyspace")
        || name.starts_with(b"__keyevent")
        || topic == Topic::Pattern && name[..literal_len(name)] == *b"__key"
}

/// Whether a subscription can match a channel that begins with `head`, as far as its start tells.
pub fn may_begin_with(topic: Topic, name: &[u8], head: &[u8]) -> bool {
    let literal = &name[..literal_len(name)];
    match topic {
        Topic::Channel => name.starts_with(head),
        Topic::Pattern => literal.starts_with(head) || literal != name && head.starts_with(literal),
        Topic::ShardChannel => false,
    }
}

pub fn may_carry_events(topic: Topic, name: &[u8]) -> bool {
    may_begin_with(topic, name, KEYSPACE) || may_begin_with(topic, name, KEYEVENT)
}

/// Whether the node itself sends on the channel, so that an [`Audience`](super::audience::Audience) has
/// to check each message.
pub fn is_filtered(topic: Topic, name: &[u8]) -> bool {
    may_carry_events(topic, name) || topic == Topic::Channel && name == INVALIDATIONS
}

/// Whoever may read some keys may subscribe to their events and invalidations.
pub fn may_subscribe(caller: &Identity, topic: Topic, name: &[u8]) -> bool {
    may_read(caller, topic, name) || name.starts_with(b"__") && is_filtered(topic, name)
}

pub fn may_publish(caller: &Identity, channel: &[u8]) -> bool {
    caller.may(Scope::Write, &Namespace::DEFAULT, channel)
}

/// The channels and keys that a script's caller may use. The default is all.
#[derive(Clone, Debug, Default)]
pub struct Publisher(Option<Box<Identity>>);

impl Publisher {
    pub fn of(caller: Option<&Identity>) -> Self {
        let restricted = caller.filter(|caller| {
            !caller.scopes.contains(Scope::Write) || !caller.scopes.contains(Scope::Read)
        });
        Self(restricted.cloned().map(Box::new))
    }

    /// Appends it, for an owner that runs a script in this node's place.
    pub fn put(&self, out: &mut Vec<u8>) {
        let mut scopes = Vec::new();
        self.0.iter().for_each(|it| it.put_scopes(&mut scopes));
        put_part(out, &scopes);
    }

    /// The inverse of [`Publisher::put`].
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self(match reader.part()? {
            [] => None,
            scopes => Some(Box::new(Identity::of_scopes(Reader(scopes))?)),
        }))
    }

    /// The caller, unless it may read and write all keys.
    pub fn restricted(&self) -> Option<&Identity> {
        self.0.as_deref()
    }

    /// # Errors
    ///
    /// If it may not publish to `channel`.
    pub fn check(&self, channel: &[u8]) -> Result<(), Error> {
        match self.0.as_ref().is_none_or(|it| may_publish(it, channel)) {
            true => Ok(()),
            false => Err(
                Error::coded("NOPERM", "this identity may not publish to that channel")
                    .refused(Refusal::ForbiddenWrite),
            ),
        }
    }
}

/// A pattern needs the scope for everything that begins like it.
pub fn may_read(caller: &Identity, topic: Topic, name: &[u8]) -> bool {
    let literal = match topic {
        Topic::Pattern => literal_len(name),
        _ => name.len(),
    };
    caller.may(Scope::Read, &Namespace::DEFAULT, &name[..literal])
}

/// Whether a caller with partial scopes may run the pub/sub command `name`.
#[cold]
pub fn is_within(caller: &Identity, name: &str, args: Args<'_>) -> bool {
    let may_subscribe = |topic| args.from(1).all(|it| may_subscribe(caller, topic, it));
    match name {
        "publish" | "spublish" => may_publish(caller, args.get(1)),
        "unsubscribe" | "punsubscribe" | "sunsubscribe" => true,
        "subscribe" => may_subscribe(Topic::Channel),
        "ssubscribe" => may_subscribe(Topic::ShardChannel),
        "psubscribe" => may_subscribe(Topic::Pattern),
        "pubsub" if args.len() > 2 => args.from(2).all(|it| may_read(caller, Topic::Pattern, it)),
        _ => may_read(caller, Topic::Pattern, b"*"),
    }
}

/// The message of a request that runs `command`: PUBLISH or SPUBLISH.
///
/// # Errors
///
/// If the channel's name is too long.
pub fn message<'a>(command: &str, args: Args<'a>) -> Result<Message<'a>, Error> {
    Ok(Message {
        kind: match command {
            "spublish" => MessageKind::Sharded,
            _ => MessageKind::Plain,
        },
        channel: check(args.get(1))?,
        payload: args.get(2),
    })
}
