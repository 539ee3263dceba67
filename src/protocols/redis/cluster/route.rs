//! Follows how one connection's requests agree with the slot map.
//!
//! A request that comes to the wrong shard is served. `MOVED` only makes a client refresh its map, and
//! begins once such requests have come to a core for its [patience](CurrentMap::patience) under one map. By then
//!
//! - a node that has stopped has left the map, so a client that found that out first is not sent back;
//! - every node knows that this one takes no clients, so none sends the client here again.
//!
//! Then a request that comes [alone](RequestContext::Alone) is redirected. Several clients hand a redirect within
//! a pipeline to the application, as an error, so only a draining node redirects those, after twice the time. But
//! later requests for the same partition follow a redirect in any case: if they were served, they would overtake it.
//!
//! glide is the exception. Without a connection to a shard it sends each command to a random one, and fails if
//! redirected back. So it is sent to the slot's [stand-in](SlotMap::stand_in) at once.

use std::rc::Rc;
use std::time::Duration;

use super::library::{MovedSubscription, Rerouting};
use super::map::Shard;
use super::{CurrentMap, Library, SlotMap};
use crate::hash::{PartitionId, Placement};
use crate::keyspace::partition_set::PartitionSet;
use crate::redis::reply::Error;
use crate::slot::slot_of;
use crate::telemetry::protocols::Route;

/// The kinds of cluster port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// All cores share it.
    Seed,
    /// One core has it to itself.
    OfCore,
    /// Like the seed, but never a shard's own.
    Spare,
}

impl Port {
    /// Whether this kind of port is no shard's own.
    pub(super) fn is_replica(self, map: &SlotMap) -> bool {
        match self {
            Self::Seed => map.is_per_core(),
            Self::OfCore => !map.is_per_core(),
            Self::Spare => true,
        }
    }
}

/// The state of a connection to a cluster port.
#[derive(Debug)]
pub struct Routing {
    pub current: Rc<CurrentMap>,
    pub(super) port: Port,
    /// How often the layout of the map had changed when the client connected.
    pub(super) opened_after: u64,
    /// The map with standbys at that time. Redisson keeps it for some seconds after the node is back.
    pub(super) opened_under: Option<Rc<SlotMap>>,
    /// After READONLY. A client at the seed then takes it for a replica.
    pub is_read_only: bool,
    moved: Option<Box<Moved>>,
}

/// The partitions that a client was redirected for under one map.
#[derive(Debug)]
struct Moved {
    generation: u64,
    partitions: PartitionSet,
}

/// What a request comes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestContext {
    Alone,
    /// It is part of a pipeline, or begins a transaction.
    Pipeline,
    /// It goes on with a transaction. That stays where its first key was taken.
    Transaction,
}

impl Routing {
    pub fn new(current: Rc<CurrentMap>, port: Port) -> Self {
        let may_stand_by = port.is_replica(&current.map.borrow());
        Self {
            opened_under: current.failovers().filter(|_| may_stand_by),
            opened_after: current.layout_changes(),
            current,
            port,
            is_read_only: false,
            moved: None,
        }
    }

    fn is_of_core(&self) -> bool {
        self.port == Port::OfCore
    }

    /// Whether the client can be sent to other shards.
    pub fn redirects(&self) -> bool {
        self.current.map.borrow().routes
    }

    /// Calls `act` with the map, and the shard that this connection has arrived at.
    pub fn with_map<R>(&self, act: impl FnOnce(&SlotMap, Option<&Shard>) -> R) -> R {
        let map = &*self.current.map.borrow();
        let mut shards = map.shards.iter();
        act(map, shards.find(|it| it.has(map.me, self.current.core)))
    }

    /// Whether to end a client's subscriptions that have moved. Most then ask other nodes for the map.
    pub fn ends_subscriptions(&self, library: &Library) -> bool {
        let has_spread = self.current.has_spread.get();
        match library.moved_subscription {
            MovedSubscription::Kept => false,
            MovedSubscription::Ended => has_spread,
            MovedSubscription::EndedAtDrain => has_spread || self.current.map.borrow().is_draining,
        }
    }

    /// A subscription works at any shard.
    ///
    /// # Errors
    ///
    /// A redirect, if this node drains and has already ended such subscriptions.
    pub fn admit_subscription(&self, channel: &[u8], library: &Library) -> Result<(), Error> {
        let map = self.current.map.borrow();
        let slot = slot_of(channel);
        let (entry, shard) = map.entry(PartitionId::of_slot(slot));
        match map.is_draining && entry.may_redirect && self.ends_subscriptions(library) {
            true => Err(self.redirect(slot, shard, library)),
            false => Ok(()),
        }
    }

