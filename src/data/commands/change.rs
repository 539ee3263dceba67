//! Conditional changes of one key: their preconditions and resulting values. These are pure
//! functions; the coordinator makes the read-modify-write atomic.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use super::lease::LeaseToken;
use super::{Consistency, Event, Events, Outcome, Transact};
use crate::bytes::decimal;
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::Rope;
use crate::collections::pages::{Base, PagedString};
use crate::collections::patch::referred_key;
use crate::store::{Attributes, NewAttributes, ValueIn};

/// The precondition for a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Any,
    /// The key holds no value.
    Absent,
    /// The key holds a value.
    Present,
    /// The key holds the value of this version.
    Version(Version),
    /// The key is unchanged since this lease was granted.
    Lease(LeaseToken),
    /// The key's newest item is a value that has expired.
    Expired,
}

/// A read-modify-write operation. `V` is the value's representation. A value derived from the
/// current one inherits its attributes.
#[derive(Debug)]
pub enum Change<V> {
    Put {
        value: V,
        /// See [`NewAttributes::to_put`](crate::store::NewAttributes::to_put).
        attributes: Option<V>,
        /// `None` for never.
        expires_at: Option<UnixMs>,
    },
    Delete,
    /// Appends to the value, creating it if absent.
    Append(V),
    /// Prepends to the value, creating it if absent.
    Prepend(V),
    /// Appends or prepends a part with this content encoding, unless the value has another.
    Extend {
        part: V,
        /// Empty for none.
        encoding: V,
        at_front: bool,
    },
    Add(Addition),
    /// Sets only the expiry. The value is fresh until then, unless it was made stale.
    Touch {
        /// `None` for never.
        expires_at: Option<UnixMs>,
    },
    /// Keeps the value but flags it as stale.
    Stale {
        /// The new expiry: `None` leaves it unchanged, `Some(None)` removes it.
        expires_at: Option<Option<UnixMs>>,
    },
    /// Protocol-specific logic, for changes that the other variants cannot express.
    Decided(Arc<dyn Decide>),
    /// Changes several keys at once. The command's key is their [record](super::transaction::record_key).
    Transaction(Arc<dyn Transact>),
}

/// Computes a key's new state. Runs on the core that owns the key, possibly more than once; the
/// last result counts.
pub trait Decide: fmt::Debug + Send + Sync {
    /// Returns the key's new state given `present`, or the reason it stays unchanged. `now` is the
    /// time of this decision, which may be well after the request arrived.
    fn decide(&self, present: Option<Present<'_>>, now: UnixMs)
    -> Result<Made<'static>, Unchanged>;

    fn inputs(&self) -> Inputs {
        Inputs::ALL
    }

    /// Whether the decision that has just been made took long. The changes queued behind it then
    /// wait for another write, so that the core can serve others in between.
    fn was_slow(&self) -> bool {
        false
    }

    /// Appends the input of [`ReadChange`](super::ReadChange), so that an owner can decide in place of
    /// a node that lacks the elements. Returns false if that is not possible.
    fn delegate(&self, _request: &mut Vec<u8>) -> bool {
        false
    }

    /// On that owner: appends what the decision has left besides its write, such as a reply.
    fn report(&self, _report: &mut Vec<u8>) {}

    /// Takes over the owner's decision, unless its write must not be made after all.
    fn adopt(&self, _report: &[u8]) -> Result<(), Unchanged> {
        Err(Unchanged::Unmet)
    }
}

/// What a change needs for its decision.
#[derive(Clone, Copy, Debug)]
pub struct Inputs {
    /// Whether [`Present::version`] must be that of a stored item. If not, it can share a write with the changes
    /// queued before it. It then sees a version that no client knows yet, and that is final only if it writes.
    pub version: bool,
    /// Whether the [stub](Present::is_stub) of a collection is too little.
    pub elements: bool,
    /// Whether it is likely to need only parts of a large string. It then gets [`Present::base`], and
    /// may meet a patch or a stub in place of the string.
    pub parts: bool,
    /// Whether a node that lacks such a string should get only its stub, and have an owner decide.
    pub stub: bool,
    /// The level of the read that it stands for, if any. It then counts as no conditional write.
    pub read_level: Option<Consistency>,
    /// Whether it never writes, so that a promise would only hold up other nodes.
    pub only_looks: bool,
}

impl Inputs {
    pub const ALL: Self = Self {
        version: true,
        ..Self::on_parts(false)
    };
    pub const STRING: Self = Self {
        elements: false,
        ..Self::on_parts(false)
    };

