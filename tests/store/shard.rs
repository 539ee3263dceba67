//! What a shard does at its edges: full, too small, too large, expired, cleared.

#![allow(clippy::unwrap_used)] // A test that cannot go on fails.
use std::sync::Arc;

use hypercache_data::clock::UnixMs;
use hypercache_data::hash::{CoreCount, CoreId, KeyHash, PartitionId};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{
    Applied, Attributes, Content, Digest, EvictionPolicy, KEY_BYTES_MAX, Mark, Marks, Name,
    NewAttributes, SHARED_VALUE_BYTES, Shard, ShardConfig, ShardStats, Tag, TagMarks, ValueIn,
    ValueView,
};

use crate::support::*;

#[test]
fn a_shard_without_room_for_anything_useful_is_refused_with_the_least_that_works() {
    for eviction in EvictionPolicy::ALL {
        let refused = Shard::new(ShardConfig {
            bytes_max: 1000,
            eviction,
            ..roomy()
        });
        let bytes_min = refused.unwrap_err().bytes_min;
        let config = ShardConfig {
            bytes_max: bytes_min,
            eviction,
            ..roomy()
        };
        assert!(Shard::new(config).is_ok(), "{eviction} with {bytes_min}");
    }
}

#[test]
fn the_largest_legal_value_fits_whatever_was_there_before() {
    for eviction in EvictionPolicy::ALL {
        for bytes_max in [1 << 20, 8 << 20] {
            let config = ShardConfig {
                bytes_max,
                value_bytes_max: bytes_max,
                eviction,
                ..roomy()
            };
            let mut shard = Shard::new(config).unwrap();
            // An item may take half of the shard, after rounding.
            let mut largest = vec![7; bytes_max / 2];
            while shard
                .accepts(&write(&[0; 8], 1, 1, value(&largest)))
                .is_err()
            {
                largest.pop();
            }
            assert!(largest.len() > bytes_max / 2 * 15 / 16);
            for round in 0..3_u64 {
                for n in 0..30_000_u64 {
                    let content = match n % 4 {
                        0 => tombstone(),
                        1 => kept(b"small", None),
                        _ => value(b"small"),
                    };
                    let version = round * 100_000 + 2 * n + 1;
                    shard
                        .apply(write(&n.to_le_bytes(), version, 1, content), NOW)
                        .unwrap();
                }
                let key = (round * 10_007).to_le_bytes();
                assert_eq!(
                    set(&mut shard, &key, (round + 1) * 100_000, &largest),
                    Ok(Applied::Stored)
                );
                assert_eq!(read(&shard, &key), Some(&largest[..]), "{eviction}");
                assert!(shard.bytes() <= bytes_max);
            }
        }
    }
}

#[test]
fn an_item_that_grows_is_not_its_own_victim() {
    let bytes = vec![7; 400_000];
    for eviction in EvictionPolicy::ALL {
        let config = ShardConfig {
            bytes_max: 1 << 20,
            eviction,
            ..roomy()
        };
        let mut shard = Shard::new(config).unwrap();
        set(&mut shard, b"grows", 1, b"small").unwrap();
        // Everything else is used more often than what is about to grow.
        for n in 0..7_u8 {
            set(&mut shard, &[n], 1, &bytes[..100_000]).unwrap();
            for _ in 0..10 {
                shard.get(KeyHash::of(&[n]), &[n], NOW);
            }
        }
        set(&mut shard, b"grows", 2, &bytes).unwrap();
        assert!(shard.stats().evicted_items > 0);
        assert_eq!(read(&shard, b"grows"), Some(&bytes[..]), "{eviction}");
    }
}

#[test]
fn a_refused_write_touches_nothing() {
    let config = ShardConfig {
        bytes_max: 1 << 20,
        value_bytes_max: 1 << 19,
        ..roomy()
    };
    let mut shard = Shard::new(config).unwrap();
    set(&mut shard, b"key", 1, b"old").unwrap();
    let bytes = shard.bytes();
    // One is longer than a value may be, the other takes more than half of the shard.
    for len in [(1 << 19) + 1, 1 << 19] {
        assert!(set(&mut shard, b"key", 2, &vec![0; len]).is_err());
    }
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    assert!(set(&mut shard, &long, 1, b"value").is_err());
    assert!(shard.apply(write(&long, 1, 1, tombstone()), NOW).is_err());
    assert_eq!(read(&shard, b"key"), Some(&b"old"[..]));
    assert_eq!(
        (shard.len(), shard.inventory().tombstones(), shard.bytes()),
        (1, 0, bytes)
    );
    assert_eq!(shard.stats().too_large, 4);
    assert_eq!(shard.stats().sets, 1);
}

#[test]
fn keys_of_any_legal_length_are_told_apart() {
    let mut shard = Shard::new(roomy()).unwrap();
    for len in 1..=KEY_BYTES_MAX {
        set(&mut shard, &vec![0; len], 1, &len.to_le_bytes()).unwrap();
    }
    for len in 1..=KEY_BYTES_MAX {
        assert_eq!(read(&shard, &vec![0; len]), Some(&len.to_le_bytes()[..]));
    }
}

