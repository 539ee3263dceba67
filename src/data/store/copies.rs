//! A core's copies of items that belong to other cores of its node.
//!
//! A core counts how often its clients read other cores' keys ([`Frequency`]). When it forwards a
//! read of a hot key, it also asks the owning core for a copy and a [`CopyPermit`]. It then serves
//! the key locally until the permit is revoked or the item expires. [`permit`](super::permit)
//! explains why this is equivalent to asking the owner.
//!
//! ```text
//!   sets: one line each, WAYS places           cells, numbered, in chunks
//!   ┌──────┬──────┬─ … ─┬──────┐               ┌──────┬─────┬───────┬───────────── … ┐
//!   │tag, n│tag, n│     │ -, 0 │  ── n ─────►  │permit│stamp│lengths│key, value      │
//!   └──────┴──────┴─ … ─┴──────┘               └──┬───┴─────┴───────┴───────────── … ┘
//!                                                 └► a term, beside those of other permits
//! ```
//!
//! The table is set-associative, with [`WAYS`] ways. One half of a key's hash selects the set; the
//! other is its *tag*. A copy is a [`Cell`]: metadata, key, value and attributes on adjacent cache
//! lines. So a read touches only its set, its cell and its permit's term. An item too large for a
//! cell gets a separate heap block.
//!
//! When a set is full or memory is short, the least used copy is evicted, but only for a key used
//! more than twice as often. So a uniform load causes no churn. A core requests at most
//! [`ASKS_MAX`] copies per tick, and fewer while its copies get few hits. This bounds the cost of
//! write-heavy keys, large uniform key sets and a shifting working set.
//!
//! Reading a copy that misses the CPU cache costs more than adding a read to a batch that is sent
//! anyway. So if one key of a pipeline has no copy, all keys of the same core are read from that
//! core and their copies are bypassed ([`Copies::prefetch`]).
//!
//! Limits: the bytes given to [`Copies::new`], which also determine the number of sets (up to
//! [`SETS_MAX`]). An item that does not fit is not copied. With one core or too little memory,
//! copies are disabled. Revoked copies are dropped on access, or within [`SWEEP_TICKS`] ticks. Heap
//! blocks are freed at once; cells are retained for reuse until the table is empty.

use std::mem::size_of;
use std::sync::Arc;

use super::attributes::Attributes;
use super::cpu_cache::{PREFETCHED_MAX, look_at};
use super::frequency::Frequency;
use super::item::{ItemView, ValueView};
use super::memory::malloc_charge;
use super::permit::CopyPermit;
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{CoreCount, KeyHash, RoughCores};

/// Entries per set: as many words as fit in a cache line.
const WAYS: usize = 8;

/// The size of a typical copy: four cache lines.
const CELL_BYTES: usize = 256;

/// The space in a cell for key, value and attributes.
const INLINE_BYTES: usize = 199;

/// How many sets are searched for a copy to evict.
const SETS_NEAR: usize = 16;

/// Cells are allocated in chunks. A chunk's size includes its free-list entries.
const CHUNK_CELLS: usize = 128;
const CHUNK_BYTES: usize = CHUNK_CELLS * (CELL_BYTES + size_of::<u32>());

/// Quarters of the byte limit that cells may use. The rest is for the blocks of large copies.
const CELL_FOURTHS: usize = 3;

/// Limits on the number of sets.
const SETS_MIN: usize = 64;
const SETS_MAX: usize = 1 << 15;

/// One read in N is sampled at random. The idle rate applies while copies do not pay off.
const COUNT_ONE_IN: u32 = 4;
const COUNT_ONE_IN_IDLE: u32 = 16;

/// The recent sampled reads a key needs to be copied while there is room.
const USES_MIN: u8 = 2;

/// A key evicts a copy only if its count exceeds twice the copy's count plus this margin.
const MARGIN: u16 = 4;

/// In a full set, a hot key is considered for admission on every Nth sampled read.
const CONSIDER: u8 = 4;

/// The range of the adaptive limit on copy requests per tick.
const ASKS_MIN: u32 = 64;
const ASKS_MAX: u32 = 1024;

/// Copies pay off if a tick sees this many hits per copy requested.
const READS_PER_ASK: u64 = 2;

/// Ticks per full sweep. Checking a copy costs as much as reading it, and reads check anyway.
const SWEEP_TICKS: usize = 32;

/// One copy may use 1/N of the byte limit.
const COPY_SHARE: usize = 16;

/// One hit in N is reported to the owner.
const TELL: u32 = super::HOT_KEYS_SAMPLE as u32;

/// The size of an empty table with `sets` sets.
const fn fixed_bytes(sets: usize) -> usize {
    sets * size_of::<Set>() + Frequency::bytes()
}

/// Cumulative counters for a core's copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyCounts {
    /// Reads answered from a copy.
    pub hits: u64,
    /// Copies inserted.
    pub taken: u64,
    /// Copies dropped as revoked or expired.
    pub outdated: u64,
}

/// One set of the index, mapping tags to cells.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct Set {
    /// Each way's tag; meaningless if the way is empty.
    tags: [u32; WAYS],
    /// Each way's cell number plus one; 0 if the way is empty.
    cells: [u32; WAYS],
}

