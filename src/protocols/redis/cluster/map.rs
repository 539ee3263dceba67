//! The slot map that a node announces: a pure function of its view.
//!
//! A slot names the first of its owners that [takes clients](Node::takes_clients), because that is
//! where conditional writes are ordered. A *shard* is one core, or in a large cluster one node.
//!
//! **Redirects do not loop.** A node that takes clients redirects only to an owner that comes before
//! it, and all nodes order the owners alike. One that takes none redirects to any node that does;
//! [`super::route`] waits until that node knows. In a rebalance the orders differ, and on a busy cluster
//! all others may be behind. Nobody redirects to a draining node, so it can always redirect to one that [stays].
//! glide may be sent to a later owner, the [stand-in](SlotMap::stand_in), which serves it at first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::cluster::membership::{ClusterPort, ProcessId, Stage, State};
use crate::cluster::view::Node;
use crate::cluster::zone::Zone;
use crate::cluster::{NodeIx, View};
use crate::hash::{
    CoreCount, CoreId, KeyHash, PartitionId, Placement, SLOTS_PER_PARTITION, splitmix64,
};
use crate::keyspace::partition_set::PartitionSet;
use crate::redis::lua::hash_of;
use crate::settings::Settings;
use crate::slot::SLOT_COUNT;

/// Whether a node can have the clients of one that drains, even if it is behind.
pub fn stays(node: &Node) -> bool {
    let has_port = node.cluster_port.is_some();
    node.takes_clients || has_port && node.state == State::Alive && node.holding && !node.draining
}

/// What a client takes for one primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// Forty hexadecimal digits. They follow from the address, so all nodes agree on them.
    pub id: String,
    pub host: Arc<str>,
    pub port: u16,
    pub node: NodeIx,
    /// `None` if it stands for all cores of its node.
    pub core: Option<CoreId>,
    pub process: ProcessId,
    /// A port of its node that is no shard, and serves and lists its keys too.
    pub replica_port: u16,
    /// More such ports.
    spare_ports: Vec<u16>,
    /// Whether the map stays in a zone, and the shard is in another.
    pub is_far: bool,
}

impl Shard {
    fn new(node: NodeIx, core: Option<CoreId>, at: &ClusterPort, process: ProcessId) -> Self {
        let offset = core.map_or(0, |core| 1 + core.index() as u16);
        let port = at.seed.saturating_add(offset);
        Self {
            id: id_of(&format!("{}:{port}", at.host)),
            host: Arc::clone(&at.host),
            port,
            node,
            core,
            process,
            replica_port: at.seed.saturating_add(core.is_none().into()),
            spare_ports: Vec::new(),
            is_far: false,
        }
    }

    fn at(&self, port: u16) -> Self {
        Self {
            id: id_of(&format!("{}:{port}", self.host)),
            port,
            ..self.clone()
        }
    }

    pub fn replica_id(&self) -> String {
        id_of(&self.id)
    }

    /// Whether connections to this shard may arrive at that core.
    #[inline]
    pub fn has(&self, node: NodeIx, core: CoreId) -> bool {
        self.node == node && self.core.is_none_or(|own| own == core)
    }
}

fn id_of(name: &str) -> String {
    hash_of(name.as_bytes()).escape_ascii().to_string()
}

/// What the map says of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// An index into [`SlotMap::shards`].
    shard: u16,
    /// See [`SlotMap::stand_in`].
    stand_in: Option<u16>,
    /// Whether this node stores the partition.
    pub is_stored: bool,
    /// Whether this node may send a client to the shard.
    pub may_redirect: bool,
    /// Whether the map names this node, or would if all were well.
    pub is_own: bool,
    /// Whether this node's shard sends the partition's key events.
    pub announces: bool,
    /// Whether the shard is named in place of one that is expected back.
    pub is_stand_in: bool,
    /// Whether an earlier process of this node may have been named in place of another node.
    pub was_stand_in: bool,
}

