//! Which keys a connection may be told of, by key events and by tracking with BCAST.

use std::cell::OnceCell;

use super::channels::KEYSPACE;
use crate::auth::{Identity, Scope};
use crate::cluster::key_events::KeyEvent;
use crate::cluster::pubsub::Topic;
use crate::namespace::Namespace;
use crate::redis::cluster::Routing;
use crate::redis::cluster::scope::Standby;

#[derive(Debug)]
pub struct Audience {
    /// Who asked for them. The connection is closed if its caller may no longer read as much.
    pub(super) reader: Identity,
    /// Only on a cluster port.
    pub(super) shard: Option<Routing>,
    /// Takes the place of the shard.
    pub standby: OnceCell<Standby>,
}

impl Audience {
    pub(super) fn may_read(&self, database: u8, key: &[u8]) -> bool {
        let reader = &self.reader;
        reader.scopes.contains(Scope::Read)
            || reader.may(Scope::Read, &Namespace::of_database(database.into()), key)
    }

    /// Whether it gets a message on this channel: an `event`, or else one that a client has published.
    pub(super) fn hears(&self, topic: Topic, channel: &[u8], event: Option<KeyEvent<'_>>) -> bool {
        let Some(KeyEvent { database, key, .. }) = event else {
            return self.may_read(0, channel);
        };
        let names_key = topic == Topic::Channel && channel.starts_with(KEYSPACE);
        self.may_read(database, key)
            && match self.standby.get() {
                Some(standby) => standby.announces(key),
                None => self
                    .shard
                    .as_ref()
                    .is_none_or(|it| it.announces(key, names_key)),
            }
    }
}