/// The lower half of a hash, which selects neither the set nor the partition.
fn tag_of(hash: KeyHash) -> u32 {
    hash.0 as u32
}

impl Set {
    /// The ways whose keys have the tag of `hash`, and their cells: seldom more than one.
    #[inline]
    fn alike(&self, hash: KeyHash) -> impl Iterator<Item = (usize, usize)> {
        // Compare all tags first, without branches, to avoid mispredictions.
        let mut alike = 0_u32;
        for (way, &tag) in self.tags.iter().enumerate() {
            alike |= u32::from(tag == tag_of(hash)) << way;
        }
        std::iter::from_fn(move || {
            while alike != 0 {
                let way = alike.trailing_zeros() as usize;
                alike &= alike - 1;
                if let Some(cell) = self.cell(way) {
                    return Some((way, cell));
                }
            }
            None
        })
    }

    #[inline]
    fn cell(&self, way: usize) -> Option<usize> {
        self.cells[way].checked_sub(1).map(|cell| cell as usize)
    }

    fn free_way(&self) -> Option<usize> {
        self.cells.iter().position(|&cell| cell == 0)
    }
}

/// A copy of an item of another core, or room for one.
#[derive(Debug)]
#[repr(align(64))]
struct Cell {
    /// `None` if the cell is free.
    permit: Option<CopyPermit>,
    large: Option<Box<Large>>,
    version: Version,
    expires_at: Option<UnixMs>,
    origin: Origin,
    key_len: u16,
    /// Valid only for an inline value.
    value_len: u16,
    attributes_len: u8,
    /// The key, the value and the attributes, unless they are too large for that.
    bytes: [u8; INLINE_BYTES],
}

const _: () = assert!(size_of::<Cell>() == CELL_BYTES);

/// The block of a copy that does not fit into its cell.
#[derive(Debug)]
enum Large {
    /// The key, the value and the attributes.
    Bytes(Box<[u8]>),
    /// The key and the attributes, and a value shared with the owner.
    Shared(Box<[u8]>, Arc<[u8]>),
}

impl Large {
    /// Allocates a block for the item; `None` if it fits in a cell.
    fn of(item: &ItemView<'_>) -> Option<Box<Self>> {
        let attributes = item.attributes.bytes();
        match item.value {
            ValueView::Shared(value) => {
                let beside = [item.key, attributes].concat().into();
                Some(Box::new(Self::Shared(beside, Arc::clone(value))))
            }
            value => (Self::beside(item) + value.bytes().len() > INLINE_BYTES).then(|| {
                Box::new(Self::Bytes(
                    [item.key, value.bytes(), attributes].concat().into(),
                ))
            }),
        }
    }

    /// The combined length of key and attributes.
    fn beside(item: &ItemView<'_>) -> usize {
        item.key.len() + item.attributes.bytes().len()
    }

    fn charge(&self) -> usize {
        match self {
            Self::Bytes(bytes) => Self::charge_of_bytes(bytes.len()),
            Self::Shared(beside, value) => Self::charge_of_shared(beside.len(), value.len()),
        }
    }

    /// The charge for the item's block; 0 if it fits in a cell.
    fn charge_for(item: &ItemView<'_>) -> usize {
        match item.value {
            ValueView::Shared(value) => Self::charge_of_shared(Self::beside(item), value.len()),
            value => match Self::beside(item) + value.bytes().len() {
                0..=INLINE_BYTES => 0,
                len => Self::charge_of_bytes(len),
            },
        }
    }

    fn charge_of_bytes(len: usize) -> usize {
        malloc_charge(size_of::<Self>()) + malloc_charge(len)
    }

    fn charge_of_shared(beside_len: usize, value_len: usize) -> usize {
        malloc_charge(size_of::<Self>()) + malloc_charge(beside_len) + value_len
    }
}

impl Cell {
    const EMPTY: Self = Self {
        permit: None,
        large: None,
        version: Version::ZERO,
        expires_at: None,
        origin: Origin(0),
        key_len: 0,
        value_len: 0,
        attributes_len: 0,
        bytes: [0; INLINE_BYTES],
    };

    fn fill(&mut self, item: &ItemView<'_>, large: Option<Box<Large>>, permit: CopyPermit) {
        self.permit = Some(permit);
        self.version = item.version;
        self.expires_at = item.expires_at;
        self.origin = item.origin;
        self.key_len = item.key.len() as u16;
        let attributes = item.attributes.bytes();
        // `ATTRIBUTES_BYTES_MAX` fits in a byte.
        self.attributes_len = attributes.len() as u8;
        if large.is_none() {
            let value = item.value.bytes();
            self.value_len = value.len() as u16;
            let (key, rest) = self.bytes.split_at_mut(item.key.len());
            let (copied, rest) = rest.split_at_mut(value.len());
            key.copy_from_slice(item.key);
            copied.copy_from_slice(value);
            rest[..attributes.len()].copy_from_slice(attributes);
        }
        self.large = large;
    }