    /// The value without its version.
    pub const fn on_parts(parts: bool) -> Self {
        Self {
            version: false,
            elements: true,
            parts,
            stub: parts,
            read_level: None,
            only_looks: false,
        }
    }
}

/// An increment or decrement of a decimal value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addition {
    /// Negative to subtract.
    pub by: i128,
    pub min: i128,
    pub max: i128,
    /// What to do with a sum that is not within `min..=max`.
    pub beyond: Beyond,
    /// The value for an absent key; `None` leaves it absent.
    pub initial: Option<i128>,
    /// The expiry of a key created from `initial`.
    pub expires_at: Option<UnixMs>,
}

/// What to do with a sum that is out of bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beyond {
    /// Change nothing.
    Refuse,
    /// Stop at the bound.
    Clamp,
    /// Wrap around to the other bound.
    Wrap,
}

/// A key's current value.
#[derive(Clone, Copy, Debug)]
pub struct Present<'a> {
    pub version: Version,
    /// `None` for a value that is not stored yet.
    pub origin: Option<Origin>,
    /// May be empty unless [`Change::needs_value`] is true.
    pub value: &'a [u8],
    /// The elements, if `value` is the stub of a rope on this core.
    pub rope: Option<&'a Rope>,
    /// The stored string, if the change may make a patch of it. `value` is that string, or a patch of it.
    pub base: Option<Base<'a>>,
    /// Like `value`, but the kept flag is always there.
    pub attributes: Attributes<'a>,
    pub expires_at: Option<UnixMs>,
}

impl<'a> Present<'a> {
    /// The string, unless this is a collection or a stub.
    pub fn string(&self) -> Option<PagedString<'a>> {
        match self.base {
            _ if !self.attributes.is_collection() => Some(PagedString::flat(self.value)),
            Some(base) => Some(PagedString::patched(base.bytes, self.value)),
            None => None,
        }
    }

    /// The item for a change that makes no first patch of a string, unless it `works_on_parts`.
    #[inline]
    #[must_use]
    pub fn for_change(self, works_on_parts: impl FnOnce() -> bool) -> Self {
        let base = (self.base).filter(|_| self.attributes.is_string_patch() || works_on_parts());
        Self { base, ..self }
    }

    /// The same string as a patch, if it has a base.
    pub fn as_patch(&self) -> Option<Made<'static>> {
        let base = self.base?;
        let patch = match self.attributes.is_string_patch() {
            true => self.value.to_vec(),
            false => base.stub().to_vec(),
        };
        Some(Made {
            value: Some(patch.into()),
            attributes: self.attributes.with_patch_mark().into(),
            expires_at: self.expires_at,
            ..Made::default()
        })
    }

    /// A copy of the string in one piece. `None` for a collection or a stub.
    pub fn flat_copy(self) -> Option<Made<'static>> {
        Some(Made {
            value: Some(self.string()?.whole().into_owned().into()),
            attributes: self.attributes.without_patch_mark().into(),
            expires_at: self.expires_at,
            ..Made::default()
        })
    }

    /// The size of the value; of a rope or its stub, that of the flat form.
    #[inline]
    pub fn size(&self) -> usize {
        self.attributes.size_of(self.value)
    }

    /// Whether this is a collection or a string whose contents are on another core or node.
    #[inline]
    pub fn is_stub(&self) -> bool {
        self.rope.is_none() && self.base.is_none() && self.attributes.patch(self.value).is_some()
    }

    /// The same value with a new expiry. It is fresh until then, unless it was made stale.
    pub fn touched(&self, expires_at: Option<UnixMs>) -> Made<'static> {
        let event = match expires_at {
            Some(_) => Some(Event::Expire),
            None => self.expires_at.map(|_| Event::Persist),
        };
        Made {
            events: Events::of(event),
            ..self.with(self.attributes.for_another_life(), expires_at)
        }
    }

    fn with(&self, attributes: NewAttributes, expires_at: Option<UnixMs>) -> Made<'static> {
        if let Some(patch) = self.as_patch() {
            return Made {
                attributes: attributes.get().with_patch_mark().into(),
                expires_at,
                ..patch
            };
        }
        Made {
            value: Some(Cow::Owned(self.value.to_vec())),
            attributes: Cow::Owned(attributes.get().bytes().to_vec()),
            expires_at,
            ..Made::default()
        }
    }
}

