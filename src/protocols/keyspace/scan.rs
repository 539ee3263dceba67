//! Finds the keys that match a filter.
//!
//! Each core scans its own partitions in short steps ([`KeyScan`]), so that a listing does not block it.
//! It hands over a page of keys at a time. The core that was asked keeps the smallest `max` of all cores and nodes
//! ([`Matches`]). A scan by partition range ([`Request::of_partitions`]) returns every key that
//! exists throughout the scan.
//!
//! A partition can have any number of keys. So in a scan that can be resumed, each core stops after a page
//! ([`Goal::Page`]), and the listing reaches only as far as all have come ([`Matches::reach`]).
//!
//! At ONE, each partition is listed at one owner that is up to date ([`Request::is_alone`]). Otherwise all are asked,
//! and a replica may lag behind a delete or a clear that was acknowledged. So scans report versions and
//! their newest deletes, and the last write of each key wins, as in a read. A delete can arrive after
//! the limits have applied, so a truncated listing can have fewer than `max` keys.

mod counts;
mod matches;

pub use counts::{Counts, Tally};
pub use matches::Matches;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use super::glob::KeyFilter;
use super::keys;
use super::partition_set::PartitionSet;
use crate::bytes::{Malformed, Reader};
use crate::clock::{UnixMs, Version};
use crate::cluster::{NodeIx, View};
use crate::collections::{known_type, type_name};
use crate::hash::{CoreCount, CoreId, KeyHash, PartitionId};
use crate::http::Query;
use crate::namespace::{self, Namespace};
use crate::peers::keys::{self as wire, Entry};
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::settings::Settings;
use crate::store::{Position, Resident, Shard, ValueView};

const MATCHES_DEFAULT: usize = 10_000;
pub const MATCHES_MAX: usize = 50_000;

/// The memory limit for the keys of one listing, unless [the buffer limit allows more](Request::matches). Beyond it, the
/// listing is reported as truncated.
pub const SCAN_BYTES_MAX: usize = 16 << 20;

/// A listing's share of the buffer limit is 1/N. So much is free even while large requests take turns.
const BUFFER_SHARE: usize = 4;

/// The maximum pattern length. No key is longer, and it fits in a request to a peer. Matching time
/// is bounded by pattern length times key length.
const PATTERN_BYTES_MAX: usize = 1 << 10;

/// How many deletes of matching keys a scan reports.
const DELETES_MAX: usize = 1024;

/// A scan's estimated memory use per typical key.
const KEY_BYTES_GUESS: usize = 128;

/// How many items one step of a scan looks at, give or take a table.
const ITEMS_PER_STEP: usize = 2048;

/// This many byte comparisons count as one more item. A pattern may need one for each pair of its
/// own bytes and the key's.
const COMPARISONS_PER_ITEM: usize = 256;

/// The most keys of a page, give or take a table. A core merges a page without yielding.
pub const PAGE_KEYS_MAX: usize = 1024;

/// A page with few matches ends after so many items for each key that it was to have.
pub const ITEMS_PER_PAGE_KEY: usize = 16;

/// What each core finds in the range of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// All keys, or the smallest if they are too many.
    All,
    /// The keys from the start of the range on, until there are about so many.
    Page(usize),
    /// How many keys each partition has.
    Count,
    /// How many keys each partition has at most, whatever the pattern. This looks at no item.
    Occupancy,
}

/// The estimated memory use of a listing that finds so many keys: once merged, and once on their way or in
/// the response. Answers of peers have a budget of their own.
pub fn weight(keys: usize, settings: &Settings) -> usize {
    (2 * keys * KEY_BYTES_GUESS).min(settings.buffer_limit.0 as usize / BUFFER_SHARE)
}

/// A request for a key listing.
#[derive(Clone, Debug)]
pub struct Request {
    /// `None` for all. Keys are then found in their stored form.
    namespace: Option<Namespace>,
    filter: Arc<KeyFilter>,
    /// The filter's source text, for forwarding to peers.
    pattern: Arc<[u8]>,
    matches_max: usize,
    /// The range to scan. It ends with a partition.
    positions: Range<Position>,
    /// The only partitions to scan; `None` for all.
    pub scope: Option<Arc<PartitionSet>>,
    pub goal: Goal,
    /// The only type to list.
    pub type_name: Option<&'static str>,
    /// Whether no other owner is asked, so that a core which may lack writes has to [decline](KeyScan::decline).
    pub is_alone: bool,
}

