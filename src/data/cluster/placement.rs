//! Which members own which partition: a pure function of the members' ids and zones.
//!
//! Every node computes this table itself and must get the same result, regardless of its release or
//! the order in which it learned the members. So all arithmetic is on integers, ties go to the
//! smaller id, and nothing is random. Changing any constant below moves data in a running cluster;
//! the golden test guards them.
//!
//! 1. *Consistent hashing* (Karger et al., 1997). Each member has its virtual
//!    nodes, points on a ring of 2^64. They depend on its own id alone, so that
//!    a member that comes or goes leaves the others where they are.
//! 2. *Multi-probe lookup* (Appleton and O'Reilly, 2015). Each partition has
//!    `PROBE_COUNT` points on the same ring. A member's distance to a partition
//!    is the least clockwise distance from any of these to any of the member's
//!    virtual nodes; the nearest members own it, the very nearest as primary.
//! 3. *Bounded loads* (Mirrokni, Thorup and Zadimoghaddam, 2018). No member is
//!    primary, or owner, of more partitions than the mean plus a slack: the next
//!    nearest takes its place. A cap does little for the least loaded, so members
//!    more than the slack below the mean then take partitions for which they are
//!    next in line from members above the mean.
//!
//! With 5 members of 64 virtual nodes and any ids, each member's primary and owned counts stay
//! within 10 % of the mean. Without step 3, adding a member moves only the replicas it wins. The
//! bounds move a little more, which the tests limit.
//!
//! *Zones.* A partition's owners are spread over the zones as evenly as zone sizes allow: with as
//! many zones as owners, one per zone. Within a zone, members are chosen as above and share its
//! load equally. So with one replica per zone, a membership change moves data only within that
//! zone. A cluster without zones is treated as a single zone.
//!
//! *Runs.* What is placed is a [run](crate::hash::Placement::runs) of partitions, and is called a
//! partition here. By default each partition is a run of its own.
//!
//! [Fixed partners](partners) replace the ring for all owners but the primary. A change from one table to
//! another may take several [waves].

mod partners;
mod waves;

use std::sync::Arc;

pub use partners::Partners;
pub use waves::Interim;

use super::zone::Zone;
use crate::hash::{self, PartitionId, SPLITMIX64_STEP, splitmix64};

/// The most owners a partition can have.
pub const OWNERS_MAX: usize = 16;

/// Points each partition has on the ring. More of them even out the shares
/// before any bound applies, and cost time to look up.
const PROBE_COUNT: usize = 12;

/// How far a member's load may deviate from the mean, in thousandths: 80 for 5 members. It grows
/// with the member count, as the random relative spread does. Tight bounds on many members would
/// move more data than a membership change requires.
fn slack_permille(members: usize) -> usize {
    (75 + members).min(130)
}

/// Extra candidates ranked per partition, used when the bounds rule out the nearest members.
const SPARES_MAX: usize = 8;

/// Minimum spares per zone when they are divided among zones.
const SPARES_MIN: usize = 2;

/// Keeps the partitions' points apart from the members'.
const PROBE_SEED: u64 = 0x7072_6f62_6573_2d31;

/// An odd number: multiplying by it visits each partition once, out of order.
const ORDER_STEP: usize = 2531;

/// A member of a roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    /// Its id.
    pub id: Arc<str>,
    /// Its zone. Unset for all members if any member's zone is unknown.
    pub zone: Zone,
}

/// The virtual nodes of all members, in ring order.
#[derive(Clone, Debug)]
pub struct Ring {
    /// Sorted by point, then by the rank of the member whose virtual node it is.
    points: Box<[(u64, u16)]>,
    /// From a member's rank, its place in the order of ids, to its index in the
    /// slice the ring was made from. Placement deals in ranks only, so that the
    /// order of that slice cannot matter.
    index_of: Box<[u16]>,
}

