//! Item metadata: memcached client flags, HTTP content type and encoding, protection from eviction,
//! the freshness deadline, and the type of a collection. These are returned as written. Invalidation tags ([`super::marks`])
//! are stored only as hashes.
//!
//! The store, batches and peer messages carry [`Attributes`] as opaque bytes, so an attribute added
//! by a later release passes through unchanged.
//!
//! ```text
//!  tag (1 byte), length (1 byte), bytes │ tag, length, bytes │ …
//! ```
//!
//! Limits: [`ATTRIBUTES_BYTES_MAX`] per item. What a client gives always leaves room for what a node
//! must note.

use std::borrow::Cow;

use super::write::{TooLarge, ValueIn};
use crate::bytes::Reader;
use crate::clock::{UnixMs, Version};
use crate::collections::Kind;
use crate::collections::patch::Head;
use crate::hash::{KeyHash, PARTITION_BITS, checksum};
use crate::namespace::Namespace;

/// Maximum encoded size of an item's attributes. The length must fit in one byte.
pub const ATTRIBUTES_BYTES_MAX: usize = u8::MAX as usize;

/// The longest content type.
pub const CONTENT_TYPE_BYTES_MAX: usize = 120;

/// The longest content encoding.
pub const CONTENT_ENCODING_BYTES_MAX: usize = 40;

const CLIENT_FLAGS: u8 = 1;
const CONTENT_TYPE: u8 = 2;
const CONTENT_ENCODING: u8 = 3;
const KEPT: u8 = 4;
const TAGS: u8 = 5;
const FRESH_UNTIL: u8 = 6;
const VALUE_VERSION: u8 = 7;
/// The length tells the two apart. Releases that know only the other one ignore this one, and leave
/// it out of backups, whose readers would refuse an unknown tag.
const SCRIPT_TIME: u8 = VALUE_VERSION;
const PRESUMED_LOCK: u8 = 8;
/// The value of [`PRESUMED_LOCK`] for a counter. It is empty for any other item.
const COUNTER: u8 = 1;
const COLLECTION: u8 = 9;

/// The type that marks a [patch of a string](crate::collections::pages). No item is stored with it. An
/// older release takes such a write for a patch whose base it lacks, and pulls the whole value.
const STRING_PATCH: u8 = 0;
/// A string with more attributes is not patched: its mark might displace what a node notes.
const PATCHED_BYTES_MAX: usize = 200;

/// The freshness deadline of a value made stale: in the past on every node, whatever its clock.
const LONG_AGO: UnixMs = UnixMs(0);

/// How many tags an item can have, if its content type and encoding leave room.
pub const TAGS_MAX: usize = 32;

/// How many tags fit beside any content type and encoding.
pub const TAGS_ALWAYS: usize = 10;

/// A tag and a length.
const HEAD_BYTES: usize = 2;

/// What the content type, the encoding and the tags may take together. The rest is for the client
/// flags, the freshness deadline, the type of a collection and two flags.
const DESCRIPTION_BYTES_MAX: usize =
    ATTRIBUTES_BYTES_MAX - 5 * HEAD_BYTES - size_of::<u32>() - size_of::<u64>() - size_of::<u8>();

const _: () = assert!(
    3 * HEAD_BYTES + CONTENT_TYPE_BYTES_MAX + CONTENT_ENCODING_BYTES_MAX + TAGS_ALWAYS * Tag::BYTES
        <= DESCRIPTION_BYTES_MAX
);

/// The attributes of an item; most have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes<'a>(&'a [u8]);

impl<'a> Attributes<'a> {
    /// No attributes.
    pub const NONE: Self = Self(&[]);

    /// Only the kept flag.
    pub const KEPT: Self = Self(&[KEPT, 0]);

    /// The flags of a kept item that looks like a lock.
    pub const PRESUMED_LOCK: Self = Self(&[KEPT, 0, PRESUMED_LOCK, 0]);

    /// The flags of a kept number with a TTL.
    pub const COUNTER: Self = Self(&[KEPT, 0, PRESUMED_LOCK, 1, COUNTER]);

    /// Wraps the output of [`Attributes::bytes`]. Oversized input yields no attributes.
    #[inline]
    pub fn of(bytes: &'a [u8]) -> Self {
        match bytes.len() {
            0..=ATTRIBUTES_BYTES_MAX => Self(bytes),
            _ => Self::NONE,
        }
    }

