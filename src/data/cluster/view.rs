//! A core's picture of the cluster: the members and the partition owners.
//!
//! A view is immutable, but for the ends of its lease and its contact. The control thread builds a new one on every membership change and hands it
//! to all cores; each core reads its own reference. Nodes are identified by [`NodeIx`], a small
//! index that the process assigns to each new node id and never reuses, so per-node state
//! (connections, hints) survives view changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::invalidation::Ledger;
use super::membership::RedisAddress;
use super::membership::{
    Abstention, ClusterPort, Member, Membership, ProcessId, Roster, RosterId, Stage, State, Terms,
};
use super::placement::{Partners, Placed, Ring, Table};
use super::protocol::PROTOCOL;
use super::read_lease::ReadLease;
use super::zone::Zone;
use crate::clock::{NodeHash, Origin, UnixMs, Version};
use crate::commands::Consistency;
use crate::hash::{PARTITION_COUNT, PartitionId, Placement, splitmix64};
use crate::mutation::{Mutation, planted};
use crate::store::Marks;

/// A process-local node index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIx(pub u16);

impl NodeIx {
    /// The index as a `usize`.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A hash of a partition's rosters and owner processes. Owners must agree on it throughout a
/// conditional operation ([`super::promises`]). 0 on a node that serves no quorums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Configuration(pub u64);

/// Used when indices run out. Such a node is unreachable.
const NOBODY: NodeIx = NodeIx(u16::MAX);
/// The place of a second owner that is away.
const VACANT: NodeIx = NodeIx(u16::MAX - 1);

/// One node of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node id.
    pub id: Arc<str>,
    /// The hash of the id, used in the origins of its writes.
    pub hash: NodeHash,
    /// Where peers reach it; a name, to be resolved on each connect.
    pub peer_address: Arc<str>,
    /// Its observed source IP.
    pub peer_ip: Option<IpAddr>,
    /// Its current process.
    pub process: ProcessId,
    /// Where clients reach it.
    pub client_address: Arc<str>,
    /// Where clients of Redis Cluster reach it.
    pub cluster_port: Option<Arc<ClusterPort>>,
    /// See [`Membership::spare_ports`].
    pub spare_ports: u8,
    /// Where other Redis clients reach it.
    pub redis_address: Option<RedisAddress>,
    /// See [`Membership::takes_clients`].
    pub takes_clients: bool,
    /// Its liveness.
    pub state: State,
    /// Its SWIM incarnation, raised by restarts and refutations.
    pub incarnation: u64,
    /// Whether it may own partitions, now or soon.
    pub placed: bool,
    /// Whether it reports holding every partition it owns.
    pub holding: bool,
    /// Whether it is going to leave, or has said goodbye.
    pub draining: bool,
    /// See [`Membership::abstention`].
    pub abstention: Abstention,
    /// Where it runs.
    pub zone: Zone,
}

impl Node {
    fn new(member: &Member, membership: &Membership) -> Self {
        Self {
            id: Arc::clone(&member.identity.id),
            hash: NodeHash::of(&member.identity.id),
            peer_address: Arc::clone(&member.identity.peer_address),
            peer_ip: member.ip,
            process: member.identity.process,
            client_address: Arc::clone(&member.identity.client_address),
            cluster_port: member.identity.cluster_port.clone(),
            spare_ports: membership.spare_ports(member),
            redis_address: membership.redis_address(member),
            takes_clients: membership.takes_clients(member),
            state: member.state,
            incarnation: member.incarnation,
            placed: membership.situation().may_own(&member.identity.id),
            holding: member.standing.holding,
            draining: member.standing.draining,
            abstention: membership.abstention(member),
            zone: member.standing.zone,
        }
    }
}

/// Builds a process's views and keeps node indices stable across them.
#[derive(Debug)]
pub struct Views {
    numbers: BTreeMap<Arc<str>, usize>,
    replication: usize,
    virtual_nodes: u32,
    read_lease: Arc<ReadLease>,
}

impl Views {
    /// Views of a node that asks for `replication` copies of each key. Each member has
    /// `virtual_nodes` points on the ring.
    pub fn new(replication: usize, virtual_nodes: u32) -> Self {
        Self {
            numbers: BTreeMap::new(),
            replication,
            virtual_nodes,
            read_lease: Arc::default(),
        }
    }

