//! Finds the keys that match a filter.
//!
//! Each core scans its own partitions in short steps ([`KeyScan`]), so that a listing does not block it,
//! and keeps only the smallest `max` matching keys. The core that was asked merges and sorts them
//! ([`Request::merge`]). A scan by partition range ([`Request::of_partitions`]) returns every key that
//! exists throughout the scan.
//!
//! A replica may lag behind a delete or a clear that was acknowledged. So scans report versions and
//! their newest deletes, and the last write of each key wins, as in a read. That happens after each
//! scan has applied its limits, so a truncated listing can have fewer than `max` keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use super::glob::KeyFilter;
use super::keys;
use crate::clients::collections::{known_type, type_name};
use crate::clock::{UnixMs, Version};
use crate::hash::{CoreCount, CoreId, PARTITION_COUNT, PartitionId};
use crate::http::Query;
use crate::namespace::{self, Namespace};
use crate::peers::keys::{Entry, Format};
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::store::{Resident, Shard, ValueView};

/// The [`PROTOCOL`](crate::cluster::membership::PROTOCOL) from which a node scans all namespaces at once.
pub const KNOWS_ALL_NAMESPACES: u8 = 8;

const MATCHES_DEFAULT: usize = 10_000;
const MATCHES_MAX: usize = 50_000;

/// The memory limit for the keys of one scan. Beyond it, the listing is reported as truncated.
pub const SCAN_BYTES_MAX: usize = 16 << 20;

/// The maximum pattern length. No key is longer, and it fits in a request to a peer. Matching time
/// is bounded by pattern length times key length.
const PATTERN_BYTES_MAX: usize = 1 << 10;

/// A scan's memory overhead per key.
const KEY_OVERHEAD: usize = size_of::<Entry>() + 16;

/// How many deletes of matching keys a scan reports.
const DELETES_MAX: usize = 1024;

/// A scan's estimated memory use per typical key.
const KEY_BYTES_GUESS: usize = 128;

/// How many items one step of a scan looks at, give or take a partition.
const ITEMS_PER_STEP: usize = 2048;

/// This many byte comparisons count as one more item. A pattern may need one for each pair of its
/// own bytes and the key's.
const COMPARISONS_PER_ITEM: usize = 256;

/// A request for a key listing.
#[derive(Clone, Debug)]
pub struct Request {
    /// `None` for all. Keys are then found in their stored form.
    namespace: Option<Namespace>,
    filter: Arc<KeyFilter>,
    /// The filter's source text, for forwarding to peers.
    pattern: Arc<[u8]>,
    matches_max: usize,
    /// The partitions to scan.
    partitions: Range<usize>,
    /// The format in which a peer returns its keys.
    pub format: Format,
    /// The only type to list. Peers before protocol 8 reject it.
    pub type_name: Option<&'static str>,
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
    matches_max: usize,
    /// The partitions left to scan.
    partitions: Range<usize>,
    /// The smallest matching keys, largest on top.
    found: BinaryHeap<Entry>,
    found_bytes: usize,
    /// The newest deletes of matching keys, oldest on top.
    deletes: BinaryHeap<Reverse<(Version, Entry)>>,
    /// Whether matching keys were left out.
    truncated: bool,
}

impl KeyScan {
    /// Scans the next few partitions of `core`. Returns whether any remain.
    pub fn step(&mut self, shard: &Shard, core: CoreId, cores: CoreCount, now: UnixMs) -> bool {
        let mut looked_at = 0;
        while looked_at < ITEMS_PER_STEP
            && let Some(partition) = self.partitions.next().and_then(PartitionId::new)
        {
            if partition.core(cores) == core {
                // Flushed items are never visited, but skipping them takes time until they are freed.
                looked_at += 1 + shard.stored_len(partition);
                shard.scan_stored(partition, |item| {
                    looked_at += item.key().len() * self.pattern_len / COMPARISONS_PER_ITEM;
                    if let Some(key) = self.select(item.key()) {
                        let mut write = item.resident();
                        // A value of another type hides an older one on a lagging replica.
                        write.tombstone |= self.type_name.is_some_and(|wanted| {
                            let value = item.value().map_or(&[][..], ValueView::bytes);
                            type_name(item.attributes(), value) != wanted
                        });
                        self.add(key, write, now);
                    }
                });
            }
        }
        !self.partitions.is_empty()
    }

