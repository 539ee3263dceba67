//! The elements of a rope: small [`Packed`] collections, in branches.
//!
//! ```text
//!  Leaves ── branch, branch, … ── leaf, leaf, …
//! ```
//!
//! A million members make about a hundred branches of a hundred leaves. Adding up their sizes on the
//! way is as fast as descending a tree, and a leaf's address stays the same until its branch splits.
//! A clone shares all three levels, and copies what it changes.
//!
//! The leaves of a branch lie in one *block*, whose pages go back to the system when it is freed. Malloc
//! would keep the holes between small leaves resident. A leaf that outgrows its place is *loose*, until
//! the branch has enough of those to make a new block.

use std::cmp::Ordering;
use std::ops::{Add, Range, Sub};
use std::sync::Arc;

use super::Kind;
use super::names::{Address, Names, hash_of_name};
use super::packed::{Element, Packed, Position, Shape};

/// A larger leaf is halved, unless it has only one element.
pub(super) const LEAF_BYTES_MAX: usize = 2 << 10;
/// These two bound the names that get a new address when a branch splits.
const LEAF_LEN_MAX: usize = 128;
const BRANCH_LEN_MAX: usize = u128::BITS as usize;
/// The allocator gives a larger block pages of its own. A leaf of that size stays loose.
const PAGED_BYTES: usize = 16 << 10;
/// A branch gets a new block once 1/N of its leaves are loose, or of its block is unused.
const LOOSE_SHARE: usize = 4;
/// A leaf in a block can grow by 1/N.
const SPARE_SHARE: usize = 16;

/// Memory use of an allocation, with its header or its whole pages.
fn block_charge(bytes: usize) -> usize {
    match bytes {
        0 => 0,
        1..PAGED_BYTES => bytes + 32,
        _ => bytes + (bytes / 16).max(4 << 10),
    }
}

#[derive(Clone, Debug)]
struct Leaf {
    id: u8,
    len: u8,
    /// The size of its names and values.
    bytes: u32,
    encoding: Encoding,
}

#[derive(Clone, Debug)]
enum Encoding {
    /// In its branch's block, where it can grow to `room` bytes.
    Placed {
        start: u32,
        len: u16,
        room: u16,
    },
    Loose(Arc<[u8]>),
}

impl Leaf {
    fn new(shape: Shape, encoding: Encoding) -> Self {
        let (len, bytes) = (shape.end.index as u8, shape.end.offset as u32);
        Self {
            id: 0,
            len,
            bytes,
            encoding,
        }
    }

    fn loose(shape: Shape, encoded: &[u8]) -> Self {
        Self::new(shape, Encoding::Loose(encoded.into()))
    }

    fn size(&self) -> Position {
        let (index, offset) = (self.len.into(), self.bytes as usize);
        Position { index, offset }
    }

    #[inline]
    fn encoded<'a>(&'a self, block: &'a [u8]) -> &'a [u8] {
        match &self.encoding {
            &Encoding::Placed { start, len, .. } => &block[start as usize..][..len.into()],
            Encoding::Loose(encoded) => encoded,
        }
    }

