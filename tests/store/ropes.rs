//! Large collections in a shard: their forms, their patches, and their memory.

use hypercache_data::clock::Origin;
use hypercache_data::collections::{Editor, Kind, Rope, Value};
use hypercache_data::hash::KeyHash;
use hypercache_data::store::{
    Applied, Attributes, Content, ROPE_BYTES_MIN, Shard, ShardConfig, TooLarge, ValueIn,
};

use crate::support::{NOW, peek, roomy, set, version, write};

const KEY: &[u8] = b"set";

fn shard(bytes_max: usize) -> Shard {
    let value_bytes_max = 1 << 20;
    let config = ShardConfig {
        bytes_max,
        value_bytes_max,
        ..roomy()
    };
    let mut shard = Shard::new(config).unwrap().with_collection_limit(64 << 20);
    shard.set_rope_rules(ROPE_BYTES_MIN, true);
    shard
}

fn names(numbers: std::ops::Range<u64>) -> Vec<[u8; 8]> {
    numbers.map(u64::to_le_bytes).collect()
}

fn flat(len: u64) -> Vec<u8> {
    Editor::build(
        Kind::Set,
        names(0..len).iter().map(|name| (&name[..], Value::None)),
    )
    .unwrap()
}

fn store(shard: &mut Shard, at: u64, value: &[u8]) -> Result<Applied, TooLarge> {
    let attributes = Attributes::NONE.as_collection(Kind::Set as u8);
    let (value, attributes) = (ValueIn::Bytes(value), Attributes::of(&attributes));
    shard.apply(
        write(
            KEY,
            at,
            1,
            Content::Value {
                value,
                attributes,
                expires_at: None,
            },
        ),
        NOW,
    )
}

fn rope(shard: &Shard) -> Option<&Rope> {
    peek(shard, KEY, NOW).unwrap().value.rope()
}

/// The patch that grows or cuts the stored rope to `len` members.
fn resized(shard: &Shard, len: u64) -> Vec<u8> {
    let set = rope(shard).unwrap().whole();
    let (mut editor, added) = (Editor::new(set), names(set.len() as u64..len));
    editor.remove_all(set.split_at(len as usize).1);
    added.iter().for_each(|name| editor.push(name, Value::None));
    editor.finish().unwrap()
}

fn resize(shard: &mut Shard, at: u64, len: u64) -> Result<Applied, TooLarge> {
    let patch = resized(shard, len);
    store(shard, at, &patch)
}

#[test]
fn a_collection_is_a_rope_from_a_size_on_and_down_to_half_of_it() {
    let (mut shard, len) = (shard(16 << 20), ROPE_BYTES_MIN as u64 / 9);
    store(&mut shard, 1, &flat(len - 1)).unwrap();
    assert!(rope(&shard).is_none());
    store(&mut shard, 2, &flat(len + 1)).unwrap();
    resize(&mut shard, 3, len / 2 + 1).unwrap();
    assert_eq!(rope(&shard).unwrap().flatten(), flat(len / 2 + 1));
    resize(&mut shard, 4, len / 2 - 1).unwrap();
    assert_eq!(
        peek(&shard, KEY, NOW).unwrap().value.bytes(),
        flat(len / 2 - 1)
    );
}

#[test]
fn a_patch_applies_to_its_base_in_either_form_and_to_nothing_else() {
    let [mut source, mut restored, mut other, mut empty] = [(); 4].map(|()| shard(16 << 20));
    store(&mut source, 5, &flat(5_000)).unwrap();
    restored
        .while_flat(|shard| store(shard, 5, &flat(5_000)))
        .unwrap();
    assert!(rope(&restored).is_none());
    store(&mut other, 4, &flat(5_000)).unwrap();
    let patch = resized(&source, 5_001);
    for shard in [&mut source, &mut restored] {
        assert_eq!(store(shard, 6, &patch), Ok(Applied::Stored));
        assert_eq!(store(shard, 6, &patch), Ok(Applied::Stale));
        assert_eq!(rope(shard).unwrap().flatten(), flat(5_001));
    }
    for shard in [&mut other, &mut empty] {
        assert_eq!(store(shard, 6, &patch), Ok(Applied::NoBase));
    }
}

#[test]
fn a_restored_collection_becomes_a_rope_when_it_is_read() {
    let mut shard = shard(16 << 20);
    shard
        .while_flat(|shard| store(shard, 1, &flat(5_000)))
        .unwrap();
    let item = shard.get(KeyHash::of(KEY), KEY, NOW).unwrap();
    assert_eq!(
        (item.version, item.value.rope().unwrap().flatten()),
        (version(1), flat(5_000))
    );
}

#[test]
fn a_read_makes_no_rope_that_would_evict() {
    let mut shard = shard(4 << 20);
    for number in 0..1000 {
        set(
            &mut shard,
            format!("{number}").as_bytes(),
            1 + number,
            &[0; 10_000],
        )
        .unwrap();
    }
    shard
        .while_flat(|shard| store(shard, 2_000, &flat(30_000)))
        .unwrap();
    let len = shard.len();
    assert!(
        shard
            .get(KeyHash::of(KEY), KEY, NOW)
            .unwrap()
            .value
            .rope()
            .is_none()
    );
    assert_eq!(shard.len(), len);
}

