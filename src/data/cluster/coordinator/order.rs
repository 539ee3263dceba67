//! Keeps a batch's commands on one key in their order, and lets them share round trips.
//!
//! | behind | a read | a plain write | a change |
//! |---|---|---|---|
//! | a read that waits for other nodes | starts | is deferred | is deferred |
//! | a plain write | starts if this core answers it, or else shares | starts if it has the same level | is deferred |
//! | a change | shares | shares | starts |
//!
//! A deferred command starts once all that have started have ended. Otherwise a read that is repeated would see a later
//! write. And a plain write can be restamped, which would put it after the commands that follow it: `SET` and
//! `EXPIRE` would leave a key without its TTL. One that another plain write follows is never sent again, and takes effect
//! just before that one (`quorum::writes`).
//!
//! A command [shares](crate::commands::batch::Sharing) only if a later write of its key would have to wait for it. The
//! last ones are deferred, which costs less CPU.

use crate::cluster::quorum::writes::attributes_of;
use crate::commands::batch::COMMANDS_PER_BATCH;
use crate::commands::{Action, Batch, Command, Consistency};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// That makes four bits for each command of a full batch.
const FILTER_WORDS: usize = COMMANDS_PER_BATCH / 16;

/// How a command keeps its place behind the earlier ones on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Start,
    StartAsChange,
    /// It returns the value of the plain write with this index.
    ReadFromWrite(usize),
    Defer,
}

/// The keys of one batch that later commands may have to wait for.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// Whether any command is in progress.
    is_waiting: bool,
    /// A Bloom filter of their keys, which spares most commands a search of the lists.
    filter: [u64; FILTER_WORDS],
    /// The keys with a read, a plain write or a change in progress.
    reading: Vec<KeyHash>,
    writing: Vec<KeyHash>,
    changing: Vec<KeyHash>,
    /// The level of those plain writes, if they all have the same.
    level: Option<Consistency>,
    /// Whether one of them has not been sent yet.
    has_unsent: bool,
    /// The keys with a deferred command.
    deferred: Vec<KeyHash>,
}

impl KeyOrder {
    #[inline]
    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            let lists = [
                &mut self.reading,
                &mut self.writing,
                &mut self.changing,
                &mut self.deferred,
            ];
            lists.into_iter().for_each(Vec::clear);
            (self.filter, self.has_unsent) = Default::default();
        }
    }

    /// Records a command that waits.
    pub(super) fn note(&mut self, command: &Command<'_>, is_sent: bool) {
        self.is_waiting = true;
        let (word, bit) = place_in_filter(command.hash);
        self.filter[word] |= bit;
        let keys = match command.action {
            Action::Get | Action::Query(_) | Action::Lease(_) => &mut self.reading,
            Action::Change(..) => &mut self.changing,
            Action::Put { .. } | Action::Delete => {
                let level = Some(command.consistency);
                self.level = level.filter(|_| self.writing.is_empty() || self.level == level);
                self.has_unsent |= !is_sent;
                &mut self.writing
            }
        };
        keys.push(command.hash);
    }

    /// Whether one of the last few plain writes has this key. Between others, their stamps leave gaps.
    pub(super) fn has_just_written(&self, hash: KeyHash) -> bool {
        self.writing.iter().rev().take(4).any(|it| *it == hash)
    }

    /// Whether a command may have to wait for an earlier one, and so has to be [admitted](Self::admit).
    #[inline]
    pub(super) fn may_wait(&self, hash: impl FnOnce() -> KeyHash) -> bool {
        self.is_waiting && {
            let (word, bit) = place_in_filter(hash());
            self.filter[word] & bit != 0
        }
    }

    /// Decides how the command at `index` begins. `reads_locally` says if this core would answer a read.
    pub(super) fn admit(
        &mut self,
        (batch, index): (&Batch, usize),
        command: &Command<'_>,
        reads_locally: impl Fn() -> bool,
    ) -> Admission {
        let Command {
            hash,
            ref action,
            consistency,
            ..
        } = *command;
        if self.deferred.contains(&hash) {
            return Admission::Defer;
        }
        let is_writing = || self.writing.contains(&hash) && !planted(Mutation::OvertakeWrite);
        let admission = match action {
            _ if !action.reads()
                && self.reading.contains(&hash)
                && !planted(Mutation::OvertakeRead) =>
            {
                Admission::Defer
            }
            Action::Change(..) if is_writing() => Admission::Defer,
            Action::Change(..) => Admission::Start,
            _ if self.changing.contains(&hash) => {
                match may_queue(command) && batch.is_written_later(index) {
                    true => Admission::StartAsChange,
                    false => Admission::Defer,
                }
            }
            Action::Put { .. } | Action::Delete if self.level == Some(consistency) => {
                Admission::Start
            }
            _ if !is_writing() => Admission::Start,
            Action::Get | Action::Query(_) if !self.has_unsent && reads_locally() => {
                Admission::Start
            }
            Action::Get | Action::Query(_) if batch.is_written_later(index) => {
                let write = batch.earlier_writes(index).next();
                let write = write.filter(|&it| answers(&batch.command(it), consistency));
                write.map_or(Admission::Defer, Admission::ReadFromWrite)
            }
            _ => Admission::Defer,
        };
        self.deferred
            .extend((admission == Admission::Defer).then_some(hash));
        admission
    }
}

#[inline]
fn place_in_filter(hash: KeyHash) -> (usize, u64) {
    let bits = hash.for_table() as usize;
    (bits / 64 % FILTER_WORDS, 1 << (bits % 64))
}

/// Whether a command keeps its meaning as a change that follows others in its key's queue.
fn may_queue(command: &Command<'_>) -> bool {
    let level = command.consistency;
    match &command.action {
        Action::Get | Action::Query(_) => level != Consistency::All,
        Action::Lease(_) => false,
        // As a change, it could be refused for lack of room among the kept items.
        Action::Put { attributes, .. } if attributes_of(attributes).is_kept() => false,
        Action::Put { .. } | Action::Delete => {
            matches!(level, Consistency::Quorum | Consistency::Linearizable)
        }
        Action::Change(..) => true,
    }
}

/// Whether a command is a plain write that reaches the owners which a read at `level` needs.
fn answers(write: &Command<'_>, level: Consistency) -> bool {
    matches!(write.action, Action::Put { .. } | Action::Delete)
        && match write.consistency {
            Consistency::One => level == Consistency::One,
            Consistency::Quorum | Consistency::Unleased | Consistency::Linearizable => {
                level != Consistency::All
            }
            Consistency::All => true,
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
