//! Makes a collection's next value: the runs between the edits are copied as they are.

use super::packed::{HEAD_BYTES_MAX, Position, length_of};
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
        self.base.kind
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

    /// Removes a slice of the collection.
    pub fn remove_all(&mut self, run: Collection<'_>) {
        if !run.is_empty() {
            self.edit(run.start(), run.end(), None);
        }
    }

    fn edit(&mut self, from: Position, to: Position, new: Option<(&'a [u8], Value<'a>)>) {
        self.edits.push(Edit { from, to, new });
    }

    /// The new value, or `None` if no element is left.
    pub fn finish(mut self) -> Option<Vec<u8>> {
        self.edits
            .sort_by_key(|edit| (edit.from.index, edit.to.index));
        let base = self.base;
        let (mut len, mut bytes, mut longest) = (base.len(), base.data.len(), 0);
        for Edit { from, to, new } in &self.edits {
            len -= to.index - from.index;
            bytes -= to.offset - from.offset;
            if let Some((name, value)) = new {
                len += 1;
                bytes += name.len() + value.bytes().len();
                longest = name.len().max(value.bytes().len()).max(longest);
            }
        }
        if len == 0 {
            return None;
        }
        let width = base.width.max(match longest {
            ..=0xff => 1,
            0x100..=0xffff => 2,
            _ => 4,
        });
        let parts = 1 + usize::from(base.kind.has_values());
        let mut out = Vec::with_capacity(HEAD_BYTES_MAX + len * parts * width + bytes);
        push_head(&mut out, len << 2 | width.ilog2() as usize);
        self.push_lengths(&mut out, width);
        self.push_data(&mut out);
        Some(out)
    }

    fn push_lengths(&self, out: &mut Vec<u8>, width: usize) {
        let (base, stride) = (&self.base, self.base.stride());
        let push = |out: &mut Vec<u8>, length: usize| {
            out.extend_from_slice(&length.to_le_bytes()[..width]);
        };
        let copy = |out: &mut Vec<u8>, lengths: &[u8]| match width == base.width {
            true => out.extend_from_slice(lengths),
            false => (lengths.chunks(base.width)).for_each(|old| push(out, length_of(old))),
        };
        let mut next = 0;
        for Edit { from, to, new } in &self.edits {
            copy(out, &base.lengths[next * stride..from.index * stride]);
            if let Some((name, value)) = new {
                push(out, name.len());
                if base.kind.has_values() {
                    push(out, value.bytes().len());
                }
            }
            next = to.index;
        }
        copy(out, &base.lengths[next * stride..]);
    }

    fn push_data(&self, out: &mut Vec<u8>) {
        let mut next = 0;
        for Edit { from, to, new } in &self.edits {
            out.extend_from_slice(&self.base.data[next..from.offset]);
            if let Some((name, value)) = new {
                out.extend_from_slice(name);
                out.extend_from_slice(value.bytes());
            }
            next = to.offset;
        }
        out.extend_from_slice(&self.base.data[next..]);
    }
}

fn push_head(out: &mut Vec<u8>, mut head: usize) {
    while head >= 0x80 {
        out.push(head as u8 | 0x80);
        head >>= 7;
    }
    out.push(head as u8);
}
