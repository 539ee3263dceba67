//! Requests on several keys, whose drafts commit as one [`transaction`].
//!
//! That is one [`Group`], whose parts are whole requests: those of a segment, or one that comes alone,
//! such as MSET or a script. A script that turns to a further key guesses it, and the
//! group runs again with that key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Requests;
use super::group::{Aborted, Access, Applied, Common, Group, Part, PartReply, Progress};
use super::segment::Segment;
use super::split::Units;
use super::staged::{self, PART_UNITS};
use super::traced;
use super::watch::CHECKS_MAX;
use crate::budget::{ConnectionBudget, working};
use crate::clock::{UnixMs, Version};
use crate::commands::Consistency;
use crate::commands::change::{Made, Present};
use crate::commands::staged::Staging;
use crate::commands::transaction::{self, Transact, Writes};
use crate::commands::{Action, Change, Outcome};
use crate::hash::{KeyHash, PartitionId, checksum, splitmix64};
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys;
use crate::namespace::{self, Namespace};
use crate::redis::execution::admission::JobMemory;
use crate::redis::execution::command::{Combine, Command, Group as Kind, Run, Source};
use crate::redis::execution::dispatch;
use crate::redis::execution::draft::Draft;
use crate::redis::execution::draft::Drafts;
use crate::redis::execution::hash_tag;
use crate::redis::execution::hash_tag::KEYS_MAX;
use crate::redis::execution::procedure::working_bytes;
use crate::redis::execution::script::{
    self, Invocation, Place, Question, ReadSet, Restart, STAND_IN,
};
use crate::redis::execution::{Called, Effect, Job, Steps, Table, job};
use crate::redis::lua;
use crate::redis::messaging::channels::Publisher;
use crate::redis::parser::Args;
use crate::redis::render::Reply;
use crate::redis::reply::{Error, Resp, push_reply};
use crate::redis::time::Moment;
use crate::settings::Multi;
use crate::store::ValueView;
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;
use crate::throttle;

/// How many of its runs may find further keys.
const RUNS_MAX: usize = 64;
/// A script that declares more keys most likely only deletes them.
const DECLARED_READ_MAX: usize = 128;

/// A group is [staged] if it has more keys or commands, or if its requests take more than 1/N of the work limit.
const UNSTAGED_KEYS_MAX: usize = 2_048;
const UNSTAGED_COMMANDS_MAX: usize = 4_096;
const UNSTAGED_SHARE: usize = 4;

/// A watched key in stored form, and the version that WATCH saw.
pub type WatchedVersion = (Box<[u8]>, Option<Version>);

/// Whether a command can be part of a group on several keys.
pub fn may_group(command: &Command) -> bool {
    !matches!(command.run, Run::Handler(_))
}

/// Whether a request needs the values of its keys. Otherwise they stay with their owners.
fn reads(command: &Command, args: Args<'_>, moment: &Moment) -> bool {
    match command.run {
        Run::OnEachKey(_, combine) => combine == Combine::Array,
        Run::OnKey(_) if command.is_all_or_none(args) => false,
        Run::OnKey(translate) => !matches!(
            translate(args, moment),
            Ok(Effect::Action(
                Action::Put { .. } | Action::Change(_, Change::Put { .. }),
                _
            ) | Effect::Action(Action::Get, Reply::Expiry(_)))
        ),
        Run::Script(_) => {
            script::declared_keys(args).is_ok_and(|keys| keys.len() <= DECLARED_READ_MAX)
        }
        _ => true,
    }
}

/// Whether a request only stores, whatever its keys hold, and shows nothing of them.
pub fn is_blind(command: &Command, args: Args<'_>, moment: &Moment) -> bool {
    match command.run {
        Run::OnEachKey(_, combine) => combine == Combine::AllOk,
        Run::OnKey(translate) => {
            matches!(
                translate(args, moment),
                Ok(Effect::Action(Action::Put { .. }, _))
            )
        }
        _ => false,
    }
}

/// Whether these requests are a [batch](Transact::is_batch): each stores, deletes, or sets the expiry of the key that was just stored.
pub(super) fn is_batch(
    mut own: impl Iterator<Item = usize>,
    requests: &Requests,
    moment: &Moment,
) -> bool {
    let mut stored = None;
    own.all(|request| {
        let (command, args) = requests.get(request);
        let key = || (requests.database(request), command.key(args));
        if is_blind(command, args, moment) {
            stored = Some(key());
            return true;
        }
        let is_on_stored = || command.group == Kind::Expiry && stored == Some(key());
        command.writes()
            && (matches!(command.run, Run::OnEachKey(_, Combine::Count)) || is_on_stored())
    })
}

