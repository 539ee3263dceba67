//! The layout of an item in its block.
//!
//! ```text
//!   0  links of the list the item is in: previous, next
//!   8  version (53 bits), flags (3), eviction state (8)
//!
//!      short form                                long form
//!  16  has attributes (1 bit), key length (7)    has attributes (1 bit), key length (13), kept (1), shared (1)
//!  17  value length
//!  18  number of the origin                      value length
//!  20                                            origin
//!      19 bytes                                  24 bytes
//!
//!      only if it expires: links in the timing wheel (8 bytes), then
//!      milliseconds since its version (4)        Unix milliseconds (8)
//!
//!      key
//!      value, or the number of a shared value (4 bytes)
//!      only if it has attributes: their length (1 byte) and bytes
//! ```
//!
//! The long form holds any item. The short form is for small ones, where a few bytes matter.
//!
//! The key's hash is not stored. Lookups supply it, and rehashing a short key takes a few
//! nanoseconds.
//!
//! | part of a small item | bytes | what a saving would cost |
//! |---|---|---|
//! | version, flags and eviction state | 8 | versions relative to a page save 2, but an old item then fits only some pages |
//! | links in the order of eviction | 8 | without them, the policies become approximations |
//! | lengths and origin | 3 | |
//! | rounding to 4 bytes, and to at least 32 | 1.5 | four times as many partly filled pages |
//! | slot in a hash table | 5.7 to 11.4 | tables that grow by a quarter save 2, but rehash three times as much |
//! | links in the timing wheel, if it expires | 8 | expired items would wait for a sweep, also on idle cores |
//!
//! `cargo test -p hypercache-data --test store memory:: -- --nocapture` prints what a shard counts.

use super::attributes::{ATTRIBUTES_BYTES_MAX, Attributes};
use super::item::{Body, ItemId, NewItem};
use super::memory::shared_charge;
use super::origins::{OriginNumber, Origins};
use super::pool::{BLOCK_BYTES_MAX, block_bytes};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::KeyHash;

/// The longest key.
pub const KEY_BYTES_MAX: usize = crate::namespace::KEY_BYTES_MAX;

/// Values of at least this length get their own allocation, which readers share without copying.
pub const SHARED_VALUE_BYTES: usize = 16 * 1024;

// Field offsets. A link comes first, because the pool marks free blocks with `ItemId::FREE` there.
const PREV: usize = 0;
const NEXT: usize = 4;
const VERSION: usize = 8;
const STATE: usize = 15;
const KEY_LEN: usize = 16;
const SHORT_VALUE_LEN: usize = 17;
const SHORT_ORIGIN: usize = 18;
const LONG_VALUE_LEN: usize = 18;
const LONG_ORIGIN: usize = 20;
// Offsets from the end of the header.
const WHEEL_PREV: usize = 0;
const WHEEL_NEXT: usize = 4;
const EXPIRY: usize = 8;

// Flags packed with the version.
const TOMBSTONE: u64 = 1 << 53;
const EXPIRING: u64 = 1 << 54;
const LONG: u64 = 1 << 55;
// Flags packed with the key length.
const HAS_ATTRIBUTES: u16 = 1;
const KEPT: u16 = 1 << 14;
const SHARED: u16 = 1 << 15;

const SHORT_KEY_LEN_MAX: usize = 127;
const SHORT_VALUE_LEN_MAX: usize = 255;
const LONG_KEY_LEN_MAX: usize = (KEPT as usize >> 1) - 1;

const _: () = assert!(KEY_BYTES_MAX <= LONG_KEY_LEN_MAX && BLOCK_BYTES_MAX <= u16::MAX as usize);
const _: () = assert!(
    key_offset(true, true) + KEY_BYTES_MAX + SHARED_VALUE_BYTES + ATTRIBUTES_BYTES_MAX
        < BLOCK_BYTES_MAX
);