    /// Builds a view of `membership`, omitting Left members.
    pub fn of(
        &mut self,
        membership: &Membership,
        ledger: &Ledger,
        placements: &mut Placements,
    ) -> View {
        let me = self.number(&membership.me().id).unwrap_or_default();
        let nodes = membership
            .members()
            .filter(|member| member.state != State::Left)
            .filter_map(|member| {
                let id = &member.identity.id;
                let node = Node::new(member, membership);
                Some((self.number(id)?, node))
            })
            .collect();
        let excused = membership.members().filter(|it| membership.is_excused(it));
        let excused = excused
            .filter_map(|it| self.number(&it.identity.id))
            .collect();
        let reading = self.share(membership.situation().reading(), placements);
        let also = membership
            .situation()
            .also()
            .map(|roster| match roster.copies() {
                // Nothing is handed over to a stand-in, so the owners change in one step.
                1 if membership.situation().is_failing_over() => Shares {
                    roster: roster.clone(),
                    ..reading.clone()
                },
                _ => self.share(roster, placements),
            });
        let view = View::new(Parts {
            version: membership.version(),
            me,
            nodes,
            replication: match membership.joined() {
                true => membership.situation().reading().copies(),
                false => self.replication,
            },
            founding: membership.founding(),
            has_predecessor: membership.has_predecessor(),
            virtual_nodes: self.virtual_nodes,
            joined: membership.joined(),
            epoch: membership.situation().epoch(),
            stage: membership.situation().stage(),
            reading,
            also,
            copying: membership.situation().copying(),
            excused,
            stalls: membership.stalls(),
            contacts_needed: membership.contacts_needed(),
            read_lease: Arc::clone(&self.read_lease),
            fenced: membership.fenced(),
            is_sealed: membership.situation().is_sealed(),
            is_closing: membership.situation().is_closing(),
            majority_lost: membership.situation().is_majority_lost(),
            placed: membership.placed(),
            leavers_agreed: membership.situation().leavers_agreed(),
            cleared: ledger.cleared(),
            marks: Arc::clone(ledger.marks()),
            outdated: membership.is_outdated(),
            has_older_member: (membership.members())
                .any(|it| it.state != State::Left && it.standing.protocol < PROTOCOL),
        });
        view.renew_lease(membership);
        view
    }

    /// Computes the partition owners for a roster.
    fn share(&mut self, roster: &Roster, placements: &mut Placements) -> Shares {
        let members = roster.members().iter();
        let numbers: Vec<NodeIx> = members
            .map(|member| self.number(&member.id).unwrap_or(NOBODY))
            .collect();
        let copies = match planted(Mutation::OwnReplicationFactor) {
            true => self.replication,
            false => roster.copies(),
        };
        let table = placements.table(roster, self.virtual_nodes, copies);
        let table = table.with_interim(roster.interim(), numbers.len());
        Shares::new(roster, &table, &numbers)
    }

    /// Returns or assigns the index of `id`; `None` if indices have run out.
    pub fn number(&mut self, id: &Arc<str>) -> Option<NodeIx> {
        let next = self.numbers.len();
        let index = *self.numbers.entry(Arc::clone(id)).or_insert(next);
        u16::try_from(index)
            .ok()
            .map(NodeIx)
            .filter(|&ix| ix < VACANT)
    }
}

/// The inputs to a view.
#[derive(Debug)]
pub struct Parts {
    /// Grows with every view of one process.
    pub version: u64,
    /// This node.
    pub me: NodeIx,
    /// All known nodes, with their indices.
    pub nodes: Vec<(NodeIx, Node)>,
    /// The replication factor.
    pub replication: usize,
    /// See [`Membership::founding`].
    pub founding: RosterId,
    /// See [`Membership::has_predecessor`].
    pub has_predecessor: bool,
    /// Points each member has on the ring.
    pub virtual_nodes: u32,
    /// Whether this node has joined a cluster.
    pub joined: bool,
    /// How many rosters were settled.
    pub epoch: u64,
    /// This node's rebalance stage.
    pub stage: Stage,
    /// The owners in the roster this node reads from.
    pub reading: Shares,
    /// The owners in the second write roster, during a rebalance.
    pub also: Option<Shares>,
    /// See [`Situation::copying`](super::membership::Situation::copying).
    pub copying: u64,
    /// See [`Membership::is_excused`].
    pub excused: Vec<NodeIx>,
    /// See [`Membership::stalls`].
    pub stalls: u64,
    /// See [`Membership::contacts_needed`].
    pub contacts_needed: usize,
    pub read_lease: Arc<ReadLease>,
    /// Whether the others may have removed this node.
    pub fenced: bool,
    /// See [`Situation::is_sealed`](super::membership::Situation::is_sealed).
    pub is_sealed: bool,
    /// See [`Situation::is_closing`](super::membership::Situation::is_closing).
    pub is_closing: bool,
    /// See [`Situation::is_majority_lost`](super::membership::Situation::is_majority_lost).
    pub majority_lost: bool,
    /// Whether no rebalance is running or needed.
    pub placed: bool,
    /// Whether all members agree on who is draining.
    pub leavers_agreed: bool,
    /// All writes up to this version are cleared.
    pub cleared: Version,
    /// The active invalidation marks.
    pub marks: Arc<Marks>,
    /// See [`Membership::is_outdated`].
    pub outdated: bool,
    /// See [`View::has_older_member`].
    pub has_older_member: bool,
}

