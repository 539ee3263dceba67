//! Tag marks in bulk: those for which [`Marks`](super::Marks) has no room.
//!
//! They have the same effect on items. Only the container differs: a copy-on-write trie of
//! 16 × 16 × 16 sorted leaves. A clone costs one reference count, and a change copies one path, so the
//! control thread can give every core a new version many times a second, and cores read without a lock.
//! Nodes are narrow because copying one touches the reference count of each child.

use std::sync::Arc;

use super::attributes::{Attributes, Tag};
use super::marks::{Fate, Mark};
use crate::clock::{UnixMs, Version};

const FANOUT_BITS: u32 = 4;
const FANOUT: usize = 1 << FANOUT_BITS;

/// A tag's [identity](Tag::identity), followed by a bit that is set for a soft mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u64);

impl Key {
    fn of(tag: Tag, is_soft: bool) -> Self {
        Self(tag.identity() | u64::from(is_soft))
    }

    /// Its index at each level of the trie.
    fn path(self) -> [usize; 3] {
        [1, 2, 3].map(|level| (self.0 >> (u64::BITS - level * FANOUT_BITS)) as usize % FANOUT)
    }
}

type Leaf = Arc<[(Key, Version)]>;
type Node<Child> = Arc<[Option<Child>; FANOUT]>;

fn child_mut<Child: Clone>(node: &mut Option<Node<Child>>, index: usize) -> &mut Option<Child> {
    &mut Arc::make_mut(node.get_or_insert_default())[index]
}

/// The newest version up to which each tag is marked. See the module's comment.
#[derive(Clone, Debug, Default)]
pub struct TagMarks {
    root: Option<Node<Node<Node<Leaf>>>>,
    len: usize,
    /// How many times a mark was added or raised.
    additions: u64,
    // Upper bounds, reset when the last mark goes.
    newest: Version,
    newest_soft: Version,
    until: UnixMs,
}

impl TagMarks {
    /// The number of marks.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no marks.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory that the marks take.
    pub fn bytes(&self) -> usize {
        self.len * size_of::<(Key, Version)>()
    }

    /// No mark is newer than this.
    pub fn newest(&self) -> Version {
        self.newest
    }

    /// Whether any mark may be soft.
    pub fn has_soft(&self) -> bool {
        self.newest_soft > Version::ZERO
    }

    /// Whether marks were added since `earlier`, a clone of these.
    pub fn has_grown_since(&self, earlier: &Self) -> bool {
        self.additions != earlier.additions
    }

    /// Whether marks were added or retired since `earlier`, a clone of these.
    pub fn has_changed_since(&self, earlier: &Self) -> bool {
        self.has_grown_since(earlier) || self.len != earlier.len
    }

    /// The version up to which a tag is marked.
    pub fn get(&self, tag: Tag, is_soft: bool) -> Option<Version> {
        let key = Key::of(tag, is_soft);
        let [branch, twig, leaf] = key.path();
        let leaf = self.root.as_ref()?[branch].as_ref()?[twig].as_ref()?[leaf].as_ref()?;
        let at = leaf.binary_search_by_key(&key, |entry| entry.0).ok()?;
        Some(leaf[at].1)
    }

    /// Marks a tag, unless it has a newer mark.
    pub fn add(&mut self, tag: Tag, is_soft: bool, mark: Mark) {
        self.until = self.until.max(mark.until);
        if self.get(tag, is_soft) >= Some(mark.version) {
            return;
        }
        self.set(Key::of(tag, is_soft), Some(mark.version));
        self.additions += 1;
        self.newest = self.newest.max(mark.version);
        if is_soft {
            self.newest_soft = self.newest_soft.max(mark.version);
        }
    }

    /// Drops a tag's mark, unless it is newer than `version`.
    pub fn retire(&mut self, tag: Tag, is_soft: bool, version: Version) {
        if self.get(tag, is_soft).is_none_or(|known| known > version) {
            return;
        }
        self.set(Key::of(tag, is_soft), None);
        if self.is_empty() {
            *self = Self {
                additions: self.additions,
                ..Self::default()
            };
        }
    }

    /// Replaces the key's leaf by one in which it has this version, or is missing.
    fn set(&mut self, key: Key, version: Option<Version>) {
        let [branch, twig, leaf] = key.path();
        let leaf = child_mut(child_mut(child_mut(&mut self.root, branch), twig), leaf);
        let old = leaf.as_deref().unwrap_or_default();
        let (below, above) = match old.binary_search_by_key(&key, |entry| entry.0) {
            Ok(at) => (&old[..at], &old[at + 1..]),
            Err(at) => old.split_at(at),
        };
        let entry = version.map(|version| (key, version));
        let new = Leaf::from_iter(below.iter().chain(&entry).chain(above).copied());
        self.len = self.len - old.len() + new.len();
        *leaf = Some(new);
    }

