//! Lists the keys of a database, for KEYS, SCAN, DBSIZE and RANDOMKEY.
//!
//! They query the owners for a range of partitions at a time, until they have enough keys.
//! The range is sized from this core's key count. A SCAN cursor is a [`Position`]: a partition
//! number, or a place in a large partition. Keys never change position, so
//! a scan returns every key that exists throughout it.
//!
//! A round costs more than the items that it looks at, so KEYS and SCAN widen the range after a round
//! with few matches. In a small database they first ask which partitions have any of its keys. No owner may
//! skip a partition by itself, because among several its deletes there hide the keys of an owner that lags.

mod count;

use std::sync::Arc;

use super::command::ScanOptions;
use super::{Steps, hash_tag};
use crate::cluster::{Coordinator, View};
use crate::commands::Consistency;
use crate::hash::{CoreCount, CoreId, PARTITION_COUNT, PartitionId};
use crate::job::Awaited;
use crate::keyspace::partition_set::PartitionSet;
use crate::keyspace::scan::{self, Goal, Matches, is_in};
use crate::namespace::Namespace;
use crate::redis::reply::{Error, Resp, push_array, push_bulk, push_integer, push_null};
use crate::slot::{slot_of, slot_of_pattern};
use crate::store::Position;

/// The target number of keys per round for KEYS and DBSIZE, and the upper bound for COUNT.
pub const KEYS_AT_ONCE: usize = scan::PAGE_KEYS_MAX;

/// The target number of keys per round of a DBSIZE that has to scan. A round must end within the peer timeout.
const KEYS_COUNTED_AT_ONCE: usize = 100_000;

/// A round is widened to about so many keys at most, matching or not.
const KEYS_SEARCHED_AT_ONCE: usize = scan::PAGE_KEYS_MAX * scan::ITEMS_PER_PAGE_KEY;

/// A core sizes a round from about so many of its partitions.
const PARTITIONS_SAMPLED: usize = 64;

/// A key listing in progress.
#[derive(Clone, Debug)]
pub struct Listing {
    database: Namespace,
    pattern: Box<[u8]>,
    /// The only partitions to list; `None` for all.
    scope: Option<Arc<PartitionSet>>,
    /// Where the next round begins.
    next: Position,
    /// The number of partitions per round.
    partitions: usize,
    /// The same for rounds that only count.
    partitions_counted: usize,
    /// About how many keys a round of `partitions` has, matching or not.
    keys: usize,
    /// The next round takes so many times as many partitions.
    widening: usize,
    /// Whether to ask for [`Goal::Occupancy`], because most partitions seem to have only keys of other databases.
    is_sparse: bool,
    /// The only type to list; `None` for all.
    type_name: Option<&'static str>,
    /// Whether the owners are likely to know how many keys they have: no clear or invalidation is being swept.
    has_counts: bool,
    pub awaited: Awaited,
}

/// How many keys one core has. A job that has begun cannot ask the core.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    core: CoreId,
    cores: CoreCount,
    keys: usize,
}

impl Sample {
    pub fn of(cluster: &Coordinator) -> Self {
        Self {
            core: cluster.config().core,
            cores: cluster.config().cores,
            keys: cluster.local().shard().len(),
        }
    }

    /// How many partitions have about so many keys.
    pub fn partitions_for(self, keys: usize, view: &View) -> usize {
        let own = self.core.partitions(self.cores, 1);
        partitions_for(keys, own.filter(|&it| view.owns(it)).count(), self.keys)
    }
}

/// How many partitions have about `wanted` keys, if so many `partitions` have so many `keys`.
fn partitions_for(wanted: usize, partitions: usize, keys: usize) -> usize {
    (wanted * partitions / keys.max(1)).clamp(1, PARTITION_COUNT)
}

/// What the cores and nodes have found in one round.
struct Round {
    /// Sorted and deduplicated.
    keys: Vec<Box<[u8]>>,
    /// Whether a scan hit a limit and left keys out.
    is_truncated: bool,
    /// Where the next round begins.
    reach: Position,
}

/// Writes a SCAN reply. The cursor wraps to 0 after the last partition.
pub fn push_page(out: &mut Vec<u8>, next: Position, keys: &[Box<[u8]>]) {
    push_array(out, 2);
    push_bulk(out, next.cursor().unwrap_or(0).to_string().as_bytes());
    push_array(out, keys.len());
    for key in keys {
        push_bulk(out, key);
    }
}