#[inline]
const fn header_bytes(long: bool) -> usize {
    if long {
        LONG_ORIGIN + 4
    } else {
        SHORT_ORIGIN + 1
    }
}

#[inline]
const fn key_offset(long: bool, expiring: bool) -> usize {
    let expiry_bytes = EXPIRY + if long { 8 } else { 4 };
    header_bytes(long) + if expiring { expiry_bytes } else { 0 }
}

/// Which header an item gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Short { origin: OriginNumber, life_ms: u32 },
    Long,
}

impl Form {
    /// The short form, if the item fits it. On success, acquires a number for the item's origin.
    #[inline(always)]
    pub(super) fn short(new: &NewItem<'_>, origins: &mut Origins) -> Option<Self> {
        let shape = new.shape();
        let is_small = shape.key_len <= SHORT_KEY_LEN_MAX && shape.value_len <= SHORT_VALUE_LEN_MAX;
        if !is_small || shape.shared || new.kept {
            return None;
        }
        let life_ms = match new.expires_at {
            Some(at) => u32::try_from(at.0.checked_sub(new.version.stamped_at().0)?).ok()?,
            None => 0,
        };
        let origin = origins.acquire(new.origin)?;
        Some(Self::Short { origin, life_ms })
    }

    #[inline]
    pub(super) fn origin_number(self) -> Option<OriginNumber> {
        match self {
            Self::Short { origin, .. } => Some(origin),
            Self::Long => None,
        }
    }
}

/// The properties that determine an item's size.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) key_len: usize,
    pub(super) value_len: usize,
    pub(super) attributes_len: usize,
    pub(super) expiring: bool,
    pub(super) shared: bool,
}

impl Shape {
    /// An upper bound on the item's memory, including a shared value. Exact for kept items, which
    /// use the long form.
    #[inline(always)]
    pub(super) fn charge(self) -> usize {
        let shared = if self.shared {
            shared_charge(self.value_len)
        } else {
            0
        };
        block_bytes(self.bytes(Form::Long)).saturating_add(shared)
    }

    /// The block size needed, before rounding.
    #[inline]
    pub(super) fn bytes(self, form: Form) -> usize {
        let value = if self.shared {
            size_of::<u32>()
        } else {
            self.value_len
        };
        let attributes = usize::from(self.attributes_len > 0) + self.attributes_len;
        key_offset(form == Form::Long, self.expiring) + self.key_len + value + attributes
    }
}

/// The bytes of one item.
///
/// The larger accessors are always inlined: only then do they decode the header once, and without bounds checks.
#[repr(transparent)]
pub(super) struct Block([u8]);

impl Block {
    #[inline]
    pub(super) fn of(bytes: &[u8]) -> &Self {
        // SAFETY: a Block is a transparent wrapper, and any bytes are a valid one.
        unsafe { &*(std::ptr::from_ref(bytes) as *const Self) }
    }

    #[inline]
    pub(super) fn of_mut(bytes: &mut [u8]) -> &mut Self {
        // SAFETY: as in `of`.
        unsafe { &mut *(std::ptr::from_mut(bytes) as *mut Self) }
    }

