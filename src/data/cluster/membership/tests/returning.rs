//! What a node takes over from its former life.

use super::*;

const HOUR_MS: u64 = 3_600_000;
const BOOT_ID: u64 = 7;

/// What a node leaves that is alone.
fn left(wall: UnixMs) -> Checkpoint {
    let mut node = lone("a");
    node.clock_mut().set_wall(START_MS, wall);
    node.checkpoint(BOOT_ID, Some(wall)).unwrap()
}

/// The next life, on a machine that was started anew or not.
fn next(checkpoint: Checkpoint, boot_id: u64, boot_ms: u64, wall: UnixMs) -> Membership {
    let seeds = vec![seed("b@b:7000")];
    let mut node = Membership::new(CONFIG, identity("a"), boot_ms, seeds, boot_ms);
    node.clock_mut().set_wall(boot_ms, wall);
    node.return_from(boot_id, boot_ms, &checkpoint);
    node
}

const WALL: UnixMs = UnixMs(1_800_000_000_000);

#[test]
fn time_goes_on_by_the_clock_that_nobody_sets() {
    let checkpoint = left(WALL);
    let later = START_MS + HOUR_MS;
    let node = next(checkpoint, BOOT_ID, later, UnixMs(0));
    assert_eq!(node.clock().time_at(later), UnixMs(WALL.0 + HOUR_MS));
}

#[test]
fn after_a_start_of_the_machine_it_goes_on_by_the_wall_clock_and_never_back() {
    let checkpoint = left(WALL);
    for (wall, time) in [
        (WALL.0 + HOUR_MS, WALL.0 + HOUR_MS),
        (WALL.0 - HOUR_MS, WALL.0),
    ] {
        let node = next(checkpoint.clone(), BOOT_ID + 1, 5, UnixMs(wall));
        assert_eq!(node.clock().time_at(5), UnixMs(time));
    }
}
