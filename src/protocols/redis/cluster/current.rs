//! A core's slot map, and what it remembers of earlier ones.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::SlotMap;
use super::map_reads::MapReads;
use crate::cluster::membership::ProcessId;
use crate::hash::{CoreCount, CoreId, PartitionId};
use crate::keyspace::partition_set::PartitionSet;

/// A member is unresponsive after a heartbeat and a half, and hears of a change within a half.
const PATIENCE_HEARTBEATS: u32 = 2;

/// A client that is wrong again after so many pauses has not refreshed, and only sends little.
const PAUSES_MAX: u8 = 3;

/// Shared by the connections of one core.
#[derive(Debug)]
pub struct CurrentMap {
    pub(super) core: CoreId,
    pub(super) cores: CoreCount,
    /// After this time, all nodes have followed a change of the map.
    pub patience: Duration,
    pub(super) map: RefCell<SlotMap>,
    /// The map [with standbys](SlotMap::as_failovers).
    failovers: RefCell<Option<Rc<SlotMap>>>,
    /// The partitions that the map sends to this core, which stores them. Unlike the map, it stays in the CPU cache.
    pub(super) direct: RefCell<PartitionSet>,
    generation: Cell<u64>,
    /// The map's [`SlotMap::layout`].
    layout: Cell<u64>,
    layout_changes: Cell<u64>,
    pub reads: Arc<MapReads>,
    /// Whether this generation has lasted for the patience.
    pub has_spread: Cell<bool>,
    /// The partitions for which an earlier map named this node. A client may keep a map for ever.
    pub(super) formerly_own: RefCell<PartitionSet>,
    /// The latest process in the first map that was in use. A client may know this node, but no later one.
    pub(super) latest_known: Cell<Option<ProcessId>>,
    misrouted: Cell<Option<Misrouted>>,
}

/// A series of requests that have come to the wrong shard under one map.
#[derive(Clone, Copy, Debug)]
struct Misrouted {
    since: Duration,
    last: Duration,
    pauses: u8,
}

impl CurrentMap {
    pub fn new(
        core: CoreId,
        cores: CoreCount,
        heartbeat: Duration,
        map: SlotMap,
        reads: Arc<MapReads>,
    ) -> Rc<Self> {
        Rc::new(Self {
            core,
            cores,
            patience: heartbeat * PATIENCE_HEARTBEATS,
            direct: RefCell::new(map.direct(core, cores)),
            layout: Cell::new(map.layout()),
            layout_changes: Cell::new(0),
            reads,
            failovers: RefCell::new(map.as_failovers().map(Rc::new)),
            map: RefCell::new(map),
            generation: Cell::new(0),
            has_spread: Cell::new(false),
            formerly_own: RefCell::new(PartitionSet::EMPTY),
            latest_known: Cell::new(None),
            misrouted: Cell::new(None),
        })
    }

    /// Replaces the map, which is remembered if it `was_in_use`. Returns whether a generation has begun.
    pub fn set(&self, new: SlotMap, was_in_use: bool) -> bool {
        self.direct.replace(new.direct(self.core, self.cores));
        let old = self.map.replace(new);
        if old == *self.map.borrow() {
            return false;
        }
        self.failovers
            .replace(self.map.borrow().as_failovers().map(Rc::new));
        let layout = self.map.borrow().layout();
        if self.layout.replace(layout) != layout {
            self.layout_changes.set(self.layout_changes.get() + 1);
        }
        let own = PartitionId::all().filter(|&it| was_in_use && old.entry(it).0.is_own);
        own.for_each(|it| self.formerly_own.borrow_mut().insert(it));
        if was_in_use && self.latest_known.get().is_none() {
            self.latest_known
                .set(old.shards.iter().map(|it| it.process).max());
        }
        if !old.is_draining {
            self.generation.set(self.generation.get() + 1);
            self.has_spread.set(false);
            self.misrouted.set(None);
        }
        !old.is_draining
    }

    /// Counts the changes of the map. A draining node cannot wait for a steady map, which a busy
    /// cluster may never have, so its maps count as one.
    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    pub fn failovers(&self) -> Option<Rc<SlotMap>> {
        self.failovers.borrow().clone()
    }

    pub fn layout(&self) -> u64 {
        self.layout.get()
    }

    pub(super) fn layout_changes(&self) -> u64 {
        self.layout_changes.get()
    }

    pub fn is_per_core(&self) -> bool {
        self.map.borrow().is_per_core()
    }

    /// Records a request at the wrong shard, and returns for how long they have been coming. After a
    /// pause the client has probably refreshed its map, so the time begins anew.
    pub(super) fn note_misrouted(&self, now: Duration) -> Duration {
        let mut series = self.misrouted.get().unwrap_or(Misrouted {
            since: now,
            last: now,
            pauses: 0,
        });
        if now.saturating_sub(series.last) >= self.patience {
            series.since = now;
            series.pauses += 1;
        }
        series.last = now;
        self.misrouted
            .set(Some(series).filter(|it| it.pauses < PAUSES_MAX));
        match series.pauses {
            PAUSES_MAX => Duration::MAX,
            _ => now.saturating_sub(series.since),
        }
    }
}