    /// Memory use in bytes, without its branch's block.
    fn charge(&self) -> usize {
        2 * size_of::<Self>()
            + match &self.encoding {
                Encoding::Placed { .. } => 0,
                Encoding::Loose(encoded) => block_charge(encoded.len()),
            }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Branch {
    id: u32,
    len: u32,
    bytes: u32,
    /// The size of the leaves in its block, and of the loose ones that belong there.
    placed_bytes: u32,
    loose_bytes: u32,
    block: Arc<[u8]>,
    leaves: Arc<Vec<Leaf>>,
}

impl Branch {
    fn leaves_mut(&mut self) -> &mut Vec<Leaf> {
        Arc::make_mut(&mut self.leaves)
    }

    fn size(&self) -> Position {
        let (index, offset) = (self.len as usize, self.bytes as usize);
        Position { index, offset }
    }

    #[inline]
    fn encoded(&self, leaf: usize) -> &[u8] {
        self.leaves
            .get(leaf)
            .map_or(&[], |leaf| leaf.encoded(&self.block))
    }

    /// Counts a leaf that comes or goes.
    fn count(&mut self, leaf: &Leaf, add: fn(u32, u32) -> u32) {
        (self.len, self.bytes) = (add(self.len, leaf.len.into()), add(self.bytes, leaf.bytes));
        match &leaf.encoding {
            &Encoding::Placed { len, .. } => self.placed_bytes = add(self.placed_bytes, len.into()),
            Encoding::Loose(it) if it.len() < PAGED_BYTES => {
                self.loose_bytes = add(self.loose_bytes, it.len() as u32)
            }
            Encoding::Loose(_) => {}
        }
    }

    /// Stores a leaf's next encoding: over the last, if that has the room and no clone reads it.
    fn overwrite(&mut self, leaf: usize, encoded: &[u8]) -> Encoding {
        if let Encoding::Placed { start, room, .. } = self.leaves[leaf].encoding
            && encoded.len() <= room.into()
            && let Some(block) = Arc::get_mut(&mut self.block)
        {
            block[start as usize..][..encoded.len()].copy_from_slice(encoded);
            let len = encoded.len() as u16;
            return Encoding::Placed { start, len, room };
        }
        Encoding::Loose(encoded.into())
    }

    /// Leaves one leaf only the `kept` elements, and removes the `dropped` leaves.
    fn trim(&mut self, kind: Kind, leaf: usize, kept: Range<usize>, dropped: Range<usize>) {
        let run = parse(kind, self.encoded(leaf))
            .split_at(kept.end)
            .0
            .split_at(kept.start)
            .1;
        if run.len() < self.leaves[leaf].len.into() {
            self.leaves_mut()[leaf] =
                Leaf::loose(run.shape(), &concat(run.shape(), [run].into_iter()));
        }
        self.leaves_mut().drain(dropped);
        let size = self
            .leaves
            .iter()
            .map(Leaf::size)
            .fold(Position::default(), Add::add);
        (self.len, self.bytes) = (size.index as u32, size.offset as u32);
    }

    fn is_due_block(&self) -> bool {
        let (bytes, loose) = (
            (self.placed_bytes + self.loose_bytes) as usize,
            self.loose_bytes as usize,
        );
        let unused = self.block.len() - self.placed_bytes as usize;
        loose.max(unused) > (bytes / LOOSE_SHARE).max(2 * LEAF_BYTES_MAX)
            || bytes == 0 && unused > 0
    }

    fn make_block(&mut self) {
        let room_for = |len: usize| (len + len / SPARE_SHARE).min(PAGED_BYTES - 1);
        let (old, leaves) = (
            std::mem::take(&mut self.block),
            Arc::make_mut(&mut self.leaves),
        );
        let lens = leaves.iter().map(|leaf| leaf.encoded(&old).len());
        let bytes = lens.filter(|&len| len < PAGED_BYTES).map(room_for).sum();
        self.block = std::iter::repeat_n(0, bytes).collect();
        let (block, mut start) = (Arc::make_mut(&mut self.block), 0);
        for leaf in leaves {
            let encoded = leaf.encoded(&old);
            if let len @ ..PAGED_BYTES = encoded.len() {
                block[start..][..len].copy_from_slice(encoded);
                leaf.encoding = Encoding::Placed {
                    start: start as u32,
                    len: len as u16,
                    room: room_for(len) as u16,
                };
                start += room_for(len);
            }
        }
        self.placed_bytes += std::mem::take(&mut self.loose_bytes);
    }

    fn charge(&self) -> usize {
        block_charge(self.block.len()) + self.leaves.iter().map(Leaf::charge).sum::<usize>()
    }
}

/// Where a leaf is, until the next change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    branch: usize,
    leaf: usize,
    /// The position of its first element.
    pub start: Position,
}

#[derive(Clone, Debug)]
pub(super) struct Leaves {
    pub kind: Kind,
    /// At least one. Only a single branch can be empty.
    branches: Arc<Vec<Branch>>,
    pub end: Position,
    /// Memory use in bytes.
    pub charge: usize,
    /// The charges of all leaves that were ever taken out.
    pub replaced_bytes: usize,
    is_original: IsOriginal,
}

/// False in a clone. That is dropped soon, so it makes no blocks.
#[derive(Debug)]
struct IsOriginal(bool);

impl Clone for IsOriginal {
    fn clone(&self) -> Self {
        Self(false)
    }
}

pub(super) fn parse(kind: Kind, leaf: &[u8]) -> Packed<'_> {
    Packed::of_own(kind, leaf).unwrap_or(Packed::empty(kind))
}

