//! The slab allocator for items: pages mapped from the OS, each serving one size class.
//!
//! malloc adds an 8-byte header and rounds to 16, about 15 bytes on a 100-byte item. It also
//! fragments when sizes drift, because it cannot move allocations. Pool blocks have no header and
//! can be moved.
//!
//! ```text
//!   Pool ── regions (256 pages of address space) ── pages ── blocks of one size
//!
//!                 take              last block freed
//!   idle page ──────────► of a size ────────────────► spare ──► idle
//!                              │                        │        (memory given back
//!                              └──── evacuated ─────────┘         to the system)
//! ```
//!
//! | [`Kind`] | blocks                     | rounded to                            | pages   |
//! |----------|----------------------------|---------------------------------------|---------|
//! | small    | 32 to 512 bytes            | 4 bytes, 16 above 256                 | 16 KiB  |
//! | large    | to [`BLOCK_BYTES_MAX`]     | an even share of the page: 5 % more on average, 14 % at most | 128 KiB |
//!
//! * Address space is held until the pool is dropped, but idle pages use no memory. A few empty
//!   pages stay resident as spares, so that a fluctuating size class causes no system calls.
//! * A full shard has no spares: a write opens a page, evicts, and evacuates that page again. So the
//!   latest idle page of each kind stays resident too, uncounted, or each write would fault it in.
//! * Memory is counted in whole pages, including free blocks. That matches resident memory:
//!   regions opt out of huge pages, and where the OS's pages are larger than the pool's, pages are
//!   kept together ([`packing`]).
//! * One live block pins its page. Once a size class has a page's worth of free blocks, a page can
//!   be *evacuated*: its items move to other pages, one page at a time. The shard does this when it
//!   needs room, and proactively when a quarter of a class's blocks plus one page are free. Just
//!   under a page per class may stay unused: 5 MiB if all large classes are in use.
//!
//! An [`ItemId`] is a page number and a block index. Page metadata is stored separately, in
//! [`Page`]. A free block begins with [`ItemId::FREE`] and the index of the next free block.
//!
//! The unsafe code rests on one invariant: **the first `touched` blocks of a page lie within that
//! page**, and have at least [`BLOCK_BYTES_MIN`] bytes each. Every access checks its index against
//! `touched`, so nothing depends on the ids that callers pass or the bytes that they write.

mod packing;

use std::alloc::{Layout, handle_alloc_error};
use std::mem::size_of;
use std::ptr::NonNull;

use super::item::ItemId;
use super::memory::malloc_charge;
use packing::Packing;

/// The smallest block.
const BLOCK_BYTES_MIN: usize = 32;
/// Up to here sizes go in steps of 4, above in steps of 16.
const FINE_BYTES_MAX: usize = 256;
const FINE_STEP: usize = 4;
const COARSE_STEP: usize = 16;
const FINE_SIZES: usize = FINE_BYTES_MAX / FINE_STEP;
/// The largest small block.
const SMALL_BYTES_MAX: usize = 512;
const SMALL_SIZES: usize = FINE_SIZES + (SMALL_BYTES_MAX - FINE_BYTES_MAX) / COARSE_STEP + 1;
/// Large block sizes are multiples of this.
const LARGE_STEP: usize = 8;
/// The largest block: a page has 7 of them.
pub(super) const BLOCK_BYTES_MAX: usize = blocks_bytes(LARGE_BLOCKS_MIN);
const LARGE_BLOCKS_MIN: usize = 7;
const LARGE_SIZES: usize = large_size(SMALL_BYTES_MAX + 1) + 1;
const SIZES: usize = SMALL_SIZES + LARGE_SIZES;

/// How many ids a page has.
const PAGE_IDS: u32 = (Kind::Small.page_bytes() / BLOCK_BYTES_MIN) as u32;
const REGION_PAGES: usize = if cfg!(miri) { 16 } else { 256 };
const REGIONS_MAX: usize = (ItemId::LIMIT / PAGE_IDS) as usize / REGION_PAGES;
/// The maximum pool size. There are enough ids to fill it with small pages and later large ones.
pub const SHARD_BYTES_MAX: usize = 112 << 30;
/// A size class is wasteful when 1/N of its blocks, plus one page, are free.
const WASTE_SHARE: usize = 4;
/// How many pages are compared to pick the emptiest for evacuation.
const CANDIDATES_MAX: usize = 16;

