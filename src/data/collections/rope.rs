//! A collection cut into leaves, so that a command reads or copies one leaf and not the whole value.
//!
//! The store holds large collections this way, and a draft any on which it runs many commands. How a
//! rope is cut is its own affair: it flattens to the very bytes that the same commands make of the
//! flat value. A clone is cheap, and is a snapshot. Only a snapshot leaves its core.

use std::iter::Peekable;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::leaves::{Branch, LEAF_BYTES_MAX, Leaves, Place, concat, parse};
use super::names::{Names, Tables, hash_of_name};
use super::packed::{Element, Elements, Packed, Position, Shape, width_of};
use super::patch::{HEAD_BYTES, Head, Splice};
use super::{Collection, Editor, Kind, Value};
use crate::bytes::Reader;
use crate::clock::{Origin, Version};

/// What a command on a single element may read or copy.
const USUAL_BYTES: usize = 4 * LEAF_BYTES_MAX;

#[derive(Clone, Debug)]
pub struct Rope {
    leaves: Leaves,
    names: Names,
    /// As in the flat value, it grows with the longest length and never shrinks.
    width: usize,
    /// The stored item that this is, or was made from.
    base: (Version, Origin),
    stub: [u8; HEAD_BYTES],
    /// See [`Rope::take_scanned_bytes`].
    scanned_bytes: Tally,
}

/// A count that readers add to. Only one thread uses it at a time, and a clone begins at zero.
#[derive(Debug, Default)]
struct Tally(AtomicUsize);

impl Tally {
    fn update(&self, next: impl FnOnce(usize) -> usize) -> usize {
        let before = self.0.load(Relaxed);
        self.0.store(next(before), Relaxed);
        before
    }
}

impl Clone for Tally {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Rope {
    /// Copies a flat value. `None` if it is malformed.
    pub fn of(kind: Kind, value: &[u8]) -> Option<Self> {
        let mut rope = Self {
            leaves: Leaves::new(kind),
            names: Names::default(),
            width: 1,
            base: (Version::ZERO, Origin(0)),
            stub: [0; HEAD_BYTES],
            scanned_bytes: Tally::default(),
        };
        rope.extend(value).then_some(rope)
    }

    /// Appends the elements of a flat value. Returns false if it is malformed.
    pub fn extend(&mut self, value: &[u8]) -> bool {
        let Some(run) = Packed::parse(self.kind(), value) else {
            return false;
        };
        self.width = self.width.max(run.shape().width);
        self.leaves.extend(run, &mut self.names);
        self.set_base(self.base);
        true
    }

    /// Names the item that patches of this rope apply to.
    pub fn set_base(&mut self, base: (Version, Origin)) {
        self.base = base;
        self.stub = self.span().head_for(self.shape()).stub();
    }

    pub fn base(&self) -> (Version, Origin) {
        self.base
    }

    /// The [patch](super::patch) that changes nothing.
    #[inline]
    pub fn stub(&self) -> &[u8] {
        &self.stub
    }

    pub fn kind(&self) -> Kind {
        self.leaves.kind
    }

    fn shape(&self) -> Shape {
        let (kind, width, end) = (self.kind(), self.width, self.leaves.end);
        Shape { kind, width, end }
    }

    fn span(&self) -> Span<'_> {
        let (start, end) = (Position::default(), self.leaves.end);
        Span {
            rope: self,
            start,
            end,
        }
    }

