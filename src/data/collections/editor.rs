//! Makes a collection's next value: the runs between the edits are copied as they are.
//!
//! A request can make millions of edits, so each is small, and neighbours make one.

use std::ops::Range;

use super::packed::{Packed, Position, Shape, push_length, width_of};
use super::patch::{self, Splice};
use super::{Collection, Element, Finder, Kind, Score};
use crate::bytes::Reader;

/// What a new element has beside its name.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// In a list or a set.
    None,
    Bytes(&'a [u8]),
    Score(Score),
}

impl Value<'_> {
    pub fn score(score: f64) -> Self {
        Self::Score(Score::encode(score))
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::None => &[],
            Self::Bytes(bytes) => bytes,
            Self::Score(score) => score.bytes(),
        }
    }
}

/// In place of a length of one byte: one of four follows.
const LONG: u8 = u8::MAX;

/// Replaces some elements by others.
#[derive(Debug)]
struct Edit {
    indexes: Range<u32>,
    offsets: Range<u32>,
    /// A part of [`Editor::added`].
    added: Range<u32>,
}

fn wide(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// Collects edits to a whole collection, in any order. No element may be removed twice.
#[derive(Debug)]
pub struct Editor<'a> {
    base: Collection<'a>,
    /// That of the result.
    shape: Shape,
    edits: Vec<Edit>,
    /// The new names and values, each after its length.
    added: Vec<u8>,
    added_len: usize,
}

impl<'a> Editor<'a> {
    pub fn new(base: Collection<'a>) -> Self {
        Self {
            base,
            shape: match base {
                Collection::Packed(base) => base.shape(),
                Collection::Rope(base) => base.shape(),
            },
            edits: Vec::new(),
            added: Vec::new(),
            added_len: 0,
        }
    }

    /// Encodes a collection of these elements, which must be distinct unless it is a list.
    pub fn build(
        kind: Kind,
        elements: impl IntoIterator<Item = (&'a [u8], Value<'a>)>,
    ) -> Option<Vec<u8>> {
        let mut editor = Self::new(Collection::empty(kind));
        for (name, value) in elements {
            editor.push(name, value);
        }
        editor.finish()
    }

    pub fn kind(&self) -> Kind {
        self.base.kind()
    }

    pub fn has_edits(&self) -> bool {
        !self.edits.is_empty()
    }

    /// Adds an element, behind those that were added at this place before.
    pub fn insert(&mut self, at: Position, name: &'a [u8], value: Value<'a>) {
        self.edit(at, at, Some((name, value)));
    }

    /// Adds an element at the end.
    pub fn push(&mut self, name: &'a [u8], value: Value<'a>) {
        self.insert(self.base.end(), name, value);
    }

    /// Replaces an element, or adds one at the end if there is none to replace.
    pub fn put(&mut self, old: Option<Element<'_>>, name: &'a [u8], value: Value<'a>) {
        match old {
            Some(old) => self.edit(old.at, old.end(), Some((name, value))),
            None => self.push(name, value),
        }
    }

    pub fn remove(&mut self, element: Element<'_>) {
        self.edit(element.at, element.end(), None);
    }

