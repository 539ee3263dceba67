//! Evictions that are spread over many calls.

use hypercache_data::clock::Origin;
use hypercache_data::hash::KeyHash;
use hypercache_data::store::{Shard, ShardConfig};

use crate::support::{NOW, read, roomy, set, version};

const LARGE: usize = 1 << 20;
const KEYS: u64 = 80_000;

/// Each key is its version.
fn full() -> Shard {
    let mut shard = Shard::new(ShardConfig {
        bytes_max: 8 << 20,
        items_max: 0,
        value_bytes_max: LARGE,
        ..roomy()
    })
    .unwrap();
    for number in 1..=KEYS {
        set(&mut shard, &number.to_be_bytes(), number, &[7; 100]).unwrap();
    }
    assert!(shard.is_full());
    shard
}

fn follow_later(shard: &mut Shard, number: u64) {
    shard.follow_eviction_later(
        KeyHash::of(&number.to_be_bytes()),
        (version(number), Origin(1)),
    );
}

#[test]
fn a_write_whose_room_was_made_evicts_few_items() {
    let (mut shard, hash) = (full(), KeyHash::of(b"large"));
    let (room, at_first) = (shard.room_for(hash, b"large", LARGE), shard.len());
    while shard.room_step(room) {}
    let before = shard.len();
    set(&mut shard, b"large", 2 * KEYS, &vec![7; LARGE]).unwrap();
    assert!(
        at_first - before > 5_000 && before - shard.len() < 1_000,
        "{at_first}, {before}, {shard:?}"
    );
    assert_eq!(shard.room_for(hash, b"large", LARGE), 0);
}

#[test]
fn a_co_owners_victim_goes_without_a_write() {
    let mut shard = full();
    follow_later(&mut shard, KEYS);
    assert!(shard.has_expired(NOW) && read(&shard, &KEYS.to_be_bytes()).is_some());
    while shard.reap(NOW, 16) {}
    assert_eq!(read(&shard, &KEYS.to_be_bytes()), None);
}

#[test]
fn a_write_evicts_a_co_owners_victim_but_never_itself() {
    let (mut shard, next) = (full(), KEYS + 1);
    follow_later(&mut shard, next);
    follow_later(&mut shard, KEYS);
    set(&mut shard, &next.to_be_bytes(), next, &vec![7; LARGE]).unwrap();
    assert_eq!(
        [KEYS, next].map(|it| read(&shard, &it.to_be_bytes()).is_some()),
        [false, true]
    );
}
