//! When to collect all garbage, so that it does not count against a run's memory.
//!
//! Luau's collector knows nothing of the limit: it rests until the heap has doubled, and falls behind
//! large strings. Nor can it run when an allocation fails. So a run collects in full each time it has
//! used half of the room that was left.

use std::cell::Cell;

/// The parts into which a run's memory is cut. It allocates at least one between two collections.
const PARTS: usize = 32;

/// Sizes of the heap, in bytes.
#[derive(Clone, Copy)]
pub struct Schedule {
    limit: usize,
    step_min: usize,
    /// The size at which to collect.
    pub due: usize,
}

thread_local! {
    /// `None` outside a run.
    pub static SCHEDULE: Cell<Option<Schedule>> = const { Cell::new(None) };
}

impl Schedule {
    /// For a run that may add `room` bytes to the heap.
    pub fn new(heap: usize, room: usize) -> Self {
        Self {
            limit: heap + room,
            step_min: room / PARTS,
            due: heap + room / 2,
        }
    }

    /// The schedule after a collection that has left `heap` bytes.
    pub fn after(self, heap: usize) -> Self {
        let due = heap + (self.limit.saturating_sub(heap) / 2).max(self.step_min);
        Self { due, ..self }
    }
}