impl Ring {
    /// Places `virtual_nodes` (at least one) points for each of `members`, which are distinct ids.
    /// Members beyond the first 65,535 are ignored.
    pub fn new(members: &[&str], virtual_nodes: u32) -> Self {
        let mut sorted: Vec<(&str, u16)> = members.iter().copied().zip(0..u16::MAX).collect();
        sorted.sort_unstable();
        let mut points = Vec::with_capacity(sorted.len() * virtual_nodes.max(1) as usize);
        for (&(id, _), rank) in sorted.iter().zip(0..) {
            let base = xxhash_rust::xxh3::xxh3_64(id.as_bytes());
            points.extend((0..virtual_nodes.max(1)).map(|n| (scramble(base, u64::from(n)), rank)));
        }
        points.sort_unstable();
        let index_of = sorted.iter().map(|&(_, index)| index).collect();
        Self {
            points: points.into(),
            index_of,
        }
    }

    /// Every virtual node in ring order: its point, and the index of its member
    /// in the slice the ring was made from.
    pub fn points(&self) -> impl Iterator<Item = (u64, usize)> {
        self.points
            .iter()
            .map(|&(point, rank)| (point, usize::from(self.index_of[usize::from(rank)])))
    }

    fn member_count(&self) -> usize {
        self.index_of.len()
    }
}

/// The owners of every partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// `replication` owners for each partition in turn, primary first.
    owners: Box<[u16]>,
    replication: usize,
    runs: usize,
}

impl Table {
    /// Places every partition on `replication` of `members`, which have distinct
    /// ids and `virtual_nodes` points each. The table names owners by their
    /// index in `members`. There are never more owners than members, nor than
    /// [`OWNERS_MAX`]; and at least one where there are members.
    pub fn new(members: &[Placed], virtual_nodes: u32, replication: usize) -> Self {
        Self::with_partners(Partners::Spread, members, virtual_nodes, replication)
    }

    /// The same under a rule for the owners beside the primary.
    pub fn with_partners(
        partners: Partners,
        members: &[Placed],
        virtual_nodes: u32,
        replication: usize,
    ) -> Self {
        let runs = hash::Placement::chosen().runs();
        Self::of_runs(runs, partners, members, virtual_nodes, replication)
    }

    /// `runs` is a power of two.
    fn of_runs(
        runs: usize,
        partners: Partners,
        members: &[Placed],
        virtual_nodes: u32,
        replication: usize,
    ) -> Self {
        let ids: Vec<&str> = members.iter().map(|member| &*member.id).collect();
        let ring = Ring::new(&ids, virtual_nodes);
        let replication = replication.clamp(1, OWNERS_MAX).min(ring.member_count());
        if replication == 0 {
            return Self {
                owners: Box::default(),
                replication,
                runs,
            };
        }
        let zones = Zones::new(&ring, members, replication, runs);
        let has_choice = (2..ring.member_count()).contains(&replication);
        let candidates = match partners {
            Partners::Fixed if has_choice => {
                partners::candidates(&ring, members, &zones, replication, runs)
            }
            _ => nearest_members(&ring, &zones.of, &zones.reaches(), runs),
        };
        let ranks = Placement::new(candidates, zones, replication, runs).finish();
        let owners = ranks.iter().map(|&rank| ring.index_of[usize::from(rank)]);
        Self {
            owners: owners.collect(),
            replication,
            runs,
        }
    }

    /// The owners of `partition`, primary first, all distinct, as indices into
    /// the members the table was made from. Empty where there were none.
    #[inline]
    pub fn owners(&self, partition: PartitionId) -> &[u16] {
        let start = partition.index() % self.runs * self.replication;
        &self.owners[start..start + self.replication]
    }

    /// How many owners each partition has.
    #[inline]
    pub fn replication(&self) -> usize {
        self.replication
    }
}

/// Members grouped by zone, and identified by rank.
struct Zones {
    /// The zone of each member.
    of: Vec<u16>,
    shares: Vec<Share>,
}

/// One zone's share of the replicas.
struct Share {
    members: usize,
    /// Minimum owners per partition.
    least: usize,
    /// Maximum owners per partition.
    most: usize,
    /// Total replicas over all partitions.
    places: usize,
}

