//! Keeps a command on several keys from carrying data past an invalidation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::clients::update::ahead::RunAhead;
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::store::{Attributes, Fate, Shard};

/// An item that a step has read.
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
}

impl GuardedChange {
    pub fn new(change: Arc<dyn Decide>, sources: &[Arc<Source>]) -> Arc<Self> {
        Arc::new(Self {
            change,
            sources: sources.to_vec(),
            was_outdated: AtomicBool::default(),
        })
    }

    pub fn was_outdated(&self) -> bool {
        self.was_outdated.load(Relaxed)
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
    fn a_change_is_outdated_once_its_source_is_cleared() {
        let [stored, cleared] = [1, 2].map(|ms| Version::ZERO.later(ms));
        let source = Source::new(b"a", stored, Attributes::NONE);
        let change = GuardedChange::new(Arc::new(Delete), &[source]);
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
        assert!(!change.is_outdated(&shard));
        shard.clear(cleared, UnixMs(0));
        assert!(change.is_outdated(&shard));
    }
}