    #[inline]
    fn view(&self) -> ItemView<'_> {
        let key_len = usize::from(self.key_len);
        let attributes_len = usize::from(self.attributes_len);
        let (key, value, attributes) = match self.large.as_deref() {
            None => {
                let (key, rest) = self.bytes.split_at(key_len);
                let (value, rest) = rest.split_at(usize::from(self.value_len));
                (key, ValueView::Bytes(value), &rest[..attributes_len])
            }
            Some(Large::Bytes(bytes)) => {
                let (key, rest) = bytes.split_at(key_len);
                let (value, attributes) = rest.split_at(rest.len() - attributes_len);
                (key, ValueView::Bytes(value), attributes)
            }
            Some(Large::Shared(beside, value)) => {
                let (key, attributes) = beside.split_at(key_len);
                (key, ValueView::Shared(value), attributes)
            }
        };
        ItemView {
            key,
            value,
            attributes: Attributes::of(attributes),
            version: self.version,
            origin: self.origin,
            expires_at: self.expires_at,
        }
    }

    /// The permit, if the copy may be read.
    #[inline]
    fn good_permit(&self, now: UnixMs) -> Option<&CopyPermit> {
        let permit = self.permit.as_ref()?;
        (permit.is_good_at(now) && self.expires_at.is_none_or(|at| at > now)).then_some(permit)
    }

    fn charge(&self) -> usize {
        self.large.as_ref().map_or(0, |large| large.charge())
    }
}

/// The cells, by number.
#[derive(Debug, Default)]
struct Cells {
    chunks: Vec<Box<[Cell]>>,
    free: Vec<u32>,
}

impl Cells {
    fn extend(&mut self) {
        let first = (self.chunks.len() * CHUNK_CELLS) as u32;
        self.chunks
            .push((0..CHUNK_CELLS).map(|_| Cell::EMPTY).collect());
        self.free.extend((first..first + CHUNK_CELLS as u32).rev());
    }
}

impl std::ops::Index<usize> for Cells {
    type Output = Cell;

    #[inline]
    fn index(&self, number: usize) -> &Cell {
        &self.chunks[number / CHUNK_CELLS][number % CHUNK_CELLS]
    }
}

impl std::ops::IndexMut<usize> for Cells {
    fn index_mut(&mut self, number: usize) -> &mut Cell {
        &mut self.chunks[number / CHUNK_CELLS][number % CHUNK_CELLS]
    }
}

/// The state of [`Copies`] when copying is enabled.
#[derive(Debug)]
struct Table {
    sets: Box<[Set]>,
    cells: Cells,
    frequency: Frequency,
    random: u32,
    /// A read is sampled if its random number is below this threshold.
    counted_below: u32,
    len: usize,
    bytes: usize,
    bytes_max: usize,
    /// The current limit on copy requests per tick.
    asks_max: u32,
    asks_left: u32,
    /// `CopyCounts::hits` at the last tick.
    hits_before: u64,
    until_told: u32,
    next_swept: usize,
    /// Whether a copy was refused for lack of memory since memory was last freed.
    refused: bool,
}

/// The (set, way) of a new copy, and of the copy it evicts.
struct Place {
    at: (usize, usize),
    leaves: Option<(usize, usize)>,
}

/// A core's cache of other cores' hot items. See the module docs.
#[derive(Debug)]
pub struct Copies {
    table: Option<Table>,
    counts: CopyCounts,
}

impl Copies {
    /// Creates an empty cache limited to `bytes_max`, including overhead. Copying is disabled
    /// unless that is more than twice the size of the empty table.
    pub fn new(bytes_max: usize) -> Self {
        let places = bytes_max / CELL_BYTES;
        let sets = (places / WAYS + 1).next_power_of_two() / 2;
        let sets = sets.clamp(SETS_MIN, SETS_MAX);
        let table = (bytes_max > 2 * fixed_bytes(sets)).then(|| Table {
            sets: vec![Set::default(); sets].into_boxed_slice(),
            cells: Cells::default(),
            frequency: Frequency::new(),
            random: 1,
            counted_below: u32::MAX / COUNT_ONE_IN,
            len: 0,
            bytes: fixed_bytes(sets),
            bytes_max,
            asks_max: ASKS_MAX,
            asks_left: ASKS_MAX,
            hits_before: 0,
            until_told: TELL,
            next_swept: 0,
            refused: false,
        });
        Self {
            table,
            counts: CopyCounts::default(),
        }
    }

