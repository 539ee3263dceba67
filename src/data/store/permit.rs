//! Copy permits: other cores may answer from copies of this core's hot items.
//!
//! Most keys belong to another core than the one a client is connected to, and asking that core costs more than all the rest
//! of a small read. So a core may keep copies ([`Copies`](super::Copies)) of other cores' items that its clients read often.
//! Each copy comes with a [`CopyPermit`], and may be read while that is good.
//!
//! ```text
//!            Shard::lend                     the item changes or leaves, or
//!   no permit ──────────► good, held by ───► what the owner may answer changes ──► revoked
//!      ▲                 │ its readers                                       (for good)
//!      └─────────────────┘ no reader holds it any more (seen by sweep)
//! ```
//!
//! **Invariant.** While a permit is good, the owner holds the very item that it was given for, and would answer a read of the key
//! at the permit's level with that item. Only its expiry is left to the reader. So the owner revokes a permit *before* it
//! changes anything, in the same call: [`Shard`](super::Shard) does that for items, the coordinator for views.
//!
//! To revoke is a store that releases, to look at a permit a load that acquires. Whoever has heard of a change, by an answer, a
//! message or a client, has heard of it after the permit was revoked, and finds it revoked. So a read from a copy is one that
//! the owner could have answered at the moment the reader looked at the permit.
//!
//! **Terms.** Permits stand in [`Page`]s of [`PAGE_PERMITS`] places; they are the one thing that cores share besides mailboxes. A
//! place has a *term*, a number that only grows. A permit is good while its place has the term in which it was given.
//! The owner revokes it by adding one to the term. It may then give the place to another item at once, and nobody takes the
//! new permit for the old one. A place whose terms are used up is never given again.
//!
//! Terms stand side by side, so those of all hot items fit into a reader's nearest caches. Only the owner writes to their
//! lines. What readers write has lines of its own. No core ever waits for another.
//!
//! **Who owns what.** A reader owns the bytes of its copies. The owner of the items makes a page when it runs out of places. The
//! page is freed when that core has ended and no permit of it is left. There are at most [`PERMITS_MAX`] places. When all are given
//! nothing more is lent, and readers go on asking.
//!
//! **Who still holds a permit?** The owner has a count of holders, and each takes itself off when it lets go of a permit that is good.
//! If the permit ends at that very moment, the count of the next term may be too small by one. Then a permit is taken back
//! although somebody holds it. That copy is lost for no need, but never wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};

use hashbrown::HashTable;

use super::item::ItemId;
use crate::hash::splitmix64;

/// How many items of a shard may be lent at once.
pub const PERMITS_MAX: usize = 64 << 10;

/// Places of a page.
const PAGE_PERMITS: usize = 1024;

/// How many places one sweep looks at. There are ten sweeps a second, so each place has its turn within some seconds.
const SWEPT_AT_ONCE: usize = 2048;

/// The last term of a place, in which it is never given.
const TERM_MAX: u32 = u32::MAX;

/// One word for each place of a page. It is aligned so that it shares no line of the caches with anything else, and no pair of
/// lines that are fetched together.
#[derive(Debug)]
#[repr(align(128))]
struct Column<T>([T; PAGE_PERMITS]);

/// What the owner of some permits and their holders share. See the module's comment.
#[derive(Debug)]
struct Page {
    /// Written by the owner alone.
    terms: Column<AtomicU32>,
    /// How many readers hold the present permit.
    held: Column<AtomicI32>,
    /// How often they said that they used it.
    uses: Column<AtomicU32>,
}

impl Page {
    fn new() -> Self {
        Self {
            terms: Column(std::array::from_fn(|_| AtomicU32::new(0))),
            held: Column(std::array::from_fn(|_| AtomicI32::new(0))),
            uses: Column(std::array::from_fn(|_| AtomicU32::new(0))),
        }
    }