/// A key's new state. The default is a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Made<'a> {
    /// `None` deletes the key. What is made of a rope may be a [patch](crate::collections::patch).
    pub value: Option<Cow<'a, [u8]>>,
    pub attributes: Cow<'a, [u8]>,
    pub expires_at: Option<UnixMs>,
    /// The sum, the new length of a value that was extended, or 0 for a delete that found nothing.
    pub number: Option<i128>,
    /// What listeners hear once it is committed.
    pub events: Events,
}

impl Made<'_> {
    /// The memory that its item takes, if it is a [reference](crate::collections::patch).
    pub fn referred_bytes(&self) -> Option<usize> {
        let value = self.value.as_deref()?;
        let head = Attributes::of(&self.attributes).patch(value)?;
        referred_key(value).map(|_| head.size)
    }

    /// Adds an event, and `del` behind it if the write has left a collection empty.
    #[must_use]
    pub fn announcing(mut self, event: Event) -> Self {
        self.events.push(event);
        if self.value.is_none() && !matches!(event, Event::Del | Event::RenameFrom) {
            self.events.push(Event::Del);
        }
        self
    }

    /// Gives the write of one command its `event`, unless it has some. A new expiry that has
    /// passed counts as a delete.
    #[inline]
    #[must_use]
    pub fn or_announcing(mut self, event: Option<Event>, now: UnixMs) -> Self {
        if self.expires_at.is_some_and(|at| at <= now) && self.events.iter().eq([Event::Expire]) {
            self.events = Events::of(Some(Event::Del));
        }
        match event {
            Some(event) if self.events.is_empty() => self.announcing(event),
            _ => self,
        }
    }

    /// The key's value once this is written under `version`.
    pub fn present(&self, version: Version, now: UnixMs) -> Option<Present<'_>> {
        let is_current = self.expires_at.is_none_or(|at| at > now);
        Some(Present {
            version,
            origin: None,
            value: self.value.as_deref().filter(|_| is_current)?,
            rope: None,
            base: None,
            attributes: Attributes::of(&self.attributes),
            expires_at: self.expires_at,
        })
    }

    /// The value, if it is a patch.
    #[inline]
    pub fn patch(&self) -> Option<&[u8]> {
        let value = self.value.as_deref()?;
        Attributes::of(&self.attributes).patch(value).map(|_| value)
    }

    /// Whether the value is a patch of a string.
    #[inline]
    pub fn is_string_patch(&self) -> bool {
        Attributes::of(&self.attributes).is_string_patch()
    }

    pub fn into_owned(self) -> Made<'static> {
        Made {
            value: self.value.map(|value| Cow::Owned(value.into_owned())),
            attributes: Cow::Owned(self.attributes.into_owned()),
            expires_at: self.expires_at,
            number: self.number,
            events: self.events,
        }
    }
}

/// Why a change was not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unchanged {
    /// The condition is not met.
    Unmet,
    /// The value is not a number, or the sum is out of bounds. For [`Change::Extend`], the value has another encoding.
    NotANumber,
    /// The change needs a string, and the value is a collection.
    WrongType,
    /// See [`Outcome::PutOff`].
    PutOff,
}