    /// Returns the key's copy, if it is valid. Set `any_level` for reads above level ONE.
    #[inline]
    pub fn get(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        any_level: bool,
        now: UnixMs,
    ) -> Option<ItemView<'_>> {
        let table = self.table.as_mut().filter(|it| it.len > 0)?;
        let (set, way, cell) = table.find(hash, key)?;
        if table.cells[cell].good_permit(now).is_none() {
            table.remove(set, way);
            self.counts.outdated += 1;
            return None;
        }
        if table.counts() {
            table.frequency.touch(hash);
        }
        let copied = &table.cells[cell];
        let permit = copied.permit.as_ref()?;
        if any_level && !permit.is_for_any_level() {
            return None;
        }
        table.until_told -= 1;
        if table.until_told == 0 {
            // A random interval avoids aliasing with periodic access patterns.
            table.until_told = 1 + (table.random >> 16) % (2 * TELL - 1);
            permit.note_use();
        }
        self.counts.hits += 1;
        Some(copied.view())
    }

    /// Given upcoming reads of other cores' keys, returns the cores that must be asked because one
    /// of their keys has no copy. Prefetches the copies from the remaining cores, like
    /// [`Contents::prefetch`](super::Contents::prefetch).
    pub fn prefetch(&self, hashes: &[KeyHash], cores: CoreCount) -> RoughCores {
        let mut asked = RoughCores::default();
        let Some(table) = &self.table else {
            return asked;
        };
        if table.len == 0 {
            (hashes.iter()).for_each(|hash| asked.add(hash.partition().core(cores)));
            return asked;
        }
        let mut cells = [None; PREFETCHED_MAX];
        for (cell, hash) in cells.iter_mut().zip(hashes) {
            let core = hash.partition().core(cores);
            if asked.may_have(core) {
                continue;
            }
            match table.sets[table.set_of(*hash)].alike(*hash).next() {
                Some((_, found)) => *cell = Some((core, found)),
                None => asked.add(core),
            }
        }
        let mut seen = 0;
        for (core, cell) in cells.iter().flatten() {
            if asked.may_have(*core) {
                continue;
            }
            let cell = &table.cells[*cell];
            let is_good = cell.permit.as_ref().is_some_and(CopyPermit::is_good);
            let item = cell.view();
            seen ^= u64::from(is_good) ^ look_at(item.key, item.value);
        }
        std::hint::black_box(seen);
        asked
    }

    /// Counts a read that goes to another core. Returns whether to request a copy with it.
    #[inline]
    pub fn wants(&mut self, hash: KeyHash) -> bool {
        let Some(table) = &mut self.table else {
            return false;
        };
        if !table.counts() {
            return false;
        }
        let uses = table.frequency.touch(hash);
        uses >= USES_MIN
            && table.asks_left > 0
            && !table.has_good(hash, uses)
            && table.has_place_for(hash, uses)
    }

    /// Stores a copy of an item with its permit, if there is room.
    pub fn insert(&mut self, hash: KeyHash, item: ItemView<'_>, permit: CopyPermit) {
        let Some(table) = &mut self.table else {
            return;
        };
        // A late, revoked copy must not replace a newer one.
        if !permit.is_good() {
            return;
        }
        let former = table.find(hash, item.key).map(|(set, way, _)| Place {
            at: (set, way),
            leaves: Some((set, way)),
        });
        let Some(place) = former.or_else(|| table.place_for(hash)) else {
            return;
        };
        let charge = Large::charge_for(&item);
        let left = place
            .leaves
            .and_then(|(set, way)| table.sets[set].cell(way));
        let freed = left.map_or(0, |cell| table.cells[cell].charge());
        let grows = left.is_none() && table.cells.free.is_empty();
        let chunk = if grows { CHUNK_BYTES } else { 0 };
        let fits = table.bytes - freed + charge + chunk <= table.bytes_max
            && (!grows || table.may_extend());
        if !fits || charge > table.bytes_max / COPY_SHARE {
            table.refused |= !fits;
            return;
        }
        let large = Large::of(&item);
        // Memory is still short unless the replacement frees some.
        let refused = table.refused && freed <= charge;
        if let Some((set, way)) = place.leaves {
            table.remove(set, way);
        }
        table.refused = refused;
        if grows {
            table.cells.extend();
        }
        let Some(cell) = table.cells.free.pop() else {
            return;
        };
        table.cells[cell as usize].fill(&item, large, permit);
        let (set, way) = place.at;
        table.sets[set].tags[way] = tag_of(hash);
        table.sets[set].cells[way] = cell + 1;
        table.bytes += charge + chunk;
        table.len += 1;
        self.counts.taken += 1;
    }

    /// Renews the request quota and sweeps outdated copies. Call it about ten times a second.
    pub fn tick(&mut self, now: UnixMs) {
        let Some(table) = &mut self.table else {
            return;
        };
        table.adapt(self.counts.hits);
        let sets = table.sets.len();
        let end = (table.next_swept + sets / SWEEP_TICKS).min(sets);
        for set in table.next_swept..end {
            for way in 0..WAYS {
                let cell = table.sets[set].cell(way);
                if cell.is_some_and(|cell| table.cells[cell].good_permit(now).is_none()) {
                    table.remove(set, way);
                    self.counts.outdated += 1;
                }
            }
        }
        table.next_swept = end % sets;
        if table.len == 0 {
            table.bytes -= table.cells.chunks.len() * CHUNK_BYTES;
            table.cells = Cells::default();
        }
    }

    /// The number of copies.
    pub fn len(&self) -> usize {
        self.table.as_ref().map_or(0, |table| table.len)
    }

    /// Whether there are no copies.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Memory use, including the table.
    pub fn bytes(&self) -> usize {
        self.table.as_ref().map_or(0, |table| table.bytes)
    }

    /// The memory limit; 0 if copying is disabled.
    pub fn bytes_max(&self) -> usize {
        self.table.as_ref().map_or(0, |table| table.bytes_max)
    }

    /// The cumulative counters.
    pub fn counts(&self) -> &CopyCounts {
        &self.counts
    }
}