    /// Writes an item, with eviction state 0, and leaves the links as they are. `value` is what follows the key.
    #[inline(always)]
    pub(super) fn fill(&mut self, new: &NewItem<'_>, form: Form, value: &[u8]) {
        let (long, expiring) = (form == Form::Long, new.expires_at.is_some());
        let attributes = new.attributes.bytes();
        let version = new.version.get()
            | flag(TOMBSTONE, matches!(new.body, Body::Tombstone))
            | flag(EXPIRING, expiring)
            | flag(LONG, long);
        self.put(VERSION, &version.to_le_bytes());
        assert!(new.key.len() <= LONG_KEY_LEN_MAX);
        let key_len = (new.key.len() as u16) << 1 | flag(HAS_ATTRIBUTES, !attributes.is_empty());
        let expiry = header_bytes(long) + EXPIRY;
        match form {
            Form::Short { origin, life_ms } => {
                self.put(KEY_LEN, &[key_len as u8, value.len() as u8, origin.0]);
                if expiring {
                    self.put(expiry, &life_ms.to_le_bytes());
                }
            }
            Form::Long => {
                let flags =
                    flag(KEPT, new.kept) | flag(SHARED, matches!(new.body, Body::Shared(_)));
                self.put(KEY_LEN, &(key_len | flags).to_le_bytes());
                self.put(LONG_VALUE_LEN, &(value.len() as u16).to_le_bytes());
                self.put(LONG_ORIGIN, &new.origin.0.to_le_bytes());
                if let Some(at) = new.expires_at {
                    self.put(expiry, &at.0.to_le_bytes());
                }
            }
        }
        let key_at = key_offset(long, expiring);
        let value_at = key_at + new.key.len();
        self.put(key_at, new.key);
        self.put(value_at, value);
        if !attributes.is_empty() {
            self.put(value_at + value.len(), &[attributes.len() as u8]);
            self.put(value_at + value.len() + 1, attributes);
        }
    }

