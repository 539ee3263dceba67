//! Memory for the large reply of a write, such as GETEX or a script.
//!
//! Only its decision shows how large that reply is, and a write cannot be repeated as a read can. So a
//! decision whose reply finds no room is put off: it changes nothing, and drops the reply. Its job then
//! [waits for that memory](crate::clients::job::Steps::decide), and decides once more.
//!
//! A write in a batch costs less than a job, but cannot be put off: later commands on its key may have run.
//! So a core batches only as many of them as are [likely to fit](BatchedReply).

use std::cell::Cell;
use std::sync::Arc;

use crate::budget::{
    Budget, CopyBudget, CopyGrant, OverBudget, RESPONSE_BYTES_ALWAYS, SMALL_BYTES_MAX,
};

/// A write's reply is held twice at the end: by its decision, and in the responses.
pub const REPLY_COPIES: usize = 2;

/// Where a decision stands among the requests of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// Earlier requests have yet to end, and its reply would be held until they have.
    Ahead,
    /// Its client waits for it. A reply no larger than the request has room already: if it waited,
    /// requests could hold all the memory that they wait for.
    InTurn { request_bytes: usize },
    /// It cannot be put off, or not again. A reply of so many bytes is paid for.
    Reserved(usize),
}

/// Why a decision does not count.
#[derive(Clone, Copy, Debug)]
pub enum NoRoom {
    /// It is to be made again, once there is room for a reply of this size.
    Wait(usize),
    Refuse(OverBudget),
}

/// Pays for the reply of the last decision until it is dropped. It can go to the key's core.
#[derive(Debug)]
pub struct ReplyMemory {
    budget: Arc<Budget>,
    mode: ReplyMode,
    grant: Option<CopyGrant>,
}

impl ReplyMemory {
    pub fn new(budget: &Arc<Budget>, mode: ReplyMode) -> Self {
        Self {
            budget: Arc::clone(budget),
            mode,
            grant: None,
        }
    }

    pub fn is_ahead(&self) -> bool {
        self.mode == ReplyMode::Ahead
    }

    /// Pays for a reply of `bytes` in place of the last one.
    ///
    /// # Errors
    ///
    /// If its decision must not count.
    pub fn admit(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.grant = None;
        let free_bytes = match self.mode {
            ReplyMode::Ahead => RESPONSE_BYTES_ALWAYS,
            ReplyMode::InTurn {
                request_bytes: paid,
            }
            | ReplyMode::Reserved(paid) => paid.max(SMALL_BYTES_MAX),
        };
        if bytes <= free_bytes {
            return Ok(());
        }
        let mut grant = CopyGrant::new(CopyBudget::of(Arc::clone(&self.budget)));
        let fits = match self.mode {
            ReplyMode::Ahead => self.budget.is_roomy_with(bytes) && grant.ask(bytes).is_ok(),
            ReplyMode::InTurn { .. } => {
                !grant.is_crowded_for(bytes) && grant.ask(REPLY_COPIES * bytes).is_ok()
            }
            ReplyMode::Reserved(paid) => grant.ask(bytes - paid).is_ok(),
        };
        self.grant = Some(grant);
        match self.mode {
            _ if fits => Ok(()),
            ReplyMode::Reserved(_) => Err(NoRoom::Refuse(self.budget.refusal(bytes))),
            _ => Err(NoRoom::Wait(bytes)),
        }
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