/// What a group on several keys has beyond any other.
#[derive(Debug)]
pub struct Slot {
    /// The partition of its first key, whose record it tries first.
    home: PartitionId,
    /// The positions in `known` of the keys that commands write. `None` if a script may write any.
    written: Option<Vec<bool>>,
    /// See [`is_blind`].
    pub(super) is_blind: bool,
    /// See [`is_batch`].
    is_batch: bool,
    pub(super) watched: Vec<WatchedVersion>,
    /// How often it has [read them again](Group::abort_if_changed).
    pub(super) checks: u8,
    pub(super) known: ReadSet,
    /// How many runs have found further keys.
    pub(super) runs: usize,
    /// The keys that the last run has found.
    pub(super) guessed: Guessed,
    /// What the last run has asked of all nodes, if it has found no further keys.
    pub(super) questions: BTreeSet<Question>,
    /// What TIME last replied, by the position of each script's part. Keys may be made of it.
    pub(super) times: BTreeMap<u32, u64>,
    /// A script that comes alone.
    pub(super) script: Option<script::Request>,
    /// How the last script has to start over, if it needs more than the slot.
    pub(super) restart: Option<Restart>,
    /// Where a command that comes alone takes its working memory, unless it has that already.
    pub(super) memory: Weak<JobMemory>,
    /// The working memory for the items of the last decision, if that has failed.
    pub(super) working_bytes: usize,
}

/// Keys that a script has guessed, in stored form, each with whether it reads it.
pub(super) type Guessed = Vec<(Box<[u8]>, bool)>;

impl Slot {
    pub(super) fn new(watched: Vec<WatchedVersion>, known: ReadSet) -> Self {
        Self {
            home: PartitionId::FIRST,
            written: None,
            is_blind: false,
            is_batch: false,
            watched,
            checks: 0,
            known,
            runs: 0,
            guessed: Vec::new(),
            questions: BTreeSet::new(),
            times: BTreeMap::new(),
            script: None,
            restart: None,
            memory: Weak::new(),
            working_bytes: 0,
        }
    }

    /// Adds keys for the next run.
    pub(super) fn widen(&mut self, guessed: Guessed) {
        guessed
            .iter()
            .for_each(|(key, is_read)| _ = self.known.add(key, *is_read));
        (self.runs, self.guessed) = (self.runs + 1, guessed);
    }
}

/// The drafts of a slot's known keys, by position. Between requests the stand-in has the budget.
struct SlotDrafts<'k, 'd> {
    known: &'k ReadSet,
    /// That of the running request.
    database: Namespace,
    drafts: Vec<Draft<'d>>,
    current: usize,
}

impl SlotDrafts<'_, '_> {
    fn turn_to(&mut self, position: usize) {
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, position]) {
            to.take_budget_of(from);
        }
        self.current = position;
    }
}

impl<'d> Drafts<'d> for SlotDrafts<'_, 'd> {
    fn draft(&mut self, key: &[u8]) -> Result<&mut Draft<'d>, Error> {
        let position = (self.known).position_after(self.current, &self.database.stored(key));
        self.turn_to(position.unwrap_or(STAND_IN));
        let draft = &mut self.drafts[self.current];
        if position.is_none() {
            draft.set_bad_key(keys::check(&self.database, key).err().map(Error::from));
        }
        Ok(draft)
    }

    fn database(&self) -> Option<Namespace> {
        Some(self.database)
    }

    fn select(&mut self, database: Namespace) {
        self.database = database;
    }
}