#[test]
fn equal_versions_are_ordered_by_origin() {
    let mut shard = Shard::new(roomy()).unwrap();
    let apply = |shard: &mut Shard, origin, bytes| {
        shard
            .apply(write(b"key", 1, origin, value(bytes)), NOW)
            .unwrap()
    };
    assert_eq!(apply(&mut shard, 5, b"five"), Applied::Stored);
    assert_eq!(apply(&mut shard, 4, b"four"), Applied::Stale);
    assert_eq!(apply(&mut shard, 5, b"five"), Applied::Stale);
    assert_eq!(apply(&mut shard, 6, b"six"), Applied::Stored);
    assert_eq!(read(&shard, b"key"), Some(&b"six"[..]));
}

#[test]
fn a_large_shared_value_is_kept_without_copying_and_a_small_one_is_copied() {
    let mut shard = Shard::new(roomy()).unwrap();
    for (len, is_shared) in [(SHARED_VALUE_BYTES, true), (SHARED_VALUE_BYTES - 1, false)] {
        let block: Arc<[u8]> = Arc::from(vec![7; len]);
        let key = len.to_le_bytes();
        let content = Content::Value {
            value: ValueIn::Shared(Arc::clone(&block)),
            attributes: Attributes::NONE,
            expires_at: None,
        };
        shard.apply(write(&key, 1, 1, content), NOW).unwrap();
        match peek(&shard, &key, NOW).unwrap().value {
            ValueView::Shared(held) => assert!(is_shared && Arc::ptr_eq(held, &block)),
            ValueView::Bytes(_) | ValueView::Rope(_) => assert!(!is_shared),
        }
    }
}

#[test]
fn a_shared_value_outlives_its_item_for_those_who_hold_it() {
    let mut shard = Shard::new(roomy()).unwrap();
    let block = vec![7; SHARED_VALUE_BYTES];
    set(&mut shard, b"key", 1, &block).unwrap();
    let held = match peek(&shard, b"key", NOW).unwrap().value {
        ValueView::Shared(held) => Arc::clone(held),
        ValueView::Bytes(_) | ValueView::Rope(_) => panic!("not shared"),
    };
    shard.evict(1);
    assert_eq!(&held[..], &block[..]);
    // The shard counts it until whoever holds it has let go.
    assert!(Arc::strong_count(&held) <= 2);
}

#[test]
fn peek_neither_counts_nor_marks_and_get_does_both() {
    let config = ShardConfig {
        items_max: 2,
        eviction: EvictionPolicy::Lru,
        ..roomy()
    };
    let mut shard = Shard::new(config).unwrap();
    set(&mut shard, b"a", 1, b"").unwrap();
    set(&mut shard, b"b", 1, b"").unwrap();
    assert!(peek(&shard, b"a", NOW).is_some());
    set(&mut shard, b"c", 1, b"").unwrap();
    assert!(read(&shard, b"a").is_none(), "a peek does not save it");
    assert!(shard.get(KeyHash::of(b"b"), b"b", NOW).is_some());
    set(&mut shard, b"d", 1, b"").unwrap();
    assert!(read(&shard, b"b").is_some(), "a get does");
    let stats = *shard.stats();
    assert_eq!(
        (stats.gets, stats.hits, stats.sets, stats.evicted_items),
        (1, 1, 4, 2)
    );
    assert!(stats.evicted_bytes > 0);
}

#[test]
fn a_miss_a_tombstone_and_an_expired_value_are_no_hits() {
    let mut shard = Shard::new(roomy()).unwrap();
    shard
        .apply(write(b"deleted", 1, 1, tombstone()), NOW)
        .unwrap();
    shard
        .apply(write(b"expired", 1, 1, expiring(b"value", NOW)), NOW)
        .unwrap();
    for key in [&b"absent"[..], b"deleted", b"expired"] {
        assert!(shard.get(KeyHash::of(key), key, NOW).is_none());
    }
    assert_eq!((shard.stats().gets, shard.stats().hits), (3, 0));
}

#[test]
fn reaping_takes_bounded_steps_and_says_when_it_is_done() {
    let mut shard = Shard::new(roomy()).unwrap();
    for n in 0..1000_u64 {
        let at = UnixMs(NOW.0 + n);
        shard
            .apply(write(&n.to_le_bytes(), 1, 1, expiring(b"value", at)), NOW)
            .unwrap();
    }
    shard
        .apply(write(b"deleted", 1, 1, tombstone()), NOW)
        .unwrap();
    shard
        .apply(write(b"stays", 1, 1, value(b"value")), NOW)
        .unwrap();
    assert!(!shard.reap(NOW, 100), "nothing is due yet");
    assert!(shard.reap(UnixMs(NOW.0 + 5000), 100));
    assert!(shard.len() >= 1001 - 100);
    while shard.reap(UnixMs(NOW.0 + 5000), 100) {}
    assert_eq!(
        (
            shard.len(),
            shard.inventory().tombstones(),
            shard.stats().expired
        ),
        (1, 1, 1000)
    );
    while shard.reap(UnixMs(LATER.0 + 1000), 100) {}
    assert_eq!((shard.len(), shard.inventory().tombstones()), (1, 0));
    assert_eq!(shard.stats().tombstones_expired, 1);
    assert_eq!(read(&shard, b"stays"), Some(&b"value"[..]));
}

