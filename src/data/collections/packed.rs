//! The encoding of a collection. Snapshots and backup files contain it, so it must not change.
//!
//! ```text
//!  head │ length, length, length, … │ bytes bytes bytes …
//! ```
//!
//! The head is a LEB128 number: the count of elements times four, plus 0, 1 or 2 for lengths of 1,
//! 2 or 4 bytes, little-endian. An element of a hash or a sorted set has two lengths and two parts:
//! its name, and its value or [`Score`]. A sorted set is ordered by score and then by name, and the
//! others by insertion.
//!
//! The lengths stand together, so that one vectorised sum validates a value or finds the element at
//! an index, and a search reads only the names of the right length.

use std::ops::{Add, Range, Sub};

use super::{Kind, Score};

/// The longest head.
const HEAD_BYTES_MAX: usize = 5;

/// A place between two elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// How many elements come before it.
    pub index: usize,
    /// How many bytes they have.
    pub(super) offset: usize,
}

impl Add for Position {
    type Output = Self;

    #[inline]
    fn add(self, size: Self) -> Self {
        let (index, offset) = (self.index + size.index, self.offset + size.offset);
        Self { index, offset }
    }
}

impl Sub for Position {
    type Output = Self;

    #[inline]
    fn sub(self, size: Self) -> Self {
        let (index, offset) = (self.index - size.index, self.offset - size.offset);
        Self { index, offset }
    }
}

/// A field of a hash, a member of a set or sorted set, or an element of a list.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    pub at: Position,
    pub name: &'a [u8],
    /// Empty in lists and sets.
    pub value: &'a [u8],
}

impl Element<'_> {
    /// The score of a member of a sorted set.
    #[inline]
    pub fn score(&self) -> f64 {
        Score::decode(self.value)
    }

    /// The place behind the element.
    #[inline]
    pub fn end(&self) -> Position {
        Position {
            index: self.at.index + 1,
            offset: self.at.offset + self.name.len() + self.value.len(),
        }
    }
}

/// An encoded collection or a run of its elements. The lengths add up to the size of `data`.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    pub(super) kind: Kind,
    /// The size of one length.
    width: usize,
    lengths: &'a [u8],
    pub(super) data: &'a [u8],
    len: usize,
    start: Position,
}

/// Reads a little-endian length.
#[inline]
fn length_of(bytes: &[u8]) -> usize {
    match *bytes {
        [a] => a.into(),
        [a, b] => u16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => u32::from_le_bytes([a, b, c, d]) as usize,
        _ => 0,
    }
}

/// The size of a length that holds `length`.
pub(super) fn width_of(length: usize) -> usize {
    match length {
        ..=0xff => 1,
        0x100..=0xffff => 2,
        _ => 4,
    }
}

pub(super) fn push_length(out: &mut Vec<u8>, length: usize, width: usize) {
    out.extend_from_slice(&length.to_le_bytes()[..width]);
}

/// What decides the head and the size of an encoding.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub kind: Kind,
    /// The size of one length.
    pub width: usize,
    /// The number of elements, and the size of their names and values.
    pub end: Position,
}

impl Shape {
    fn head(self) -> usize {
        self.end.index << 2 | self.width.ilog2() as usize
    }

    /// The size of the encoding.
    pub fn size(self) -> usize {
        let stride = self.width << usize::from(self.kind.has_values());
        (self.head() | 1).ilog2() as usize / 7 + 1 + self.end.index * stride + self.end.offset
    }

    /// The head of an encoding, with room for the rest.
    pub fn begin(self) -> Vec<u8> {
        let (mut out, mut head) = (Vec::with_capacity(self.size()), self.head());
        while head >= 0x80 {
            out.push(head as u8 | 0x80);
            head >>= 7;
        }
        out.push(head as u8);
        out
    }
}

fn sum(lengths: &[u8], width: usize) -> usize {
    // 256 bytes cannot overflow 16 bits, and narrow lanes are the fastest.
    let of_bytes = |bytes: &[u8]| bytes.iter().map(|&byte| u16::from(byte)).sum::<u16>();
    match width {
        1 => lengths.chunks(256).map(of_bytes).map(usize::from).sum(),
        2 => lengths
            .as_chunks::<2>()
            .0
            .iter()
            .map(|it| length_of(it))
            .sum(),
        _ => lengths
            .as_chunks::<4>()
            .0
            .iter()
            .map(|it| length_of(it))
            .sum(),
    }
}

impl<'a> Packed<'a> {
    /// What a missing key holds.
    pub fn empty(kind: Kind) -> Self {
        Self {
            kind,
            width: 1,
            lengths: &[],
            data: &[],
            len: 0,
            start: Position::default(),
        }
    }

    /// Checks the structure of a value. `None` if it is malformed, as after an APPEND by a release
    /// without collections.
    #[inline]
    pub fn parse(kind: Kind, value: &'a [u8]) -> Option<Self> {
        Self::of_own(kind, value)
            .filter(|it| it.width <= 4 && sum(it.lengths, it.width) == it.data.len())
    }

    /// [`Packed::parse`] for what this module has encoded.
    #[inline]
    pub(super) fn of_own(kind: Kind, value: &'a [u8]) -> Option<Self> {
        let mut head_bytes = value.iter().take(HEAD_BYTES_MAX);
        let (head, rest) = value.split_at(1 + head_bytes.position(|byte| *byte < 0x80)?);
        let add = |head: usize, byte: &u8| head << 7 | usize::from(byte & 0x7f);
        let head = head.iter().rev().fold(0, add);
        let (len, width) = (head >> 2, 1 << (head & 3));
        let parts = 1 + usize::from(kind.has_values());
        let (lengths, data) = rest.split_at_checked(len * parts * width)?;
        (len > 0).then_some(Self {
            kind,
            width,
            lengths,
            data,
            len,
            start: Position::default(),
        })
    }