impl Group {
    /// The group of these requests, whose keys commit together.
    pub(super) fn in_slot(
        requests: &[usize],
        watched: Vec<WatchedVersion>,
        common: &Arc<Common>,
    ) -> Self {
        let (mut known, mut written) = (ReadSet::default(), Some(Vec::new()));
        // With more keys it is staged or refused.
        let is_full = |known: &ReadSet| known.count() > KEYS_MAX;
        for &request in requests {
            if is_full(&known) {
                break;
            }
            let (command, args) = common.requests.get(request);
            let is_read = reads(command, args, &common.moment);
            written.take_if(|_| matches!(command.run, Run::Script(_)) && command.writes());
            let keys = common.requests.stored_keys(request).enumerate();
            for (index, key) in keys.filter(|_| may_group(command)) {
                if !is_full(&known) && keys::is_valid(&key) {
                    let is_replaced = index > 0 && command.moves_item();
                    let position = known.add(&key, is_read && !is_replaced);
                    if let Some(written) = &mut written {
                        written.resize(known.keys.len(), false);
                        written[position] |= command.writes();
                    }
                }
            }
        }
        let first = known.keys.get(STAND_IN + 1).map(|it| KeyHash::of(&it.name));
        let first = first.or(watched.first().map(|it| KeyHash::of(&it.0)));
        let home = first.unwrap_or(KeyHash(common.seed)).partition();
        let record = transaction::record_key(home);
        let mut group = Self::new(record, Access::Change, common);
        group
            .parts
            .extend(requests.iter().map(|&request| Part { request, key: 0 }));
        // Messages wait in the line of that partition, which the record's key names too.
        group.publishes_for = Some(record.into());
        let mut commands = requests.iter().map(|&it| common.requests.get(it));
        let is_blind = watched.is_empty()
            && commands.all(|(command, args)| is_blind(command, args, &common.moment));
        let slot = Slot {
            home,
            is_blind,
            is_batch: is_blind
                || watched.is_empty()
                    && is_batch(requests.iter().copied(), &common.requests, &common.moment),
            written,
            ..Slot::new(watched, known)
        };
        group.slot = Some(slot.into());
        group
    }

    /// Commits a group on several keys, and returns the error if that has failed. One that only reads does so at `level`.
    pub(super) async fn transact(
        self: &Arc<Self>,
        level: Consistency,
        steps: &mut Steps<'_>,
    ) -> Option<Error> {
        let keys = self.key_count();
        match keys > throttle::FREE_KEYS_MAX && !self.only_reads() {
            true => Box::pin(throttle::run(keys, self.transact_now(level, steps))).await,
            false => self.transact_now(level, steps).await,
        }
    }

    /// Adds the keys that its scripts use if all keys are missing. That saves a round trip for those that they derive.
    fn guess_keys(&self, now: UnixMs) {
        let items = vec![None; self.key_count()];
        Transact::decide(self, &items, now);
        let progress = &mut *self.progress.get();
        self.begin_decision(progress);
        progress.stopped.clear();
        if let Some(mut slot) = self.slot.as_ref().map(|it| it.get()) {
            (slot.runs, slot.guessed, slot.questions, slot.restart) = Default::default();
        }
    }

    pub(super) fn key_count(&self) -> usize {
        self.slot.as_ref().map_or(0, |it| it.get().known.count())
    }

    async fn transact_now(
        self: &Arc<Self>,
        level: Consistency,
        steps: &mut Steps<'_>,
    ) -> Option<Error> {
        let failure = self.transact_on_drafts(level, steps).await;
        match self.needs_trace(failure.as_ref()) {
            true => Box::pin(traced::commit(self, steps)).await,
            false => failure,
        }
    }

    /// Whether it has changed nothing, because its scripts are too large for one record.
    fn needs_trace(&self, failure: Option<&Error>) -> bool {
        let progress = self.progress.get();
        let error = match (failure, &progress.aborted) {
            (Some(error), _) | (None, Some(Aborted::Failed(error))) => error.clone(),
            _ => return false,
        };
        drop(progress);
        let Some(slot) = self.slot.as_ref().map(|it| it.get()) else {
            return false;
        };
        let mut commands = (self.parts.iter()).map(|it| self.common.requests.get(it.request).0);
        let keys = slot.known.count();
        let exceeds_limit =
            error.is_beyond_work_limit() && (keys > PART_UNITS || slot.known.answers.has_listing());
        // Small writers of its keys interrupt each try of such a record, while parts keep their holds.
        let is_outrun = error.lacks_replicas() && keys > UNSTAGED_KEYS_MAX;
        let is_too_large =
            (exceeds_limit || is_outrun) && commands.any(|it| matches!(it.run, Run::Script(_)));
        (is_too_large || slot.restart == Some(Restart::InParts))
            && slot.watched.is_empty()
            && !self.may_split
            && !error.is_unknown()
    }

