//! Handles clients' clear requests, and reclaims the memory of cleared items.

use std::time::Duration;

use super::Core;
use crate::clock::Version;
use crate::cluster::invalidation::{Cleared, Request};
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::runtime::oneshot;
use crate::store::{Name, TagMarks};
use crate::telemetry::work::Work;

/// How many items are removed between two looks at the clock.
const STEPS: usize = 128;

/// How long one tick removes items at most.
const REMOVE_MAX: Duration = Duration::from_millis(10);

impl Core {
    /// Has the cluster forget everything, or one namespace. Returns once all cores of this node
    /// have: their clients no longer see it.
    pub async fn clear(&self, namespace: Option<Namespace>) -> Result<Version, NotCleared> {
        // A client that said `noreply` would never learn of it.
        let log = |why: &NotCleared| tracing::warn!(%why, "a flush was refused");
        let Request { namespace, names } = Request::clear(namespace);
        let cleared = self.forget(namespace, names).await.inspect_err(log);
        cleared.map(|cleared| cleared.version)
    }

    /// Has the cluster forget what these names concern; everything without names.
    pub async fn forget(
        &self,
        namespace: Namespace,
        names: Option<Vec<Name>>,
    ) -> Result<Cleared, NotCleared> {
        let (done, answer) = oneshot::channel();
        let request = Request { namespace, names };
        let sent = self.node.clears.send((request, done)).await;
        sent.map_err(|_| NotCleared::Busy)?;
        answer.await.unwrap_or(Err(NotCleared::Busy))
    }

    pub(super) fn follow_tag_marks(&self, marks: TagMarks) {
        let mut cluster = self.cluster.borrow_mut();
        cluster.local_mut().follow_tag_marks(marks, self.now());
    }

    pub(super) async fn remove_cleared(&self) {
        let now = self.now();
        self.in_slices(Work::Clear, REMOVE_MAX, |cluster| {
            let shard = cluster.local_mut().shard_mut();
            shard.clear_step(STEPS, now)
        })
        .await;
    }
}