/// The owners of all partitions in one roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shares {
    roster: Roster,
    copies: usize,
    owners: Box<[NodeIx]>,
}

impl Shares {
    /// Maps the table's member positions to node indices through `numbers`.
    fn new(roster: &Roster, table: &Table, numbers: &[NodeIx]) -> Self {
        let owners = PartitionId::all().flat_map(|partition| table.owners(partition));
        let mut shares = Self {
            roster: roster.clone(),
            copies: table.replication(),
            owners: owners.map(|&index| numbers[usize::from(index)]).collect(),
        };
        if roster.has_absences() && matches!(shares.copies, 1 | 2) {
            shares.omit_away(numbers);
        }
        shares
    }

    /// A partition that has no owner left gets a stand-in by rendezvous hashing, which stays when other
    /// members go away.
    fn omit_away(&mut self, numbers: &[NodeIx]) {
        let members = self.roster.members().iter().zip(numbers);
        let present = members.filter(|(member, _)| self.roster.is_present(&member.id));
        let present =
            present.map(|(member, &ix)| (ix, xxhash_rust::xxh3::xxh3_64(member.id.as_bytes())));
        let present = BTreeMap::from_iter(present);
        let runs = Placement::chosen().runs();
        for (partition, owners) in self.owners.chunks_mut(self.copies).enumerate() {
            if owners.iter().all(|owner| present.contains_key(owner)) {
                continue;
            }
            let weight = |ix: &&NodeIx| splitmix64(present[*ix] ^ (partition % runs) as u64);
            let left = owners.iter().find(|owner| present.contains_key(owner));
            let left = *left
                .or_else(|| present.keys().max_by_key(weight))
                .unwrap_or(&NOBODY);
            owners.fill(VACANT);
            owners[0] = left;
        }
    }

    #[inline(always)]
    fn owners(&self, partition: PartitionId) -> &[NodeIx] {
        debug_assert_eq!(self.owners.len(), PARTITION_COUNT * self.copies);
        // The table repeats after the first partition of each run, and that part stays in the CPU cache.
        let start = (partition.index() & (Placement::chosen().runs() - 1)) * self.copies;
        match &self.owners[start..start + self.copies] {
            [left, VACANT] => std::slice::from_ref(left),
            owners => owners,
        }
    }
}

/// A cache of recent placement tables. Rosters recur, and change less often than member states.
#[derive(Debug, Default)]
pub struct Placements(Vec<(PlacementKey, Arc<Table>)>);

type PlacementKey = (Vec<Placed>, Partners, u32, usize);

impl Placements {
    /// How many tables are kept.
    const KEPT: usize = 64;

    fn table(&mut self, roster: &Roster, virtual_nodes: u32, replication: usize) -> Arc<Table> {
        let members = roster.members();
        let partners = roster.partners();
        let same = |(known, rule, points, copies): &PlacementKey| {
            *rule == partners
                && *points == virtual_nodes
                && *copies == replication
                && known == members
        };
        if let Some((_, table)) = self.0.iter().find(|(key, _)| same(key)) {
            return Arc::clone(table);
        }
        let table = Arc::new(Table::with_partners(
            partners,
            members,
            virtual_nodes,
            replication,
        ));
        if self.0.len() >= Self::KEPT {
            self.0.remove(0);
        }
        let key = (members.to_vec(), partners, virtual_nodes, replication);
        self.0.push((key, Arc::clone(&table)));
        table
    }
}

/// The cluster as one node sees it.
#[derive(Debug)]
pub struct View {
    parts: Parts,
    nodes: Vec<Option<Node>>,
    /// The nodes' process ids, sorted.
    processes: Vec<ProcessId>,
    /// What each node's process adds to a [`Configuration`], by index.
    summands: Vec<u64>,
    /// What the rosters add; `None` if this node serves no quorums.
    rosters_summand: Option<u64>,
    /// By partition; 0 until it is first needed. A write needs it several times on each owner.
    configurations: Box<[AtomicU64]>,
    solo: bool,
    /// See [`Membership::lease_end`].
    lease_end: AtomicU64,
    /// See [`Membership::contact_end`].
    contact_end: AtomicU64,
}