#[test]
fn an_overwrite_moves_or_ends_the_expiry() {
    let mut shard = Shard::new(roomy()).unwrap();
    let soon = UnixMs(NOW.0 + 1000);
    shard
        .apply(write(b"later", 1, 1, expiring(b"", soon)), NOW)
        .unwrap();
    shard
        .apply(write(b"later", 2, 1, expiring(b"", LATER)), NOW)
        .unwrap();
    shard
        .apply(write(b"never", 1, 1, expiring(b"", soon)), NOW)
        .unwrap();
    shard.apply(write(b"never", 2, 1, value(b"")), NOW).unwrap();
    shard.apply(write(b"soon", 1, 1, value(b"")), NOW).unwrap();
    shard
        .apply(write(b"soon", 2, 1, expiring(b"", soon)), NOW)
        .unwrap();
    while shard.reap(UnixMs(LATER.0 - 1), 1) {}
    assert!(read(&shard, b"later").is_some() && read(&shard, b"never").is_some());
    assert_eq!(shard.resident(KeyHash::of(b"soon"), b"soon"), None);
    while shard.reap(UnixMs(LATER.0 + 1000), 1) {}
    assert_eq!((shard.len(), shard.stats().expired), (1, 2));
}

#[test]
fn an_expired_tombstone_leaves_a_floor() {
    let mut shard = Shard::new(roomy()).unwrap();
    shard.apply(write(b"key", 20, 1, tombstone()), NOW).unwrap();
    while shard.reap(UnixMs(LATER.0 + 1000), 10) {}
    assert_eq!(shard.inventory().tombstones(), 0);
    assert_eq!(set(&mut shard, b"key", 10, b"value"), Ok(Applied::Stale));
    assert_eq!(set(&mut shard, b"key", 21, b"value"), Ok(Applied::Stored));
}

#[test]
fn tombstones_are_purged_when_no_value_is_left_to_evict() {
    let mut shard = Shard::new(ShardConfig {
        bytes_max: 1 << 20,
        ..roomy()
    })
    .unwrap();
    for n in 0..100_000_u64 {
        shard
            .apply(write(&n.to_le_bytes(), 1 + n, 1, tombstone()), NOW)
            .unwrap();
        assert!(shard.bytes() <= 1 << 20);
    }
    let stats = *shard.stats();
    assert!(stats.tombstones_purged > 0 && shard.inventory().tombstones() > 1000);
    assert_eq!(
        stats.tombstones_purged + shard.inventory().tombstones() as u64,
        100_000
    );
}

#[test]
fn a_shard_without_room_for_tombstones_still_keeps_the_last() {
    let mut shard = Shard::new(ShardConfig {
        tombstones_max: 0,
        ..roomy()
    })
    .unwrap();
    set(&mut shard, b"key", 1, b"value").unwrap();
    shard.apply(write(b"key", 2, 1, tombstone()), NOW).unwrap();
    assert_eq!((shard.len(), shard.inventory().tombstones()), (0, 1));
    assert_eq!(set(&mut shard, b"key", 1, b"value"), Ok(Applied::Stale));
}

#[test]
fn a_namespace_is_cleared_at_once_and_others_stay() {
    let mut shard = Shard::new(roomy()).unwrap();
    let [one, other] = [1, 2].map(Namespace::of_database);
    let keys = [Namespace::DEFAULT, one, other].map(|namespace| namespace.stored(b"key"));
    let seen = |shard: &Shard| keys.each_ref().map(|key| peek(shard, key, NOW).is_some());
    for key in &keys {
        set(&mut shard, key, 2, b"value").unwrap();
    }
    let mark = |marks: &mut Marks, namespace: &Namespace| {
        marks.add(Name::namespace(namespace), mark_up_to(2));
        Arc::new(marks.clone())
    };
    let mut marks = Marks::default();
    shard.follow_marks(&mark(&mut marks, &one), NOW);
    assert_eq!(seen(&shard), [true, false, true]);
    assert_eq!(set(&mut shard, &keys[1], 2, b"again"), Ok(Applied::Stale));
    assert_eq!(set(&mut shard, &keys[2], 1, b"older"), Ok(Applied::Stale));
    while shard.clear_step(1, NOW) {}
    assert_eq!(shard.len(), 2, "its memory is given back");
    assert_eq!(set(&mut shard, &keys[1], 3, b"new"), Ok(Applied::Stored));
    shard.follow_marks(&mark(&mut marks, &Namespace::DEFAULT), NOW);
    assert_eq!(seen(&shard), [false, true, true]);
}

