//! A command that is [put off](Outcome::PutOff) takes the later commands on its key with it, so none overtakes it.

use super::Batch;
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};

impl Batch {
    pub(in crate::commands) fn link_last(&mut self) {
        if let Some(last) = self.commands.last_mut() {
            last.is_link = true;
        }
    }

    #[cold]
    pub(super) fn put_off(&mut self, index: usize) {
        let hash = self.commands[index].hash;
        let later = self.commands[index..]
            .iter_mut()
            .filter(|it| it.hash == hash);
        for command in later.take_while(|it| !matches!(it.outcome, Some(Outcome::PutOff))) {
            command.outcome.get_or_insert(Outcome::PutOff);
            if planted(Mutation::StartBehindPutOff) {
                break;
            }
        }
    }

    /// Puts off a link while memory is scarce, once the batch has copied large values. Returns whether it did.
    #[inline]
    pub fn gives_way(&mut self, index: usize) -> bool {
        let gives_way = self.commands[index].is_link
            && self.grant.taken() > 0
            && !self.grant.budget().is_roomy_with(0);
        if gives_way {
            self.put_off(index);
        }
        gives_way
    }

    /// Takes back the outcome of a command that was put off, unless its schedule will send it again. Returns whether it did.
    pub fn restart(&mut self, index: usize) -> bool {
        let command = &mut self.commands[index];
        command
            .outcome
            .take_if(|it| matches!(it, Outcome::PutOff) && !command.is_link)
            .is_some()
    }
}