impl View {
    /// Builds a view. Nodes with the same rosters agree on the owners.
    pub fn new(mut parts: Parts) -> Self {
        let mut nodes = Vec::new();
        for (ix, node) in std::mem::take(&mut parts.nodes) {
            if nodes.len() <= ix.index() {
                nodes.resize_with(ix.index() + 1, || None);
            }
            nodes[ix.index()] = Some(node);
        }
        let owners = &parts.reading.owners;
        let alone = !owners.is_empty() && owners.iter().all(|owner| *owner == parts.me);
        let solo = alone && parts.also.is_none();
        let mut processes: Vec<_> = nodes.iter().flatten().map(|node| node.process).collect();
        processes.sort_unstable();
        let summand = |node: &Option<Node>| splitmix64(node.as_ref().map_or(0, |it| it.process.0));
        let mut view = Self {
            summands: nodes.iter().map(summand).collect(),
            rosters_summand: None,
            configurations: PartitionId::all().map(|_| AtomicU64::new(0)).collect(),
            parts,
            nodes,
            processes,
            solo,
            lease_end: AtomicU64::new(u64::MAX),
            contact_end: AtomicU64::new(u64::MAX),
        };
        let terms = view.terms();
        view.rosters_summand = (view.joined() && terms != Terms::default())
            .then(|| splitmix64(terms.reading.0).wrapping_add(splitmix64(terms.also.0)));
        view
    }

    /// The rule of the roster that this node reads from.
    pub fn partners(&self) -> Partners {
        self.parts.reading.roster.partners()
    }

    /// A cluster of one.
    pub fn alone(id: &str, replication: usize, virtual_nodes: u32) -> Self {
        let node = Node {
            id: Arc::from(id),
            hash: NodeHash::of(id),
            peer_address: Arc::from(""),
            peer_ip: None,
            process: ProcessId::default(),
            client_address: Arc::from(""),
            cluster_port: None,
            redis_address: None,
            spare_ports: 0,
            takes_clients: false,
            state: State::Alive,
            incarnation: 0,
            placed: true,
            holding: true,
            draining: false,
            abstention: Abstention::None,
            zone: Zone::NONE,
        };
        Self::settled(
            NodeIx(0),
            vec![(NodeIx(0), node)],
            replication,
            virtual_nodes,
        )
    }

    /// A cluster with all `nodes` in the roster and no rebalance running.
    pub fn settled(
        me: NodeIx,
        nodes: Vec<(NodeIx, Node)>,
        replication: usize,
        virtual_nodes: u32,
    ) -> Self {
        let roster = Roster::founded(
            nodes.iter().map(|(_, node)| Arc::clone(&node.id)),
            replication as u8,
        );
        let number = |member: &Placed| {
            let node = nodes.iter().find(|(_, node)| node.id == member.id);
            node.map(|(ix, _)| *ix).unwrap_or_default()
        };
        let numbers: Vec<NodeIx> = roster.members().iter().map(number).collect();
        let table = Table::new(roster.members(), virtual_nodes, replication);
        Self::new(Parts {
            version: 1,
            me,
            nodes,
            replication,
            founding: roster.id(),
            has_predecessor: false,
            virtual_nodes,
            joined: true,
            epoch: 1,
            stage: Stage::Settled,
            reading: Shares::new(&roster, &table, &numbers),
            also: None,
            copying: 0,
            excused: Vec::new(),
            stalls: 0,
            contacts_needed: 0,
            read_lease: Arc::default(),
            fenced: false,
            is_sealed: false,
            is_closing: false,
            majority_lost: false,
            placed: true,
            leavers_agreed: true,
            cleared: Version::ZERO,
            marks: Arc::default(),
            outdated: false,
            has_older_member: false,
        })
    }

    /// The same view with other marks.
    #[cfg(test)]
    pub(super) fn with_marks(mut self, marks: Marks) -> Self {
        self.parts.marks = Arc::new(marks);
        self
    }

    /// Grows with every view of one process.
    pub fn version(&self) -> u64 {
        self.parts.version
    }

    /// All writes up to this version are cleared.
    pub fn cleared(&self) -> Version {
        self.parts.cleared
    }

    /// The active invalidation marks.
    pub fn marks(&self) -> &Arc<Marks> {
        &self.parts.marks
    }

    /// Whether half or more of the roster is dead, so that owners cannot change.
    pub fn majority_lost(&self) -> bool {
        self.parts.majority_lost
    }

    /// Whether this node must drop the items restored from its snapshot.
    pub fn outdated(&self) -> bool {
        self.parts.outdated
    }

    /// This node.
    #[inline]
    pub fn me(&self) -> NodeIx {
        self.parts.me
    }

    /// This process.
    pub fn process(&self) -> ProcessId {
        self.node(self.me())
            .map(|me| me.process)
            .unwrap_or_default()
    }

    /// This process's rank among all members, and their count. Unique while all members know each other.
    pub fn number(&self) -> (usize, usize) {
        let found = self.processes.binary_search(&self.process());
        (found.unwrap_or_default(), self.processes.len())
    }

    /// Whether this node has joined a cluster. Until then, ownership is unknown.
    #[inline]
    pub fn joined(&self) -> bool {
        self.parts.joined
    }

    /// All known nodes, sorted by id.
    pub fn members(&self) -> Vec<&Node> {
        let mut members: Vec<_> = self.nodes.iter().flatten().collect();
        members.sort_unstable_by_key(|node| &*node.id);
        members
    }