/// Which shard each slot is announced at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    /// Those of all members, also of the ones that have no slots now.
    pub shards: Vec<Shard>,
    /// By partition.
    entries: Box<[Entry]>,
    pub me: NodeIx,
    /// Whether slots tell where keys are. If not, one shard has them all.
    pub routes: bool,
    /// Whether this node drains.
    pub is_draining: bool,
}

impl SlotMap {
    /// The map of a node that serves clients of Redis Cluster at `own`.
    pub fn of(view: &View, own: &ClusterPort, settings: &Settings) -> Self {
        let me = view.me();
        let is_draining = view.nodes().any(|(ix, node)| ix == me && node.draining);
        if settings.placement == Placement::Hash {
            let entry = Entry {
                shard: 0,
                stand_in: None,
                is_stored: true,
                may_redirect: false,
                is_own: true,
                announces: true,
                is_stand_in: false,
                was_stand_in: false,
            };
            return Self {
                shards: vec![Shard::new(me, None, own, view.process())],
                entries: PartitionId::all().map(|_| entry).collect(),
                me,
                routes: false,
                is_draining,
            };
        }
        let mut members = Members::of(view, own, settings.redis_cluster_local_zone);
        members.list.sort_by_key(|member| &member.node.id);
        let cores = members.list.iter().map(|member| member.port.cores.get());
        let is_per_core =
            cores.sum::<usize>() <= settings.redis_cluster_shards.min(SLOT_COUNT.into());
        let (mut shards, mut firsts) = (Vec::new(), Vec::new());
        for member in &members.list {
            firsts.push(shards.len());
            let shard = |core| Shard {
                spare_ports: member.spare_ports(),
                is_far: settings.redis_cluster_local_zone && !member.is_near,
                ..Shard::new(member.ix, core, member.port, member.node.process)
            };
            match is_per_core {
                true => shards.extend(member.port.cores.cores().map(Some).map(shard)),
                false => shards.push(shard(None)),
            }
        }
        let runs = (0..Placement::Slots.runs()).filter_map(PartitionId::new);
        let runs = Vec::from_iter(runs.map(|first| members.entry(first)));
        let entry = |partition: PartitionId| {
            let entry = runs[partition.index() % runs.len()];
            let shard_of = |member: u16| {
                let member = usize::from(member);
                let core = Placement::Slots.core(partition, members.list[member].port.cores);
                (firsts[member] + if is_per_core { core.index() } else { 0 }) as u16
            };
            Entry {
                shard: shard_of(entry.shard),
                stand_in: entry.stand_in.map(shard_of),
                ..entry
            }
        };
        Self {
            entries: PartitionId::all().map(entry).collect(),
            shards,
            me,
            routes: true,
            is_draining,
        }
    }

    #[inline]
    pub fn entry(&self, partition: PartitionId) -> (Entry, &Shard) {
        let entry = self.entries[partition.index()];
        (entry, &self.shards[entry.shard as usize])
    }

    /// The shard that is named while the first owner is away. `None` if it might send a client back here.
    pub fn stand_in(&self, entry: Entry) -> Option<&Shard> {
        entry.stand_in.map(|it| &self.shards[usize::from(it)])
    }

    /// The partitions that lead to a core of this node, and are stored there.
    pub fn direct(&self, core: CoreId, cores: CoreCount) -> PartitionSet {
        let is_direct = |&partition: &PartitionId| {
            let (entry, shard) = self.entry(partition);
            entry.is_stored
                && shard.has(self.me, core)
                && Placement::Slots.core(partition, cores) == core
        };
        PartitionId::all().filter(is_direct).collect()
    }

    /// The shards that have slots, in the order of [`SlotMap::shards`].
    pub fn named_shards(&self) -> Vec<&Shard> {
        let named = BTreeSet::from_iter(self.entries.iter().map(|it| usize::from(it.shard)));
        named.into_iter().map(|it| &self.shards[it]).collect()
    }

