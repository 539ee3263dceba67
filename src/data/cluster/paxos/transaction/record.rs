//! Runs a group of transactions on what the owners have reported, and makes their commit record.

use super::Transaction;
use super::moving::Moving;
use crate::bytes::Reader;
use crate::cluster::env::Best;
use crate::cluster::message::{Installs, WriteOp};
use crate::cluster::paxos::delegation::REQUEST_BYTES_MAX;
use crate::cluster::paxos::deltas::delta_of;
use crate::cluster::paxos::group::Outcomes;
use crate::cluster::paxos::keys::{Key, RunResult, Site};
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::replica::Here;
use crate::cluster::replica::runs::read_writes;
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Heat, Tiers};

/// Transactions follow their indexes side by side, so many steps deep. One that guesses more often most likely depends on
/// those before it.
const SHARED_GUESSES_MAX: usize = 4;

/// Why a group commits its record. Each Prepare begins without a purpose, and sets one for its Accept.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    #[default]
    Undecided,
    /// It has the members' writes.
    Commit,
    /// It has them once more, because the fate of the last Accept is unknown.
    CommitAgain,
    /// It is an earlier group's, or empty, and takes the place of all earlier records.
    Supersede,
    /// It is the record that was found, and these items are rewritten beside it (rule 5).
    ProveBases(Vec<u8>),
    /// It is empty, and replaces a record that nobody can decide.
    ReplaceUndecidable,
}

impl Purpose {
    /// Whether it decides for the members. Any other only clears the way, and they have yet to run.
    pub(super) fn is_own(&self) -> bool {
        matches!(self, Self::Commit | Self::CommitAgain)
    }

    /// Whether the owners may have its value already.
    pub(super) fn repeats(&self) -> bool {
        matches!(
            self,
            Self::CommitAgain | Self::Supersede | Self::ProveBases(_)
        )
    }

    /// Whether it is retired once it is installed.
    pub(super) fn retires(&self) -> bool {
        self.is_own() || *self == Self::Supersede
    }
}