const NONE: u32 = u32::MAX;
const NO_BLOCK: u16 = u16::MAX;
const FREE_MARK: [u8; 4] = ItemId::FREE.0.to_le_bytes();

/// A bit set of size classes.
type Sizes = u128;

const _: () = assert!(SIZES <= Sizes::BITS as usize);
const _: () = assert!(blocks_of(SMALL_BYTES_MAX + 1) <= PAGE_IDS as usize);
const _: () = assert!(
    SHARD_BYTES_MAX / Kind::Small.region_bytes() + SHARD_BYTES_MAX / Kind::Large.region_bytes() + 2
        < REGIONS_MAX
);

/// Rounds `bytes`, at most [`BLOCK_BYTES_MAX`], up to a block size.
#[inline]
pub(super) const fn block_bytes(bytes: usize) -> usize {
    if bytes <= BLOCK_BYTES_MIN {
        BLOCK_BYTES_MIN
    } else if bytes <= FINE_BYTES_MAX {
        bytes.next_multiple_of(FINE_STEP)
    } else if bytes <= SMALL_BYTES_MAX {
        bytes.next_multiple_of(COARSE_STEP)
    } else {
        blocks_bytes(blocks_of(bytes))
    }
}

/// How many blocks of `bytes` fit in a large page, rounded down to four significant bits.
#[inline]
const fn blocks_of(bytes: usize) -> usize {
    let fit = Kind::Large.page_bytes() / bytes.next_multiple_of(LARGE_STEP);
    let dropped = fit.ilog2().saturating_sub(3);
    fit >> dropped << dropped
}

/// The block size of a large page divided into `blocks` blocks.
#[inline]
const fn blocks_bytes(blocks: usize) -> usize {
    Kind::Large.page_bytes() / blocks / LARGE_STEP * LARGE_STEP
}

/// The index among the large size classes: largest first, eight per power of two.
#[inline]
const fn large_size(bytes: usize) -> usize {
    let blocks = blocks_of(bytes);
    let dropped = blocks.ilog2().saturating_sub(3) as usize;
    (blocks >> dropped) + 8 * dropped - LARGE_BLOCKS_MIN
}

/// Whether a page holds small or large blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Small,
    Large,
}

impl Kind {
    #[inline]
    const fn page_bytes(self) -> usize {
        match self {
            Self::Small => 16 * 1024,
            Self::Large => 128 * 1024,
        }
    }

    #[inline]
    const fn region_bytes(self) -> usize {
        REGION_PAGES * self.page_bytes()
    }

    /// How many empty pages are kept in memory.
    const fn spare_pages_max(self) -> usize {
        match self {
            Self::Small => 8,
            Self::Large => 2,
        }
    }
}

/// A size class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size(u8);

impl Size {
    /// The size class for `bytes`, which must not exceed [`BLOCK_BYTES_MAX`].
    #[inline]
    fn of(bytes: usize) -> Self {
        assert!(bytes <= BLOCK_BYTES_MAX);
        Self(if bytes <= FINE_BYTES_MAX {
            bytes.max(BLOCK_BYTES_MIN).div_ceil(FINE_STEP)
        } else if bytes <= SMALL_BYTES_MAX {
            FINE_SIZES + (bytes - FINE_BYTES_MAX).div_ceil(COARSE_STEP)
        } else {
            SMALL_SIZES + large_size(bytes)
        } as u8)
    }

    #[inline]
    fn index(self) -> usize {
        usize::from(self.0)
    }

    #[inline]
    fn kind(self) -> Kind {
        if self.index() < SMALL_SIZES {
            Kind::Small
        } else {
            Kind::Large
        }
    }

    #[inline]
    fn bytes(self) -> usize {
        MEASURES[self.index()].bytes as usize
    }

    /// How many blocks a page of this size has.
    #[inline]
    fn blocks(self) -> usize {
        usize::from(MEASURES[self.index()].blocks)
    }
}

/// A size class's block size and blocks per page.
#[derive(Clone, Copy)]
struct Measure {
    bytes: u32,
    blocks: u16,
}

/// Indexed by size class. Entries below the smallest block are unused.
static MEASURES: [Measure; SIZES] = {
    let nothing = Measure {
        bytes: 0,
        blocks: 0,
    };
    let mut measures = [nothing; SIZES];
    let mut index = 1;
    while index < SIZES {
        measures[index] = measure(index);
        index += 1;
    }
    measures
};