impl Listing {
    /// Begins at `next`, with at most about `keys` keys in each round.
    pub fn at(
        (database, pattern): (Namespace, Box<[u8]>),
        scope: Option<PartitionSet>,
        (next, keys): (Position, usize),
        cluster: &Coordinator,
        view: &View,
    ) -> Self {
        let config = cluster.config();
        // Under slot placement the low bits choose the owners, so an even step might meet only partitions of other nodes.
        let one_in = (PARTITION_COUNT / config.cores.get()).div_ceil(PARTITIONS_SAMPLED) | 1;
        let own = config.core.partitions(config.cores, one_in);
        let own = own.filter(|&partition| view.owns(partition));
        let shard = cluster.local().shard();
        // A large partition ends its own round, and says nothing about the others.
        let lens = own.map(|partition| shard.contents().stored_len(partition).min(keys));
        let (own, here) = lens.fold((0, 0), |(own, here), len| {
            (own + one_in, here + one_in * len)
        });
        let partitions = partitions_for(keys, own, here);
        let is_sparse = |lens: &[u32]| {
            let occupied = lens.iter().filter(|&&len| len > 0).count();
            let values: usize = lens.iter().map(|&len| len as usize).sum();
            2 * occupied < own && 2 * values < shard.inventory().stored_total()
        };
        Self {
            database,
            pattern,
            scope: scope.map(Arc::new),
            next,
            partitions,
            keys,
            widening: 1,
            is_sparse: shard
                .inventory()
                .stored_lens(database)
                .is_some_and(is_sparse),
            partitions_counted: partitions_for(KEYS_COUNTED_AT_ONCE, own, shard.len()),
            type_name: None,
            has_counts: shard.sweeper().removing_since().is_none(),
            awaited: Awaited::Quorum,
        }
        .within_hash_tag()
    }

    /// A listing of all partitions, for a job that takes its rounds with [`Listing::next_keys`].
    ///
    /// # Errors
    ///
    /// If the pattern is too long.
    pub fn new(
        database: Namespace,
        options: &ScanOptions<'_>,
        partitions: usize,
    ) -> Result<Self, Error> {
        Ok(Self {
            database,
            pattern: scan::check_pattern(options.pattern)?.into(),
            scope: None,
            next: options.next,
            partitions,
            partitions_counted: partitions,
            keys: options.count,
            widening: 1,
            is_sparse: false,
            type_name: options.only,
            has_counts: false,
            awaited: Awaited::Quorum,
        }
        .within_hash_tag())
    }

    /// Looks only at one slot, if the pattern has a hash tag.
    fn within_hash_tag(self) -> Self {
        match slot_of_pattern(&self.pattern) {
            Some(slot) => self.within_slot(slot),
            None => self,
        }
    }

    /// Looks only at a slot's partition, if it has one.
    fn within_slot(mut self, slot: u16) -> Self {
        if hash_tag::is_enabled() {
            let partition = Some(PartitionId::of_slot(slot)).filter(|&it| is_in(&self.scope, it));
            self.scope = Some(Arc::new(partition.into_iter().collect()));
        }
        self
    }

    /// Leaves out the partitions that are not among these.
    pub fn narrow(&mut self, partitions: &PartitionSet) {
        let kept =
            PartitionId::all().filter(|&it| partitions.contains(it) && is_in(&self.scope, it));
        self.scope = Some(Arc::new(kept.collect()));
    }

    /// Where the next round begins.
    pub fn position(&self) -> Position {
        self.next
    }

    /// The keys of the next round; `None` after the last.
    pub async fn next_keys(
        &mut self,
        steps: &mut Steps<'_>,
    ) -> Result<Option<Vec<Box<[u8]>>>, Error> {
        if self.next >= Position::END {
            return Ok(None);
        }
        self.advance(steps).await.map(Some)
    }