impl Table {
    /// The key's set, from hash bits used by neither the partition nor the frequency sketch.
    #[inline]
    fn set_of(&self, hash: KeyHash) -> usize {
        (hash.0 >> 32) as usize & (self.sets.len() - 1)
    }

    /// Whether to sample this read. Counting every read would cost more for no benefit.
    #[inline]
    fn counts(&mut self) -> bool {
        // A linear congruential generator (Knuth, "The Art of Computer Programming", volume 2,
        // section 3.2.1): its upper bits are random enough to follow no pattern of the keys.
        self.random = self
            .random
            .wrapping_mul(1_664_525)
            .wrapping_add(1_013_904_223);
        self.random < self.counted_below
    }

    /// The set, the way and the cell of a key that has a copy.
    #[inline]
    fn find(&self, hash: KeyHash, key: &[u8]) -> Option<(usize, usize, usize)> {
        let set = self.set_of(hash);
        let mut alike = self.sets[set].alike(hash);
        let (way, cell) = alike.find(|&(_, cell)| self.cells[cell].view().key == key)?;
        Some((set, way, cell))
    }

    /// Whether a key being read from its owner already has a valid copy. Checks the permit only
    /// when `uses` is a multiple of `CONSIDER`, and otherwise assumes it is valid.
    fn has_good(&self, hash: KeyHash, uses: u8) -> bool {
        let mut alike = self.sets[self.set_of(hash)].alike(hash);
        alike.next().is_some_and(|(_, cell)| {
            let permit = self.cells[cell].permit.as_ref();
            !uses.is_multiple_of(CONSIDER) || permit.is_some_and(CopyPermit::is_good)
        })
    }

    /// Whether to admit a hot key. If so, spends one request of the quota.
    ///
    /// The victim must be used less than half as often, by a margin. Otherwise equally hot keys
    /// would keep evicting each other for no gain.
    fn has_place_for(&mut self, hash: KeyHash, uses: u8) -> bool {
        let is_full = self.sets[self.set_of(hash)].free_way().is_none() || self.is_short();
        if is_full && !uses.is_multiple_of(CONSIDER) {
            return false;
        }
        let Some(place) = self.place_for(hash) else {
            return false;
        };
        let pays = place
            .leaves
            .is_none_or(|(set, way)| 2 * u16::from(self.uses(set, way)) + MARGIN < u16::from(uses));
        self.asks_left -= u32::from(pays);
        pays
    }

    /// Ends a tick: doubles the request quota if copies pay off, and halves it if not. A quota that
    /// was not used up stays unchanged.
    fn adapt(&mut self, hits: u64) {
        let read = hits - self.hits_before;
        if self.asks_left == 0 {
            let pays = read >= READS_PER_ASK * u64::from(self.asks_max);
            let asks = if pays {
                self.asks_max * 2
            } else {
                self.asks_max / 2
            };
            self.asks_max = asks.clamp(ASKS_MIN, ASKS_MAX);
            let is_idle = self.asks_max == ASKS_MIN;
            self.counted_below = match is_idle {
                true => u32::MAX / COUNT_ONE_IN_IDLE,
                false => u32::MAX / COUNT_ONE_IN,
            };
        }
        self.asks_left = self.asks_max;
        self.hits_before = hits;
    }

    /// Whether memory is short: no cell is available, or a copy was refused for lack of room.
    fn is_short(&self) -> bool {
        self.refused || self.cells.free.is_empty() && !self.may_extend()
    }

    /// Whether another chunk of cells fits.
    fn may_extend(&self) -> bool {
        let cells = (self.cells.chunks.len() + 1) * CHUNK_BYTES;
        self.bytes + CHUNK_BYTES <= self.bytes_max && cells <= self.bytes_max / 4 * CELL_FOURTHS
    }

    /// Picks a place for a key's copy. A full set evicts its least used copy. If memory is short,
    /// the victim comes from the key's set or the next non-empty one.
    fn place_for(&self, hash: KeyHash) -> Option<Place> {
        let own = self.set_of(hash);
        let free = self.sets[own].free_way().map(|way| (own, way));
        if let Some(at) = free
            && !self.is_short()
        {
            return Some(Place { at, leaves: None });
        }
        let near = (own..own + SETS_NEAR).map(|set| set & (self.sets.len() - 1));
        let leaves = near.flat_map(|set| self.least_used(set)).next()?;
        Some(Place {
            at: free.filter(|_| leaves.0 != own).unwrap_or(leaves),
            leaves: Some(leaves),
        })
    }

    /// The least used copy in a set.
    fn least_used(&self, set: usize) -> Option<(usize, usize)> {
        let taken = (0..WAYS).filter(|&way| self.sets[set].cells[way] != 0);
        let way = taken.min_by_key(|&way| self.uses(set, way))?;
        Some((set, way))
    }

