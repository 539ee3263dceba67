//! Most pipelines and requests on several keys only read, and reads wait for no read. So they go straight into the list of their
//! core, and claim their keys only once another kind of request is added.

use super::{Access, Claim, Schedule};
use crate::commands::{Command, CommandId};
use crate::hash::CoreId;
use crate::trace_context::Context;

impl Schedule {
    /// Adds a plain read while no key is claimed.
    #[inline(always)]
    pub(super) fn add_unclaimed(
        &mut self,
        core: CoreId,
        command: &Command<'_>,
        context: Option<Context>,
    ) -> CommandId {
        debug_assert!(self.claims.is_empty() && self.on_any_key.is_none());
        let batch = self.open_batch(core);
        self.unclaimed.push_back((batch, command.hash));
        self.push_command(batch, command, context, false)
    }

    /// Comes before any other request is added, or asks what it would wait for.
    #[inline]
    pub fn claim_for_reads(&mut self) {
        if !self.unclaimed.is_empty() {
            self.claim_all_for_reads();
        }
    }

    #[inline(never)]
    fn claim_all_for_reads(&mut self) {
        while let Some((entry, hash)) = self.unclaimed.pop_front() {
            let is_claimed = (self.claims.on(hash).next()).is_some_and(|it| it.1.entry == entry);
            if !is_claimed && !self.has_ended(entry) {
                let access = Access::Read;
                self.claims.push(Claim {
                    hash,
                    entry,
                    access,
                });
            }
        }
    }

    #[inline]
    pub(super) fn forget_ended_reads(&mut self) {
        if self.is_idle() {
            self.unclaimed.clear();
        }
        while (self.unclaimed.pop_front_if(|it| it.0.0 < self.oldest)).is_some() {}
    }
}
