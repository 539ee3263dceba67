//! The node's allocator, as the allocator of a whole process.

#![allow(clippy::unwrap_used)] // A test that cannot go on fails.

use std::sync::Mutex;

use hypercache_data::hash::splitmix64;
use hypercache_data::store::Allocator;
use hypercache_perf::servers::resident_bytes;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Resident memory is that of the process, so its tests take turns.
static TURN: Mutex<()> = Mutex::new(());

#[test]
#[ignore = "slow"]
fn blocks_keep_their_bytes_while_threads_resize_and_free_each_others() {
    let _turn = TURN.lock();
    let blocks: Vec<Mutex<Vec<u8>>> = (0..64).map(|_| Mutex::default()).collect();
    let zeros = [0; 256 << 10];
    let churn = |cache_bytes: usize| {
        Allocator::cache_on_this_thread(cache_bytes);
        for step in 0..5_000 {
            let random = splitmix64((cache_bytes + step) as u64) as usize;
            let (index, len) = (random % blocks.len(), (random >> 8) % zeros.len());
            let mut block = blocks[index].lock().unwrap();
            let pattern = |len| vec![index as u8 + 1; len];
            assert!(*block == pattern(block.len()));
            assert!(vec![0_u8; len] == zeros[..len]);
            block.truncate(len);
            block.shrink_to_fit();
            let missing = len - block.len();
            block.extend_from_slice(&pattern(missing));
        }
    };
    std::thread::scope(|scope| {
        for cache_bytes in [0, 100 << 10, 4 << 20] {
            scope.spawn(move || churn(cache_bytes));
        }
    });
}

#[test]
fn holes_between_large_blocks_take_no_more_memory_than_the_cache() {
    const CACHE_BYTES: usize = 4 << 20;
    let _turn = TURN.lock();
    Allocator::cache_on_this_thread(CACHE_BYTES);
    let resident = || resident_bytes(std::process::id()).unwrap() as usize;
    let before = resident();
    let len = |number: usize| (5 + number % 13) * rustix::param::page_size();
    let all: Vec<_> = (0..2_000).map(|number| vec![1_u8; len(number)]).collect();
    let left: Vec<_> = all.into_iter().step_by(4).collect();
    let used: usize = left.iter().map(Vec::len).sum();
    let taken = resident() - before;
    assert!(taken < used + 2 * CACHE_BYTES, "{taken} bytes for {used}");
}

#[test]
fn idle_caches_give_their_memory_back() {
    const CACHE_BYTES: usize = 16 << 20;
    let _turn = TURN.lock();
    Allocator::cache_on_this_thread(CACHE_BYTES);
    let resident = || resident_bytes(std::process::id()).unwrap() as usize;
    let tick_for = |seconds: std::ops::Range<u64>| {
        let ticks = (1000 * seconds.start..1000 * seconds.end).step_by(100);
        ticks.for_each(Allocator::shrink_idle_caches);
    };
    drop(vec![vec![1_u8; 64 << 10]; CACHE_BYTES >> 16]);
    let full = resident();
    tick_for(0..25);
    assert!(resident() > full - CACHE_BYTES / 8, "a pause costs nothing");
    tick_for(25..35);
    assert!(resident() < full - CACHE_BYTES / 8 * 7);
    Allocator::cache_on_this_thread(0);
}