/// Encodes runs as one collection.
pub(super) fn concat<'a>(shape: Shape, runs: impl Iterator<Item = Packed<'a>> + Clone) -> Vec<u8> {
    let mut out = shape.begin();
    (runs.clone()).for_each(|run| run.push_lengths(&mut out, 0..run.len(), shape.width));
    runs.for_each(|run| out.extend_from_slice(run.data));
    debug_assert_eq!(out.len(), shape.size());
    out
}

fn fits(run: Packed<'_>) -> bool {
    run.len() == 1 || run.len() <= LEAF_LEN_MAX && run.shape().size() <= LEAF_BYTES_MAX
}

fn cut(run: Packed<'_>, leaves: &mut Vec<Leaf>) {
    if !fits(run) {
        let (front, back) = run.split_at(run.len() / 2);
        cut(front, leaves);
        cut(back, leaves);
    } else if !run.is_empty() {
        leaves.push(Leaf::loose(
            run.shape(),
            &concat(run.shape(), [run].into_iter()),
        ));
    }
}

/// Which of some `parts` between two positions has the element at `index`, and where it begins. For
/// the end it is the last one.
fn seek<T>(
    parts: &[T],
    size: impl Fn(&T) -> Position,
    Range { mut start, mut end }: Range<Position>,
    index: usize,
) -> (usize, Position) {
    if index < start.index.midpoint(end.index) {
        for (number, part) in parts.iter().enumerate() {
            let next = start + size(part);
            if index < next.index {
                return (number, start);
            }
            start = next;
        }
    }
    for (number, part) in parts.iter().enumerate().rev() {
        end = end - size(part);
        if index >= end.index {
            return (number, end);
        }
    }
    (0, end)
}

/// The number of the first part that `is_meant`, and where it begins.
fn search<T>(
    parts: &[T],
    size: impl Fn(&T) -> Position,
    mut start: Position,
    is_meant: impl Fn(usize, &T) -> bool,
) -> Option<(usize, Position)> {
    for (number, part) in parts.iter().enumerate() {
        if is_meant(number, part) {
            return Some((number, start));
        }
        start = start + size(part);
    }
    None
}

/// Like `partition_point`, whose predicate cannot keep what it is given.
fn count_while<'a, T>(parts: &'a [T], holds: impl Fn(&'a T) -> bool) -> usize {
    let order = |part| {
        if holds(part) {
            Ordering::Less
        } else {
            Ordering::Greater
        }
    };
    parts.binary_search_by(order).unwrap_or_else(|count| count)
}