    /// The whole block, including padding.
    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline(always)]
    pub(super) fn key(&self) -> &[u8] {
        let (key_at, value_at, _) = self.bounds();
        &self.0[key_at..value_at]
    }

    /// The value, unless it is shared; empty for a tombstone.
    #[inline(always)]
    pub(super) fn inline_value(&self) -> &[u8] {
        let (_, value_at, end) = self.bounds();
        &self.0[value_at..end]
    }

    /// The number of the value, if it is shared.
    #[inline(always)]
    pub(super) fn shared_number(&self) -> Option<u32> {
        let is_shared = self.is(LONG) && self.u16(KEY_LEN) & SHARED != 0;
        is_shared.then(|| self.u32(self.bounds().1))
    }

    #[inline(always)]
    pub(super) fn attributes(&self) -> Attributes<'_> {
        if self.u16(KEY_LEN) & HAS_ATTRIBUTES == 0 {
            return Attributes::NONE;
        }
        let (.., at) = self.bounds();
        Attributes::of(&self.0[at + 1..][..usize::from(self.0[at])])
    }

    #[inline]
    pub(super) fn version(&self) -> Version {
        // Masked to 53 bits, so it is always a version.
        Version::new(self.u64(VERSION) & Version::MAX.get()).unwrap_or(Version::MAX)
    }

    #[inline(always)]
    pub(super) fn origin(&self, origins: &Origins) -> Origin {
        match self.origin_number() {
            Some(number) => origins.get(number),
            None => Origin(self.u32(LONG_ORIGIN)),
        }
    }

    /// The origin's number; `None` in the long form.
    #[inline]
    pub(super) fn origin_number(&self) -> Option<OriginNumber> {
        (!self.is(LONG)).then(|| OriginNumber(self.0[SHORT_ORIGIN]))
    }

    /// Recomputes the key's hash.
    #[inline]
    pub(super) fn hash(&self) -> KeyHash {
        KeyHash::of(self.key())
    }

    #[inline]
    pub(super) fn is_tombstone(&self) -> bool {
        self.is(TOMBSTONE)
    }

    /// Whether this is a kept item or the tombstone of one.
    #[inline]
    pub(super) fn is_kept(&self) -> bool {
        self.is(LONG) && self.u16(KEY_LEN) & KEPT != 0
    }

    /// Whether it is a value that its eviction policy lists.
    #[inline]
    pub(super) fn is_evictable(&self) -> bool {
        !self.is_tombstone() && !self.is_kept()
    }

    /// Whether the item has no TTL.
    #[inline]
    pub(super) fn is_persistent(&self) -> bool {
        !self.is(EXPIRING)
    }

    /// Whether a read at `now` sees the item.
    #[inline(always)]
    pub(super) fn is_visible(&self, now: UnixMs) -> bool {
        !self.is_tombstone() && self.expires_at().is_none_or(|at| now < at)
    }

    #[inline(always)]
    pub(super) fn expires_at(&self) -> Option<UnixMs> {
        if !self.is(EXPIRING) {
            return None;
        }
        let at = self.expiry_field(EXPIRY);
        Some(UnixMs(match self.is(LONG) {
            true => self.u64(at),
            false => self.version().stamped_at().0 + u64::from(self.u32(at)),
        }))
    }

    /// The eviction policy's 8 bits.
    #[inline]
    pub(super) fn state(&self) -> u8 {
        self.0[STATE]
    }

    #[inline]
    pub(super) fn set_state(&mut self, state: u8) {
        // Write the whole word: a word load would stall behind a single-byte store.
        let word = self.u64(VERSION) << 8 >> 8 | u64::from(state) << 56;
        self.put(VERSION, &word.to_le_bytes());
    }

    #[inline]
    pub(super) fn prev(&self) -> ItemId {
        ItemId(self.u32(PREV))
    }

    #[inline]
    pub(super) fn next(&self) -> ItemId {
        ItemId(self.u32(NEXT))
    }

    #[inline]
    pub(super) fn set_prev(&mut self, id: ItemId) {
        self.put(PREV, &id.0.to_le_bytes());
    }

    #[inline]
    pub(super) fn set_next(&mut self, id: ItemId) {
        self.put(NEXT, &id.0.to_le_bytes());
    }

    /// The previous and the next item in the timing wheel. Only items that expire have these links.
    #[inline(always)]
    pub(super) fn wheel_links(&self) -> (ItemId, ItemId) {
        let link = |field| ItemId(self.u32(self.expiry_field(field)));
        (link(WHEEL_PREV), link(WHEEL_NEXT))
    }

    #[inline(always)]
    pub(super) fn set_wheel_prev(&mut self, id: ItemId) {
        self.put(self.expiry_field(WHEEL_PREV), &id.0.to_le_bytes());
    }

    #[inline(always)]
    pub(super) fn set_wheel_next(&mut self, id: ItemId) {
        self.put(self.expiry_field(WHEEL_NEXT), &id.0.to_le_bytes());
    }

    #[inline(always)]
    fn expiry_field(&self, field: usize) -> usize {
        assert!(self.is(EXPIRING), "the item never expires");
        header_bytes(self.is(LONG)) + field
    }

    /// The offsets of the key's start, the value's start and the value's end.
    #[inline(always)]
    fn bounds(&self) -> (usize, usize, usize) {
        let (key_at, key_len, value_len) = match self.is(LONG) {
            true => (
                key_offset(true, self.is(EXPIRING)),
                usize::from(self.u16(KEY_LEN) >> 1) & LONG_KEY_LEN_MAX,
                usize::from(self.u16(LONG_VALUE_LEN)),
            ),
            false => (
                key_offset(false, self.is(EXPIRING)),
                usize::from(self.0[KEY_LEN] >> 1),
                usize::from(self.0[SHORT_VALUE_LEN]),
            ),
        };
        (key_at, key_at + key_len, key_at + key_len + value_len)
    }

    #[inline]
    fn is(&self, flag: u64) -> bool {
        self.u64(VERSION) & flag != 0
    }

    #[inline]
    fn u16(&self, at: usize) -> u16 {
        u16::from_le_bytes(self.field(at))
    }

    #[inline]
    fn u32(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.field(at))
    }

    #[inline]
    fn u64(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.field(at))
    }

    #[inline]
    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        match self.0[at..].first_chunk() {
            Some(field) => *field,
            None => unreachable!("a field beyond its block"),
        }
    }

    #[inline]
    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.0[at..][..bytes.len()].copy_from_slice(bytes);
    }
}

#[inline]
fn flag<T: Default>(bit: T, is_set: bool) -> T {
    if is_set { bit } else { T::default() }
}