    async fn transact_on_drafts(
        self: &Arc<Self>,
        level: Consistency,
        steps: &mut Steps<'_>,
    ) -> Option<Error> {
        if self.is_large()
            && let Some(staged) = Box::pin(self.transact_in_parts(steps)).await
        {
            return staged.err();
        }
        let (mut failure, mut memory) = (self.transact_at_once(level, steps).await, None);
        while failure.is_none() && !self.slot.as_ref()?.get().questions.is_empty() {
            let memory = memory.get_or_insert_with(|| steps.memory());
            failure = match Box::pin(self.fetch_answers(memory, steps)).await {
                Ok(true) => self.transact_at_once(level, steps).await,
                Ok(false) => return None,
                Err(error) => return Some(error),
            };
        }
        let is_exhausted = matches!(&self.progress.get().aborted, Some(Aborted::Failed(it)) if it.is_beyond_work_limit());
        let is_too_large = match &failure {
            // More than a record may have would also be too much for the one core of a slot.
            Some(error) => error.is_too_large() && !self.is_in_one_slot(),
            None => is_exhausted,
        };
        if is_too_large && let Some(staged) = Box::pin(self.transact_in_parts(steps)).await {
            return staged.err();
        }
        failure
    }

    /// Answers the last run's questions. Returns false if that is too much for one record.
    async fn fetch_answers(
        &self,
        memory: &mut ConnectionBudget,
        steps: &mut Steps<'_>,
    ) -> Result<bool, Error> {
        let Some(slot) = &self.slot else {
            return Ok(true);
        };
        let questions = std::mem::take(&mut slot.get().questions);
        let mut answers = std::mem::take(&mut slot.get().known.answers);
        let fits = answers
            .fetch(
                questions,
                (self.common.table, self.common.sample),
                KEYS_MAX,
                steps,
            )
            .await?;
        memory.hold(answers.held());
        let mut slot = slot.get();
        (slot.known.answers, slot.restart) = (answers, (!fits).then_some(Restart::InParts));
        Ok(fits)
    }

    /// Has it run without a transaction if it only reads.
    pub(super) fn prefer_ordinary_reads(&mut self) {
        if self.only_reads() {
            (self.access, self.is_counted) = (Access::Read, true);
        }
    }

