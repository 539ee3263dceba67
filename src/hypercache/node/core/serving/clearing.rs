//! Handles clients' clear requests.

use super::Serving;
use crate::clock::Version;
use crate::cluster::invalidation::{Cleared, Request};
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::runtime::oneshot;
use crate::store::Name;

impl Serving {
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
        let sent = self.env.node.clears.send((request, done)).await;
        sent.map_err(|_| NotCleared::Busy)?;
        answer.await.unwrap_or(Err(NotCleared::Busy))
    }
}