const fn measure(index: usize) -> Measure {
    let (bytes, blocks) = if index < SMALL_SIZES {
        let bytes = if index <= FINE_SIZES {
            index * FINE_STEP
        } else {
            FINE_BYTES_MAX + (index - FINE_SIZES) * COARSE_STEP
        };
        (bytes, Kind::Small.page_bytes() / bytes)
    } else {
        let number = index - SMALL_SIZES + LARGE_BLOCKS_MIN;
        let dropped = (number / 8).saturating_sub(1);
        let blocks = (number - 8 * dropped) << dropped;
        (blocks_bytes(blocks), blocks)
    };
    Measure {
        bytes: bytes as u32,
        blocks: blocks as u16,
    }
}

/// The memory used by one region's page metadata.
const REGION_CHARGE: usize = malloc_charge(REGION_PAGES * size_of::<Page>());

/// Page metadata. Pages form linked lists: one per size class for pages with free blocks, and a
/// spare and an idle list per kind.
struct Page {
    start: NonNull<u8>,
    prev: u32,
    next: u32,
    block_bytes: u16,
    /// Blocks in use.
    used: u16,
    /// How many leading blocks are in use or on the free list. 0 while the page has no size class.
    touched: u16,
    /// The first free block, or [`NO_BLOCK`].
    free: u16,
}

impl Page {
    fn size(&self) -> Size {
        Size::of(usize::from(self.block_bytes))
    }
}

/// All pages of one size.
#[derive(Clone, Copy)]
struct Pages {
    /// The first page with room.
    open: u32,
    count: u32,
    blocks_free: u32,
}

/// The pages of one kind that belong to no size class.
#[derive(Clone, Copy)]
struct Empty {
    idle: u32,
    spare: u32,
    spare_count: usize,
    /// How many bytes of the first idle page have yet to be released.
    unreleased_bytes: usize,
}

/// The blocks of one shard.
pub(super) struct Pool {
    regions: Vec<Region>,
    sizes: [Pages; SIZES],
    /// Size classes with enough free blocks to evacuate a page.
    sparse: Sizes,
    /// The subset of `sparse` that should be evacuated proactively.
    wasteful: Sizes,
    /// By kind.
    empty: [Empty; 2],
    /// The total size of pages in use or spare.
    page_bytes: usize,
    /// By kind; `None` if the OS can release a single page of that kind.
    packing: [Option<Box<Packing>>; 2],
}

impl Default for Pool {
    fn default() -> Self {
        Self::new(super::allocator::page_bytes())
    }
}

impl Pool {
    /// An empty pool, for an OS that releases memory in pages of this size.
    fn new(os_page_bytes: usize) -> Self {
        Self {
            packing: [Kind::Small, Kind::Large].map(|kind| Packing::new(kind, os_page_bytes)),
            regions: Vec::new(),
            sizes: [Pages {
                open: NONE,
                count: 0,
                blocks_free: 0,
            }; SIZES],
            sparse: 0,
            wasteful: 0,
            empty: [Empty {
                idle: NONE,
                spare: NONE,
                spare_count: 0,
                unreleased_bytes: 0,
            }; 2],
            page_bytes: 0,
        }
    }

    /// A block that is in use.
    #[inline]
    pub(super) fn block(&self, id: ItemId) -> &[u8] {
        let block = self.any_block(id);
        if is_free(block) {
            dangling(id);
        }
        block
    }

    /// A block that is in use, mutably. Only debug builds check that it is not free: the check
    /// would stall on a cache miss when setting a neighbour's link.
    #[inline]
    pub(super) fn block_mut(&mut self, id: ItemId) -> &mut [u8] {
        debug_assert!(!is_free(self.any_block(id)), "no item {}", id.0);
        self.any_block_mut(id)
    }

    #[inline]
    fn any_block(&self, id: ItemId) -> &[u8] {
        // SAFETY: regions begin as zeros and live as long as the pool; `&self` keeps writers away.
        unsafe { self.locate(id).as_ref() }
    }

    #[inline]
    fn any_block_mut(&mut self, id: ItemId) -> &mut [u8] {
        // SAFETY: as in `any_block`, and `&mut self` makes the access exclusive.
        unsafe { self.locate(id).as_mut() }
    }

