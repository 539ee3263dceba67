//! What a workload is, and the exchanges that it sends.

use std::sync::Arc;

use hypercache_perf::chance::Random;

use crate::exchanges::Exchanges;
use crate::protocol::Protocol;
use crate::resp::request;

/// No [`Draw::number`] is as large.
const NUMBERS_MAX: usize = 100_000;

/// What differs between the exchanges of a workload.
pub struct Draw {
    pub key: String,
    /// For choosing members of a collection.
    pub random: usize,
    /// Each exchange of a connection has its own, so that a write changes what the last one has left.
    pub number: usize,
}

/// Makes the Redis requests of one exchange, each encoded.
pub type Commands = Arc<dyn Fn(&Draw) -> Vec<Vec<u8>> + Send + Sync>;

/// When clients send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// As soon as they have the last reply.
    Eager,
    /// The same, but over a new connection each time.
    Reconnecting,
    /// So many exchanges a second.
    Fixed(u32),
}

/// What hypercache gets in place of the Redis requests, which Valkey still gets.
#[derive(Clone, Copy)]
pub struct Translation {
    pub protocol: Protocol,
    pub request: fn(&Draw) -> Vec<u8>,
    pub replies: usize,
}

#[derive(Clone)]
pub struct Workload {
    pub name: String,
    /// The exchanges of one round, over all connections.
    pub exchanges: usize,
    pub commands: Commands,
    pub translation: Option<Translation>,
    /// Whether Valkey's replicas get something of it.
    pub writes: bool,
    /// What gives a key its value beforehand.
    pub prepare: Option<Commands>,
    /// Whether a round removes the keys, so that they are prepared for each.
    pub removes_keys: bool,
    pub keys: usize,
    pub connections: usize,
    pub pace: Pace,
    pub is_tls: bool,
    /// The channel that clients subscribe to beforehand.
    pub channel: Option<&'static str>,
}

impl Workload {
    /// Eager clients on 100 connections, and 1,000 keys.
    pub fn reading(name: impl Into<String>, exchanges: usize, commands: Commands) -> Self {
        Self {
            name: name.into(),
            exchanges,
            commands,
            translation: None,
            writes: false,
            prepare: None,
            removes_keys: false,
            keys: 1000,
            connections: 100,
            pace: Pace::Eager,
            is_tls: false,
            channel: None,
        }
    }

    pub fn writing(name: impl Into<String>, exchanges: usize, commands: Commands) -> Self {
        Self::reading(name, exchanges, commands).with(|it| it.writes = true)
    }

    pub fn after(self, prepare: Commands) -> Self {
        self.with(|it| it.prepare = Some(prepare))
    }

    pub fn keys(self, keys: usize) -> Self {
        self.with(|it| it.keys = keys)
    }

    pub fn connections(self, connections: usize) -> Self {
        self.with(|it| it.connections = connections)
    }

    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// The exchanges of each connection in a round.
    pub fn per_connection(&self) -> usize {
        self.exchanges.div_ceil(self.connections)
    }

    /// The requests that prepare each key.
    pub fn preparation(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        let each = |prepare: &Commands, key| prepare(&self.draw(key, 0, 0));
        (0..self.keys).filter_map(move |key| Some(each(self.prepare.as_ref()?, key)))
    }

    /// Its Redis requests. If `replicas` is not 0, each exchange ends with a `WAIT` for so many.
    pub fn by_redis(&self, replicas: usize) -> Exchanges {
        let wait = (replicas > 0).then(|| request(["WAIT", &replicas.to_string(), "0"]));
        let replies = (self.commands)(&self.draw(0, 0, 0)).len() + usize::from(wait.is_some());
        let commands = Arc::clone(&self.commands);
        self.encoded(replies, move |draw| {
            // The same servers get the exchanges without `WAIT`, whose writes these must not repeat.
            let (key, number) = (draw.key.clone(), draw.number + replicas * NUMBERS_MAX);
            let mut requests = commands(&Draw {
                key,
                number,
                ..*draw
            });
            requests.extend(wait.clone());
            requests.concat()
        })
    }

    /// What hypercache gets, and in which protocol.
    pub fn for_nodes(&self) -> (Protocol, Exchanges) {
        match self.translation {
            Some(it) => (it.protocol, self.encoded(it.replies, it.request)),
            None => (Protocol::Resp, self.by_redis(0)),
        }
    }

    fn encoded(
        &self,
        replies: usize,
        encode: impl Fn(&Draw) -> Vec<u8> + Send + Sync + 'static,
    ) -> Exchanges {
        let workload = self.clone();
        let of_connection = move |index| workload.draws(index).iter().map(&encode).collect();
        Exchanges {
            of_connection: Arc::new(of_connection),
            replies,
        }
    }

    /// The keys of writes are dealt out to the connections, which share some only if there are too few. Each connection
    /// makes its draws twice with different numbers, because a write that changes nothing is not replicated.
    ///
    /// Reads use any key. If each core read only its own few keys, it would answer them all from hot copies.
    fn draws(&self, connection: usize) -> Vec<Draw> {
        let own = (connection % self.keys..self.keys).step_by(self.connections);
        let count = self.per_connection().next_multiple_of(own.len());
        let mut random = Random::new(connection as u64);
        let lap = Vec::from_iter(own.cycle().take(count).map(|own| {
            let any = random.below(1 << 30);
            let key = if self.writes {
                own
            } else {
                random.below(self.keys)
            };
            (key, any)
        }));
        let numbers = (connection..).step_by(self.connections);
        let draws = lap.iter().chain(&lap).zip(numbers);
        Vec::from_iter(draws.map(|(&(key, random), number)| self.draw(key, random, number)))
    }

    fn draw(&self, key: usize, random: usize, number: usize) -> Draw {
        Draw {
            key: format!("{}:{key:06}", self.name),
            random,
            number,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::table::all;

    #[test]
    fn writers_use_every_key_and_share_none_unless_they_must() {
        for workload in all().into_iter().filter(|it| it.writes) {
            let keys_of = |it| BTreeSet::from_iter(workload.draws(it).into_iter().map(|it| it.key));
            let dealt = Vec::from_iter((0..workload.connections).flat_map(keys_of));
            assert_eq!(dealt.len(), workload.keys.max(workload.connections));
            assert_eq!(BTreeSet::from_iter(dealt).len(), workload.keys);
        }
    }

    #[test]
    fn a_quarter_of_the_readers_use_most_keys() {
        let mget = all()
            .into_iter()
            .find(|it| it.name == "mget20-100")
            .unwrap();
        let draws = (0..mget.connections)
            .step_by(4)
            .flat_map(|it| mget.draws(it));
        assert!(BTreeSet::from_iter(draws.map(|it| it.key)).len() > mget.keys * 3 / 4);
    }

    #[test]
    fn a_round_removes_each_prepared_key_once() {
        let removing = Vec::from_iter(all().into_iter().filter(|it| it.removes_keys));
        assert!(!removing.is_empty());
        for it in removing {
            assert_eq!(it.per_connection() * it.connections, it.keys, "{}", it.name);
        }
    }
}