fn mark_up_to(at: u64) -> Mark {
    Mark {
        version: version(at),
        until: LATER,
    }
}

/// A value with a tag, and a table in which that is marked.
fn tagged() -> (Content<'static>, Arc<Marks>) {
    let tag = Tag::of(&Namespace::DEFAULT, b"tag");
    let attributes = NewAttributes::default().with_tags(&[tag]).unwrap();
    let bytes: &'static [u8] = attributes.get().bytes().to_vec().leak();
    let content = Content::Value {
        value: ValueIn::Bytes(b"tagged"),
        attributes: Attributes::of(bytes),
        expires_at: None,
    };
    let mut marks = Marks::default();
    marks.add(Name::tag(tag), mark_up_to(2));
    (content, Arc::new(marks))
}

#[test]
fn an_item_whose_tag_is_marked_is_deleted_at_once_and_its_memory_given_back_later() {
    let mut shard = Shard::new(roomy()).unwrap();
    let (content, marks) = tagged();
    for (key, at) in [(b"old", 2), (b"new", 3)] {
        let write = write(key, at, 1, content.clone());
        assert_eq!(shard.apply(write, NOW), Ok(Applied::Stored));
    }
    set(&mut shard, b"without", 1, b"value").unwrap();
    shard.follow_marks(&marks, NOW);
    let known = |shard: &Shard| shard.resident(KeyHash::of(b"old"), b"old").unwrap();
    assert!(peek(&shard, b"old", NOW).is_none() && known(&shard).tombstone);
    assert!(peek(&shard, b"new", NOW).is_some() && peek(&shard, b"without", NOW).is_some());
    let before = known(&shard);
    while shard.clear_step(1, NOW) {}
    assert_eq!((shard.len(), shard.inventory().tombstones()), (2, 1));
    assert_eq!(known(&shard), before);
    let partition = KeyHash::of(b"old").partition();
    assert_eq!(
        shard.contents().digest(partition),
        digest_by_scan(&shard, partition)
    );
}

/// Logs the tag of [`tagged`] up to this version, and returns when the shard has swept for it.
fn log_and_sweep(shard: &mut Shard, log: &mut TagMarks, at: u64, mut now: UnixMs) -> UnixMs {
    log.add(Tag::of(&Namespace::DEFAULT, b"tag"), false, mark_up_to(at));
    shard.follow_tag_marks(log.clone(), now);
    while !shard.sweeper().is_clearing(now) {
        now.0 += 1;
    }
    while shard.clear_step(128, now) {}
    now
}

#[test]
fn replicas_sweep_for_logged_tags_at_the_same_times_and_well_before_they_expire() {
    for (tombstone_ttl_ms, period_ms) in [(3_600_000, 15_000), (16_000, 1_000)] {
        for first in [UnixMs(NOW.0 + 1), UnixMs(NOW.0 + 700)] {
            let config = ShardConfig {
                tombstone_ttl_ms,
                ..roomy()
            };
            let (mut shard, mut log) = (Shard::new(config).unwrap(), TagMarks::default());
            assert_eq!(log_and_sweep(&mut shard, &mut log, 1, first), first);
            shard.apply(write(b"k", 2, 1, tagged().0), first).unwrap();
            let second = log_and_sweep(&mut shard, &mut log, 2, first);
            assert_eq!(second, UnixMs(NOW.0 + period_ms));
            assert_eq!((shard.len(), shard.sweeper().removing_since()), (0, None));
        }
    }
}

#[test]
fn a_flushed_namespace_does_not_wait_for_the_next_sweep_for_logged_tags() {
    let mut shard = Shard::new(roomy()).unwrap();
    let now = log_and_sweep(&mut shard, &mut TagMarks::default(), 1, UnixMs(NOW.0 + 1));
    set(&mut shard, b"k", 2, b"value").unwrap();
    shard.mark(&[Name::namespace(&Namespace::DEFAULT)], mark_up_to(2), now);
    while shard.clear_step(128, now) {}
    assert_eq!(shard.len(), 0);
}

