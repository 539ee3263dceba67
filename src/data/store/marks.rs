//! Marks: bulk invalidation by namespace, prefix or tag.
//!
//! | name | covers |
//! |---|---|
//! | a namespace | all its keys |
//! | a prefix | the keys of a namespace that begin with it |
//! | a tag | the items of a namespace that carry it ([`Attributes::tags`]) |
//!
//! A mark is a name and a version, and covers matching items written up to that version. Marks
//! apply lazily, so adding one costs the same however many items it covers. Each lookup compares
//! the item's version with the newest mark, and checks individual marks only if it is not newer.
//!
//! A **hard** mark removes items; a **soft** one makes them stale. This gives an item's [`Fate`]:
//!
//! | | by its key | by a tag |
//! |---|---|---|
//! | hard | forgotten: as if it had never been | deleted: as if it were a tombstone |
//! | soft | stale | stale |
//!
//! A tag mark must leave a tombstone, because the key's previous value may have had other tags. It
//! could reappear from an owner that missed the tagged write. A mark by key covers both values.
//!
//! Hard and soft marks are independent and the worst fate wins: a hard mark also removes stale
//! items, and a soft mark never restores one.
//!
//! **Marks expire.** Membership retires a mark after [`Mark::until`]. By then the shards have
//! removed the items it covers or, for a soft mark, flagged them as stale.
//!
//! **Limits**: names have up to [`NAME_BYTES_MAX`] bytes, and `invalidation::room` bounds their
//! number. Further tags go to [`TagMarks`](super::TagMarks).

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use super::attributes::{Attributes, Tag};
use crate::clock::{UnixMs, Version};
use crate::hash::{KeyHash, splitmix64};
use crate::namespace::{self, Namespace};

/// The highest configurable number of marks in a namespace. The table is copied whenever a mark is added, and sent
/// in full to any node that missed one.
pub const MARKS_MAX: usize = 65_536;

/// The maximum length of a mark's name on the wire.
pub const NAME_BYTES_MAX: usize = u8::MAX as usize;

/// The longest prefix that can be marked, in stored form.
pub const PREFIX_BYTES_MAX: usize = NAME_BYTES_MAX - SOFT.len();

/// The prefix of tag names. No stored key has it, because no namespace name is that long.
const TAG: [u8; 2] = [0xFF, 0xFF];

/// Prepended to a hard mark's name to make it soft. No stored key has this prefix either, so on a
/// release without soft marks the name matches nothing.
const SOFT: [u8; 2] = [0xFF, 0xFE];

/// A hash of a namespace's name, by which marks are counted. It takes no part in matching items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamespaceId(pub u32);

impl NamespaceId {
    /// For a tag mark that came from, or through, a release that sends no namespace with it.
    pub const UNKNOWN: Self = Self(0);

    /// The id for a namespace's stored name, which is empty for the default one.
    fn of(stored_name: &[u8]) -> Self {
        Self((KeyHash::of(stored_name).0 as u32).max(1))
    }
}

/// What a name is counted against: a namespace, and whether its tags are meant or its prefixes.
pub type Allotment = (NamespaceId, bool);

