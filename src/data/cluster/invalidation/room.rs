//! Decides whether the table of [marks](Marks) has room for a client's request.
//!
//! Each namespace may have `HYPERCACHE_MARKS` tags, and as many prefixes. Clients create namespaces at will,
//! so the table has bounds too. They are staggered, so that busy namespaces cannot shut out quiet
//! ones, and no number of tags can shut out a flush:
//!
//! | the table has fewer marks than | room for |
//! |---|---|
//! | [`FULL_NAMESPACES`] × `HYPERCACHE_MARKS`, at most [`SHARED_MAX`] | anything within a namespace's limit |
//! | [`QUIET_RESERVE`] more | namespaces with up to [`QUIET_MARKS`] tags or prefixes |
//! | [`FLUSHES_MAX`] | whole namespaces |
//! | no bound | the default namespace and the Redis databases as a whole, which are few |
//!
//! A name that is already in the table needs no room. Tags are counted apart from prefixes, because
//! they have the tag log besides and must not shut prefixes out.
//!
//! A restart from a snapshot, or a node that was cut off, renews all marks. That must not lower the rate of
//! new ones, so a mark that has outlived its period counts only against the table's bounds.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Version;
use crate::commands::NotCleared;
use crate::namespace::{DATABASES, Namespace};
use crate::store::{Allotment, MARKS_MAX, Marks, Name};

/// How many namespaces can be at their limit at once.
const FULL_NAMESPACES: usize = 16;
const SHARED_MAX: usize = MARKS_MAX + MARKS_MAX / 2;
/// As many tags as one request can name.
const QUIET_MARKS: usize = 128;
const QUIET_RESERVE: usize = 128 * QUIET_MARKS;
/// Peers refuse marks beyond twice [`MARKS_MAX`]. The rest is for nodes that add some at once.
const FLUSHES_MAX: usize = 2 * MARKS_MAX - 4096;

/// The room left in a table of marks, as requests take it.
#[derive(Debug)]
pub(super) struct Room<'m> {
    marks: &'m Marks,
    namespace_max: usize,
    /// Marks up to this version have outlived their period.
    outlived: Version,
    /// How many those are, for each allotment that has reached its limit.
    outlived_counts: BTreeMap<Allotment, usize>,
    /// The marks of each allotment that `taken` has added to.
    counts: BTreeMap<Allotment, usize>,
    /// The new names of accepted requests.
    taken: BTreeSet<Name>,
}

impl<'m> Room<'m> {
    /// Each namespace may have `namespace_max` tags and as many prefixes.
    pub(super) fn of(marks: &'m Marks, namespace_max: usize, outlived: Version) -> Self {
        Self {
            marks,
            namespace_max,
            outlived,
            outlived_counts: BTreeMap::new(),
            counts: BTreeMap::new(),
            taken: BTreeSet::new(),
        }
    }

    /// Takes room for all names of one request, or for none.
    ///
    /// # Errors
    ///
    /// [`NotCleared::TooMany`] at a namespace's limit, [`NotCleared::TableFull`] at the table's.
    pub(super) fn take(&mut self, names: &[Name]) -> Result<(), NotCleared> {
        let is_new = |name: &&Name| self.marks.get(name).is_none() && !self.taken.contains(*name);
        let new = BTreeSet::from_iter(names.iter().filter(is_new).cloned());
        let total = self.marks.len() + self.taken.len() + new.len();
        let mut counts = BTreeMap::new();
        for name in &new {
            let Some(allotment) = name.allotment() else {
                if total > FLUSHES_MAX && !is_database(name) {
                    return Err(NotCleared::TableFull);
                }
                continue;
            };
            let count = counts.entry(allotment).or_insert(self.count(allotment));
            *count += 1;
            let current = match *count > self.namespace_max {
                true => *count - self.count_outlived(allotment),
                false => *count,
            };
            self.check(current, total)?;
        }
        self.counts.extend(counts);
        self.taken.extend(new);
        Ok(())
    }

    /// Whether these names of one namespace would exceed its limit if all were new.
    pub(super) fn is_tight_for(&self, names: &[Name]) -> bool {
        let allotment = names.first().and_then(Name::allotment);
        allotment.map_or(0, |allotment| self.count(allotment)) + names.len() > self.namespace_max
    }

    fn count(&self, allotment: Allotment) -> usize {
        let changed = self.counts.get(&allotment).copied();
        changed.unwrap_or_else(|| self.marks.count(allotment))
    }

    fn count_outlived(&mut self, allotment: Allotment) -> usize {
        *self.outlived_counts.entry(allotment).or_insert_with(|| {
            let outlived = self
                .marks
                .iter()
                .filter(|(_, it)| it.version <= self.outlived);
            outlived
                .filter(|(name, _)| name.allotment() == Some(allotment))
                .count()
        })
    }