/// Parses the query parameter `name`.
///
/// # Errors
///
/// 400 unless it is a whole number of at least `least`.
pub fn number(name: &str, value: &[u8], least: usize) -> Result<usize, ApiError> {
    let text = as_text(value);
    let is_number = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    // Saturate on overflow.
    let number = is_number.then(|| text.parse().unwrap_or(usize::MAX));
    number.filter(|&number| number >= least).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{name} {text:?} is not a whole number of at least {least}"
        ))
    })
}

/// Checks the length of a pattern.
///
/// # Errors
///
/// 400 if it is too long.
pub fn check_pattern(pattern: &[u8]) -> Result<&[u8], ApiError> {
    match pattern.len() {
        ..=PATTERN_BYTES_MAX => Ok(pattern),
        _ => Err(ApiError::bad_request(format!(
            "the pattern is longer than {PATTERN_BYTES_MAX} bytes"
        ))),
    }
}

/// One core's part of a listing, carried out in steps.
#[derive(Debug)]
pub struct KeyScan {
    namespace: Option<Namespace>,
    filter: Arc<KeyFilter>,
    type_name: Option<&'static str>,
    pattern_len: usize,
    /// The listing has no room for this key, or for larger ones.
    cutoff: Option<Box<[u8]>>,
    /// The range that is left.
    positions: Range<Position>,
    scope: Option<Arc<PartitionSet>>,
    goal: Goal,
    /// The items looked at so far.
    items: usize,
    /// For [`Goal::Count`] and [`Goal::Occupancy`], the keys of each partition that has any.
    counts: Vec<(PartitionId, u32)>,
    has_tried_counts: bool,
    /// The matching keys since the last [merge](Matches::merge).
    found: Vec<Entry>,
    /// The newest deletes of matching keys, oldest on top.
    deletes: BinaryHeap<Reverse<(Version, Entry)>>,
    /// The peer that has scanned; `None` for a core of this node.
    peer: Option<NodeIx>,
    /// Whether a peer has left matching keys out.
    truncated: bool,
    /// See [`Request::is_alone`].
    pub is_alone: bool,
    is_declined: bool,
    /// For measuring only: how long its core has worked on it.
    pub worked_ns: u64,
}

impl KeyScan {
    /// Scans the next few tables of `core`. Returns whether there is more to do before a
    /// [merge](Matches::merge).
    pub fn step(&mut self, shard: &Shard, core: CoreId, cores: CoreCount, now: UnixMs) -> bool {
        if self.goal == Goal::Occupancy {
            self.take_occupancy(shard, core, cores);
        }
        let (namespace, filter) = (self.namespace, Arc::clone(&self.filter));
        let (pattern_len, mut looked_at) = (self.pattern_len, 0);
        while looked_at < ITEMS_PER_STEP
            && self.may_go_on()
            && let Some(partition) = self.positions.start.partition()
        {
            if self.positions.start.offset() == 0
                && !std::mem::replace(&mut self.has_tried_counts, true)
                && self.take_counts(shard, core, cores, now).is_some()
            {
                break;
            }
            let is_wanted = is_in(&self.scope, partition) && partition.core(cores) == core;
            let step = is_wanted.then(|| shard.contents().step_from(self.positions.start));
            let Some((span, items)) = step.flatten() else {
                self.positions.start = Position::of_partition(partition.index() + 1);
                continue;
            };
            // Flushed items are never visited, but skipping them takes time until they are freed.
            looked_at += 1 + items;
            let mut count = 0;
            let is_wanted = |stored: &[u8]| {
                looked_at += stored.len() * pattern_len / COMPARISONS_PER_ITEM;
                is_listed(stored, namespace.as_ref(), &filter)
            };
            for item in shard.contents().stored_by_key(span, is_wanted) {
                let mut write = item.resident();
                // A value of another type hides an older one on a lagging replica.
                write.tombstone |= self.type_name.is_some_and(|wanted| {
                    let value = item.value().map_or(&[][..], ValueView::bytes);
                    type_name(item.attributes(), value) != wanted
                });
                match (self.goal, &namespace) {
                    (Goal::Count, _) => count += u32::from(!is_deleted(write, now)),
                    (_, Some(_)) => self.add(namespace::split(item.key()).1, write, now),
                    (_, None) => self.add(item.key(), write, now),
                }
            }
            match self.counts.last_mut() {
                Some((last, sum)) if *last == partition => *sum += count,
                _ => self
                    .counts
                    .extend((count > 0).then_some((partition, count))),
            }
            self.items += items;
            self.positions.start = span.end();
        }
        self.may_go_on()
    }

