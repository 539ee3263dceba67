//! The actions that wait for the shell.

use std::collections::VecDeque;

use super::{ACTIONS_MAX, Action, Counters};

#[derive(Debug, Default)]
pub(super) struct ActionQueue {
    actions: VecDeque<Action>,
    /// Set after [`Action::GiveWay`] or [`Action::StartOver`].
    has_stopped: bool,
}

impl ActionQueue {
    pub(super) fn push(&mut self, action: Action, counters: &mut Counters) {
        if self.actions.len() < ACTIONS_MAX {
            self.actions.push_back(action);
        } else {
            counters.messages_dropped += 1;
        }
    }

    pub(super) fn pop(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Stops the machine, unless it has stopped. The `last` action replaces all that wait.
    pub(super) fn stop(&mut self, last: Action) {
        if !std::mem::replace(&mut self.has_stopped, true) {
            self.actions = [last].into();
        }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped
    }
}
