//! S3-FIFO: Yang, Zhang, Qiu, Yue, Rashmi, "FIFO queues are all you need for cache
//! eviction" (SOSP '23).
//!
//! New items enter the small queue, which holds a tenth of what is short: bytes, or under a limit on
//! items, items. At its end, items that were used move to the main queue; the rest are evicted
//! and recorded in the ghost. (The paper asks for two uses, which loses a session that was read once.)
//! A key found in the ghost enters the main queue directly. There, each
//! use earns one reinsertion, up to three.
//!
//! The ghost is an 8-way set-associative table of fingerprints; a full set drops its oldest. Its
//! size is fixed at startup: 4 bytes per item expected in a full main queue. A shard that fills up
//! with fewer, larger items uses proportionally fewer sets, because an oversized ghost lets rarely
//! used keys crowd out hot ones. A lookup searches one set. A false positive (one in 268 million)
//! only promotes an item early.
//!
//! When new items are far smaller than the old ones, the ghost follows their size. Otherwise it would
//! forget them before they return, and the old items would keep the main queue.

use super::super::block::Block;
use super::super::item::ItemId;
use super::super::memory::malloc_charge;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::queue::Queue;
use super::{Heat, Policy, SWEEP_MAX, Shortage};
use crate::hash::KeyHash;

const USES: u8 = 0b011;
const USES_MAX: u8 = 3;
const IN_MAIN: u8 = 0b100;
/// The small queue's target size is 1/N of both queues.
const SMALL_SHARE: usize = 10;
/// New items size the ghost if they are over N times smaller than the average. A steady mix of sizes
/// varies by less, and each resizing empties the ghost.
const SIZE_CHANGE_MIN: usize = 2;
/// The ghost's size is checked once for so many keys that enter it.
const KEYS_PER_FIT: u8 = 16;

/// The main queue's share of `items`.
fn main_share(items: usize) -> usize {
    items - items / SMALL_SHARE
}

/// A queue that knows the weight of its items.
#[derive(Default)]
struct WeightedQueue {
    list: Queue,
    bytes: usize,
}

impl WeightedQueue {
    fn len(&self) -> usize {
        self.list.len()
    }

    fn size(&self, shortage: Shortage) -> usize {
        match shortage {
            Shortage::Bytes => self.bytes,
            Shortage::Items => self.len(),
        }
    }

    #[inline]
    fn push_back(&mut self, slab: &mut Slab, id: ItemId) {
        self.bytes += slab.weight(id);
        self.list.push_back(slab, id);
    }

    #[inline]
    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.bytes -= slab.weight(id);
        self.list.remove(slab, id);
        debug_assert_eq!(self.len() == 0, self.bytes == 0);
    }
}

/// The two queues and the ghost.
pub(in super::super) struct S3Fifo {
    small: WeightedQueue,
    main: WeightedQueue,
    ghost: Ghost,
    keys_until_fit: u8,
    epoch: Epoch,
}

impl S3Fifo {
    /// For a shard that may hold about `items` items.
    pub(in super::super) fn new(items: usize) -> Self {
        Self {
            small: WeightedQueue::default(),
            main: WeightedQueue::default(),
            ghost: Ghost::new(main_share(items)),
            keys_until_fit: 0,
            epoch: Epoch::default(),
        }
    }

    pub(super) fn scale_down(&mut self, items: usize) {
        let sets = main_share(items).div_ceil(WAYS);
        self.keys_until_fit = 0;
        self.ghost.used_min = 1;
        self.ghost.used_max = sets.clamp(1, self.ghost.sets.len());
    }

    fn small_is_due(&self, shortage: Shortage) -> bool {
        let small = self.small.size(shortage);
        small * SMALL_SHARE >= small + self.main.size(shortage)
    }

    fn queue_of(&mut self, state: u8) -> &mut WeightedQueue {
        if state & IN_MAIN != 0 {
            &mut self.main
        } else {
            &mut self.small
        }
    }

    fn push_main(&mut self, slab: &mut Slab, id: ItemId, uses: u8) {
        slab[id].set_state(IN_MAIN | uses);
        self.main.push_back(slab, id);
    }

    fn remember(&mut self, hash: KeyHash) {
        if self.keys_until_fit == 0 {
            self.fit_ghost();
        }
        self.keys_until_fit -= 1;
        self.ghost.remember(hash);
    }

    #[cold]
    fn fit_ghost(&mut self) {
        let items = self.small.len() + self.main.len();
        let bytes = self.small.bytes + self.main.bytes;
        // A few items in a nearly empty queue say little about those to come.
        let small_bytes = self.small.bytes.max(bytes / SMALL_SHARE);
        let new_item_bytes = small_bytes / self.small.len().max(1);
        let expected = bytes / (SIZE_CHANGE_MIN * new_item_bytes).max(1);
        self.ghost.fit(main_share(items.max(expected)));
        self.keys_until_fit = KEYS_PER_FIT;
    }

