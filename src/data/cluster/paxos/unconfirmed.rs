//! The fate of an *unconfirmed* write: an owner may have stored it, but no quorum is known to.
//!
//! An inquiry decides (`cluster::inquiry`), unless the only owner that may have the write has failed,
//! or an owner has crashed. Each accepted write also names its predecessor
//! (`made_from`), so the proven newest item then decides:
//!
//! | that item | the unconfirmed write |
//! |---|---|
//! | is the write, or was made from it | succeeded |
//! | is newer, and was made from an older one | had no effect and never will; the change starts over |
//! | is older | has had no effect yet; the change is made again under a higher ballot, which supersedes it |
//! | is anything else | is unknown |
//!
//! If the change no longer meets its condition, the older item is rewritten instead. Either way it
//! stays unconfirmed until that write is committed. A new ballot replaces the change's outcome, so
//! that is unknown if the earlier write then turns up after all.

use super::register::Register;
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::Stamp;
use crate::cluster::replica::Here;
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// The unconfirmed writes of one operation.
#[derive(Debug, Default)]
pub struct Unconfirmed {
    /// The lowest and the highest of their ballots.
    first: Version,
    last: Version,
    /// When the first of their items expires.
    expires_at: Option<UnixMs>,
    /// Whether an owner is known to have accepted the last.
    is_accepted: bool,
    /// For each change that has shared such a write: whether it was put off in all of them.
    were_put_off: Vec<bool>,
}

impl Unconfirmed {
    pub fn new(register: &Register) -> Self {
        Self {
            first: register.ballot(),
            ..Self::default()
        }
    }

    /// Records that an Accept round has ended without a quorum. The other arguments are of its write.
    pub fn add(
        &mut self,
        register: &Register,
        outcomes: &[Outcome<ValueView<'_>>],
        expires_at: Option<UnixMs>,
    ) {
        let members = &mut self.were_put_off;
        members.resize(members.len().max(outcomes.len()).max(1), true);
        members[0] &= !outcomes.is_empty();
        for (was, outcome) in members.iter_mut().zip(outcomes) {
            *was &= matches!(outcome, Outcome::PutOff);
        }
        self.expires_at = [expires_at, self.expires_at].into_iter().flatten().min();
        (self.last, self.is_accepted) = (register.ballot(), register.votes().done.any());
    }

    pub fn first(&self) -> Version {
        self.first
    }

    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    pub fn were_put_off(&self) -> &[bool] {
        &self.were_put_off
    }

    /// Whether an item may be gone without a trace.
    fn has_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Whether the register's proven item shows that the last write has succeeded, and its outcome is still known.
    pub fn has_succeeded(&self, here: &Here<'_>, register: &Register) -> bool {
        let own = Some((register.ballot(), here.env.local.origin()));
        (register.ballot() == self.last || planted(Mutation::RenewalIsChange))
            && register
                .newest()
                .is_some_and(|it| [Some(it.stamp()), it.made_from].contains(&own))
    }

    /// Whether the owners that promised the proven item had not seen these writes, and now refuse them.
    pub fn is_superseded(&self, here: &Here<'_>, register: &Register) -> bool {
        let own = |ballot| (ballot, here.env.local.origin());
        let made_from = register.newest().and_then(|it| it.made_from);
        made_from.is_some_and(|it| it < own(self.first))
            && register.stamp() > Some(own(self.last))
            && !self.has_expired(here.now)
    }

    /// Whether the `newest` item that a quorum reports shows that none has had an effect so far.
    pub fn has_had_no_effect(&self, here: &Here<'_>, key: &[u8], newest: Option<Stamp>) -> bool {
        let first = (self.first, here.env.local.origin());
        let cleared = (
            here.env.local.shard().invalidations().kept_from(key),
            Origin(u32::MAX),
        );
        newest < Some(first)
            && !self.has_expired(here.now)
            && (cleared < first || planted(Mutation::RepeatCleared))
    }
}
