//! Memory for the large reply of a write, such as GETEX or a script.
//!
//! Only its decision shows how large that reply is, and a write cannot be repeated as a read can. So a
//! decision whose reply finds no room is put off: it changes nothing, and drops the reply. Its job then
//! [waits for that memory](Steps::reserve_reply), and decides once more.
//!
//! A write in a batch costs less than a job, but cannot be put off: later commands on its key may have run.
//! So a core batches only as many of them as are [likely to fit](BatchedReply).

use std::cell::Cell;
use std::sync::Arc;

use crate::budget::{Budget, CopyBudget, CopyGrant, SMALL_BYTES_MAX};
use crate::clients::job::{REPLY_COPIES, Steps};

/// Pays for the reply of the last decision until it is dropped. It can go to the key's core.
#[derive(Debug)]
pub struct ReplyMemory {
    budget: Arc<Budget>,
    /// A reply of up to this size never waits.
    free_bytes: usize,
    grant: Option<CopyGrant>,
    lacked: Option<usize>,
}

impl ReplyMemory {
    /// A reply that is no larger than its request has room already. If it waited, requests could hold
    /// all the memory that they wait for.
    pub fn new<F>(steps: &Steps<'_, F>, request_bytes: usize) -> Self {
        Self {
            budget: Arc::clone(steps.budget().budget()),
            free_bytes: request_bytes.max(SMALL_BYTES_MAX),
            grant: None,
            lacked: None,
        }
    }

    /// Forgets the last decision.
    pub fn release(&mut self) {
        (self.grant, self.lacked) = (None, None);
    }

    /// Whether a decision with a reply of `bytes` may count.
    pub fn admits(&mut self, bytes: usize) -> bool {
        self.release();
        if bytes > self.free_bytes {
            let mut grant = CopyGrant::new(CopyBudget::of(Arc::clone(&self.budget)));
            match !grant.is_crowded_for(bytes) && grant.ask(REPLY_COPIES * bytes).is_ok() {
                true => self.grant = Some(grant),
                false => self.put_off(bytes),
            }
        }
        self.lacked.is_none()
    }

    /// Notes that a reply of `bytes` has to wait, for a reason of the caller's.
    pub fn put_off(&mut self, bytes: usize) {
        self.lacked = Some(bytes).filter(|&bytes| bytes > self.free_bytes);
    }

    /// The size of the last decision's reply, if that was put off.
    pub fn lacked(&self) -> Option<usize> {
        self.lacked
    }
}

/// What a core expects of a reply until it has seen some: the default limit of a value.
const FIRST_LIKELY_BYTES: usize = 4 << 20;

/// With each reply, 1/N of the largest one so far is forgotten.
const FADING_SHARE: usize = 4096;

thread_local! {
    static BATCHED: Arc<()> = Arc::new(());
    static LIKELY_BYTES: Cell<usize> = const { Cell::new(FIRST_LIKELY_BYTES) };
}

/// Counts a write that returns a value from a batch of this core, until it is dropped on any core.
#[derive(Debug)]
pub struct BatchedReply {
    _count: Arc<()>,
}

impl BatchedReply {
    pub fn begin() -> Self {
        Self {
            _count: BATCHED.with(Arc::clone),
        }
    }

    /// How many there would be with one more.
    pub fn count_with_next() -> usize {
        BATCHED.with(Arc::strong_count)
    }

    /// The size of the largest recent reply of a write, and at least 1.
    pub fn likely_bytes() -> usize {
        LIKELY_BYTES.get()
    }

    pub fn note_size(bytes: usize) {
        let likely = LIKELY_BYTES.get();
        LIKELY_BYTES.set(bytes.max(likely - likely / FADING_SHARE));
    }
}
