//! A busy lock reaches the clients of all nodes.

use hypercache_data::clock::Version;
use hypercache_data::cluster::rng::Rng;

use crate::register::{Ask, Came};
use crate::scenarios::{SETTINGS, run};
use crate::world::{World, WorldSettings};
use crate::{seeds, settle};

const HOLD_MS: u64 = 5;

#[derive(Clone, Copy)]
enum Client {
    Pauses { until: u64 },
    Asks { attempt: usize },
    Holds { lock: Version, until: u64 },
    Releases { attempt: usize },
}

/// Clients of each node ask for one lock every few milliseconds. Returns how often those of each node got it.
fn grants(seed: u64, nodes: usize, clients_of_each: usize, one_way_ms: u64) -> Vec<usize> {
    let settings = WorldSettings {
        nodes,
        replication: 3,
        zones: 3,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(seed));
    settle(&mut world, 20_000).unwrap();
    world.network.delay_ms_max = one_way_ms / 4;
    (world.nodes.iter_mut()).for_each(|node| node.slow_ms = one_way_ms - 1);
    let mut clients = vec![Client::Pauses { until: 0 }; nodes * clients_of_each];
    let mut grants = vec![0; nodes];
    while grants.iter().sum::<usize>() < 40 * nodes {
        for (number, client) in clients.iter_mut().enumerate() {
            let (node, now) = (number % nodes, world.now);
            *client = match *client {
                Client::Pauses { until } if now >= until => Client::Asks {
                    attempt: world.attempt(node, 0, Ask::Create(number.to_string())),
                },
                Client::Holds { lock, until } if now >= until => Client::Releases {
                    attempt: world.attempt(node, 0, Ask::Remove(lock, number.to_string())),
                },
                Client::Asks { attempt } | Client::Releases { attempt }
                    if world.attempts[attempt].ended < u64::MAX =>
                {
                    match (*client, &world.attempts[attempt].came) {
                        (Client::Asks { .. }, &Came::Done(lock)) => {
                            grants[node] += 1;
                            Client::Holds {
                                lock,
                                until: now + HOLD_MS,
                            }
                        }
                        (Client::Asks { .. }, Came::Unmet(_)) | (_, Came::Done(_)) => {
                            Client::Pauses {
                                until: now + 2 + world.rng.below(7) as u64,
                            }
                        }
                        (_, came) => panic!("seed {seed}: {came:?}"),
                    }
                }
                waiting => waiting,
            };
        }
        run(&mut world, 1);
    }
    grants
}

fn is_fair(grants: &[usize]) -> bool {
    let all: usize = grants.iter().sum();
    grants.iter().all(|&it| 3 * it * grants.len() >= all)
}

#[test]
fn the_clients_of_every_node_get_a_third_of_an_even_share() {
    let shapes = [(3, 4, 1), (5, 1, 1), (6, 4, 1), (6, 12, 4), (9, 2, 1)];
    for seed in seeds(2) {
        for (nodes, clients, ms) in shapes {
            let grants = grants(seed, nodes, clients, ms);
            assert!(is_fair(&grants), "seed {seed}, {ms} ms: {grants:?}");
        }
    }
}

/// All three nodes are owners, and the first has the shortest way to its line.
#[test]
fn the_first_owner_does_not_keep_a_lock_to_itself() {
    for seed in seeds(14) {
        let grants = grants(seed, 3, 4, 1);
        assert!(is_fair(&grants), "seed {seed}: {grants:?}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn a_lock_that_stays_on_one_node_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::HandOverLock));
    let grants = grants(0, 6, 12, 4);
    plant(None);
    assert!(!is_fair(&grants));
}
