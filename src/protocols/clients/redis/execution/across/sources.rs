//! Keeps a command on several keys from carrying data past an invalidation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::clients::update::Shared;
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Decide, Made, Present, Unchanged};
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
        let fate = shard.fate(&self.key, self.version, Attributes::of(&self.attributes));
        !matches!(fate, Fate::Kept | Fate::Stale)
    }
}

/// A change that is made only if no source of the earlier steps has been invalidated.
#[derive(Debug)]
pub struct GuardedChange {
    change: Arc<dyn Decide>,
    sources: Vec<Arc<Source>>,
    was_outdated: AtomicBool,
    /// Those of the item that it has changed, for their tags.
    old_attributes: Shared<Vec<u8>>,
}

impl GuardedChange {
    pub fn new(change: Arc<dyn Decide>, sources: &[Arc<Source>]) -> Arc<Self> {
        Arc::new(Self {
            change,
            sources: sources.to_vec(),
            was_outdated: AtomicBool::default(),
            old_attributes: Shared::default(),
        })
    }

    pub fn was_outdated(&self) -> bool {
        self.was_outdated.load(Relaxed)
    }

    /// The source for later steps, once the change is stored under `version`.
    pub fn source(&self, key: &[u8], version: Version) -> Arc<Source> {
        Source::new(key, version, Attributes::of(&self.old_attributes.get()))
    }
}

impl Decide for GuardedChange {
    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        *self.old_attributes.get() =
            present.map_or(Vec::new(), |it| it.attributes.bytes().to_vec());
        self.change.decide(present, now)
    }

    fn has_sources(&self) -> bool {
        !self.sources.is_empty()
    }

    fn is_outdated(&self, shard: &Shard) -> bool {
        let is_outdated = self.sources.iter().any(|it| it.is_invalidated(shard));
        self.was_outdated.store(is_outdated, Relaxed);
        is_outdated
    }

    fn needs_version(&self) -> bool {
        self.has_sources() || self.change.needs_version()
    }

    fn needs_elements(&self) -> bool {
        self.change.needs_elements()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        self.change.delegate(request)
    }

    fn adopt(&self, report: &[u8]) -> bool {
        self.change.adopt(report)
    }
}