    /// The fate of an item with this version and attributes.
    #[inline]
    pub fn fate(&self, version: Version, attributes: Attributes<'_>) -> Fate {
        if attributes.is_empty() || self.is_empty() || version > self.newest {
            return Fate::Kept;
        }
        let is_covered = |is_soft| self.newest_of(attributes, is_soft) >= Some(version);
        if is_covered(false) {
            Fate::Deleted(self.until)
        } else if version <= self.newest_soft && !attributes.is_made_stale() && is_covered(true) {
            Fate::Stale
        } else {
            Fate::Kept
        }
    }

    /// The lowest version of an item with these attributes that no mark, hard or soft, covers.
    pub fn unmarked_from(&self, attributes: Attributes<'_>) -> Version {
        let [hard, soft] = [false, true].map(|is_soft| self.newest_of(attributes, is_soft));
        hard.max(soft).map_or(Version::ZERO, Version::next)
    }

    fn newest_of(&self, attributes: Attributes<'_>, is_soft: bool) -> Option<Version> {
        let marks = attributes.tags().filter_map(|tag| self.get(tag, is_soft));
        marks.max()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::hash::Placement;
    use crate::namespace::Namespace;
    use crate::store::{Marks, Name, NewAttributes};

    fn tag(number: u16) -> Tag {
        Tag::of(&Namespace::DEFAULT, &number.to_le_bytes())
    }

    fn mark(version: u64) -> Mark {
        Mark {
            version: Version::new(version).unwrap(),
            until: UnixMs(7),
        }
    }

    #[test]
    fn a_clone_is_unaffected_by_later_changes() {
        let mut marks = TagMarks::default();
        (0..500).for_each(|number| marks.add(tag(number), false, mark(5)));
        let clone = marks.clone();
        marks.add(tag(0), false, mark(6));
        (0..500).for_each(|number| marks.retire(tag(number), false, mark(5).version));
        assert_eq!((marks.len(), clone.len()), (1, 500));
        assert_eq!(marks.get(tag(0), false), Some(mark(6).version));
        assert!((0..500).all(|number| clone.get(tag(number), false) == Some(mark(5).version)));
    }

    #[test]
    fn a_tag_matches_whichever_placement_stored_it() {
        let [by_hash, by_slots] = [Placement::Hash, Placement::Slots].map(|placement| {
            let [a, b, c, d, e, f, ..] = placement.hash(b"product:7").0.to_be_bytes();
            Tag([a, b, c, d, e, f])
        });
        assert_ne!(by_hash, by_slots);
        let (version, until) = (Version::at(UnixMs(1)), UnixMs(9));
        for (stored, marked) in [(by_hash, by_slots), (by_slots, by_hash)] {
            let attributes = NewAttributes::default().with_tags(&[stored]).unwrap();
            let (mut log, mut marks) = (TagMarks::default(), Marks::default());
            log.add(marked, false, Mark { version, until });
            marks.add(Name::tag(marked), Mark { version, until });
            let fates = [
                log.fate(version, attributes.get()),
                marks.fate(b"page", version, attributes.get()),
            ];
            assert_eq!(fates, [Fate::Deleted(until); 2]);
        }
    }

    proptest! {
        #[test]
        fn items_have_the_same_fate_as_under_ordinary_marks(
            marked in prop::collection::vec((0_u16..8, any::<bool>(), 1_u64..20), 0..12),
            tags in prop::collection::vec(0_u16..8, 0..4),
            version in 0_u64..21,
        ) {
            let (mut bulk, mut ordinary) = (TagMarks::default(), Marks::default());
            for (number, is_soft, version) in marked {
                bulk.add(tag(number), is_soft, mark(version));
                let name = Name::tag(tag(number));
                ordinary.add(if is_soft { name.soft().unwrap() } else { name }, mark(version));
            }
            let tags = Vec::from_iter(tags.into_iter().map(tag));
            let attributes = NewAttributes::default().with_tags(&tags).unwrap();
            let (attributes, version) = (attributes.get(), mark(version).version);
            prop_assert_eq!(bulk.len(), ordinary.len());
            prop_assert_eq!(bulk.fate(version, attributes), ordinary.fate(b"k", version, attributes));
            prop_assert_eq!(bulk.unmarked_from(attributes), ordinary.unmarked_from(b"k", attributes));
        }
    }
}