    /// Whether both views have the same processes as members.
    pub fn has_same_processes(&self, other: &Self) -> bool {
        self.processes == other.processes
    }

    /// Whether a member runs release 0.12.0, which knows no waypoints.
    #[inline]
    pub fn has_older_member(&self) -> bool {
        self.parts.has_older_member
    }

    /// Whether this view has other marks than `old`, and no other news.
    pub fn differs_only_in_marks(&self, old: &Self) -> bool {
        // Every field is named, so that a new one cannot be overlooked.
        let Parts {
            version: _,
            nodes: _,
            contacts_needed: _,
            read_lease: _,
            has_older_member: _,
            marks,
            me,
            founding,
            has_predecessor,
            replication,
            virtual_nodes,
            joined,
            epoch,
            stage,
            reading,
            also,
            copying,
            excused,
            stalls,
            fenced,
            is_sealed,
            is_closing,
            majority_lost,
            placed,
            leavers_agreed,
            cleared,
            outdated,
        } = &old.parts;
        let new = &self.parts;
        new.marks != *marks
            && self.nodes == old.nodes
            && (new.me, new.joined, new.epoch, new.stage) == (*me, *joined, *epoch, *stage)
            && (new.replication, new.virtual_nodes) == (*replication, *virtual_nodes)
            && (new.copying, new.fenced, new.placed) == (*copying, *fenced, *placed)
            && (new.majority_lost, new.leavers_agreed) == (*majority_lost, *leavers_agreed)
            && (new.founding, new.has_predecessor) == (*founding, *has_predecessor)
            && (new.cleared, new.outdated, new.is_sealed) == (*cleared, *outdated, *is_sealed)
            && (&new.excused, new.stalls, new.is_closing) == (excused, *stalls, *is_closing)
            && (&new.reading, &new.also) == (reading, also)
    }

    /// Whether no stand-in can have this node's keys yet.
    #[inline]
    pub fn has_lease(&self, now: UnixMs) -> bool {
        now.0 < self.lease_end.load(Ordering::Relaxed)
    }

    /// Whether the others may be taking writes that this node does not hear of.
    #[inline]
    pub fn is_cut_off(&self, now: UnixMs) -> bool {
        now.0 >= self.contact_end.load(Ordering::Relaxed)
    }

    /// Whether this node would know if it had been left behind. Asking has its [`ReadLease`] renewed.
    #[inline]
    pub fn may_read_alone(&self, now: UnixMs) -> bool {
        self.contacts_needed() == 0 || self.parts.read_lease.covers(now)
    }

    /// How many peers renew the [`ReadLease`]. With fewer than three copies no owner is left behind, so it needs none.
    #[inline]
    pub(super) fn contacts_needed(&self) -> usize {
        match self.replication() {
            ..3 => 0,
            _ => self.parts.contacts_needed,
        }
    }

    pub(super) fn read_lease(&self) -> &ReadLease {
        &self.parts.read_lease
    }

    /// Renews the lease and the contact. Call it after each event of membership, on the newest view.
    pub fn renew_lease(&self, membership: &Membership) {
        let contact_end = membership.contact_end().0;
        if contact_end != self.contact_end.load(Ordering::Relaxed) {
            self.contact_end.store(contact_end, Ordering::Relaxed);
        }
        let end = membership.lease_end().0;
        // A store would take the cache line from all cores.
        if self.rosters().reading == membership.situation().reading().id()
            && end != self.lease_end.load(Ordering::Relaxed)
        {
            self.lease_end.store(end, Ordering::Relaxed);
        }
    }

    /// Whether a member keeps its places, but owns nothing for now.
    pub fn is_away(&self, ix: NodeIx) -> bool {
        let roster = &self.parts.reading.roster;
        self.node(ix)
            .is_some_and(|node| roster.absence(&node.id).is_some())
    }

    /// The ids of the members that are away.
    pub fn away(&self) -> impl Iterator<Item = &str> {
        let away = self.nodes().filter(|&(ix, _)| self.is_away(ix));
        away.map(|(_, node)| &*node.id)
    }

    /// Whether stand-ins have taken over this node's only copies since the view `old`.
    pub fn is_replaced_since(&self, old: &Self) -> bool {
        let was_removed = || {
            let me = self.node(self.me());
            self.has_jumped_from(old)
                && self.parts.founding == old.parts.founding
                && me.is_some_and(|me| !self.parts.reading.roster.contains(&me.id))
        };
        self.replication() == 1
            && (self.is_away(self.me()) && !old.is_away(self.me()) || was_removed())
    }

    /// Whether this node has missed a rebalance, or merged into a separately founded cluster.
    pub fn has_jumped_from(&self, old: &Self) -> bool {
        // A sealed rebalance can go back to the roster that this node has gone on writing to.
        let has_gone_back =
            old.stage() == Stage::Switched && self.rosters().reading == old.rosters().also;
        old.joined() && !self.rosters().writes_to(old.rosters().reading) && !has_gone_back
    }

