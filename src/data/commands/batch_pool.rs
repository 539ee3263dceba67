//! The empty batches of one core, which all its connections and jobs share.
//!
//! A batch always returns to the core that sent it. So in steady traffic none is allocated, however many
//! requests wait.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::Batch;
use super::waypoints::RoughKeys;
use crate::budget::{Budget, CopyBudget};
use crate::hash::CoreId;

/// A larger batch is freed.
const BATCH_BYTES_MAX: usize = 160 << 10;

/// The memory of a pool, whatever the number of cores. It serves about 2,500 small requests at once.
const POOL_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub struct BatchPool {
    /// Each with its memory. The one that was used last is on top, and in the CPU cache.
    batches: RefCell<Vec<(Box<Batch>, usize)>>,
    bytes: Cell<usize>,
    copies: Arc<CopyBudget>,
    /// The [strict keys](Batch::strict_keys) that each core has last named, and those of all.
    strict_keys_of: RefCell<Vec<RoughKeys>>,
    strict_keys: Cell<RoughKeys>,
}

impl BatchPool {
    /// Its batches charge the values that they copy to `budget`.
    pub fn new(budget: Arc<Budget>) -> Rc<Self> {
        Rc::new(Self {
            batches: RefCell::default(),
            bytes: Cell::new(0),
            copies: CopyBudget::of(budget),
            strict_keys_of: RefCell::default(),
            strict_keys: Cell::default(),
        })
    }

    pub(super) fn budget(&self) -> &Arc<Budget> {
        self.copies.budget()
    }

    #[inline]
    pub(super) fn strict_keys(&self) -> RoughKeys {
        self.strict_keys.get()
    }

    #[cold]
    fn note_strict_keys(&self, core: CoreId, keys: RoughKeys) {
        let mut of_cores = self.strict_keys_of.borrow_mut();
        if of_cores.len() <= core.index() {
            of_cores.resize(core.index() + 1, RoughKeys::NONE);
        }
        of_cores[core.index()] = keys;
        let all = of_cores.iter().copied().reduce(RoughKeys::with);
        self.strict_keys.set(all.unwrap_or_default());
    }

    /// An empty batch for `target`, which its sender will put back at `slot`.
    #[inline]
    pub(super) fn take(&self, target: CoreId, slot: u64) -> Box<Batch> {
        let kept = self.batches.borrow_mut().pop();
        let (mut batch, bytes) = kept.unwrap_or_else(|| (Batch::new(&self.copies), 0));
        self.bytes.set(self.bytes.get() - bytes);
        (batch.target, batch.slot) = (target, slot);
        batch
    }

    /// Takes back a batch whose outcomes are no longer needed.
    pub(super) fn keep(&self, mut batch: Box<Batch>) {
        if let Some(keys) = batch.strict_keys.take()
            && keys.with(self.strict_keys()) != RoughKeys::NONE
        {
            self.note_strict_keys(batch.target, keys);
        }
        batch.clear();
        batch.grant.renew(&self.copies);
        let bytes = size_of::<Batch>() + batch.held();
        if bytes <= BATCH_BYTES_MAX && self.bytes.get() + bytes <= POOL_BYTES_MAX {
            self.bytes.set(self.bytes.get() + bytes);
            self.batches.borrow_mut().push((batch, bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Action, Command, Consistency, Fanout};
    use crate::hash::CoreCount;

    #[test]
    fn what_is_kept_between_requests_does_not_grow_with_cores() {
        let key = [b'k'; 8 << 10];
        for cores in [2, 64, 1024].map(|count| CoreCount::new(count).unwrap()) {
            let mut fanout = Fanout::new(cores);
            // The second time, spare batches are used.
            for _ in 0..2 {
                for core in cores.cores() {
                    fanout.add(core, Command::new(&key, Action::Get, Consistency::One));
                }
                assert_eq!(fanout.batch_count(), cores.get());
                fanout.reset();
                let batches = fanout.pool.batches.borrow();
                let kept = batches
                    .iter()
                    .map(|it| size_of::<Batch>() + it.0.held())
                    .sum();
                assert_eq!((fanout.held(), fanout.pool.bytes.get()), (0, kept));
                assert!((1..=POOL_BYTES_MAX).contains(&kept), "{kept}");
            }
        }
    }
}