    /// Where a block is, whether in use or free.
    #[inline]
    fn locate(&self, id: ItemId) -> NonNull<[u8]> {
        let (page, index) = (self.page(id.0 / PAGE_IDS), id.0 % PAGE_IDS);
        if index >= u32::from(page.touched) {
            dangling(id);
        }
        let bytes = usize::from(page.block_bytes);
        // SAFETY: by the module's invariant. Knowing the least size spares callers the bounds checks of a header.
        unsafe {
            std::hint::assert_unchecked(bytes >= BLOCK_BYTES_MIN);
            NonNull::slice_from_raw_parts(page.start.add(index as usize * bytes), bytes)
        }
    }

    /// A block for `bytes` bytes, which are at most [`BLOCK_BYTES_MAX`].
    pub(super) fn take(&mut self, bytes: usize) -> ItemId {
        let size = Size::of(bytes);
        let at = match self.sizes[size.index()].open {
            NONE => self.open_page(size),
            open => open,
        };
        let page = self.page_mut(at);
        page.used += 1;
        let full = usize::from(page.used) == size.blocks();
        let id = match page.free {
            NO_BLOCK => {
                assert!(page.size() == size && usize::from(page.touched) < size.blocks());
                page.touched += 1;
                id_of(at, page.touched - 1)
            }
            free => {
                let next = &self.any_block(id_of(at, free))[FREE_MARK.len()..];
                self.page_mut(at).free = u16::from_le_bytes([next[0], next[1]]);
                id_of(at, free)
            }
        };
        self.any_block_mut(id)[..FREE_MARK.len()].fill(0);
        self.sizes[size.index()].blocks_free -= 1;
        if full {
            let open = self.sizes[size.index()].open;
            self.sizes[size.index()].open = self.unchain(open, at);
        }
        self.judge(size);
        id
    }

    /// Frees a block.
    pub(super) fn give(&mut self, id: ItemId) {
        let (at, size) = (id.0 / PAGE_IDS, Size::of(self.block(id).len()));
        let page = self.page_mut(at);
        let next = std::mem::replace(&mut page.free, (id.0 % PAGE_IDS) as u16);
        let was_full = usize::from(page.used) == size.blocks();
        page.used -= 1;
        let empty = page.used == 0;
        let (mark, rest) = self.any_block_mut(id).split_at_mut(FREE_MARK.len());
        mark.copy_from_slice(&FREE_MARK);
        rest[..2].copy_from_slice(&next.to_le_bytes());
        if was_full {
            let open = self.sizes[size.index()].open;
            self.sizes[size.index()].open = self.chain(open, at);
        }
        self.sizes[size.index()].blocks_free += 1;
        if empty {
            let open = self.sizes[size.index()].open;
            self.sizes[size.index()].open = self.unchain(open, at);
            self.close_page(at);
        }
        self.judge(size);
    }