    /// Ends a count of a whole namespace at once, if the shard knows it.
    fn take_counts(
        &mut self,
        shard: &Shard,
        core: CoreId,
        cores: CoreCount,
        now: UnixMs,
    ) -> Option<()> {
        let is_all = matches!(&*self.filter, KeyFilter::Redis(pattern) if pattern == b"*")
            && self.type_name.is_none();
        (self.goal == Goal::Count && is_all).then_some(())?;
        let lens = shard.usage().visible_lens(self.namespace?, now)?;
        self.end_with_counts(core, cores, |it| lens.get(it.place(cores)).copied());
        Some(())
    }

    fn take_occupancy(&mut self, shard: &Shard, core: CoreId, cores: CoreCount) {
        let lens = self
            .namespace
            .and_then(|it| shard.inventory().stored_lens(it));
        self.end_with_counts(core, cores, |partition| match lens {
            Some(lens) => lens.get(partition.place(cores)).copied(),
            None => Some(shard.contents().stored_len(partition) as u32),
        });
    }

    fn end_with_counts(
        &mut self,
        core: CoreId,
        cores: CoreCount,
        count_of: impl Fn(PartitionId) -> Option<u32>,
    ) {
        let range = self.positions.start.partition_index()..self.positions.end.partition_index();
        let wanted = range
            .filter_map(PartitionId::new)
            .filter(|&it| it.core(cores) == core && is_in(&self.scope, it));
        let counts = wanted.filter_map(|it| Some((it, count_of(it)?)));
        self.counts.extend(counts.filter(|&(_, count)| count > 0));
        self.positions.start = self.positions.end;
    }

    /// Ends the scan, and makes its listing [worthless](Matches::is_declined).
    pub fn decline(&mut self) {
        (self.is_declined, self.positions.start) = (true, self.positions.end);
    }

    /// Leaves out some partitions.
    pub fn omit(&mut self, is_omitted: impl Fn(PartitionId) -> bool) {
        let left = PartitionId::all().filter(|&it| is_in(&self.scope, it) && !is_omitted(it));
        self.scope = Some(Arc::new(left.collect()));
    }

    fn may_go_on(&self) -> bool {
        !self.is_done() && self.found.len() < PAGE_KEYS_MAX
    }

    fn is_done(&self) -> bool {
        self.positions.is_empty()
            || matches!(self.goal, Goal::Page(keys)
                if self.found.len() + self.deletes.len() >= keys
                    || self.items >= keys * ITEMS_PER_PAGE_KEY)
    }

    fn add(&mut self, key: &[u8], write: Resident, now: UnixMs) {
        if self.cutoff.as_deref().is_some_and(|it| key >= it) {
            return;
        }
        let deleted = is_deleted(write, now);
        let entry = || Entry {
            key: key.into(),
            version: write.version,
            origin: write.origin,
            deleted,
        };
        if !deleted {
            self.found.push(entry());
        } else if self.deletes.len() < DELETES_MAX {
            self.deletes.push(Reverse((write.version, entry())));
        } else if let Some(mut oldest) = self.deletes.peek_mut()
            && oldest.0.0 < write.version
        {
            *oldest = Reverse((write.version, entry()));
        }
    }
}

/// Whether a listing wants a stored key.
#[inline]
fn is_listed(stored: &[u8], namespace: Option<&Namespace>, filter: &KeyFilter) -> bool {
    let (name, key) = namespace::split(stored);
    let is_within = match namespace {
        // Most names are empty or short, and a call of memcmp would cost more than the rest.
        Some(namespace) => name.iter().eq(namespace.as_bytes()),
        None => !namespace::is_of_transaction(stored),
    };
    is_within && filter.matches(key)
}

fn is_deleted(write: Resident, now: UnixMs) -> bool {
    write.tombstone || write.expires_at.is_some_and(|at| at <= now)
}

/// Whether a partition is in a scope. `None` has all.
pub fn is_in(scope: &Option<Arc<PartitionSet>>, partition: PartitionId) -> bool {
    scope.as_ref().is_none_or(|set| set.contains(partition))
}

