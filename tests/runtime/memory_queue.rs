//! Waiting for memory on a core.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use hypercache::budget::{Budget, ConnectionBudget, CoreBudget, Passing};
use hypercache::runtime::{sleep, spawn};
use hypercache::server::memory_queue::{wait_for_memory, wait_to_pass};

use crate::support::on_each_driver;

#[test]
fn a_modest_request_passes_the_queue_after_a_peak() {
    on_each_driver(async || {
        let core = Rc::new(CoreBudget::new(Budget::new(22 << 20)));
        let [mut readers, mut peak, request] =
            [(); 3].map(|()| ConnectionBudget::new(Rc::clone(&core)));
        readers.hold(18 << 20);
        peak.hold(3 << 20);
        assert!(request.needs_turn(Passing::Input, 90_000, 0));
        spawn(async move { drop(peak) });
        wait_to_pass(&core, 90_000).await;
        assert!(!request.needs_turn(Passing::Input, 90_000, 0));
    });
}

#[test]
#[ignore = "slow"]
fn small_writes_do_not_keep_a_stuck_queue_waiting() {
    on_each_driver(async || {
        let core = Rc::new(CoreBudget::new(Budget::new(22 << 20)));
        let [mut readers, mut writer] = [(); 2].map(|()| ConnectionBudget::new(Rc::clone(&core)));
        readers.hold(18 << 20);
        let is_writing = Rc::new(Cell::new(true));
        let flag = Rc::clone(&is_writing);
        spawn(async move {
            for bytes in [30_000, 0].repeat(1_000) {
                writer.reserve(bytes);
                sleep(Duration::from_millis(10)).await;
            }
            flag.set(false);
        });
        wait_for_memory(&core, 90_000).await;
        assert!(is_writing.get());
    });
}

#[test]
#[ignore = "slow"]
fn a_queue_beside_small_writes_waits_for_slow_readers() {
    on_each_driver(async || {
        let core = Rc::new(CoreBudget::new(Budget::new(22 << 20)));
        let [mut readers, mut writer] = [(); 2].map(|()| ConnectionBudget::new(Rc::clone(&core)));
        readers.hold(18 << 20);
        spawn(async move {
            for bytes in [30_000, 0].repeat(150) {
                writer.reserve(bytes);
                sleep(Duration::from_millis(10)).await;
            }
            drop(readers);
        });
        wait_for_memory(&core, 90_000).await;
        assert!(core.has_room_for_turn(90_000));
    });
}