impl Zones {
    /// Spreads each partition's `replication` owners over the zones as evenly as zone sizes allow.
    /// Any remaining freedom goes to equalizing the load per member.
    fn new(ring: &Ring, members: &[Placed], replication: usize, runs: usize) -> Self {
        let mut names: Vec<Zone> = Vec::new();
        let number = |&index: &u16| {
            let zone = members[usize::from(index)].zone;
            let known = names.iter().position(|&name| name == zone);
            known.unwrap_or_else(|| {
                names.push(zone);
                names.len() - 1
            }) as u16
        };
        let mut of: Vec<u16> = ring.index_of.iter().map(number).collect();
        // In these cases no two owners can share a zone anyway.
        if replication == 1 || names.len() == members.len() {
            of.fill(0);
            names.truncate(1);
        }
        let mut sizes = vec![0; names.len()];
        of.iter().for_each(|&zone| sizes[usize::from(zone)] += 1);
        let owners = |per_zone: usize| sizes.iter().map(|&size| size.min(per_zone)).sum::<usize>();
        let is_enough = |&per_zone: &usize| owners(per_zone) >= replication;
        let most = (1..replication).find(is_enough).unwrap_or(replication);
        let least = most - usize::from(owners(most) > replication);
        let places = |size: usize, each: usize| {
            let range = [least, most].map(|per_zone| size.min(per_zone) * runs);
            (size * each).clamp(range[0], range[1])
        };
        let is_all = |&each: &usize| {
            let places = sizes.iter().map(|&size| places(size, each));
            places.sum::<usize>() >= runs * replication
        };
        let each = (0..runs).find(is_all).unwrap_or(runs);
        let share = |&members: &usize| Share {
            members,
            least: members.min(least),
            most: members.min(most),
            places: places(members, each),
        };
        Self {
            shares: sizes.iter().map(share).collect(),
            of,
        }
    }

    fn of(&self, member: u16) -> usize {
        usize::from(self.of[usize::from(member)])
    }

    /// Picks owners from `candidates`, in order, within the per-zone limits.
    fn choose(
        &self,
        candidates: impl Iterator<Item = u16>,
        replication: usize,
    ) -> impl Iterator<Item = u16> {
        let mut chosen = vec![0; self.shares.len()];
        let least = self.shares.iter().map(|share| share.least);
        // Owner slots left after every zone's minimum.
        let mut free = replication - least.sum::<usize>();
        candidates.filter(move |&member| {
            let zone = self.of(member);
            let (count, share) = (&mut chosen[zone], &self.shares[zone]);
            let is_free = *count >= share.least;
            if is_free && (free == 0 || *count >= share.most) {
                return false;
            }
            free -= usize::from(is_free);
            *count += 1;
            true
        })
    }

    /// Whether the per-zone limits allow `member` to replace `owner`.
    fn may_replace(&self, owners: &[u16], owner: u16, member: u16) -> bool {
        let (from, to) = (self.of(owner), self.of(member));
        let count = |zone| {
            owners
                .iter()
                .filter(|&&owner| self.of(owner) == zone)
                .count()
        };
        from == to || count(from) > self.shares[from].least && count(to) < self.shares[to].most
    }

    /// How many candidates to rank per partition in each zone.
    fn reaches(&self) -> Vec<usize> {
        let spares = SPARES_MAX.div_ceil(self.shares.len()).max(SPARES_MIN);
        let shares = self.shares.iter();
        shares
            .map(|share| share.members.min(share.most + spares))
            .collect()
    }
}

/// A table under construction. Members are identified by rank.
struct Placement {
    runs: usize,
    replication: usize,
    zones: Zones,
    /// Candidates per partition.
    reach: usize,
    /// `reach` members for each partition in turn, nearest first.
    nearest: Vec<u16>,
    /// `replication` members for each partition in turn, primary first.
    owners: Vec<u16>,
    owned: Load,
    primaries: Load,
}

impl Placement {
    fn new(nearest: Vec<u16>, zones: Zones, replication: usize, runs: usize) -> Self {
        let members = zones.of.len();
        let owned = zones.of.iter().map(|&zone| {
            let Share {
                places, members, ..
            } = zones.shares[usize::from(zone)];
            Bounds::new(places, members)
        });
        Self {
            runs,
            replication,
            reach: nearest.len() / runs,
            nearest,
            owners: vec![0; runs * replication],
            owned: Load::new(owned.collect()),
            primaries: Load::new(vec![Bounds::new(runs, members); members]),
            zones,
        }
    }