    /// Accepts bytes from a client, if they are attributes that this release could have made.
    pub fn checked(bytes: &'a [u8]) -> Option<Self> {
        let attributes = Self(bytes);
        // Both texts are sent to readers as header values.
        let is_text = |text: &[u8]| {
            !text
                .iter()
                .any(|&byte| byte.is_ascii_control() && byte != b'\t')
        };
        let (mut seen, mut length) = (0_u8, 0);
        for (tag, value) in attributes.each() {
            let is_valid = match tag {
                CLIENT_FLAGS => value.len() == size_of::<u32>(),
                CONTENT_TYPE => value.len() <= CONTENT_TYPE_BYTES_MAX && is_text(value),
                CONTENT_ENCODING => value.len() <= CONTENT_ENCODING_BYTES_MAX && is_text(value),
                KEPT => value.is_empty(),
                TAGS => value.len() % Tag::BYTES == 0 && value.len() <= TAGS_MAX * Tag::BYTES,
                FRESH_UNTIL => value.len() == size_of::<u64>(),
                _ => false,
            };
            if !is_valid || seen & 1 << tag != 0 {
                return None;
            }
            seen |= 1 << tag;
            length += HEAD_BYTES + value.len();
        }
        let fits = attributes.description_bytes() <= DESCRIPTION_BYTES_MAX;
        (length == bytes.len() && fits).then_some(attributes)
    }

    /// What the content type, the encoding and the tags take.
    fn description_bytes(self) -> usize {
        let describes = |(tag, _): &(u8, _)| [CONTENT_TYPE, CONTENT_ENCODING, TAGS].contains(tag);
        let parts = self.each().filter(describes);
        parts.map(|(_, value)| HEAD_BYTES + value.len()).sum()
    }

    /// A copy for another clock; `None` if there is no time to move.
    pub fn retimed(self, moved: impl FnOnce(UnixMs) -> UnixMs) -> Option<NewAttributes> {
        let until = self.fresh_until().filter(|&until| until != LONG_AGO)?;
        let mut new = NewAttributes::default().with_fresh_until(moved(until));
        new.push_all_but_freshness(self);
        Some(new)
    }

    /// The encoded form.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Whether there are no attributes.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The memcached client flags; 0 if unset.
    pub fn client_flags(self) -> u32 {
        let flags = self
            .find(CLIENT_FLAGS)
            .and_then(|flags| flags.try_into().ok());
        flags.map_or(0, u32::from_le_bytes)
    }

    /// Whether the item is to be kept from eviction, as a lock is.
    #[inline]
    pub fn is_kept(self) -> bool {
        !self.is_empty() && self.find(KEPT).is_some()
    }

    /// Whether the item's client has asked to keep it.
    pub fn asks_to_be_kept(self) -> bool {
        self.is_kept() && !self.is_presumed_lock()
    }

    /// Whether the item has the flags of [`Attributes::COUNTER`].
    pub fn is_counter(self) -> bool {
        !self.is_empty() && self.find(PRESUMED_LOCK) == Some(&[COUNTER])
    }