impl Leaves {
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            branches: Arc::new(vec![Branch::default()]),
            end: Position::default(),
            charge: 0,
            replaced_bytes: 0,
            is_original: IsOriginal(true),
        }
    }

    /// What a clone copies once it changes, besides a leaf.
    pub fn path_bytes(&self) -> usize {
        size_of_val(&self.branches[..])
    }

    pub fn into_branches(self) -> Vec<Branch> {
        Arc::unwrap_or_clone(self.branches)
    }

    /// The leaf that has the element at `index`; for the end the last one.
    pub fn place_of(&self, index: usize) -> Place {
        let all = Position::default()..self.end;
        let (branch, start) = seek(&self.branches, Branch::size, all, index);
        let own = &self.branches[branch];
        let (leaf, start) = seek(&own.leaves, Leaf::size, start..start + own.size(), index);
        Place {
            branch,
            leaf,
            start,
        }
    }

    fn find(
        &self,
        is_branch: impl Fn(usize, &Branch) -> bool,
        is_leaf: impl Fn(usize, &Leaf) -> bool,
    ) -> Option<Place> {
        let (branch, start) = search(&self.branches, Branch::size, Position::default(), is_branch)?;
        let (leaf, start) = search(&self.branches[branch].leaves, Leaf::size, start, is_leaf)?;
        Some(Place {
            branch,
            leaf,
            start,
        })
    }

    pub fn place_at(&self, address: Address) -> Option<Place> {
        self.find(
            |_, it| it.id == address >> 8,
            |_, it| it.id == address as u8,
        )
    }

    /// The last leaf from `first` to `last` whose first element `is_before`, or else `first`.
    pub fn boundary<'a>(
        &'a self,
        first: Place,
        last: Place,
        is_before: impl Fn(&Element<'a>) -> bool,
    ) -> Place {
        let begins_before = |encoded: &'a [u8]| {
            let first = parse(self.kind, encoded).iter().next();
            first.is_some_and(|first| is_before(&first))
        };
        let later = &self.branches[first.branch + 1..=last.branch];
        let branch = first.branch + count_while(later, |it| begins_before(it.encoded(0)));
        let Branch { leaves, block, .. } = &self.branches[branch];
        let low = if branch == first.branch {
            first.leaf
        } else {
            0
        };
        let high = if branch == last.branch {
            last.leaf + 1
        } else {
            leaves.len()
        };
        let leaf = low
            + count_while(&leaves[low + 1..high], |it| {
                begins_before(it.encoded(block))
            });
        (self.find(|number, _| number == branch, |number, _| number == leaf)).unwrap_or(first)
    }

    /// The encoding of a leaf; empty if there are none.
    pub fn encoded(&self, place: Place) -> &[u8] {
        self.branches[place.branch].encoded(place.leaf)
    }

    /// A leaf as a run of the rope.
    pub fn run(&self, place: Place) -> Packed<'_> {
        parse(self.kind, self.encoded(place)).placed_at(place.start)
    }

    /// The elements in a range that is not empty. They share all but the two outer leaves with these.
    pub fn slice(&self, range: Range<usize>) -> Self {
        let [first, last] = [range.start, range.end - 1].map(|it| self.place_of(it));
        let mut branches = self.branches[first.branch..=last.branch].to_vec();
        let (back, kind) = (last.branch - first.branch, self.kind);
        let behind = last.leaf + 1..branches[back].leaves.len();
        branches[back].trim(kind, last.leaf, 0..range.end - last.start.index, behind);
        branches[0].trim(
            kind,
            first.leaf,
            range.start - first.start.index..usize::MAX,
            0..first.leaf,
        );
        Self {
            end: branches
                .iter()
                .map(Branch::size)
                .fold(Position::default(), Add::add),
            branches: Arc::new(branches),
            ..self.clone()
        }
    }

    /// Adds elements at the end.
    pub fn extend(&mut self, run: Packed<'_>, names: &mut Names) {
        if run.len() > 1 && run.shape().size() > BRANCH_LEN_MAX * LEAF_BYTES_MAX {
            // Few leaves are loose at a time.
            let (front, back) = run.split_at(run.len() / 2);
            self.extend(front, names);
            return self.extend(back, names);
        }
        let (branch, mut new) = (self.branches.len() - 1, Vec::new());
        cut(run, &mut new);
        self.put(branch, self.branches[branch].leaves.len(), new, names);
    }

    /// Gives a leaf new contents. `changed` has the hash of each name that goes (`false`) or comes.
    /// `is_append` if the leaf is the last, and has only got elements at its end.
    pub fn replace(
        &mut self,
        place: Place,
        encoded: &[u8],
        changed: &[(u32, bool)],
        is_append: bool,
        names: &mut Names,
    ) {
        let (Place { branch, leaf, .. }, run) = (place, parse(self.kind, encoded));
        let old = self.branches[branch].leaves.get(leaf).map(Leaf::size);
        match old {
            None => self.extend(run, names),
            Some(old) if !run.is_empty() && fits(run) => {
                let address = self.swap(place, run.shape(), encoded);
                for &(hash, comes) in changed {
                    match comes {
                        true => names.insert(hash, address),
                        false => names.remove(hash, address),
                    }
                }
                if run.len() < old.index {
                    self.merge(place, names);
                }
            }
            // Leaves stay full, and their names keep their address.
            Some(old) if is_append => self.extend(run.split_at(old.index).1, names),
            Some(_) => {
                let mut new = Vec::new();
                cut(run, &mut new);
                self.take(branch, leaf..leaf + 1, names);
                self.put(branch, leaf, new, names);
                self.tidy(branch, names);
            }
        }
    }

    /// Gives a leaf new contents at its place and its address. Returns that address.
    fn swap(&mut self, place: Place, shape: Shape, encoded: &[u8]) -> Address {
        let branch = &mut Arc::make_mut(&mut self.branches)[place.branch];
        let mut new = Leaf::new(shape, branch.overwrite(place.leaf, encoded));
        new.id = branch.leaves[place.leaf].id;
        branch.count(&new, u32::add);
        let leaf = std::mem::replace(&mut branch.leaves_mut()[place.leaf], new);
        branch.count(&leaf, u32::sub);
        let new = &branch.leaves[place.leaf];
        self.end = self.end - leaf.size() + new.size();
        self.charge = self.charge - leaf.charge() + new.charge();
        self.replaced_bytes += leaf.charge();

        let address = branch.id << 8 | u32::from(leaf.id);
        self.settle(place.branch);
        address
    }

    /// Gives a branch a new block, if that is due.
    fn settle(&mut self, branch: usize) {
        if self.is_original.0 && self.branches[branch].is_due_block() {
            let branch = &mut Arc::make_mut(&mut self.branches)[branch];
            let before = branch.charge();
            branch.make_block();
            self.charge = self.charge - before + branch.charge();
            self.replaced_bytes += before;
        }
    }

    /// Joins a leaf that has shrunk to the one before, if half a leaf holds both.
    fn merge(&mut self, Place { branch, leaf, .. }: Place, names: &mut Names) {
        let [.., front, back] = &self.branches[branch].leaves[..=leaf] else {
            return;
        };
        let end = front.size() + back.size();
        let encoded = [front, back].map(|it| it.encoded(&self.branches[branch].block));
        if encoded[0].len() + encoded[1].len() > LEAF_BYTES_MAX / 2 || end.index > LEAF_LEN_MAX / 2
        {
            return;
        }
        let runs = encoded.map(|it| parse(self.kind, it));
        let (kind, width) = (self.kind, runs[0].shape().width.max(runs[1].shape().width));
        let shape = Shape { kind, width, end };
        let joined = Leaf::loose(shape, &concat(shape, runs.into_iter()));
        self.take(branch, leaf - 1..leaf + 1, names);
        self.insert(branch, leaf - 1, vec![joined], names);
        self.tidy(branch, names);
    }

    /// Joins a branch that has shrunk to the one before, or drops it if it is empty.
    fn tidy(&mut self, branch: usize, names: &mut Names) {
        let held = self.branches[branch].leaves.len();
        let before = branch
            .checked_sub(1)
            .map(|it| self.branches[it].leaves.len());
        if let Some(before) = before.filter(|before| before + held <= BRANCH_LEN_MAX / 2) {
            let moved = self.take(branch, 0..held, names);
            self.insert(branch - 1, before, moved, names);
        }
        if self.branches[branch].leaves.is_empty() && self.branches.len() > 1 {
            Arc::make_mut(&mut self.branches).remove(branch);
        }
    }

    /// Inserts leaves, and splits the branch if it has no room for them.
    fn put(&mut self, branch: usize, at: usize, new: Vec<Leaf>, names: &mut Names) {
        let held = self.branches[branch].leaves.len();
        if held + new.len() <= BRANCH_LEN_MAX {
            return self.insert(branch, at, new, names);
        }
        let stay = if at == held {
            held
        } else {
            at.min(BRANCH_LEN_MAX / 2)
        };
        let mut moved = self.take(branch, stay..held, names);
        moved.splice(at - stay..at - stay, new);
        let each = moved.len().div_ceil(moved.len().div_ceil(BRANCH_LEN_MAX));
        for (number, leaves) in (branch + 1..).zip(moved.chunks(each)) {
            let id = self.free_branch_id();
            Arc::make_mut(&mut self.branches).insert(
                number,
                Branch {
                    id,
                    ..Branch::default()
                },
            );
            self.insert(number, 0, leaves.to_vec(), names);
        }
        if stay == 0 {
            Arc::make_mut(&mut self.branches).remove(branch);
        }
    }

    fn free_branch_id(&self) -> u32 {
        let mut is_taken = vec![false; self.branches.len()];
        for branch in self.branches.iter() {
            if let Some(is_taken) = is_taken.get_mut(branch.id as usize) {
                *is_taken = true;
            }
        }
        is_taken.iter().take_while(|is_taken| **is_taken).count() as u32
    }

    /// Inserts loose leaves into a branch that has room, and their names into the index.
    fn insert(&mut self, number: usize, at: usize, mut new: Vec<Leaf>, names: &mut Names) {
        let branch = &mut Arc::make_mut(&mut self.branches)[number];
        let mut taken = branch
            .leaves
            .iter()
            .fold(0_u128, |ids, it| ids | 1 << it.id);
        for leaf in &mut new {
            leaf.id = taken.trailing_ones() as u8;
            taken |= 1 << leaf.id;
            branch.count(leaf, u32::add);
            self.end = self.end + leaf.size();
            self.charge += leaf.charge();
            let address = branch.id << 8 | u32::from(leaf.id);
            hashes(self.kind, leaf).for_each(|hash| names.insert(hash, address));
        }
        branch.leaves_mut().splice(at..at, new);
        self.settle(number);
    }

    /// Undoes [`Leaves::insert`].
    fn take(&mut self, number: usize, range: Range<usize>, names: &mut Names) -> Vec<Leaf> {
        let branch = &mut Arc::make_mut(&mut self.branches)[number];
        let mut old = Vec::from_iter(branch.leaves_mut().drain(range));
        for leaf in &mut old {
            branch.count(leaf, u32::sub);
            self.end = self.end - leaf.size();
            self.charge -= leaf.charge();
            self.replaced_bytes += leaf.charge();
            let address = branch.id << 8 | u32::from(leaf.id);
            if let Encoding::Placed { .. } = leaf.encoding {
                leaf.encoding = Encoding::Loose(leaf.encoded(&branch.block).into());
            }
            hashes(self.kind, leaf).for_each(|hash| names.remove(hash, address));
        }
        self.settle(number);
        old
    }
}

/// Those of a loose leaf. Lists have no index, since their elements may repeat.
fn hashes(kind: Kind, leaf: &Leaf) -> impl Iterator<Item = u32> {
    let encoded = if kind == Kind::List {
        &[]
    } else {
        leaf.encoded(&[])
    };
    parse(kind, encoded)
        .iter()
        .map(|element| hash_of_name(element.name))
}