    /// The form in which a stored key is reported, if it is wanted.
    fn select<'k>(&self, stored: &'k [u8]) -> Option<&'k [u8]> {
        match &self.namespace {
            Some(namespace) => namespace.key(stored).filter(|key| self.filter.matches(key)),
            None => self
                .filter
                .matches(namespace::split(stored).1)
                .then_some(stored),
        }
    }

    /// Drops the keys that `shard` knows to be cleared. The node that found them may not know yet.
    pub fn drop_cleared(&mut self, shard: &Shard) {
        self.found.retain(|entry| match &self.namespace {
            Some(namespace) => shard.keeps(&namespace.stored(&entry.key), entry.version),
            None => shard.keeps(&entry.key, entry.version),
        });
    }

    fn add(&mut self, key: &[u8], write: Resident, now: UnixMs) {
        let deleted = write.tombstone || write.expires_at.is_some_and(|at| at <= now);
        let entry = || Entry {
            key: key.into(),
            version: write.version,
            origin: write.origin,
            deleted,
        };
        if deleted {
            if self.deletes.len() < DELETES_MAX {
                self.deletes.push(Reverse((write.version, entry())));
            } else if let Some(mut oldest) = self.deletes.peek_mut()
                && oldest.0.0 < write.version
            {
                *oldest = Reverse((write.version, entry()));
            }
            return;
        }
        let is_full = self.found.len() >= self.matches_max || self.found_bytes >= SCAN_BYTES_MAX;
        self.truncated |= is_full;
        if is_full
            && self
                .found
                .peek()
                .is_some_and(|largest| *key >= *largest.key)
        {
            return;
        }
        self.found_bytes += key.len() + KEY_OVERHEAD;
        self.found.push(entry());
        while self.found.len() > self.matches_max || self.found_bytes > SCAN_BYTES_MAX {
            self.truncated = true;
            let Some(largest) = self.found.pop() else {
                break;
            };
            self.found_bytes -= largest.key.len() + KEY_OVERHEAD;
        }
    }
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
            partitions: 0..PARTITION_COUNT,
            format: Format::Keys,
            type_name: None,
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
                b"from" => request.partitions.start = number("from", &value, 0)?,
                b"to" => request.partitions.end = number("to", &value, 0)?.min(PARTITION_COUNT),
                b"type" => request.type_name = known_type(&value),
                b"versions" => request.format = Format::Versions,
                _ => {}
            }
        }
        Ok(request)
    }

    /// Lists the keys in `partitions` that match a Redis pattern.
    pub fn of_partitions(partitions: Range<usize>, pattern: &[u8]) -> Self {
        Self {
            namespace: Some(Namespace::DEFAULT),
            filter: Arc::new(KeyFilter::Redis(pattern.to_vec())),
            pattern: Arc::from(pattern),
            matches_max: MATCHES_MAX,
            partitions,
            format: Format::Keys,
            type_name: None,
        }
    }

    /// Sets the namespace to list.
    #[must_use]
    pub fn within(self, namespace: Namespace) -> Self {
        let namespace = Some(namespace);
        Self { namespace, ..self }
    }

    /// Lists all namespaces, and finds keys in their stored form. Needs [`KNOWS_ALL_NAMESPACES`].
    #[must_use]
    pub fn in_all_namespaces(self) -> Self {
        let namespace = None;
        Self { namespace, ..self }
    }

    /// Estimated memory use per core or node queried.
    pub fn weight(&self) -> usize {
        ((self.matches_max + DELETES_MAX) * KEY_BYTES_GUESS).min(SCAN_BYTES_MAX)
    }

    /// Creates the scan for one core.
    pub fn scan(&self) -> KeyScan {
        KeyScan {
            namespace: self.namespace,
            filter: Arc::clone(&self.filter),
            type_name: self.type_name,
            pattern_len: self.pattern.len(),
            matches_max: self.matches_max,
            partitions: self.partitions.clone(),
            found: BinaryHeap::new(),
            found_bytes: 0,
            deletes: BinaryHeap::new(),
            truncated: false,
        }
    }

    /// The query string that asks a peer for the same keys.
    pub fn query(&self) -> String {
        let bytes = self.pattern.iter();
        let pattern: String = bytes.map(|byte| format!("%{byte:02X}")).collect();
        let Range { start, end } = self.partitions;
        let query = match &*self.filter {
            KeyFilter::Redis(_) => format!("match={pattern}&from={start}&to={end}"),
            _ => format!("q={pattern}"),
        };
        let mut query = format!("{query}&max={}", self.matches_max);
        if self.format == Format::Versions {
            query.push_str("&versions=1");
        }
        if let Some(name) = self.type_name {
            query.push_str(&format!("&type={name}"));
        }
        match self.namespace {
            // Releases without namespaces reject the parameter.
            Some(Namespace::DEFAULT) => query,
            Some(namespace) => format!("{query}&namespace={}", namespace.name()),
            None => format!("{query}&namespace=*"),
        }
    }

    /// Wraps a peer's results as a finished scan.
    pub fn found_elsewhere(&self, entries: Vec<Entry>, truncated: bool) -> KeyScan {
        KeyScan {
            found: entries.into(),
            truncated,
            ..self.scan()
        }
    }

    /// Merges finished scans: the smallest keys that exist, in order, and whether some were left out.
    pub fn merge(&self, scans: Vec<KeyScan>) -> (Vec<Box<[u8]>>, bool) {
        let (entries, truncated) = self.last_writes(scans);
        let existing = entries.into_iter().filter(|entry| !entry.deleted);
        (existing.map(|entry| entry.key).collect(), truncated)
    }

    /// Like [`Request::merge`], but with versions and deletes.
    pub fn last_writes(&self, scans: Vec<KeyScan>) -> (Vec<Entry>, bool) {
        let truncated = scans.iter().any(|scan| scan.truncated);
        let mut entries = Vec::new();
        for scan in scans {
            entries.extend(scan.found);
            entries.extend(scan.deletes.into_iter().map(|Reverse((_, entry))| entry));
        }
        // Sort descending, so that deduplication keeps the last write of each key.
        entries.sort_unstable_by(|one, other| other.cmp(one));
        entries.dedup_by(|one, other| one.key == other.key);
        entries.reverse();
        let mut existing = 0;
        entries.retain(|entry| {
            existing += usize::from(!entry.deleted);
            existing <= self.matches_max
        });
        (entries, truncated || existing > self.matches_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Origin;
    use crate::cluster::local::LocalStore;
    use crate::hash::KeyHash;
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
        let asked = Request::of_partitions(7..9, b"a*&/");
        let understood = request(&asked.query()).unwrap();
        assert_eq!(understood.partitions, 7..9);
        assert_eq!(understood.filter, asked.filter);
        assert_eq!(understood.matches_max, asked.matches_max);
    }

    #[test]
    fn flushed_items_count_against_a_step() {
        let (core, cores) = (CoreId::new(0), CoreCount::ONE);
        let shard = Shard::new(ShardConfig {
            cores,
            core,
            items_max: 0,
            bytes_max: 64 << 20,
            value_bytes_max: 1,
            tombstones_max: 1,
            tombstone_ttl_ms: 1,
            eviction: crate::store::EvictionPolicy::Sieve,
        });
        let mut store = LocalStore::new(shard.unwrap(), Origin(1));
        for number in 0..10 * ITEMS_PER_STEP {
            let (key, value) = (number.to_le_bytes(), ValueIn::Bytes(b""));
            let put = store.put(KeyHash::of(&key), &key, value, Attributes::NONE, None, NOW);
            put.unwrap();
        }
        let steps = |store: &LocalStore| {
            let mut scan = Request::of_partitions(0..PARTITION_COUNT, b"*").scan();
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
        let mut scan = request("max=50000").unwrap().scan();
        for number in 0..20_000_u32 {
            let mut key = vec![b'k'; 1000];
            key.extend(number.to_be_bytes());
            scan.add(&key, put(1), NOW);
        }
        let bytes: usize = scan
            .found
            .iter()
            .map(|entry| entry.key.len() + KEY_OVERHEAD)
            .sum();
        assert_eq!(bytes, scan.found_bytes);
        assert!(bytes <= SCAN_BYTES_MAX && bytes > SCAN_BYTES_MAX / 2);
        assert!(scan.truncated);
        let kept = scan.found.len();
        let largest = scan.found.into_iter().max().unwrap();
        assert_eq!(
            largest.key[1000..],
            (kept as u32 - 1).to_be_bytes(),
            "the smallest"
        );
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
        let mut scan = Request::of_partitions(0..PARTITION_COUNT, &[b'?'; 1000]).scan();
        assert!(scan.step(store.shard(), core, cores, NOW));
        assert_eq!(scan.found.len(), 1);
    }

    #[test]
    fn a_scan_keeps_the_smallest_keys() {
        let request = request("max=2").unwrap();
        let mut scan = request.scan();
        for key in [b"c", b"a", b"d", b"b"] {
            scan.add(key, put(1), NOW);
        }
        assert!(scan.truncated);
        assert_eq!(scan.found.len(), 2);
        let (keys, truncated) = request.merge(vec![scan]);
        assert_eq!((keys.concat(), truncated), (b"ab".to_vec(), true));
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
            let scans = writes.map(|write| {
                let mut scan = request.scan();
                scan.add(b"key", write, NOW);
                scan
            });
            assert_eq!(request.merge(scans.into()).0.len(), listed, "{writes:?}");
        }
    }

    #[test]
    fn a_scan_keeps_the_newest_deletes_and_they_displace_no_key() {
        let request = request("max=1").unwrap();
        let mut scan = request.scan();
        for number in 0..DELETES_MAX + 5 {
            scan.add(&number.to_be_bytes(), delete(number), NOW);
        }
        scan.add(b"key", put(1), NOW);
        let (entries, truncated) = request.last_writes(vec![scan]);
        assert_eq!((entries.len(), truncated), (DELETES_MAX + 1, false));
        assert_eq!(entries[0].version, delete(5).version);
    }
}