    /// The encoded attributes with `flags` in place of those that protect the item, if they fit.
    pub fn with_protection(self, flags: Attributes<'static>) -> Cow<'static, [u8]> {
        let mut others = NewAttributes::default();
        let is_other = |(tag, _): &(u8, _)| ![KEPT, PRESUMED_LOCK].contains(tag);
        (self.each().filter(is_other)).for_each(|(tag, value)| others.push(tag, value));
        match others.get().0 {
            [] => flags.0.into(),
            others if flags.0.len() + others.len() > ATTRIBUTES_BYTES_MAX => others.to_vec().into(),
            others => [flags.0, others].concat().into(),
        }
    }

    /// Whether the item looks like a lock or a counter, although its client did not ask to keep it.
    pub fn is_presumed_lock(self) -> bool {
        !self.is_empty() && self.find(PRESUMED_LOCK).is_some()
    }

    /// The encoded attributes of an item that is presumed to be a lock, if that flag fits.
    pub fn as_presumed_lock(self) -> Vec<u8> {
        self.with_flag(PRESUMED_LOCK)
    }

    /// The encoded attributes with or without the kept flag.
    pub fn with_kept(self, kept: bool) -> Vec<u8> {
        let mut at = 0;
        for (tag, value) in self.each() {
            let end = at + HEAD_BYTES + value.len();
            if tag == KEPT && !kept {
                return [&self.0[..at], &self.0[end..]].concat();
            }
            at = end;
        }
        match kept {
            true => self.with_flag(KEPT),
            false => self.0.to_vec(),
        }
    }

    fn with_flag(self, tag: u8) -> Vec<u8> {
        match self.find(tag).is_none() && self.0.len() + HEAD_BYTES <= ATTRIBUTES_BYTES_MAX {
            true => [&[tag, 0], self.0].concat(),
            false => self.0.to_vec(),
        }
    }

    /// The number of the value's type, unless it is a string. A new encoding takes a new number.
    #[inline]
    pub fn collection(self) -> Option<u8> {
        if self.is_empty() {
            return None;
        }
        Some(self.find(COLLECTION)?.first().copied().unwrap_or(0))
    }

    /// The kind of a collection, if this release knows it.
    pub(super) fn collection_kind(self) -> Option<Kind> {
        Kind::of_number(self.collection()?)
    }

    /// Whether the value is a hash, a list, a set or a sorted set.
    #[inline]
    pub fn is_collection(self) -> bool {
        self.collection().is_some()
    }

    /// Whether the value is a set or a sorted set.
    #[inline]
    pub fn is_set(self) -> bool {
        matches!(
            self.collection().and_then(Kind::of_number),
            Some(Kind::Set | Kind::SortedSet)
        )
    }

    /// The head of the item's value, if that is a [patch](crate::collections::patch).
    #[inline]
    pub fn patch(self, value: &[u8]) -> Option<Head> {
        match self.is_empty() {
            true => None,
            false => Head::of(value).filter(|_| self.is_collection()),
        }
    }

    /// The size of the item's value, or of the one that it stands for.
    #[inline]
    pub fn size_of(self, value: &[u8]) -> usize {
        self.patch(value).map_or(value.len(), |head| head.size)
    }

    /// Whether the value is a [patch of a string](crate::collections::pages), or its stub.
    #[inline]
    pub fn is_string_patch(self) -> bool {
        self.collection() == Some(STRING_PATCH)
    }

    /// Whether the value is a string that may be patched. Disputes of kept values need them whole.
    pub fn allow_string_patch(self) -> bool {
        let is_lock = self.is_kept() || self.is_presumed_lock();
        !self.is_collection() && !is_lock && self.0.len() <= PATCHED_BYTES_MAX
    }

    /// The encoded attributes of a patch of this item's string.
    pub fn with_patch_mark(self) -> Vec<u8> {
        match self.is_string_patch() {
            true => self.0.to_vec(),
            false => [&[COLLECTION, 1, STRING_PATCH], self.0].concat(),
        }
    }

    /// The encoded attributes of the string that a patch results in.
    pub fn without_patch_mark(self) -> Vec<u8> {
        let mut new = NewAttributes::default();
        let others = self.each().filter(|(tag, _)| *tag != COLLECTION);
        others.for_each(|(tag, value)| new.push(tag, value));
        new.get().bytes().to_vec()
    }

    /// The encoded attributes of a collection that is made from this item's value.
    pub fn as_collection(self, kind: u8) -> Vec<u8> {
        let derived = self.derived(&[COLLECTION, 1, kind]);
        match self.is_presumed_lock() && self.collection() == Some(kind) {
            true => Attributes::of(&derived)
                .with_protection(Attributes::PRESUMED_LOCK)
                .into_owned(),
            false => derived,
        }
    }

    /// The encoded attributes for a backup: those that [`Attributes::checked`] accepts, and any of a
    /// later release.
    pub fn for_backup(self) -> Vec<u8> {
        self.derived(&[])
    }

    /// `first`, and then the attributes that a client gave, without those that a node has noted.
    fn derived(self, first: &[u8]) -> Vec<u8> {
        let is_given = |tag| match tag {
            COLLECTION | VALUE_VERSION | PRESUMED_LOCK => false,
            KEPT => !self.is_presumed_lock(),
            _ => true,
        };
        let mut bytes = first.to_vec();
        for (tag, value) in self.each().filter(|(tag, _)| is_given(*tag)) {
            bytes.extend([tag, value.len() as u8]);
            bytes.extend_from_slice(value);
        }
        bytes
    }

    /// The media type of the value (RFC 9110 section 8.3).
    pub fn content_type(self) -> Option<&'a [u8]> {
        self.find(CONTENT_TYPE)
    }

