//! Memory for the large reply of a write, such as GETEX or a script.
//!
//! Only its decision shows how large that reply is, and a write cannot be repeated as a read can. So a
//! decision whose reply finds no room is put off: it changes nothing, and drops the reply. Its job then
//! [waits for that memory](crate::job::Steps::decide), and decides once more.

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

impl NoRoom {
    /// It needs no memory, but has to follow the earlier requests.
    pub const TURN: Self = Self::Wait(0);
}

/// Pays for the reply of the last decision until it is dropped. It can go to the key's core.
#[derive(Debug)]
pub struct ReplyMemory {
    budget: Arc<Budget>,
    mode: ReplyMode,
    pub(super) grant: Option<CopyGrant>,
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
