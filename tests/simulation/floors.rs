//! One scenario for each rule of floors, with the planted fault that breaks it.
//!
//! `X` is the key that is judged. `Y` shares its partition and moves the floor.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::full::SETTINGS;
use crate::history::{Done, Kind};
use crate::register::{Ask, Came};
use crate::scenarios::{at_quorum, isolate, put, run};
use crate::settle;
use crate::world::{NEVER_MS, World, WorldSettings};

const X: usize = 0;
const Y: usize = 1;

/// Long enough for a horizon to pass all writes so far, and for replicas to converge.
const AT_REST_MS: u64 = 6_000;

/// Defines a test that the scenario holds, and for each fault one that it does not.
macro_rules! rule {
    ($scenario:ident, broken by $($fault:ident),+) => {
        mod $scenario {
            #[test]
            fn holds() {
                assert!(super::$scenario());
            }

            #[test]
            fn holds_span_by_span() {
                crate::world::SPAN_KEYS_MAX.set(0);
                assert!(super::$scenario());
            }

            #[cfg(feature = "mutations")]
            #[test]
            fn its_faults_are_found() {
                use hypercache_data::mutation::{Mutation, plant};
                for fault in [$(Mutation::$fault),+] {
                    plant(Some(fault));
                    let holds = super::$scenario();
                    plant(None);
                    assert!(!holds, "{fault:?} is not found");
                }
            }
        }
    };
}

fn start(settings: WorldSettings) -> World {
    let mut world = World::new(settings, Rng::new(1));
    world.crowd_keys(1);
    settle(&mut world, 20_000).unwrap();
    world
}

/// Three owners that repair nothing until a scenario lets them, and keep no hints.
fn start_without_repair() -> World {
    let mut world = start(WorldSettings {
        hint_ttl_ms: 1,
        ..SETTINGS
    });
    world.cannot_repair = vec![0, 1, 2];
    world
}

fn repair(world: &mut World) {
    world.cannot_repair.clear();
    reconnect(world, &[]);
    run(world, AT_REST_MS);
}

/// Cuts off just these nodes, and waits until the others know that they reach each other.
fn reconnect(world: &mut World, except: &[usize]) {
    isolate(world, except);
    run(world, 2_000);
}

fn write(world: &mut World, node: usize, key: usize, value: &str, ttl_ms: Option<u64>) {
    let number = world.request_expiring(node, key, put(value), Consistency::Quorum, ttl_ms);
    run(world, 300);
    let written = &world.requests[number].result;
    assert!(matches!(written, Some(Done::Written(_))), "{written:?}");
}

/// Writes `X` while one owner is cut off.
fn write_without(world: &mut World, missed_by: usize, value: &str) {
    isolate(world, &[missed_by]);
    write(world, (missed_by + 1) % 3, X, value, None);
    reconnect(world, &[]);
}

fn attempt(world: &mut World, node: usize, ask: Ask) -> Came {
    let number = world.attempt(node, X, ask);
    run(world, 1_000);
    world.attempts[number].came.clone()
}

fn evict_all(world: &mut World, nodes: &[usize]) {
    nodes
        .iter()
        .for_each(|&node| world.evict(node, SETTINGS.keys));
}

/// Reads `X` from the two owners other than `absent`.
fn is_missing_without(world: &mut World, absent: usize) -> bool {
    reconnect(world, &[absent]);
    let read = at_quorum(world, (absent + 1) % 3, Kind::Get);
    assert_ne!(read, Done::Failed);
    read == Done::Missing
}

fn copies(world: &World) -> usize {
    world.up().filter_map(|node| world.value(node, X)).count()
}

/// Node 2 has an old value. The two others had a newer one, and have evicted it.
fn after_the_newer_value_was_evicted() -> World {
    let mut world = start_without_repair();
    write(&mut world, 0, X, "old", None);
    write_without(&mut world, 2, "new");
    evict_all(&mut world, &[0, 1]);
    assert_eq!(copies(&world), 1);
    world
}

rule!(a_floor_outvotes_an_old_value, broken by ForgetWithoutFloor, ReadIgnoresFloor);
fn a_floor_outvotes_an_old_value() -> bool {
    is_missing_without(&mut after_the_newer_value_was_evicted(), 1)
}

rule!(sync_removes_an_old_value, broken by SyncIgnoresFloor);
fn sync_removes_an_old_value() -> bool {
    let mut world = after_the_newer_value_was_evicted();
    repair(&mut world);
    copies(&world) == 0
}

rule!(a_late_hint_is_refused, broken by AdmitBelowFloor);
fn a_late_hint_is_refused() -> bool {
    let mut world = start(WorldSettings {
        hint_ttl_ms: NEVER_MS,
        ..SETTINGS
    });
    world.cannot_repair = vec![0, 1, 2];
    // Node 2 keeps a hint of the old value for node 1.
    write_without(&mut world, 1, "old");
    write_without(&mut world, 2, "new");
    evict_all(&mut world, &[0, 1]);
    isolate(&mut world, &[0]);
    world.cannot_repair = vec![0, 1];
    run(&mut world, AT_REST_MS);
    world.value(1, X).is_none()
}

