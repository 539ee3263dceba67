//! One core's leases to recompute missing or stale values, and the readers waiting for them.
//!
//! **Granting.** Readers on any node may want the same key recomputed at once. They all ask the
//! key's core on its first reachable owner, which grants the lease to one of them.
//!
//! ```text
//!         a reader asks            it expires, or the key is written or invalidated
//!   free ───────────────► granted ──────────────────────────────────────────────────► free
//! ```
//!
//! Leases are tracked only in memory. The holder proves its lease with a token
//! ([`crate::commands::lease`]), not with this table. If an owner fails or ownership changes,
//! another core may grant a second lease, which costs at worst one extra computation. A delayed
//! write older than the lease does not end it.
//!
//! **Waiting.** A reader waits on the core that serves it. That needs no timer, only an entry in
//! the key's queue with the shell's ID for the reader. The core wakes:
//!
//! - all readers of a key, when its value is written through this core or one of them finds it;
//! - the first reader of each key on each tick, to retry, so it polls once per key, not per reader;
//! - readers that have timed out.
//!
//! A woken reader leaves the queue. If it waits again it goes to the front, and so gets the lease
//! if the holder does not store a value in time.
//!
//! **Limits.** A core tracks [`LEASES_MAX`] leases. Beyond that it grants them untracked, so
//! recomputing is never blocked. One tick retries at most [`ASKED_MAX`] keys. Waiting readers are
//! limited only by the number of connections.

use std::collections::{HashMap, VecDeque};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::clock::{UnixMs, Version};
use crate::commands::lease::LeaseToken;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// Maximum leases tracked per core.
pub const LEASES_MAX: usize = 65_536;
/// Maximum keys retried per tick.
pub const ASKED_MAX: usize = 256;
/// Leases checked for expiry per tick.
const FORGET_STEPS: usize = 256;
/// Leases checked for expiry per lease request.
const FORGET_STEPS_EACH: usize = 2;
/// How often waiting readers are checked for timeouts.
const OVER_EVERY_MS: u64 = 100;

/// The answer to a reader that asks for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAnswer {
    /// The value is fresh: nobody has to compute it.
    NotDue,
    /// Another reader has the lease.
    Taken,
    /// The lease is granted.
    Given(LeaseToken),
}

/// Cumulative lease counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCounters {
    /// Leases granted.
    pub given: u64,
    /// Leases that expired before the key was written.
    pub lost: u64,
    /// Readers that waited for a value.
    pub waited: u64,
}

#[derive(Clone, Copy, Debug)]
struct Given {
    hash: KeyHash,
    token: LeaseToken,
    until: UnixMs,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    who: usize,
    until: UnixMs,
}

/// See the module's comment.
#[derive(Debug, Default)]
pub struct Leases {
    given: HashTable<Given>,
    /// Leases in the order they are checked for expiry. May include ended ones.
    order: VecDeque<(KeyHash, UnixMs)>,
    waiting: HashMap<KeyHash, VecDeque<Waiting>>,
    /// Keys with waiting readers, in retry order.
    turns: VecDeque<KeyHash>,
    woken: Vec<usize>,
    looked_at: UnixMs,
    counters: LeaseCounters,
}

impl Leases {
    /// The cumulative counters.
    pub fn counters(&self) -> &LeaseCounters {
        &self.counters
    }

    /// The number of tracked leases.
    pub fn len(&self) -> usize {
        self.given.len()
    }

    /// Whether no lease is tracked.
    pub fn is_empty(&self) -> bool {
        self.given.is_empty()
    }

    /// Grants a key's lease for `lease_ms`, unless another reader has it.
    pub fn ask(
        &mut self,
        hash: KeyHash,
        lease_ms: u32,
        token: LeaseToken,
        now: UnixMs,
    ) -> LeaseAnswer {
        self.forget(now, FORGET_STEPS_EACH);
        let until = UnixMs(now.0.saturating_add(lease_ms.into()));
        let given = Given { hash, token, until };
        let is_full = self.given.len() >= LEASES_MAX;
        let same = |given: &Given| given.hash == hash;
        match self
            .given
            .entry(hash.for_table(), same, |given| given.hash.for_table())
        {
            Entry::Occupied(mut known) => {
                if known.get().until > now && !planted(Mutation::GiveLeasesTwice) {
                    return LeaseAnswer::Taken;
                }
                self.counters.lost += 1;
                *known.get_mut() = given;
                self.order.push_back((hash, until));
            }
            Entry::Vacant(_) if is_full => {}
            Entry::Vacant(place) => {
                place.insert(given);
                self.order.push_back((hash, until));
            }
        }
        self.counters.given += 1;
        LeaseAnswer::Given(token)
    }