    /// A hash of the address of each slot. Nodes that announce the same map agree on it.
    pub fn layout(&self) -> u64 {
        let shards = self.shards.iter();
        let ids = Vec::from_iter(shards.map(|it| KeyHash::of(it.id.as_bytes()).0));
        let add = |hash, entry: &Entry| splitmix64(hash ^ ids[usize::from(entry.shard)]);
        self.entries.iter().fold(0, add)
    }

    /// The ports of nodes with slots that are no shards: all replica ports, then each node's spares in turn.
    fn standbys(&self) -> Vec<Shard> {
        let mut nodes = self.named_shards();
        nodes.dedup_by_key(|shard| shard.node);
        let mut standbys = Vec::new();
        for shard in nodes {
            let ports = [&shard.replica_port].into_iter().chain(&shard.spare_ports);
            standbys.extend(ports.map(|&port| shard.at(port)).enumerate());
        }
        standbys.sort_by_key(|&(turn, _)| turn);
        standbys.into_iter().map(|(_, shard)| shard).collect()
    }

    /// The same map with the slots of each absent shard at one standby. A restart then moves them
    /// only to addresses that were no primaries, as a failover does. `None` if no shard is absent.
    ///
    /// Each core needs its own standby, and keeps its stand-ins if none is left. Two that return from
    /// one port would corrupt Redisson's count of its slots, and it would never drop that port.
    pub fn as_failovers(&self) -> Option<Self> {
        let has_stand_ins = self.entries.iter().any(|it| it.is_stand_in);
        let mut map = has_stand_ins.then(|| self.clone())?;
        let standbys = self.standbys();
        let mut promoted = BTreeMap::new();
        for entry in map.entries.iter_mut().filter(|it| it.is_stand_in) {
            let core = self.shards[usize::from(entry.shard)].core;
            let core = core.map_or(0, CoreId::index);
            let Some(standby) = standbys.get(core) else {
                continue;
            };
            entry.shard = *promoted.entry(core).or_insert_with(|| {
                map.shards.push(standby.clone());
                map.shards.len() as u16 - 1
            });
        }
        Some(map)
    }

    pub fn is_per_core(&self) -> bool {
        self.shards
            .first()
            .is_some_and(|shard| shard.core.is_some())
    }

    /// The first shard of the oldest process that has slots. Older maps have it too.
    pub fn oldest_shard(&self) -> Option<&Shard> {
        let named = self
            .entries
            .iter()
            .map(|entry| &self.shards[entry.shard as usize]);
        named.min_by_key(|shard| (shard.process, shard.port))
    }

    /// The longest ranges of slots that have one shard, in order, each with the index of that shard.
    pub fn ranges(&self) -> Vec<(RangeInclusive<u16>, usize)> {
        let mut ranges: Vec<(RangeInclusive<u16>, usize)> = Vec::new();
        for first in (0..SLOT_COUNT).step_by(SLOTS_PER_PARTITION.into()) {
            let last = first + SLOTS_PER_PARTITION - 1;
            let shard = self.entries[PartitionId::of_slot(first).index()].shard as usize;
            match ranges.last_mut() {
                Some((slots, before)) if *before == shard => *slots = *slots.start()..=last,
                _ => ranges.push((first..=last, shard)),
            }
        }
        ranges
    }
}

struct Member<'a> {
    ix: NodeIx,
    node: &'a Node,
    port: &'a ClusterPort,
    /// Whether the map is to stay in this node's zone, and the member is there.
    is_near: bool,
}

impl Member<'_> {
    fn spare_ports(&self) -> Vec<u16> {
        let ports = (self.port.seed..=u16::MAX).skip(1 + self.port.cores.get());
        ports.take(self.node.spare_ports.into()).collect()
    }
}