rule!(a_restarted_owner_inherits_the_floor, broken by FloorNotInherited);
fn a_restarted_owner_inherits_the_floor() -> bool {
    let mut world = after_the_newer_value_was_evicted();
    restart_and_copy(&mut world, 1);
    is_missing_without(&mut world, 0)
}

/// Restarts a node empty, and lets it alone repair until it holds its partitions.
fn restart_and_copy(world: &mut World, node: usize) {
    world.restart_empty(node);
    copy(world, node);
}

fn copy(world: &mut World, node: usize) {
    world.cannot_repair.retain(|&other| other != node);
    let deadline = world.now + 20_000;
    while world.lacking() > 0 {
        assert!(world.now < deadline, "the node never got its data");
        run(world, 1);
    }
    world.cannot_repair.push(node);
}

rule!(snapshots_keep_floors, broken by SnapshotWithoutFloor);
fn snapshots_keep_floors() -> bool {
    let mut world = after_the_newer_value_was_evicted();
    let files = [0, 1, 2].map(|node| world.files_of(node));
    (0..3).for_each(|node| world.kill(node));
    for (node, files) in files.into_iter().enumerate() {
        world.restart_with(node, files);
    }
    assert_eq!(copies(&world), 1);
    repair(&mut world);
    copies(&world) == 0
}

rule!(a_key_that_was_absent_stays_absent, broken by AbsenceUnconfirmed);
fn a_key_that_was_absent_stays_absent() -> bool {
    let mut world = start_without_repair();
    write_without(&mut world, 2, "value");
    evict_all(&mut world, &[1]);
    reconnect(&mut world, &[0]);
    assert_eq!(attempt(&mut world, 2, Ask::Read), Came::Seen(None));
    is_missing_without(&mut world, 1)
}

rule!(items_below_the_floor_are_copied, broken by AdoptBeforeFetch);
fn items_below_the_floor_are_copied() -> bool {
    let mut world = start(SETTINGS);
    write(&mut world, 0, X, "value", None);
    write(&mut world, 0, Y, "brief", Some(100));
    run(&mut world, AT_REST_MS);
    assert_eq!(world.resident(0, Y), None);
    world.restart_empty(2);
    repair(&mut world);
    copies(&world) == 3
}

rule!(expiry_denies_no_missed_write, broken by ForgetBeforeHorizon);
fn expiry_denies_no_missed_write() -> bool {
    let mut world = start_without_repair();
    write_without(&mut world, 2, "value");
    write(&mut world, 0, Y, "brief", Some(100));
    run(&mut world, AT_REST_MS);
    repair(&mut world);
    copies(&world) == 3
}

rule!(a_horizon_waits_for_all_owners, broken by HorizonFromOnePeer);
fn a_horizon_waits_for_all_owners() -> bool {
    let mut world = start(WorldSettings {
        hint_ttl_ms: 1,
        ..SETTINGS
    });
    isolate(&mut world, &[0]);
    world.request(0, X, put("only here"), Consistency::One);
    run(&mut world, 300);
    write(&mut world, 1, Y, "brief", Some(100));
    run(&mut world, AT_REST_MS);
    repair(&mut world);
    copies(&world) == 3
}

rule!(a_late_write_is_restamped, broken by AckLateWrites);
fn a_late_write_is_restamped() -> bool {
    let mut world = start(WorldSettings {
        nodes: 4,
        ..SETTINGS
    });
    let owners = world.owners(X);
    let outsider = (0..4).find(|node| !owners.contains(node)).unwrap();
    // The write waits behind a frame in flight, and its coordinator freezes.
    world.request(outsider, Y, put("first"), Consistency::Quorum);
    let number = world.request(outsider, X, put("late"), Consistency::Quorum);
    world.pause(outsider);
    run(&mut world, 300);
    // Only one owner's horizon passes it.
    world.cannot_repair = owners[1..].to_vec();
    write(&mut world, owners[0], Y, "brief", Some(AT_REST_MS + 500));
    run(&mut world, AT_REST_MS);
    // Its next session would pass its floor on.
    world.cannot_repair = owners.clone();
    run(&mut world, 1_500);
    // The two others answer first.
    world.nodes[owners[0]].slow_ms = 20;
    world.resume(outsider);
    repair(&mut world);
    let written = &world.requests[number].result;
    assert!(matches!(written, Some(Done::Written(_))), "{written:?}");
    copies(&world) == 3
}

rule!(an_empty_owner_denies_nothing, broken by TrustEmptyReplicas);
fn an_empty_owner_denies_nothing() -> bool {
    let mut world = start_without_repair();
    write_without(&mut world, 2, "value");
    world.restart_empty(1);
    reconnect(&mut world, &[]);
    reconnect(&mut world, &[0]);
    let is_refused = |node| at_quorum(&mut world, node, Kind::Get) == Done::Failed;
    [1, 2].into_iter().all(is_refused)
}

