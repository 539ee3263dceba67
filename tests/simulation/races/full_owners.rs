//! Under a `volatile-` policy, full owners lose no rope without a TTL, when one after the other falls behind.

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::hash::KeyHash;
use hypercache_data::store::{Attributes, EvictionPolicy, ValueIn};

use super::lists::Lists;
use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::seeds;
use crate::world::SHARD_BYTES_MAX;

const LEN: usize = 8_000;
const FILLER: [u8; 2_000] = [0; 2_000];
/// The log of patches holds fewer.
const MISSED_CHANGES: usize = 40;

/// Writes enough values with a TTL to replace all earlier ones on the owners. The first raises the floor of the rope's partition.
fn turn_over(lists: &mut Lists) {
    let (owners, race) = (lists.nodes(), &mut lists.race);
    let is_theirs = |key: &Vec<u8>| {
        let theirs = race.nodes[0].view().owners(KeyHash::of(key).partition());
        theirs.iter().all(|it| owners[..3].contains(&it.index()))
    };
    let names = (0..).map(|number| format!("filler-{}-{number}", race.step).into_bytes());
    let keys = names.filter(is_theirs).take(SHARD_BYTES_MAX / FILLER.len());
    for key in Vec::from_iter([lists.keys[1].clone()].into_iter().chain(keys)) {
        let (local, now) = (race.nodes[owners[0]].local_mut(), race.now);
        let (version, expires_at) = (local.stamp(now), Some(UnixMs(now.0 + 3_600_000)));
        for owner in &owners[..3] {
            let local = race.nodes[owners[0]].local();
            let content = local.content(ValueIn::Bytes(&FILLER), Attributes::NONE, expires_at, now);
            let write = local.own_write(KeyHash::of(&key), &key, version, content);
            let shard = race.nodes[*owner].local_mut().shard_mut();
            shard.apply(write, now).unwrap();
        }
    }
}

/// Has the other nodes change the rope, while all frames to one owner are lost.
fn leave_behind(lists: &mut Lists, owner: usize) {
    for _ in 0..MISSED_CHANGES / 2 {
        for _ in 0..2 {
            let node = (owner + 1 + lists.race.rng.below(NODES - 1)) % NODES;
            lists.change(node, &[0], &[0], None);
        }
        while lists.is_busy() {
            lists.deliver_all(|_, to| to == owner);
            let links = Vec::from_iter(lists.race.flights.keys().copied());
            for (from, to) in links.into_iter().filter(|&(_, to)| to == owner) {
                lists.race.move_on(from, to, Delivery::Lost);
            }
            lists.race.pass(20);
            lists.collect();
        }
    }
}

fn catch_up(seed: u64) -> Result<(), Broken> {
    let mut race = Race::of_empty_nodes(NODES, seed, PROMISES_KEPT, TURN_MS);
    race.eviction = EvictionPolicy::VolatileS3Fifo;
    race.nodes = Vec::from_iter((0..NODES).map(|node| race.empty_node(node)));
    race.bootstrap();
    let mut lists = Lists::of(race);
    lists.put(0, 0, LEN);
    lists.finish();
    for _ in 0..3 {
        let owner = lists.race.some_owner();
        turn_over(&mut lists);
        leave_behind(&mut lists, owner);
        if lists.race.rng.below(2) == 0 {
            turn_over(&mut lists);
        }
        for _ in 0..100 {
            lists.rest(100);
        }
    }
    let acknowledged = lists.operations[1..].iter().filter(|it| it.ended.is_some());
    let pushed = Vec::from_iter(acknowledged.flat_map(|it| it.pushes.iter().map(|_| it.number)));
    for owner in &lists.nodes()[..3] {
        let list = lists.stored(*owner, 0).unwrap_or_default();
        let added = list.get(LEN..).ok_or(format!("{owner} has lost it"))?;
        if let Some(number) = pushed.iter().find(|it| !added.contains(it)) {
            return Err(format!("{owner} lacks change {number}"));
        }
    }
    assert!(pushed.len() > 2 * MISSED_CHANGES);
    Ok(())
}

#[test]
fn full_owners_catch_up_on_a_rope_without_losing_it() {
    for seed in seeds(4) {
        if let Err(broken) = catch_up(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate full_owners");
        }
    }
}