    /// Ends the permit of a place, and says whether there can be another.
    fn end(&self, place: usize) -> bool {
        let term = &self.terms.0[place];
        // Nobody else writes it.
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
    /// Whether the copy answers reads at every level, and not only at ONE. It does on a node that is alone.
    any_level: bool,
}

impl CopyPermit {
    /// Whether the copy may still be read.
    #[inline]
    pub fn is_good(&self) -> bool {
        self.page.terms.0[usize::from(self.place)].load(Ordering::Acquire) == self.term
    }

    /// Whether it may be read at every level.
    #[inline]
    pub fn is_for_any_level(&self) -> bool {
        self.any_level
    }

    /// Tells the owner that the item was read, so that it is neither evicted as unused nor missing among the keys used most.
    /// Other cores write to the same line, which is slow, so readers tell one of
    /// [`HOT_KEYS_SAMPLE`](super::HOT_KEYS_SAMPLE) reads.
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

/// The permits that one shard has given, by item.
#[derive(Debug, Default)]
pub(super) struct CopyPermits {
    pages: Vec<Arc<Page>>,
    /// The item lent in each place of all pages.
    items: Vec<Option<ItemId>>,
    free: Vec<u32>,
    /// The places by item.
    by_item: HashTable<u32>,
    next_swept: usize,
    revoked: u64,
}

fn order(id: ItemId) -> u64 {
    splitmix64(u64::from(id.0))
}

impl CopyPermits {
    /// Gives the permit of an item that the shard has; none when too many are given.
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

    /// Makes places, and takes one of them.
    #[cold]
    fn extend(&mut self) -> Option<u32> {
        let first = self.items.len();
        if first + PAGE_PERMITS > PERMITS_MAX {
            return None;
        }
        self.pages.push(Arc::new(Page::new()));
        self.items.resize(first + PAGE_PERMITS, None);
        self.free
            .extend((first as u32..self.items.len() as u32).rev());
        self.free.pop()
    }

    fn is_of(&self, at: u32, id: ItemId) -> bool {
        self.items[at as usize] == Some(id)
    }

    /// To be called before an item changes or leaves.
    #[inline]
    pub(super) fn revoke(&mut self, id: ItemId) {
        if !self.by_item.is_empty() && self.end(id) {
            self.revoked += 1;
        }
    }

    /// Ends the permit of an item, if it has one.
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

    /// Ends all permits. That takes one store for each, and there are at most [`PERMITS_MAX`].
    pub(super) fn revoke_all(&mut self) {
        if self.by_item.is_empty() {
            return;
        }
        self.revoked += self.len() as u64;
        self.by_item.clear();
        // In the order in which terms stand, so that each line is fetched once.
        for (at, item) in self.items.iter_mut().enumerate() {
            let (page, place) = place_of(&self.pages, at as u32);
            if item.take().is_some() && page.end(place) {
                self.free.push(at as u32);
            }
        }
    }

    /// Looks at [`SWEPT_AT_ONCE`] places. Takes back permits that no reader holds, and tells `used` how often readers said that they
    /// used an item since the last time.
    pub(super) fn sweep(&mut self, mut used: impl FnMut(ItemId, u32)) {
        let end = (self.next_swept + SWEPT_AT_ONCE).min(self.items.len());
        for at in self.next_swept..end {
            let Some(id) = self.items[at] else {
                continue;
            };
            let (page, place) = place_of(&self.pages, at as u32);
            let is_held = page.held.0[place].load(Ordering::Relaxed) > 0;
            // Readers write to this word, too. Where none has, it is only read.
            if page.uses.0[place].load(Ordering::Relaxed) > 0 {
                used(id, page.uses.0[place].swap(0, Ordering::Relaxed));
            }
            if !is_held {
                self.end(id);
            }
        }
        self.next_swept = if end == self.items.len() { 0 } else { end };
    }

    /// How many are given.
    pub(super) fn len(&self) -> usize {
        self.by_item.len()
    }

    /// How many were revoked.
    pub(super) fn revoked(&self) -> u64 {
        self.revoked
    }
}

/// Where the place numbered `at` is.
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
        // Letting go of the old one says nothing of the new one.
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
            // Those that are held still are in nobody's way.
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
