//! Keeps a batch's commands on one key in their order.
//!
//! A plain write can be restamped, which would put it after the commands that follow it: `SET` and
//! `EXPIRE` would leave a key without its TTL. So those are deferred until the write has ended. Two kinds
//! need not be:
//!
//! - A plain write at the same level. The earlier one is then never sent again, and takes effect just
//!   before it (`quorum::writes`).
//! - A read that this core answers from the item that the write has just stored.

use crate::commands::{Action, Batch, Command, Consistency};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// The keys of one batch that later commands may have to wait for.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// The keys with a plain write in progress.
    writing: Vec<KeyHash>,
    /// The level of those writes, if they all have the same.
    level: Option<Consistency>,
    /// Whether one of them has not been sent yet.
    has_unsent: bool,
    /// The keys with a deferred command.
    deferred: Vec<KeyHash>,
}

impl KeyOrder {
    pub(super) fn clear(&mut self) {
        self.writing.clear();
        self.deferred.clear();
        self.has_unsent = false;
    }

    /// Records a plain write that waits.
    #[inline]
    pub(super) fn note_write(&mut self, hash: KeyHash, level: Consistency, is_sent: bool) {
        self.level = (self.writing.is_empty() || self.level == Some(level)).then_some(level);
        self.has_unsent |= !is_sent;
        self.writing.push(hash);
    }

    /// Whether the next command has to be deferred. `reads_locally` says if this core would answer a read.
    #[inline]
    pub(super) fn defers(
        &mut self,
        command: &Command<'_>,
        reads_locally: impl Fn() -> bool,
    ) -> bool {
        if self.writing.is_empty() || planted(Mutation::OvertakeWrite) {
            return false;
        }
        if self.deferred.contains(&command.hash) {
            return true;
        }
        let may_follow = match command.action {
            Action::Put { .. } | Action::Delete => self.level == Some(command.consistency),
            Action::Get | Action::Query(_) => !self.has_unsent && reads_locally(),
            Action::Lease(_) | Action::Change(..) => false,
        };
        let defers = !may_follow && self.writing.contains(&command.hash);
        self.deferred.extend(defers.then_some(command.hash));
        defers
    }
}

/// Whether a command may not start yet, judged by its batch alone. It looks only a few commands back.
pub(super) fn overtakes(batch: &Batch, index: usize, deferred: &[usize]) -> bool {
    const LOOKED_AT: usize = 8;
    let command = batch.command(index);
    let changes = matches!(command.action, Action::Change(..));
    let mut open = (index.saturating_sub(LOOKED_AT)..index).filter(|&it| !batch.is_finished(it));
    let is_overtaken = |earlier: usize| {
        let Command { hash, action, .. } = batch.command(earlier);
        let may_be_restamped = matches!(action, Action::Put { .. } | Action::Delete);
        hash == command.hash && (changes && may_be_restamped || deferred.contains(&earlier))
    };
    !planted(Mutation::OvertakeWrite) && open.any(is_overtaken)
}