/// The members that have a cluster port. This node is one of them.
struct Members<'a> {
    view: &'a View,
    list: Vec<Member<'a>>,
    /// Where a draining node sends clients if nobody in its zone takes them. The nodes of several zones
    /// would give them conflicting maps.
    fallback_zone: Option<Zone>,
}

impl<'a> Members<'a> {
    fn of(view: &'a View, own: &'a ClusterPort, stays_in_zone: bool) -> Self {
        let member = |(ix, node): (NodeIx, &'a Node)| {
            let own = (ix == view.me()).then_some(own);
            Some(Member {
                ix,
                node,
                port: own.or(node.cluster_port.as_deref())?,
                is_near: stays_in_zone && view.is_near(ix),
            })
        };
        let list = Vec::from_iter(view.nodes().filter_map(member));
        let leaves_zone = list
            .iter()
            .any(|it| it.ix == view.me() && it.is_near && it.node.draining);
        let others = list
            .iter()
            .filter(|it| leaves_zone && it.node.takes_clients);
        // The newest process is the least likely to restart next.
        let fallback_zone = others
            .max_by_key(|it| it.node.process)
            .map(|it| it.node.zone);
        Self {
            view,
            list,
            fallback_zone,
        }
    }

    fn position(&self, node: NodeIx) -> Option<usize> {
        self.list.iter().position(|member| member.ix == node)
    }

    /// The members that could be named for a run, best first.
    fn candidates(&self, run: PartitionId) -> impl Iterator<Item = usize> {
        let owners = self.view.owners(run).iter();
        let owners = owners.filter_map(|&owner| self.position(owner));
        let count = self.list.len();
        let others = (0..count).map(move |step| (run.index() + step) % count);
        let all = owners.chain(others);
        // A near node that must forward is better than a far owner: the client would ask that one
        // for its next map, and move to its zone for good.
        let near = all.clone().filter(|&member| self.list[member].is_near);
        let is_fallback = |&member: &usize| self.fallback_zone == Some(self.list[member].node.zone);
        near.chain(all.clone().filter(is_fallback)).chain(all)
    }

    /// Whether an owner that has left would come before this member.
    fn follows_leaver(&self, run: PartitionId, member: &Member<'_>) -> bool {
        let owners = self.view.owners(run);
        let mut earlier = owners.iter().take_while(|&&owner| owner != member.ix);
        !(member.is_near && owners.contains(&member.ix))
            && earlier.any(|&owner| self.view.node(owner).is_none())
    }

    /// The best member but `named` that takes clients and is as near.
    fn next_choice(&self, run: PartitionId, named: usize) -> Option<usize> {
        self.candidates(run).find(|&it| {
            let member = &self.list[it];
            it != named && member.node.takes_clients && member.is_near == self.list[named].is_near
        })
    }