    pub fn whole(&self) -> Collection<'_> {
        Collection::Rope(self.span())
    }

    /// The size of the flat value.
    pub fn size(&self) -> usize {
        self.shape().size()
    }

    pub fn flatten(&self) -> Vec<u8> {
        concat(self.shape(), self.span().runs())
    }

    /// The elements from index `from` on, as a flat value of about `bytes`, and how many follow it.
    pub fn piece(&self, from: usize, bytes: usize) -> (Vec<u8>, usize) {
        let (rest, mut shape, mut runs) = (self.span().split_at(from).1, self.shape(), Vec::new());
        shape.end = Position::default();
        for leaf in rest.runs() {
            let mut run = leaf;
            while run.len() > 1 && run.data.len() > bytes {
                run = run.split_at(run.len() / 2).0;
            }
            shape.end = shape.end + run.shape().end;
            runs.push(run);
            if shape.size() >= bytes || run.len() < leaf.len() {
                break;
            }
        }
        let left = rest.end.index - rest.start.index - shape.end.index;
        (concat(shape, runs.into_iter()), left)
    }

    /// A snapshot that cannot find names. Unlike a clone, it lets this rope go on changing its index.
    pub fn without_index(&self) -> Self {
        Self {
            names: Names::default(),
            ..self.clone()
        }
    }

    /// Memory use in bytes.
    pub fn charge(&self) -> usize {
        self.leaves.charge + 8 * self.leaves.path_bytes() + self.names.charge()
    }

    /// About the most that the rope of a flat value takes.
    pub fn charge_max(kind: Kind, size: usize, len: usize) -> usize {
        let index = if kind == Kind::List { 0 } else { 24 * len };
        size + size / 2 + index + 6 * LEAF_BYTES_MAX
    }

    /// The most that a snapshot taken earlier holds alone.
    pub fn bytes_replaced_since(&self, snapshot: &Self) -> usize {
        let [now, then] = [self, snapshot].map(|it| it.leaves.replaced_bytes);
        now.saturating_sub(then).min(snapshot.charge())
    }

    /// What a clone copies once it changes, beyond the usual.
    pub fn clone_bytes(&self) -> usize {
        self.names.added_bytes()
    }

    /// How much was read element by element since the last call, beyond [`USUAL_BYTES`] and at most
    /// the rope's size.
    pub fn take_scanned_bytes(&self) -> usize {
        (self.scanned_bytes.update(|_| 0).saturating_sub(USUAL_BYTES)).min(self.size())
    }

    /// About what applying steps copies beyond [`USUAL_BYTES`].
    pub fn bytes_to_apply(&self, steps: &[u8]) -> usize {
        let per_element = self.size() / self.leaves.end.index.max(1);
        let (mut reader, mut bytes) = (Reader(steps), steps.len());
        while let Some(splices) = reader.step() {
            let mut next = None;
            for Splice { removed, .. } in splices {
                let is_apart = next.replace(removed.end) != Some(removed.start);
                bytes += removed.len() * per_element + usize::from(is_apart) * LEAF_BYTES_MAX;
            }
        }
        bytes.saturating_sub(USUAL_BYTES)
    }

    /// Applies the steps of a patch that [fits](super::patch::fits) this rope as it is now.
    pub fn apply(&mut self, steps: &[u8]) {
        let mut reader = Reader(steps);
        while let Some(splices) = reader.step() {
            let (mut splices, before) = (splices.peekable(), self.leaves.end.index);
            while let Some(first) = splices.peek() {
                // The elements behind the edits so far have moved by as much as the end has.
                let index = first.removed.start + self.leaves.end.index - before;
                self.edit_leaf(self.leaves.place_of(index), before, &mut splices);
            }
        }
        self.set_base(self.base);
    }

    /// Applies the splices that fall into one leaf. Their step began with `before` elements.
    fn edit_leaf<'s>(
        &mut self,
        place: Place,
        before: usize,
        splices: &mut Peekable<impl Iterator<Item = Splice<'s>>>,
    ) {
        let (kind, len) = (self.kind(), self.leaves.end.index);
        let leaf = Collection::Packed(parse(kind, self.leaves.encoded(place)));
        let is_last = place.start.index + leaf.len() == len;
        let in_leaf = |index: usize| index + len - before - place.start.index;
        let (mut editor, mut changed, mut is_append) = (Editor::new(leaf), Vec::new(), true);
        while let Some(splice) = splices.peek_mut()
            && (is_last || in_leaf(splice.removed.start) < leaf.len())
        {
            let removed = leaf.slice(in_leaf(splice.removed.start)..in_leaf(splice.removed.end));
            is_append &= removed.start() == leaf.end();
            let new = splice.new.take();
            editor.remove_all(removed);
            if let Some((name, value)) = new {
                editor.insert(removed.start(), name, Value::Bytes(value));
                self.width = self.width.max(width_of(name.len().max(value.len())));
            }
            let (old, new) = (removed.iter().map(|it| it.name), new.map(|(name, _)| name));
            if kind != Kind::List && !old.clone().eq(new) {
                changed.extend(old.map(|name| (hash_of_name(name), false)));
                changed.extend(new.map(|name| (hash_of_name(name), true)));
            }
            // What is left to remove begins with the next leaf.
            splice.removed.start += removed.len();
            if splice.removed.is_empty() || is_last {
                splices.next();
            }
        }
        let edited = editor.finish().unwrap_or_default();
        (self.leaves).replace(place, &edited, &changed, is_append, &mut self.names);
    }

    /// Lets a large rope be freed in steps.
    pub fn into_remains(self) -> Remains {
        Remains(self.leaves.into_branches(), self.names.into_tables())
    }
}

/// What is left of a rope that is being freed.
#[derive(Debug)]
pub struct Remains(Vec<Branch>, Tables);

impl Remains {
    /// Frees about a quarter of a megabyte. Returns whether there was anything left.
    pub fn free_some(&mut self) -> bool {
        self.0.pop().is_some() | self.1.free_some()
    }
}

/// A run of a rope's elements.
#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    rope: &'a Rope,
    pub(super) start: Position,
    pub(super) end: Position,
}

impl<'a> Span<'a> {
    /// A rope of only these elements, of which there must be some. It is for reading them in order.
    pub fn snapshot(&self) -> Rope {
        Rope {
            leaves: self.rope.leaves.slice(self.start.index..self.end.index),
            ..self.rope.without_index()
        }
    }