    /// Returns the owners of each partition in turn.
    fn finish(mut self) -> Vec<u16> {
        self.place_under_caps();
        self.raise_owned_to_floor();
        self.raise_primaries_to_floor();
        self.owners
    }

    /// Gives each partition its nearest members that are below the caps. If too few candidates are,
    /// fills up with the nearest of the rest.
    fn place_under_caps(&mut self) {
        for partition in scrambled_partitions(self.runs) {
            let nearest = &self.nearest[partition * self.reach..][..self.reach];
            let owners = &mut self.owners[partition * self.replication..][..self.replication];
            let (owned, primaries) = (&self.owned, &self.primaries);
            let nearest = nearest.iter().copied();
            let primary = nearest
                .clone()
                .find(|&member| owned.has_room(member) && primaries.has_room(member))
                .or(nearest.clone().next());
            let others = nearest.filter(|&member| Some(member) != primary);
            let candidates = (primary.into_iter())
                .chain(others.clone().filter(|&member| owned.has_room(member)))
                .chain(others.filter(|&member| !owned.has_room(member)));
            let chosen = self.zones.choose(candidates, self.replication);
            for (owner, member) in owners.iter_mut().zip(chosen) {
                *owner = member;
            }
            owners.iter().for_each(|&member| self.owned.add(member));
            self.primaries.add(owners[0]);
        }
    }

    /// Lets underloaded members replace the last owner that can spare the partition, starting with
    /// their nearest partitions. They join last, being farther than the remaining owners.
    fn raise_owned_to_floor(&mut self) {
        for rank in 1..self.reach {
            if !self.owned.anyone_is_short() {
                return;
            }
            for partition in scrambled_partitions(self.runs) {
                let member = self.nearest[partition * self.reach + rank];
                let owners = &mut self.owners[partition * self.replication..][..self.replication];
                if !self.owned.is_short(member) || owners.contains(&member) {
                    continue;
                }
                let heir = owners.get(1).copied().unwrap_or(member);
                let first = usize::from(!self.primaries.has_room(heir));
                let spare = owners[first..].iter().rposition(|&owner| {
                    self.owned.can_spare(owner) && self.zones.may_replace(owners, owner, member)
                });
                let Some(place) = spare.map(|offset| first + offset) else {
                    continue;
                };
                let replaced = owners[place];
                owners[place..].rotate_left(1);
                owners[self.replication - 1] = member;
                self.owned.remove(replaced);
                self.owned.add(member);
                if place == 0 {
                    self.primaries.remove(replaced);
                    self.primaries.add(heir);
                }
            }
        }
    }

    /// Promotes members with too few primaries in partitions they already own. No data moves.
    fn raise_primaries_to_floor(&mut self) {
        for place in 1..self.replication {
            if !self.primaries.anyone_is_short() {
                return;
            }
            for partition in scrambled_partitions(self.runs) {
                let owners = &mut self.owners[partition * self.replication..][..self.replication];
                let (primary, member) = (owners[0], owners[place]);
                if self.primaries.is_short(member) && self.primaries.can_spare(primary) {
                    owners[..=place].rotate_right(1);
                    self.primaries.remove(primary);
                    self.primaries.add(member);
                }
            }
        }
    }
}

/// Each member's partition count and its bounds.
struct Load {
    held: Vec<usize>,
    bounds: Vec<Bounds>,
}

#[derive(Clone, Copy)]
struct Bounds {
    cap: usize,
    floor: usize,
    /// The mean, rounded up.
    mean: usize,
}

impl Bounds {
    /// Per-member bounds when `members` members share `places` slots.
    fn new(places: usize, members: usize) -> Self {
        let slack = slack_permille(members);
        Self {
            cap: (places * (1000 + slack)).div_ceil(members * 1000),
            floor: places * (1000 - slack) / (members * 1000),
            mean: places.div_ceil(members),
        }
    }
}

