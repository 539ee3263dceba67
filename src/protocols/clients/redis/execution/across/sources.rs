//! Keeps a command on several keys from carrying data past an invalidation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::clients::update::Shared;
use crate::clients::update::ahead::RunAhead;
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::store::{Attributes, Fate, Shard};

/// An item that a step has read, or taken data from.
#[derive(Debug)]
pub struct Source {
    /// In stored form.
    key: Box<[u8]>,
    version: Version,
    attributes: Box<[u8]>,
}

impl Source {
    pub fn new(key: &[u8], version: Version, attributes: Attributes<'_>) -> Arc<Self> {
        Arc::new(Self {
            key: key.into(),
            version,
            attributes: attributes.bytes().into(),
        })
    }

    fn is_invalidated(&self, shard: &Shard) -> bool {
        let fate =
            shard
                .invalidations()
                .fate(&self.key, self.version, Attributes::of(&self.attributes));
        !matches!(fate, Fate::Kept | Fate::Stale)
    }
}

/// A change that is made only if no source of the earlier steps has been invalidated.
#[derive(Debug)]
pub struct GuardedChange {
    change: Arc<dyn Decide>,
    sources: Vec<Arc<Source>>,
    was_outdated: AtomicBool,
    /// The version and the attributes of the item that it has changed, unless another node has decided.
    base: Shared<Option<(Version, Vec<u8>)>>,
}

impl GuardedChange {
    pub fn new(change: Arc<dyn Decide>, sources: &[Arc<Source>]) -> Arc<Self> {
        Arc::new(Self {
            change,
            sources: sources.to_vec(),
            was_outdated: AtomicBool::default(),
            base: Shared::default(),
        })
    }

    pub fn was_outdated(&self) -> bool {
        self.was_outdated.load(Relaxed)
    }

    /// The source for later steps, once the change is stored under `version`. The data is as old as the item
    /// that it was taken from: `version` may be above an invalidation that this node had yet to hear of.
    pub fn source(&self, key: &[u8], version: Version) -> Arc<Source> {
        let (version, attributes) = self.base.get().take().unwrap_or((version, Vec::new()));
        Source::new(key, version, Attributes::of(&attributes))
    }
}

impl RunAhead for GuardedChange {
    const HAS_REPLY: bool = false;
}

impl Decide for GuardedChange {
    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        *self.base.get() = present.map(|it| (it.version, it.attributes.bytes().to_vec()));
        self.change.decide(present, now)
    }

    fn is_outdated(&self, shard: &Shard) -> bool {
        let is_outdated = self.sources.iter().any(|it| it.is_invalidated(shard));
        self.was_outdated.store(is_outdated, Relaxed);
        is_outdated
    }

    fn inputs(&self) -> Inputs {
        let (own, sources) = (self.change.inputs(), !self.sources.is_empty());
        Inputs {
            version: sources || own.version,
            elements: own.elements,
            parts: own.parts,
            stub: own.stub,
            sources,
            is_retry: own.is_retry,
            ..Inputs::ALL
        }
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        self.change.delegate(request)
    }

    fn report(&self, report: &mut Vec<u8>) {
        self.change.report(report);
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        *self.base.get() = None;
        self.change.adopt(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::{CoreCount, CoreId};
    use crate::store::{EvictionPolicy, ShardConfig};

    #[derive(Debug)]
    struct Delete;

    impl Decide for Delete {
        fn decide(&self, _: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
            Ok(Made::default())
        }
    }

    #[test]
    fn data_taken_under_a_version_above_an_unknown_clear_is_still_cleared() {
        let [pushed, cleared, popped] = [1, 2, 3].map(|ms| Version::ZERO.later(ms));
        let pop = GuardedChange::new(Arc::new(Delete), &[]);
        let list = Present {
            version: pushed,
            origin: None,
            value: b"old",
            rope: None,
            base: None,
            attributes: Attributes::NONE,
            expires_at: None,
        };
        assert!(pop.decide(Some(list), UnixMs(0)).is_ok());
        let push = GuardedChange::new(Arc::new(Delete), &[pop.source(b"a", popped)]);
        let mut shard = Shard::new(ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            items_max: 0,
            bytes_max: 8 << 20,
            value_bytes_max: 1,
            tombstones_max: 1,
            tombstone_ttl_ms: 1,
            eviction: EvictionPolicy::Sieve,
        })
        .unwrap();
        assert!(!push.is_outdated(&shard));
        shard.clear(cleared, UnixMs(0));
        assert!(push.is_outdated(&shard));
    }
}