    /// Whether a namespace may have `count` tags or prefixes in a table of `total` marks.
    fn check(&self, count: usize, total: usize) -> Result<(), NotCleared> {
        if count > self.namespace_max {
            return Err(NotCleared::TooMany);
        }
        let shared = SHARED_MAX.min(FULL_NAMESPACES * self.namespace_max);
        let reserve = match count <= QUIET_MARKS {
            true => QUIET_RESERVE,
            false => 0,
        };
        match total <= shared + reserve {
            true => Ok(()),
            false => Err(NotCleared::TableFull),
        }
    }
}

/// Whether this is what `FLUSHDB`, `SCRIPT FLUSH` or `flush_all` marks.
fn is_database(name: &Name) -> bool {
    let databases = (0..DATABASES).map(Namespace::of_database);
    let mut all = databases.chain([Namespace::SCRIPTS]);
    all.any(|namespace| Name::namespace(&namespace) == *name)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::clock::UnixMs;
    use crate::store::{Mark, Tag};

    fn tenant(number: usize) -> Namespace {
        Namespace::parse(format!("tenant-{number}").as_bytes()).unwrap()
    }

    fn tags(namespace: Namespace, numbers: Range<usize>) -> Vec<Name> {
        let tag = |number: usize| Tag::of(&namespace, &number.to_le_bytes());
        Vec::from_iter(numbers.map(|number| Name::tag_in(&namespace, tag(number))))
    }

    fn marked(names: impl IntoIterator<Item = Name>) -> Marks {
        let (version, until) = (Version::MAX, UnixMs(1));
        let mut marks = Marks::default();
        for name in names {
            marks.add(name, Mark { version, until });
        }
        marks
    }

    #[test]
    fn tags_and_prefixes_hard_and_soft_count_against_their_own_namespace() {
        for namespace in [Namespace::DEFAULT, tenant(1)] {
            let tag = tags(namespace, 0..1).remove(0);
            let prefix = Name::prefix(&namespace, b"p").unwrap();
            let marks = marked([tag.soft().unwrap(), prefix.soft().unwrap(), tag, prefix]);
            let other = |text: &str| [Name::prefix(&namespace, text.as_bytes()).unwrap()];
            let mut room = Room::of(&marks, 3, Version::ZERO);
            assert_eq!(room.take(&tags(namespace, 1..2)), Ok(()));
            assert_eq!(room.take(&tags(namespace, 2..3)), Err(NotCleared::TooMany));
            assert_eq!(room.take(&other("q")), Ok(()), "tags leave it room");
            assert_eq!(room.take(&other("r")), Err(NotCleared::TooMany));
            assert_eq!(room.take(&tags(namespace, 0..1)), Ok(()), "it is not new");
            assert_eq!(room.take(&tags(tenant(2), 0..3)), Ok(()));
            let whole = Name::namespace(&namespace);
            assert_eq!(room.take(&[whole.soft().unwrap(), whole]), Ok(()));
        }
    }

    #[test]
    fn a_refused_request_takes_no_room() {
        let marks = Marks::default();
        let mut room = Room::of(&marks, 4, Version::ZERO);
        assert_eq!(room.take(&tags(tenant(1), 0..3)), Ok(()));
        assert_eq!(room.take(&tags(tenant(1), 3..5)), Err(NotCleared::TooMany));
        assert_eq!(room.take(&tags(tenant(1), 5..6)), Ok(()));
    }

    #[test]
    fn busy_namespaces_leave_room_for_quiet_ones_and_those_for_flushes() {
        const LIMIT: usize = 200;
        let marks = Marks::default();
        let mut room = Room::of(&marks, LIMIT, Version::ZERO);
        let mut tenants = (0..).map(tenant);
        let mut fill = |room: &mut Room<'_>, count| {
            let fits = |tenant: &Namespace| room.take(&tags(*tenant, 0..count)).is_ok();
            tenants.by_ref().take_while(fits).count()
        };
        assert_eq!(fill(&mut room, LIMIT), FULL_NAMESPACES);
        assert_eq!(fill(&mut room, QUIET_MARKS), QUIET_RESERVE / QUIET_MARKS);
        let late = tenant(1000);
        assert_eq!(room.take(&tags(late, 0..1)), Err(NotCleared::TableFull));
        assert_eq!(room.take(&[Name::namespace(&late)]), Ok(()));
    }

    #[test]
    fn databases_can_be_flushed_however_many_namespaces_were() {
        let marks = marked((0..FLUSHES_MAX).map(|number| Name::namespace(&tenant(number))));
        let mut room = Room::of(&marks, MARKS_MAX, Version::ZERO);
        let mut flush = |namespace| room.take(&[Name::namespace(&namespace)]);
        assert_eq!(flush(tenant(FLUSHES_MAX)), Err(NotCleared::TableFull));
        assert_eq!(flush(Namespace::DEFAULT), Ok(()));
        assert_eq!(flush(Namespace::of_database(DATABASES - 1)), Ok(()));
    }
}
