//! The replies that wait for [waypoints](crate::commands::waypoints). Their commands have ended, and hold up no other.

use super::{Format, Pipeline};
use crate::branches::{Branch, reached};
use crate::commands::schedule::EntryId;

/// The entries that have met open waypoints, in their order. Each with whether it has an attempt to lock.
#[derive(Debug, Default)]
pub(super) struct Waits(Vec<(EntryId, bool)>);

impl Waits {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the replies of an entry have to wait. Those of later entries do too, because a command can move there.
    #[inline]
    pub(super) fn hold_up(&self, entry: EntryId) -> bool {
        self.0.first().is_some_and(|it| it.0 <= entry)
    }
}

impl<F: Format> Pipeline<F> {
    /// Holds back the replies of an entry that is about to end.
    pub fn begin_wait(&mut self, entry: EntryId) {
        reached(Branch::AwaitWaypoint);
        let has_lock = self.schedule.has_lock(entry);
        self.run.is_open |= has_lock;
        let position = self.waits.0.partition_point(|it| it.0 < entry);
        self.waits.0.insert(position, (entry, has_lock));
    }

    pub fn end_wait(&mut self, entry: EntryId) {
        if let Some(position) = self.waits.0.iter().position(|it| it.0 == entry)
            && self.waits.0.remove(position).1
        {
            self.run.doubted_until = self.passes.current();
        }
    }
}