impl Unchanged {
    /// Converts to an outcome. `present` is the version of the key's current value.
    pub fn outcome<W>(self, present: Option<Version>) -> Outcome<W> {
        match self {
            Self::Unmet => Outcome::Unmet { present },
            Self::NotANumber => Outcome::NotANumber,
            Self::WrongType => Outcome::WrongType,
            Self::PutOff => Outcome::PutOff,
        }
    }
}

impl<V> Change<V> {
    /// The outcome of a change that was made under this version; `number` is [`Made::number`].
    pub fn outcome<W>(&self, version: Version, number: Option<i128>) -> Outcome<W> {
        match (self, number) {
            (Self::Delete, None) => Outcome::Deleted(version),
            (Self::Delete, Some(_)) => Outcome::Unmet { present: None },
            (_, Some(number)) => Outcome::Counted { version, number },
            _ => Outcome::Stored(version),
        }
    }

    /// Whether the change depends on the current value, not just its existence.
    pub fn needs_value(&self) -> bool {
        !matches!(self, Self::Put { .. } | Self::Delete)
    }

    /// Whether the change, under this condition, needs [the version of a stored item](Inputs::version).
    pub fn needs_version(&self, condition: Condition) -> bool {
        matches!(condition, Condition::Lease(_) | Condition::Expired) || self.inputs().version
    }

    /// Whether the change cannot be made of this item.
    #[inline]
    pub fn lacks_elements(&self, present: Option<Present<'_>>) -> bool {
        let Some(present) = present.filter(|it| !it.attributes.is_empty()) else {
            return false;
        };
        let may_flatten = || present.base.is_some() && present.size() <= FLATTENED_BYTES_MAX;
        present.is_stub() && self.inputs().elements
            || present.attributes.is_string_patch() && self.needs_flat() && !may_flatten()
    }

    /// Whether the change needs a string in one piece, and cannot do with its patch.
    fn needs_flat(&self) -> bool {
        match self {
            Self::Decided(decides) => !decides.inputs().parts,
            Self::Append(_) | Self::Prepend(_) | Self::Extend { .. } | Self::Add(_) => true,
            _ => false,
        }
    }

    #[inline]
    pub fn inputs(&self) -> Inputs {
        match self {
            Self::Decided(decides) => decides.inputs(),
            other => Inputs {
                elements: false,
                ..Inputs::on_parts(matches!(other, Self::Touch { .. }))
            },
        }
    }

    /// See [`Decide::was_slow`].
    pub fn was_slow(&self) -> bool {
        matches!(self, Self::Decided(decides) if decides.was_slow())
    }

    /// Converts the values to another representation.
    pub fn map<'a, W>(&'a self, mut value_of: impl FnMut(&'a V) -> W) -> Change<W> {
        match self {
            Self::Put {
                value,
                attributes,
                expires_at,
            } => Change::Put {
                value: value_of(value),
                attributes: attributes.as_ref().map(value_of),
                expires_at: *expires_at,
            },
            Self::Delete => Change::Delete,
            Self::Append(value) => Change::Append(value_of(value)),
            Self::Prepend(value) => Change::Prepend(value_of(value)),
            Self::Extend {
                part,
                encoding,
                at_front,
            } => Change::Extend {
                part: value_of(part),
                encoding: value_of(encoding),
                at_front: *at_front,
            },
            Self::Add(addition) => Change::Add(*addition),
            Self::Touch { expires_at } => Change::Touch {
                expires_at: *expires_at,
            },
            Self::Stale { expires_at } => Change::Stale {
                expires_at: *expires_at,
            },
            Self::Decided(decides) => Change::Decided(Arc::clone(decides)),
            Self::Transaction(it) => Change::Transaction(Arc::clone(it)),
        }
    }
}

