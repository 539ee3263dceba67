//! Moves or copies a large item *by reference*: its record names the source, and has no value.
//!
//! ```text
//!  hold both keys ──► commit the reference ──► the destination's owners pull the item ──► a quorum has it: install both
//! ```
//!
//! 1. The reference is the first write of its record (`paxos::transaction::moving`).
//! 2. Both keys are held, and the source is unchanged, until a quorum of the destination has the item (`repair::moves`). So any
//!    finisher can go on.
//! 3. The holds are spared like those of a [part](super::staged), and other transactions avoid the record.
//! 4. If the source is evicted meanwhile, so is the destination.

use std::sync::{Arc, Mutex};

use super::change::{Made, Present};
use super::route::SPARE_RECORD;
use super::transaction::{Transact, Writes, command};
use super::{Command, Event};
use crate::clock::UnixMs;
use crate::collections::patch::{self, Head};
use crate::collections::{Collection, Kind, Rope};
use crate::hash::{KeyHash, splitmix64};
use crate::store::Attributes;

/// A move or a copy. Its keys differ, and are in stored form.
#[derive(Debug)]
pub struct Move {
    pub from: Box<[u8]>,
    pub to: Box<[u8]>,
    pub keeps_source: bool,
    pub replaces: bool,
    pub result: Mutex<Moved>,
}

/// What the last decision of a [`Move`] has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Moved {
    #[default]
    NoSource,
    DestinationExists,
    Done,
}

/// The most memory that an owner needs for an item.
fn charge_of(item: Present<'_>) -> usize {
    let Some(kind) = item.attributes.collection().and_then(Kind::of_number) else {
        return item.size();
    };
    let len = match item.attributes.patch(item.value) {
        Some(head) => head.len,
        None => Collection::parse(kind, item.value).map_or(0, |it| it.len()),
    };
    Rope::charge_max(kind, item.size(), len)
}

impl Move {
    /// The command for a try. If its outcome is `Unmet`, it has done nothing and needs another. A move occupies its record
    /// for long, so it never takes the spare one.
    pub fn command(self: &Arc<Self>, tries: u64) -> Command<'static> {
        let mixed = KeyHash(splitmix64(KeyHash::of(&self.from).0.wrapping_add(tries)));
        match mixed.partition() {
            SPARE_RECORD => self.command(tries + (1 << 32)),
            record => command(record, Arc::clone(self) as _),
        }
    }

    /// What came of it, once its transaction has succeeded.
    pub fn result(&self) -> Moved {
        self.result.lock().map_or(Moved::NoSource, |it| *it)
    }

    fn writes(&self, item: Present<'_>) -> Option<Writes> {
        let head = Head {
            base: (item.version, item.origin?),
            len: 0,
            size: charge_of(item),
        };
        let reference = Made {
            value: Some(patch::reference(head, &self.from).into()),
            // The item brings its own.
            attributes: Attributes::NONE.with_patch_mark().into(),
            expires_at: item.expires_at,
            ..Made::default()
        };
        let removal = Made::default().announcing(Event::RenameFrom);
        Some(match self.keeps_source {
            true => vec![(0, reference.announcing(Event::CopyTo))],
            false => vec![(1, removal), (0, reference.announcing(Event::RenameTo))],
        })
    }
}

impl Transact for Move {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        visit(&self.to, false);
        visit(&self.from, true);
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let (result, writes) = match *items {
            [Some(_), Some(_)] if !self.replaces => (Moved::DestinationExists, Writes::new()),
            [_, Some(item)] => (Moved::Done, self.writes(item)?),
            _ => (Moved::NoSource, Writes::new()),
        };
        *self.result.lock().ok()? = result;
        Some(writes)
    }

    fn may_write(&self, position: usize) -> bool {
        position == 0 || !self.keeps_source
    }

    fn refers(&self) -> bool {
        true
    }

    fn works_on_parts(&self) -> bool {
        true
    }
}
