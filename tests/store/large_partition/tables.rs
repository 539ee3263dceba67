//! The tables of a large partition.

use hypercache_data::hash::{KeyHash, PartitionId};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{
    Digest, Mark, Name, Position, Shard, ShardConfig, Span, TABLE_ITEMS_MAX, Tag,
};

use crate::support::{LATER, NOW, digest_by_scan, read, roomy, set, version};
use crate::tagged;

const KEYS: usize = 60_000;

/// A table splits once for each new item, so it may take one more for each bit of a position.
const STEP_ITEMS_MAX: usize = TABLE_ITEMS_MAX + 19;

fn fill(shard: &mut Shard, keys: &[Vec<u8>], at: u64) {
    for key in keys {
        set(shard, key, at, key).unwrap();
    }
}

fn filled(keys: &[Vec<u8>]) -> Shard {
    let mut shard = Shard::new(roomy()).unwrap();
    fill(&mut shard, keys, 1);
    shard
}

/// The steps of a walk through a partition.
fn steps(shard: &Shard, partition: PartitionId) -> Vec<(Span, usize)> {
    let first = shard.contents().step_from(Span::from(partition).start());
    let steps = std::iter::successors(first, |(span, _)| shard.contents().step_from(span.end()));
    Vec::from_iter(steps.take_while(|(span, _)| span.partition() == partition))
}

#[track_caller]
fn assert_small_tables(shard: &Shard, partition: PartitionId) {
    let largest = steps(shard, partition)
        .into_iter()
        .map(|(_, len)| len)
        .max();
    assert!(largest <= Some(STEP_ITEMS_MAX), "{largest:?}");
    assert_eq!(
        shard.contents().largest_partition_len(),
        shard.contents().stored_len(partition)
    );
}

#[test]
fn tables_stay_small_in_any_order() {
    let (ordered, partition) = tagged(KEYS);
    let mut scattered = ordered.clone();
    scattered.sort();
    for keys in [ordered, scattered] {
        let mut shard = Shard::new(roomy()).unwrap();
        for some in keys.chunks(500) {
            fill(&mut shard, some, 1);
            assert_small_tables(&shard, partition);
        }
        assert!(keys.iter().all(|key| read(&shard, key) == Some(key)));
        while shard.drop_step(partition, 500) > 0 {
            assert_small_tables(&shard, partition);
        }
        assert_eq!((shard.len(), steps(&shard, partition).len()), (0, 1));
    }
}

#[test]
fn an_emptied_partition_keeps_no_tables() {
    let (keys, partition) = tagged(KEYS);
    let malloced = |shard: &Shard| shard.bytes() - shard.usage().page_bytes();
    let mut shard = filled(&keys);
    let mut left = [0; 2];
    for left in &mut left {
        shard.drop_step(partition, usize::MAX);
        *left = malloced(&shard);
        fill(&mut shard, &keys, 1);
        assert!(malloced(&shard) > *left + 5 * KEYS);
    }
    assert_eq!(left[0], left[1]);
}

#[test]
fn spans_have_the_digest_and_length_of_their_items() {
    let (keys, partition) = tagged(10_000);
    let mut shard = filled(&keys);
    for key in keys.iter().step_by(3) {
        set(&mut shard, key, 2, b"overwritten").unwrap();
    }
    shard.evict(3_000);
    assert_eq!(
        shard.contents().digest(partition),
        digest_by_scan(&shard, partition)
    );
    for offsets in [0..1 << 18, 77..78, 1_000..400_000, 1 << 17..1 << 19] {
        let span = Span::new(partition, offsets).unwrap();
        let (mut len, mut digest) = (0, Digest::default());
        shard.contents().scan_stored(partition, |item| {
            if span.contains(KeyHash::of(item.key())) {
                (len, digest) = (len + 1, digest.with(item.digest()));
            }
        });
        assert_eq!(
            (
                shard.contents().stored_len(span),
                shard.contents().digest(span)
            ),
            (len, digest)
        );
    }
}

#[test]
fn a_walk_sees_each_key_once_while_tables_split_and_merge() {
    let (keys, _) = tagged(20_000);
    let (staying, passing): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| key.ends_with(b"000"));
    let mut shard = Shard::new(roomy()).unwrap();
    fill(&mut shard, &staying, 1_000);
    let (mut next, mut seen, mut round) = (
        Position::of(KeyHash::of(b"{app}")).at_offset(0),
        Vec::new(),
        0,
    );
    while shard.contents().stored_len(next.partition().unwrap()) > 0 {
        round += 1;
        if round % 2 == 1 {
            fill(&mut shard, &passing, round);
        } else {
            shard.clear(version(round - 1), NOW);
            while shard.clear_step(1_000, NOW) {}
        }
        let (span, _) = shard.contents().step_from(next).unwrap();
        shard
            .contents()
            .scan(span, NOW, |item| seen.push(item.key.to_vec()));
        next = span.end();
    }
    seen.retain(|key| key.ends_with(b"000"));
    seen.sort_by_key(|key| KeyHash::of(key));
    assert_eq!(seen, staying);
}

#[test]
fn a_round_of_clearing_looks_at_one_table_in_a_step() {
    let (keys, _) = tagged(KEYS);
    let mut shard = filled(&keys);
    // It covers no item, so the steps only look.
    shard.clear(version(0), NOW);
    let steps = (0..).take_while(|_| shard.clear_step(16, NOW)).count();
    assert!(steps >= KEYS / STEP_ITEMS_MAX, "{steps}");
}

#[test]
fn a_count_that_must_scan_brings_the_next_round_forward() {
    let mut shard = filled(&tagged(KEYS).0);
    let names = [Name::tag(Tag::of(&Namespace::DEFAULT, b"unused"))];
    for at in [1, 2] {
        shard.mark(
            &names,
            Mark {
                version: version(at),
                until: LATER,
            },
            NOW,
        );
        while shard.clear_step(1_000, NOW) {}
    }
    assert_eq!(shard.usage().visible_lens(Namespace::DEFAULT, NOW), None);
    while shard.clear_step(1_000, NOW) {}
    assert!(
        shard
            .usage()
            .visible_lens(Namespace::DEFAULT, NOW)
            .is_some()
    );
}

#[test]
fn a_full_shard_keeps_its_limit_and_its_items() {
    const BYTES_MAX: usize = 2 << 20;
    let (mut keys, _) = tagged(KEYS);
    keys.sort();
    let spread = Vec::from_iter(keys.iter().map(|key| [b"(", &key[1..]].concat()));
    let [tagged, spread] = [keys, spread].map(|keys| {
        let config = ShardConfig {
            bytes_max: BYTES_MAX,
            ..roomy()
        };
        let mut shard = Shard::new(config).unwrap();
        for key in keys {
            set(&mut shard, &key, 1, b"value").unwrap();
            assert!(shard.bytes() <= BYTES_MAX);
        }
        shard.len()
    });
    assert!(
        tagged < KEYS && tagged >= spread * 95 / 100,
        "{tagged}, {spread}"
    );
}