    /// The pool's memory use, including free blocks.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.page_bytes
            + self.regions.len() * REGION_CHARGE
            + malloc_charge(self.regions.capacity() * size_of::<Region>())
    }

    /// The maximum overhead of a pool that holds a single block.
    pub(super) const fn bytes_min() -> usize {
        Kind::Large.page_bytes() + 2 * REGION_CHARGE + malloc_charge(4 * size_of::<Region>())
    }

    /// The total size of pages in use or spare.
    #[inline]
    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Releases a spare page to the OS. Returns whether there was one.
    pub(super) fn give_back_spare(&mut self) -> bool {
        let kinds = [Kind::Large, Kind::Small];
        let has_spare = |kind: &Kind| self.empty[*kind as usize].spare != NONE;
        let Some(kind) = kinds.into_iter().find(has_spare) else {
            return false;
        };
        let at = self.take_spare(kind);
        self.give_back(kind, at);
        true
    }

    /// Takes the first spare page of a kind that has one.
    fn take_spare(&mut self, kind: Kind) -> u32 {
        let at = self.empty[kind as usize].spare;
        self.empty[kind as usize].spare = self.unchain(at, at);
        self.empty[kind as usize].spare_count -= 1;
        at
    }

    /// Makes an unlinked page idle, and releases the one before it to the OS.
    fn give_back(&mut self, kind: Kind, at: u32) {
        let bytes = match &mut self.packing[kind as usize] {
            None => kind.page_bytes(),
            Some(packing) => {
                let (last, bytes) = packing.remove(at);
                self.swap_memory(kind, at, last);
                bytes
            }
        };
        self.page_bytes -= kind.page_bytes();
        let idle = self.empty[kind as usize].idle;
        let due_bytes = std::mem::replace(&mut self.empty[kind as usize].unreleased_bytes, bytes);
        if due_bytes > 0 {
            give_back(self.page(idle).start, due_bytes);
        }
        self.empty[kind as usize].idle = self.chain(idle, at);
    }

    /// Moves page `used` into the memory of page `empty`, which gets the vacated memory. Both are
    /// of `kind`. Ids stay valid, since they name pages and not addresses.
    fn swap_memory(&mut self, kind: Kind, empty: u32, used: u32) {
        let (from, to) = (self.page(used).start, self.page(empty).start);
        // SAFETY: pages of one kind are equally long, and `&mut self` makes the access exclusive.
        unsafe { from.copy_to(to, kind.page_bytes()) };
        self.page_mut(used).start = to;
        self.page_mut(empty).start = from;
    }

    /// A size class in which a page can be evacuated.
    pub(super) fn sparse(&self) -> Option<Size> {
        first_of(self.sparse)
    }

    /// A size class in which a page should be evacuated.
    #[inline]
    pub(super) fn wasteful(&self) -> Option<Size> {
        first_of(self.wasteful)
    }

    /// Starts evacuating a page of a [`Pool::sparse`] size class. The result lists its live blocks.
    pub(super) fn begin_evacuation(&mut self, size: Size) -> Evacuation {
        let open = self.sizes[size.index()].open;
        let (mut at, mut next) = (open, open);
        for _ in 0..CANDIDATES_MAX {
            if next == NONE {
                break;
            }
            let page = self.page(next);
            if page.used < self.page(at).used {
                at = next;
            }
            next = page.next;
        }
        self.sizes[size.index()].open = self.unchain(open, at);
        let ids = (0..self.page(at).touched).map(|index| id_of(at, index));
        let used = ids.filter(|&id| !is_free(self.any_block(id))).collect();
        Evacuation { at, size, used }
    }

    /// Copies a block to a new one, which is never on a page that is being evacuated.
    pub(super) fn copy(&mut self, id: ItemId) -> ItemId {
        let copy = self.take(self.block(id).len());
        let (from, to) = (self.locate(id), self.locate(copy));
        assert_eq!(from.len(), to.len());
        // SAFETY: two blocks of that length, and `&mut self` makes the access exclusive.
        unsafe { from.cast::<u8>().copy_to(to.cast(), to.len()) };
        copy
    }

    /// Frees the page, once its blocks have been copied.
    pub(super) fn end_evacuation(&mut self, evacuation: Evacuation) {
        let Evacuation { at, size, .. } = evacuation;
        let used = std::mem::take(&mut self.page_mut(at).used);
        self.sizes[size.index()].blocks_free += u32::from(used);
        self.close_page(at);
        self.judge(size);
    }

    /// Assigns an empty page to this size class.
    #[cold]
    fn open_page(&mut self, size: Size) -> u32 {
        let kind = size.kind();
        let at = if self.empty[kind as usize].spare != NONE {
            self.take_spare(kind)
        } else {
            if self.empty[kind as usize].idle == NONE {
                self.add_region(kind);
            }
            let at = self.empty[kind as usize].idle;
            self.empty[kind as usize].idle = self.unchain(at, at);
            self.empty[kind as usize].unreleased_bytes = 0;
            self.page_bytes += kind.page_bytes();
            if let Some(packing) = &mut self.packing[kind as usize] {
                packing.push(at);
            }
            at
        };
        let page = self.page_mut(at);
        (page.block_bytes, page.touched, page.free) = (size.bytes() as u16, 0, NO_BLOCK);
        let pages = &mut self.sizes[size.index()];
        pages.count += 1;
        pages.blocks_free += size.blocks() as u32;
        let open = pages.open;
        self.sizes[size.index()].open = self.chain(open, at);
        at
    }

    /// Retires an empty, unlinked page from its size class.
    #[cold]
    fn close_page(&mut self, at: u32) {
        self.page_mut(at).touched = 0;
        let size = self.page(at).size();
        let pages = &mut self.sizes[size.index()];
        pages.count -= 1;
        pages.blocks_free -= size.blocks() as u32;
        let kind = size.kind();
        let Empty {
            spare, spare_count, ..
        } = self.empty[kind as usize];
        if spare_count < kind.spare_pages_max() {
            self.empty[kind as usize].spare = self.chain(spare, at);
            self.empty[kind as usize].spare_count += 1;
        } else {
            self.give_back(kind, at);
        }
    }

    fn add_region(&mut self, kind: Kind) {
        assert!(self.regions.len() < REGIONS_MAX, "all ids are taken");
        let first = (self.regions.len() * REGION_PAGES) as u32;
        self.regions.push(Region::new(kind));
        for at in (first..first + REGION_PAGES as u32).rev() {
            let idle = self.empty[kind as usize].idle;
            self.empty[kind as usize].idle = self.chain(idle, at);
        }
    }

    /// Updates this size class's bits in `sparse` and `wasteful`.
    #[inline]
    fn judge(&mut self, size: Size) {
        let pages = &self.sizes[size.index()];
        let (free, blocks) = (pages.blocks_free as usize, size.blocks());
        // The usual case: nothing is sparse, and it stays so.
        if free < blocks && self.sparse == 0 {
            return;
        }
        let bit = 1 << size.0;
        let mark = |set: Sizes, is: bool| if is { set | bit } else { set & !bit };
        self.sparse = mark(self.sparse, free >= blocks);
        let all = pages.count as usize * blocks;
        self.wasteful = mark(self.wasteful, free >= blocks + all / WASTE_SHARE);
    }

    /// Pushes a page onto the front of a list. Returns the new head.
    fn chain(&mut self, first: u32, at: u32) -> u32 {
        if first != NONE {
            self.page_mut(first).prev = at;
        }
        let page = self.page_mut(at);
        (page.prev, page.next) = (NONE, first);
        at
    }

    /// Unlinks a page from a list. Returns the new head.
    fn unchain(&mut self, first: u32, at: u32) -> u32 {
        let page = self.page(at);
        let (prev, next) = (page.prev, page.next);
        if next != NONE {
            self.page_mut(next).prev = prev;
        }
        if prev == NONE {
            return next;
        }
        self.page_mut(prev).next = next;
        first
    }

    #[inline]
    fn page(&self, at: u32) -> &Page {
        &self.regions[at as usize / REGION_PAGES].pages[at as usize % REGION_PAGES]
    }

    #[inline]
    fn page_mut(&mut self, at: u32) -> &mut Page {
        &mut self.regions[at as usize / REGION_PAGES].pages[at as usize % REGION_PAGES]
    }
}