#[test]
fn what_a_soft_mark_concerns_is_stale_for_good_and_else_stays_as_it_was() {
    let large = vec![7; SHARED_VALUE_BYTES];
    for bytes in [&b"value"[..], &large] {
        let mut shard = Shard::new(roomy()).unwrap();
        let expires_at = Some(LATER);
        let content = Content::Value {
            value: ValueIn::Bytes(bytes),
            attributes: Attributes::NONE,
            expires_at,
        };
        let contents = [content, kept(bytes, expires_at), tombstone()];
        for (key, content) in [&b"old"[..], b"mine", b"gone"].into_iter().zip(contents) {
            shard.apply(write(key, 2, 1, content), NOW).unwrap();
        }
        set(&mut shard, b"new", 3, bytes).unwrap();
        let known = |shard: &Shard| {
            let partitions = PartitionId::all().map(|partition| shard.contents().digest(partition));
            let counts = (
                shard.len(),
                shard.inventory().kept(),
                shard.inventory().tombstones(),
            );
            (partitions.collect::<Vec<_>>(), counts)
        };
        let before = known(&shard);
        let mut marks = Marks::default();
        let soft = Name::namespace(&Namespace::DEFAULT).soft().unwrap();
        marks.add(soft, mark_up_to(2));
        shard.follow_marks(&Arc::new(marks), NOW);
        let mut is_stale = |key: &[u8]| {
            let item = shard.get(KeyHash::of(key), key, NOW)?;
            assert_eq!(item.value.bytes(), bytes);
            Some((item.expires_at, item.attributes.is_made_stale()))
        };
        assert_eq!(is_stale(b"old"), Some((expires_at, true)));
        assert_eq!(is_stale(b"new"), Some((None, false)));
        // What nobody asks for is done in the rounds.
        while shard.clear_step(1, NOW) {}
        assert_eq!(shard.sweeper().removing_since(), None);
        shard.follow_marks(&Arc::default(), NOW);
        for key in [&b"old"[..], b"mine"] {
            let item = peek(&shard, key, NOW).unwrap();
            assert_eq!((item.value.bytes(), item.expires_at), (bytes, expires_at));
            assert!(item.attributes.is_made_stale());
        }
        assert!(peek(&shard, b"mine", NOW).unwrap().attributes.is_kept());
        assert_eq!((known(&shard), shard.loans().bytes()), (before, 0));
        assert!(
            !peek(&shard, b"new", NOW)
                .unwrap()
                .attributes
                .is_made_stale()
        );
    }
}

#[test]
fn what_comes_late_is_stale_if_a_soft_mark_concerns_it() {
    let mut shard = Shard::new(roomy()).unwrap();
    let mut marks = Marks::default();
    let soft = Name::prefix(&Namespace::DEFAULT, b"k").unwrap().soft();
    marks.add(soft.unwrap(), mark_up_to(2));
    shard.follow_marks(&Arc::new(marks), NOW);
    for (key, expected) in [(&b"k1"[..], true), (b"other", false)] {
        set(&mut shard, key, 2, b"value").unwrap();
        let item = peek(&shard, key, NOW).unwrap();
        assert_eq!(item.attributes.is_made_stale(), expected);
    }
}

#[test]
fn what_a_tagged_item_had_replaced_does_not_come_back_where_that_was_missed() {
    let mut shard = Shard::new(roomy()).unwrap();
    let (content, marks) = tagged();
    set(&mut shard, b"key", 1, b"older").unwrap();
    shard.follow_marks(&marks, NOW);
    assert!(peek(&shard, b"key", NOW).is_some(), "it has no tag");
    let missed = write(b"key", 2, 1, content);
    assert_eq!(shard.apply(missed, NOW), Ok(Applied::Stored));
    assert!(peek(&shard, b"key", NOW).is_none());
    assert_eq!(set(&mut shard, b"key", 1, b"older"), Ok(Applied::Stale));
}

#[test]
fn marks_that_were_on_their_way_do_not_undo_one_that_was_made_here() {
    let (content, marks) = tagged();
    let mut shard = Shard::new(roomy()).unwrap();
    let tagged = write(b"k", 1, 1, content);
    assert_eq!(shard.apply(tagged, NOW), Ok(Applied::Stored));
    let (name, mark) = marks.iter().next().unwrap();
    shard.mark(std::slice::from_ref(name), mark, NOW);
    let mut older = Marks::default();
    older.add(Name::default(), mark_up_to(0));
    for others in [Arc::new(older), marks.clone(), Arc::default()] {
        assert!(peek(&shard, b"k", NOW).is_none());
        shard.follow_marks(&others, NOW);
    }
    // Once all know of it, it ends with the others.
    assert!(peek(&shard, b"k", NOW).is_some());
}

#[test]
fn marks_that_come_all_the_time_have_all_items_looked_at_now_and_then() {
    let mut shard = Shard::new(roomy()).unwrap();
    for n in 0..8_000_u64 {
        set(&mut shard, &n.to_le_bytes(), 1_000, b"value").unwrap();
    }
    let (mut busy, mut oldest_s) = (0, 0);
    for second in 0..600_u64 {
        let now = UnixMs(NOW.0 + second * 1000);
        let mut marks = Marks::default();
        marks.add(Name::default(), mark_up_to(second + 1));
        shard.follow_marks(&Arc::new(marks), now);
        busy += usize::from(shard.sweeper().is_clearing(now));
        // A round takes about four seconds.
        shard.clear_step(2_000, now);
        let since = shard.sweeper().removing_since().unwrap_or(now);
        oldest_s = oldest_s.max((now.0 - since.0) / 1000);
    }
    assert!((20..60).contains(&busy), "{busy} of 600 seconds");
    assert!(oldest_s < 80, "{oldest_s}");
}