    pub(super) fn is_in_one_slot(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| {
            let known = &slot.get().known;
            hash_tag::common_slot(
                known
                    .keys
                    .iter()
                    .skip(STAND_IN + 1)
                    .map(|it| namespace::split(&it.name).1),
            )
            .is_some()
        })
    }

    /// Whether it would hold a core for long as one record. Reads hold no keys that way, so they keep to it while they can.
    fn is_large(&self) -> bool {
        let keys = self.key_count();
        let is_long = keys > UNSTAGED_KEYS_MAX || self.parts.len() > UNSTAGED_COMMANDS_MAX;
        keys > KEYS_MAX
            || is_long && !self.only_reads()
            || self.request_bytes() > self.common.moment.work_bytes_max() / UNSTAGED_SHARE
    }

    /// `None` if it cannot be divided.
    async fn transact_in_parts(&self, steps: &mut Steps<'_>) -> Option<Result<(), Error>> {
        let is_divisible = |slot: &Slot| slot.watched.is_empty() && slot.script.is_none();
        (is_divisible(&self.slot.as_ref()?.get()) && !self.may_split).then_some(())?;
        let units = Units::of(&self.common, self.parts.iter().map(|it| it.request)).await?;
        (units.0.first()?.hash != units.0.last()?.hash).then_some(())?;
        let stage = async |staging: &mut staged::Staging<'_>, steps: &mut Steps<'_>| {
            staging.stage_all(&self.common, &units, steps).await
        };
        Some(staged::commit(self, steps, stage).await.map_or(Ok(()), Err))
    }

    async fn transact_at_once(
        self: &Arc<Self>,
        level: Consistency,
        steps: &mut Steps<'_>,
    ) -> Option<Error> {
        let own = self.slot.as_ref()?.get().home;
        let level = match self.only_reads() {
            true => level,
            false => Consistency::Linearizable,
        };
        let goes_on = async |steps: &mut Steps<'_>| {
            self.begin_decision(&mut self.progress.get());
            !self.is_watching() || !Box::pin(self.abort_if_changed(steps)).await
        };
        match (steps.transact_from(own, Arc::clone(self) as _, level, goes_on)).await {
            Outcome::Unmet { .. } if self.is_void() => None,
            outcome => self.settle(&outcome),
        }
    }

    /// Takes the outcome of its write, and returns the error if that has failed.
    pub(super) fn settle(&self, outcome: &Outcome<ValueView<'_>>) -> Option<Error> {
        if let Some(ticket) = &mut self.progress.get().ticket {
            ticket.settle(outcome);
        }
        match outcome {
            Outcome::TooLarge(size) if self.slot.is_some() => Some(
                Error::new(format!(
                    "the transaction is too large for this node: {size}; nothing was changed"
                ))
                .refused(Refusal::WorkLimit),
            ),
            _ => Error::of(outcome, false),
        }
    }

    /// Applies a request that is no script.
    fn apply_in_slot(
        &self,
        part: Part,
        drafts: &mut SlotDrafts<'_, '_>,
        progress: &mut Progress,
    ) -> PartReply {
        let Common { table, resp, .. } = *self.common;
        let ((command, args), mut reply) = (self.common.requests.get(part.request), Vec::new());
        if command.publishes() {
            return self.apply(part, &mut drafts.drafts[STAND_IN], progress);
        }
        dispatch::run(drafts, table, (command, args), resp, &mut reply)?;
        Ok(Applied {
            reply,
            existed: false,
        })
    }

    /// Applies all parts.
    fn apply_all(
        &self,
        slot: &mut Slot,
        drafts: Vec<Draft<'_>>,
        progress: &mut Progress,
    ) -> Result<RunResult, Error> {
        let mut drafts = SlotDrafts {
            known: &slot.known,
            database: Namespace::DEFAULT,
            drafts,
            current: STAND_IN,
        };
        let is_alone = self.parts.len() == 1 && slot.watched.is_empty();
        // After a guess the later parts run too, so that one more round finds the keys of all.
        let (mut guessed, mut questions, mut cpu_time) =
            (Guessed::new(), BTreeSet::new(), Duration::ZERO);
        for (position, &part) in (0..).zip(&self.parts) {
            if position > 0 && self.has_run_long(&mut cpu_time) {
                return Err(runs_apart());
            }
            let (command, args) = self.common.requests.get(part.request);
            drafts.turn_to(STAND_IN);
            drafts.select(*self.common.requests.database(part.request));
            let reply = match command.run {
                // Another run would hold the core as long again.
                Run::Script(_) if progress.stopped.contains_key(&part.request) => {
                    Err(progress.stopped[&part.request].0.clone())
                }
                Run::Script(source) => {
                    let (own, mut reply) = (slot.script.clone(), Vec::new());
                    let request = own.map_or_else(
                        || self.script(part.request, source(args), &mut drafts.drafts[STAND_IN]),
                        Ok,
                    );
                    let (ran, effects) = match request {
                        Ok(request) => request.run_in_slot(
                            args,
                            (&slot.known, slot.times.get(&position).map_or(0, |it| *it)),
                            &mut drafts.drafts,
                            &mut reply,
                        ),
                        Err(error) => (Err(error), Default::default()),
                    };
                    slot.times.extend(effects.time.map(|time| (position, time)));
                    let read = effects.to_read.into_iter().map(|key| (key, true));
                    let follows_guess = !guessed.is_empty() || !questions.is_empty();
                    if follows_guess && (lua::exceeded_limit() || effects.restart.is_some()) {
                        break;
                    }
                    let own_guesses = Vec::from_iter(
                        read.chain(effects.to_look_for.into_iter().map(|key| (key, false))),
                    );
                    match &ran {
                        // Its steps would each have the limits of a run.
                        Err(_) if lua::exceeded_limit() && effects.has_listed => {
                            slot.restart = Some(Restart::InParts);
                        }
                        Err(error) if lua::exceeded_limit() => {
                            drop(progress.stopped.insert(part.request, (error.clone(), 0)))
                        }
                        // With a guess, it may have gone a way that it would not go otherwise.
                        _ if (!own_guesses.is_empty() || !effects.questions.is_empty())
                            && effects.restart != Some(Restart::InParts) =>
                        {
                            guessed.extend(own_guesses);
                            questions.extend(effects.questions);
                        }
                        _ => slot.restart = effects.restart,
                    }
                    if let (Err(error), Some(_)) = (&ran, slot.restart) {
                        return Err(error.clone());
                    }
                    let has_messages = ran.is_ok() && !effects.messages.is_empty();
                    progress
                        .published
                        .extend(has_messages.then_some((part.request, effects.messages)));
                    ran.map(|()| Applied {
                        reply,
                        existed: false,
                    })
                }
                _ => self.apply_in_slot(part, &mut drafts, progress),
            };
            match reply {
                _ if !guessed.is_empty() || !questions.is_empty() => {}
                // As in Redis, a command that fails does not stop the others. One that is alone leaves nothing.
                Err(error) if is_alone || drafts.drafts[drafts.current].is_exhausted() => {
                    return Err(error);
                }
                reply => progress.decided.push(reply),
            }
        }
        if !guessed.is_empty() {
            return Ok(RunResult::Guessed(guessed));
        }
        if !questions.is_empty() {
            slot.questions = questions;
            return Err(script::too_many_keys());
        }
        progress.take_lookups_of(&drafts.drafts);
        let drafts = drafts
            .drafts
            .into_iter()
            .zip(&slot.known.keys)
            .skip(STAND_IN + 1);
        let writes = (slot.watched.len()..)
            .zip(drafts)
            .filter_map(|(at, (draft, key))| {
                let made = draft.finish()?;
                Some(match self.common.flushed.has(&key.name) {
                    true => (
                        at,
                        Made {
                            events: made.events,
                            ..Made::default()
                        },
                    ),
                    false => (at, made),
                })
            });
        Ok(RunResult::Whole(writes.collect()))
    }
}