#[inline]
fn id_of(page: u32, index: u16) -> ItemId {
    ItemId(page * PAGE_IDS + u32::from(index))
}

#[inline]
fn is_free(block: &[u8]) -> bool {
    block.first_chunk() == Some(&FREE_MARK)
}

#[cold]
fn dangling(id: ItemId) -> ! {
    unreachable!("no item {}", id.0)
}

/// A page whose blocks move elsewhere.
pub(super) struct Evacuation {
    at: u32,
    size: Size,
    pub(super) used: Vec<ItemId>,
}

#[inline]
fn first_of(sizes: Sizes) -> Option<Size> {
    (sizes != 0).then(|| Size(sizes.trailing_zeros() as u8))
}

/// A range of address space owned by the pool.
struct Region {
    kind: Kind,
    start: NonNull<u8>,
    pages: Box<[Page; REGION_PAGES]>,
}

// SAFETY: a region owns its memory exclusively.
unsafe impl Send for Region {}

impl Region {
    fn new(kind: Kind) -> Self {
        let Some(start) = system::map(kind) else {
            handle_alloc_error(kind.region_layout())
        };
        let pages = Box::new(std::array::from_fn(|nth| Page {
            // SAFETY: a region has REGION_PAGES pages.
            start: unsafe { start.add(nth * kind.page_bytes()) },
            prev: NONE,
            next: NONE,
            block_bytes: 0,
            used: 0,
            touched: 0,
            free: NO_BLOCK,
        }));
        Self { kind, start, pages }
    }
}

impl Kind {
    const fn region_layout(self) -> Layout {
        match Layout::from_size_align(self.region_bytes(), 1) {
            Ok(layout) => layout,
            Err(_) => panic!("no layout"),
        }
    }
}

#[cfg(not(miri))]
mod system {
    use super::*;
    use rustix::mm::{Advice, madvise, munmap};

    pub(super) fn map(kind: Kind) -> Option<NonNull<u8>> {
        crate::store::allocator::map(kind.region_bytes())
    }

    impl Drop for Region {
        fn drop(&mut self) {
            let start = self.start.as_ptr();
            // SAFETY: the region owns the mapping, and no block outlives the pool.
            let _ = unsafe { munmap(start.cast(), self.kind.region_bytes()) };
        }
    }