impl Change<ValueIn<'_>> {
    /// Returns the key's new state given `present`, or the reason it stays unchanged.
    pub fn make(
        &self,
        condition: Condition,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'_>, Unchanged> {
        if let Some(patched) =
            present.filter(|it| it.base.is_some() && it.attributes.is_string_patch())
            && self.needs_flat()
            && let Some(flat) = patched.flat_copy()
        {
            return self.make(condition, flat.present(patched.version, now), now);
        }
        let present = present.map(|it| it.for_change(|| self.inputs().parts));
        if let (Self::Delete, Condition::Present, None) = (self, condition, present) {
            // The tombstone is written anyway: an owner outside the quorum may still have a value,
            // and a lease holder may be computing one.
            return Ok(Made {
                number: Some(0),
                ..Made::default()
            });
        }
        let is_met = match condition {
            Condition::Any => true,
            Condition::Absent => present.is_none(),
            Condition::Present => present.is_some(),
            Condition::Version(version) => present.is_some_and(|known| known.version == version),
            // The coordinator has checked these, which requires seeing items that are not present.
            Condition::Lease(_) | Condition::Expired => true,
        };
        if !is_met {
            return Err(Unchanged::Unmet);
        }
        let expires_at = present.and_then(|known| known.expires_at);
        let joined = |parts: [&[u8]; 2]| {
            let value = parts.concat();
            Made {
                number: Some(value.len() as i128),
                value: Some(Cow::Owned(value)),
                attributes: carried(present),
                expires_at,
                events: Events::of(Some(Event::Append)),
            }
        };
        let before = present.map_or(&[][..], |known| known.value);
        match self {
            Self::Put {
                value,
                attributes,
                expires_at,
            } => {
                let (value, given) = (
                    value.bytes(),
                    attributes.as_ref().map_or(&[][..], ValueIn::bytes),
                );
                let attributes = match looks_like_lock(value, condition, present) {
                    true if !Attributes::of(given).is_kept()
                        && !Attributes::of(given).is_collection() =>
                    {
                        Cow::Owned(Attributes::of(given).as_presumed_lock())
                    }
                    _ => Cow::Borrowed(given),
                };
                Ok(Made {
                    value: Some(Cow::Borrowed(value)),
                    attributes,
                    expires_at: *expires_at,
                    number: None,
                    events: Events::of_put(expires_at.is_some()),
                })
            }
            Self::Delete => Ok(Made {
                // A plain delete has its event even if the key was missing, and also when it is queued.
                events: Events::of(
                    (present.is_some() || condition == Condition::Any).then_some(Event::Del),
                ),
                ..Made::default()
            }),
            Self::Append(_) | Self::Prepend(_) | Self::Extend { .. } if is_collection(present) => {
                Err(Unchanged::WrongType)
            }
            Self::Append(value) => Ok(joined([before, value.bytes()])),
            Self::Prepend(value) => Ok(joined([value.bytes(), before])),
            Self::Extend {
                part,
                encoding,
                at_front,
            } => {
                let part = part.bytes();
                let attributes = extended_attributes(present, part, encoding.bytes())?;
                let parts = if *at_front {
                    [part, before]
                } else {
                    [before, part]
                };
                Ok(Made {
                    attributes,
                    ..joined(parts)
                })
            }
            Self::Add(addition) => addition.make(present),
            Self::Decided(decides) => decides.decide(present, now),
            // It is no change of one key.
            Self::Transaction(_) => Err(Unchanged::Unmet),
            Self::Touch { expires_at } => {
                let touched = present.ok_or(Unchanged::Unmet)?.touched(*expires_at);
                Ok(touched.or_announcing(None, now))
            }
            Self::Stale { expires_at: other } => {
                let known = present.ok_or(Unchanged::Unmet)?;
                Ok(known.with(known.attributes.made_stale(), other.unwrap_or(expires_at)))
            }
        }
    }
}

/// Up to this size, a copy of a patched string costs less than waiting for the patch to be stored.
const FLATTENED_BYTES_MAX: usize = 256 << 10;

/// The longest value that is taken for a lock.
pub const LOCK_BYTES_MAX: usize = 256;

/// Whether a put takes a lock, as memcached's `add` and SETNX do, or extends one, as `cas` does.
fn looks_like_lock(value: &[u8], condition: Condition, present: Option<Present<'_>>) -> bool {
    value.len() <= LOCK_BYTES_MAX
        && match condition {
            Condition::Absent => true,
            Condition::Present | Condition::Version(_) => {
                present.is_some_and(|known| known.attributes.is_kept())
            }
            Condition::Any | Condition::Lease(_) | Condition::Expired => false,
        }
}