    /// Removes the elements with these names, which may repeat, and returns their number.
    #[inline]
    pub fn remove_named<'n>(&mut self, names: impl Iterator<Item = &'n [u8]> + Clone) -> usize {
        let mut count = 0;
        if let Collection::Rope(span) = self.base {
            for range in span.ranges_of(names) {
                self.edit(range.start, range.end, None);
                count += range.end.index - range.start.index;
            }
            return count;
        }
        let finder = Finder::new(self.base, names.size_hint().0);
        let mut is_removed = vec![false; self.base.len()];
        for element in names.filter_map(|name| finder.find(name)) {
            if !std::mem::replace(&mut is_removed[element.at.index], true) {
                self.remove(element);
                count += 1;
            }
        }
        count
    }

    /// Removes a slice of the collection.
    pub fn remove_all(&mut self, run: Collection<'_>) {
        if !run.is_empty() {
            self.edit(run.start(), run.end(), None);
        }
    }

    fn edit(&mut self, from: Position, to: Position, new: Option<(&[u8], Value<'_>)>) {
        let start = self.added.len() as u32;
        self.shape.end = self.shape.end - (to - from);
        if let Some((name, value)) = new {
            self.add(name, value.bytes());
        }
        let edit = Edit {
            indexes: from.index as u32..to.index as u32,
            offsets: from.offset as u32..to.offset as u32,
            added: start..self.added.len() as u32,
        };
        let only_removes = |last: &Edit| last.added.is_empty() && edit.added.is_empty();
        match self.edits.last_mut() {
            Some(last) if last.indexes == edit.indexes => last.added.end = edit.added.end,
            Some(last) if only_removes(last) && last.indexes.end == edit.indexes.start => {
                (last.indexes.end, last.offsets.end) = (edit.indexes.end, edit.offsets.end);
            }
            Some(last) if only_removes(last) && last.indexes.start == edit.indexes.end => {
                (last.indexes.start, last.offsets.start) = (edit.indexes.start, edit.offsets.start);
            }
            _ => self.edits.push(edit),
        }
    }

    fn add(&mut self, name: &[u8], value: &[u8]) {
        self.added
            .reserve(name.len() + value.len() + 2 * size_of::<(u8, u32)>());
        for part in [name, value] {
            self.added.push(part.len().min(LONG.into()) as u8);
            if part.len() >= LONG.into() {
                self.added.extend((part.len() as u32).to_le_bytes());
            }
            self.added.extend_from_slice(part);
            self.shape.width = self.shape.width.max(width_of(part.len()));
            self.shape.end.offset += part.len();
        }
        self.shape.end.index += 1;
        self.added_len += 1;
    }

    /// The names and values that an edit adds.
    fn added_by(&self, edit: &Edit) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut reader = Reader(&self.added[wide(&edit.added)]);
        let mut part = move || match reader.u8().ok()? {
            LONG => reader.part().ok(),
            len => reader.take(len.into()).ok(),
        };
        std::iter::from_fn(move || Some((part()?, part()?)))
    }

    /// The size of the result as a flat value.
    pub fn size(&self) -> usize {
        self.shape.size()
    }

    /// The new value, or `None` if no element is left. Of a rope it is only a [`patch`].
    pub fn finish(mut self) -> Option<Vec<u8>> {
        if self.shape.end.index == 0 {
            return None;
        }
        self.sort();
        Some(match self.base {
            Collection::Packed(base) => {
                let mut out = self.shape.begin();
                self.push_lengths(base, &mut out, self.shape.width);
                self.push_data(base, &mut out);
                out
            }
            Collection::Rope(base) => patch::encode(
                base.head_for(self.shape),
                (self.edits.len() + self.added_len, self.added.len()),
                self.edits.iter().flat_map(|edit| self.splices(edit)),
            ),
        })
    }

    /// Sorts the edits. What is inserted among removed neighbours goes behind them.
    fn sort(&mut self) {
        (self.edits).sort_unstable_by_key(|it| (it.indexes.start, it.indexes.end, it.added.start));
        let (mut index, mut offset) = (0, 0);
        for edit in &mut self.edits {
            if edit.indexes.start < index {
                debug_assert!(edit.indexes.is_empty(), "no element is removed twice");
                (edit.indexes, edit.offsets) = (index..index, offset..offset);
            }
            (index, offset) = (edit.indexes.end, edit.offsets.end);
        }
    }

    /// An edit that adds several elements removes none.
    fn splices(&self, edit: &Edit) -> impl Iterator<Item = Splice<'_>> {
        let added = self.added_by(edit).map(Some);
        added
            .chain(edit.added.is_empty().then_some(None))
            .map(|new| Splice {
                removed: wide(&edit.indexes),
                new,
            })
    }

    fn push_lengths(&self, base: Packed<'_>, out: &mut Vec<u8>, width: usize) {
        let mut next = 0;
        for edit in &self.edits {
            base.push_lengths(out, next..edit.indexes.start as usize, width);
            for (name, value) in self.added_by(edit) {
                push_length(out, name.len(), width);
                if base.kind.has_values() {
                    push_length(out, value.len(), width);
                }
            }
            next = edit.indexes.end as usize;
        }
        base.push_lengths(out, next..base.len(), width);
    }

    fn push_data(&self, base: Packed<'_>, out: &mut Vec<u8>) {
        let mut next = 0;
        for edit in &self.edits {
            out.extend_from_slice(&base.data[next..edit.offsets.start as usize]);
            for (name, value) in self.added_by(edit) {
                out.extend_from_slice(name);
                out.extend_from_slice(value);
            }
            next = edit.offsets.end as usize;
        }
        out.extend_from_slice(&base.data[next..]);
    }
}