    /// Whether this node has come back since the view `old`, from a stall or from a minority.
    pub fn has_returned_since(&self, old: &Self) -> bool {
        old.joined() && self.parts.stalls != old.parts.stalls
            || old.majority_lost() && !self.majority_lost()
    }

    /// Whether both views give this node the same partitions to hold and to copy.
    pub fn has_same_duties(&self, other: &Self) -> bool {
        let duties = |it: &Self| (it.joined(), it.rosters(), it.stage(), it.companions());
        duties(self) == duties(other) && self.has_same_processes(other)
    }

    /// See [`Membership::has_predecessor`].
    pub fn has_predecessor(&self) -> bool {
        self.parts.has_predecessor
    }

    /// Whether a member may still use the roster before this one, and have no quorum without its owners.
    pub fn needs_former_owners(&self) -> bool {
        !self.parts.leavers_agreed && self.fewest_owners() < 3
    }

    /// How many owners every partition has at least.
    pub fn fewest_owners(&self) -> usize {
        let Shares { roster, copies, .. } = &self.parts.reading;
        if roster.has_absences() { 1 } else { *copies }
    }

    /// The level at which a request at `asked` runs.
    ///
    /// Where every member has every key, a dead one is awaited only to keep its vote. That must fail no
    /// request that its removal would allow, so ALL means the others, who are just a quorum.
    #[inline]
    pub fn level_for(&self, asked: Consistency) -> Consistency {
        match asked {
            Consistency::All if self.awaits_all_but_a_quorum() => Consistency::Quorum,
            _ => asked,
        }
    }

    #[cold]
    fn awaits_all_but_a_quorum(&self) -> bool {
        let (members, awaited) = (self.roster().count(), self.parts.reading.roster.awaited());
        let is_absent = |node: &Node| node.state == State::Dead && awaited.contains(&node.id);
        let absent = self.nodes().filter(|(_, node)| is_absent(node)).count();
        absent > 0
            && members <= self.replication()
            && members == absent + Consistency::Quorum.needed(members)
    }

    /// Whether this node owns everything alone.
    #[inline]
    pub fn solo(&self) -> bool {
        self.solo
    }

    /// The owners of a partition, the primary first.
    #[inline]
    pub fn owners(&self, partition: PartitionId) -> &[NodeIx] {
        self.parts.reading.owners(partition)
    }

    /// A partition's owners in the second write roster, if any. They may be the same nodes.
    #[inline]
    pub fn owners_also(&self, partition: PartitionId) -> Option<&[NodeIx]> {
        Some(self.parts.also.as_ref()?.owners(partition))
    }

    /// Whether `node` receives writes for `partition`.
    #[inline]
    pub fn takes(&self, node: NodeIx, partition: PartitionId) -> bool {
        self.owners(partition).contains(&node)
            || self
                .owners_also(partition)
                .is_some_and(|owners| owners.contains(&node))
    }

    /// The other nodes that receive writes for `partition`.
    pub fn co_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeIx> {
        let owners = self.owners(partition);
        let also = self.owners_also(partition).into_iter().flatten();
        let all = owners
            .iter()
            .chain(also.filter(|owner| !owners.contains(owner)));
        all.copied().filter(|owner| *owner != self.me())
    }

    /// Whether this node is among a partition's owners.
    #[inline]
    pub fn owns(&self, partition: PartitionId) -> bool {
        self.solo || self.owners(partition).contains(&self.parts.me)
    }

    /// Whether this node is a future owner of a partition, in a rebalance to fewer members.
    pub fn takes_over(&self, partition: PartitionId) -> bool {
        let count = |shares: &Shares| shares.roster.members().len();
        let shrinks = |next| count(next) < count(&self.parts.reading);
        self.stage().reads_old()
            && (self.parts.also.as_ref().is_some_and(shrinks) || planted(Mutation::JoinTakesOver))
            && self.takes(self.me(), partition)
            && !planted(Mutation::EvictCopiesSilently)
    }

    /// The terms under which this node answers and counts answers; empty while fenced or sealed.
    #[inline]
    pub fn terms(&self) -> Terms {
        match self.parts.fenced || self.parts.is_sealed && !planted(Mutation::ServeWhileSealed) {
            true => Terms::default(),
            false => self.rosters(),
        }
    }

    /// The rosters this node reads from and writes to.
    #[inline]
    pub fn rosters(&self) -> Terms {
        Terms {
            reading: self.parts.reading.roster.id(),
            also: (self.parts.also.as_ref()).map_or_else(Default::default, |also| also.roster.id()),
        }
    }

    /// The ids in the roster this node reads from.
    pub fn roster(&self) -> impl Iterator<Item = &str> {
        let members = self.parts.reading.roster.members();
        members.iter().map(|member| &*member.id)
    }