impl Request {
    /// Parses the query of a client or a peer. Its parameter names were already validated by
    /// [`crate::server::parameters::check`].
    ///
    /// # Errors
    ///
    /// 400 for a malformed or oversized pattern, or an invalid number or namespace.
    pub fn parse(query: Option<&[u8]>) -> Result<Self, ApiError> {
        let mut request = Self {
            namespace: Some(Namespace::DEFAULT),
            filter: Arc::new(KeyFilter::Prefix(Vec::new())),
            pattern: Arc::from(&b""[..]),
            matches_max: MATCHES_DEFAULT,
            positions: Position::START..Position::END,
            scope: None,
            goal: Goal::All,
            type_name: None,
            is_alone: false,
        };
        for (name, value) in Query::new(query.unwrap_or_default()).flatten() {
            match name.as_ref() {
                b"q" => {
                    let filter = KeyFilter::parse(check_pattern(&value)?).map_err(|_| {
                        let pattern = as_text(&value);
                        ApiError::bad_request(format!("q {pattern:?} is not a valid pattern"))
                    })?;
                    request.filter = Arc::new(filter);
                    request.pattern = Arc::from(&*value);
                }
                b"namespace" if *value == *b"*" => request.namespace = None,
                b"namespace" => request.namespace = Some(keys::namespace(&value)?),
                b"max" => request.matches_max = number("max", &value, 1)?.min(MATCHES_MAX),
                // Only peers send the remaining parameters.
                b"match" => {
                    request.filter = Arc::new(KeyFilter::Redis(check_pattern(&value)?.to_vec()));
                    request.pattern = Arc::from(&*value);
                }
                b"from" => {
                    request.positions.start = Position::of_partition(number("from", &value, 0)?)
                }
                b"to" => request.positions.end = Position::of_partition(number("to", &value, 0)?),
                b"type" => request.type_name = known_type(&value),
                _ => {}
            }
        }
        Ok(request)
    }

    /// Parses the query of a peer. Clients have other meanings for these further parameters.
    ///
    /// # Errors
    ///
    /// As [`Request::parse`].
    pub fn of_peer(query: Option<&[u8]>) -> Result<Self, ApiError> {
        let mut request = Self::parse(query)?;
        for (name, value) in Query::new(query.unwrap_or_default()).flatten() {
            match name.as_ref() {
                b"offset" => {
                    let offset = number("offset", &value, 0)?;
                    request.positions.start = request.positions.start.at_offset(offset as u32);
                }
                b"page" => request.goal = Goal::Page(number("page", &value, 1)?.min(PAGE_KEYS_MAX)),
                b"alone" => request.is_alone = true,
                b"count" => request.goal = Goal::Count,
                b"occupancy" => request.goal = Goal::Occupancy,
                b"scope" => {
                    let scope = PartitionSet::decode(&value);
                    let scope = scope.ok_or_else(|| ApiError::bad_request("malformed scope"))?;
                    request.scope = Some(Arc::new(scope));
                }
                _ => {}
            }
        }
        Ok(request)
    }

    /// Lists the keys that match a Redis pattern, from `start` to before the partition `end`.
    pub fn of_partitions(start: Position, end: usize, pattern: &[u8]) -> Self {
        Self {
            namespace: Some(Namespace::DEFAULT),
            filter: Arc::new(KeyFilter::Redis(pattern.to_vec())),
            pattern: Arc::from(pattern),
            matches_max: MATCHES_MAX,
            positions: start..Position::of_partition(end),
            scope: None,
            goal: Goal::All,
            type_name: None,
            is_alone: false,
        }
    }

    /// Sets the namespace to list.
    #[must_use]
    pub fn within(self, namespace: Namespace) -> Self {
        let namespace = Some(namespace);
        Self { namespace, ..self }
    }

    /// Lists all namespaces, and finds keys in their stored form.
    #[must_use]
    pub fn in_all_namespaces(self) -> Self {
        let namespace = None;
        Self { namespace, ..self }
    }

    /// The request as this node carries it out. It counts only the partitions whose writes it gets, because no
    /// delete corrects the count of a retired one. Those include what it owns in the view of a peer that is a stage
    /// of a rebalance ahead or behind.
    pub fn here(&self, view: &View) -> Self {
        let mut request = self.clone();
        if self.goal == Goal::Count {
            let is_written = |one| view.owns(one) || view.takes(view.me(), one);
            let is_counted = |&one: &PartitionId| is_written(one) && is_in(&self.scope, one);
            request.scope = Some(Arc::new(PartitionId::all().filter(is_counted).collect()));
        }
        request
    }

