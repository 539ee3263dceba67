//! Edits to a collection. A patch stands where the new value would: from a command to the store of
//! every owner. It applies to one item, its *base*, in either form.
//!
//! ```text
//! patch   magic, the base's version u64 and origin u32, the result's elements u32 and size u32, step, step, …
//! step    splices u32, splice, splice, …
//! splice  from u32, to u32, name's length u32 or none, value's length u32, name, value
//! ```
//!
//! A step holds the edits of one command, in ascending order. A patch without steps is a *stub*. It
//! stands for its base, so code that only passes a value on, such as EXPIRE or a repair, needs to
//! know nothing of ropes. A *reference* has `none` and a key in place of its steps. It stands for a base under that key.

use std::borrow::Cow;
use std::ops::Range;

use super::packed::Packed;
use super::{Collection, Editor, Kind, Value};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, Version};

/// No flat value begins like this: it would have no elements, and lengths of eight bytes.
const MAGIC: [u8; 4] = *b"\x03pat";
pub const HEAD_BYTES: usize = MAGIC.len() + 20;
/// In place of a name's length: the splice adds no element.
const NONE: u32 = u32::MAX;

/// What a patch applies to, and what it leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub base: (Version, Origin),
    /// The number of elements.
    pub len: usize,
    /// The size of the flat value.
    pub size: usize,
}

impl Head {
    pub(super) fn stub(self) -> [u8; HEAD_BYTES] {
        let narrow = |number: usize| u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes();
        let mut stub = [0; HEAD_BYTES];
        stub[..4].copy_from_slice(&MAGIC);
        stub[4..12].copy_from_slice(&self.base.0.get().to_le_bytes());
        stub[12..16].copy_from_slice(&self.base.1.0.to_le_bytes());
        stub[16..20].copy_from_slice(&narrow(self.len));
        stub[20..].copy_from_slice(&narrow(self.size));
        stub
    }

    /// The head of a collection's value, if that is a patch.
    #[inline]
    pub fn of(value: &[u8]) -> Option<Self> {
        let mut reader = Reader(value.strip_prefix(&MAGIC)?);
        Some(Self {
            base: (
                Version::new(reader.u64().ok()?)?,
                Origin(reader.u32().ok()?),
            ),
            len: reader.u32().ok()? as usize,
            size: reader.u32().ok()? as usize,
        })
    }
}

/// The steps of a patch.
pub fn steps(patch: &[u8]) -> &[u8] {
    patch.get(HEAD_BYTES..).unwrap_or_default()
}

/// The reference to an item of another key.
pub fn reference(head: Head, key: &[u8]) -> Vec<u8> {
    [&head.stub()[..], &NONE.to_le_bytes(), key].concat()
}

/// That key, if the patch is a reference.
#[inline]
pub fn referred_key(patch: &[u8]) -> Option<&[u8]> {
    (steps(patch).strip_prefix(&NONE.to_le_bytes())).filter(|key| !key.is_empty())
}

/// Adds a patch that was made of this one's result.
pub fn append(patch: &mut Vec<u8>, next: &[u8]) {
    patch[..HEAD_BYTES].copy_from_slice(&next[..HEAD_BYTES]);
    patch.extend_from_slice(steps(next));
}

/// Replaces the elements at some indexes by at most one.
#[derive(Debug)]
pub(super) struct Splice<'a> {
    pub removed: Range<usize>,
    /// A name and a value.
    pub new: Option<(&'a [u8], &'a [u8])>,
}

/// A patch of one step. The `splices` are in order, and do not overlap. They are at most `count_max`, with
/// `bytes_max` of names and values.
pub(super) fn encode<'a>(
    head: Head,
    (count_max, bytes_max): (usize, usize),
    splices: impl Iterator<Item = Splice<'a>>,
) -> Vec<u8> {
    let (mut out, mut count) = (
        Vec::with_capacity(HEAD_BYTES + 4 + 16 * count_max + bytes_max),
        0_u32,
    );
    out.extend_from_slice(&head.stub());
    out.extend_from_slice(&count.to_le_bytes());
    for Splice { removed, new } in splices {
        count += 1;
        let (name, value) = new.unwrap_or_default();
        let name_len = new.map_or(NONE, |_| name.len() as u32);
        let numbers = [
            removed.start as u32,
            removed.end as u32,
            name_len,
            value.len() as u32,
        ];
        out.extend_from_slice(numbers.map(u32::to_le_bytes).as_flattened());
        out.extend_from_slice(name);
        out.extend_from_slice(value);
    }
    out[HEAD_BYTES..][..4].copy_from_slice(&count.to_le_bytes());
    out
}

impl<'a> Reader<'a> {
    fn splice(&mut self) -> Result<Splice<'a>, Malformed> {
        let removed = self.u32()? as usize..self.u32()? as usize;
        let new = match (self.u32()?, self.u32()?) {
            (NONE, _) => None,
            (name, value) => Some((self.take(name as usize)?, self.take(value as usize)?)),
        };
        Ok(Splice { removed, new })
    }

    /// The splices of the next step. Take them all before the next call.
    pub(super) fn step(&mut self) -> Option<impl Iterator<Item = Splice<'a>>> {
        let count = self.u32().ok()?;
        Some((0..count).map_while(|_| self.splice().ok()))
    }
}

/// The flat value that a patch makes of one that it [`fits`]. Each step copies the whole value.
pub fn apply_flat(kind: Kind, base: &[u8], patch: &[u8]) -> Option<Vec<u8>> {
    let mut flat = Cow::Borrowed(base);
    let mut reader = Reader(steps(patch));
    while let Some(splices) = reader.step() {
        let mut rest = Collection::Packed(Packed::of_own(kind, &flat)?);
        let mut editor = Editor::new(rest);
        for Splice { removed, new } in splices {
            let (_, from) = rest.split_at(removed.start - rest.start().index);
            let (gone, behind) = from.split_at(removed.len());
            editor.remove_all(gone);
            if let Some((name, value)) = new {
                editor.insert(gone.start(), name, Value::Bytes(value));
            }
            rest = behind;
        }
        flat = editor.finish()?.into();
    }
    Some(flat.into_owned())
}

pub fn step_count(patch: &[u8]) -> usize {
    let mut reader = Reader(steps(patch));
    std::iter::from_fn(|| reader.step().map(Iterator::count)).count()
}

/// Whether a patch from a peer fits a base of `len` elements, and leaves some.
pub fn fits(patch: &[u8], mut len: usize, has_values: bool) -> bool {
    let mut reader = Reader(steps(patch));
    while !reader.0.is_empty() {
        let (Ok(count), before, mut next) = (reader.u32(), len, 0) else {
            return false;
        };
        for _ in 0..count {
            let Ok(Splice { removed, new }) = reader.splice() else {
                return false;
            };
            let has_value = new.is_some_and(|(_, value)| !value.is_empty());
            if ![next, removed.start, removed.end, before].is_sorted() || has_value && !has_values {
                return false;
            }
            (len, next) = (
                len - removed.len() + usize::from(new.is_some()),
                removed.end,
            );
        }
    }
    len > 0 && Head::of(patch).is_some_and(|head| head.len == len)
}
