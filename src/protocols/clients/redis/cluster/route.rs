//! Follows how one connection's requests agree with the slot map.
//!
//! A request that comes to the wrong shard is served. `MOVED` only makes a client refresh its map, and
//! begins once a connection has been wrong for [`PATIENCE_HEARTBEATS`] under one map. By then
//!
//! - a node that has stopped has left the map, so a client that found that out first is not sent back;
//! - every node knows that this one takes no clients, so none sends the client here again.
//!
//! A client that pauses as long has probably refreshed, so its next mistake begins a new wait.
//! A draining node cannot wait for a steady map, which a busy cluster may never have. Its later maps count as one.
//!
//! Then only a request that comes [alone](RequestContext::Alone) is redirected, because several clients hand
//! a redirect within a pipeline or transaction to the application, as an error. But later requests for the
//! same partition follow it in any case: if they were served, they would overtake it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::SlotMap;
use super::map::Shard;
use crate::clients::keyspace::partition_set::PartitionSet;
use crate::clients::redis::reply::Error;
use crate::clock::UnixMs;
use crate::hash::{CoreCount, CoreId, PartitionId, Placement};
use crate::slot::slot_of;
use crate::telemetry::protocols::Route;

/// A member is unresponsive after a heartbeat and a half, and hears of a change within a half.
const PATIENCE_HEARTBEATS: u32 = 2;

/// A client that is wrong again after so many pauses has not refreshed, and only sends little.
const PAUSES_MAX: u8 = 3;

/// For how long SCAN allows for a client that has not refreshed its map.
const STALE_MAP_MS: u64 = 300_000;

/// A core's slot map, which its connections share.
#[derive(Debug)]
pub struct CurrentMap {
    core: CoreId,
    cores: CoreCount,
    patience: Duration,
    /// With the number of times that it has changed.
    map: RefCell<(SlotMap, u64)>,
    /// The latest changes that took partitions from this node's listings, oldest first.
    unlisted: RefCell<Vec<Unlisted>>,
}

/// The partitions that one change of the map took from this node's listings.
#[derive(Debug)]
struct Unlisted {
    /// The number of changes before it.
    changes: u64,
    at: UnixMs,
    partitions: PartitionSet,
}

impl Unlisted {
    fn is_recent(&self, now: UnixMs) -> bool {
        now.0.saturating_sub(self.at.0) < STALE_MAP_MS
    }
}

impl CurrentMap {
    pub fn new(core: CoreId, cores: CoreCount, heartbeat: Duration, map: SlotMap) -> Rc<Self> {
        Rc::new(Self {
            core,
            cores,
            patience: heartbeat * PATIENCE_HEARTBEATS,
            map: RefCell::new((map, 0)),
            unlisted: RefCell::default(),
        })
    }

    pub fn set(&self, new: SlotMap, now: UnixMs) {
        let (map, changes) = &mut *self.map.borrow_mut();
        if *map == new {
            return;
        }
        let is_lost = |&it: &PartitionId| map.entry(it).0.is_listed && !new.entry(it).0.is_listed;
        let mut unlisted = self.unlisted.borrow_mut();
        unlisted.push(Unlisted {
            changes: *changes,
            at: now,
            partitions: PartitionId::all().filter(is_lost).collect(),
        });
        unlisted.retain(|it| it.is_recent(now) && it.partitions != PartitionSet::EMPTY);
        (*map, *changes) = (new, *changes + 1);
    }
}

/// The state of a connection to a cluster port.
#[derive(Debug)]
pub struct Routing {
    current: Rc<CurrentMap>,
    /// Whether the client has connected to the port of one core, and not to the seed.
    is_of_core: bool,
    /// How often the map had changed when the client connected.
    changes_before: u64,
    stale: Option<Box<Stale>>,
}

/// What is known of a client whose requests come to the wrong shard.
#[derive(Debug)]
struct Stale {
    /// The map that they disagree with, by its number of changes; `None` for any of a draining node.
    changes: Option<u64>,
    since: Duration,
    /// When the latest of them came.
    last: Duration,
    pauses: u8,
    /// The partitions that the client was redirected for.
    moved: PartitionSet,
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
    pub fn new(current: Rc<CurrentMap>, is_of_core: bool) -> Self {
        let changes_before = current.map.borrow().1;
        Self {
            current,
            is_of_core,
            changes_before,
            stale: None,
        }
    }

    /// Whether the client can be sent to other shards.
    pub fn redirects(&self) -> bool {
        self.current.map.borrow().0.routes
    }

    /// Calls `act` with the map, and the shard that this connection has arrived at.
    pub fn with_map<R>(&self, act: impl FnOnce(&SlotMap, Option<&Shard>) -> R) -> R {
        let (map, _) = &*self.current.map.borrow();
        let mut shards = map.shards.iter();
        act(map, shards.find(|it| it.has(map.me, self.current.core)))
    }

    /// The partitions that listings cover on this connection; `None` for all. Clients list every
    /// shard, and would otherwise find each key once per shard.
    pub fn listed(&self) -> Option<PartitionSet> {
        self.listed_or(|_| false)
    }