    /// The partitions to scan.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        let range = self.positions.start.partition_index()..self.positions.end.partition_index();
        let partitions = range.filter_map(PartitionId::new);
        partitions.filter(|&it| is_in(&self.scope, it))
    }

    /// The cores that have partitions to scan, in order, and in any case the one that `asks`: a node counts as having
    /// answered once one of its scans has.
    pub fn cores(&self, cores: CoreCount, asks: CoreId) -> impl Iterator<Item = CoreId> + use<> {
        let mut is_asked = vec![false; cores.get()];
        is_asked[asks.index()] = true;
        for partition in self.partitions() {
            is_asked[partition.core(cores).index()] = true;
        }
        cores.cores().filter(move |core| is_asked[core.index()])
    }

    /// The [`weight`] of as many keys as it may find.
    pub fn weight(&self, settings: &Settings) -> usize {
        weight(self.matches_max + DELETES_MAX, settings)
    }

    /// Creates what its scans are merged into. `buffer_limit` includes what items lend.
    ///
    /// Long keys get [`SCAN_BYTES_MAX`] for each time that as many typical keys fit the buffer limit.
    pub fn matches(&self, buffer_limit: usize) -> Matches {
        let times = buffer_limit / ((self.matches_max + DELETES_MAX) * KEY_BYTES_GUESS);
        Matches::new(self, SCAN_BYTES_MAX.saturating_mul(times.max(1)))
    }

    /// Creates the scan for one core.
    pub fn scan(&self) -> KeyScan {
        KeyScan {
            namespace: self.namespace,
            filter: Arc::clone(&self.filter),
            type_name: self.type_name,
            pattern_len: self.pattern.len(),
            cutoff: None,
            positions: self.positions.clone(),
            scope: self.scope.clone(),
            goal: self.goal,
            items: 0,
            counts: Vec::new(),
            has_tried_counts: false,
            worked_ns: 0,
            found: Vec::new(),
            deletes: BinaryHeap::new(),
            peer: None,
            truncated: false,
            is_alone: self.is_alone,
            is_declined: false,
        }
    }

    /// The query string that asks a peer for the same keys.
    pub fn query(&self) -> String {
        let bytes = self.pattern.iter();
        let pattern: String = bytes.map(|byte| format!("%{byte:02X}")).collect();
        let [start, end] =
            [self.positions.start, self.positions.end].map(Position::partition_index);
        let query = match &*self.filter {
            KeyFilter::Redis(_) => format!("match={pattern}&from={start}&to={end}"),
            _ => format!("q={pattern}"),
        };
        let mut query = format!("{query}&max={}", self.matches_max);
        match self.goal {
            Goal::All => {}
            Goal::Page(keys) => query.push_str(&format!("&page={keys}")),
            Goal::Count => query.push_str("&count=1"),
            Goal::Occupancy => query.push_str("&occupancy=1"),
        }
        if self.is_alone {
            query.push_str("&alone=1");
        }
        if let offset @ 1.. = self.positions.start.offset() {
            query.push_str(&format!("&offset={offset}"));
        }
        if let Some(scope) = &self.scope {
            query.push_str(&format!("&scope={}", scope.encode()));
        }
        if let Some(name) = self.type_name {
            query.push_str(&format!("&type={name}"));
        }
        match self.namespace {
            Some(Namespace::DEFAULT) => query,
            Some(namespace) => format!("{query}&namespace={}", namespace.name()),
            None => format!("{query}&namespace=*"),
        }
    }

    /// The inverse of [`Matches::into_answer`]: a peer's results as a finished scan.
    ///
    /// # Errors
    ///
    /// [`Malformed`], also for a page that has made no progress.
    pub fn found_elsewhere(&self, peer: NodeIx, body: &[u8]) -> Result<KeyScan, Malformed> {
        let (mut scan, mut reader) = (self.scan(), Reader(body));
        (scan.peer, scan.positions.start) = (Some(peer), self.positions.end);
        match self.goal {
            Goal::All => {}
            Goal::Page(_) => {
                let partition = Position::of_partition(reader.u16()?.into());
                scan.positions.start = partition.at_offset(reader.u32()?);
                if scan.positions.start <= self.positions.start && !self.positions.is_empty() {
                    return Err(Malformed);
                }
                scan.positions.end = scan.positions.start;
            }
            Goal::Count | Goal::Occupancy => {
                while !reader.0.is_empty() {
                    let partition = PartitionId::new(reader.u16()?.into()).ok_or(Malformed)?;
                    scan.counts.push((partition, reader.u32()?));
                }
                return Ok(scan);
            }
        }
        (scan.truncated, scan.found) = wire::decode(reader.0)?;
        Ok(scan)
    }

    /// Whether a key that was found has outlived the clears that `shard` knows of.
    fn is_kept(&self, entry: &Entry, shard: &Shard) -> bool {
        match &self.namespace {
            Some(namespace) => shard
                .invalidations()
                .keeps(&namespace.stored(&entry.key), entry.version),
            None => shard.invalidations().keeps(&entry.key, entry.version),
        }
    }

    fn position_of(&self, found: &[u8]) -> Position {
        Position::of(match &self.namespace {
            Some(namespace) => KeyHash::of(&namespace.stored(found)),
            None => KeyHash::of(found),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Origin;
    use crate::cluster::local::LocalStore;
    use crate::cluster::membership::MEMBERS_MAX;
    use crate::hash::PARTITION_COUNT;
    use crate::store::{Attributes, ShardConfig, ValueIn};

    const NOW: UnixMs = UnixMs(1_000);

    fn put(version: usize) -> Resident {
        Resident {
            version: Version::new(version as u64).unwrap(),
            origin: Origin(1),
            tombstone: false,
            expires_at: None,
        }
    }

    fn delete(version: usize) -> Resident {
        Resident {
            tombstone: true,
            ..put(version)
        }
    }

    fn request(query: &str) -> Result<Request, ApiError> {
        Request::parse(Some(query.as_bytes()))
    }

    #[test]
    fn the_number_of_matches_is_clamped_and_has_a_default() {
        assert_eq!(request("").unwrap().matches_max, 10_000);
        let clamped = request("max=99999999999999999999999").unwrap();
        assert_eq!(clamped.matches_max, 50_000);
    }

    #[test]
    fn another_node_is_asked_for_the_same_keys() {
        let asked = Request::of_partitions(Position::of_partition(7), 9, b"a*&/");
        let understood = request(&asked.query()).unwrap();
        assert_eq!(understood.positions, asked.positions);
        assert_eq!(understood.filter, asked.filter);
        assert_eq!(understood.matches_max, asked.matches_max);
    }

    #[test]
    fn only_cores_with_partitions_in_range_and_scope_are_asked() {
        let (cores, asks) = (CoreCount::new(4).unwrap(), CoreId::new(0));
        let asked = |request: &Request| Vec::from_iter(request.cores(cores, asks));
        let last = PartitionId::new(PARTITION_COUNT - 1).unwrap();
        let within_last = Position::of_partition(last.index()).at_offset(5);
        let narrow = Request::of_partitions(within_last, PARTITION_COUNT, b"*");
        assert_eq!(asked(&narrow), [asks, last.core(cores)]);

        let mut wide = Request::of_partitions(Position::START, PARTITION_COUNT, b"*");
        assert_eq!(asked(&wide), Vec::from_iter(cores.cores()));
        wide.scope = Some(Arc::new([last].into_iter().collect()));
        assert_eq!(asked(&wide), [asks, last.core(cores)]);
    }

    /// A store of one core with so many keys.
    fn filled(keys: usize) -> LocalStore {
        let shard = Shard::new(ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            items_max: 0,
            bytes_max: 64 << 20,
            value_bytes_max: 1,
            tombstones_max: 1,
            tombstone_ttl_ms: 1,
            eviction: crate::store::EvictionPolicy::Sieve,
        });
        let mut store = LocalStore::new(shard.unwrap(), Origin(1));
        for number in 0..keys {
            let (key, value) = (format!("{number}").into_bytes(), ValueIn::Bytes(b""));
            let put = store.put(KeyHash::of(&key), &key, value, Attributes::NONE, None, NOW);
            put.unwrap();
        }
        store
    }

    /// Has a peer with this store answer, and returns how many items it looked at.
    fn ask_peer(asked: &Request, store: &LocalStore) -> (KeyScan, usize) {
        let understood = Request::of_peer(Some(asked.query().as_bytes())).unwrap();
        let mut matches = Matches::new(&understood, SCAN_BYTES_MAX);
        let (mut next, mut items) = (Some(understood.scan()), 0);
        while let Some(mut scan) = next {
            while scan.step(store.shard(), CoreId::new(0), CoreCount::ONE, NOW) {}
            assert!(scan.found.len() < 2 * PAGE_KEYS_MAX);
            items = scan.items;
            next = matches.merge(scan, store.shard());
        }
        let answer = matches.into_answer(usize::MAX);
        (asked.found_elsewhere(NodeIx(1), &answer).unwrap(), items)
    }

    /// Merges finished scans.
    fn merged(request: &Request, scans: impl IntoIterator<Item = KeyScan>) -> Matches {
        let (mut matches, store) = (Matches::new(request, SCAN_BYTES_MAX), filled(0));
        for scan in scans {
            assert!(matches.merge(scan, store.shard()).is_none());
        }
        matches
    }

    /// A finished scan that has found these writes.
    fn scan_of<K: AsRef<[u8]>>(writes: impl IntoIterator<Item = (K, Resident)>) -> KeyScan {
        let mut scan = request("").unwrap().scan();
        for (key, write) in writes {
            scan.add(key.as_ref(), write, NOW);
        }
        scan.positions.start = Position::END;
        scan
    }

    /// The sum of a peer's counts, and how many items it looked at.
    fn counted(asked: &Request, store: &LocalStore) -> (usize, usize) {
        let (scan, looked_at) = ask_peer(asked, store);
        let counts = scan.counts.iter().map(|&(_, keys)| keys as usize);
        (counts.sum(), looked_at)
    }

    #[test]
    fn a_scope_skips_other_partitions() {
        let store = filled(5_000);
        let partitions = || PartitionId::all().step_by(7);
        let stored = partitions()
            .map(|one| store.shard().contents().stored_len(one))
            .sum();
        let mut asked = Request::of_partitions(Position::START, PARTITION_COUNT, b"*");
        asked.scope = Some(Arc::new(partitions().collect()));
        let (scan, looked_at) = ask_peer(&asked, &store);
        let (keys, _) = merged(&asked, [scan]).into_keys();
        assert_eq!((keys.len(), looked_at), (stored, stored));
        let is_in_scope = |key: &[u8]| KeyHash::of(key).partition().index().is_multiple_of(7);
        assert!(keys.iter().all(|key| is_in_scope(key)));
        asked.goal = Goal::Count;
        assert_eq!(counted(&asked, &store), (stored, 0));
    }

    #[test]
    fn occupancy_counts_all_keys_whatever_the_pattern() {
        let mut asked = Request::of_partitions(Position::START, PARTITION_COUNT, b"1*");
        asked.goal = Goal::Occupancy;
        assert_eq!(counted(&asked, &filled(500)), (500, 0));
    }

    #[test]
    fn pages_of_unequal_replicas_list_each_key_once() {
        let mut stores = [filled(3_000), filled(1_000)];
        let (mut next, mut listed) = (Position::START, Vec::new());
        while next < Position::END {
            let mut asked = Request::of_partitions(next, PARTITION_COUNT, b"*");
            asked.goal = Goal::Page(100);
            // Either may answer first.
            stores.reverse();
            let matches = merged(&asked, stores.iter().map(|store| ask_peer(&asked, store).0));
            next = matches.reach();
            let (keys, _) = matches.into_keys();
            assert!(keys.len() < 110, "{}", keys.len());
            listed.extend(keys);
        }
        let distinct = std::collections::BTreeSet::from_iter(&listed).len();
        assert_eq!((listed.len(), distinct), (3_000, 3_000));
    }

    #[test]
    fn a_client_cannot_ask_for_pages() {
        assert_eq!(request("page=2&count=1").unwrap().goal, Goal::All);
    }

    #[test]
    fn flushed_items_count_against_a_step() {
        let (core, cores) = (CoreId::new(0), CoreCount::ONE);
        let mut store = filled(10 * ITEMS_PER_STEP);
        let steps = |store: &LocalStore| {
            let mut scan = Request::of_partitions(Position::START, PARTITION_COUNT, b"x").scan();
            (0..)
                .take_while(|_| scan.step(store.shard(), core, cores, NOW))
                .count()
        };
        let before = steps(&store);
        store.clear(store.newest(), NOW);
        assert!(before >= 10, "{before}");
        assert_eq!(steps(&store), before);
    }

    #[test]
    fn a_pattern_longer_than_any_key_is_refused() {
        for name in ["q", "match"] {
            assert!(request(&format!("{name}={}", "*".repeat(1024))).is_ok());
            assert!(request(&format!("{name}={}", "*".repeat(1025))).is_err());
        }
    }

    #[test]
    fn a_scan_of_long_keys_stays_within_its_bytes_and_says_that_it_left_some_out() {
        let key = |number: usize| format!("{number:01000}").into_bytes();
        let scan = scan_of((0..20_000).rev().map(|number| (key(number), put(1))));
        let (keys, truncated) = merged(&request("max=50000").unwrap(), [scan]).into_keys();
        assert!((SCAN_BYTES_MAX / 2..SCAN_BYTES_MAX).contains(&keys.concat().len()));
        assert!(truncated);
        assert_eq!(**keys.last().unwrap(), key(keys.len() - 1), "the smallest");
    }

    #[test]
    fn a_scan_yields_after_each_partition_whose_keys_are_slow_to_match() {
        let (core, cores) = (CoreId::new(0), CoreCount::ONE);
        let shard = Shard::new(ShardConfig {
            cores,
            core,
            items_max: 0,
            bytes_max: 8 << 20,
            value_bytes_max: 1,
            tombstones_max: 1,
            tombstone_ttl_ms: 1,
            eviction: Default::default(),
        });
        let mut store = LocalStore::new(shard.unwrap(), Origin(1));
        for key in (0..20).map(|byte| [byte; 1000]) {
            let (hash, value) = (KeyHash::of(&key), ValueIn::Bytes(b"v"));
            store
                .put(hash, &key, value, Attributes::NONE, None, NOW)
                .unwrap();
        }
        let mut scan =
            Request::of_partitions(Position::START, PARTITION_COUNT, &[b'?'; 1000]).scan();
        assert!(scan.step(store.shard(), core, cores, NOW));
        assert_eq!(scan.found.len(), 1);
    }

    #[test]
    fn a_scan_keeps_the_smallest_keys() {
        let asked = request("max=3").unwrap();
        let (keys, truncated) = merged(&asked, [ask_peer(&asked, &filled(5_000)).0]).into_keys();
        assert_eq!((keys.join(&b' '), truncated), (b"0 1 10".to_vec(), true));
    }

    #[test]
    fn a_delete_that_found_no_room_still_hides_its_key() {
        let scans = [
            scan_of([("a", put(1)), ("b", put(1)), ("c", delete(2))]),
            scan_of([("a", delete(2)), ("c", put(1))]),
        ];
        let matches = merged(&request("max=1").unwrap(), scans);
        assert_eq!(matches.into_keys(), (Vec::new(), true));
    }

    #[test]
    fn the_last_write_among_the_replicas_decides_whether_a_key_is_listed() {
        let request = request("").unwrap();
        let expired = Resident {
            expires_at: Some(NOW),
            ..put(2)
        };
        for (writes, listed) in [
            ([put(1), delete(2)], 0),
            ([put(1), expired], 0),
            ([put(3), delete(2)], 1),
            ([put(1), put(2)], 1),
        ] {
            let scans = writes.map(|write| scan_of([("key", write)]));
            assert_eq!(
                merged(&request, scans).into_keys().0.len(),
                listed,
                "{writes:?}"
            );
        }
    }

    #[test]
    fn a_scan_keeps_the_newest_deletes_and_they_displace_no_key() {
        let deletes = (0..DELETES_MAX + 5).map(|number| (number.to_be_bytes(), delete(number)));
        let scan = scan_of(deletes.chain([(*b"last key", put(1))]));
        let answer = merged(&request("max=1").unwrap(), [scan]).into_answer(usize::MAX);
        let (truncated, entries) = wire::decode(&answer).unwrap();
        assert_eq!((entries.len(), truncated), (DELETES_MAX + 1, false));
        assert_eq!(entries[0].version, delete(5).version);
    }

    #[test]
    fn the_scans_of_the_largest_cluster_merge_into_bounded_memory() {
        let scans = (0..MEMBERS_MAX).map(|node| {
            scan_of(
                (100 * node..100 * (node + 1)).map(|number| match number % 2 {
                    0 => (format!("key {number}"), put(1)),
                    _ => (format!("deleted {number}"), delete(number)),
                }),
            )
        });
        let answer = merged(&request("").unwrap(), scans).into_answer(usize::MAX);
        let entries = wire::decode(&answer).unwrap().1;
        let newest = delete(100 * MEMBERS_MAX - 2 * DELETES_MAX).version;
        assert!(entries.len() < 3 * MATCHES_DEFAULT);
        assert_eq!(
            entries.iter().filter(|it| !it.deleted).count(),
            MATCHES_DEFAULT
        );
        assert_eq!(
            entries.iter().filter(|it| it.version > newest).count(),
            DELETES_MAX
        );
    }
}