    /// Whether a channel's slot has left this shard, and not only while the node is behind.
    pub fn has_lost(&self, channel: &[u8]) -> bool {
        let CurrentMap { core, cores, .. } = *self.current;
        let map = self.current.map.borrow();
        let partition = PartitionId::of_slot(slot_of(channel));
        let (entry, shard) = map.entry(partition);
        let is_gone = match map.is_draining {
            // The client must not be able to subscribe here again.
            true => entry.may_redirect,
            false => !entry.is_own,
        };
        shard.node != map.me
            && is_gone
            && self.current.formerly_own.borrow().contains(partition)
            && (!map.is_per_core() || self.is_of_core() && partition.core(cores) == core)
    }

    /// Tells how far a request is from its key; `None` if slots do not say.
    ///
    /// # Errors
    ///
    /// The redirect, if one is due.
    #[inline]
    pub fn route(
        &mut self,
        key: &[u8],
        context: RequestContext,
        now: impl FnOnce() -> Duration,
        library: impl Fn() -> &'static Library,
    ) -> Result<Option<Route>, Error> {
        let CurrentMap {
            core,
            cores,
            mut patience,
            ..
        } = *self.current;
        let map = &*self.current.map.borrow();
        if !map.routes {
            return Ok(None);
        }
        let slot = slot_of(key);
        let partition = PartitionId::of_slot(slot);
        if self.current.direct.borrow().contains(partition) {
            return Ok(Some(Route::Direct));
        }
        let (entry, shard) = map.entry(partition);
        let may_stay = || {
            self.is_read_only && self.port == Port::Seed && map.is_per_core()
                || (self.port.is_replica(map) || shard.is_far)
                    && library().rerouting == Rerouting::Standbys
        };
        if !shard.has(map.me, core) && entry.may_redirect && !may_stay() {
            let library = library();
            if library.rerouting == Rerouting::RedirectAtOnce
                && context != RequestContext::Transaction
                && let Some(stand_in) = map.stand_in(entry)
            {
                if !stand_in.has(map.me, core) {
                    return Err(self.redirect(slot, stand_in, library));
                }
                // Outlasts glide's reconnect backoff.
                patience *= 2;
            }
            let waited = self.current.note_misrouted(now());
            let generation = self.current.generation();
            self.moved.take_if(|it| it.generation != generation);
            let follows = self
                .moved
                .as_ref()
                .is_some_and(|it| it.partitions.contains(partition));
            let is_due = match context {
                RequestContext::Transaction => false,
                RequestContext::Alone => waited >= patience,
                RequestContext::Pipeline => follows || map.is_draining && waited >= 2 * patience,
            };
            if is_due {
                let partitions = PartitionSet::EMPTY;
                let known = self.moved.get_or_insert_with(|| {
                    Box::new(Moved {
                        generation,
                        partitions,
                    })
                });
                known.partitions.insert(partition);
                return Err(self.redirect(slot, shard, library));
            }
        }
        Ok(Some(match entry.is_stored {
            true if Placement::Slots.core(partition, cores) == core => Route::Direct,
            true => Route::OtherCore,
            false => Route::OtherNode,
        }))
    }

