//! Copy permits: other cores may answer from copies of this core's hot items.
//!
//! Most keys belong to a different core than the client's connection, and the cross-core hop
//! dominates the cost of a small read. So a core may keep [`Copies`](super::Copies) of other cores'
//! hot items. Each copy comes with a [`CopyPermit`], and may be read while that is valid ("good").
//!
//! ```text
//!            Shard::lend                     the item changes or leaves, or
//!   no permit ──────────► good, held by ───► what the owner may answer changes ──► revoked
//!      ▲                 │ its readers                                       (for good)
//!      └─────────────────┘ no reader holds it any more (seen by sweep)
//! ```
//!
//! **Invariant.** While a permit is valid, the owning core holds the exact item it was granted for,
//! and would return that item for a read at the permit's level. The reader checks only expiry. So
//! the owner revokes a permit *before* it changes anything, in the same call:
//! [`Shard`](super::Shard) does so for items, the coordinator for views.
//!
//! Revoking is a release store and checking is an acquire load. A core that learns of a change,
//! from a response, a message or a client, does so after the revocation and therefore sees it. So a
//! copy returns what the owner could have returned when the permit was checked.
//!
//! An owner that stands still revokes nothing. So it also tells until when it would answer, and extends that while
//! it runs.
//!
//! **Terms.** Permits live in [`Page`]s of [`PAGE_PERMITS`] slots, the only state that cores share
//! besides mailboxes. Each slot has a *term*, a generation counter. A permit is valid while its
//! slot's term is unchanged. The owner revokes it by incrementing the term, and can reuse the slot
//! at once without reviving old permits. A slot that runs out of terms is never reused.
//!
//! Terms are contiguous, so those of all hot items fit in a reader's nearest CPU caches. Only the
//! owner writes those cache lines; readers write to separate ones. No core waits for another.
//!
//! **Ownership.** A reader owns the bytes of its copies. The owning core allocates a page when it
//! runs out of slots. A page is freed once that core has stopped and all its permits are dropped.
//! When all [`PERMITS_MAX`] slots are in use, no more permits are granted and reads go to the
//! owner.
//!
//! **Holder counts.** Each slot counts its holders, and dropping a valid permit decrements the
//! count. A drop that races with a revocation may leave the next term's count one too low. The
//! owner then reclaims a permit that is still held, which loses a copy but never causes a wrong
//! read.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering};

use hashbrown::HashTable;

use super::item::ItemId;
use crate::clock::UnixMs;
use crate::hash::splitmix64;

/// How many items of a shard may be lent at once.
pub const PERMITS_MAX: usize = 64 << 10;

/// Slots per page.
const PAGE_PERMITS: usize = 1024;

/// Slots checked per sweep. At ten sweeps a second, each slot is checked every few seconds.
const SWEPT_AT_ONCE: usize = 2048;

/// A slot that reaches this term is retired.
const TERM_MAX: u32 = u32::MAX;

/// One word per slot of a page. Aligned to prevent false sharing, also within the pairs of cache
/// lines that CPUs fetch together.
#[derive(Debug)]
#[repr(align(128))]
struct Column<T>([T; PAGE_PERMITS]);

/// The state shared between an owner and its permit holders. See the module docs.
#[derive(Debug)]
struct Page {
    /// Written by the owner alone.
    terms: Column<AtomicU32>,
    /// How many readers hold the current permit.
    held: Column<AtomicI32>,
    /// Sampled reads reported by the holders.
    uses: Column<AtomicU32>,
    /// The cluster time after which no permit counts. Written by the owner alone.
    good_until: AtomicU64,
}

impl Page {
    fn new(good_until: u64) -> Self {
        Self {
            good_until: AtomicU64::new(good_until),
            terms: Column(std::array::from_fn(|_| AtomicU32::new(0))),
            held: Column(std::array::from_fn(|_| AtomicI32::new(0))),
            uses: Column(std::array::from_fn(|_| AtomicU32::new(0))),
        }
    }

    /// Revokes a slot's permit. Returns whether the slot can be reused.
    fn end(&self, place: usize) -> bool {
        let term = &self.terms.0[place];
        // There is a single writer, so no atomic increment is needed.
        let next = term.load(Ordering::Relaxed).saturating_add(1);
        term.store(next, Ordering::Release);
        next < TERM_MAX
    }
}

/// The right to answer from a copy of one item. See the module's comment.
#[derive(Debug)]
pub struct CopyPermit {
    page: Arc<Page>,
    term: u32,
    place: u16,
    /// Whether the copy serves reads at every level, not only ONE. True in a single-node cluster.
    any_level: bool,
}

impl CopyPermit {
    /// Whether the copy may be read now.
    #[inline]
    pub fn is_good_at(&self, now: UnixMs) -> bool {
        // The owner revokes before it extends, so the term is loaded last.
        now.0 <= self.page.good_until.load(Ordering::Acquire) && self.is_good()
    }