/// Ends a group whose requests then run one by one. No client gets it.
fn runs_apart() -> Error {
    Error::new("these requests are better run apart")
}

enum RunResult {
    Whole(Writes),
    Guessed(Guessed),
}

impl Transact for Group {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        let Some(slot) = &self.slot else { return };
        let Slot { watched, known, .. } = &*slot.get();
        if known.count() <= KEYS_MAX {
            watched.iter().for_each(|(key, _)| visit(key, false));
            let named = known.keys.iter().skip(STAND_IN + 1);
            named.for_each(|key| visit(&key.name, key.is_read));
        }
    }

    fn may_write(&self, position: usize) -> bool {
        let Some(slot) = self.slot.as_ref().map(|it| it.get()) else {
            return false;
        };
        let is_written = |at: usize| {
            slot.written
                .as_ref()
                .is_none_or(|it| it.get(at) == Some(&true))
        };
        (position.checked_sub(slot.watched.len())).is_some_and(|at| is_written(at + STAND_IN + 1))
    }

    fn request_bytes(&self) -> usize {
        let size = |part: &Part| self.common.requests.get(part.request).1.size();
        self.parts.iter().map(size).sum()
    }

    fn only_reads(&self) -> bool {
        let mut commands = self
            .parts
            .iter()
            .map(|it| self.common.requests.get(it.request).0);
        !self.common.moment.has_looked
            && commands.all(|it| !it.writes() && !matches!(it.run, Run::Script(_)))
    }

    fn is_blind(&self) -> bool {
        self.slot.as_ref().is_some_and(|it| it.get().is_blind)
    }

    fn is_batch(&self) -> bool {
        self.part_of.is_none() && self.slot.as_ref().is_some_and(|it| it.get().is_batch)
    }

    /// A part would wait while the other parts hold their keys.
    fn heeds_waypoints(&self) -> bool {
        !self.is_batch() && self.part_of.is_none()
    }

    fn gives_up_turn(&self) -> bool {
        self.is_watching() && (self.slot.as_ref()).is_some_and(|it| it.get().checks < CHECKS_MAX)
    }

    fn is_void(&self) -> bool {
        matches!(self.progress.get().aborted, Some(Aborted::KeyChanged))
    }

    /// The owner would need the whole collections of the other scripts.
    fn decline_delegation(&self) -> bool {
        if self.may_split {
            let progress = &mut *self.progress.get();
            self.begin_decision(progress);
            self.end_decision(progress, Err(runs_apart()));
        }
        self.may_split
    }

    fn staging(&self) -> Option<Staging<'_>> {
        self.part_of.as_deref().map(Staging::Part)
    }

    fn program(&self) -> Option<u64> {
        self.parts.iter().try_fold(0, |program, part| {
            let (command, args) = self.common.requests.get(part.request);
            let Run::Script(source) = command.run else {
                return (!command.writes()).then_some(program);
            };
            let (Source::Text(name) | Source::Hash(name)) = source(args);
            Some(splitmix64(program) ^ checksum(name))
        })
    }

    fn guesses(&self) -> usize {
        self.slot.as_ref().map_or(0, |slot| slot.get().runs)
    }

    fn was_slow(&self) -> bool {
        lua::last_cpu_time().is_some()
    }

    fn works_on_parts(&self) -> bool {
        self.has_command_on_parts()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        self.put_request(request);
        true
    }

    fn report(&self, report: &mut Vec<u8>) {
        self.put_report(report);
    }

    fn adopt(&self, report: &[u8]) -> bool {
        self.take_report(report)
    }

    fn decide(&self, items: &[Option<Present<'_>>], now: UnixMs) -> Option<Writes> {
        let (slot, progress) = (&mut *self.slot.as_ref()?.get(), &mut *self.progress.get());
        self.begin_decision(progress);
        (slot.guessed, slot.questions, slot.restart) = Default::default();
        let refused = |message: String| Err(Error::new(message).refused(Refusal::WorkLimit));
        let version = |item: &Option<Present<'_>>| item.map(|known| known.version);
        let needs = || {
            let bytes_max = working::estimate(self.common.moment.work_bytes_max(), 0);
            bytes_max.min(items.iter().flatten().copied().map(working_bytes).sum())
        };
        // Time stands still for all parts of a transaction.
        let now = self
            .part_of
            .as_ref()
            .map_or(now, |_| self.common.moment.now);
        let (memory, mut moment) = (slot.memory.upgrade(), self.common.moment.at(now));
        if memory.as_ref().is_some_and(|it| !it.try_cover(needs())) {
            moment = moment.tried();
        }
        let ran = if slot.known.count() > KEYS_MAX {
            refused(format!(
                "a transaction may have at most {KEYS_MAX} keys; nothing was changed"
            ))
        } else if slot.runs > RUNS_MAX {
            refused(format!(
                "the script still finds further keys after {RUNS_MAX} runs; nothing was changed; declare its keys in KEYS"
            ))
        } else if slot
            .watched
            .iter()
            .zip(items)
            .any(|((_, seen), item)| *seen != version(item))
        {
            progress.aborted = Some(Aborted::KeyChanged);
            return Some(Writes::new());
        } else {
            let items = [&None].into_iter().chain(&items[slot.watched.len()..]);
            let draft = |(item, position): (&_, u64)| {
                Draft::new(*item, moment, self.common.resp).with_seed(self.common.seed ^ position)
            };
            self.apply_all(slot, items.zip(0..).map(draft).collect(), progress)
        };
        let (writes, applied) = match ran {
            Ok(RunResult::Guessed(keys)) => {
                slot.widen(keys);
                return None;
            }
            Ok(RunResult::Whole(writes)) => {
                slot.times.clear();
                if let Some(memory) = memory {
                    // Only the writes outlast the decision.
                    let values = writes.iter().filter_map(|(_, made)| made.value.as_deref());
                    memory.shrink_to(working::estimate(values.map(<[u8]>::len).sum(), 0));
                }
                (writes, Ok(()))
            }
            Err(error) => {
                slot.working_bytes = needs();
                (Writes::new(), Err(error))
            }
        };
        Some(if self.end_decision(progress, applied) {
            writes
        } else {
            Writes::new()
        })
    }
}