    #[cold]
    fn redirect(&self, slot: u16, shard: &Shard, library: &Library) -> Error {
        let is_new = self
            .current
            .latest_known
            .get()
            .is_some_and(|it| shard.process > it);
        let target = self.with_map(|_, own| match own {
            Some(own)
                if is_new
                    && library.rerouting == Rerouting::RedirectBySeed
                    && self.is_of_core() =>
            {
                format!("{}:{}", own.host, own.replica_port)
            }
            _ => format!("{}:{}", shard.host, shard.port),
        });
        Error::coded("MOVED", format!("{slot} {target}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::map::tests::{map_of, map_with};
    use super::*;
    use crate::cluster::zone::Zone;
    use crate::hash::{CoreCount, CoreId};

    fn current_map(heartbeat: Duration, map: SlotMap) -> Rc<CurrentMap> {
        let reads = Default::default();
        CurrentMap::new(CoreId::new(0), CoreCount::ONE, heartbeat, map, reads)
    }

    /// The second of the first redirect by node 0, while nodes 1 and 2 are behind in turn.
    fn redirected_at(drains_from: u16) -> Option<u16> {
        let map_at = |second: u16| {
            map_of(0, |index, node| {
                node.draining = index == 0 && second >= drains_from;
                node.takes_clients = index == 1 + second % 2;
            })
        };
        let heartbeat = Duration::from_secs(1);
        let current = current_map(heartbeat, map_at(0));
        let mut routing = Routing::new(Rc::clone(&current), Port::OfCore);
        (0..10).find(|&second| {
            current.set(map_at(second), true);
            let now = || heartbeat * u32::from(second);
            routing
                .route(b"key", RequestContext::Alone, now, || &Library::UNKNOWN)
                .is_err()
        })
    }

    /// Which of the requests that come to the wrong shard at these seconds are redirected. Each has a new connection.
    fn redirected(seconds: &[u64]) -> Vec<u64> {
        let map = map_of(0, |index, node| {
            (node.draining, node.takes_clients) = (false, index == 1);
        });
        let heartbeat = Duration::from_secs(1);
        let current = current_map(heartbeat, map);
        let is_redirected = |&second: &u64| {
            let now = || Duration::from_secs(second);
            let mut routing = Routing::new(Rc::clone(&current), Port::OfCore);
            routing
                .route(b"key", RequestContext::Alone, now, || &Library::UNKNOWN)
                .is_err()
        };
        seconds.iter().copied().filter(is_redirected).collect()
    }

    #[test]
    fn an_old_mistake_does_not_send_a_client_back_to_a_node_that_just_stopped() {
        assert_eq!(redirected(&[0, 1, 2, 60, 61, 62]), [2, 62]);
    }

    #[test]
    fn glide_is_sent_to_one_owner_other_than_the_shard_it_lost() {
        let routed_by = |me| {
            let map = map_of(me, |_, node| {
                (node.draining, node.takes_clients) = (false, true)
            });
            let named = map.entry(PartitionId::of_slot(slot_of(b"key"))).1.node;
            let current = current_map(Duration::from_secs(1), map);
            let routed = Routing::new(current, Port::OfCore).route(
                b"key",
                RequestContext::Alone,
                Duration::default,
                || &Library::GLIDE,
            );
            (named.0 != me).then_some((me, routed))
        };
        let (served, redirected): (Vec<_>, Vec<_>) =
            (0..3).filter_map(routed_by).partition(|(_, it)| it.is_ok());
        assert_eq!((served.len(), redirected.len()), (1, 1));
        let moved = Error::coded(
            "MOVED",
            format!("{} n{}:7001", slot_of(b"key"), served[0].0),
        );
        assert_eq!(format!("{:?}", redirected[0].1), format!("Err({moved:?})"));
    }

    #[test]
    fn redisson_may_stay_at_a_standby_until_it_reads_the_map() {
        let is_served = |port, library| {
            let map = map_of(0, |_, node| {
                (node.draining, node.takes_clients) = (false, true)
            });
            let heartbeat = Duration::from_secs(1);
            let current = current_map(heartbeat, map);
            let mut routing = Routing::new(current, port);
            (0..100).all(|step| {
                let now = || heartbeat * u32::from(step) / 10;
                routing
                    .route(&[step], RequestContext::Alone, now, || library)
                    .is_ok()
            })
        };
        for port in [Port::Seed, Port::Spare] {
            assert!(is_served(port, &Library::REDISSON));
            assert!(!is_served(port, &Library::UNKNOWN));
        }
        assert!(!is_served(Port::OfCore, &Library::REDISSON));
    }

    #[test]
    fn redisson_is_not_redirected_to_another_zone() {
        for (library, is_served) in [(&Library::REDISSON, true), (&Library::UNKNOWN, false)] {
            let map = map_with(0, true, |index, node| {
                node.zone = Zone::parse(&format!("z{index}")).unwrap()
            });
            let current = current_map(Duration::ZERO, map);
            let routed = Routing::new(current, Port::OfCore).route(
                b"key",
                RequestContext::Alone,
                Duration::default,
                || library,
            );
            assert_eq!(routed.is_ok(), is_served);
        }
    }

    #[test]
    fn a_client_that_sends_little_is_redirected_too() {
        assert_eq!(
            redirected(&[0, 60, 120, 180, 240, 300, 360, 420]),
            [180, 420]
        );
    }

    #[test]
    fn a_map_that_keeps_changing_puts_off_redirects_only_until_the_node_drains() {
        assert_eq!(redirected_at(u16::MAX), None);
        assert_eq!(redirected_at(0), Some(2));
        assert_eq!(redirected_at(5), Some(7));
    }
}
