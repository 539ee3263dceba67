//! Which keys and subscribers a cluster port reports, so that the reports of a map's shards add up.

use std::rc::Rc;

use super::route::Port;
use super::{CurrentMap, Library, Routing};
use crate::cluster::pubsub::Topic;
use crate::cluster::{NodeIx, View};
use crate::hash::{PartitionId, Placement};
use crate::keyspace::partition_set::PartitionSet;
use crate::slot::slot_of;

/// The subscribers that a census counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CensusScope {
    /// Whether the other cores of this node are left out.
    pub skips_other_cores: bool,
    pub skipped_nodes: Vec<NodeIx>,
}

/// A port that Redisson takes for the primary of an absent shard's slots. Their stand-ins count and
/// announce those keys, so it does that only once the shard is back, until Redisson notices.
#[derive(Debug)]
pub struct Standby {
    current: Rc<CurrentMap>,
    partitions: Box<PartitionSet>,
}

impl Standby {
    pub fn counted(&self) -> PartitionSet {
        PartitionId::all().filter(|&it| self.covers(it)).collect()
    }

    pub fn announces(&self, key: &[u8]) -> bool {
        self.covers(PartitionId::of_slot(slot_of(key)))
    }

    fn covers(&self, partition: PartitionId) -> bool {
        self.partitions.contains(partition)
            && !self.current.map.borrow().entry(partition).0.is_stand_in
    }
}

impl Routing {
    /// What this port, which has that `number`, is in Redisson's map. `None` if it is no standby.
    pub fn as_standby(&self, number: u16) -> Option<Standby> {
        let map = self
            .current
            .failovers()
            .or_else(|| self.opened_under.clone());
        let map = map.filter(|map| self.port.is_replica(map))?;
        let is_here = |&partition: &PartitionId| {
            let (_, shard) = map.entry(partition);
            (shard.node, shard.port) == (map.me, number)
        };
        let partitions: PartitionSet = PartitionId::all().filter(is_here).collect();
        (partitions != PartitionSet::EMPTY).then(|| Standby {
            current: Rc::clone(&self.current),
            partitions: Box::new(partitions),
        })
    }

    /// The partitions that KEYS and SCAN cover; `None` for all. They may repeat another shard's keys,
    /// but must miss none by any map that the client can have.
    pub fn listed(&self) -> Option<PartitionSet> {
        let map = self.current.map.borrow();
        let formerly_own = self.current.formerly_own.borrow();
        self.scope(|partition| {
            let (entry, _) = map.entry(partition);
            entry.is_own || entry.was_stand_in || formerly_own.contains(partition)
        })
    }

    /// The partitions whose keys are counted; `None` for all. Clients add up the shards.
    pub fn counted(&self) -> Option<PartitionSet> {
        let map = self.current.map.borrow();
        self.scope(|partition| map.entry(partition).0.is_own)
    }

    /// What KEYS and SCAN cover for a client that [has only the current map](super::map_reads). `None` if that
    /// is no less than usual, or if the connection is older than the map, so that its client has had another.
    pub fn listed_for_new_client(&self) -> Option<PartitionSet> {
        let is_new = self.opened_after == self.current.layout_changes();
        self.counted()
            .filter(|own| is_new && self.listed().as_ref() != Some(own))
    }

    /// Whether a key's events are sent here. Clients subscribe at every shard. But a subscription that
    /// `names_key` may be only at the key's own shard, so it goes on while another stands in.
    pub fn announces(&self, key: &[u8], names_key: bool) -> bool {
        let partition = PartitionId::of_slot(slot_of(key));
        let entry = self.current.map.borrow().entry(partition).0;
        !self.is_shard()
            || (entry.announces || names_key && entry.is_own) && self.has_core_of(partition)
    }

    /// The state of a new connection to the same port.
    pub fn at_same_port(&self) -> Self {
        Self::new(self.current.clone(), self.port)
    }

    fn scope(&self, is_of_node: impl Fn(PartitionId) -> bool) -> Option<PartitionSet> {
        let is_covered = |&it: &PartitionId| is_of_node(it) && self.has_core_of(it);
        (self.is_shard()).then(|| PartitionId::all().filter(is_covered).collect())
    }

    fn is_shard(&self) -> bool {
        self.redirects() && (self.port == Port::OfCore || !self.current.is_per_core())
    }

    fn has_core_of(&self, partition: PartitionId) -> bool {
        let CurrentMap { core, cores, .. } = *self.current;
        self.port != Port::OfCore || Placement::Slots.core(partition, cores) == core
    }

    /// Whose subscribers PUBSUB counts here. As in Redis Cluster, a shard counts those of plain channels
    /// that are connected to it. The oldest shard adds the nodes that have no slots.
    pub fn census_scope(&self, topic: Topic, library: &Library, view: &View) -> CensusScope {
        if !self.counts_own_subscribers(topic, library) {
            return CensusScope::default();
        }
        self.with_map(|map, own| {
            let named = map.named_shards();
            let is_skipped = |node: &NodeIx| {
                own != map.oldest_shard() || named.iter().any(|shard| shard.node == *node)
            };
            CensusScope {
                skips_other_cores: map.is_per_core(),
                skipped_nodes: view.nodes().map(|it| it.0).filter(is_skipped).collect(),
            }
        })
    }

    /// Whether PUBSUB reports what its [census](Routing::census_scope) finds for a name. If not, it reports 0.
    pub fn reports_subscribers(&self, (topic, name): (Topic, &[u8]), library: &Library) -> bool {
        self.with_map(|map, own| {
            let has_slot = |slot| own == Some(map.entry(PartitionId::of_slot(slot)).1);
            match topic {
                _ if self.is_shared_by_shards() => !self.is_read_only,
                _ if self.counts_own_subscribers(topic, library) => {
                    own.is_some_and(|own| map.named_shards().contains(&own))
                }
                _ if library.counts_at_first_shard => has_slot(0),
                Topic::ShardChannel => has_slot(slot_of(name)),
                Topic::Channel | Topic::Pattern => own == map.oldest_shard(),
            }
        })
    }

    fn counts_own_subscribers(&self, topic: Topic, library: &Library) -> bool {
        topic == Topic::Channel && !library.counts_at_first_shard && !self.is_shared_by_shards()
    }

    /// Whether the port is a seed or a spare port, and each core a shard. It then stands for the whole cluster.
    pub fn is_shared_by_shards(&self) -> bool {
        self.current.is_per_core() && self.port != Port::OfCore
    }
}