fn is_collection(present: Option<Present<'_>>) -> bool {
    present.is_some_and(|known| known.attributes.is_collection())
}

/// The attributes that a new value inherits from the current one.
fn carried(present: Option<Present<'_>>) -> Cow<'static, [u8]> {
    let attributes = present.map_or(Attributes::NONE, |known| known.attributes);
    match attributes.is_empty() {
        true => Cow::Borrowed(&[]),
        false => Cow::Owned(attributes.for_another_value().get().bytes().to_vec()),
    }
}

/// The attributes of a value that gains `part`. A new value takes the part's encoding.
fn extended_attributes(
    present: Option<Present<'_>>,
    part: &[u8],
    encoding: &[u8],
) -> Result<Cow<'static, [u8]>, Unchanged> {
    let given = coding(encoding);
    let Some(known) = present else {
        let encoded = given.and_then(|it| NewAttributes::default().with_content_encoding(it).ok());
        return Ok(encoded.map_or(Cow::default(), |it| it.get().bytes().to_vec().into()));
    };
    let fits = match (known.attributes.content_encoding().and_then(coding), given) {
        (None, None) => true,
        (Some(stored), Some(given)) => stored.eq_ignore_ascii_case(given),
        (Some(stored), None) => has_signature(part, stored),
        (None, Some(given)) => known.value.is_empty() || has_signature(known.value, given),
    };
    match fits || part.is_empty() {
        true => Ok(carried(present)),
        false => Err(Unchanged::NotANumber),
    }
}

/// `None` unless a content encoding names a way to compress or encrypt. Some clients put their charset or `binary` there.
fn coding(encoding: &[u8]) -> Option<&[u8]> {
    const CODINGS: [&str; 14] = [
        "gzip",
        "deflate",
        "br",
        "zstd",
        "compress",
        "dcb",
        "dcz",
        "aes128gcm",
        "exi",
        "bzip2",
        "lz4",
        "lzma",
        "snappy",
        "xz",
    ];
    // RFC 9110 section 8.4.1
    let encoding = match encoding {
        [b'x' | b'X', b'-', name @ ..] => name,
        _ => encoding,
    };
    let is_coding = |name: &[u8]| {
        (CODINGS.iter()).any(|it| name.trim_ascii().eq_ignore_ascii_case(it.as_bytes()))
    };
    (encoding.split(|&it| it == b',').any(is_coding)).then_some(encoding)
}

/// Whether two parts in this content encoding can be read as one. Of all codings, only gzip and zstd allow several
/// streams in a row.
pub fn can_be_joined(encoding: &[u8]) -> bool {
    coding(encoding)
        .is_none_or(|it| it.eq_ignore_ascii_case(b"gzip") || it.eq_ignore_ascii_case(b"zstd"))
}

/// The coding of bytes that begin a gzip member (RFC 1952) or a Zstandard frame (RFC 8878).
fn signed_coding(bytes: &[u8]) -> Option<&'static [u8]> {
    match bytes {
        [0x1f, 0x8b, 8, ..] => Some(b"gzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(b"zstd"),
        _ => None,
    }
}

fn has_signature(bytes: &[u8], coding: &[u8]) -> bool {
    signed_coding(bytes).is_some_and(|it| it.eq_ignore_ascii_case(coding))
}

