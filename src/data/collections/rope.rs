//! A collection cut into leaves, so that a write copies one leaf and not the whole value.
//!
//! A transaction or script that runs many commands on one key holds its collection this way. The
//! result is flattened once, to the very bytes that the same commands make of the flat value.
//!
//! Each leaf is a small [`Packed`] collection. The largest value has about a thousand of them, so a vector holds
//! them, and no tree.

use std::cell::{Cell, OnceCell};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::rc::Rc;

use hashbrown::HashTable;

use super::packed::{Element, Packed, Position, Shape};
use super::{Collection, Editor, Kind, Value, patch};
use crate::hash::splitmix64;

/// A larger leaf is halved, unless it has only one element.
const LEAF_BYTES_MAX: usize = 8 << 10;

/// What a command on a single element may read or copy.
const USUAL_BYTES: usize = 2 * LEAF_BYTES_MAX;

/// So many searches read all leaves. An index costs as much as dozens of them.
const SEARCHES_WITHOUT_INDEX: usize = 8;

/// Names a leaf while others come and go before it.
type LeafId = u32;

/// A collection that is being edited. It is never empty.
#[derive(Debug)]
pub struct Rope {
    leaves: Leaves,
    /// Built when it pays. Lists have none, since their elements may repeat.
    names: OnceCell<Names>,
    searches: Cell<usize>,
    /// See [`Rope::take_scanned_bytes`].
    scanned_bytes: Cell<usize>,
}

/// The elements of a rope. A clone shares them, and is a snapshot to go back to.
#[derive(Clone, Debug)]
pub struct Leaves {
    kind: Kind,
    /// As in the flat value, it grows with the longest length and never shrinks.
    width: usize,
    encoded: Vec<Rc<[u8]>>,
    ids: Vec<LeafId>,
    /// Where each leaf begins, and last where the rope ends.
    starts: Vec<Position>,
    last_id: LeafId,
}

/// For each name its hash and its leaf.
#[derive(Debug, Default)]
struct Names {
    table: HashTable<(u32, LeafId)>,
    hasher: RandomState,
}

impl Names {
    fn hash(&self, name: &[u8]) -> u32 {
        self.hasher.hash_one(name) as u32
    }

    fn spread(&(hash, _): &(u32, LeafId)) -> u64 {
        splitmix64(hash.into())
    }

    fn insert(&mut self, name: &[u8], leaf: LeafId) {
        let entry = (self.hash(name), leaf);
        (self.table).insert_unique(Self::spread(&entry), entry, Self::spread);
    }

    fn remove(&mut self, name: &[u8], leaf: LeafId) {
        let entry = (self.hash(name), leaf);
        let found = (self.table).find_entry(Self::spread(&entry), |other| *other == entry);
        debug_assert!(found.is_ok(), "every name is in the index");
        drop(found.map(|found| found.remove()));
    }

    /// The leaves that may have a name.
    fn leaves_of(&self, name: &[u8]) -> impl Iterator<Item = LeafId> {
        let hash = self.hash(name);
        let entries = self.table.iter_hash(Self::spread(&(hash, 0)));
        entries.filter_map(move |&(other, leaf)| (other == hash).then_some(leaf))
    }
}

impl Leaves {
    /// What a clone copies.
    pub fn clone_bytes(&self) -> usize {
        self.encoded.len() * (size_of::<Rc<[u8]>>() + size_of::<LeafId>() + size_of::<Position>())
    }

    fn shape(&self) -> Shape {
        let (kind, width, end) = (self.kind, self.width, self.starts[self.encoded.len()]);
        Shape { kind, width, end }
    }

    /// A leaf as a collection of its own.
    fn alone(&self, number: usize) -> Packed<'_> {
        parse(self.kind, &self.encoded[number])
    }

    /// A leaf as a run of the rope.
    fn run(&self, number: usize) -> Packed<'_> {
        self.alone(number).placed_at(self.starts[number])
    }

    fn runs(&self) -> impl Iterator<Item = Packed<'_>> {
        (0..self.encoded.len()).map(|number| self.run(number))
    }

    /// The leaf that has the element at `index`; for the end the last one.
    fn number_at(&self, index: usize) -> usize {
        let starts = &self.starts[..self.encoded.len()];
        starts.partition_point(|start| start.index <= index) - 1
    }

    /// Puts a run in the place of a leaf, cut to size. Its first part keeps the leaf's ID.
    /// Returns the numbers of the other parts.
    fn replace(&mut self, number: usize, run: Packed<'_>) -> Range<usize> {
        let (start, old_end) = (self.starts[number], self.starts[number + 1]);
        let run = run.placed_at(start);
        for later in &mut self.starts[number + 1..] {
            later.index = later.index - old_end.index + run.end().index;
            later.offset = later.offset - old_end.offset + run.end().offset;
        }
        let mut parts = Vec::new();
        cut(run, &mut parts);
        let own_id = self.ids[number];
        let ids = (0..parts.len()).map(|part| match part {
            0 => own_id,
            _ => self.last_id + part as LeafId,
        });
        self.ids.splice(number..=number, ids);
        self.last_id += parts.len().saturating_sub(1) as LeafId;
        (self.starts).splice(number..=number, parts.iter().map(Packed::start));
        let encoded = parts
            .iter()
            .map(|&part| concat(part.shape(), || [part].into_iter()).into());
        self.encoded.splice(number..=number, encoded);
        number + 1..number + parts.len()
    }
}