    /// Whether the owner has not revoked it.
    #[inline]
    pub fn is_good(&self) -> bool {
        self.page.terms.0[usize::from(self.place)].load(Ordering::Acquire) == self.term
    }

    /// Whether it may be read at every level.
    #[inline]
    pub fn is_for_any_level(&self) -> bool {
        self.any_level
    }

    /// Reports a read to the owner, for eviction and hot key tracking. The cache line is contended,
    /// so readers report only one read in [`HOT_KEYS_SAMPLE`](super::HOT_KEYS_SAMPLE).
    pub fn note_use(&self) {
        self.page.uses.0[usize::from(self.place)].fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        if self.is_good() {
            self.page.held.0[usize::from(self.place)].fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The permits that one shard has granted.
#[derive(Debug, Default)]
pub struct CopyPermits {
    pages: Vec<Arc<Page>>,
    /// The item in each slot, across all pages.
    items: Vec<Option<ItemId>>,
    free: Vec<u32>,
    /// Slot numbers, indexed by item.
    by_item: HashTable<u32>,
    /// Includes every tagged item that has a permit.
    tagged: Vec<ItemId>,
    next_swept: usize,
    revoked: u64,
    /// See [`Page::good_until`]. `None` for no end.
    good_until: Option<u64>,
}

fn order(id: ItemId) -> u64 {
    splitmix64(u64::from(id.0))
}

impl CopyPermits {
    /// Grants a permit for a stored item; `None` if no slot is available.
    pub(super) fn give(&mut self, id: ItemId, any_level: bool) -> Option<CopyPermit> {
        let known = self.by_item.find(order(id), |&at| self.is_of(at, id));
        let (at, is_new) = match known {
            Some(&at) => (at, false),
            None => (self.free.pop().or_else(|| self.extend())?, true),
        };
        let (page, place) = place_of(&self.pages, at);
        match is_new {
            false => {
                page.held.0[place].fetch_add(1, Ordering::Relaxed);
            }
            true => {
                page.held.0[place].store(1, Ordering::Relaxed);
                page.uses.0[place].store(0, Ordering::Relaxed);
            }
        }
        let permit = CopyPermit {
            page: Arc::clone(page),
            term: page.terms.0[place].load(Ordering::Relaxed),
            place: place as u16,
            any_level,
        };
        if is_new {
            self.items[at as usize] = Some(id);
            let items = &self.items;
            self.by_item
                .insert_unique(order(id), at, |&at| items[at as usize].map_or(0, order));
        }
        Some(permit)
    }

    /// Adds a page and returns one of its slots.
    #[cold]
    fn extend(&mut self) -> Option<u32> {
        let first = self.items.len();
        if first + PAGE_PERMITS > PERMITS_MAX {
            return None;
        }
        let good_until = self.good_until.unwrap_or(u64::MAX);
        self.pages.push(Arc::new(Page::new(good_until)));
        self.items.resize(first + PAGE_PERMITS, None);
        self.free
            .extend((first as u32..self.items.len() as u32).rev());
        self.free.pop()
    }

    /// Sets the time after which other cores may not read their copies, unless this is called again.
    pub fn set_good_until(&mut self, UnixMs(until): UnixMs) {
        if self.good_until.replace(until) != Some(until) {
            (self.pages.iter()).for_each(|page| page.good_until.store(until, Ordering::Release));
        }
    }

    fn is_of(&self, at: u32, id: ItemId) -> bool {
        self.items[at as usize] == Some(id)
    }

    /// Must be called before an item is changed, moved or removed.
    #[inline]
    pub(super) fn revoke(&mut self, id: ItemId) {
        if !self.by_item.is_empty() && self.end(id) {
            self.revoked += 1;
        }
    }

    /// Invalidates an item's permit. Returns whether it had one.
    fn end(&mut self, id: ItemId) -> bool {
        let Self { items, by_item, .. } = self;
        let Ok(entry) = by_item.find_entry(order(id), |&at| items[at as usize] == Some(id)) else {
            return false;
        };
        let (at, _) = entry.remove();
        items[at as usize] = None;
        let (page, place) = place_of(&self.pages, at);
        if page.end(place) {
            self.free.push(at);
        }
        true
    }

    /// Call it before a tagged item is given a permit.
    pub(super) fn note_tagged(&mut self, id: ItemId) {
        if self.tagged.len() >= PERMITS_MAX {
            self.revoke_tagged();
        }
        self.tagged.push(id);
    }

    /// Revokes the permits that a tag mark can concern, and perhaps some others.
    pub(super) fn revoke_tagged(&mut self) {
        let mut tagged = std::mem::take(&mut self.tagged);
        tagged.drain(..).for_each(|id| self.revoke(id));
        self.tagged = tagged;
    }

    /// Revokes all permits, with one store each: at most [`PERMITS_MAX`].
    /// Call it when the set of reads this core may serve changes.
    pub fn revoke_all(&mut self) {
        if self.by_item.is_empty() {
            return;
        }
        self.revoked += self.len() as u64;
        self.by_item.clear();
        // In memory order, so that each cache line is fetched once.
        for (at, item) in self.items.iter_mut().enumerate() {
            let (page, place) = place_of(&self.pages, at as u32);
            if item.take().is_some() && page.end(place) {
                self.free.push(at as u32);
            }
        }
    }

    /// Checks the next [`SWEPT_AT_ONCE`] slots. Reclaims unheld permits, and passes `used` the
    /// reads reported for each item since its last sweep.
    pub(super) fn sweep(&mut self, mut used: impl FnMut(ItemId, u32)) {
        let end = (self.next_swept + SWEPT_AT_ONCE).min(self.items.len());
        for at in self.next_swept..end {
            let Some(id) = self.items[at] else {
                continue;
            };
            let (page, place) = place_of(&self.pages, at as u32);
            let is_held = page.held.0[place].load(Ordering::Relaxed) > 0;
            // Load before swapping, to avoid a needless write to a contended cache line.
            if page.uses.0[place].load(Ordering::Relaxed) > 0 {
                used(id, page.uses.0[place].swap(0, Ordering::Relaxed));
            }
            if !is_held {
                self.end(id);
            }
        }
        self.next_swept = if end == self.items.len() { 0 } else { end };
    }

    /// The number of items with an outstanding permit.
    pub fn len(&self) -> usize {
        self.by_item.len()
    }

    /// Whether no item has one.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_item.is_empty()
    }

    /// The total number of revocations.
    pub fn revoked(&self) -> u64 {
        self.revoked
    }
}

/// The page of slot `at`, and its index there.
#[inline]
fn place_of(pages: &[Arc<Page>], at: u32) -> (&Arc<Page>, usize) {
    let at = at as usize;
    (&pages[at / PAGE_PERMITS], at % PAGE_PERMITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_given_anew_does_not_bring_back_what_it_was_given_for() {
        let mut permits = CopyPermits::default();
        let first = permits.give(ItemId(1), false).unwrap();
        permits.revoke(ItemId(1));
        let second = permits.give(ItemId(2), false).unwrap();
        assert_eq!(first.place, second.place);
        assert_eq!((first.is_good(), second.is_good()), (false, true));
        // Dropping the old permit does not affect the new one.
        drop(first);
        permits.sweep(|_, _| {});
        assert!(second.is_good());
        drop(second);
        permits.sweep(|_, _| {});
        assert_eq!((permits.len(), permits.revoked()), (0, 1));
    }

    #[test]
    fn a_place_whose_terms_are_used_up_is_never_given_again() {
        let mut permits = CopyPermits::default();
        let old = permits.give(ItemId(1), false).unwrap();
        let term = &old.page.terms.0[usize::from(old.place)];
        term.store(TERM_MAX - 1, Ordering::Relaxed);
        let last = permits.give(ItemId(1), false).unwrap();
        assert!(last.is_good());
        for _ in 0..2 {
            permits.revoke(ItemId(1));
            let next = permits.give(ItemId(1), false).unwrap();
            assert_ne!(next.place, last.place);
            assert_eq!((last.is_good(), next.is_good()), (false, true));
        }
    }

    #[test]
    fn permits_are_bounded_also_where_all_of_them_end_again_and_again() {
        let mut permits = CopyPermits::default();
        let ids = if cfg!(miri) {
            0..2
        } else {
            0..PERMITS_MAX as u32
        };
        for _ in 0..3 {
            let given: Vec<_> = ids
                .clone()
                .map(|id| permits.give(ItemId(id), false).unwrap())
                .collect();
            if !cfg!(miri) {
                assert!(permits.give(ItemId(ids.end), false).is_none());
                assert_eq!(permits.pages.len() * PAGE_PERMITS, PERMITS_MAX);
            }
            permits.revoke_all();
            // Revoked permits occupy no slots, even while still held.
            assert!(given.iter().all(|permit| !permit.is_good()));
            assert_eq!(
                (permits.len(), permits.items.len()),
                (0, permits.free.len())
            );
        }
    }

    #[test]
    fn a_permit_is_kept_for_as_long_as_one_of_many_holds_it() {
        let mut permits = CopyPermits::default();
        let mut held: Vec<_> = (0..3)
            .map(|_| permits.give(ItemId(1), true).unwrap())
            .collect();
        while held.pop().is_some() {
            permits.sweep(|_, _| {});
            assert_eq!(permits.len(), usize::from(!held.is_empty()));
        }
    }
}
