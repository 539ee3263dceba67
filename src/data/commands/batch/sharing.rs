//! Reads and plain writes that share the round trips of an earlier write of their key.
//!
//! | behind | a read | a plain write |
//! |---|---|---|
//! | a change | joins its queue as a [`QueuedRead`] | joins its queue as a change without a condition |
//! | a plain write | takes effect just after it, and returns its value | needs nothing of this |
//!
//! A command gets its own form back, with an outcome of its own kind, once its batch has no operation in progress.
//! A read that was put off then starts over alone, before the later commands on its key.

use std::sync::Arc;

use super::{Batch, StoredCommand, Value};
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::queued_read::FailedRead;
use crate::commands::{AnswerQuery, Change, Condition, Found, KeyAction, Outcome, QueuedRead};
use crate::store::ValueView;

/// How a command of a batch shares round trips.
#[derive(Debug)]
pub struct Sharing {
    pub index: usize,
    /// What its client has asked for.
    action: KeyAction<Value>,
    form: Form,
}

#[derive(Debug)]
enum Form {
    QueuedWrite,
    QueuedRead(Arc<QueuedRead>),
    /// `expires_at` is what the write has stored, and `None` unless that is a current value.
    ReadOfWrite {
        write: usize,
        expires_at: Option<Option<UnixMs>>,
    },
}

impl Sharing {
    pub fn is_change(&self) -> bool {
        !matches!(self.form, Form::ReadOfWrite { .. })
    }
}

impl Batch {
    /// The other writes of a command's key among some `indices`, unless they were too large.
    fn writes_of(
        &self,
        index: usize,
        indices: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = usize> {
        let own = &self.commands[index];
        indices.filter(move |&other| {
            let other = &self.commands[other];
            other.hash == own.hash
                && !other.action.reads()
                && !matches!(other.outcome, Some(Outcome::TooLarge(_)))
                && self.arena.bytes(other.key) == self.arena.bytes(own.key)
        })
    }

    /// Whether a later command writes a command's key.
    pub fn is_written_later(&self, index: usize) -> bool {
        self.writes_of(index, index + 1..self.len())
            .next()
            .is_some()
    }

    /// The commands before this one that write its key, the last first.
    pub fn earlier_writes(&self, index: usize) -> impl Iterator<Item = usize> {
        self.writes_of(index, (0..index).rev())
    }

    /// Turns a read or a plain write into a change.
    pub fn make_change(&mut self, index: usize, answer: AnswerQuery) -> Sharing {
        let (change, form) = match self.commands[index].action.map(|it| *it).into_change() {
            Some((_, change)) => (change, Form::QueuedWrite),
            None => {
                let grant = self.grant.sibling();
                let read = Arc::new(QueuedRead::of(&self.command(index), answer, grant));
                (
                    Change::Decided(Arc::clone(&read) as _),
                    Form::QueuedRead(read),
                )
            }
        };
        let change = KeyAction::Change(Condition::Any, change);
        let action = std::mem::replace(&mut self.commands[index].action, change);
        Sharing {
            index,
            action,
            form,
        }
    }

    /// Has a read return what the plain write at `write` stores. `end_of` applies the namespace's rules to an expiry.
    pub fn read_from_write(
        &self,
        (index, write): (usize, usize),
        end_of: impl FnOnce(Option<UnixMs>) -> Option<UnixMs>,
        now: UnixMs,
    ) -> Sharing {
        let expires_at = match self.commands[write].action {
            KeyAction::Put { expires_at, .. } => Some(end_of(expires_at)),
            _ => None,
        };
        let expires_at = expires_at.filter(|end| end.is_none_or(|at| at > now));
        let action = self.commands[index].action.map(|it| *it);
        Sharing {
            index,
            action,
            form: Form::ReadOfWrite { write, expires_at },
        }
    }

    /// Gives a command its form back, and its outcome unless it has to start over. Later commands come first.
    /// `origin` is this node's, and `quorum` that of the key.
    pub fn end_sharing(&mut self, sharing: Sharing, origin: Origin, quorum: usize) {
        let Sharing {
            index,
            action,
            form,
        } = sharing;
        let command = &mut self.commands[index];
        (command.action, command.forwarded) = (action, true);
        let outcome = command.outcome.unwrap_or(Outcome::Unknown);
        match form {
            Form::QueuedWrite => command.outcome = Some(outcome.of_plain_command(quorum)),
            Form::QueuedRead(read) => {
                let outcome = outcome
                    .of_plain_command(quorum)
                    .map(|_| ValueView::Bytes(&[]));
                read.conclude(outcome, origin, |outcome| self.finish(index, outcome));
            }
            Form::ReadOfWrite { write, expires_at } => {
                let (level, write) = (command.consistency, &self.commands[write]);
                let is_overtaken = || {
                    self.writes_of(index, index + 1..self.len())
                        .any(|it| self.commands[it].may_have_written())
                };
                self.commands[index].outcome = match write.outcome {
                    Some(Outcome::Stored(version) | Outcome::Deleted(version)) => {
                        Some(write.as_read(version, expires_at, origin))
                    }
                    _ => match FailedRead::of(level, is_overtaken()) {
                        FailedRead::Repeats => None,
                        FailedRead::IsAnswered if write.may_have_written() => {
                            Some(write.as_read(Version::ZERO.next(), expires_at, origin))
                        }
                        FailedRead::IsAnswered | FailedRead::Fails => {
                            Some(Outcome::Unknown.of_plain_command(quorum))
                        }
                    },
                };
            }
        }
    }
}

impl StoredCommand {
    /// The outcome of a read just after this plain write.
    fn as_read(
        &self,
        version: Version,
        expires_at: Option<Option<UnixMs>>,
        origin: Origin,
    ) -> Outcome<Value> {
        match (&self.action, expires_at) {
            (
                &KeyAction::Put {
                    value, attributes, ..
                },
                Some(expires_at),
            ) => Outcome::Found(Found {
                value,
                attributes,
                version,
                origin,
                expires_at,
            }),
            _ => Outcome::Missing,
        }
    }

    fn may_have_written(&self) -> bool {
        match self.outcome {
            None | Some(Outcome::PutOff) => false,
            // An owner that has not answered may have stored it.
            Some(Outcome::TooFewOwners { reached: 0, .. }) => self.forwarded,
            Some(_) => true,
        }
    }
}