fn parse(kind: Kind, leaf: &[u8]) -> Packed<'_> {
    Packed::parse(kind, leaf).unwrap_or(Packed::empty(kind))
}

fn cut<'a>(run: Packed<'a>, parts: &mut Vec<Packed<'a>>) {
    if run.len() > 1 && run.shape().size() > LEAF_BYTES_MAX {
        let (front, back) = run.split_at(run.len() / 2);
        cut(front, parts);
        cut(back, parts);
    } else if !run.is_empty() {
        parts.push(run);
    }
}

/// Encodes runs as one collection.
fn concat<'a, Runs: Iterator<Item = Packed<'a>>>(shape: Shape, runs: impl Fn() -> Runs) -> Vec<u8> {
    let mut out = shape.begin();
    runs().for_each(|run| run.push_lengths(&mut out, 0..run.len(), shape.width));
    runs().for_each(|run| out.extend_from_slice(run.data));
    debug_assert_eq!(out.len(), shape.size());
    out
}

impl From<Leaves> for Rope {
    fn from(leaves: Leaves) -> Self {
        Self {
            leaves,
            names: OnceCell::new(),
            searches: Cell::new(0),
            scanned_bytes: Cell::new(0),
        }
    }
}

impl Rope {
    /// Copies a flat value. `None` if it is malformed.
    pub fn of(kind: Kind, value: &[u8]) -> Option<Self> {
        let whole = Packed::parse(kind, value)?;
        let mut leaves = Leaves {
            kind,
            width: whole.shape().width,
            encoded: vec![Rc::default()],
            ids: vec![0],
            starts: vec![Position::default(); 2],
            last_id: 0,
        };
        leaves.replace(0, whole);
        Some(leaves.into())
    }

    pub fn leaves(&self) -> &Leaves {
        &self.leaves
    }