    /// Ends a key's lease if its token is void.
    pub fn end_if(&mut self, hash: KeyHash, is_void: impl FnOnce(LeaseToken) -> bool) {
        let same = |given: &Given| given.hash == hash;
        if let Ok(found) = self.given.find_entry(hash.for_table(), same)
            && is_void(found.get().token)
        {
            found.remove();
        }
    }

    /// Forgets leases that have ended.
    fn forget(&mut self, now: UnixMs, steps: usize) {
        for _ in 0..steps.min(self.order.len()) {
            let Some((hash, until)) = self.order.pop_front() else {
                return;
            };
            let same = |given: &Given| (given.hash, given.until) == (hash, until);
            let Ok(found) = self.given.find_entry(hash.for_table(), same) else {
                continue;
            };
            if until > now {
                self.order.push_back((hash, until));
                continue;
            }
            found.remove();
            self.counters.lost += 1;
        }
    }

    /// Call after a put or delete of a key, to end an older lease and wake readers.
    #[inline]
    pub fn written(&mut self, hash: KeyHash, version: Version, is_value: bool) {
        if !self.given.is_empty() || !self.waiting.is_empty() {
            self.note_written(hash, version, is_value);
        }
    }

    fn note_written(&mut self, hash: KeyHash, version: Version, is_value: bool) {
        let same = |given: &Given| given.hash == hash && version > given.token.version();
        if let Ok(found) = self.given.find_entry(hash.for_table(), same) {
            found.remove();
        }
        match is_value {
            true => self.wake_all(hash),
            false => self.wake_first(hash),
        }
    }

    /// Queues reader `who` for a key's value, with the deadline `until`. `again` puts a previously
    /// woken reader back at the front. [`Leases::take_woken`] returns `who` once it is woken.
    pub fn wait(&mut self, hash: KeyHash, who: usize, until: UnixMs, again: bool) {
        let turns = &mut self.turns;
        let queue = self.waiting.entry(hash).or_insert_with(|| {
            turns.push_back(hash);
            VecDeque::new()
        });
        let waiting = Waiting { who, until };
        match again {
            true => queue.push_front(waiting),
            false => {
                queue.push_back(waiting);
                self.counters.waited += 1;
            }
        }
    }

    /// Whether any reader may be waiting. Empty queues count until a tick removes them.
    pub fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Wakes all readers of a key whose value is now available.
    pub fn wake_all(&mut self, hash: KeyHash) {
        if let Some(queue) = self.waiting.get_mut(&hash) {
            self.woken
                .extend(queue.drain(..).map(|waiting| waiting.who));
        }
    }

    fn wake_first(&mut self, hash: KeyHash) {
        let queue = self.waiting.get_mut(&hash);
        let first = queue.and_then(VecDeque::pop_front);
        self.woken.extend(first.map(|waiting| waiting.who));
    }

    /// Wakes all readers, at shutdown.
    pub fn wake_everybody(&mut self) {
        for hash in std::mem::take(&mut self.turns) {
            self.wake_all(hash);
            self.waiting.remove(&hash);
        }
    }

    /// Wakes readers that timed out, and the first reader of each key so that it retries.
    pub fn tick(&mut self, now: UnixMs) {
        self.forget(now, FORGET_STEPS);
        if self.waiting.is_empty() {
            return;
        }
        if now.0.abs_diff(self.looked_at.0) >= OVER_EVERY_MS {
            self.looked_at = now;
            // Iterate over `turns`: the map's order is not deterministic.
            for hash in &self.turns {
                let Some(queue) = self.waiting.get_mut(hash) else {
                    continue;
                };
                queue.retain(|waiting| {
                    let is_over = waiting.until <= now;
                    self.woken.extend(is_over.then_some(waiting.who));
                    !is_over
                });
            }
        }
        for _ in 0..self.turns.len().min(ASKED_MAX) {
            let Some(hash) = self.turns.pop_front() else {
                return;
            };
            if self.waiting.get(&hash).is_none_or(VecDeque::is_empty) {
                self.waiting.remove(&hash);
                continue;
            }
            self.wake_first(hash);
            self.turns.push_back(hash);
        }
    }