    /// The ids in the second write roster, if any.
    pub fn roster_also(&self) -> impl Iterator<Item = &str> {
        let also = self.parts.also.iter();
        let members = also.flat_map(|also| also.roster.members());
        members.map(|member| &*member.id)
    }

    /// A partition's configuration. The switch within a rebalance changes it only if that changes who votes.
    #[inline]
    pub fn configuration(&self, partition: PartitionId) -> Configuration {
        let known = &self.configurations[partition.index()];
        match known.load(Ordering::Relaxed) {
            0 => {
                let configuration = self.sum_configuration(partition);
                known.store(configuration.0, Ordering::Relaxed);
                configuration
            }
            sum => Configuration(sum),
        }
    }

    #[cold]
    fn sum_configuration(&self, partition: PartitionId) -> Configuration {
        let Some(rosters) = self.rosters_summand else {
            return Configuration::default();
        };
        let add = |sum: u64, owner: &NodeIx| {
            let summand = self.summands.get(owner.index()).copied();
            sum.wrapping_add(summand.unwrap_or_else(|| splitmix64(0)))
        };
        let mut sum = self.owners(partition).iter().fold(rosters, add);
        if let Some(also) = self.owners_also(partition) {
            sum = also.iter().fold(sum, add);
            if self.has_learners(partition) {
                sum = sum.wrapping_add(self.rosters().reading.0);
            }
        }
        Configuration(sum.max(1))
    }

    /// Whether a partition moves, and only the owners that serve its reads vote. The others are *learners*: a write
    /// needs them too, but an inquiry could not decide one that has the votes of just one roster.
    /// Quorums of different sizes rule that out, because one roster's votes could pass for a majority of the other.
    #[inline]
    pub fn has_learners(&self, partition: PartitionId) -> bool {
        self.owners_also(partition).is_some_and(|also| {
            let owners = self.owners(partition);
            Consistency::Quorum.needed(also.len()) == Consistency::Quorum.needed(owners.len())
                && (also.len() != owners.len() || !also.iter().all(|it| owners.contains(it)))
        })
    }

    /// See [`Situation::is_closing`](super::membership::Situation::is_closing).
    pub fn is_closing(&self) -> bool {
        self.parts.is_closing
    }

    /// How far this node abstains.
    #[inline]
    pub fn abstention(&self) -> Abstention {
        self.node(self.me())
            .map(|me| me.abstention)
            .unwrap_or_default()
    }

    /// This node's rebalance stage.
    #[inline]
    pub fn stage(&self) -> Stage {
        self.parts.stage
    }

    /// Whether this node has settled a wave of a change, and another follows.
    pub fn is_between_waves(&self) -> bool {
        self.parts.stage == Stage::Settled && !self.parts.reading.roster.interim().is_empty()
    }

    /// Whether owners are changing.
    pub fn is_rebalancing(&self) -> bool {
        self.parts.stage != Stage::Settled || self.is_between_waves()
    }

    /// How many rosters were settled.
    pub fn epoch(&self) -> u64 {
        self.parts.epoch
    }

    /// A hash of the rebalance's participants; see [`Situation::copying`](super::membership::Situation::copying).
    pub fn companions(&self) -> u64 {
        self.parts.copying
    }

    /// Whether a copy made now is complete for a new owner: all serving nodes write to the new
    /// roster too, or no rebalance is running.
    pub fn copying(&self) -> bool {
        self.parts.copying != 0 || !self.parts.stage.reads_old()
    }

    /// Whether this node must sync a partition with the other owners even though it holds it.
    ///
    /// A future owner must, because other nodes may have changed target since it copied, so that
    /// their writes bypassed it. Until it has synced it does not report completion, but it still
    /// holds the partition: if another node switches meanwhile, all were Ready and none changed
    /// target. An owner in both rosters must if more of the old owners may have missed a write than
    /// the new ones can spare.
    pub fn needs_refresh(&self, partition: PartitionId) -> bool {
        let (old, Some(new)) = (&self.parts.reading, &self.parts.also) else {
            return false;
        };
        let spare = |shares: &Shares| {
            let (owners, awaited) = (shares.owners(partition), shares.roster.awaited());
            let nodes = owners.iter().filter_map(|&owner| self.node(owner));
            let absent = nodes.filter(|node| awaited.contains(&node.id)).count();
            (owners.len() - absent).saturating_sub(Consistency::Quorum.needed(owners.len()))
        };
        self.parts.stage.reads_old()
            && self.parts.copying != 0
            && new.owners(partition).contains(&self.parts.me)
            && (!self.owns(partition)
                || spare(old) > spare(new) && !planted(Mutation::ShrinkWithoutSync))
    }

