//! Commits a group that is too large for one record [in parts](crate::commands::staged).
//!
//! Each part is a small [`Group`], so no step holds a core for long. An attempt that fails has changed nothing, and the
//! next one uses smaller parts, or stages them one at a time.

use std::sync::Arc;
use std::time::Duration;

use super::group::{Aborted, Common, Group, PartReply};
use super::split::{self, Replies, Unit, Units};
use crate::cluster::pubsub::Messages;
use crate::commands::staged::{Attempt, PARTS_MAX};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::job::IfOverBudget;
use crate::lookups::Lookups;
use crate::redis::execution::Steps;
use crate::redis::execution::draft::Draft;
use crate::redis::execution::hash_tag::UNITS_MAX;
use crate::redis::execution::script::fresh_seed;
use crate::redis::reply::Error;
use crate::redis::time::Moment;
use crate::runtime;
use crate::telemetry::refusals::Refusal;

/// A part has about so many, and so many bytes.
pub(super) const PART_UNITS: usize = 512;
const PART_BYTES: usize = 512 << 10;
/// After a part was too large, the next attempt divides those by this.
const SHRINK: usize = 8;
/// How many parts are staged or ended at once.
const PARTS_AT_ONCE: usize = 4;
/// How often it starts over after other failures, and how long it first waits.
const RETRIES_MAX: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// How often it proposes its verdict.
const TRIES_MAX: usize = 4;

/// The error of a transaction that is beyond a limit.
pub(super) fn refusal(why: &str) -> Error {
    Error::new(format!(
        "{why}; nothing was changed; send smaller transactions, or a pipeline without MULTI"
    ))
    .refused(Refusal::WorkLimit)
}

fn too_much_data() -> Failure {
    Failure::Final(refusal("the transaction changes too much data"))
}

/// Why an attempt has not committed.
pub(super) enum Failure {
    /// Smaller parts may succeed.
    TooLarge(Error),
    /// Another attempt may.
    Passing(Error),
    /// It has staged other commands than a script now calls.
    Outdated,
    Final(Error),
    /// The group's reply has to wait for memory.
    NoRoom,
}

/// One attempt at a group.
pub(super) struct Staging<'a> {
    whole: &'a Group,
    pub(super) moment: Moment,
    attempt: Attempt,
    /// What the size of a part is divided by.
    divisor: usize,
    /// How many parts are staged at once.
    at_once: usize,
    pub(super) published: Vec<(usize, Messages)>,
    /// The stored keys that its parts have read.
    lookups: Vec<(Lookups, Vec<u8>)>,
}

/// Commits a group, and returns the error if that has failed. Each attempt has `stage` [stage all](Staging::stage_all) of
/// it, which returns the replies to the requests that do not publish.
pub(super) async fn commit(
    whole: &Group,
    steps: &mut Steps<'_>,
    mut stage: impl AsyncFnMut(&mut Staging<'_>, &mut Steps<'_>) -> Result<Vec<PartReply>, Failure>,
) -> Option<Error> {
    let (mut divisor, mut retries) = (1, 0);
    loop {
        let now = steps.core.context().now;
        let mut staging = Staging {
            whole,
            moment: whole.common.moment.at(now),
            attempt: Attempt::new(fresh_seed(), now),
            divisor,
            at_once: if retries == 0 { PARTS_AT_ONCE } else { 1 },
            published: Vec::new(),
            lookups: Vec::new(),
        };
        let staged = stage(&mut staging, steps).await;
        match staging.conclude(staged, steps).await {
            Ok(()) | Err(Failure::NoRoom) => return None,
            Err(Failure::Outdated) => {}
            Err(Failure::TooLarge(_)) if divisor < PART_UNITS => divisor *= SHRINK,
            Err(Failure::Passing(_)) if retries < RETRIES_MAX => {
                runtime::sleep(FIRST_PAUSE * 2_u32.pow(retries)).await;
                retries += 1;
            }
            Err(Failure::TooLarge(error) | Failure::Passing(error) | Failure::Final(error)) => {
                return Some(error);
            }
        }
    }
}