    /// The entry of a run's partitions, with members in place of shards.
    fn entry(&self, run: PartitionId) -> Entry {
        let view = self.view;
        let me = self.position(view.me()).unwrap_or(0);
        let takes_clients = |&member: &usize| self.list[member].node.takes_clients;
        let is_reachable = |&member: &usize| view.reachable(self.list[member].ix);
        let stays = |&member: &usize| stays(self.list[member].node);
        let named = self.candidates(run).find(takes_clients);
        let named = named.or_else(|| self.candidates(run).find(stays));
        let named = named.or_else(|| self.candidates(run).find(is_reachable));
        let named = named.unwrap_or(me);
        let is_better = view.owners(run).contains(&self.list[named].ix) || !takes_clients(&me);
        let may_redirect = match self.list[me].node.draining {
            true => stays(&named),
            false => is_better && takes_clients(&named) && view.stage() == Stage::Settled,
        };
        let first = self.candidates(run).next();
        let is_stand_in = first != Some(named) || self.follows_leaver(run, &self.list[named]);
        let stand_in = match is_stand_in {
            true => named,
            false => self.next_choice(run, named).unwrap_or(named),
        };
        let is_passed_over = !takes_clients(&me)
            && self
                .candidates(run)
                .take_while(|&it| it != stand_in)
                .any(|it| it == me);
        // The clients of a zone's last node do not listen in other zones.
        let keeps_listeners = self.list[me].is_near && !self.list[named].is_near;
        Entry {
            shard: named as u16,
            stand_in: (!is_passed_over).then_some(stand_in as u16),
            is_stored: view.owns(run),
            may_redirect,
            is_own: named == me || first == Some(me),
            announces: named == me || first == Some(me) && keeps_listeners,
            is_stand_in,
            was_stand_in: view.has_predecessor()
                && self.candidates(run).find(|&it| Some(it) != first) == Some(me),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::clock::NodeHash;
    use crate::hash::CoreCount;
    use crate::settings::Invocation;

    /// The map of `me` if, before the change, node 0 drains and 1 and 2 are behind.
    pub fn map_of(me: u16, change: impl Fn(u16, &mut Node)) -> SlotMap {
        map_with(me, false, change)
    }

    pub fn map_with(me: u16, stays_in_zone: bool, change: impl Fn(u16, &mut Node)) -> SlotMap {
        let Ok(Invocation::Run(mut settings)) = Settings::from([], [], "n") else {
            panic!("the defaults are refused");
        };
        settings.placement = Placement::Slots;
        settings.redis_cluster_local_zone = stays_in_zone;
        let port = |index| ClusterPort {
            host: format!("n{index}").into(),
            seed: 7000,
            cores: CoreCount::ONE,
        };
        let node = |index| {
            let id = format!("n{index}");
            let mut node = Node {
                hash: NodeHash::of(&id),
                cluster_port: Some(Arc::new(port(index))),
                draining: index == 0,
                ..View::alone(&id, 3, 8).members()[0].clone()
            };
            change(index, &mut node);
            (NodeIx(index), node)
        };
        let view = View::settled(NodeIx(me), (0..3).map(node).collect(), 3, 8);
        SlotMap::of(&view, &port(me), &settings)
    }

    /// Whom that map names for any slot, and whether it redirects.
    fn named_by(me: u16, change: impl Fn(u16, &mut Node)) -> Vec<(usize, bool)> {
        let map = map_of(me, change);
        let entries = PartitionId::all().map(|partition| map.entry(partition));
        let named = entries.map(|(entry, shard)| (shard.node.index(), entry.may_redirect));
        Vec::from_iter(std::collections::BTreeSet::from_iter(named))
    }

    #[test]
    fn a_draining_node_redirects_to_nodes_that_are_behind() {
        assert_eq!(named_by(0, |_, _| {}), [(1, true), (2, true)]);
        let one_is_prompt = |index, node: &mut Node| node.takes_clients = index == 2;
        assert_eq!(named_by(0, one_is_prompt), [(2, true)]);
        let one_copies = |index, node: &mut Node| node.holding = index != 2;
        assert_eq!(named_by(0, one_copies), [(1, true)]);
    }

    #[test]
    fn nodes_that_are_behind_neither_redirect_to_each_other_nor_name_one_that_drains() {
        assert_eq!(named_by(1, |_, _| {}), [(1, false), (2, false)]);
    }

    #[test]
    fn the_last_node_of_a_zone_hands_its_clients_to_one_other_zone() {
        let change = |index, node: &mut Node| {
            node.zone = Zone::parse(&format!("z{index}")).unwrap();
            node.process = ProcessId(u64::from(index));
            node.takes_clients = index > 0;
        };
        assert_eq!(
            map_with(0, true, change).ranges(),
            map_with(2, true, change).ranges()
        );
        assert!(map_with(0, false, change).ranges().len() > 1);
    }

    #[test]
    fn no_node_redirects_if_all_drain() {
        let named = named_by(0, |_, node| node.draining = true);
        assert_eq!(named, [(0, false), (1, false), (2, false)]);
    }
}
