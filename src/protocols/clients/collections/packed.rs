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

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::{Kind, Score};

/// Up to this many names are searched one by one. For more, one pass with a hash table is faster.
const SEARCHES_MAX: usize = 16;

/// The longest head.
pub(super) const HEAD_BYTES_MAX: usize = 5;

/// A place between two elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// How many elements come before it.
    pub index: usize,
    /// How many bytes they have.
    pub(super) offset: usize,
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

/// What [`Collection::locate`] found for one name.
#[derive(Clone, Copy, Debug)]
pub struct Located<'a> {
    pub element: Option<Element<'a>>,
    /// Where this name first occurs among those that were asked for.
    pub first: usize,
}

/// An encoded collection or a run of its elements. The lengths add up to the size of `data`.
#[derive(Clone, Copy, Debug)]
pub struct Collection<'a> {
    pub(super) kind: Kind,
    /// The size of one length.
    pub(super) width: usize,
    pub(super) lengths: &'a [u8],
    pub(super) data: &'a [u8],
    len: usize,
    start: Position,
}

/// Reads a little-endian length.
#[inline]
pub(super) fn length_of(bytes: &[u8]) -> usize {
    match *bytes {
        [a] => a.into(),
        [a, b] => u16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => u32::from_le_bytes([a, b, c, d]) as usize,
        _ => 0,
    }
}

fn sum(lengths: &[u8], width: usize) -> usize {
    // 256 bytes cannot overflow 16 bits, and narrow lanes are the fastest.
    let of_bytes = |bytes: &[u8]| bytes.iter().map(|&byte| u16::from(byte)).sum::<u16>();
    match width {
        1 => lengths.chunks(256).map(of_bytes).map(usize::from).sum(),
        2 => lengths.chunks_exact(2).map(length_of).sum(),
        _ => lengths.chunks_exact(4).map(length_of).sum(),
    }
}

impl<'a> Collection<'a> {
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
        let mut head_bytes = value.iter().take(HEAD_BYTES_MAX);
        let (head, rest) = value.split_at(1 + head_bytes.position(|byte| *byte < 0x80)?);
        let add = |head: usize, byte: &u8| head << 7 | usize::from(byte & 0x7f);
        let head = head.iter().rev().fold(0, add);
        let (len, width) = (head >> 2, 1 << (head & 3));
        let parts = 1 + usize::from(kind.has_values());
        let (lengths, data) = rest.split_at_checked(len * parts * width)?;
        (len > 0 && width <= 4 && sum(lengths, width) == data.len()).then_some(Self {
            kind,
            width,
            lengths,
            data,
            len,
            start: Position::default(),
        })
    }

    /// Whether the contents of a value from outside are valid too: no name is repeated, and the
    /// scores are numbers in ascending order.
    pub fn is_consistent(&self) -> bool {
        let is_unique = || {
            let mut names = HashSet::with_capacity(self.len);
            self.iter().all(|element| names.insert(element.name))
        };
        let is_sorted = || {
            let order = |element: Element<'a>| (element.score(), element.name);
            self.iter().all(|element| Score::is_valid(element.value))
                && self.iter().map(order).is_sorted()
        };
        match self.kind {
            Kind::List => true,
            Kind::Hash | Kind::Set => is_unique(),
            Kind::SortedSet => is_sorted() && is_unique(),
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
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

    /// The size of all names and values.
    pub fn bytes(&self) -> usize {
        self.data.len()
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
    pub(super) fn stride(&self) -> usize {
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

    /// The elements in `range`, as far as they exist.
    pub fn slice(&self, range: Range<usize>) -> Self {
        self.split_at(range.end).0.split_at(range.start).1
    }

    /// The first `count` elements, or the last.
    pub fn take(&self, count: usize, from_back: bool) -> Self {
        match from_back {
            true => self.split_at(self.len.saturating_sub(count)).1,
            false => self.split_at(count).0,
        }
    }

    pub fn get(&self, index: usize) -> Option<Element<'a>> {
        self.split_at(index).1.iter().next()
    }

    /// How many elements satisfy `is_before`, given that they all come first.
    pub fn partition_point(&self, is_before: impl Fn(&Element<'a>) -> bool) -> usize {
        let mut open = *self;
        while !open.is_empty() {
            let (front, back) = open.split_at(open.len / 2);
            let mut back = back.iter();
            open = match back.next() {
                Some(middle) if is_before(&middle) => back.0,
                _ => front,
            };
        }
        open.start.index - self.start.index
    }

    #[inline]
    pub fn iter(&self) -> Elements<'a> {
        Elements(*self)
    }

    /// The elements from the front or from the back.
    pub fn iter_from(&self, from_back: bool) -> impl Iterator<Item = Element<'a>> + use<'a> {
        let mut elements = self.iter();
        std::iter::from_fn(move || match from_back {
            true => elements.next_back(),
            false => elements.next(),
        })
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

    /// Finds several names, in linear time. The result is in their order.
    pub fn locate<'n>(&self, names: impl Iterator<Item = &'n [u8]> + Clone) -> Vec<Located<'a>> {
        if names.clone().nth(SEARCHES_MAX).is_none() {
            let locate = |name| Located {
                element: self.find(name),
                first: names.clone().take_while(|&other| other != name).count(),
            };
            return names.clone().map(locate).collect();
        }
        let mut firsts: HashMap<&[u8], usize> = HashMap::new();
        let unfound = |(index, name)| Located {
            element: None,
            first: *firsts.entry(name).or_insert(index),
        };
        let mut located: Vec<Located<'a>> = names.enumerate().map(unfound).collect();
        for element in self.iter() {
            if let Some(&first) = firsts.get(element.name) {
                located[first].element = Some(element);
            }
        }
        for index in 0..located.len() {
            located[index].element = located[located[index].first].element;
        }
        located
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

/// The elements of a [`Collection`], in order.
#[derive(Clone, Debug)]
pub struct Elements<'a>(Collection<'a>);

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