#[test]
fn every_partition_gets_its_turn_however_often_something_is_cleared() {
    let mut shard = Shard::new(roomy()).unwrap();
    for n in 0..2000_u64 {
        let is_old = n % 2 == 0;
        let at = if is_old { 1 } else { 10_000 };
        set(&mut shard, &n.to_le_bytes(), at, b"value").unwrap();
    }
    for round in 1..5000 {
        shard.clear(version(round), NOW);
        shard.clear_step(2, NOW);
    }
    assert_eq!(shard.len(), 1000);
}

#[test]
fn clearing_takes_bounded_steps_and_leaves_nothing() {
    let mut shard = Shard::new(roomy()).unwrap();
    for n in 0..1000_u64 {
        let content = if n % 2 == 0 {
            tombstone()
        } else {
            expiring(b"value", LATER)
        };
        shard
            .apply(write(&n.to_le_bytes(), 1, 1, content), NOW)
            .unwrap();
    }
    shard.clear(version(1), NOW);
    let mut calls = 1;
    while shard.clear_step(10, NOW) {
        calls += 1;
        assert_eq!(
            shard.len() + shard.inventory().tombstones(),
            1000 - 10 * (calls - 1)
        );
    }
    assert_eq!(
        (shard.len(), shard.inventory().tombstones(), calls),
        (0, 0, 101)
    );
    assert_eq!(set(&mut shard, b"old", 1, b"value"), Ok(Applied::Stale));
    assert_eq!(set(&mut shard, b"new", 2, b"value"), Ok(Applied::Stored));
    shard.clear(version(2), NOW);
    assert!(peek(&shard, b"new", NOW).is_none(), "at once");
    while shard.clear_step(10, NOW) {}
    assert!(
        PartitionId::all().all(|partition| shard.contents().digest(partition) == Digest::default())
    );
    assert_eq!(shard.stats().evicted_items, 0, "clearing is not evicting");
    assert!(
        !shard.reap(UnixMs(u64::MAX), 10),
        "nothing is left in the wheel"
    );
}

#[test]
fn a_scan_shows_what_is_visible_in_one_partition() {
    let cores = CoreCount::new(512).unwrap();
    let core = CoreId::new(3);
    let mut shard = Shard::new(ShardConfig {
        cores,
        core,
        ..roomy()
    })
    .unwrap();
    let keys = (0..50_000_u32).map(u32::to_le_bytes);
    let ours = keys.filter(|key| KeyHash::of(key).partition().core(cores) == core);
    let mut expected = vec![Vec::new(); 4096];
    for (n, key) in ours.enumerate() {
        let content = match n % 3 {
            0 => tombstone(),
            1 => expiring(b"", UnixMs(NOW.0 + 1)),
            _ => value(b""),
        };
        if n % 3 == 2 {
            expected[KeyHash::of(&key).partition().index()].push(key.to_vec());
        }
        shard.apply(write(&key, 1, 1, content), NOW).unwrap();
    }
    for partition in PartitionId::all() {
        let mut seen = Vec::new();
        shard.contents().scan(partition, UnixMs(NOW.0 + 1), |item| {
            seen.push(item.key.to_vec())
        });
        seen.sort();
        expected[partition.index()].sort();
        assert_eq!(seen, expected[partition.index()]);
        assert_eq!(
            shard.contents().digest(partition),
            digest_by_scan(&shard, partition)
        );
    }
}

#[test]
fn extreme_times_and_versions_do_no_harm() {
    let mut shard = Shard::new(roomy()).unwrap();
    let times = [0, 1, NOW.0, u64::MAX - 1, u64::MAX];
    let versions = [0, 1, (1 << 53) - 1];
    let mut n = 0_u32;
    for now in times {
        for expires_at in times {
            for version in versions {
                n += 1;
                let key = (n % 20).to_le_bytes();
                let content = expiring(b"value", UnixMs(expires_at));
                shard
                    .apply(write(&key, version, n, content), UnixMs(now))
                    .unwrap();
                let content = Content::Tombstone {
                    expires_at: UnixMs(expires_at),
                    kept: false,
                };
                shard
                    .apply(write(&key[..2], version, n, content), UnixMs(now))
                    .unwrap();
                shard.reap(UnixMs(now), 3);
            }
        }
    }
    while shard.reap(UnixMs(u64::MAX), 100) {}
    // Only what expires in the last tick of time may be left.
    for key in (0..20_u32).map(u32::to_le_bytes) {
        let left = shard.resident(KeyHash::of(&key), &key);
        assert!(left.is_none_or(|item| item.expires_at.unwrap().0 >= u64::MAX - 255));
    }
}

#[test]
fn a_new_shard_has_counted_nothing() {
    let shard = Shard::new(roomy()).unwrap();
    assert_eq!(*shard.stats(), ShardStats::default());
    assert!(shard.is_empty());
}