rule!(a_full_newcomer_still_copies, broken by UnheldRaisesFloor);
fn a_full_newcomer_still_copies() -> bool {
    let mut world = start_without_repair();
    write(&mut world, 0, X, "value", None);
    world.restart_empty(2);
    reconnect(&mut world, &[]);
    write(&mut world, 0, Y, "evicted", None);
    assert!(world.value(2, Y).is_some());
    evict_all(&mut world, &[2]);
    repair(&mut world);
    copies(&world) == 3
}

rule!(overdue_tombstones_are_copied_while_an_owner_is_absent, broken by OverdueNeverCompared);
/// No horizon advances without the third owner, so the other two keep their surplus tombstones.
fn overdue_tombstones_are_copied_while_an_owner_is_absent() -> bool {
    let mut world = start_without_repair();
    world.kill(2);
    reconnect(&mut world, &[1]);
    world.request(0, X, Kind::Delete, Consistency::One);
    run(&mut world, 300);
    reconnect(&mut world, &[]);
    world.request(0, Y, Kind::Delete, Consistency::Quorum);
    run(&mut world, 300);
    assert_eq!(world.resident(1, X), None);
    repair(&mut world);
    world.resident(0, X).is_some() && world.resident(1, X) == world.resident(0, X)
}

fn take_lock(world: &mut World, node: usize, holder: &str) -> bool {
    matches!(
        attempt(world, node, Ask::Create(holder.into())),
        Came::Done(_)
    )
}

/// Nodes 0 and 1 have a lock. Node 2 missed it, and its floor has passed it.
fn after_a_floor_has_passed_a_lock() -> World {
    let mut world = start_without_repair();
    isolate(&mut world, &[2]);
    assert!(take_lock(&mut world, 0, "first"));
    reconnect(&mut world, &[]);
    write(&mut world, 0, Y, "evicted", None);
    evict_all(&mut world, &[0, 1, 2]);
    assert_eq!(copies(&world), 2);
    world
}

rule!(a_denied_lock_is_not_free, broken by DenialDropsKept);
fn a_denied_lock_is_not_free() -> bool {
    let mut world = after_a_floor_has_passed_a_lock();
    reconnect(&mut world, &[1]);
    at_quorum(&mut world, 2, Kind::Get) != Done::Missing && !take_lock(&mut world, 2, "second")
}

rule!(a_denied_lock_gets_its_replica_back, broken by DenialDropsKept);
fn a_denied_lock_gets_its_replica_back() -> bool {
    let mut world = after_a_floor_has_passed_a_lock();
    repair(&mut world);
    copies(&world) == 3
}

rule!(a_restart_frees_no_denied_lock, broken by NoDoubt);
fn a_restart_frees_no_denied_lock() -> bool {
    let mut world = after_a_floor_has_passed_a_lock();
    restart_and_copy(&mut world, 1);
    repair(&mut world);
    !take_lock(&mut world, 2, "second")
}

/// Node 0 has a lock. The others had a newer value, and have evicted it.
fn after_a_lock_was_overwritten() -> World {
    let mut world = start_without_repair();
    assert!(take_lock(&mut world, 0, "first"));
    write_without(&mut world, 0, "new");
    evict_all(&mut world, &[1, 2]);
    assert_eq!(copies(&world), 1);
    world
}

rule!(an_overwritten_lock_is_removed, broken by SyncIgnoresFloor);
fn an_overwritten_lock_is_removed() -> bool {
    let mut world = after_a_lock_was_overwritten();
    repair(&mut world);
    copies(&world) == 0
}

rule!(a_restart_revives_no_overwritten_lock, broken by TrustDoubted);
fn a_restart_revives_no_overwritten_lock() -> bool {
    let mut world = after_a_lock_was_overwritten();
    // The restarted node hears of the lock first, and of the denial afterwards.
    world.cut.extend([(1, 2), (2, 1)]);
    world.restart_empty(1);
    world.cannot_repair = vec![0, 2];
    run(&mut world, AT_REST_MS);
    assert_eq!(copies(&world), 2);
    world.cut.clear();
    copy(&mut world, 1);
    repair(&mut world);
    !matches!(attempt(&mut world, 2, Ask::Read), Came::Seen(Some(_)))
}

#[test]
fn a_write_ends_a_dispute_that_no_quorum_can_decide() {
    let mut world = after_a_floor_has_passed_a_lock();
    restart_and_copy(&mut world, 1);
    assert_eq!(attempt(&mut world, 2, Ask::Read), Came::Refused);
    write(&mut world, 2, X, "new", None);
    assert!(matches!(
        attempt(&mut world, 2, Ask::Read),
        Came::Seen(Some(_))
    ));
}