    /// Whether no copy waits for an owner: it has left, is excused, or is dead and not in the new roster.
    pub fn given_up(&self, owner: NodeIx) -> bool {
        let goes_on = |node: &Node| match &self.parts.also {
            Some(target) if self.parts.stage.reads_old() => target.roster.contains(&node.id),
            _ => true,
        };
        self.node(owner)
            .is_none_or(|node| node.state == State::Dead && !goes_on(node))
            || self.parts.excused.contains(&owner)
    }

    /// Whether the others may have removed this node.
    #[inline]
    pub fn fenced(&self) -> bool {
        self.parts.fenced
    }

    /// Whether no other owner stays that could take this node's data. If most are dead without having
    /// drained, this node may be cut off instead.
    pub fn is_full_stop(&self) -> bool {
        let others = self.nodes().filter(|(ix, _)| *ix != self.me());
        let staying = Vec::from_iter(others.filter(|(_, node)| node.placed && !node.draining));
        staying.iter().all(|(_, node)| node.state == State::Dead)
            && 2 * staying.len() <= self.roster().count()
    }

    /// Whether this node can leave without a key losing its quorum or last copy: it owns nothing,
    /// or enough others hold its partitions. Also true if no node could take over.
    pub fn can_spare_me(&self) -> bool {
        let me = self.parts.me;
        let may_stay = |node: &Node| node.placed && !node.draining;
        if !self.parts.joined || self.is_full_stop() {
            return true;
        }
        let is_strong = |node: &Node| may_stay(node) && node.state == State::Alive && node.holding;
        let holds = |owner: &&NodeIx| **owner != me && self.node(**owner).is_some_and(is_strong);
        self.parts.placed
            && self.parts.leavers_agreed
            && PartitionId::all().all(|partition| {
                let owners = self.owners(partition);
                let needed = Consistency::Quorum.needed(owners.len());
                !owners.contains(&me) || owners.iter().filter(holds).count() >= needed
            })
    }

    /// The ids of a partition's owners, the primary first.
    pub fn owner_ids(&self, partition: PartitionId) -> impl Iterator<Item = &str> {
        self.owners(partition)
            .iter()
            .filter_map(|&ix| self.node(ix))
            .map(|node| &*node.id)
    }

    /// Looks up a node by index.
    pub fn node(&self, ix: NodeIx) -> Option<&Node> {
        self.nodes.get(ix.index())?.as_ref()
    }

    /// Whether a node is in this node's zone.
    pub fn is_near(&self, ix: NodeIx) -> bool {
        let zone = |ix| self.node(ix).map(|node| node.zone);
        zone(ix).is_some_and(|there| !there.is_none() && Some(there) == zone(self.me()))
    }

    /// Whether a node is in another zone. Without a zone, a node is neither near nor far.
    pub fn is_far(&self, ix: NodeIx) -> bool {
        let has_zone = |ix| self.node(ix).is_some_and(|node| !node.zone.is_none());
        has_zone(ix) && has_zone(self.me()) && !self.is_near(ix)
    }

    /// Whether a node is known and not dead.
    #[inline]
    pub fn reachable(&self, ix: NodeIx) -> bool {
        self.node(ix).is_some_and(|node| node.state != State::Dead)
    }

    /// Whether a node may have just started, so that a failed call is no sign of a fault.
    pub fn is_starting(&self, ix: NodeIx) -> bool {
        self.node(ix)
            .is_some_and(|it| it.state == State::Alive && !it.holding)
    }

    /// All known nodes.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeIx, &Node)> {
        let numbered = self.nodes.iter().enumerate();
        numbered.filter_map(|(index, node)| Some((NodeIx(index as u16), node.as_ref()?)))
    }

    /// The owners that have not reported holding all their partitions.
    pub fn nodes_copying(&self) -> impl Iterator<Item = (NodeIx, &Node)> {
        self.nodes()
            .filter(|(_, node)| node.placed && !node.holding)
    }

    /// Whether `process` is a current member. A replaced process may not know it was replaced, and
    /// must not count towards a quorum.
    pub fn knows(&self, process: ProcessId) -> bool {
        self.processes.binary_search(&process).is_ok()
    }

    /// The id of the node an origin stands for, if it is known.
    pub fn origin_name(&self, origin: Origin) -> Option<&str> {
        let hash = origin.node();
        self.nodes()
            .find(|(_, node)| node.hash == hash)
            .map(|(_, node)| &*node.id)
    }

    /// The cluster's replication factor. The effective one is capped by the member count.
    pub fn replication(&self) -> usize {
        self.parts.replication
    }

    /// Points each member has on the ring.
    pub fn virtual_nodes(&self) -> u32 {
        self.parts.virtual_nodes
    }

    /// The ring behind the table: each point with the id of its member.
    pub fn ring(&self) -> Vec<(u64, &str)> {
        let ids: Vec<&str> = self.roster().collect();
        Ring::new(&ids, self.parts.virtual_nodes)
            .points()
            .map(|(point, member)| (point, ids[member]))
            .collect()
    }
}