    /// Returns the next candidate, or requeues it if `spare` is set and it was used enough.
    fn next_victim(&mut self, slab: &mut Slab, shortage: Shortage, spare: bool) -> Option<ItemId> {
        if self.small_is_due(shortage)
            && let Some(id) = self.small.list.front()
        {
            self.small.remove(slab, id);
            if spare && slab[id].state() & USES > 0 {
                self.push_main(slab, id, 0);
                return None;
            }
            self.remember(slab[id].hash());
            return Some(id);
        }
        let id = self.main.list.front()?;
        self.main.remove(slab, id);
        let uses = slab[id].state() & USES;
        if spare && uses > 0 {
            self.push_main(slab, id, uses - 1);
            return None;
        }
        Some(id)
    }
}

impl Policy for S3Fifo {
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        let len = self.small.len() + self.main.len();
        self.epoch.count_insertion(len);
        let state = slab[id].state();
        if state & IN_MAIN != 0 || self.ghost.forget(slab[id].hash()) {
            self.push_main(slab, id, state & USES);
        } else {
            self.small.push_back(slab, id);
        }
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        let item = &mut slab[id];
        let state = item.state();
        let uses = USES_MAX.min((state & USES) + 1);
        self.epoch.stamp(item, state & IN_MAIN | uses)
    }

    fn heat(&self, item: &Block) -> Heat {
        Heat::from_bits(item.state())
    }

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        self.remove(slab, id);
        if heat > self.heat(&slab[id]) {
            slab[id].set_state(heat.bits());
        }
        let queue = self.queue_of(slab[id].state());
        queue.bytes += slab.weight(id);
        queue.list.insert_by_age(slab, id);
    }

    fn evicted_elsewhere(&mut self, slab: &Slab, id: ItemId) {
        // If the key returns, the owner that evicted it puts it into the main queue. So must we.
        if slab[id].state() & IN_MAIN == 0 {
            self.remember(slab[id].hash());
        }
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.queue_of(slab[id].state()).remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        self.queue_of(slab[to].state()).list.moved(slab, from, to);
    }

    fn resized(&mut self, slab: &Slab, id: ItemId, old_weight: usize) {
        let queue = self.queue_of(slab[id].state());
        queue.bytes = queue.bytes - old_weight + slab.weight(id);
    }

    fn evict(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId> {
        for _ in 0..SWEEP_MAX {
            let victim = self.next_victim(slab, shortage, true);
            if victim.is_some() {
                return victim;
            }
        }
        let Some(id) = self.small.list.unused(slab) else {
            return self.next_victim(slab, shortage, false);
        };
        self.small.remove(slab, id);
        self.remember(slab[id].hash());
        Some(id)
    }

    fn bytes(&self) -> usize {
        malloc_charge(size_of_val(&*self.ghost.sets))
    }

    fn untouched_bytes(&self) -> usize {
        size_of_val(&self.ghost.sets[self.ghost.touched..])
    }
}

const WAYS: usize = 8;
/// At most 2^26 entries (256 MiB), which only a far larger shard reaches.
const GHOST_SETS_MAX: usize = 1 << 23;
/// The minimum sets in use, if that many exist. A tiny shard needs no exactly sized ghost.
const GHOST_SETS_USED_MIN: usize = 64;

/// Keys recently evicted from the small queue.
struct Ghost {
    /// Fingerprints, newest first within a set; 0 means empty.
    sets: Box<[[u32; WAYS]]>,
    /// How many leading sets are in use.
    used: usize,
    used_min: usize,
    used_max: usize,
    /// The highest value of `used` at any insertion.
    touched: usize,
}

impl Ghost {
    fn new(entries: usize) -> Self {
        let sets = entries.div_ceil(WAYS).clamp(1, GHOST_SETS_MAX);
        Self {
            sets: vec![[0; WAYS]; sets].into_boxed_slice(),
            used: sets,
            used_min: GHOST_SETS_USED_MIN.min(sets),
            used_max: sets,
            touched: 0,
        }
    }

    /// Resizes to hold `entries`, unless already within a quarter of that. Resizing remaps keys to
    /// other sets, which in effect empties the ghost.
    fn fit(&mut self, entries: usize) {
        let wanted = entries.div_ceil(WAYS).clamp(self.used_min, self.used_max);
        if wanted.abs_diff(self.used) > self.used / 4 {
            self.used = wanted;
        }
    }

    fn remember(&mut self, hash: KeyHash) {
        self.touched = self.touched.max(self.used);
        let (set, fingerprint) = self.place(hash);
        set.copy_within(0..WAYS - 1, 1);
        set[0] = fingerprint;
    }

    /// Removes `hash` and returns whether it was present.
    fn forget(&mut self, hash: KeyHash) -> bool {
        // A shard that has never been full is spared a cache miss for each new key.
        if self.touched == 0 {
            return false;
        }
        let (set, fingerprint) = self.place(hash);
        let Some(at) = set.iter().position(|&other| other == fingerprint) else {
            return false;
        };
        set.copy_within(at + 1.., at);
        set[WAYS - 1] = 0;
        true
    }

    fn place(&mut self, hash: KeyHash) -> (&mut [u32; WAYS], u32) {
        // A multiplication spreads the hash's top 48 bits over the word.
        let word = (hash.0 >> 16).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        // The upper half of the word as a fraction of the sets in use.
        let at = ((word >> 32) * self.used as u64) >> 32;
        (&mut self.sets[at as usize], word as u32 | 1)
    }
}