impl Staging<'_> {
    /// Stages units of the `common` requests, on keys that it does not hold yet. Returns the replies to their requests.
    pub(super) async fn stage_all(
        &mut self,
        common: &Common,
        units: &Units,
        steps: &mut Steps<'_>,
    ) -> Result<Vec<PartReply>, Failure> {
        let parts = units.parts(PART_UNITS / self.divisor, PART_BYTES / self.divisor);
        if units.0.len() > UNITS_MAX {
            let why = format!("a transaction may have at most {UNITS_MAX} commands or keys");
            return Err(Failure::Final(refusal(&why)));
        } else if parts.len() >= PARTS_MAX {
            return Err(too_much_data());
        }
        let mut replies = Replies::new(units);
        // The first goes alone, so that of two transactions on the same keys only one gets further.
        let (first, rest) = parts.split_at(parts.len().min(1));
        for parts in [first].into_iter().chain(rest.chunks(self.at_once)) {
            let units = parts.iter().map(|part| &units.0[part.clone()]);
            let groups = Vec::from_iter(units.map(|units| (units, self.group_of(common, units))));
            self.stage(groups, &mut replies, steps).await?;
        }
        Ok(replies.join(&common.requests).await)
    }

    /// Commits if all is `staged`, and else aborts.
    async fn conclude(
        mut self,
        staged: Result<Vec<PartReply>, Failure>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Failure> {
        let verdict = match staged.and_then(|replies| self.decide(replies)) {
            Ok(()) => self.propose(steps).await,
            failed => failed,
        };
        for (lookups, key) in self.lookups.drain(..).filter(|_| verdict.is_ok()) {
            lookups.note(&key);
        }
        if !matches!(&verdict, Err(Failure::Final(error)) if error.is_unknown()) {
            self.end(verdict.is_ok(), steps).await;
        }
        verdict
    }

    fn group_of(&self, all: &Common, units: &[Unit]) -> Arc<Group> {
        let requests = Arc::new(split::requests_of(units, &all.requests));
        let moment = Moment {
            may_ask: false,
            ..self.moment
        };
        let common = Common {
            scripts: all.scripts.get().clone().into(),
            reads: all.reads.clone(),
            flushed: all.flushed,
            ..Common::new(requests, all.table, moment, all.resp, all.publisher.clone())
        };
        let requests = Vec::from_iter(0..units.len());
        let mut group = Group::in_slot(&requests, Vec::new(), &Arc::new(common));
        group.publishes_for = None;
        group.part_of = Some(Arc::clone(self.attempt.key()));
        Arc::new(group)
    }

    async fn stage(
        &mut self,
        mut left: Vec<(&[Unit], Arc<Group>)>,
        replies: &mut Replies,
        steps: &mut Steps<'_>,
    ) -> Result<(), Failure> {
        while !left.is_empty() {
            let (fanout, mut asked) = (steps.fanout(), Vec::new());
            for (units, group) in &left {
                let near = KeyHash(units[0].hash).partition();
                let command =
                    (self.attempt.stage(Arc::clone(group) as _, near)).ok_or_else(too_much_data)?;
                asked.push((command.hash.partition(), fanout.ask(command)));
            }
            steps.run(IfOverBudget::Fail).await;
            for ((units, group), (record, asked)) in
                std::mem::take(&mut left).into_iter().zip(asked)
            {
                match steps.outcome(asked) {
                    Outcome::Unmet { .. } => {
                        self.attempt.staged.remove(&record);
                        left.push((units, group));
                    }
                    // Most likely its own records fill the share that they have.
                    Outcome::OverBudget => {
                        let why = "the transaction changes more data than the nodes have room for";
                        return Err(Failure::Passing(refusal(why)));
                    }
                    Outcome::TooFewOwners { .. } | Outcome::Unknown => {
                        let why = "too few replicas of the transaction's keys have answered; nothing was changed";
                        return Err(Failure::Passing(Error::coded("NOREPLICAS", why)));
                    }
                    outcome => self.collect(units, &group, group.settle(&outcome), replies)?,
                }
            }
        }
        Ok(())
    }

    /// Takes the replies and messages of a part, unless it has failed.
    fn collect(
        &mut self,
        units: &[Unit],
        group: &Group,
        failure: Option<Error>,
        replies: &mut Replies,
    ) -> Result<(), Failure> {
        group.take_lookups(|lookups, key| self.lookups.push((lookups, key.to_vec())));
        let progress = &mut *group.progress.get();
        let aborted = match progress.aborted.take() {
            // A request that is alone in its part fails as it would among others.
            Some(Aborted::Failed(error)) if units.len() > 1 || error.is_beyond_work_limit() => {
                Some(error)
            }
            _ => None,
        };
        match failure.or(aborted) {
            Some(error) if error.is_too_large() && units[0].hash != units[units.len() - 1].hash => {
                return Err(Failure::TooLarge(error));
            }
            Some(error) => return Err(Failure::Final(error)),
            None => {}
        }
        for (&unit, reply) in units.iter().zip(progress.decided.drain(..)) {
            replies.add(unit, reply).map_err(Failure::Final)?;
        }
        let published = progress.published.drain(..);
        (self.published)
            .extend(published.map(|(at, messages)| (units[at].request as usize, messages)));
        Ok(())
    }

    /// Gives the whole group its replies and messages, if there is room for them.
    fn decide(&mut self, replies: Vec<PartReply>) -> Result<(), Failure> {
        let (whole, common) = (self.whole, &*self.whole.common);
        let mut joined = replies.into_iter();
        let progress = &mut *whole.progress.get();
        whole.begin_decision(progress);
        progress.published.append(&mut self.published);
        for &part in &whole.parts {
            let reply = match common.requests.get(part.request).0.publishes() {
                true => Some(whole.apply(
                    part,
                    &mut Draft::new(None, common.moment, common.resp),
                    progress,
                )),
                false => joined.next(),
            };
            progress.decided.extend(reply);
        }
        debug_assert_eq!(progress.decided.len(), whole.parts.len());
        progress.published.sort_by_key(|(request, _)| *request);
        (whole.end_decision(progress, Ok(())).then_some(())).ok_or(Failure::NoRoom)
    }

    async fn propose(&mut self, steps: &mut Steps<'_>) -> Result<(), Failure> {
        let mut error = None;
        for _ in 0..TRIES_MAX {
            let Some(command) = self.attempt.propose() else {
                break;
            };
            match steps.ask(command).await {
                outcome @ Outcome::Stored(_) if self.attempt.commits() => {
                    self.whole.settle(&outcome);
                    return Ok(());
                }
                Outcome::Stored(_) => {
                    error = None;
                    break;
                }
                outcome => error = error.or(Error::of(&outcome, false).filter(Error::is_unknown)),
            }
        }
        let why = "the transaction could not commit in time; nothing was changed";
        Err(error.map_or(
            Failure::Passing(Error::coded("NOREPLICAS", why)),
            Failure::Final,
        ))
    }

    /// Installs or drops the parts. The owners of their keys do so if this fails.
    async fn end(&self, commits: bool, steps: &mut Steps<'_>) {
        for records in Vec::from_iter(&self.attempt.staged).chunks(PARTS_AT_ONCE) {
            let fanout = steps.fanout();
            let ends = records.iter().map(|&&it| self.attempt.end(it, commits));
            let asked = Vec::from_iter(ends.map(|end| fanout.ask(end)));
            steps.run(IfOverBudget::Fail).await;
            // Each further one could take as long to fail.
            if (asked.into_iter()).any(|it| Error::of(&steps.outcome(it), false).is_some()) {
                return;
            }
        }
        if commits {
            steps
                .ask(Command::new(
                    self.attempt.key(),
                    Action::Delete,
                    Consistency::Quorum,
                ))
                .await;
        }
    }
}