#[test]
fn a_collection_whose_rope_would_not_fit_stays_flat() {
    let mut shard = shard(2 << 20);
    store(&mut shard, 1, &flat(100_000)).unwrap();
    assert!(
        shard
            .get(KeyHash::of(KEY), KEY, NOW)
            .unwrap()
            .value
            .rope()
            .is_none()
    );
}

#[test]
fn a_growing_rope_evicts_other_items_and_stops_at_half_the_shard() {
    let mut shard = shard(16 << 20);
    store(&mut shard, 1, &flat(5_000)).unwrap();
    let mut steps = 2..;
    let refused = steps.find_map(|step| {
        for number in 0..100 {
            set(
                &mut shard,
                format!("{step}-{number}").as_bytes(),
                step,
                &[0; 10_000],
            )
            .unwrap();
        }
        shard.get(KeyHash::of(KEY), KEY, NOW).unwrap();
        let resized = resize(&mut shard, step, 5_000 * step);
        assert!(shard.bytes() <= 16 << 20);
        resized.err()
    });
    assert!(refused.unwrap().bytes_max <= 8 << 20 && shard.stats().evicted_items > 0);
    assert!(rope(&shard).unwrap().charge() > 4 << 20);
}

#[test]
fn a_deleted_rope_is_freed_in_steps() {
    let mut shard = shard(64 << 20);
    store(&mut shard, 1, &flat(500_000)).unwrap();
    set(&mut shard, KEY, 2, b"small").unwrap();
    assert!(shard.bytes() < 4 << 20);
    let steps = (0..).take_while(|_| {
        shard.detached_ropes_mut().free(1);
        shard.detached_ropes().has_work()
    });
    assert!((20..200).contains(&steps.count()));
}

#[test]
fn a_snapshot_counts_what_it_no_longer_shares_and_keeps_the_log() {
    let (mut shard, hash, base) = (shard(64 << 20), KeyHash::of(KEY), (version(1), Origin(1)));
    store(&mut shard, 1, &flat(100_000)).unwrap();
    shard.pin(hash, KEY, None, NOW).unwrap();
    for step in 1..=2_000 {
        resize(&mut shard, 1 + step, 100_000 - 25 * step).unwrap();
    }
    assert_eq!(shard.patches_since(hash, KEY, base).unwrap().count(), 2_000);
    let pin = shard.pin(hash, KEY, Some(base), NOW).unwrap();
    assert!(pin.rope.flatten() == flat(100_000));
    pin.is_sent = true;
    let pinned = shard.bytes();
    shard.detached_ropes_mut().release_pins(hash);
    assert!(pinned - shard.bytes() >= 50_000 * 9);
    resize(&mut shard, 3_000, 49_999).unwrap();
    assert!(shard.patches_since(hash, KEY, base).is_none());
}

#[test]
fn rewrites_free_ropes_as_fast_as_they_make_them() {
    let (mut shard, value) = (shard(64 << 20), flat(100_000));
    for at in 1..=20 {
        store(&mut shard, at, &value).unwrap();
    }
    shard.detached_ropes_mut().free(20);
    assert!(!shard.detached_ropes().has_work());
}

#[test]
fn a_received_rope_takes_its_room_as_a_write_does() {
    let (mut shard, value) = (shard(16 << 20), flat(200_000));
    for number in 0..1_000_u64 {
        set(&mut shard, &number.to_le_bytes(), 1, &[0; 9_000]).unwrap();
    }
    store(&mut shard, 2, &value).unwrap();
    assert_eq!(shard.len(), 1_001);
    assert_eq!(shard.receive(KEY, Kind::Set, &value), Ok(200_000));
    assert!(peek(&shard, KEY, NOW).is_some() && shard.len() < 1_001);
    assert_eq!(shard.stats().evicted_items, 1_001 - shard.len() as u64);
}

#[test]
fn a_rope_that_fits_only_flat_is_received() {
    let mut shard = shard(4 << 20);
    let value = flat(100_000);
    assert_eq!(shard.receive(KEY, Kind::Set, &value), Ok(100_000));
    shard.detached_ropes_mut().drop_received();
    store(&mut shard, 1, &value).unwrap();
    assert!(peek(&shard, KEY, NOW).unwrap().value.rope().is_none());
}

#[test]
fn a_set_without_room_for_its_index_takes_patches() {
    let mut indexed = shard(64 << 20);
    let mut small = shard(3 << 20);
    for shard in [&mut indexed, &mut small] {
        store(shard, 1, &flat(100_000)).unwrap();
    }
    for (at, len) in [(2, 100_003), (3, 99_000)] {
        let patch = resized(&indexed, len);
        for shard in [&mut indexed, &mut small] {
            assert_eq!(store(shard, at, &patch), Ok(Applied::Stored));
        }
        assert!(peek(&small, KEY, NOW).unwrap().value.bytes() == flat(len));
    }
}