    /// Releases unused memory, which must be whole pages of the OS: it would round up.
    pub(super) fn give_back(page: NonNull<u8>, bytes: usize) {
        assert!(bytes.is_multiple_of(rustix::param::page_size()));
        // SAFETY: the memory is within a region and nothing in it is needed any more.
        let _ = unsafe { madvise(page.as_ptr().cast(), bytes, Advice::LinuxDontNeed) };
    }
}

/// Under Miri, the global allocator replaces the system calls.
#[cfg(miri)]
mod system {
    use super::*;
    use std::alloc::{alloc_zeroed, dealloc};

    pub(super) fn map(kind: Kind) -> Option<NonNull<u8>> {
        // SAFETY: the layout's size is not zero.
        NonNull::new(unsafe { alloc_zeroed(kind.region_layout()) })
    }

    impl Drop for Region {
        fn drop(&mut self) {
            // SAFETY: allocated in `map` with this layout.
            unsafe { dealloc(self.start.as_ptr(), self.kind.region_layout()) };
        }
    }

    pub(super) fn give_back(_: NonNull<u8>, _: usize) {}
}

use system::give_back;

#[cfg(test)]
mod tests {
    use super::*;

    /// Miri is slow, so it checks only every Nth byte.
    const LOOK_STEP: usize = if cfg!(miri) { 997 } else { 1 };

    /// A block filled with a pattern, to detect corruption.
    struct Held {
        block: ItemId,
        bytes: usize,
        pattern: u8,
    }

    impl Held {
        fn new(pool: &mut Pool, bytes: usize, pattern: u8) -> Self {
            let block = pool.take(bytes);
            pool.block_mut(block)[..bytes].fill(pattern);
            Self {
                block,
                bytes,
                pattern,
            }
        }

        fn check(&self, pool: &Pool) {
            let bytes = &pool.block(self.block)[..self.bytes];
            let mut looked_at = bytes.iter().step_by(LOOK_STEP).chain(bytes.last());
            assert!(looked_at.all(|&byte| byte == self.pattern));
        }

        fn give(self, pool: &mut Pool) {
            self.check(pool);
            pool.give(self.block);
        }
    }

    fn evacuate(pool: &mut Pool, size: Size, held: &mut [Held]) -> usize {
        let evacuation = pool.begin_evacuation(size);
        for &block in &evacuation.used {
            let holder = held.iter_mut().find(|held| held.block == block);
            let holder = holder.expect("a block in use is held");
            holder.block = pool.copy(block);
        }
        let moved = evacuation.used.len();
        pool.end_evacuation(evacuation);
        moved
    }

    #[test]
    fn a_size_is_the_least_that_holds_what_is_asked_for() {
        for bytes in (1..=BLOCK_BYTES_MAX).step_by(if cfg!(miri) { 101 } else { 1 }) {
            let size = Size::of(bytes);
            assert_eq!(size.bytes(), block_bytes(bytes));
            assert_eq!(Size::of(size.bytes()), size);
            assert!(size.index() < SIZES && size.bytes() >= bytes);
            let more = size.bytes() - bytes.max(BLOCK_BYTES_MIN);
            match size.kind() {
                Kind::Small => assert!(more < COARSE_STEP),
                Kind::Large => {
                    assert!(more <= bytes / 7 + LARGE_STEP && size.bytes().is_multiple_of(8));
                }
            }
            let page = size.kind().page_bytes();
            assert!(size.blocks() * size.bytes() <= page);
        }
    }

    #[test]
    fn blocks_of_all_sizes_keep_what_is_in_them_while_pages_are_evacuated() {
        churn(Pool::default());
    }

    #[test]
    fn blocks_keep_what_is_in_them_while_pages_are_packed() {
        churn(Pool::new(64 << 10));
        churn(Pool::new(256 << 10));
    }

    /// How many bytes of the pool's regions are in OS pages of this size that were written and
    /// not given back since, which read as zeros.
    #[cfg(not(miri))]
    fn resident(pool: &Pool, os_page_bytes: usize) -> usize {
        let of_region = |region: &Region| {
            let bytes = region.kind.region_bytes();
            // SAFETY: the region is mapped, and the pool is borrowed.
            let memory = unsafe { std::slice::from_raw_parts(region.start.as_ptr(), bytes) };
            let is_written = |page: &&[u8]| page.iter().any(|&byte| byte != 0);
            memory.chunks(os_page_bytes).filter(is_written).count() * os_page_bytes
        };
        pool.regions.iter().map(of_region).sum()
    }

