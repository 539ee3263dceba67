//! The pace of the sweeps for invalidated tags, in items looked at.

use hypercache_data::clock::UnixMs;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{
    Content, Mark, Marks, Name, NewAttributes, Shard, ShardConfig, Tag, TagMarks, ValueIn,
};

use crate::support::*;

/// Enough for half a minute between sweeps that find nothing.
const MANY: usize = 300_000;
/// Enough for eight seconds.
const SOME: usize = 70_000;

/// A multiple of every period.
const START: UnixMs = UnixMs(NOW.0.next_multiple_of(1 << 20));

fn tag(text: &str) -> Tag {
    Tag::of(&Namespace::DEFAULT, text.as_bytes())
}

struct Store {
    shard: Shard,
    now: UnixMs,
    writes: u64,
}

impl Store {
    /// So many tagged keys, just after a sweep that has found nothing.
    fn swept(config: ShardConfig, keys: usize) -> Self {
        let mut store = Self {
            shard: Shard::new(config).unwrap(),
            now: START,
            writes: 0,
        };
        store.write("resting", keys);
        store.invalidate("unused");
        assert_eq!(store.seconds_until_swept(), 1);
        store
    }

    fn write(&mut self, text: &str, keys: usize) {
        let attributes = NewAttributes::default().with_tags(&[tag(text)]).unwrap();
        for _ in 0..keys {
            self.writes += 1;
            let content = Content::Value {
                value: ValueIn::Bytes(b"v"),
                attributes: attributes.get(),
                expires_at: None,
            };
            let key = self.writes.to_be_bytes();
            let write = write(&key, self.writes, 1, content);
            self.shard.apply(write, self.now).unwrap();
        }
    }

    fn mark(&self) -> Mark {
        Mark {
            version: version(self.writes),
            until: self.shard.limits().tombstone_expiry(self.now),
        }
    }

    fn invalidate(&mut self, text: &str) {
        self.shard
            .mark(&[Name::tag(tag(text))], self.mark(), self.now);
    }

    fn pass_second(&mut self) {
        self.now.0 += 1_000;
        while self.shard.clear_step(128, self.now) {}
    }

    fn seconds_until_swept(&mut self) -> u64 {
        let began = self.now;
        while self.shard.sweeper().removing_since().is_some() {
            self.pass_second();
        }
        (self.now.0 - began.0) / 1_000
    }

    /// Writes and invalidates so many keys in each second.
    fn churn(&mut self, keys: usize, seconds: usize) {
        for _ in 0..seconds {
            self.write("passing", keys);
            self.invalidate("passing");
            self.pass_second();
        }
    }
}

#[test]
fn sweeps_that_find_little_cost_no_more_at_ten_times_the_keys() {
    let [few, many] = [MANY / 10, MANY].map(|keys| {
        let mut store = Store::swept(roomy(), keys);
        let before = store.shard.stats().swept;
        store.churn(1, 33);
        assert!(store.shard.inventory().tombstones() > 30);
        store.shard.stats().swept - before
    });
    assert!(many <= few, "{many} looks, and {few} at a tenth");
}

#[test]
fn sweeps_that_find_much_do_not_wait() {
    let mut store = Store::swept(roomy(), SOME);
    store.churn(100, 10);
    assert_eq!(store.shard.len(), SOME);
}

#[test]
fn a_large_invalidation_ends_the_wait() {
    let mut store = Store::swept(roomy(), SOME);
    store.churn(1, 1);
    assert_eq!(store.shard.len(), SOME + 1);
    store.churn(SOME / 16, 1);
    assert_eq!(store.shard.len(), SOME);
}

#[test]
fn evictions_end_the_wait() {
    let config = ShardConfig {
        items_max: SOME,
        ..roomy()
    };
    let mut store = Store::swept(config, SOME);
    store.churn(1, 1);
    assert_eq!(store.shard.inventory().tombstones(), 0);
    store.write("resting", SOME / 30);
    assert_eq!(store.seconds_until_swept(), 1);
}

#[test]
fn a_mark_is_applied_within_half_of_its_life() {
    let config = ShardConfig {
        tombstone_ttl_ms: 6_000,
        ..roomy()
    };
    let mut store = Store::swept(config, SOME);
    store.invalidate("unused");
    assert!(store.seconds_until_swept() <= 3);
}

#[test]
fn replicas_of_similar_size_sweep_at_the_same_time() {
    let [one, other] = [(SOME, 9), (SOME * 5 / 4, 12)].map(|(keys, quiet_s)| {
        let mut store = Store::swept(roomy(), keys);
        (0..quiet_s).for_each(|_| store.pass_second());
        store.churn(1, 2);
        store.seconds_until_swept();
        store.now
    });
    assert_eq!(one, other);
}

#[test]
fn a_logged_tag_ends_the_wait() {
    let mut store = Store::swept(roomy(), SOME);
    let mut log = TagMarks::default();
    log.add(tag("unused"), false, store.mark());
    store.shard.follow_tag_marks(log, store.now);
    assert_eq!(store.seconds_until_swept(), 1);
}

#[test]
fn only_a_mark_that_arrives_late_ends_the_wait() {
    let (mut store, mut marks) = (Store::swept(roomy(), SOME), Marks::default());
    let life_ms = roomy().tombstone_ttl_ms;
    for (text, left_ms, waits) in [("late", life_ms / 2, false), ("prompt", life_ms, true)] {
        let until = UnixMs(store.now.0 + left_ms);
        marks.add(
            Name::tag(tag(text)),
            Mark {
                until,
                ..store.mark()
            },
        );
        store.shard.follow_marks(&marks.clone().into(), store.now);
        assert_eq!(store.seconds_until_swept() > 1, waits, "{text}");
    }
}