/// Identifies the items a mark covers, and whether the mark is soft. Names compare by their bytes.
#[derive(Clone, Debug, Default)]
pub struct Name {
    bytes: Arc<[u8]>,
    /// Only for a tag, whose bytes do not reveal its namespace.
    tag_namespace: NamespaceId,
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl Name {
    /// All keys of a namespace. The name is their stored prefix, empty for the default namespace.
    pub fn namespace(namespace: &Namespace) -> Self {
        match *namespace == Namespace::DEFAULT {
            true => Self::default(),
            false => Self::from(namespace.stored(b"")),
        }
    }

    /// The keys of a namespace with this prefix; `None` if it exceeds [`PREFIX_BYTES_MAX`].
    pub fn prefix(namespace: &Namespace, prefix: &[u8]) -> Option<Self> {
        if prefix.is_empty() {
            return Some(Self::namespace(namespace));
        }
        let stored = namespace.stored(prefix);
        (stored.len() <= PREFIX_BYTES_MAX).then(|| Self::from(stored))
    }

    /// The items with a tag.
    pub fn tag(tag: Tag) -> Self {
        Self::from(Cow::Owned([&TAG[..], &tag.0].concat()))
    }

    /// The same, counted against the room of `namespace`, which must be the tag's.
    pub fn tag_in(namespace: &Namespace, tag: Tag) -> Self {
        Self::tag(tag).with_tag_namespace(NamespaceId::of(namespace.borrow()))
    }

    /// Records the namespace of a tag's name, as received from a peer.
    #[must_use]
    pub fn with_tag_namespace(self, tag_namespace: NamespaceId) -> Self {
        Self {
            tag_namespace,
            ..self
        }
    }

    /// The namespace of a tag's name; unknown for other names.
    pub fn tag_namespace(&self) -> NamespaceId {
        self.tag_namespace
    }

    /// The tag, and whether its mark is soft; `None` for other names.
    pub fn as_tag(&self) -> Option<(Tag, bool)> {
        let hard = self.bytes.strip_prefix(&SOFT).unwrap_or(&self.bytes);
        let tag = hard.strip_prefix(&TAG)?.try_into().ok()?;
        Some((Tag(tag), self.is_soft()))
    }

    /// Whose room this name takes; `None` if it names a whole namespace.
    pub(crate) fn allotment(&self) -> Option<Allotment> {
        let hard = self.bytes.strip_prefix(&SOFT).unwrap_or(&self.bytes);
        if hard.starts_with(&TAG) {
            return Some((self.tag_namespace, true));
        }
        let (namespace, prefix) = namespace::split(hard);
        (!prefix.is_empty()).then(|| (NamespaceId::of(namespace), false))
    }

    /// The soft variant of this name; `None` if it exceeds [`NAME_BYTES_MAX`].
    pub fn soft(&self) -> Option<Self> {
        let soft = Self::of_bytes(&[&SOFT, self.bytes()].concat())?;
        Some(soft.with_tag_namespace(self.tag_namespace))
    }

    /// Whether this names a soft mark.
    pub fn is_soft(&self) -> bool {
        self.bytes.starts_with(&SOFT)
    }

    /// The inverse of [`Name::bytes`]; `None` if the input is too long.
    pub fn of_bytes(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= NAME_BYTES_MAX).then(|| Self::from(Cow::Borrowed(bytes)))
    }

    /// The wire form.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<Cow<'_, [u8]>> for Name {
    fn from(bytes: Cow<'_, [u8]>) -> Self {
        Self {
            bytes: bytes.into(),
            tag_namespace: NamespaceId::UNKNOWN,
        }
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.bytes
    }
}

/// The state of a marked name. Both fields only grow, so updates can merge in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The mark covers writes up to and including this version.
    pub version: Version,
    /// When the mark expires.
    pub until: UnixMs,
}

impl Mark {
    fn merged(self, other: Self) -> Self {
        Self {
            version: self.version.max(other.version),
            until: self.until.max(other.until),
        }
    }
}

/// The effect of marks on an item, in increasing severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// Unaffected.
    Kept,
    /// Served as stale ([`Attributes::made_stale`]).
    Stale,
    /// Treated as a tombstone of the same version that expires at the given time.
    Deleted(UnixMs),
    /// Treated as absent.
    Forgotten,
}

impl Fate {
    /// Whether readers still see the item.
    pub fn is_shown(self) -> bool {
        matches!(self, Self::Kept | Self::Stale)
    }
}

/// All marks. See the module's comment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    marks: BTreeMap<Name, Mark>,
    // The remaining fields are derived from `marks`.
    /// By [`Tag::identity`], and whether the mark is soft.
    by_tag: BTreeMap<(u64, bool), Mark>,
    newest: Version,
    newest_soft: Version,
    newest_partial: Version,
    /// Whether any mark by key applies to the default namespace.
    concerns_default: bool,
    digest: u64,
    digest_by_key: u64,
    counts: BTreeMap<Allotment, usize>,
}

impl Marks {
    /// The number of marks.
    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Whether there are no marks.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// The number of marks of an allotment.
    pub(crate) fn count(&self, allotment: Allotment) -> usize {
        self.counts.get(&allotment).copied().unwrap_or(0)
    }

    /// Whether any mark is soft.
    pub fn has_soft(&self) -> bool {
        self.newest_soft > Version::ZERO
    }