    /// That of the whole rope.
    pub(super) fn shape(&self) -> Shape {
        self.rope.shape()
    }

    /// The head of a patch that gives the rope this shape.
    pub(super) fn head_for(&self, shape: Shape) -> Head {
        let (base, len, size) = (self.rope.base, shape.end.index, shape.size());
        Head { base, len, size }
    }

    pub(super) fn split_at(&self, count: usize) -> (Self, Self) {
        let (leaves, index) = (&self.rope.leaves, self.start.index.saturating_add(count));
        let middle = match count {
            0 => self.start,
            _ if index >= self.end.index => self.end,
            _ => {
                let run = leaves.run(leaves.place_of(index));
                run.split_at(index - run.start().index).0.end()
            }
        };
        (
            Self {
                end: middle,
                ..*self
            },
            Self {
                start: middle,
                ..*self
            },
        )
    }

    /// The span's part of one leaf.
    fn part_of(&self, place: Place) -> Packed<'a> {
        let (leaf, before) = (self.rope.leaves.run(place), place.start.index);
        let run = leaf.split_at(self.end.index.saturating_sub(before)).0;
        run.split_at(self.start.index.saturating_sub(before)).1
    }

    /// The run in which the elements that satisfy `is_before` end. The span must not be empty.
    pub(super) fn boundary_run(&self, is_before: impl Fn(&Element<'a>) -> bool) -> Packed<'a> {
        let leaves = &self.rope.leaves;
        let [first, last] = [self.start.index, self.end.index - 1].map(|it| leaves.place_of(it));
        self.part_of(leaves.boundary(first, last, is_before))
    }

    pub(super) fn runs(self) -> Runs<'a> {
        Runs(self)
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<Element<'a>> {
        let Rope { leaves, names, .. } = self.rope;
        if leaves.kind == Kind::List {
            return self.runs().find_map(|run| run.find(name));
        }
        let mut addresses = names.addresses_of(hash_of_name(name));
        addresses.find_map(|address| self.part_of(leaves.place_at(address)?).find(name))
    }

    /// Where the elements with these names are: ranges in ascending order, none of which touch.
    pub(super) fn ranges_of<'n>(
        &self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Vec<Range<Position>> {
        let mut ranges: Vec<Range<Position>> = Vec::new();
        // Clients name members in the order in which they read them. So after two neighbours, the
        // rest of their leaf is tried before the index.
        let mut following: Option<Elements<'a>> = None;
        for name in names {
            let next = following.as_mut().and_then(Iterator::next);
            let next = next.filter(|it| it.name == name);
            if next.is_none() {
                following = None;
            }
            let Some(element) = next.or_else(|| self.find(name)) else {
                continue;
            };
            match ranges.last_mut() {
                Some(last) if last.end == element.at => {
                    last.end = element.end();
                    following.get_or_insert_with(|| self.rest_of_leaf(element).iter());
                }
                _ => ranges.push(element.at..element.end()),
            }
        }
        ranges.sort_unstable_by_key(|range| range.start.index);
        ranges.dedup_by(|next, last| {
            let touches = next.start.index <= last.end.index;
            if touches && next.end.index > last.end.index {
                last.end = next.end;
            }
            touches
        });
        ranges
    }

    /// What follows an element in its leaf.
    fn rest_of_leaf(&self, element: Element<'_>) -> Packed<'a> {
        let run = self.part_of(self.rope.leaves.place_of(element.at.index));
        run.split_at(element.end().index - run.start().index).1
    }

    /// The runs that may have names with these hashes.
    pub(super) fn runs_with(
        self,
        hashes: &Range<u64>,
    ) -> impl Iterator<Item = Packed<'a>> + use<'a> {
        let addresses = self.rope.names.addresses_in(hashes).into_iter();
        addresses.filter_map(move |address| Some(self.part_of(self.rope.leaves.place_at(address)?)))
    }
}

/// The parts of leaves that a [`Span`] consists of.
#[derive(Clone, Debug)]
pub struct Runs<'a>(Span<'a>);

impl<'a> Runs<'a> {
    /// The span's part of the leaf that has the element at `index`.
    fn around(&self, index: usize) -> Packed<'a> {
        let rope = self.0.rope;
        let run = self.0.part_of(rope.leaves.place_of(index));
        rope.scanned_bytes
            .update(|bytes| bytes + run.shape().size());
        run
    }
}

impl<'a> Iterator for Runs<'a> {
    type Item = Packed<'a>;

    fn next(&mut self) -> Option<Packed<'a>> {
        let run = (self.0.start != self.0.end).then(|| self.around(self.0.start.index))?;
        self.0.start = run.end();
        Some(run)
    }
}

impl DoubleEndedIterator for Runs<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let run = (self.0.start != self.0.end).then(|| self.around(self.0.end.index - 1))?;
        self.0.end = run.start();
        Some(run)
    }
}
