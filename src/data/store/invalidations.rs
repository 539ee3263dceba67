//! The clears and [marks](super::marks) that a shard knows, and which versions they cover.

use std::sync::Arc;

use super::attributes::Attributes;
use super::block::Block;
use super::heat::Heat;
use super::item::{Item, StoredItem};
use super::marks::{Fate, Mark, Marks, Name};
use super::tag_marks::TagMarks;
use crate::clock::Version;

/// Decides the [`Fate`] of a value. It changes no item.
#[derive(Default)]
pub struct Invalidations {
    /// Versions below this one have been cleared.
    kept_from: Version,
    /// The cluster's marks.
    marks: Arc<Marks>,
    /// The marks of the cluster's tag log.
    tag_marks: TagMarks,
    /// Marks made by this core that are in neither yet.
    own_marks: Marks,
    /// No clear or mark covers this version or later ones: the fast path for reads.
    all_kept_from: Version,
}

impl Invalidations {
    #[inline]
    pub(super) fn fate_of(&self, item: &Block) -> Fate {
        if item.version() >= self.all_kept_from {
            return Fate::Kept;
        }
        self.fate_by_marks(item)
    }

    fn fate_by_marks(&self, item: &Block) -> Fate {
        match self.fate(item.key(), item.version(), item.attributes()) {
            Fate::Stale if item.is_tombstone() => Fate::Kept,
            fate => fate,
        }
    }

    /// The effect of clears and marks on a value with this key, version and attributes.
    pub fn fate(&self, key: &[u8], version: Version, attributes: Attributes<'_>) -> Fate {
        match version {
            _ if version >= self.all_kept_from => Fate::Kept,
            _ if version < self.kept_from => Fate::Forgotten,
            _ => {
                let fates = self.all_marks();
                let [fate, own] = fates.map(|marks| marks.fate(key, version, attributes));
                fate.max(own).max(self.tag_marks.fate(version, attributes))
            }
        }
    }

    /// Whether the key can be stored at this version, given clears and marks.
    pub fn keeps(&self, key: &[u8], version: Version) -> bool {
        version >= self.all_kept_from || version >= self.kept_from(key)
    }

    /// The lowest version at which the key can be stored.
    pub fn kept_from(&self, key: &[u8]) -> Version {
        if self.all_kept_from == Version::ZERO {
            return Version::ZERO;
        }
        let [from, own] = self.all_marks().map(|marks| marks.kept_from(key));
        self.kept_from.max(from).max(own)
    }

    /// The lowest version of this key and attributes that no clear or mark, hard or soft, covers.
    pub fn unmarked_from(&self, key: &[u8], attributes: Attributes<'_>) -> Version {
        let marks = self.all_marks();
        let [from, own] = marks.map(|marks| marks.unmarked_from(key, attributes));
        let logged = self.tag_marks.unmarked_from(attributes);
        self.kept_from.max(from).max(own).max(logged)
    }

    /// The first version after all partial marks: tag marks and soft marks.
    pub fn after_partial_marks(&self) -> Version {
        let [newest, own] = self.all_marks().map(Marks::newest_partial);
        match newest.max(own).max(self.tag_marks.newest()) {
            Version::ZERO => Version::ZERO,
            newest => newest.next(),
        }
    }

    /// Whether a clear up to `version` would change nothing.
    pub fn has_cleared(&self, version: Version) -> bool {
        version < self.kept_from
    }

    /// The item as replicas should see it; `None` if it is forgotten.
    #[inline(always)]
    pub(super) fn stored_with<'a>(
        &self,
        item: Item<'a>,
        heat: impl FnOnce() -> Heat,
    ) -> Option<StoredItem<'a>> {
        match self.fate_of(&item) {
            // The receiver of a stale item has the mark too, or soon will.
            Fate::Kept | Fate::Stale => Some(StoredItem::new(item, None, heat())),
            Fate::Deleted(until) => Some(StoredItem::new(item, Some(until), Heat::UNKNOWN)),
            Fate::Forgotten => None,
        }
    }

    pub(super) fn has_soft_marks(&self) -> bool {
        self.all_marks().into_iter().any(Marks::has_soft) || self.tag_marks.has_soft()
    }

    pub(super) fn uses_tag_log(&self) -> bool {
        !self.tag_marks.is_empty()
    }

    /// The cluster's marks.
    pub(super) fn marks(&self) -> &Arc<Marks> {
        &self.marks
    }

    /// Covers all writes up to `version`. Returns whether that is new.
    pub(super) fn clear(&mut self, version: Version) -> bool {
        let is_new = !self.has_cleared(version);
        if is_new {
            self.kept_from = version.next();
            self.update_all_kept_from();
        }
        is_new
    }

    pub(super) fn set_marks(&mut self, marks: &Arc<Marks>) {
        self.marks = Arc::clone(marks);
        self.drop_known_marks();
        self.update_all_kept_from();
    }

    /// Returns whether they cover more than before.
    pub(super) fn set_tag_marks(&mut self, marks: TagMarks) -> bool {
        let has_grown = marks.has_grown_since(&self.tag_marks);
        self.tag_marks = marks;
        self.drop_known_marks();
        if has_grown {
            self.update_all_kept_from();
        }
        has_grown
    }

    pub(super) fn add_own_marks(&mut self, names: &[Name], mark: Mark) {
        for name in names {
            self.own_marks.add(name.clone(), mark);
        }
        self.update_all_kept_from();
    }

    /// Drops the marks of this core that the cluster's cover.
    fn drop_known_marks(&mut self) {
        self.own_marks.retain(|name, own| {
            let logged = name.as_tag();
            let logged = logged.and_then(|(tag, is_soft)| self.tag_marks.get(tag, is_soft));
            let known = self.marks.get(name).map(|mark| mark.version).max(logged);
            Some(own.version) > known && own.version >= self.kept_from
        });
    }

    fn update_all_kept_from(&mut self) {
        let marks = self.all_marks().into_iter();
        let marks = marks.filter(|marks| !marks.is_empty());
        let logged = Some(&self.tag_marks).filter(|marks| !marks.is_empty());
        let newest = marks.map(Marks::newest).chain(logged.map(TagMarks::newest));
        let after_marks = newest.max().map_or(Version::ZERO, Version::next);
        self.all_kept_from = self.kept_from.max(after_marks);
    }

    fn all_marks(&self) -> [&Marks; 2] {
        [&self.marks, &self.own_marks]
    }
}
