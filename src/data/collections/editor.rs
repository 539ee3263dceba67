//! Makes a collection's next value: the runs between the edits are copied as they are.

use super::packed::{Packed, Position, Shape, push_length, width_of};
use super::patch::{self, Splice};
use super::{Collection, Element, Kind, Score};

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

/// Replaces the elements between two places by at most one.
#[derive(Debug)]
struct Edit<'a> {
    from: Position,
    to: Position,
    new: Option<(&'a [u8], Value<'a>)>,
}

impl Edit<'_> {
    fn splice(&self) -> Splice<'_> {
        Splice {
            removed: self.from.index..self.to.index,
            new: (self.new.as_ref()).map(|(name, value)| (*name, value.bytes())),
        }
    }
}

/// Collects edits to a whole collection, in any order. No element may be removed twice.
#[derive(Debug)]
pub struct Editor<'a> {
    base: Collection<'a>,
    edits: Vec<Edit<'a>>,
}

impl<'a> Editor<'a> {
    pub fn new(base: Collection<'a>) -> Self {
        let edits = Vec::new();
        Self { base, edits }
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
            // Neighbours make one edit, because a request can name millions.
            for range in span.ranges_of(names) {
                self.edit(range.start, range.end, None);
                count += range.end.index - range.start.index;
            }
            return count;
        }
        for (index, located) in self.base.locate(names).into_iter().enumerate() {
            if let Some(element) = located.element.filter(|_| located.first == index) {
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

    fn edit(&mut self, from: Position, to: Position, new: Option<(&'a [u8], Value<'a>)>) {
        self.edits.push(Edit { from, to, new });
    }

    /// The new value, or `None` if no element is left. Of a rope it is only a [`patch`].
    pub fn finish(mut self) -> Option<Vec<u8>> {
        self.edits
            .sort_by_key(|edit| (edit.from.index, edit.to.index));
        let shape = self.shape();
        if shape.end.index == 0 {
            return None;
        }
        let base = match self.base {
            Collection::Packed(base) => base,
            Collection::Rope(base) => {
                return Some(patch::encode(
                    base.head_for(shape),
                    self.edits.iter().map(Edit::splice),
                ));
            }
        };
        let mut out = shape.begin();
        self.push_lengths(base, &mut out, shape.width);
        self.push_data(base, &mut out);
        Some(out)
    }

    fn shape(&self) -> Shape {
        let mut shape = match self.base {
            Collection::Packed(base) => base.shape(),
            Collection::Rope(base) => base.shape(),
        };
        for Edit { from, to, new } in &self.edits {
            shape.end.index -= to.index - from.index;
            shape.end.offset -= to.offset - from.offset;
            if let Some((name, value)) = new {
                shape.end.index += 1;
                shape.end.offset += name.len() + value.bytes().len();
                shape.width = shape
                    .width
                    .max(width_of(name.len().max(value.bytes().len())));
            }
        }
        shape
    }

    fn push_lengths(&self, base: Packed<'_>, out: &mut Vec<u8>, width: usize) {
        let mut next = 0;
        for Edit { from, to, new } in &self.edits {
            base.push_lengths(out, next..from.index, width);
            if let Some((name, value)) = new {
                push_length(out, name.len(), width);
                if base.kind.has_values() {
                    push_length(out, value.bytes().len(), width);
                }
            }
            next = to.index;
        }
        base.push_lengths(out, next..base.len(), width);
    }

    fn push_data(&self, base: Packed<'_>, out: &mut Vec<u8>) {
        let mut next = 0;
        for Edit { from, to, new } in &self.edits {
            out.extend_from_slice(&base.data[next..from.offset]);
            if let Some((name, value)) = new {
                out.extend_from_slice(name);
                out.extend_from_slice(value.bytes());
            }
            next = to.offset;
        }
        out.extend_from_slice(&base.data[next..]);
    }
}