impl Load {
    fn new(bounds: Vec<Bounds>) -> Self {
        let held = vec![0; bounds.len()];
        Self { held, bounds }
    }

    fn add(&mut self, member: u16) {
        self.held[usize::from(member)] += 1;
    }

    fn remove(&mut self, member: u16) {
        self.held[usize::from(member)] -= 1;
    }

    fn has_room(&self, member: u16) -> bool {
        self.held[usize::from(member)] < self.bounds[usize::from(member)].cap
    }

    fn is_short(&self, member: u16) -> bool {
        self.held[usize::from(member)] < self.bounds[usize::from(member)].floor
    }

    fn anyone_is_short(&self) -> bool {
        let mut loads = self.held.iter().zip(&self.bounds);
        loads.any(|(&held, bounds)| held < bounds.floor)
    }

    fn can_spare(&self, member: u16) -> bool {
        self.held[usize::from(member)] > self.bounds[usize::from(member)].mean
    }
}

/// The members nearest to each partition, nearest first: `reaches[zone]` from each zone.
///
/// It is enough to walk from each probe until `reach` distinct members of the zone are met.
/// Order members by distance, then rank. If a member is not among the first
/// `reach` met after the probe that it is nearest to, then `reach` others come
/// before it there; each one's own least distance is no greater than the one seen
/// there, so they come before it overall, and it is not among the nearest.
/// For the same reason, a walk only needs the first virtual node of each member.
fn nearest_members(ring: &Ring, zone_of: &[u16], reaches: &[usize], runs: usize) -> Vec<u16> {
    let mut rings = vec![Vec::new(); reaches.len()];
    for &(point, rank) in &ring.points {
        rings[usize::from(zone_of[usize::from(rank)])].push((point, rank));
    }
    let reach: usize = reaches.iter().sum();
    let mut nearest = Vec::with_capacity(runs * reach);
    // For each member the last walk that met it, counted from 1.
    let mut met_in = vec![0_usize; ring.member_count()];
    // For each member met from any probe of the partition, its least distance.
    let mut least: Vec<Option<u64>> = vec![None; ring.member_count()];
    let mut met = Vec::with_capacity(ring.member_count());
    let mut walk = 0;
    for partition in 0..runs {
        let first = nearest.len();
        for (points, reach) in rings.iter().zip(reaches.iter().copied()) {
            for probe in 0..PROBE_COUNT {
                let probe = scramble(PROBE_SEED, (partition * PROBE_COUNT + probe) as u64);
                walk += 1;
                let start = points.partition_point(|&(point, _)| point < probe);
                let (before, after) = points.split_at(start);
                let mut met_count = 0;
                for &(point, rank) in after.iter().chain(before) {
                    let member = usize::from(rank);
                    if met_in[member] == walk {
                        continue;
                    }
                    met_in[member] = walk;
                    let distance = point.wrapping_sub(probe);
                    match &mut least[member] {
                        Some(least) => *least = distance.min(*least),
                        unmet => {
                            *unmet = Some(distance);
                            met.push(rank);
                        }
                    }
                    met_count += 1;
                    if met_count == reach {
                        break;
                    }
                }
            }
            met.sort_unstable_by_key(|&rank| (least[usize::from(rank)], rank));
            nearest.extend_from_slice(&met[..reach]);
            met.drain(reach..)
                .for_each(|rank| least[usize::from(rank)] = None);
            met.clear();
        }
        let found = &mut nearest[first..];
        found.sort_unstable_by_key(|&rank| (least[usize::from(rank)], rank));
        found
            .iter()
            .for_each(|&rank| least[usize::from(rank)] = None);
    }
    nearest
}

/// Every partition once, in a fixed scrambled order. The bounds affect the last partitions placed,
/// and this spreads those evenly.
fn scrambled_partitions(runs: usize) -> impl Iterator<Item = usize> {
    (0..runs).map(move |step| step * ORDER_STEP % runs)
}

/// The `n`th number of the SplitMix64 sequence that starts at `base`.
fn scramble(base: u64, n: u64) -> u64 {
    splitmix64(base.wrapping_add(n.wrapping_mul(SPLITMIX64_STEP)))
}

#[cfg(test)]
mod tests;
