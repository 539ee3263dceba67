//! The first command of a connection that has no other in progress.
//!
//! There is no order to keep, so it leaves without an entry or a claim. If a second request comes before it is
//! answered, a schedule *adopts* it. That need not be the schedule that packed it.

use super::{Claim, EntryId, Front, Kind, Order, Schedule, Stage};
use crate::commands::{Batch, Command, CommandId, Outcome, Via};
use crate::hash::CoreId;
use crate::store::ValueView;

/// What a schedule needs to adopt a command whose batch may be away.
#[derive(Clone, Copy, Debug)]
pub struct Packed {
    claim: Claim,
    order: Order,
    may_lock: bool,
    pub is_plain_read: bool,
    /// Its part of [`Schedule::held`] and of [`Schedule::value_bytes`].
    pub batch_bytes: usize,
    pub value_bytes: usize,
}

impl Batch {
    /// Prepares the batch of a [packed](Schedule::pack) command for leaving on its own.
    #[inline]
    pub fn close_lone(&mut self) {
        self.close(true);
    }

    /// The key and the outcome of that command, and how far it went `from` its core.
    #[inline(always)]
    pub fn lone_outcome(&self, from: CoreId) -> Option<(&[u8], Outcome<ValueView<'_>>, Via)> {
        let (key, outcome) = self.outcome(0)?;
        Some((key, outcome, self.via_of(0, from)))
    }
}

impl Schedule {
    /// Like [`Schedule::add`], but the schedule keeps nothing of the command.
    #[inline]
    pub fn pack(
        &self,
        core: CoreId,
        command: &Command<'_>,
        (order, is_tentative): (Order, bool),
    ) -> (Box<Batch>, Packed) {
        let mut batch = self.pool.take(core, 0);
        batch.push(command, None);
        if is_tentative {
            batch.link_last();
        }
        let packed = Packed {
            claim: Claim::of(command),
            order,
            may_lock: command.action.is_only_if_absent(),
            is_plain_read: batch.is_plain_read(0),
            batch_bytes: batch.held(),
            value_bytes: batch.shared_bytes(0),
        };
        (batch, packed)
    }

    /// Takes the batch of a packed command that was answered without being adopted.
    #[inline]
    pub fn recycle(&self, batch: Box<Batch>) {
        self.pool.keep(batch);
    }

    /// Makes a packed command the first of an empty schedule. `batch` is `None` if it has left already. All
    /// earlier IDs of entries lose their meaning.
    pub fn adopt(&mut self, packed: Packed, batch: Option<Box<Batch>>) -> CommandId {
        let id = self.adopt_batch(packed, batch);
        let Claim { hash, access, .. } = packed.claim;
        match packed.is_plain_read {
            true => self.unclaimed.push_back((id.entry(), hash)),
            false => self.claims.push(packed.claim),
        }
        self.lead(id.entry(), packed.order, access, Some(hash));
        id
    }

    /// Like [`Schedule::adopt`], for a tentative command.
    pub fn adopt_tentative(&mut self, packed: Packed, batch: Option<Box<Batch>>) -> CommandId {
        let id = self.adopt_batch(packed, batch);
        let Claim { hash, access, .. } = packed.claim;
        let link = self.push_link(hash, id, id.entry());
        self.lead(link.entry(), packed.order, access, Some(hash));
        link
    }

    fn adopt_batch(&mut self, packed: Packed, mut batch: Option<Box<Batch>>) -> CommandId {
        debug_assert!(self.entries.is_empty(), "it would overtake other requests");
        self.release_messages();
        self.before_adoption += self.first;
        (self.after_last_write, self.same_key) =
            (EntryId(0), Some((packed.claim.hash, EntryId(0))));
        // Its batch carries the number 0.
        (
            self.first,
            self.oldest,
            self.next_turn,
            self.oldest_but_messages,
        ) = (0, 0, 0, 0);
        self.blockers.clear();
        let core = batch.as_ref().map(|it| it.target());
        (batch.iter_mut()).for_each(|it| it.connection = self.progress.id());
        let id = self.push_entry(Kind::Batch, batch);
        match core {
            Some(core) => self.open[core.index()] = Some(id),
            None => {
                self.ready.clear();
                self.entry_mut(id).stage = Stage::Started;
            }
        }
        let counts = (1, packed.batch_bytes, packed.value_bytes);
        let entry = self.entry_mut(id);
        (entry.unanswered, entry.batch_bytes, entry.value_bytes) = counts;
        (self.unanswered, self.batch_bytes, self.value_bytes) = counts;
        if packed.may_lock {
            self.join_front(id, Front::Locks, Some(packed.claim.hash));
        }
        CommandId {
            slot: id.0,
            index: 0,
        }
    }
}