    /// Iterates over the marks in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, Mark)> {
        self.marks.iter().map(|(name, mark)| (name, *mark))
    }

    /// Whether a mark that `earlier` lacks expires before `time`.
    pub(super) fn adds_expiring(&self, earlier: &Self, time: UnixMs) -> bool {
        // Both are in name order, so one pass is enough.
        let mut known = earlier.iter();
        let mut expiring = self.iter().filter(|(_, mark)| mark.until < time);
        !expiring.all(|entry| known.any(|it| it == entry))
    }

    /// The mark of a name.
    pub fn get(&self, name: &Name) -> Option<Mark> {
        self.marks.get(name).copied()
    }

    /// The newest version of any mark. Newer writes are unaffected.
    pub fn newest(&self) -> Version {
        self.newest
    }

    /// The newest version of any partial mark: a tag or soft mark, which may leave an item behind.
    pub fn newest_partial(&self) -> Version {
        self.newest_partial
    }

    /// An order-independent checksum of the marks; 0 if there are none.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The same of the marks by key: those of prefixes and namespaces.
    pub(super) fn digest_by_key(&self) -> u64 {
        self.digest_by_key
    }

    /// The lowest version of a stored key that no hard mark by key covers.
    pub fn kept_from(&self, stored_key: &[u8]) -> Version {
        self.after_beginnings(namespace::for_marks(stored_key), 0)
    }

    /// The lowest version of a stored key that no soft mark by key covers.
    fn fresh_from(&self, stored_key: &[u8]) -> Version {
        if !self.has_soft() {
            return Version::ZERO;
        }
        let stored_key = namespace::for_marks(stored_key);
        let mut soft = [0; NAME_BYTES_MAX];
        let length = stored_key.len().min(PREFIX_BYTES_MAX);
        soft[..SOFT.len()].copy_from_slice(&SOFT);
        soft[SOFT.len()..][..length].copy_from_slice(&stored_key[..length]);
        self.after_beginnings(&soft[..SOFT.len() + length], SOFT.len())
    }

    /// The first version after all marks whose names are prefixes of `whole`. `whole` is a stored
    /// key preceded by `kind` bytes: `SOFT` for soft marks, none for hard ones.
    fn after_beginnings(&self, whole: &[u8], kind: usize) -> Version {
        let in_default = namespace::split(&whole[kind..]).0.is_empty();
        if in_default && !self.concerns_default {
            return Version::ZERO;
        }
        let mut from = Version::ZERO;
        let mut part = whole;
        // The greatest name <= `part` is its longest marked prefix, or bounds that prefix's length.
        while let Some((Name { bytes: name, .. }, mark)) = self.last_up_to(part) {
            let common = name.iter().zip(part).take_while(|(a, b)| a == b).count();
            let is_prefix = common == name.len();
            // The default namespace's name is empty, but must not match other namespaces' keys.
            if is_prefix && (common > kind || common == kind && in_default) {
                from = from.max(mark.version.next());
            }
            match common.checked_sub(usize::from(is_prefix)) {
                Some(length) if length >= kind => part = &part[..length],
                _ => break,
            }
        }
        from
    }

    fn last_up_to(&self, bytes: &[u8]) -> Option<(&Name, &Mark)> {
        let mut range = self.marks.range::<[u8], _>((Unbounded, Included(bytes)));
        range.next_back()
    }

    /// The fate of an item with this key, version and attributes.
    pub fn fate(&self, key: &[u8], version: Version, attributes: Attributes<'_>) -> Fate {
        if self.is_empty() {
            return Fate::Kept;
        }
        if version < self.kept_from(key) {
            return Fate::Forgotten;
        }
        let hard = self.of_tags(attributes, false);
        let hard = hard.filter(|mark| version <= mark.version);
        if let Some(until) = hard.map(|mark| mark.until).max() {
            return Fate::Deleted(until);
        }
        let is_stale = || {
            let mut soft = self.of_tags(attributes, true);
            version < self.fresh_from(key) || soft.any(|mark| version <= mark.version)
        };
        match version <= self.newest_soft && !attributes.is_made_stale() && is_stale() {
            true => Fate::Stale,
            false => Fate::Kept,
        }
    }

    /// The lowest version of this stored key and attributes that no mark, hard or soft, covers.
    pub fn unmarked_from(&self, key: &[u8], attributes: Attributes<'_>) -> Version {
        let of_tags = [false, true].map(|is_soft| self.of_tags(attributes, is_soft));
        let of_tags = of_tags.into_iter().flatten().map(|mark| mark.version);
        let of_tags = of_tags.max().map_or(Version::ZERO, Version::next);
        of_tags.max(self.kept_from(key)).max(self.fresh_from(key))
    }

    /// The hard or the soft marks of the tags that an item carries.
    fn of_tags(&self, attributes: Attributes<'_>, soft: bool) -> impl Iterator<Item = &Mark> {
        let attributes = Some(attributes).filter(|attributes| !attributes.is_empty());
        let tags = attributes.into_iter().flat_map(Attributes::tags);
        tags.filter_map(move |tag| self.by_tag.get(&(tag.identity(), soft)))
    }

    /// Merges in a local or remote mark. Returns whether anything changed.
    pub fn add(&mut self, name: Name, mark: Mark) -> bool {
        let known = self.marks.get(&name).copied().unwrap_or_default();
        let all = known.merged(mark);
        if all == known {
            return false;
        }
        match known == Mark::default() {
            true => self.count_new(&name),
            false => self.add_to_digests(&name, digest_of(&name, known).wrapping_neg()),
        }
        self.note(&name, all);
        self.marks.insert(name, all);
        true
    }

    /// Retains the marks for which `keeps` returns true.
    pub fn retain(&mut self, mut keeps: impl FnMut(&Name, Mark) -> bool) {
        self.marks.retain(|name, mark| keeps(name, *mark));
        let marks = std::mem::take(self).marks;
        for (name, mark) in &marks {
            self.count_new(name);
            self.note(name, *mark);
        }
        self.marks = marks;
    }

    /// Extends every mark's expiry to at least `until`.
    pub fn renew(&mut self, until: UnixMs) {
        self.marks
            .values_mut()
            .for_each(|mark| mark.until = mark.until.max(until));
        self.retain(|_, _| true);
    }

    fn count_new(&mut self, name: &Name) {
        if let Some(allotment) = name.allotment() {
            *self.counts.entry(allotment).or_default() += 1;
        }
    }

    fn note(&mut self, name: &Name, mark: Mark) {
        let soft = name.bytes.strip_prefix(&SOFT);
        let concerned = soft.unwrap_or(&name.bytes);
        let (is_soft, is_tag) = (soft.is_some(), concerned.starts_with(&TAG));
        self.newest = self.newest.max(mark.version);
        if is_soft {
            self.newest_soft = self.newest_soft.max(mark.version);
        }
        if is_soft || is_tag {
            self.newest_partial = self.newest_partial.max(mark.version);
        }
        if let Some((tag, _)) = name.as_tag() {
            let known = self.by_tag.entry((tag.identity(), is_soft)).or_default();
            *known = known.merged(mark);
        }
        self.concerns_default |= !is_tag && namespace::split(concerned).0.is_empty();
        self.add_to_digests(name, digest_of(name, mark));
    }

    fn add_to_digests(&mut self, name: &Name, digest: u64) {
        self.digest = self.digest.wrapping_add(digest);
        if name.as_tag().is_none() {
            self.digest_by_key = self.digest_by_key.wrapping_add(digest);
        }
    }
}