impl Addition {
    fn make(&self, present: Option<Present<'_>>) -> Result<Made<'static>, Unchanged> {
        let (number, expires_at) = match present {
            _ if is_collection(present) => return Err(Unchanged::WrongType),
            Some(known) => {
                let number = self.read(known.value).ok_or(Unchanged::NotANumber)?;
                let sum = self.sum(number).ok_or(Unchanged::NotANumber)?;
                (sum, known.expires_at)
            }
            None => (self.initial.ok_or(Unchanged::Unmet)?, self.expires_at),
        };
        Ok(Made {
            value: Some(Cow::Owned(number.to_string().into_bytes())),
            attributes: carried(present),
            expires_at,
            number: Some(number),
            events: Events::of(Some(Event::Incrby)),
        })
    }

    fn read(&self, value: &[u8]) -> Option<i128> {
        match self.beyond {
            Beyond::Refuse => number(value),
            // These are memcached's counters. It pads one with spaces when it gets shorter.
            Beyond::Clamp | Beyond::Wrap => number(value.trim_ascii_end()),
        }
    }

    fn sum(&self, number: i128) -> Option<i128> {
        let (sum, bounds) = (number.checked_add(self.by)?, self.min..=self.max);
        if self.beyond != Beyond::Refuse && !bounds.contains(&number) {
            // Another protocol wrote a number outside this protocol's range.
            return None;
        }
        if bounds.contains(&sum) {
            return Some(sum);
        }
        match self.beyond {
            Beyond::Refuse => None,
            Beyond::Clamp => Some(sum.max(self.min).min(self.max)),
            Beyond::Wrap => {
                let numbers = self.max.checked_sub(self.min)?.checked_add(1)?;
                let above = sum.checked_sub(self.min)?.checked_rem_euclid(numbers)?;
                Some(self.min + above)
            }
        }
    }
}

/// The longest value that is read as a number.
const NUMBER_BYTES_MAX: usize = 64;

fn number(value: &[u8]) -> Option<i128> {
    decimal((value.len() <= NUMBER_BYTES_MAX).then_some(value)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version::ZERO;
    const NOW: UnixMs = UnixMs(1);

    fn present(value: &[u8]) -> Option<Present<'_>> {
        Some(Present {
            rope: None,
            base: None,
            version: VERSION,
            origin: None,
            value,
            attributes: Attributes::of(b"carried"),
            expires_at: Some(UnixMs(7)),
        })
    }

    fn text(made: Result<Made<'_>, Unchanged>) -> Result<String, Unchanged> {
        made.map(|made| String::from_utf8(made.value.unwrap().into_owned()).unwrap())
    }

    #[test]
    fn a_key_is_changed_only_if_it_meets_the_condition() {
        let put = Change::Put {
            value: ValueIn::Bytes(b"new"),
            attributes: None,
            expires_at: None,
        };
        let other = VERSION.next();
        for (condition, absent, held) in [
            (Condition::Any, true, true),
            (Condition::Absent, true, false),
            (Condition::Present, false, true),
            (Condition::Version(VERSION), false, true),
            (Condition::Version(other), false, false),
        ] {
            assert_eq!(
                put.make(condition, None, NOW).is_ok(),
                absent,
                "{condition:?}"
            );
            let made = put.make(condition, present(b"old"), NOW);
            assert_eq!(made.is_ok(), held, "{condition:?}");
        }
    }

    #[test]
    fn what_is_added_to_stays_within_its_bounds_as_its_protocol_has_it() {
        let add = |by, min, max, beyond, value: &[u8]| {
            let addition = Addition {
                by,
                min,
                max,
                beyond,
                initial: None,
                expires_at: None,
            };
            text(Change::Add(addition).make(Condition::Any, present(value), NOW))
        };
        let (least, most) = (i128::from(i64::MIN), i128::from(i64::MAX));
        let redis = |by, value: &[u8]| add(by, least, most, Beyond::Refuse, value);
        assert_eq!(redis(-5, b"3").as_deref(), Ok("-2"));
        assert_eq!(redis(1, b"9223372036854775807"), Err(Unchanged::NotANumber));
        assert_eq!(redis(1, b"3.5"), Err(Unchanged::NotANumber));
        assert_eq!(redis(1, b"+3"), Err(Unchanged::NotANumber));
        assert_eq!(redis(1, b""), Err(Unchanged::NotANumber));
        assert_eq!(redis(1, &[b'0'; 65]), Err(Unchanged::NotANumber));
        let most = i128::from(u64::MAX);
        let memcached = |by, beyond, value: &[u8]| add(by, 0, most, beyond, value);
        assert_eq!(memcached(-5, Beyond::Clamp, b"3").as_deref(), Ok("0"));
        assert_eq!(memcached(1, Beyond::Wrap, b"9  ").as_deref(), Ok("10"));
        assert_eq!(memcached(-1, Beyond::Clamp, b"9  ").as_deref(), Ok("8"));
        assert_eq!(
            memcached(1, Beyond::Wrap, b"  "),
            Err(Unchanged::NotANumber)
        );
        assert_eq!(redis(1, b"9  "), Err(Unchanged::NotANumber));
        let last = b"18446744073709551615";
        assert_eq!(memcached(2, Beyond::Wrap, last).as_deref(), Ok("1"));
        for beyond in [Beyond::Clamp, Beyond::Wrap] {
            assert_eq!(memcached(9, beyond, b"-5"), Err(Unchanged::NotANumber));
        }
        assert_eq!(
            add(1, i128::MIN, i128::MAX, Beyond::Wrap, b"5").as_deref(),
            Ok("6")
        );
    }

    #[test]
    fn what_is_not_there_begins_where_it_is_told_to() {
        let addition = Addition {
            by: 3,
            min: 0,
            max: 9,
            beyond: Beyond::Refuse,
            initial: None,
            expires_at: Some(UnixMs(5)),
        };
        let absent = Change::Add(addition).make(Condition::Any, None, NOW).err();
        assert_eq!(absent, Some(Unchanged::Unmet));
        let begins = Change::Add(Addition {
            initial: Some(1),
            ..addition
        });
        let made = begins.make(Condition::Any, None, NOW).unwrap();
        assert_eq!((made.number, made.expires_at), (Some(1), Some(UnixMs(5))));
        let made = begins.make(Condition::Any, present(b"1"), NOW).unwrap();
        assert_eq!((made.number, made.expires_at), (Some(4), Some(UnixMs(7))));
    }

    #[test]
    fn what_is_made_from_a_value_carries_what_that_carried_and_what_is_put_does_not() {
        let more = || ValueIn::Bytes(b"1");
        let add = Addition {
            by: 1,
            min: 0,
            max: 9,
            beyond: Beyond::Refuse,
            initial: Some(1),
            expires_at: None,
        };
        let touch = Change::Touch { expires_at: None };
        for change in [
            Change::Append(more()),
            Change::Prepend(more()),
            Change::Add(add),
            touch,
        ] {
            let made = change.make(Condition::Any, present(b"1"), NOW).unwrap();
            assert_eq!(&*made.attributes, b"carried", "{change:?}");
        }
        for (attributes, carried) in [(None, &b""[..]), (Some(ValueIn::Bytes(b"new")), b"new")] {
            let put = Change::Put {
                value: more(),
                attributes,
                expires_at: None,
            };
            let made = put.make(Condition::Any, present(b"1"), NOW).unwrap();
            assert_eq!(&*made.attributes, carried);
        }
    }

    #[test]
    fn a_value_grows_at_either_end_and_keeps_its_time() {
        let more = || ValueIn::Bytes(b"b");
        let (behind, before) = (Change::Append(more()), Change::Prepend(more()));
        let value = present(b"a");
        let made = behind.make(Condition::Any, value, NOW).unwrap();
        assert_eq!((made.number, made.expires_at), (Some(2), Some(UnixMs(7))));
        assert_eq!(text(Ok(made)).as_deref(), Ok("ab"));
        let made = before.make(Condition::Any, value, NOW);
        assert_eq!(text(made).as_deref(), Ok("ba"));
        let alone = behind.make(Condition::Any, None, NOW);
        assert_eq!(text(alone).as_deref(), Ok("b"));
        let touch = Change::Touch { expires_at: None };
        let touched = touch.make(Condition::Any, value, NOW).unwrap();
        assert_eq!(touched.expires_at, None);
        assert_eq!(text(Ok(touched)).as_deref(), Ok("a"));
        assert_eq!(
            touch.make(Condition::Any, None, NOW).err(),
            Some(Unchanged::Unmet)
        );
    }
}