    /// The content encoding (RFC 9110 section 8.4).
    pub fn content_encoding(self) -> Option<&'a [u8]> {
        self.find(CONTENT_ENCODING)
    }

    /// The item's invalidation tags.
    pub fn tags(self) -> impl Iterator<Item = Tag> {
        let (tags, _) = self.find(TAGS).unwrap_or_default().as_chunks();
        tags.iter().copied().map(Tag)
    }

    /// When the value becomes stale, if that is before it expires.
    #[inline]
    pub fn fresh_until(self) -> Option<UnixMs> {
        if self.is_empty() {
            return None;
        }
        let until = self.find(FRESH_UNTIL)?.try_into().ok()?;
        Some(UnixMs(u64::from_le_bytes(until)))
    }

    /// The version that wrote `value`, if it was noted when only the expiry changed.
    #[inline]
    pub fn value_version(self, value: &[u8]) -> Option<Version> {
        if self.is_empty() {
            return None;
        }
        let (version, checksum) = self.find(VALUE_VERSION)?.split_first_chunk()?;
        // A release that does not know the attribute passes it on to a changed value.
        Version::new(u64::from_le_bytes(*version)).filter(|_| checksum == checksum_of(value))
    }

    /// A copy that notes the version that wrote `value`, unless the other attributes leave no room.
    pub fn with_value_version(self, version: Version, value: &[u8]) -> NewAttributes {
        let mut new = self.for_another_value();
        let noted = [&version.get().to_le_bytes()[..], &checksum_of(value)].concat();
        new.push(VALUE_VERSION, &noted);
        new
    }

    /// The latest TIME that the scripts which wrote the item have seen, in Unix microseconds.
    pub fn script_time(self) -> Option<u64> {
        Some(u64::from_le_bytes(self.find(SCRIPT_TIME)?.try_into().ok()?))
    }

    /// A copy that notes [`Attributes::script_time`], unless the other attributes leave no room.
    pub fn with_script_time(self, unix_micros: u64) -> NewAttributes {
        let mut new = self.for_another_value();
        new.push(SCRIPT_TIME, &unix_micros.to_le_bytes());
        new
    }

    /// A copy for a value that is made from this one.
    pub fn for_another_value(self) -> NewAttributes {
        let mut new = NewAttributes::default();
        if self.find(VALUE_VERSION).is_none() {
            new.bytes[..self.0.len()].copy_from_slice(self.0);
            new.len = self.0.len();
        } else {
            let others = self.each().filter(|(tag, _)| *tag != VALUE_VERSION);
            others.for_each(|(tag, value)| new.push(tag, value));
        }
        new
    }

    /// A copy for a new expiry. Drops the freshness deadline, unless the value was made stale.
    pub fn for_another_life(self) -> NewAttributes {
        let mut new = NewAttributes::default();
        match self.fresh_until() {
            Some(until) if until != LONG_AGO => new.push_all_but_freshness(self),
            _ => {
                new.bytes[..self.0.len()].copy_from_slice(self.0);
                new.len = self.0.len();
            }
        }
        new
    }

    /// A copy that flags the value as stale.
    pub fn made_stale(self) -> NewAttributes {
        let mut new = NewAttributes::default().with_fresh_until(LONG_AGO);
        new.push_all_but_freshness(self.for_another_value().get());
        new
    }

    /// Whether these attributes came from [`Attributes::made_stale`].
    pub fn is_made_stale(self) -> bool {
        self.fresh_until() == Some(LONG_AGO)
    }

    fn find(self, sought: u8) -> Option<&'a [u8]> {
        let found = self.each().find(|(tag, _)| *tag == sought);
        found.map(|(_, value)| value)
    }

    /// Iterates over (tag, value) pairs, stopping at malformed input.
    fn each(self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || {
            let tag = reader.u8().ok()?;
            let length = reader.u8().ok()?;
            Some((tag, reader.take(usize::from(length)).ok()?))
        })
    }
}

