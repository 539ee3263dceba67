//! Aborts a transaction by plain reads of its watched keys.
//!
//! Of all rivals that watch a key, one commits. If each of the others took its turn and its holds only to find that out, the
//! next commit would wait for all of them. So a transaction that meets another reads its watched keys again before each try.

use super::group::{Aborted, Group};
use crate::commands::{Action, Command, Consistency, Outcome, again_up_to};
use crate::job::IfOverBudget;
use crate::redis::execution::Steps;
use crate::store::ValueIn;

/// After so many of those reads, a transaction waits for its turn like any other.
pub(super) const CHECKS_MAX: u8 = 4;

impl Group {
    pub(super) fn is_watching(&self) -> bool {
        (self.slot.as_ref()).is_some_and(|it| !it.get().watched.is_empty())
    }

    /// Returns whether a watched key has a newer value. Only the transaction itself can tell that one has come or gone,
    /// because a single owner may lag.
    pub(super) async fn abort_if_changed(&self, steps: &mut Steps<'_>) -> bool {
        let Some(slot) = &self.slot else {
            return false;
        };
        let (fanout, request) = (steps.fanout(), again_up_to(0));
        let asked = {
            let mut slot = slot.get();
            slot.checks = slot.checks.saturating_add(1);
            Vec::from_iter(slot.watched.iter().filter_map(|(key, seen)| {
                let read = Action::Query(ValueIn::Bytes(&request));
                Some((
                    (*seen)?,
                    fanout.ask(Command::new(key, read, Consistency::One)),
                ))
            }))
        };
        if !asked.is_empty() {
            steps.run(IfOverBudget::Retry).await;
        }
        let has_changed = asked.into_iter().any(|(seen, asked)| {
            matches!(steps.outcome(asked), Outcome::Found(it) | Outcome::Computed(it) if it.version > seen)
        });
        self.progress.get().aborted = has_changed.then_some(Aborted::KeyChanged);
        has_changed
    }
}