/// The group of a request that comes alone.
fn alone(
    (command, args): (&'static Command, Args<'_>),
    database: Namespace,
    common: impl FnOnce(Arc<Requests>) -> Common,
) -> Group {
    let mut requests = Requests::new(database);
    requests.push(command, args);
    Group::in_slot(&[0], Vec::new(), &Arc::new(common(Arc::new(requests))))
}

/// Commits such a group and sends its messages. Returns its reply.
async fn commit(group: &Arc<Group>, level: Consistency, steps: &mut Steps<'_>) -> PartReply {
    let decided = steps.decide(group.common.requests.held(), async |steps, memory| {
        group.begin(memory);
        let failure = group.transact(level, steps).await;
        if failure.is_none() {
            group.publish(steps).await;
        }
        group.end(failure);
        group.release()
    });
    decided.await?;
    group
        .take_reply()
        .unwrap_or_else(|| Err(Error::new("the change was not decided")))
}

/// Commits a request as a transaction, and returns its reply.
///
/// # Errors
///
/// The command's, or if the commit fails.
pub async fn run(
    request: (&'static Command, Args<'_>),
    (database, resp): (Namespace, Resp),
    (table, moment): (&'static Table, Moment),
    memory: Weak<JobMemory>,
    steps: &mut Steps<'_>,
) -> Result<Vec<u8>, Error> {
    let common = |requests| Common::new(requests, table, moment, resp, Publisher::default());
    let group = Arc::new(alone(request, database, common));
    if let Some(slot) = &group.slot {
        slot.get().memory = memory;
    }
    Ok(commit(&group, Consistency::Linearizable, steps)
        .await?
        .reply)
}

/// The reply to a request that only reads, from a transaction. `None` if that fails, as it does for large values.
pub async fn read(
    request: (&'static Command, Args<'_>),
    (database, resp): (Namespace, Resp),
    (table, moment): (&'static Table, Moment),
    level: Consistency,
    steps: &mut Steps<'_>,
) -> Option<Vec<u8>> {
    let common = |requests| Common::new(requests, table, moment, resp, Publisher::default());
    let mut group = alone(request, database, common);
    group.is_counted = true;
    let applied = commit(&Arc::new(group), level, steps).await;
    applied.ok().map(|it| it.reply)
}

/// The job that runs a request as a group of its own, on its one key or on all.
pub fn of_one(
    (command, args): (&'static Command, Args<'_>),
    (database, resp): (Namespace, Resp),
    table: &'static Table,
    moment: Moment,
) -> Job {
    let mut requests = Requests::new(database);
    requests.push(command, args);
    let weight = requests.held() + command.named_keys(args).count() * ITEM_BYTES;
    let (operation, access) = match command.writes() {
        true => (Operation::Put, Access::Change),
        false => (Operation::Get, Access::Read),
    };
    Job::new(operation, weight, async move |steps| {
        let common = Common::new(
            Arc::new(requests),
            table,
            moment,
            resp,
            Publisher::default(),
        );
        let common = Arc::new(common);
        let args = common.requests.get(0).1;
        let group = match command.has_one_key(args) {
            true => {
                let mut group = Group::new(&database.stored(command.key(args)), access, &common);
                group.parts.push(Part { request: 0, key: 0 });
                group
            }
            false => {
                let mut group = Group::in_slot(&[0], Vec::new(), &common);
                group.prefer_ordinary_reads();
                group
            }
        };
        (Segment::of(&Arc::new(group)).reply_to_all(0..1, false, steps)).await;
    })
}

/// The job for a write of several keys, if that is a transaction.
pub fn begin(
    (command, args): (&'static Command, Args<'_>),
    (database, resp): (Namespace, Resp),
    table: &'static Table,
    moment: Moment,
    is_in_multi: bool,
) -> Option<Called> {
    if !command.writes() || command.has_one_key(args) {
        return None;
    }
    let keys = command.named_keys(args);
    let count = keys.clone().count();
    let is_per_key = moment.multi == Multi::PerKey;
    // Such a deletion may be larger than any transaction.
    let is_sweep = matches!(command.run, Run::OnEachKey(_, Combine::Count)) && count > KEYS_MAX;
    let is_apart = || !hash_tag::is_enabled() || hash_tag::common_slot(keys).is_none();
    if (is_sweep && (!is_in_multi || is_per_key) || is_per_key && is_apart())
        && !command.is_all_or_none(args)
    {
        return None;
    }
    // Its requests, and the drafts and the record of all that commits at once.
    let at_once = args.held().min(moment.work_bytes_max() / UNSTAGED_SHARE);
    let weight = args.held() + 2 * at_once + count * ITEM_BYTES;
    let common = |requests| Common::new(requests, table, moment, resp, Publisher::default());
    let group = Arc::new(alone((command, args), database, common));
    Some(job(Operation::BatchPut, weight, async move |steps| {
        let reply = commit(&group, Consistency::Linearizable, steps)
            .await?
            .reply;
        steps.pipeline.responses.bytes.extend_from_slice(&reply);
        Ok(())
    }))
}

/// Runs a script as a transaction, and writes its reply. If it is put off, or only cleans up and is too
/// large for one, it has done nothing, and the result says so.
///
/// # Errors
///
/// The script's, or if the commit fails.
pub async fn run_script(
    invocation: &Arc<Invocation>,
    Place { database, sample }: Place,
    steps: &mut Steps<'_>,
) -> Result<Option<Restart>, Error> {
    let (request, args) = (&invocation.request, invocation.args.get());
    let common = |requests| Common {
        seed: request.seed,
        sample: Some(sample),
        reads: request.reads.clone(),
        ..Common::new(
            requests,
            request.table,
            invocation.moment(),
            request.resp,
            request.publisher.clone(),
        )
    };
    let group = Arc::new(alone((request.command, args), database, common));
    (group.slot.iter()).for_each(|slot| slot.get().script = Some(request.clone()));
    let moment = invocation.moment();
    if script::only_computes_keys(&request.script, request.table)
        && !request.script.takes_turns.load(Relaxed)
    {
        group.guess_keys(moment.now);
    }
    let reply = commit(&group, Consistency::Linearizable, steps).await;
    let restart = group.slot.as_ref().and_then(|slot| slot.get().restart);
    let goes_on =
        |it| it == Restart::Later || script::only_cleans_up(&request.script, request.table);
    match reply {
        Ok(applied) => push_reply(&mut steps.pipeline.responses, &applied.reply),
        // After an unknown outcome, an earlier run may have been committed.
        Err(error) if !restart.is_some_and(goes_on) || error.is_unknown() => return Err(error),
        Err(_) => return Ok(restart),
    }
    Ok(None)
}