#[test]
fn a_kept_item_stays_whatever_comes_until_it_is_written_again() {
    for eviction in EvictionPolicy::ALL {
        let config = ShardConfig {
            items_max: 100,
            eviction,
            ..roomy()
        };
        let mut shard = Shard::new(config).unwrap();
        let fill = |shard: &mut Shard, version: u64| {
            for n in 0..1_000_u64 {
                set(shard, &n.to_le_bytes(), version * 1_000 + n, b"value").unwrap();
            }
        };
        set(&mut shard, b"lock", 1, b"ordinary").unwrap();
        shard
            .apply(write(b"lock", 2, 1, kept(b"mine", None)), NOW)
            .unwrap();
        fill(&mut shard, 1);
        assert_eq!(shard.evict(1_000), 99, "all others");
        // Read, and put once more, it is still in no order of the policy.
        for version in 3..6 {
            shard
                .apply(write(b"lock", version, 1, kept(b"mine", None)), NOW)
                .unwrap();
            assert!(shard.get(KeyHash::of(b"lock"), b"lock", NOW).is_some());
            fill(&mut shard, version);
        }
        assert_eq!(read(&shard, b"lock"), Some(&b"mine"[..]), "{eviction}");
        assert_eq!((shard.inventory().kept(), shard.stats().unkept), (1, 0));
        set(&mut shard, b"lock", 6, b"ordinary").unwrap();
        fill(&mut shard, 6);
        assert_eq!(
            (shard.inventory().kept(), read(&shard, b"lock")),
            (0, None),
            "{eviction}"
        );
    }
}

#[test]
fn an_older_value_does_not_come_after_a_kept_item_has_expired() {
    let mut shard = Shard::new(roomy()).unwrap();
    let soon = UnixMs(NOW.0 + 1_000);
    let forgotten = UnixMs(soon.0 + roomy().tombstone_ttl_ms);
    let older = |shard: &mut Shard, key| shard.apply(write(key, 1, 1, value(b"old")), soon);
    shard
        .apply(write(b"lock", 2, 7, kept(b"mine", Some(soon))), NOW)
        .unwrap();
    shard
        .apply(write(b"other", 2, 7, expiring(b"value", soon)), NOW)
        .unwrap();
    while shard.reap(UnixMs(soon.0 + 1_000), 1) {}
    let left = shard.resident(KeyHash::of(b"lock"), b"lock").unwrap();
    assert_eq!((left.version, left.origin.0), (version(2), 7));
    assert_eq!((left.tombstone, left.expires_at), (true, Some(forgotten)));
    assert_eq!(older(&mut shard, b"lock"), Ok(Applied::Stale));
    assert_eq!(shard.resident(KeyHash::of(b"other"), b"other"), None);
    while shard.reap(UnixMs(forgotten.0 + 1_000), 1) {}
    assert_eq!(
        (shard.inventory().tombstones(), shard.inventory().kept()),
        (0, 0)
    );
    assert_eq!(older(&mut shard, b"lock"), Ok(Applied::Stale));
}

#[test]
fn more_than_a_tenth_is_stored_like_others_and_counted() {
    for (items_max, bytes_max, most) in [(1_000, 1 << 34, 100), (0, 16 << 20, 17_000)] {
        let config = ShardConfig {
            items_max,
            bytes_max,
            ..roomy()
        };
        let mut shard = Shard::new(config).unwrap();
        let block = [7; 64];
        let mut put = |n: u64| {
            let stored = shard.apply(
                write(&n.to_le_bytes(), 2 + 2 * n, 1, kept(&block, None)),
                NOW,
            );
            assert_eq!(stored, Ok(Applied::Stored));
            (shard.inventory().kept(), shard.stats().unkept as usize)
        };
        let counts: Vec<_> = (0..20_000).map(&mut put).collect();
        let (kept_now, unkept) = counts[counts.len() - 1];
        assert_eq!(kept_now + unkept, counts.len());
        assert!((most / 2..=most).contains(&kept_now), "{kept_now}");
        // One that is kept can be put again, though there is no room for another.
        shard
            .apply(write(&0_u64.to_le_bytes(), 4, 1, kept(&block, None)), NOW)
            .unwrap();
        assert_eq!(
            (shard.inventory().kept(), shard.stats().unkept as usize),
            (kept_now, unkept)
        );
    }
}