fn checksum_of(value: &[u8]) -> [u8; 4] {
    (checksum(value) as u32).to_le_bytes()
}

/// An item's tag: a truncated hash of its text and namespace. Collisions are rare, and only
/// invalidate an item early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag(pub(crate) [u8; Tag::BYTES]);

impl Tag {
    /// The stored size of a tag.
    pub const BYTES: usize = 6;

    /// The tag of this text in a namespace. Items match it by [`Tag::identity`].
    pub fn of(namespace: &Namespace, text: &[u8]) -> Self {
        let [a, b, c, d, e, f, ..] = KeyHash::of(&namespace.stored(text)).0.to_be_bytes();
        Self([a, b, c, d, e, f])
    }

    /// The 36 bits by which a tag matches, at the top of a word. The other 12 follow the
    /// [placement](crate::hash::Placement) of the cluster that first stored the item.
    pub(super) fn identity(self) -> u64 {
        let [a, b, c, d, e, f] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, 0, 0]) << PARTITION_BITS
    }
}

/// A builder for [`Attributes`]. Set each attribute at most once.
#[derive(Clone, Copy, Debug)]
pub struct NewAttributes {
    bytes: [u8; ATTRIBUTES_BYTES_MAX],
    len: usize,
}

impl Default for NewAttributes {
    fn default() -> Self {
        Self {
            bytes: [0; ATTRIBUTES_BYTES_MAX],
            len: 0,
        }
    }
}

impl NewAttributes {
    /// Sets the memcached client flags; 0 is not stored.
    #[must_use]
    pub fn with_client_flags(mut self, flags: u32) -> Self {
        if flags != 0 {
            self.push(CLIENT_FLAGS, &flags.to_le_bytes());
        }
        self
    }

    /// Protects the item from eviction, if the shard has room to keep it.
    #[must_use]
    pub fn kept(mut self) -> Self {
        self.push(KEPT, &[]);
        self
    }

    /// Sets when the value becomes stale, ahead of its expiry.
    #[must_use]
    pub fn with_fresh_until(mut self, until: UnixMs) -> Self {
        self.push(FRESH_UNTIL, &until.0.to_le_bytes());
        self
    }

    /// Sets the media type.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] beyond [`CONTENT_TYPE_BYTES_MAX`].
    pub fn with_content_type(self, content_type: &[u8]) -> Result<Self, TooLarge> {
        self.with(CONTENT_TYPE, content_type, CONTENT_TYPE_BYTES_MAX)
    }

    /// Sets the content encoding.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] beyond [`CONTENT_ENCODING_BYTES_MAX`].
    pub fn with_content_encoding(self, encoding: &[u8]) -> Result<Self, TooLarge> {
        self.with(CONTENT_ENCODING, encoding, CONTENT_ENCODING_BYTES_MAX)
    }

    /// Sets the tags. Marking any of them invalidates the item.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] beyond [`TAGS_MAX`], or beyond what the content type and encoding leave.
    pub fn with_tags(self, tags: &[Tag]) -> Result<Self, TooLarge> {
        let bytes: Vec<u8> = tags.iter().flat_map(|tag| tag.0).collect();
        match tags {
            [] => Ok(self),
            _ => self.with(TAGS, &bytes, TAGS_MAX * Tag::BYTES),
        }
    }

    fn with(mut self, tag: u8, value: &[u8], bytes_max: usize) -> Result<Self, TooLarge> {
        let left =
            DESCRIPTION_BYTES_MAX.saturating_sub(self.get().description_bytes() + HEAD_BYTES);
        let (bytes, bytes_max) = (value.len(), bytes_max.min(left));
        if bytes > bytes_max {
            return Err(TooLarge { bytes, bytes_max });
        }
        self.push(tag, value);
        Ok(self)
    }

    fn push_all_but_freshness(&mut self, others: Attributes<'_>) {
        let others = others.each().filter(|(tag, _)| *tag != FRESH_UNTIL);
        others.for_each(|(tag, value)| self.push(tag, value));
    }

