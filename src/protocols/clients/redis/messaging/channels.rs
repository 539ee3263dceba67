//! Channel names, and who may use which.
//!
//! As in Redis, channels belong to no database. So a channel is authorized as the key of the same
//! name in database 0, whichever database its client has selected.

use crate::auth::{Identity, Scope};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clients::keyspace::glob::literal_len;
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::Error;
use crate::cluster::pubsub::{CHANNEL_BYTES_MAX, Message, Topic};
use crate::namespace::Namespace;
use crate::telemetry::refusals::Refusal;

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
    let may_read_from = |first, topic| args.from(first).all(|it| may_read(caller, topic, it));
    match name {
        "publish" | "spublish" => may_publish(caller, args.get(1)),
        "unsubscribe" | "punsubscribe" | "sunsubscribe" => true,
        "subscribe" | "ssubscribe" => may_read_from(1, Topic::Channel),
        "psubscribe" => may_read_from(1, Topic::Pattern),
        "pubsub" if args.len() > 2 => may_read_from(2, Topic::Pattern),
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
        is_sharded: command == "spublish",
        channel: check(args.get(1))?,
        payload: args.get(2),
    })
}