impl Transaction {
    /// Computes the record, and sends it. `None` if the owners have to be asked again first.
    pub(super) fn decide(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Option<Step> {
        let live = match self.live_record(here, first) {
            Ok(live) => live,
            Err(step) => return Some(step),
        };
        if self.proposer.register.survey().is_undecidable {
            return Some(self.replace_undecidable(here, first));
        }
        if self.keys.is_torn(here) && !planted(Mutation::TearByClear) {
            return Some(Step::Pause);
        }
        let outcomes = match self.run_group(here) {
            Ok(outcomes) => outcomes,
            Err(step) => return step,
        };
        let found = self.proposer.register.newest().filter(|it| !it.is_denial());
        (here.env.read_history).note_turn(first.hash, found.map(Best::stamp));
        self.make_record(here, first, outcomes, live.as_deref())
    }

    /// Runs the members on the reported items, here or on an owner. Until they have outcomes, returns what to do: a
    /// step, or `None` to ask for the keys again.
    pub(super) fn run_group(&mut self, here: &mut Here<'_>) -> Result<Outcomes, Option<Step>> {
        let now = here.now;
        if (self.keys).want_missing_values(here, |key| key.needs_value() && !key.found_no_room(now))
        {
            return Err(None);
        }
        let is_remote =
            (self.members.first()).is_some_and(|it| self.keys.lacks_value_for(&**it, now));
        if is_remote && self.members[0].decline_delegation() {
            return Err(Some(Step::Done(Outcome::Stored(
                self.proposer.register.ballot(),
            ))));
        }
        let results = is_remote.then(|| self.run_elsewhere(here)).transpose()?;
        // The members forget their last decisions, so no earlier record stands for them.
        self.decided.0.clear();
        self.run_members(here, results.as_deref()).ok_or(None)
    }

    /// Has an owner run some members (`delegation`), and returns its results. The error is as for `run_group`.
    fn run_elsewhere(&mut self, here: &mut Here<'_>) -> Result<Vec<u8>, Option<Step>> {
        let call = self.proposer.call(here.env);
        let site = match self.keys.site(here) {
            Site::OwnersOf(position) => position,
            Site::AwaitsValues => return Err(None),
            Site::NoRoom => return Err(Some(Step::Done(Outcome::OverBudget))),
        };
        let site = &self.keys.at(site).register;
        let (ballot, delegation) = (
            self.proposer.register.ballot(),
            &mut self.proposer.delegation,
        );
        if !delegation.is_current(self.keys.stamps(here.now)) {
            // A late answer has reported a newer item.
            return Err(None);
        }
        if let Some(results) = delegation.take_results() {
            return Ok(results);
        }
        let mut items = Vec::new();
        let is_left_out = |key: &&Key| {
            let is_there = key.register.hash().partition() == site.hash().partition();
            !key.put_item(here, &mut items, is_there.then_some(REQUEST_BYTES_MAX))
        };
        let left_out = Vec::from_iter(self.keys.iter().filter(is_left_out));
        let holders = left_out.iter().map(|key| key.register.survey().have);
        let have = holders.fold(site.targets().all(), |all, have| all & have);
        delegation.ask_for_transactions(
            here.env,
            call,
            (site, ballot),
            (&items, have),
            &self.members,
        );
        if delegation.open().any() {
            return Err(Some(Step::Wait));
        }
        // Each owner lacks one of the items.
        for key in left_out {
            if let Some(made) = key.renewed(here) {
                key.register.urge_to_pull(here, &key.name, &made);
            }
        }
        Err(Some(self.proposer.await_base()))
    }

    /// Runs the first transaction and as many followers as can share its record, unless there are an
    /// owner's `results`. `None` if they have found further keys.
    fn run_members(&mut self, here: &mut Here<'_>, results: Option<&[u8]>) -> Option<Outcomes> {
        let hash = self.proposer.register.hash();
        let ballot = self.proposer.register.ballot();
        let (keys, mut results) = (&mut self.keys, results.map(Reader));
        let (mut outcomes, mut bytes, mut has_widened) = (Vec::new(), 0, false);
        for member in &self.members {
            let keeps_guessing = member.guesses() >= SHARED_GUESSES_MAX;
            if has_widened && keeps_guessing && results.is_none() {
                continue;
            }
            let (is_alone, bytes_before) = (outcomes.is_empty(), bytes);
            let reported = match results.as_mut().map(read_writes) {
                Some(Ok(reported)) => Some(reported),
                None if !keys.lacks_value_for(&**member, here.now) => None,
                _ => break,
            };
            match keys.run(
                here.env,
                (&**member, reported),
                ballot,
                &mut bytes,
                here.now,
            ) {
                // The owner has run the others on its writes.
                RunResult::Declined => {
                    outcomes.push(Outcome::Stored(ballot));
                    break;
                }
                RunResult::Decided => {
                    (here.env.read_history).note_run(hash, &**member, bytes > bytes_before);
                    outcomes.push(Outcome::Stored(ballot));
                }
                // Its keys may depend on those before it, as on a counter. They commit first.
                RunResult::Guessed if keeps_guessing && !has_widened && !is_alone => break,
                // The others run too, so that one more round finds the keys of all.
                RunResult::Guessed | RunResult::Widened => {
                    keys.add_all(&**member);
                    has_widened = true;
                }
                RunResult::Failed(outcome) if is_alone => {
                    outcomes.push(outcome);
                    if results.is_some() {
                        break;
                    }
                }
                // It may fit in a record of its own.
                RunResult::Failed(_) => break,
            }
            if results.is_none() && member.was_slow() {
                break;
            }
        }
        (!has_widened && !outcomes.is_empty()).then_some(outcomes)
    }

    /// Encodes the members' writes, and rewrites of the keys that are not proven. `live` is the record
    /// that it replaces. `None` if the owners have to be asked for values first.
    fn make_record(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        outcomes: Outcomes,
        live: Option<&[u8]>,
    ) -> Option<Step> {
        let (record, keys, now) = (&self.proposer.register, &mut self.keys, here.now);
        let (ballot, full) = (record.ballot(), record.survey().full);
        self.only_reads = !keys.has_writes();
        if !self.only_reads && full.with(Tiers::RECORDS) == full {
            return Some(Step::Done(Outcome::OverBudget));
        }
        if !planted(Mutation::ReadUnproven) {
            if keys
                .iter()
                .any(|it| it.is_doubted() && it.found_no_room(now))
            {
                return Some(Step::Done(Outcome::OverBudget));
            }
            if keys.want_missing_values(here, Key::is_doubted) {
                return None;
            }
            let doubted = keys.iter_mut().filter(|it| it.is_doubted());
            doubted.for_each(|key| key.rewrite(here));
        }
        if keys.rewrite_unproven_bases(here) {
            let purpose = Purpose::ProveBases(keys.encode(here, ballot, false, Vec::new()));
            let found = live.unwrap_or_default().to_vec();
            return Some(self.commit_record(here, first, purpose, found));
        }
        self.proposer.group.replace_outcomes(outcomes.clone());
        let home = first.hash.partition();
        let replaces_any = live.is_some()
            || self.proposer.unconfirmed().is_some()
            || first.settles.is_some()
            || here.env.local.records().is_awaited(home);
        // Rule 6 is needless if each owner has granted all holds in one step.
        let is_one_step =
            self.promised_keys == 0 && keys.are_all_in(home) && keys.iter().all(Key::is_unanimous);
        let is_void = self.members[..outcomes.len()].iter().all(|it| it.is_void());
        let is_one_moment =
            keys.len() < 2 || is_one_step || is_void || matches!(outcomes[..], [Outcome::PutOff]);
        if !keys.has_writes() && !replaces_any && is_one_moment && !self.is_part() {
            return Some(Step::Unchanged(outcomes[0]));
        }
        let beginning = self.begin_record(here);
        let record = self.keys.encode(here, ballot, true, beginning);
        self.proposer.group.set_events(self.keys.take_events());
        self.decided = (vec![ballot], outcomes);
        Some(self.commit_record(here, first, Purpose::Commit, record))
    }

    /// Begins the Accept round.
    pub(super) fn commit_record(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        purpose: Purpose,
        record: Vec<u8>,
    ) -> Step {
        debug_assert_eq!(self.proposer.phase(), Phase::Prepare);
        debug_assert_eq!(self.purpose, Purpose::Undecided, "one record for a ballot");
        self.moving = Moving::of(here.env, Installs(&record));
        (self.purpose, self.record) = (purpose, record);
        if planted(Mutation::NoRecord) {
            return self.install(here, first);
        }
        let call = self.proposer.begin_accepting(here.env, None);
        self.owners.begin_round();
        let register = &mut self.proposer.register;
        let op = register.successor(WriteOp {
            key: first.key,
            version: register.ballot(),
            origin: here.env.local.origin(),
            value: Some(&self.record),
            attributes: Attributes::KEPT,
            expires_at: None,
            heat: Heat::UNKNOWN,
        });
        // A record that is committed once more is not sent to the owners that have it.
        let base = register.newest().filter(|_| self.purpose.repeats());
        let delta = delta_of(here, first, base, &op);
        register.send_record(here, call, &op, delta.as_ref());
        Step::Sent
    }
}