    /// Whether readers were woken.
    #[inline]
    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Takes the IDs of the woken readers.
    pub fn take_woken(&mut self, into: &mut Vec<usize>) {
        into.append(&mut self.woken);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMs = UnixMs(1_800_000_000_000);
    const KEY: KeyHash = KeyHash(7);

    fn after(ms: u64) -> UnixMs {
        UnixMs(NOW.0 + ms)
    }

    fn ask(leases: &mut Leases, hash: KeyHash, now: UnixMs) -> bool {
        let token = LeaseToken::new(None, Version::ZERO, Version::ZERO, now);
        leases.ask(hash, 1_000, token, now) == LeaseAnswer::Given(token)
    }

    fn woken(leases: &mut Leases) -> Vec<usize> {
        let mut woken = Vec::new();
        leases.take_woken(&mut woken);
        woken
    }

    #[test]
    fn one_has_the_lease_until_its_time_is_over_or_the_key_is_written() {
        let mut leases = Leases::default();
        assert!(ask(&mut leases, KEY, NOW));
        assert!(!ask(&mut leases, KEY, after(999)));
        assert!(ask(&mut leases, KeyHash(8), after(999)));
        assert!(ask(&mut leases, KEY, after(1_000)));
        // A delayed write from before the lease does not end it.
        leases.written(KEY, Version::at(UnixMs(NOW.0 - 60_000)), true);
        assert!(!ask(&mut leases, KEY, after(1_001)));
        leases.written(KEY, Version::at(after(1_002)), true);
        assert!(ask(&mut leases, KEY, after(1_003)));
        assert_eq!((leases.counters().given, leases.counters().lost), (4, 1));
    }

    #[test]
    fn leases_that_have_ended_take_no_memory() {
        let mut leases = Leases::default();
        for round in 0..10_000 {
            let now = after(round);
            assert!(ask(&mut leases, KeyHash(round % 100), now));
            leases.written(KeyHash(round % 100), Version::at(now), true);
        }
        assert!(leases.is_empty() && leases.order.len() <= 2);
        assert!(ask(&mut leases, KEY, after(20_000)));
        leases.tick(after(21_000));
        assert_eq!((leases.len(), leases.counters().lost), (0, 1));
    }

    #[test]
    fn a_full_table_keeps_nobody_from_computing() {
        let mut leases = Leases::default();
        for hash in 0..=LEASES_MAX as u64 {
            assert!(ask(&mut leases, KeyHash::of(&hash.to_le_bytes()), NOW));
        }
        assert_eq!(leases.len(), LEASES_MAX);
        assert!(ask(
            &mut leases,
            KeyHash::of(&(LEASES_MAX as u64).to_le_bytes()),
            NOW
        ));
    }

    #[test]
    fn the_first_asks_at_each_tick_and_a_value_wakes_all() {
        let mut leases = Leases::default();
        for who in 0..4 {
            leases.wait(KEY, who, after(10_000), false);
        }
        leases.wait(KeyHash(8), 9, after(10_000), false);
        leases.tick(after(20));
        assert_eq!(woken(&mut leases), [0, 9]);
        leases.wait(KEY, 0, after(10_000), true);
        leases.tick(after(40));
        assert_eq!(woken(&mut leases), [0]);
        leases.written(KEY, Version::at(after(50)), false);
        assert_eq!(woken(&mut leases), [1]);
        leases.written(KEY, Version::at(after(60)), true);
        assert_eq!(woken(&mut leases), [2, 3]);
        leases.tick(after(80));
        leases.tick(after(100));
        assert!(!leases.is_awaited() && woken(&mut leases).is_empty());
        assert_eq!(leases.counters().waited, 5);
    }

    #[test]
    fn nobody_waits_for_longer_than_it_wants() {
        let mut leases = Leases::default();
        leases.wait(KEY, 0, after(10_000), false);
        leases.wait(KEY, 1, after(500), false);
        leases.tick(after(600));
        assert_eq!(woken(&mut leases), [1, 0]);
    }

    #[test]
    fn however_many_keys_are_waited_for_a_tick_asks_for_some() {
        let mut leases = Leases::default();
        for who in 0..3 * ASKED_MAX {
            leases.wait(KeyHash(who as u64), who, after(10_000), false);
        }
        let mut asked = Vec::new();
        for tick in 1..=3 {
            leases.tick(after(20 * tick));
            let woken = woken(&mut leases);
            assert_eq!(woken.len(), ASKED_MAX);
            asked.extend(woken);
        }
        assert_eq!(asked, (0..3 * ASKED_MAX).collect::<Vec<_>>());
    }
}