    pub fn whole(&self) -> Collection<'_> {
        let (start, end) = (Position::default(), self.leaves.shape().end);
        Collection::Rope(Span {
            rope: self,
            start,
            end,
        })
    }

    /// The size of the flat value.
    pub fn size(&self) -> usize {
        self.leaves.shape().size()
    }

    pub fn flatten(&self) -> Vec<u8> {
        concat(self.leaves.shape(), || self.leaves.runs())
    }

    /// How much was read element by element since the last call, beyond [`USUAL_BYTES`] and at most
    /// the rope's size.
    pub fn take_scanned_bytes(&self) -> usize {
        (self.scanned_bytes.take().saturating_sub(USUAL_BYTES)).min(self.size())
    }

    /// What applying a patch copies beyond [`USUAL_BYTES`], and at most the size of the result.
    pub fn bytes_to_apply(&self, patch: &[u8]) -> usize {
        let Some((_, splices)) = patch::decode(patch) else {
            return 0;
        };
        let (mut bytes, mut next) = (patch.len(), 0);
        for splice in splices {
            let first = self.leaves.number_at(splice.removed.start).max(next);
            next = self
                .leaves
                .number_at(splice.removed.end.max(splice.removed.start + 1) - 1)
                + 1;
            bytes += (first..next)
                .map(|it| self.leaves.encoded[it].len())
                .sum::<usize>();
        }
        let bytes = bytes.saturating_sub(USUAL_BYTES);
        patch::result_size(patch).map_or(bytes, |size| size.min(bytes))
    }

    /// Applies a patch that an [`Editor`] has made of this rope as it is now.
    pub fn apply(&mut self, patch: &[u8]) {
        let Some((width, splices)) = patch::decode(patch) else {
            return;
        };
        let (mut splices, mut edited) = (splices.peekable(), Vec::new());
        let (leaves, mut names) = (&self.leaves, self.names.get_mut());
        while let Some(first) = splices.peek() {
            let number = leaves.number_at(first.removed.start);
            let (id, before) = (leaves.ids[number], leaves.starts[number].index);
            let leaf = Collection::Packed(leaves.alone(number));
            let mut editor = Editor::new(leaf);
            while let Some(splice) = splices.peek_mut()
                && leaves.number_at(splice.removed.start) == number
            {
                let removed =
                    leaf.slice(splice.removed.start - before..splice.removed.end - before);
                let new = splice.new.take();
                editor.remove_all(removed);
                if let Some((name, value)) = new {
                    editor.insert(removed.start(), name, Value::Bytes(value));
                }
                if let Some(names) = &mut names {
                    removed.iter().for_each(|old| names.remove(old.name, id));
                    new.into_iter().for_each(|(name, _)| names.insert(name, id));
                }
                // What is left to remove begins with the next leaf.
                splice.removed.start += removed.len();
                if splice.removed.is_empty() {
                    splices.next();
                }
            }
            edited.push((number, editor.finish().unwrap_or_default()));
        }
        // From the back, so that the numbers still hold.
        for (number, leaf) in edited.into_iter().rev() {
            let id = self.leaves.ids[number];
            let split_off = self.leaves.replace(number, parse(self.leaves.kind, &leaf));
            let Some(names) = &mut names else { continue };
            for part in split_off {
                for element in self.leaves.alone(part) {
                    names.remove(element.name, id);
                    names.insert(element.name, self.leaves.ids[part]);
                }
            }
        }
        self.leaves.width = width;
        debug_assert_eq!(Some(self.size()), patch::result_size(patch));
    }

    /// Finds a name of a hash, a set or a sorted set.
    fn find(&self, name: &[u8]) -> Option<Element<'_>> {
        let leaves = &self.leaves;
        if self.searches.replace(self.searches.get() + 1) < SEARCHES_WITHOUT_INDEX {
            return leaves.runs().find_map(|run| run.find(name));
        }
        let names = self.names.get_or_init(|| {
            let mut names = Names::default();
            names.table.reserve(leaves.shape().end.index, Names::spread);
            for (run, &id) in leaves.runs().zip(&leaves.ids) {
                run.iter()
                    .for_each(|element| names.insert(element.name, id));
            }
            names
        });
        names.leaves_of(name).find_map(|id| {
            let number = leaves.ids.iter().position(|&other| other == id)?;
            leaves.run(number).find(name)
        })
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
    /// That of the whole rope.
    pub(super) fn shape(&self) -> Shape {
        self.rope.leaves.shape()
    }

    pub(super) fn split_at(&self, count: usize) -> (Self, Self) {
        let (leaves, index) = (&self.rope.leaves, self.start.index.saturating_add(count));
        let middle = match index < self.end.index {
            true => {
                let run = leaves.run(leaves.number_at(index));
                run.split_at(index - run.start().index).0.end()
            }
            false => self.end,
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
    fn part_of(&self, number: usize) -> Packed<'a> {
        let leaf = self.rope.leaves.run(number);
        let before = leaf.start().index;
        let run = leaf.split_at(self.end.index - before).0;
        run.split_at(self.start.index.saturating_sub(before)).1
    }

    /// The run in which the elements that satisfy `is_before` end. The span must not be empty.
    pub(super) fn boundary_run(&self, is_before: impl Fn(&Element<'a>) -> bool) -> Packed<'a> {
        let leaves = &self.rope.leaves;
        let mut low = leaves.number_at(self.start.index);
        let mut high = leaves.number_at(self.end.index - 1);
        while low < high {
            let middle = (low + high).div_ceil(2);
            match leaves
                .run(middle)
                .iter()
                .next()
                .is_some_and(|it| is_before(&it))
            {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        self.part_of(low)
    }

    pub(super) fn runs(self) -> Runs<'a> {
        Runs(self)
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<Element<'a>> {
        let is_within =
            |it: &Element<'_>| (self.start.index..self.end.index).contains(&it.at.index);
        match self.rope.leaves.kind {
            Kind::List => self.runs().find_map(|run| run.find(name)),
            _ => self.rope.find(name).filter(is_within),
        }
    }
}

/// The parts of leaves that a [`Span`] consists of.
#[derive(Clone, Debug)]
pub struct Runs<'a>(Span<'a>);

impl<'a> Runs<'a> {
    /// The span's part of the leaf that has the element at `index`.
    fn around(&self, index: usize) -> Packed<'a> {
        let rope = self.0.rope;
        let run = self.0.part_of(rope.leaves.number_at(index));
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
