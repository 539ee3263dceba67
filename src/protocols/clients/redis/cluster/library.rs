//! What client libraries need of a cluster, where their needs conflict.

use crate::clients::connected::Profile;

/// A client's library, by the name that it has given with CLIENT SETINFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// As phpredis, which crashes at a redirect from a primary without replicas.
    Unnamed,
    /// With `ReadFrom.REPLICA`, it fails every read from a primary without replicas.
    Lettuce,
    /// go-redis, Jedis and redis-py, which do not subscribe again when a slot moves.
    KeepsSubscriptions,
    /// It moves subscriptions by its own map, and loses those whose slots move to a primary that it knows.
    Redisson,
    /// It scatters a batch over all shards if one is gone, and relies on redirects to restore the order.
    Glide,
    Other,
}

impl Library {
    pub fn of(profile: &Profile) -> Self {
        let labels = profile.labels.borrow();
        let is = |name: &&str| labels.library.starts_with(name.as_bytes());
        if is(&"Lettuce") || labels.name.starts_with(b"lettuce#") {
            Self::Lettuce
        } else if ["go-redis", "jedis", "redis-py"].iter().any(is) {
            Self::KeepsSubscriptions
        } else if is(&"Glide") {
            Self::Glide
        } else if labels.library.is_empty() {
            // Redisson gives no name either, but pings each new connection.
            if labels.began_with_ping {
                Self::Redisson
            } else {
                Self::Unnamed
            }
        } else {
            Self::Other
        }
    }

    /// Whether a sharded subscription should end when its slot moves. Otherwise it keeps working.
    pub fn resubscribes(self) -> bool {
        matches!(self, Self::Unnamed | Self::Glide | Self::Other)
    }
}
