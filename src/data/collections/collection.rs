//! Reads a collection, whichever form it has.

use std::iter::Flatten;
use std::ops::Range;

use super::packed::{self, Element, Packed, Position};
use super::rope::{Runs, Span};
use super::{Finder, Kind, Score, hash_of_name};

/// A collection, or a run of its elements.
#[derive(Clone, Copy, Debug)]
pub enum Collection<'a> {
    Packed(Packed<'a>),
    Rope(Span<'a>),
}

impl<'a> Collection<'a> {
    /// What a missing key holds.
    pub fn empty(kind: Kind) -> Self {
        Self::Packed(Packed::empty(kind))
    }

    /// See [`Packed::parse`].
    #[inline]
    pub fn parse(kind: Kind, value: &'a [u8]) -> Option<Self> {
        Packed::parse(kind, value).map(Self::Packed)
    }

    /// Whether the contents of a value from outside are valid too: no name is repeated, and the
    /// scores are numbers in ascending order.
    pub fn is_consistent(&self) -> bool {
        let is_unique = || {
            let finder = Finder::new(*self, self.len());
            self.iter()
                .all(|it| finder.find(it.name).is_some_and(|first| first.at == it.at))
        };
        let is_sorted = || {
            let order = |element: Element<'a>| (element.score(), element.name);
            self.iter().all(|element| Score::is_valid(element.value))
                && self.iter().map(order).is_sorted()
        };
        match self.kind() {
            Kind::List => true,
            Kind::Hash | Kind::Set => is_unique(),
            Kind::SortedSet => is_sorted() && is_unique(),
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Packed(packed) => packed.kind,
            Self::Rope(span) => span.shape().kind,
        }
    }

    /// The place before the first element.
    #[inline]
    pub fn start(&self) -> Position {
        match self {
            Self::Packed(packed) => packed.start(),
            Self::Rope(span) => span.start,
        }
    }

    /// The place behind the last element.
    #[inline]
    pub fn end(&self) -> Position {
        match self {
            Self::Packed(packed) => packed.end(),
            Self::Rope(span) => span.end,
        }
    }

    /// The number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.end().index - self.start().index
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of all names and values.
    pub fn bytes(&self) -> usize {
        self.end().offset - self.start().offset
    }

    /// The first `count` elements, or all if there are fewer, and the others.
    pub fn split_at(&self, count: usize) -> (Self, Self) {
        match self {
            Self::Packed(packed) => {
                let (front, back) = packed.split_at(count);
                (Self::Packed(front), Self::Packed(back))
            }
            Self::Rope(span) => {
                let (front, back) = span.split_at(count);
                (Self::Rope(front), Self::Rope(back))
            }
        }
    }

    /// The elements in `range`, as far as they exist.
    pub fn slice(&self, range: Range<usize>) -> Self {
        self.split_at(range.end).0.split_at(range.start).1
    }

    /// The first `count` elements, or the last.
    pub fn take(&self, count: usize, from_back: bool) -> Self {
        match from_back {
            true => self.split_at(self.len().saturating_sub(count)).1,
            false => self.split_at(count).0,
        }
    }

    pub fn get(&self, index: usize) -> Option<Element<'a>> {
        self.slice(index..index.saturating_add(1)).iter().next()
    }

    /// How many elements satisfy `is_before`, given that they all come first. It must not look at
    /// their positions.
    pub fn partition_point(&self, is_before: impl Fn(&Element<'a>) -> bool) -> usize {
        let mut open = match self {
            Self::Rope(span) if !self.is_empty() => Self::Packed(span.boundary_run(&is_before)),
            _ => *self,
        };
        while !open.is_empty() {
            let (front, back) = open.split_at(open.len() / 2);
            let (middle, back) = back.split_at(1);
            open = match middle.iter().next() {
                Some(middle) if is_before(&middle) => back,
                _ => front,
            };
        }
        open.start().index - self.start().index
    }

    #[inline]
    pub fn iter(&self) -> Elements<'a> {
        match self {
            Self::Packed(packed) => Elements::Packed(packed.iter()),
            Self::Rope(span) => Elements::Rope(Box::new(span.runs().flatten())),
        }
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
        match self {
            Self::Packed(packed) => packed.find(name),
            Self::Rope(span) => span.find(name),
        }
    }

    /// The elements whose names have these [hashes](hash_of_name), of which there is at least one.
    pub fn with_hashes(&self, hashes: Range<u64>) -> Vec<Element<'a>> {
        let is_within = |it: &Element<'_>| hashes.contains(&hash_of_name(it.name).into());
        match self {
            Self::Packed(packed) => packed.iter().filter(is_within).collect(),
            Self::Rope(span) => span
                .runs_with(&hashes)
                .flatten()
                .filter(is_within)
                .collect(),
        }
    }
}

/// The elements of a [`Collection`], in order.
#[derive(Clone, Debug)]
pub enum Elements<'a> {
    Packed(packed::Elements<'a>),
    Rope(Box<Flatten<Runs<'a>>>),
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Self::Packed(elements) => elements.next(),
            Self::Rope(elements) => elements.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Packed(elements) => elements.size_hint(),
            Self::Rope(elements) => elements.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(elements) => elements.next_back(),
            Self::Rope(elements) => elements.next_back(),
        }
    }
}