    /// In a small database, leaves out the further partitions in which no node has a key of it.
    async fn skip_empty_partitions(&mut self, steps: &mut Steps<'_>) -> Result<(), Error> {
        let is_at_partition = self.next.offset() == 0;
        if self.is_sparse && is_at_partition && self.end_of(self.partitions) < PARTITION_COUNT {
            let request = self.request_of(Goal::Occupancy, PARTITION_COUNT);
            let counts = Self::gather(&request, self.awaited, steps)
                .await?
                .into_counts();
            self.scope = Some(Arc::new(counts.reported().map(|(it, _)| it).collect()));
            self.is_sparse = false;
        }
        Ok(())
    }

    /// The keys of the next round, which also sizes the round after it.
    async fn search(&mut self, steps: &mut Steps<'_>) -> Result<Vec<Box<[u8]>>, Error> {
        self.skip_empty_partitions(steps).await?;
        let keys = self.advance(steps).await?;
        // Aim at half a round's keys, so that two rounds make one page.
        let wanted = self.widening * self.keys / (2 * keys.len() + 1);
        let most = scan::ITEMS_PER_PAGE_KEY.min(KEYS_SEARCHED_AT_ONCE / self.keys.max(1));
        self.widening = wanted.min(most).max(1);
        Ok(keys)
    }

    /// SCAN: one page and the next cursor, perhaps only of one type.
    pub async fn page(
        mut self,
        only: Option<&'static str>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        self.type_name = only;
        let mut keys = self.search(steps).await?;
        if self.widening > 1 && self.next < Position::END {
            keys.append(&mut self.search(steps).await?);
            keys.sort();
        }
        push_page(&mut steps.pipeline.responses.bytes, self.next, &keys);
        Ok(())
    }

    /// KEYS
    pub async fn all(self, steps: &mut Steps<'_>) -> Result<(), Error> {
        self.some(usize::MAX, |_| true, steps).await
    }

    /// Replies with so many keys of a slot, or else with their number.
    pub async fn in_slot(
        mut self,
        slot: u16,
        wanted: Option<usize>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        self = self.within_slot(slot);
        let is_in_slot = |key: &[u8]| slot_of(key) == slot;
        if let Some(wanted) = wanted {
            return self.some(wanted, is_in_slot, steps).await;
        }
        let mut count = 0;
        while let Some(keys) = self.next_keys(steps).await? {
            count += keys.iter().filter(|key| is_in_slot(key)).count();
        }
        push_integer(&mut steps.pipeline.responses.bytes, count as i64);
        Ok(())
    }

    async fn some(
        mut self,
        wanted: usize,
        is_meant: impl Fn(&[u8]) -> bool,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        let (mut replies, mut count, mut memory) = (Vec::new(), 0, steps.memory());
        while count < wanted && self.next < Position::END {
            let mut keys = self.search(steps).await?;
            keys.retain(|key| is_meant(key));
            keys.truncate(wanted - count);
            count += keys.len();
            keys.iter().for_each(|key| push_bulk(&mut replies, key));
            // The budget counts these bytes already, but they are copied into the response.
            if !steps.pipeline.responses.has_room_for(replies.len()) {
                return Err(Error::new("too many matching keys for one reply; use SCAN"));
            }
            memory.hold(replies.len());
        }
        push_array(&mut steps.pipeline.responses.bytes, count);
        steps.pipeline.responses.bytes.append(&mut replies);
        Ok(())
    }

    /// RANDOMKEY: searches from a random partition on, and then from the start.
    pub async fn any(
        mut self,
        random: u64,
        resp: Resp,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        // The search wraps around, so the partitions before its start count too.
        let start = std::mem::replace(&mut self.next, Position::START);
        self.skip_empty_partitions(steps).await?;
        self.next = start;
        let mut has_wrapped = false;
        let key = loop {
            match self.pick(random, steps).await? {
                Some(key) if self.next.offset() == 0 => break Some(key),
                // It is from the start of a large partition, so try a random place in that.
                Some(key) => {
                    self.next = self.next.at_offset((random >> 32) as u32);
                    break self.pick(random, steps).await?.or(Some(key));
                }
                None if self.next < Position::END => {}
                None if has_wrapped => break None,
                None => (self.next, has_wrapped) = (Position::START, true),
            }
        };
        match key {
            Some(key) => push_bulk(&mut steps.pipeline.responses.bytes, &key),
            None => push_null(&mut steps.pipeline.responses.bytes, resp),
        }
        Ok(())
    }