#[test]
fn tombstones_of_kept_items_have_their_own_room() {
    let config = ShardConfig {
        bytes_max: 16 << 20,
        tombstones_max: 10,
        ..roomy()
    };
    let mut shard = Shard::new(config.clone()).unwrap();
    let lock = |shard: &mut Shard, n: u64, releases: bool| {
        let key = n.to_le_bytes();
        shard
            .apply(write(&key, 2 * n + 1, 1, kept(b"mine", None)), NOW)
            .unwrap();
        if releases {
            shard
                .apply(write(&key, 2 * n + 2, 1, tombstone()), NOW)
                .unwrap();
            assert!(shard.resident(KeyHash::of(&key), &key).is_some());
        }
    };
    (0..100_000).for_each(|n| lock(&mut shard, n, true));
    let tombstones = shard.inventory().tombstones();
    assert!((10_000..100_000).contains(&tombstones), "{tombstones}");
    for n in 0..1_000_u64 {
        shard
            .apply(
                write(&[n as u8, 1, (n >> 8) as u8], 300_000 + n, 1, tombstone()),
                NOW,
            )
            .unwrap();
    }
    assert_eq!(
        shard.inventory().tombstones(),
        tombstones + 10,
        "ordinary ones do not push them out"
    );
    (200_000..210_000).for_each(|n| lock(&mut shard, n, false));
    assert_eq!(
        (shard.inventory().kept(), shard.stats().unkept),
        (10_000, 0)
    );
    assert_eq!(
        shard.inventory().tombstones(),
        tombstones + 10,
        "nor do kept items"
    );
    assert!(shard.bytes() <= config.bytes_max);
}

#[test]
fn kept_items_that_grow_by_becoming_stale_leave_no_room_for_more() {
    let mut shard = Shard::new(ShardConfig {
        bytes_max: 16 << 20,
        ..roomy()
    })
    .unwrap();
    let keys: Vec<_> = (0..20_000_u64).map(u64::to_le_bytes).collect();
    for key in &keys {
        shard
            .apply(write(key, 2, 1, kept(&[7; 64], None)), NOW)
            .unwrap();
    }
    let full = shard.inventory().kept();
    let mut marks = Marks::default();
    let soft = Name::namespace(&Namespace::DEFAULT).soft().unwrap();
    marks.add(soft, mark_up_to(2));
    shard.follow_marks(&Arc::new(marks), NOW);
    for key in &keys {
        assert!(shard.get(KeyHash::of(key), key, NOW).is_some());
    }
    shard
        .apply(write(b"more", 4, 1, kept(b"", None)), NOW)
        .unwrap();
    assert_eq!(shard.inventory().kept(), full);
}

#[test]
fn unread_large_values_evict_no_small_ones_in_use() {
    const SESSIONS: u64 = 2_000;
    for eviction in [EvictionPolicy::S3Fifo, EvictionPolicy::VolatileS3Fifo] {
        let config = ShardConfig {
            bytes_max: 8 << 20,
            eviction,
            ..roomy()
        };
        let mut shard = Shard::new(config).unwrap();
        for session in 0..SESSIONS {
            set(&mut shard, &session.to_le_bytes(), 1, &[0; 200]).unwrap();
        }
        // Each session is read once while pages fill a quarter of the shard.
        for page in 0..1_000 {
            for session in (page % 100..SESSIONS).step_by(100) {
                let key = session.to_le_bytes();
                let found = shard.get(KeyHash::of(&key), &key, NOW);
                assert!(found.is_some(), "{eviction}: {session} at page {page}");
            }
            set(
                &mut shard,
                format!("page{page}").as_bytes(),
                1 + page,
                &[0; 20_000],
            )
            .unwrap();
        }
        assert!(shard.stats().evicted_items > 500);
    }
}

#[test]
fn small_values_soon_replace_large_ones_that_nobody_reads() {
    let config = ShardConfig {
        bytes_max: 24 << 20,
        eviction: EvictionPolicy::S3Fifo,
        ..roomy()
    };
    let (mut shard, mut step) = (Shard::new(config).unwrap(), 0_u64);
    let mut percent_of_hits = |bytes: usize, keys: u64| {
        let before = shard.stats().hits;
        for _ in 0..keys {
            step += 1;
            let random = KeyHash::of(&step.to_le_bytes()).0;
            let key = format!("{bytes}:{}", random % keys).into_bytes();
            if shard.get(KeyHash::of(&key), &key, NOW).is_none() {
                set(&mut shard, &key, step, &vec![0; bytes]).unwrap();
            }
        }
        100 * (shard.stats().hits - before) / keys
    };
    let [_, rounds] = [(100_000, 300), (3_000, 5_300)]
        .map(|(bytes, keys)| [(); 4].map(|()| percent_of_hits(bytes, keys)));
    assert!(rounds[3] >= 80, "{rounds:?}");
}

#[test]
fn a_value_that_is_stored_twice_is_freed() {
    use hypercache_data::store::{Attributes, Content, ValueIn};
    let (mut shard, bytes) = (
        Shard::new(roomy()).unwrap(),
        std::sync::Arc::<[u8]>::from([7; 20_000]),
    );
    for at in [10, 20] {
        let content = Content::Value {
            value: ValueIn::Shared(bytes.clone()),
            attributes: Attributes::NONE,
            expires_at: None,
        };
        shard.apply(write(b"key", at, 1, content), NOW).unwrap();
        assert_eq!(shard.loans().bytes(), 0);
    }
    shard.apply(write(b"key", 30, 1, tombstone()), NOW).unwrap();
    assert_eq!(shard.loans().bytes(), bytes.len());
    drop(bytes);
    shard.loans_mut().collect();
    assert_eq!(shard.loans().bytes(), 0);
}