    /// A copy's estimated use count. The sketch needs only the tag bits of the hash.
    fn uses(&self, set: usize, way: usize) -> u8 {
        self.frequency
            .of(KeyHash(u64::from(self.sets[set].tags[way])))
    }

    fn remove(&mut self, set: usize, way: usize) {
        if let Some(cell) = self.sets[set].cell(way) {
            self.sets[set].cells[way] = 0;
            self.bytes -= self.cells[cell].charge();
            self.cells[cell].permit = None;
            self.cells[cell].large = None;
            self.cells.free.push(cell as u32);
            self.len -= 1;
            self.refused = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        Content, EvictionPolicy, PREFETCHED_MAX, SHARED_VALUE_BYTES, Shard, ShardConfig, ValueIn,
        Write,
    };
    use super::*;
    use crate::hash::{CoreCount, CoreId, splitmix64};

    const NOW: UnixMs = UnixMs(1_000);

    fn shard(items_max: usize, eviction: EvictionPolicy) -> Shard {
        let config = ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            items_max,
            bytes_max: 64 << 20,
            value_bytes_max: 1 << 20,
            tombstones_max: 100,
            tombstone_ttl_ms: 1_000,
            eviction,
        };
        Shard::new(config).unwrap()
    }

    fn write<'a>(key: &'a [u8], version: u64, content: Content<'a>) -> Write<'a> {
        Write {
            hash: KeyHash::of(key),
            key,
            version: Version::new(version).unwrap(),
            origin: Origin(1),
            content,
        }
    }

    fn put(shard: &mut Shard, key: &[u8], version: u64, value: &[u8], until: Option<UnixMs>) {
        let content = Content::Value {
            value: ValueIn::Bytes(value),
            attributes: Attributes::NONE,
            expires_at: until,
        };
        shard.apply(write(key, version, content), NOW).unwrap();
    }

    /// Copies a key, as a core does when it reads from the owner.
    fn copy(copies: &mut Copies, shard: &mut Shard, key: &[u8], any_level: bool) {
        let hash = KeyHash::of(key);
        let permit = shard.lend(hash, key, any_level, NOW).unwrap();
        copies.insert(hash, shard.peek(hash, key, NOW).unwrap(), permit);
    }

    fn read(copies: &mut Copies, key: &[u8], now: UnixMs) -> Option<Vec<u8>> {
        let item = copies.get(KeyHash::of(key), key, false, now)?;
        Some(item.value.bytes().to_vec())
    }

    /// After any sequence of operations, a valid permit implies that its item is unchanged.
    #[test]
    fn a_good_permit_is_that_of_what_the_owner_holds() {
        const STEPS: u64 = if cfg!(miri) { 400 } else { 20_000 };
        for eviction in EvictionPolicy::ALL {
            let mut shard = shard(20, eviction);
            let mut lent: Vec<(Vec<u8>, Version, CopyPermit)> = Vec::new();
            let mut revoked = 0;
            for step in 1..STEPS {
                let random = splitmix64(step);
                let key = [b'k', (random >> 8) as u8 % 30];
                let now = UnixMs(step);
                match random % 64 {
                    0..20 => {
                        let until = (random & 1 << 20 != 0).then_some(UnixMs(step + 50));
                        let content = Content::Value {
                            value: ValueIn::Bytes(&step.to_le_bytes()),
                            attributes: Attributes::NONE,
                            expires_at: until,
                        };
                        // Some come late and change nothing.
                        let version = step - (random >> 24) % 3;
                        shard.apply(write(&key, version, content), now).unwrap();
                    }
                    20..26 => {
                        let expires_at = UnixMs(step + 100);
                        let content = Content::Tombstone {
                            expires_at,
                            kept: false,
                        };
                        shard.apply(write(&key, step, content), now).unwrap();
                    }
                    26 => drop(shard.evict(1)),
                    27 => drop(shard.reap(now, 8)),
                    28 if random & 1 << 30 != 0 => {
                        shard.clear(Version::new(step).unwrap(), now);
                        shard.clear_step(2, now);
                    }
                    29 => drop(shard.drop_step(KeyHash::of(&key).partition(), 1)),
                    30 => shard.sweep_permits(|_, _, _| {}),
                    _ => {
                        let hash = KeyHash::of(&key);
                        let version = shard.peek(hash, &key, now).map(|item| item.version);
                        let permit = shard.lend(hash, &key, false, now);
                        assert_eq!(permit.is_some(), version.is_some());
                        if let (Some(version), Some(permit)) = (version, permit) {
                            lent.push((key.to_vec(), version, permit));
                        }
                    }
                }
                // Prefetching must work in any state.
                let hashes: [_; PREFETCHED_MAX] =
                    std::array::from_fn(|n| KeyHash::of(&[b'k', n as u8]));
                shard.contents().prefetch(&hashes);
                let before = lent.len();
                lent.retain(|(_, _, permit)| permit.is_good());
                revoked += before - lent.len();
                for (key, version, _) in &lent {
                    let held = shard.resident(KeyHash::of(key), key);
                    let held = held.map(|held| (held.version, held.tombstone));
                    assert_eq!(held, Some((*version, false)), "{eviction}, step {step}");
                }
            }
            assert!(revoked > STEPS as usize / 20, "{revoked}");
        }
    }