    /// One key of the next round, which may leave keys out. Later rounds cover all partitions.
    async fn pick(
        &mut self,
        random: u64,
        steps: &mut Steps<'_>,
    ) -> Result<Option<Box<[u8]>>, Error> {
        let mut round = self.round(steps).await?;
        (self.next, self.partitions) = (round.reach, PARTITION_COUNT);
        let at = (random as usize / PARTITION_COUNT).checked_rem(round.keys.len());
        Ok(at.map(|at| round.keys.swap_remove(at)))
    }

    /// The keys of the next round that leaves none out.
    async fn advance(&mut self, steps: &mut Steps<'_>) -> Result<Vec<Box<[u8]>>, Error> {
        loop {
            let round = self.round(steps).await?;
            if !round.is_truncated {
                self.next = round.reach;
                return Ok(round.keys);
            }
            if std::mem::replace(&mut self.widening, 1) > 1 {
                continue;
            }
            if self.partitions == 1 {
                return Err(Error::new("there are too many keys to list them"));
            }
            // Retry with half the range, so that no key is skipped.
            self.partitions /= 2;
        }
    }

    async fn gather(
        request: &scan::Request,
        awaited: Awaited,
        steps: &mut Steps<'_>,
    ) -> Result<Matches, Error> {
        let (matches, silent) = steps.list(request, awaited).await;
        // If fewer than a quorum are silent, every QUORUM write is on a node that answered.
        let owners = steps.core.context().view.fewest_owners();
        if silent.len() >= Consistency::Quorum.needed(owners) {
            return Err(Error::coded(
                "NOREPLICAS",
                format!("cannot list keys: {} nodes did not respond", silent.len()),
            ));
        }
        Ok(matches)
    }

    async fn round(&self, steps: &mut Steps<'_>) -> Result<Round, Error> {
        let matches = Self::gather(&self.request(), self.awaited, steps).await?;
        let reach = matches.reach();
        let (keys, is_truncated) = matches.into_keys();
        Ok(Round {
            keys,
            is_truncated,
            reach,
        })
    }

    /// The partitions in scope, from the one of `next` on.
    fn left(&self) -> impl Iterator<Item = PartitionId> {
        let rest = (self.next.partition_index()..PARTITION_COUNT).filter_map(PartitionId::new);
        rest.filter(|&partition| is_in(&self.scope, partition))
    }

    /// The next round.
    fn request(&self) -> scan::Request {
        let partitions = match self.next.offset() {
            0 => self.partitions * self.widening,
            // The rest of a large partition will fill the page.
            _ => 1,
        };
        self.request_of(Goal::Page(self.keys.min(scan::PAGE_KEYS_MAX)), partitions)
    }

    /// The index of the partition that follows a round of so many.
    fn end_of(&self, partitions: usize) -> usize {
        let end = self.left().nth(partitions);
        end.map_or(PARTITION_COUNT, PartitionId::index)
    }

    fn request_of(&self, goal: Goal, partitions: usize) -> scan::Request {
        let end = self.end_of(partitions);
        let mut request = scan::Request::of_partitions(self.next, end, &self.pattern);
        (request.scope, request.goal) = (self.scope.clone(), goal);
        request.type_name = self.type_name;
        request.within(self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages take two partitions at a time, and counts three.
    pub(super) fn listing() -> Listing {
        let scope = [5, 900, 901, 3000].into_iter().filter_map(PartitionId::new);
        Listing {
            database: Namespace::DEFAULT,
            pattern: Box::from(*b"*"),
            scope: Some(Arc::new(scope.collect())),
            next: Position::START,
            partitions: 2,
            partitions_counted: 3,
            keys: 100,
            widening: 1,
            is_sparse: false,
            type_name: None,
            has_counts: false,
            awaited: Awaited::Quorum,
        }
    }

    #[test]
    fn rounds_count_only_partitions_in_scope() {
        let (mut listing, mut cursors) = (listing(), Vec::new());
        while listing.next < Position::END {
            let request = listing.request();
            assert_eq!(request.scope, listing.scope);
            listing.next = Matches::new(&request, 0).reach();
            cursors.push(listing.next.cursor());
        }
        assert_eq!(cursors, [Some(901), None]);
    }
}