    /// The partitions that SCAN covers. It may repeat keys but must miss none, and the client may still
    /// have any map since it connected. So the partitions that this shard has lately lost count too.
    pub fn scanned(&self, now: UnixMs) -> Option<PartitionSet> {
        let unlisted = self.current.unlisted.borrow();
        let matters = |it: &&Unlisted| it.changes >= self.changes_before && it.is_recent(now);
        let lost = Vec::from_iter(unlisted.iter().filter(matters));
        self.listed_or(|partition| lost.iter().any(|it| it.partitions.contains(partition)))
    }

    fn listed_or(&self, is_added: impl Fn(PartitionId) -> bool) -> Option<PartitionSet> {
        let CurrentMap { core, cores, .. } = *self.current;
        self.with_map(|map, own| {
            let is_shard = self.is_of_core || own.is_some_and(|shard| shard.core.is_none());
            let is_listed = |&partition: &PartitionId| {
                (map.entry(partition).0.is_listed || is_added(partition))
                    && (!self.is_of_core || partition.core(cores) == core)
            };
            (map.routes && is_shard).then(|| PartitionId::all().filter(is_listed).collect())
        })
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
    ) -> Result<Option<Route>, Error> {
        let CurrentMap { core, cores, .. } = *self.current;
        let (map, changes) = &*self.current.map.borrow();
        if !map.routes {
            return Ok(None);
        }
        let slot = slot_of(key);
        let partition = PartitionId::of_slot(slot);
        let (entry, shard) = map.entry(partition);
        if !shard.has(map.me, core) && entry.may_redirect {
            let now = now();
            let changes = (!map.is_draining).then_some(*changes);
            self.stale.take_if(|stale| stale.changes != changes);
            let stale = self.stale.get_or_insert_with(|| Stale::new(changes, now));
            let has_waited = stale.has_waited(now, self.current.patience);
            let is_due = match context {
                RequestContext::Alone => has_waited,
                RequestContext::Pipeline => stale.moved.contains(partition),
                RequestContext::Transaction => false,
            };
            if is_due {
                stale.moved.insert(partition);
                return Err(moved(slot, shard));
            }
        }
        Ok(Some(match entry.is_stored {
            true if Placement::Slots.core(partition, cores) == core => Route::Direct,
            true => Route::OtherCore,
            false => Route::OtherNode,
        }))
    }
}

impl Stale {
    #[cold]
    fn new(changes: Option<u64>, since: Duration) -> Box<Self> {
        Box::new(Self {
            changes,
            since,
            last: since,
            pauses: 0,
            moved: PartitionSet::EMPTY,
        })
    }

    /// Records one more request at the wrong shard, and tells whether the wait is over.
    fn has_waited(&mut self, now: Duration, patience: Duration) -> bool {
        if now.saturating_sub(self.last) >= patience && self.pauses < PAUSES_MAX {
            (self.since, self.moved) = (now, PartitionSet::EMPTY);
            self.pauses += 1;
        }
        self.last = now;
        self.pauses == PAUSES_MAX || now.saturating_sub(self.since) >= patience
    }
}

#[cold]
fn moved(slot: u16, shard: &Shard) -> Error {
    Error::coded("MOVED", format!("{slot} {}:{}", shard.host, shard.port))
}

#[cfg(test)]
mod tests {
    use super::super::map::tests::map_of;
    use super::*;

    /// The second of the first redirect by node 0, while nodes 1 and 2 are behind in turn.
    fn redirected_at(drains_from: u16) -> Option<u16> {
        let map_at = |second: u16| {
            map_of(0, |index, node| {
                node.draining = index == 0 && second >= drains_from;
                node.takes_clients = index == 1 + second % 2;
            })
        };
        let heartbeat = Duration::from_secs(1);
        let current = CurrentMap::new(CoreId::new(0), CoreCount::ONE, heartbeat, map_at(0));
        let mut routing = Routing::new(Rc::clone(&current), true);
        (0..10).find(|&second| {
            current.set(map_at(second), UnixMs(0));
            let now = || heartbeat * u32::from(second);
            routing.route(b"key", RequestContext::Alone, now).is_err()
        })
    }

    /// Which of the requests that come to the wrong shard at these seconds are redirected.
    fn redirected(seconds: &[u64]) -> Vec<u64> {
        let map = map_of(0, |index, node| {
            (node.draining, node.takes_clients) = (false, index == 1);
        });
        let heartbeat = Duration::from_secs(1);
        let current = CurrentMap::new(CoreId::new(0), CoreCount::ONE, heartbeat, map);
        let mut routing = Routing::new(current, true);
        let is_redirected = |&second: &u64| {
            let now = || Duration::from_secs(second);
            routing.route(b"key", RequestContext::Alone, now).is_err()
        };
        seconds.iter().copied().filter(is_redirected).collect()
    }

    #[test]
    fn an_old_mistake_does_not_send_a_client_back_to_a_node_that_just_stopped() {
        assert_eq!(redirected(&[0, 1, 2, 60, 61, 62]), [2, 62]);
    }

    #[test]
    fn a_client_that_sends_little_is_redirected_too() {
        assert_eq!(redirected(&[0, 60, 120, 180, 240]), [180, 240]);
    }

    #[test]
    fn a_map_that_keeps_changing_puts_off_redirects_only_until_the_node_drains() {
        assert_eq!(redirected_at(u16::MAX), None);
        assert_eq!(redirected_at(0), Some(2));
        assert_eq!(redirected_at(5), Some(7));
    }
}