    #[cfg(not(miri))]
    #[test]
    fn scattered_empty_pages_are_given_back_to_an_os_with_large_pages() {
        const OS_PAGE_BYTES: usize = 64 << 10;
        let mut pool = Pool::new(OS_PAGE_BYTES);
        let blocks = Size::of(400).blocks();
        let held =
            Vec::from_iter((0..400 * blocks).map(|nth| Held::new(&mut pool, 400, nth as u8 | 1)));
        // Every page of the OS keeps one page of the pool.
        let is_kept = |(nth, _): &(usize, Held)| (nth / blocks).is_multiple_of(4);
        let (kept, freed): (Vec<_>, Vec<_>) = held.into_iter().enumerate().partition(is_kept);
        freed.into_iter().for_each(|(_, held)| held.give(&mut pool));
        // The rest of a page of the OS, or a whole one that begins with the latest idle page.
        assert!(resident(&pool, OS_PAGE_BYTES) <= pool.page_bytes() + OS_PAGE_BYTES);
        kept.into_iter().for_each(|(_, held)| held.give(&mut pool));
        while pool.give_back_spare() {}
        assert_eq!(resident(&pool, OS_PAGE_BYTES), OS_PAGE_BYTES);
    }

    #[cfg(not(miri))]
    #[test]
    fn regions_opt_out_of_huge_pages() {
        let mut pool = Pool::default();
        pool.take(64);
        let address = pool.regions[0].start.addr().get();
        let holds_region = |line: &str| {
            let (from, to) = line.split(' ').next()?.split_once('-')?;
            let [from, to] = [from, to].map(|hex| usize::from_str_radix(hex, 16).ok());
            Some((from?..to?).contains(&address))
        };
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut mapping = maps
            .lines()
            .skip_while(|line| holds_region(line) != Some(true));
        let flags = mapping.find(|line| line.starts_with("VmFlags:")).unwrap();
        let has_huge_pages = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        assert!(flags.contains(" nh") || !has_huge_pages, "{flags}");
    }

    fn churn(mut pool: Pool) {
        const STEPS: u64 = if cfg!(miri) { 500 } else { 60_000 };
        let mut held: Vec<Held> = Vec::new();
        let (mut random, mut moved) = (1_u64, 0);
        for step in 0..STEPS {
            random = crate::hash::splitmix64(random);
            // Grows, shrinks, grows again.
            let growing = (step * 5 / STEPS).is_multiple_of(2);
            let bytes = [25, 64, 144, 500, 2000, 18_000][random as usize % 6];
            let bytes = bytes + (random >> 8) as usize % 8;
            if growing == (random >> 16).is_multiple_of(4) && !held.is_empty() {
                let nth = (random >> 32) as usize % held.len();
                held.swap_remove(nth).give(&mut pool);
            } else {
                held.push(Held::new(&mut pool, bytes, step as u8));
            }
            if let Some(size) = pool.wasteful() {
                moved += evacuate(&mut pool, size, &mut held);
            }
        }
        while let Some(size) = pool.sparse() {
            moved += evacuate(&mut pool, size, &mut held);
        }
        assert!(moved > 0);
        held.into_iter().for_each(|held| held.give(&mut pool));
        while pool.give_back_spare() {}
        assert_eq!(pool.page_bytes(), 0);
        assert_eq!((pool.sparse, pool.wasteful), (0, 0));
    }

    #[test]
    fn a_page_with_anything_in_it_stays_and_an_empty_one_is_spare() {
        let mut pool = Pool::default();
        let blocks = Size::of(64).blocks();
        let mut held: Vec<_> = (0..blocks).map(|_| Held::new(&mut pool, 64, 7)).collect();
        let page_bytes = Kind::Small.page_bytes();
        assert_eq!(pool.page_bytes(), page_bytes);
        let last = held.pop();
        held.into_iter().for_each(|held| held.give(&mut pool));
        let spare_count = |pool: &Pool| pool.empty[Kind::Small as usize].spare_count;
        assert_eq!((pool.page_bytes(), spare_count(&pool)), (page_bytes, 0));
        last.into_iter().for_each(|held| held.give(&mut pool));
        assert_eq!((pool.page_bytes(), spare_count(&pool)), (page_bytes, 1));
        // Another size takes the same page.
        Held::new(&mut pool, 128, 8).give(&mut pool);
        assert_eq!(pool.page_bytes(), page_bytes);
        assert!(pool.give_back_spare() && !pool.give_back_spare());
        assert_eq!(pool.page_bytes(), 0);
    }
}
