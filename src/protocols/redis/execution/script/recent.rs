//! The scripts that a connection has lately found stored. Running one again costs neither a SHA-1 nor
//! a lookup, which may be on another node.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::Source;
use crate::clock::{UnixMs, Version};
use crate::redis::lua::Script;
use crate::server::Context;

const SCRIPTS_MAX: usize = 16;

/// How long a lookup holds. The next one tells eviction that the script is still in use.
const VALID_MS: u64 = 1000;

/// The interpreter owns the scripts, so an idle connection keeps none in memory.
type Entries = Rc<RefCell<Vec<(Weak<Script>, Lookup)>>>;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Recent {
    entries: Option<Entries>,
    /// Each lookup by a hash has a reference.
    searches: Option<Rc<()>>,
}

/// When a lookup began.
#[derive(Clone, Copy, Debug)]
struct Lookup {
    at: UnixMs,
    /// Changes with every flush.
    clears: (Version, u64),
    /// Whether it has ended, and the script is stored.
    has_ended: bool,
}

/// Records the result of a lookup.
#[derive(Debug)]
pub struct Note(Entries, Lookup);

impl Lookup {
    fn now(context: &Context<'_>) -> Self {
        Self {
            at: context.now,
            clears: (context.view.cleared(), context.view.marks().digest()),
            has_ended: false,
        }
    }

    fn holds(&self, now: &Self) -> bool {
        self.clears == now.clears && self.at.0.abs_diff(now.at.0) < VALID_MS
    }
}

impl Recent {
    /// A script, and whether it is known to be stored. If not, an earlier request is storing it.
    pub fn find(&self, source: Source<'_>, context: &Context<'_>) -> Option<(Arc<Script>, bool)> {
        let (entries, now) = (self.entries.as_ref()?.borrow(), Lookup::now(context));
        let valid = entries.iter().filter(|(_, lookup)| lookup.holds(&now));
        let mut scripts = valid.filter_map(|(script, it)| Some((script.upgrade()?, it.has_ended)));
        scripts.find(|(script, _)| match source {
            Source::Text(text) => *script.text == *text,
            Source::Hash(hash) => script.hash == hash,
        })
    }

    /// Counts a lookup by a hash until the result is dropped.
    pub fn begin_search(&mut self) -> Rc<()> {
        Rc::clone(self.searches.get_or_insert_default())
    }

    /// Whether an earlier request could still find a script that is stored now.
    pub fn is_searching(&self) -> bool {
        self.searches
            .as_ref()
            .is_some_and(|it| Rc::strong_count(it) > 1)
    }

    /// Call this before the lookup, so that a flush during it counts.
    pub fn note(&mut self, context: &Context<'_>) -> Note {
        let entries = Rc::clone(self.entries.get_or_insert_default());
        Note(entries, Lookup::now(context))
    }
}

impl Note {
    pub fn is_being_stored(&self, script: &Arc<Script>) {
        self.add(script, false);
    }

    pub fn is_stored(&self, script: &Arc<Script>) {
        self.add(script, true);
    }

    fn add(&self, script: &Arc<Script>, has_ended: bool) {
        let (mut entries, script) = (self.0.borrow_mut(), Arc::downgrade(script));
        entries.retain(|(other, lookup)| lookup.holds(&self.1) && !other.ptr_eq(&script));
        entries.truncate(SCRIPTS_MAX - 1);
        entries.insert(
            0,
            (
                script,
                Lookup {
                    has_ended,
                    ..self.1
                },
            ),
        );
    }
}