fn digest_of(name: &Name, mark: Mark) -> u64 {
    let said = splitmix64(mark.version.get() ^ splitmix64(mark.until.0));
    splitmix64(KeyHash::of(&name.bytes).0 ^ said)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::NewAttributes;

    const UNTIL: UnixMs = UnixMs(7);

    fn version(number: u64) -> Version {
        Version::new(number).unwrap()
    }

    fn marks(marked: &[(Name, u64)]) -> Marks {
        let mut marks = Marks::default();
        for (name, number) in marked {
            let mark = Mark {
                version: version(*number),
                until: UNTIL,
            };
            marks.add(name.clone(), mark);
        }
        marks
    }

    fn prefix(namespace: Namespace, prefix: &str) -> Name {
        Name::prefix(&namespace, prefix.as_bytes()).unwrap()
    }

    #[test]
    fn only_keys_of_a_namespace_that_is_marked_are_forgotten() {
        let [one, other] = [1, 2].map(Namespace::of_database);
        let one_is = marks(&[(Name::namespace(&one), 5), (Name::namespace(&one), 4)]);
        assert_eq!(one_is.kept_from(&one.stored(b"k")), version(6));
        for kept in [other, Namespace::DEFAULT] {
            assert_eq!(one_is.kept_from(&kept.stored(b"k")), Version::ZERO);
        }
        let default_is = marks(&[(Name::namespace(&Namespace::DEFAULT), 7)]);
        for key in [b"k".as_slice(), b"\xFFk"] {
            let stored = Namespace::DEFAULT.stored(key);
            assert_eq!(default_is.kept_from(&stored), version(8));
        }
        assert_eq!(default_is.kept_from(&other.stored(b"k")), Version::ZERO);
    }

    #[test]
    fn an_item_is_deleted_by_the_newest_mark_of_any_of_its_tags() {
        let namespace = Namespace::DEFAULT;
        let [user, page, other] =
            ["user:42", "page", "other"].map(|text| Tag::of(&namespace, text.as_bytes()));
        let tagged = NewAttributes::default().with_tags(&[user, page]).unwrap();
        let fate = |marks: &Marks, number| marks.fate(b"k", version(number), tagged.get());
        let some = marks(&[(Name::tag(page), 5), (Name::tag(other), 9)]);
        assert_eq!(
            [5, 6].map(|number| fate(&some, number)),
            [Fate::Deleted(UNTIL), Fate::Kept]
        );
        assert_eq!(some.fate(b"k", version(1), Attributes::NONE), Fate::Kept);
        let elsewhere = Tag::of(&Namespace::of_database(1), b"page");
        assert_eq!(fate(&marks(&[(Name::tag(elsewhere), 9)]), 1), Fate::Kept);
    }

    #[test]
    fn the_worst_of_hard_and_soft_marks_counts_in_whatever_order_they_were_made() {
        let tag = Tag::of(&Namespace::DEFAULT, b"t");
        let tagged = NewAttributes::default().with_tags(&[tag]).unwrap();
        let names = [Name::tag(tag), prefix(Namespace::DEFAULT, "k")];
        for (name, gone) in names.iter().zip([Fate::Deleted(UNTIL), Fate::Forgotten]) {
            let soft = name.soft().unwrap();
            let fates = |hard_at: u64, soft_at: u64| {
                let both = marks(&[(name.clone(), hard_at), (soft.clone(), soft_at)]);
                let fate = |number| both.fate(b"key", version(number), tagged.get());
                [3, 5, 7].map(fate)
            };
            assert_eq!(fates(3, 5), [gone, Fate::Stale, Fate::Kept]);
            assert_eq!(fates(5, 3), [gone, gone, Fate::Kept]);
        }
        let soft = marks(&[(names[0].soft().unwrap(), 9)]);
        let made_stale = tagged.get().made_stale();
        let noted = soft.fate(b"key", version(1), made_stale.get());
        assert_eq!(noted, Fate::Kept, "it says so itself");
        assert_eq!(soft.unmarked_from(b"key", tagged.get()), version(10));
    }

    #[test]
    fn the_digest_tells_marks_apart_and_not_how_they_came_about() {
        let [one, other] = [1, 2].map(|number| Name::namespace(&Namespace::of_database(number)));
        let digest = |marked: &[(&Name, u64)]| {
            let marked: Vec<_> = marked
                .iter()
                .map(|&(name, number)| (name.clone(), number))
                .collect();
            marks(&marked).digest()
        };
        let both = digest(&[(&one, 1), (&other, 2)]);
        assert_eq!(both, digest(&[(&other, 1), (&other, 2), (&one, 1)]));
        assert_ne!(both, digest(&[(&one, 2), (&other, 1)]));
        let mut fewer = marks(&[(one.clone(), 1), (other, 2)]);
        fewer.retain(|_, mark| mark.version == version(1));
        assert_eq!(
            (fewer.digest(), fewer.newest()),
            (digest(&[(&one, 1)]), version(1))
        );
        fewer.retain(|_, _| false);
        assert_eq!(fewer, Marks::default());
    }

    fn any_namespace() -> impl Strategy<Value = Namespace> {
        (0_u32..3).prop_map(Namespace::of_database)
    }

    proptest! {
        #[test]
        fn the_newest_mark_of_any_prefix_of_a_key_counts(
            marked in prop::collection::vec((any_namespace(), "[ab]{0,4}", 1_u64..50, any::<bool>()), 0..12),
            namespace in any_namespace(),
            key in "[ab]{1,6}",
        ) {
            let newest = |soft: bool| {
                let concerns = |one: &&(Namespace, String, u64, bool)| one.0 == namespace && key.starts_with(&one.1) && one.3 == soft;
                marked.iter().filter(concerns).map(|one| one.2 + 1).max().unwrap_or(0)
            };
            let named: Vec<_> = marked.iter().map(|(namespace, text, number, soft)| {
                let name = prefix(*namespace, text);
                (if *soft { name.soft().unwrap() } else { name }, *number)
            }).collect();
            let (marks, key) = (marks(&named), namespace.stored(key.as_bytes()));
            prop_assert_eq!(marks.kept_from(&key).get(), newest(false));
            prop_assert_eq!(marks.fresh_from(&key).get(), newest(true));
        }
    }
}
