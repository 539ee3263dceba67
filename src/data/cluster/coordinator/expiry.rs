//! Reaps expired items, and announces expiries and evictions to those who [listen](crate::cluster::key_events).
//!
//! An expired value that has a listener stays in the timing wheel, unseen by readers, until a conditional
//! write has replaced it. Its owners try that in turns, again and again, so none keeps any state for it.

use std::collections::VecDeque;

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::Env;
use crate::cluster::key_events::{Expiry, Interests, KeyEvents};
use crate::cluster::view::View;
use crate::commands::{Event, EventFlags};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::StoredItem;

/// The time for which an owner leaves an expiry to the owner before: two ticks of the wheel.
const RANK_MS: u64 = 512;

/// An owner tries again after this time.
const RETRY_MS: u64 = 1_024;

/// A value that has expired this long ago goes unannounced.
const SPARED_MS_MAX: u64 = 60_000;

/// Reaping pauses while so many keys wait for their write.
const WAITING_MAX: usize = 8_192;

/// How many of those writes a core has in progress. Clients' operations queue behind them.
const IN_PROGRESS_MAX: usize = 128;

/// The stored keys whose expiry is this owner's turn.
#[derive(Debug, Default)]
pub(super) struct Expiries(VecDeque<Box<[u8]>>);

impl Expiries {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Until when to keep a value that has expired; `None` to reap it.
    fn spare(
        &mut self,
        (events, view): (&mut KeyEvents, &View),
        item: StoredItem<'_>,
        now: UnixMs,
    ) -> Option<UnixMs> {
        let (key, expired_at) = (item.key(), item.resident().expires_at?);
        let partition = KeyHash::of(key).partition();
        match events.expiry(key, now) {
            Expiry::Unwanted => return None,
            _ if !view.takes(view.me(), partition) => return None,
            Expiry::Awaited => return Some(now),
            Expiry::Wanted => {}
        }
        let rank = rank(view, partition);
        if view.solo() || planted(Mutation::AnnounceReaped) {
            if rank == 0 || view.solo() {
                events.announce(key, Event::Expired);
            }
            return None;
        }
        if expired_at.0 + SPARED_MS_MAX < now.0 {
            events.count_dropped((rank == 0).into());
            return None;
        }
        let turn = UnixMs(expired_at.0 + rank * RANK_MS);
        if now < turn {
            return Some(turn);
        }
        self.0.push_back(key.into());
        Some(UnixMs(now.0 + RETRY_MS))
    }
}

/// How many owners come before this one. One that drains comes last: it might stop between a commit and
/// its announcement.
fn rank(view: &View, partition: PartitionId) -> u64 {
    let stays = |owner| view.reachable(owner) && view.node(owner).is_some_and(|it| !it.draining);
    let owners = view.owners(partition).iter().copied();
    let staying = owners.filter(|&owner| stays(owner));
    staying.take_while(|&owner| owner != view.me()).count() as u64
}

impl Coordinator {
    /// Sets which key events are turned on, and which have subscribers on any node.
    pub fn listen(&mut self, flags: EventFlags, interests: &Interests, now: UnixMs) {
        let Env { events, local, .. } = &mut self.env;
        events.listen(flags, interests, now);
        (local.shard_mut())
            .evictions_mut()
            .set_on(events.wants_any(Event::Evicted));
    }

    #[inline]
    pub fn events(&self) -> &KeyEvents {
        &self.env.events
    }

    /// Mutable access, to take the events that are due.
    pub fn events_mut(&mut self) -> &mut KeyEvents {
        &mut self.env.events
    }

    /// Removes expired items in at most so many steps. Returns whether there are more.
    pub fn reap(&mut self, now: UnixMs, steps_max: usize) -> bool {
        let has_promise = |hash, item| self.replica.has_promised_transaction(hash, item, now);
        let Env {
            events,
            local,
            view,
            ..
        } = &mut self.env;
        if !events.follows_expiries(now) {
            return local.reap(now, steps_max, has_promise, None);
        }
        if self.expiries.0.len() >= WAITING_MAX || events.is_crowded() {
            local.shard().log_overdue_expiries(now);
            return false;
        }
        let mut spare = |item: StoredItem<'_>| self.expiries.spare((events, view), item, now);
        let has_more = local.reap(now, steps_max, has_promise, Some(&mut spare));
        self.run_ready(now);
        has_more
    }

    /// Starts the writes that there is room for. Each event starts a bounded number, because they end at
    /// once where this node is the only owner.
    #[cold]
    pub(super) fn start_expiries(&mut self, now: UnixMs) {
        let room = IN_PROGRESS_MAX.saturating_sub(self.paxos.expiries());
        for key in self.expiries.0.drain(..room.min(self.expiries.0.len())) {
            let item = self.env.local.resident(KeyHash::of(&key), &key);
            if item.is_some_and(|item| item.is_expired_value(now)) {
                self.paxos.expire(&mut self.env, &key, now);
            }
        }
    }

    /// Each owner evicts by itself, so only the first speaks for the key.
    pub(super) fn announce_evictions(&mut self, now: UnixMs) {
        let Env {
            events,
            local,
            view,
            ..
        } = &mut self.env;
        let Some(evicted) = local.shard_mut().evictions_mut().take() else {
            return;
        };
        events.count_dropped(evicted.dropped);
        for (key, item) in evicted.items {
            if item.is_current(now) && rank(view, KeyHash::of(&key).partition()) == 0 {
                events.announce(&key, Event::Evicted);
            }
        }
    }
}
