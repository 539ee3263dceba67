//! What client libraries need of a cluster, where their needs conflict: one row for each library.
//!
//! A row follows from the name that a client gives with CLIENT SETINFO. Only Redisson's is a guess, so that
//! row alone must change no reply about keys or subscribers.

use crate::connected::Labels;

/// One row of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    /// What CLIENT LIST shows as `treated-as`.
    pub name: &'static str,
    /// The names that the library gives itself. A final `*` stands for any ending.
    aliases: &'static [&'static str],
    pub replicas: Replicas,
    pub rerouting: Rerouting,
    pub moved_subscription: MovedSubscription,
    /// Whether it asks only the shard of slot 0 for the number of subscribers. Others ask the shard that
    /// they subscribe at, or add up all shards.
    pub counts_at_first_shard: bool,
    /// Whether it learns of a new Sentinel primary by subscribing to the pattern `*`.
    pub hears_switch_by_pattern: bool,
    /// Whether it moves to the primary that any of its Sentinels has named last, so that all must agree.
    pub follows_every_sentinel: bool,
    /// The shortest pause in which a crowded node may close its connection. Only a library has one that always sends
    /// again what has got no reply.
    pub shedding_pause_ms: Option<u64>,
}

/// Where the map names replicas. A library that does not need them would read there, across a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicas {
    None,
    /// phpredis crashes at a redirect from a primary without replicas. redis-cli takes the address that
    /// it has asked for the node that is marked `myself`, so CLUSTER NODES shows a seed as a replica too.
    InSlots,
    /// With `ReadFrom.REPLICA`, Lettuce fails every read from a primary without replicas.
    InNodes,
}

/// How a client gets to a slot's new shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rerouting {
    Redirect,
    /// phpredis reads the whole map again only if it is sent to a replica. Sent to a shard that it does
    /// not know, it takes that for one without replicas, and crashes later. Other clients go on from the seed.
    RedirectBySeed,
    /// glide scatters a batch over all shards if one is gone, and relies on redirects to restore the order.
    RedirectAtOnce,
    /// Redisson reads the map on a timer, fails at a redirect to an address that it lacks, and loses
    /// subscriptions whose slots move to a primary that it knows.
    Standbys,
}

/// What becomes of a sharded subscription whose slot has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovedSubscription {
    /// It goes on working where it is.
    Kept,
    /// It ends once all nodes have the new map. The client subscribes again, and would get each message twice.
    Ended,
    /// It also ends as soon as the node drains. glide must be told before a redirect has it drop the
    /// shard, or it stalls in unsubscribing there.
    EndedAtDrain,
}

impl Library {
    /// The harmless row: it only redirects, and relies on nothing else that a client might do.
    pub const UNKNOWN: Self = Self {
        name: "unknown",
        aliases: &[],
        replicas: Replicas::None,
        rerouting: Rerouting::Redirect,
        moved_subscription: MovedSubscription::Kept,
        counts_at_first_shard: false,
        hears_switch_by_pattern: false,
        follows_every_sentinel: false,
        shedding_pause_ms: None,
    };
    /// Such as phpredis and redis-cli.
    pub const UNNAMED: Self = Self {
        name: "unnamed",
        replicas: Replicas::InSlots,
        rerouting: Rerouting::RedirectBySeed,
        ..Self::UNKNOWN
    };
    /// It gives no name either, but pings each new connection.
    pub const REDISSON: Self = Self {
        name: "redisson",
        rerouting: Rerouting::Standbys,
        follows_every_sentinel: true,
        ..Self::UNKNOWN
    };
    pub const GLIDE: Self = Self {
        name: "glide",
        aliases: &["Glide*"],
        rerouting: Rerouting::RedirectAtOnce,
        moved_subscription: MovedSubscription::EndedAtDrain,
        ..Self::UNKNOWN
    };
    /// CLIENT LIST has always shown it as unknown.
    const JEDIS: Self = Self {
        aliases: &["jedis*", "valkey-java*"],
        follows_every_sentinel: true,
        ..Self::UNKNOWN
    };
    const LETTUCE: Self = Self {
        name: "lettuce",
        aliases: &["Lettuce*"],
        replicas: Replicas::InNodes,
        hears_switch_by_pattern: true,
        shedding_pause_ms: Some(1),
        ..Self::UNKNOWN
    };
    pub const REDIS_PY: Self = Self {
        name: "redis-py",
        aliases: &["redis-py*", "valkey-py*"],
        counts_at_first_shard: true,
        ..Self::UNKNOWN
    };
    const IOREDIS: Self = Self {
        name: "ioredis",
        aliases: &["ioredis*", "iovalkey*"],
        // It fails the rest of a pipeline that has run in part, and TCP may stall within one.
        shedding_pause_ms: Some(25),
        moved_subscription: MovedSubscription::Ended,
        ..Self::UNKNOWN
    };
    const NODE_REDIS: Self = Self {
        name: "node-redis",
        aliases: &["node-redis*"],
        moved_subscription: MovedSubscription::Ended,
        ..Self::UNKNOWN
    };
    const RUEIDIS: Self = Self {
        name: "rueidis",
        aliases: &["rueidis*", "valkey"],
        moved_subscription: MovedSubscription::Ended,
        ..Self::UNKNOWN
    };

    const NAMED: [&Self; 7] = [
        &Self::JEDIS,
        &Self::GLIDE,
        &Self::LETTUCE,
        &Self::REDIS_PY,
        &Self::IOREDIS,
        &Self::NODE_REDIS,
        &Self::RUEIDIS,
    ];

    pub fn of(labels: &Labels) -> &'static Self {
        let is_given = |alias: &&str| match alias.strip_suffix('*') {
            Some(prefix) => labels.library.starts_with(prefix.as_bytes()),
            None => *labels.library == *alias.as_bytes(),
        };
        // Lettuce names the connections on which it reads the map, also in releases without SETINFO.
        if labels.name.starts_with(b"lettuce#") {
            return &Self::LETTUCE;
        }
        // So does ioredis with those on which it subscribes.
        if labels.name.starts_with(b"ioredis-cluster(ssubscriber)") {
            return &Self::IOREDIS;
        }
        match (labels.library.is_empty(), labels.began_with_ping) {
            (true, true) => &Self::REDISSON,
            (true, false) => &Self::UNNAMED,
            (false, _) => (Self::NAMED.into_iter())
                .find(|row| row.aliases.iter().any(is_given))
                .unwrap_or(&Self::UNKNOWN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_chooses_its_row_whatever_the_client_sends() {
        for (given, row) in [
            ("GlidePy", "glide"),
            ("Lettuce(spring-data-redis_v3.5)", "lettuce"),
            ("valkey-py", "redis-py"),
            ("valkey", "rueidis"),
            ("valkey-java", "unknown"),
            ("go-redis(,go1.26)", "unknown"),
        ] {
            let labels = Labels {
                library: given.as_bytes().into(),
                began_with_ping: true,
                ..Labels::default()
            };
            assert_eq!(Library::of(&labels).name, row);
        }
    }

    #[test]
    fn the_guessed_row_changes_only_the_topology() {
        let topology_of_unnamed = Library {
            name: Library::UNNAMED.name,
            replicas: Library::UNNAMED.replicas,
            rerouting: Library::UNNAMED.rerouting,
            follows_every_sentinel: false,
            ..Library::REDISSON
        };
        assert_eq!(topology_of_unnamed, Library::UNNAMED);
    }
}