    /// Appends an attribute. It always fits if all attributes are within their limits.
    fn push(&mut self, tag: u8, value: &[u8]) {
        let end = self.len + HEAD_BYTES + value.len();
        if let Some(place) = self.bytes.get_mut(self.len..end) {
            place[..HEAD_BYTES].copy_from_slice(&[tag, value.len() as u8]);
            place[HEAD_BYTES..].copy_from_slice(value);
            self.len = end;
        }
    }

    /// A read-only view.
    pub fn get(&self) -> Attributes<'_> {
        Attributes(&self.bytes[..self.len])
    }

    /// The attributes in the form a put command takes; `None` if empty.
    pub fn to_put(&self) -> Option<ValueIn<'_>> {
        (self.len > 0).then(|| ValueIn::Bytes(&self.bytes[..self.len]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_noted_version_holds_only_for_its_value() {
        let version = Version::ZERO.next();
        let noted = Attributes::KEPT.with_value_version(version, b"value");
        assert_eq!(noted.get().value_version(b"value"), Some(version));
        assert_eq!(
            noted
                .get()
                .value_version(b"value, appended by an older release"),
            None
        );
        assert_eq!(noted.get().for_another_value().get(), Attributes::KEPT);
    }

    #[test]
    fn attributes_come_back_as_they_were_given_however_long() {
        let content_type = [b't'; CONTENT_TYPE_BYTES_MAX];
        let encoding = [b'e'; CONTENT_ENCODING_BYTES_MAX];
        let new = NewAttributes::default()
            .with_client_flags(u32::MAX)
            .kept()
            .with_fresh_until(UnixMs(u64::MAX))
            .with_content_type(&content_type)
            .and_then(|new| new.with_content_encoding(&encoding))
            .unwrap();
        let carried = Attributes::of(new.get().bytes());
        assert_eq!(carried.client_flags(), u32::MAX);
        assert_eq!(carried.fresh_until(), Some(UnixMs(u64::MAX)));
        assert!(carried.is_kept());
        assert_eq!(carried.content_type(), Some(&content_type[..]));
        assert_eq!(carried.content_encoding(), Some(&encoding[..]));
    }

    #[test]
    fn another_life_leaves_all_but_when_the_value_became_stale() {
        let plain = NewAttributes::default().with_client_flags(7);
        let stale = plain.with_fresh_until(UnixMs(9));
        for attributes in [plain, stale] {
            let renewed = attributes.get().for_another_life();
            assert_eq!(renewed.get(), plain.get());
            let made_stale = attributes.get().made_stale();
            assert!(made_stale.get().is_made_stale() && !attributes.get().is_made_stale());
            assert_eq!(made_stale.get().client_flags(), 7);
            let touched = made_stale.get().for_another_life();
            assert_eq!(touched.get(), made_stale.get());
        }
        let unknown = Attributes::of(b"\xc8\x01x?");
        assert_eq!(unknown.for_another_life().get(), unknown);
    }

    #[test]
    fn an_attribute_that_is_too_long_is_refused() {
        let content_type = [b't'; CONTENT_TYPE_BYTES_MAX + 1];
        let refused = NewAttributes::default().with_content_type(&content_type);
        assert_eq!(refused.unwrap_err().bytes_max, CONTENT_TYPE_BYTES_MAX);
    }

    #[test]
    fn what_says_nothing_takes_nothing() {
        let new = NewAttributes::default().with_client_flags(0);
        assert!(new.get().is_empty() && new.to_put().is_none());
        assert_eq!(Attributes::NONE.client_flags(), 0);
        assert_eq!(Attributes::NONE.content_type(), None);
        assert!(Attributes::KEPT.is_kept() && !Attributes::NONE.is_kept());
    }

    #[test]
    fn an_attribute_of_a_later_release_is_passed_over() {
        let mut bytes = vec![200, 3, 1, 2, 3];
        let known = NewAttributes::default().with_client_flags(7);
        bytes.extend_from_slice(known.get().bytes());
        assert_eq!(Attributes::of(&bytes).client_flags(), 7);
    }

    proptest! {
        #[test]
        fn nonsense_is_read_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let attributes = Attributes::of(&bytes);
            let _ = (attributes.client_flags(), attributes.content_type());
            let _ = attributes.for_another_life();
        }
    }
}