    #[test]
    fn a_copy_is_read_until_its_item_is_written() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        put(&mut shard, b"key", 1, b"old", None);
        copy(&mut copies, &mut shard, b"key", false);
        assert_eq!(read(&mut copies, b"key", NOW).unwrap(), b"old");
        assert_eq!(read(&mut copies, b"other", NOW), None);
        put(&mut shard, b"key", 2, b"new", None);
        assert_eq!(read(&mut copies, b"key", NOW), None);
        assert_eq!(copies.len(), 0);
        copy(&mut copies, &mut shard, b"key", false);
        assert_eq!(read(&mut copies, b"key", NOW).unwrap(), b"new");
    }

    #[test]
    fn a_copy_ends_with_its_item() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        let end = UnixMs(NOW.0 + 5);
        put(&mut shard, b"key", 1, b"value", Some(end));
        copy(&mut copies, &mut shard, b"key", false);
        assert!(read(&mut copies, b"key", UnixMs(end.0 - 1)).is_some());
        assert!(read(&mut copies, b"key", end).is_none());
    }

    #[test]
    fn a_copy_for_one_owners_word_is_not_read_for_more() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        for (key, any_level) in [(b"a", false), (b"b", true)] {
            put(&mut shard, key, 1, b"value", None);
            copy(&mut copies, &mut shard, key, any_level);
            let found = copies.get(KeyHash::of(key), key, true, NOW);
            assert_eq!(found.is_some(), any_level);
        }
    }

    #[test]
    fn permits_nobody_holds_are_taken_back_and_uses_are_told() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        put(&mut shard, b"key", 1, b"value", None);
        copy(&mut copies, &mut shard, b"key", false);
        for _ in 0..300 * TELL {
            read(&mut copies, b"key", NOW).unwrap();
        }
        let mut told = Vec::new();
        shard.sweep_permits(|_, key, uses| told.push((key.to_vec(), uses)));
        let [(key, uses)] = &told[..] else {
            panic!("{told:?}")
        };
        assert_eq!(key, b"key");
        assert!((200..400).contains(uses), "{uses}");
        assert_eq!((shard.permits().len(), shard.permits().revoked()), (1, 0));
        drop(copies);
        shard.sweep_permits(|_, _, _| unreachable!("nothing was used since"));
        assert_eq!((shard.permits().len(), shard.permits().revoked()), (0, 0));
    }

    #[test]
    fn what_is_read_often_is_wanted_and_what_is_read_once_is_not() {
        let mut copies = Copies::new(8 << 20);
        let hot = KeyHash::of(b"hot");
        let asked = (0..1_000).filter(|_| copies.wants(hot)).count();
        assert!((100..400).contains(&asked), "{asked}");
        let cold = (0..10_000_u64).filter(|n| copies.wants(KeyHash(splitmix64(*n))));
        // A few collide in the sketch.
        assert!(cold.count() < 10);
        // Too little memory for a table: no copies.
        assert!(!(0..100).any(|_| Copies::new(1 << 10).wants(hot)));
    }

    #[test]
    fn fewer_copies_are_asked_for_while_those_there_are_are_not_read() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        put(&mut shard, b"key", 1, b"value", None);
        copy(&mut copies, &mut shard, b"key", false);
        let hot = KeyHash::of(b"hot");
        let mut tick = |reads| {
            for _ in 0..reads {
                read(&mut copies, b"key", NOW).unwrap();
            }
            let asked = (0..40_000).filter(|_| copies.wants(hot)).count();
            assert!(!copies.wants(hot), "no more before the next tick");
            copies.tick(NOW);
            asked
        };
        assert_eq!([0; 6].map(&mut tick), [1024, 512, 256, 128, 64, 64]);
        // Exactly two hits per request, then one hit short of that.
        assert_eq!([128, 255, 128, 0].map(&mut tick), [64, 128, 64, 128]);
        assert_eq!([1 << 12; 6].map(tick), [64, 128, 256, 512, 1024, 1024]);
    }

    #[test]
    fn a_core_is_asked_for_all_if_it_must_be_asked_for_one() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        let cores = CoreCount::new(3).unwrap();
        let of_core = |core: u16| {
            let keys = (0_u64..).map(|n| n.to_le_bytes());
            keys.filter(move |key| KeyHash::of(key).partition().core(cores) == CoreId::new(core))
        };
        let (one, two): (Vec<_>, Vec<_>) =
            (of_core(1).take(3).collect(), of_core(2).take(2).collect());
        for key in one[..2].iter().chain(&two) {
            put(&mut shard, key, 1, b"value", None);
            copy(&mut copies, &mut shard, key, false);
        }
        let asked = |keys: &[[u8; 8]]| {
            let hashes: Vec<_> = keys
                .iter()
                .chain(&two)
                .map(|key| KeyHash::of(key))
                .collect();
            let asked = copies.prefetch(&hashes, cores);
            [1, 2].map(|core| asked.may_have(CoreId::new(core)))
        };
        assert_eq!(asked(&one[..2]), [false, false]);
        assert_eq!(asked(&one), [true, false]);
        // With copies disabled, no cores are predicted.
        let none = Copies::new(0).prefetch(&[KeyHash::of(&one[0])], cores);
        assert_eq!(none, RoughCores::default());
    }

    #[test]
    fn a_key_read_from_its_owner_though_there_is_a_copy_is_not_copied_again_unless_outdated() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        put(&mut shard, b"key", 1, b"value", None);
        copy(&mut copies, &mut shard, b"key", false);
        let hash = KeyHash::of(b"key");
        let asks = |copies: &mut Copies| (0..200).filter(|_| copies.wants(hash)).count();
        assert_eq!(asks(&mut copies), 0);
        put(&mut shard, b"key", 2, b"other", None);
        assert!(asks(&mut copies) > 0);
        copy(&mut copies, &mut shard, b"key", false);
        assert_eq!(copies.len(), 1);
        assert_eq!(read(&mut copies, b"key", NOW).unwrap(), b"other");
    }

    #[test]
    fn items_of_any_size_are_copied_as_they_are() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        let mut version = 0;
        for key_len in [
            1,
            100,
            INLINE_BYTES - 1,
            INLINE_BYTES,
            INLINE_BYTES + 1,
            1024,
        ] {
            let room = INLINE_BYTES.saturating_sub(key_len);
            for value_len in [room, 0, SHARED_VALUE_BYTES, room + 1] {
                let key = vec![b'k'; key_len];
                let value: Vec<_> = (0..value_len).map(|n| n as u8).collect();
                version += 1;
                put(&mut shard, &key, version, &value, None);
                copy(&mut copies, &mut shard, &key, false);
                assert_eq!(read(&mut copies, &key, NOW).unwrap(), value);
            }
        }
        assert_eq!(copies.len(), 6);
    }

    #[test]
    fn what_an_item_carries_is_copied_with_it() {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(8 << 20);
        let attributes = [9; 50];
        let lens = [0, INLINE_BYTES - 53, INLINE_BYTES - 52, SHARED_VALUE_BYTES];
        for (version, value_len) in (1..).zip(lens) {
            let value = vec![7; value_len];
            let content = Content::Value {
                value: ValueIn::Bytes(&value),
                attributes: Attributes::of(&attributes),
                expires_at: None,
            };
            shard.apply(write(b"key", version, content), NOW).unwrap();
            copy(&mut copies, &mut shard, b"key", false);
            let item = copies.get(KeyHash::of(b"key"), b"key", false, NOW).unwrap();
            assert_eq!(item.attributes.bytes(), attributes);
            assert_eq!(item.value.bytes(), value);
        }
    }

    #[test]
    fn the_bound_on_bytes_holds_and_outdated_copies_give_their_blocks_back() {
        let mut shard = shard(0, EvictionPolicy::default());
        let bytes_max = 2 * fixed_bytes(256);
        let fixed = Copies::new(bytes_max).bytes();
        let mut copies = Copies::new(bytes_max);
        let keys: Vec<_> = (0..200_u64).map(|n| n.to_le_bytes()).collect();
        for key in &keys {
            put(&mut shard, key, 1, &[7; 4 << 10], None);
            copy(&mut copies, &mut shard, key, false);
            assert!(copies.bytes() <= bytes_max);
        }
        assert!(copies.len() > 20, "{}", copies.len());
        shard.clear(Version::new(1).unwrap(), NOW);
        (0..SWEEP_TICKS).for_each(|_| copies.tick(NOW));
        assert_eq!((copies.len(), copies.bytes()), (0, fixed));
    }

    #[test]
    fn a_large_copy_used_more_takes_the_place_of_one_used_less_when_bytes_are_short() {
        // Depending on the size, memory runs out with or without free cells.
        for len in [900, 1 << 10, 1500, 2 << 10, 3 << 10] {
            large_copies_give_way(len);
        }
    }

    fn large_copies_give_way(value_len: usize) {
        let mut shard = shard(0, EvictionPolicy::default());
        let mut copies = Copies::new(2 << 20);
        let value = vec![7; value_len];
        let keys: Vec<_> = (0..3_000_u64).map(|n| n.to_le_bytes()).collect();
        for key in &keys {
            put(&mut shard, key, 1, &value, None);
            copy(&mut copies, &mut shard, key, false);
        }
        let is_copied = |copies: &mut Copies, key: &[u8]| read(copies, key, NOW).is_some();
        let mut late = keys.clone();
        late.retain(|key| !is_copied(&mut copies, key));
        late.truncate(20);
        for key in &late {
            // Read until a copy is requested.
            let wanted = (0..1_000).find(|_| copies.wants(KeyHash::of(key)));
            assert!(wanted.is_some(), "it is never asked for");
            copy(&mut copies, &mut shard, key, false);
        }
        let copied = late.iter().filter(|key| is_copied(&mut copies, *key));
        assert!(copied.count() >= 15, "those used more have a place");
        let cold = (0..40_000_u64).map(|n| KeyHash(splitmix64(n)));
        let wanted = cold.filter(|&hash| copies.wants(hash)).count();
        assert!(wanted < 40, "{wanted} that are used no more than others");
    }
}