    /// The number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn shape(&self) -> Shape {
        let (kind, width) = (self.kind, self.width);
        let (index, offset) = (self.len, self.data.len());
        let end = Position { index, offset };
        Shape { kind, width, end }
    }

    /// The same elements, as a part of a larger collection that begins with others.
    pub(super) fn placed_at(self, start: Position) -> Self {
        Self { start, ..self }
    }

    /// Appends the lengths, each in `width` bytes.
    pub(super) fn push_lengths(&self, out: &mut Vec<u8>, elements: Range<usize>, width: usize) {
        let lengths = &self.lengths[elements.start * self.stride()..elements.end * self.stride()];
        match width == self.width {
            true => out.extend_from_slice(lengths),
            false => {
                (lengths.chunks(self.width)).for_each(|it| push_length(out, length_of(it), width))
            }
        }
    }

    /// The place before the first element.
    pub fn start(&self) -> Position {
        self.start
    }

    /// The place behind the last element.
    pub fn end(&self) -> Position {
        Position {
            index: self.start.index + self.len,
            offset: self.start.offset + self.data.len(),
        }
    }

    /// The size of one element's lengths.
    #[inline]
    fn stride(&self) -> usize {
        self.width << usize::from(self.kind.has_values())
    }

    /// The first `count` elements, or all if there are fewer, and the others.
    pub fn split_at(&self, count: usize) -> (Self, Self) {
        let count = count.min(self.len);
        let lengths = self.lengths.split_at(count * self.stride());
        let bytes = match count <= self.len / 2 {
            true => sum(lengths.0, self.width),
            false => self.data.len() - sum(lengths.1, self.width),
        };
        let data = self.data.split_at(bytes);
        let front = Self {
            lengths: lengths.0,
            data: data.0,
            len: count,
            ..*self
        };
        let back = Self {
            lengths: lengths.1,
            data: data.1,
            len: self.len - count,
            start: front.end(),
            ..*self
        };
        (front, back)
    }

    #[inline]
    pub fn iter(&self) -> Elements<'a> {
        Elements(*self)
    }

    /// The element at a place of a whole collection.
    pub(super) fn element_at(&self, start: Position) -> Option<Element<'a>> {
        Elements(Self {
            lengths: &self.lengths[start.index * self.stride()..],
            data: &self.data[start.offset..],
            len: self.len - start.index,
            start,
            ..*self
        })
        .next()
    }

    /// The first element with this name.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<Element<'a>> {
        match (self.width, self.kind.has_values()) {
            (1, false) => self.search::<1, 1>(name),
            (1, true) => self.search::<1, 2>(name),
            (2, false) => self.search::<2, 2>(name),
            (2, true) => self.search::<2, 4>(name),
            (_, false) => self.search::<4, 4>(name),
            (_, true) => self.search::<4, 8>(name),
        }
    }

    fn search<const WIDTH: usize, const STRIDE: usize>(&self, name: &[u8]) -> Option<Element<'a>> {
        let mut offset = 0;
        for (index, lengths) in self.lengths.as_chunks::<STRIDE>().0.iter().enumerate() {
            let name_end = offset + length_of(&lengths[..WIDTH]);
            let end = name_end + length_of(&lengths[WIDTH..]);
            if name_end - offset == name.len() && is_same(&self.data[offset..name_end], name) {
                return Some(Element {
                    at: Position {
                        index: self.start.index + index,
                        offset: self.start.offset + offset,
                    },
                    name: &self.data[offset..name_end],
                    value: &self.data[name_end..end],
                });
            }
            offset = end;
        }
        None
    }
}

/// Compares names of one length. Most differ near their ends, which saves a call to `memcmp`.
#[inline]
fn is_same(one: &[u8], other: &[u8]) -> bool {
    let ends_alike = match (one.last_chunk::<4>(), other.last_chunk::<4>()) {
        (Some(one), Some(other)) => one == other,
        _ => one.last() == other.last(),
    };
    ends_alike && one == other
}

/// The elements of a [`Packed`], in order.
#[derive(Clone, Debug)]
pub struct Elements<'a>(Packed<'a>);

impl<'a> IntoIterator for Packed<'a> {
    type Item = Element<'a>;
    type IntoIter = Elements<'a>;

    fn into_iter(self) -> Elements<'a> {
        self.iter()
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        let rest = &mut self.0;
        let stride = rest.stride();
        let (name, value) = rest.lengths.split_off(..stride)?.split_at(rest.width);
        let element = Element {
            at: rest.start,
            name: rest.data.split_off(..length_of(name))?,
            value: rest.data.split_off(..length_of(value))?,
        };
        (rest.start, rest.len) = (element.end(), rest.len - 1);
        Some(element)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.0.len, Some(self.0.len))
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let rest = &mut self.0;
        rest.len = rest.len.checked_sub(1)?;
        let last = rest.len * rest.stride();
        let (name, value) = rest.lengths.split_off(last..)?.split_at(rest.width);
        let start = rest.data.len() - length_of(name) - length_of(value);
        let (name, value) = rest.data.split_off(start..)?.split_at(length_of(name));
        let at = rest.end();
        Some(Element { at, name, value })
    }
}
