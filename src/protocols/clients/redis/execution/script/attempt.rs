//! Runs a script on several keys, and commits each key on its own. No update is lost, but other
//! clients can see one key's write without the others.
//!
//! ```text
//!            ┌─ it has guessed keys
//!            ▼      │
//!  read the keys ─► run ─► write the first written key ─► write the others ─► delete ─► reply
//!        ▲                   │ it has changed                │ one has changed, or failed
//!        └───────────────────┘                               └─► a partial result: an error
//! ```
//!
//! Once a key is written the script never starts over, because that would apply it twice.
//!
//! The keys that it deletes without reading them come last. If a tag's set went after its members,
//! a member that is stored again in between would stay without its tag. [Index updates](index) come just
//! before them, or first of all if the script acts on their replies. What it stores in a key that it
//! has deleted unread is a *replacement*, and is written in place of that delete.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::declared_keys;
use super::host::{Effects, Purpose, Reach, Restart, refusal};
use super::index::{self, IndexUpdate};
use super::invocation::Invocation;
use super::read_set::{Key, Name, ReadSet, Replacements};
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::Steps;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::procedure::Item;
use crate::clients::redis::lua;
use crate::clients::redis::reply::{Error, Resp, push_reply};
use crate::clients::redis::time::Moment;
use crate::clients::update::{self, Shared};
use crate::clock::UnixMs;
use crate::cluster::pubsub::Messages;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{CommandId, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::settings::Scripts;
use crate::telemetry::refusals::Refusal;

/// Up to so many declared keys are read before the first run. A script that declares more is likely
/// to delete them.
const DECLARED_READ_MAX: usize = 128;

/// How often it starts over for other clients' changes before it gives up.
const ATTEMPTS_MAX: usize = 200;

/// How many runs of one attempt may find further keys.
const RUNS_MAX: usize = 16;

/// A script that writes up to so many keys runs again for each of them that has changed.
const RERUNS_MAX: usize = 32;

/// Whether a script cannot tell two states of a key apart. Versions are not compared: repairs change
/// them, and changes that are committed together have none yet.
fn is_same<'a>(one: Option<Present<'a>>, other: Option<Present<'a>>) -> bool {
    let described =
        |known: Present<'_>| known.attributes.for_another_value().get().with_kept(false);
    let state = |known: Present<'a>| {
        let value = known
            .rope
            .map_or(Cow::Borrowed(known.value), |rope| rope.flatten().into());
        (value, known.expires_at, described(known))
    };
    one.map(state) == other.map(state)
}

/// One reading of the keys.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub invocation: Arc<Invocation>,
    pub known: ReadSet,
    pub moment: Moment,
    /// See [`Draft::with_seed`].
    pub seed: u64,
    /// The run whose index updates were sent. Every later run has to make the same ones.
    sent: Option<Arc<RunResult>>,
}

/// What a run wants.
#[derive(Debug)]
pub struct RunResult {
    pub reply: Result<Vec<u8>, Error>,
    pub effects: Effects,
    /// Each with the position of its key. The key that was written first comes first.
    pub writes: Vec<(usize, Made<'static>)>,
    pub replacements: Replacements,
}

impl RunResult {
    pub fn new(reply: Result<Vec<u8>, Error>, effects: Effects, drafts: Vec<Draft<'_>>) -> Self {
        let drafts = drafts.into_iter().enumerate();
        let writes = drafts.filter_map(|(position, draft)| Some((position, draft.finish()?)));
        let mut writes: Vec<_> = writes.collect();
        writes.sort_by_key(|(position, _)| Some(*position) != effects.first_written);
        Self {
            reply,
            effects,
            writes,
            replacements: Replacements::new(),
        }
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        let written = self
            .writes
            .iter()
            .map(|(_, made)| made)
            .chain(self.replacements.values())
            .filter_map(|made| made.value.as_deref());
        let deleted = self
            .effects
            .deletes
            .keys()
            .map(|name| ITEM_BYTES + name.len());
        written
            .map(<[u8]>::len)
            .chain(deleted)
            .chain(self.effects.index_updates.iter().map(IndexUpdate::held))
            .sum::<usize>()
            + self.reply.as_ref().map_or(0, Vec::len)
    }

    pub fn deleted(&self) -> Vec<Name> {
        self.effects.deletes.keys().cloned().collect()
    }

    /// Whether it has had all the values that it needs.
    fn is_whole(&self) -> bool {
        !self.lacks_drafts() && self.effects.restart.is_none()
    }

    fn lacks_drafts(&self) -> bool {
        let effects = &self.effects;
        !effects.to_read.is_empty() || !effects.to_replace.is_empty() || effects.only_key.is_some()
    }

    fn changes_unread_keys(&self) -> bool {
        !self.effects.deletes.is_empty() || !self.effects.index_updates.is_empty()
    }

    fn has_changes_of(&self, other: &Self) -> bool {
        self.is_whole()
            && self.writes == other.writes
            && self.replacements == other.replacements
            && self.effects.deletes.keys().eq(other.effects.deletes.keys())
            && self.effects.index_updates == other.effects.index_updates
    }

    fn writes_besides(&self, position: usize) -> impl Iterator<Item = &(usize, Made<'static>)> {
        self.writes
            .iter()
            .filter(move |(other, _)| *other != position)
    }

    fn write_of(&self, position: usize) -> Result<Made<'static>, Unchanged> {
        let write = self.writes.iter().find(|(other, _)| *other == position);
        write.map(|(_, made)| made.clone()).ok_or(Unchanged::Unmet)
    }
}

impl Attempt {
    pub fn new(
        invocation: Arc<Invocation>,
        database: Namespace,
        steps: &mut Steps<'_>,
    ) -> Arc<Self> {
        Arc::new(Self {
            seed: invocation.request.seed,
            sent: None,
            invocation,
            known: ReadSet::new(database),
            moment: Moment::of(&steps.core.context()),
        })
    }

    /// One for each position.
    pub fn drafts(&self) -> Vec<Draft<'_>> {
        let keys = self.known.keys.iter();
        keys.map(|key| self.draft(key, key.item.as_ref().map(Item::present)))
            .collect()
    }

    fn draft<'a>(&self, key: &Key, present: Option<Present<'a>>) -> Draft<'a> {
        let bad_key = keys::check(&self.known.database, &key.name).err();
        Draft::new(present, self.moment.in_script(), Resp::V2)
            .with_bad_key(bad_key.map(Error::from))
            .with_seed(self.seed ^ KeyHash::of(&key.name).0)
    }

    /// Runs the script. `time` is the reply to TIME, if it must be that of an earlier run.
    fn run(&self, mut drafts: Vec<Draft<'_>>, time: Option<u64>, purpose: Purpose) -> RunResult {
        let time = time.or_else(|| self.sent.as_ref()?.effects.time);
        let (mut effects, mut reply) = (
            Effects {
                time,
                purpose,
                ..Effects::default()
            },
            Vec::new(),
        );
        let (request, args) = (&self.invocation.request, self.invocation.args.get());
        let reach = Reach::Guessing(&self.known);
        let ran = request.run_on(args, reach, &mut drafts, &mut effects, &mut reply);
        if ran.is_err() {
            drafts.clear();
            effects.deletes.clear();
            effects.index_updates.clear();
        }
        let mut result = RunResult::new(ran.map(|()| reply), effects, drafts);
        let keys = &self.known.keys;
        for (at, made) in result.writes.extract_if(.., |(at, _)| !keys[*at].is_read) {
            if made.value.is_some() {
                result.replacements.insert(keys[at].name.clone(), made);
            }
        }
        result
    }

    /// Whether a run has other index updates than those that were sent.
    fn contradicts(&self, ran: &RunResult) -> bool {
        self.sent
            .as_ref()
            .is_some_and(|sent| sent.effects.index_updates != ran.effects.index_updates)
    }

    /// Whether a run's other changes depend on the replies to its index updates.
    ///
    /// # Errors
    ///
    /// If the updates themselves do, or if the script may fail after them.
    fn acts_on_index(&self, ran: &RunResult) -> Result<bool, Error> {
        if ran.effects.index_updates.is_empty() || self.sent.is_some() {
            return Ok(false);
        }
        let other = self.run(self.drafts(), ran.effects.time, Purpose::Counterfactual);
        match other.effects.index_updates == ran.effects.index_updates {
            true => Ok(!other.has_changes_of(ran)),
            false => Err(refusal(self.moment.scripts)),
        }
    }

    async fn update_indexes(
        &mut self,
        ran: &Arc<RunResult>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        self.sent = Some(Arc::clone(ran));
        let table = self.invocation.request.table;
        self.known.index_replies = index::send(
            &ran.effects.index_updates,
            table,
            self.known.database,
            steps,
        )
        .await?;
        Ok(())
    }

    /// The declared keys that the script may read, and probably will.
    fn keys_to_begin_with(&self) -> Result<BTreeSet<Name>, Error> {
        let declared = declared_keys(self.invocation.args.get())?;
        let are_all =
            self.moment.scripts == Scripts::MultiKey && declared.len() <= DECLARED_READ_MAX;
        let caller = self.invocation.request.publisher.restricted();
        let may_read =
            |key: &&[u8]| caller.is_none_or(|it| it.may(Scope::Read, &self.known.database, key));
        let keys = declared
            .from(0)
            .take(if are_all { declared.len() } else { 1 });
        Ok(keys.filter(may_read).map(Name::from).collect())
    }

    /// How an error names the key at a position.
    fn label(&self, position: usize) -> String {
        let name = &*self.known.keys[position].name;
        let declared = declared_keys(self.invocation.args.get()).ok();
        match declared.and_then(|keys| keys.from(0).position(|key| key == name)) {
            Some(index) => format!("KEYS[{}]", index + 1),
            None => format!("'{}'", name[..name.len().min(64)].escape_ascii()),
        }
    }
}

/// Writes one key, unless it has changed since it was read.
#[derive(Debug)]
struct Write {
    attempt: Arc<Attempt>,
    ran: Arc<RunResult>,
    position: usize,
    if_changed: IfChanged,
    verdict: Shared<Verdict>,
}

/// When a write runs the script again, on the new value of its key.
#[derive(Clone, Copy, Debug)]
pub enum IfChanged {
    Conflict,
    /// The script writes no other key, so nothing is written yet. If all clients of a busy counter
    /// started over instead, only one of them would succeed in each round.
    RunAlone,
    /// Other keys are written, so the new run counts only if it agrees on them and on the reply.
    /// That is so when several clients add their keys to one tag.
    RunBeside,
}

#[derive(Debug, Default)]
enum Verdict {
    Unchanged,
    /// The key had changed, and the script ran on its new value. That is kept if the run changes unread keys.
    RanAgain(Box<RunResult>, Option<Item>),
    #[default]
    Conflict,
}

impl Decide for Write {
    fn was_slow(&self) -> bool {
        !matches!(*self.verdict.get(), Verdict::Unchanged) && lua::last_cpu_time().is_some()
    }

    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let (attempt, verdict) = (&self.attempt, &mut *self.verdict.get());
        let (first, position) = (&self.ran, self.position);
        let key = &attempt.known.keys[position];
        if is_same(present, key.item.as_ref().map(Item::present)) {
            *verdict = Verdict::Unchanged;
            return first.write_of(position);
        }
        *verdict = Verdict::Conflict;
        let must_agree = match self.if_changed {
            IfChanged::Conflict => return Err(Unchanged::Unmet),
            IfChanged::RunAlone => false,
            IfChanged::RunBeside => true,
        };
        let mut drafts = attempt.drafts();
        drafts[position] = attempt.draft(key, present);
        let ran = attempt.run(drafts, None, Purpose::Commit);
        let agrees = || ran.reply == first.reply && ran.effects.messages == first.effects.messages;
        if !ran.is_whole()
            || attempt.contradicts(&ran)
            || !ran
                .writes_besides(position)
                .eq(first.writes_besides(position))
            || must_agree && !agrees()
        {
            return Err(Unchanged::Unmet);
        }
        let made = ran.write_of(position);
        let item = present.filter(|_| ran.changes_unread_keys()).map(Item::of);
        *verdict = Verdict::RanAgain(Box::new(ran), item);
        made
    }
}

impl Write {
    fn new(
        attempt: &Arc<Attempt>,
        ran: &Arc<RunResult>,
        position: usize,
        if_changed: IfChanged,
    ) -> Arc<Self> {
        Arc::new(Self {
            attempt: Arc::clone(attempt),
            ran: Arc::clone(ran),
            position,
            if_changed,
            verdict: Shared::default(),
        })
    }

    fn ask(self: &Arc<Self>, fanout: &mut Fanout) -> Option<CommandId> {
        let known = &self.attempt.known;
        // The draft of a key that cannot exist has no write.
        let key = keys::stored(&known.database, &known.keys[self.position].name).ok()?;
        Some(fanout.ask(update::command(&key, Arc::clone(self) as _)))
    }
}

/// Runs the script on all the keys that it uses, and writes its reply. Returns the messages to publish;
/// `None` if it has done nothing, because it has to run incrementally.
///
/// # Errors
///
/// The script's, if it uses a key that it must not, or if a write fails.
pub async fn run(
    invocation: Arc<Invocation>,
    database: Namespace,
    steps: &mut Steps<'_>,
) -> Result<Option<Messages>, Error> {
    let mut attempt = Attempt::new(invocation, database, steps);
    match run_attempts(&mut attempt, steps).await {
        Err(error) if attempt.sent.is_some() => Err(error.after_changes()),
        ended => ended,
    }
}

async fn run_attempts(
    attempt: &mut Arc<Attempt>,
    steps: &mut Steps<'_>,
) -> Result<Option<Messages>, Error> {
    let (mut to_read, mut memory) = (attempt.keys_to_begin_with()?, steps.memory());
    for _ in 0..ATTEMPTS_MAX {
        let ran = Arc::new(find_keys(Arc::make_mut(attempt), to_read, &mut memory, steps).await?);
        if attempt.contradicts(&ran) {
            ran.reply.as_ref().map_err(Error::clone)?;
            return Err(partial(
                "another client changed KEYS[1] after the script had updated an index",
            ));
        }
        if ran.effects.restart == Some(Restart::Incrementally) {
            return Ok(None);
        }
        memory.hold(attempt.known.held() + ran.held());
        if attempt.acts_on_index(&ran)? {
            Arc::make_mut(attempt).update_indexes(&ran, steps).await?;
            to_read = BTreeSet::new();
            continue;
        }
        if let Some(ran) = commit(attempt, ran, steps).await? {
            let reply = ran.reply.as_ref().map_err(Error::clone)?;
            push_reply(&mut steps.pipeline.responses, reply);
            return Ok(Some(ran.effects.messages.clone()));
        }
        to_read = Arc::make_mut(attempt).known.forget(|_| true);
    }
    Err(Error::coded(
        "TRYAGAIN",
        "other clients keep changing the script's keys; nothing was changed",
    ))
}

fn partial(why: &str) -> Error {
    Error::new(format!("the script's result is partial: {why}")).refused(Refusal::ScriptPartial)
}

/// Finds out which of the keys that an incremental script will delete exist, as far as one run gets. It would
/// pause for each of them.
///
/// # Errors
///
/// If a read fails.
pub async fn preview(
    attempt: &mut Attempt,
    memory: &mut ConnectionBudget,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let run = |it: &Attempt| it.run(it.drafts(), None, Purpose::Preview).effects;
    let mut effects = run(attempt);
    if (1..=DECLARED_READ_MAX).contains(&effects.to_read.len()) && !lua::exceeded_limit() {
        attempt.known.read(effects.to_read, memory, steps).await?;
        effects = run(attempt);
        attempt.known.forget(|_| true);
    }
    attempt.known.look_for(&effects.to_look_for, steps).await
}

/// Runs the script until it has guessed nothing.
async fn find_keys(
    attempt: &mut Attempt,
    mut to_read: BTreeSet<Name>,
    memory: &mut ConnectionBudget,
    steps: &mut Steps<'_>,
) -> Result<RunResult, Error> {
    for _ in 0..RUNS_MAX {
        attempt.known.read(to_read, memory, steps).await?;
        attempt.moment = Moment::of(&steps.core.context());
        let ran = attempt.run(attempt.drafts(), None, Purpose::Commit);
        let has_guessed = ran.lacks_drafts() || !ran.effects.to_look_for.is_empty();
        // Another run would hold the core as long again.
        if !has_guessed || lua::exceeded_limit() {
            return Ok(ran);
        }
        let Effects {
            to_read: guessed,
            to_look_for,
            to_replace,
            only_key,
            ..
        } = ran.effects;
        attempt.known.look_for(&to_look_for, steps).await?;
        to_read = guessed;
        (to_replace.iter()).for_each(|name| _ = attempt.known.add(name, false));
        if let Some(only) = only_key {
            attempt.known.forget(|_| true);
            (to_read, attempt.known.only_key) = ([only.clone()].into(), Some(only));
        }
    }
    Err(Error::new(format!(
        "the script still finds further keys after {RUNS_MAX} runs; nothing was changed; declare its keys in KEYS"
    )).refused(Refusal::ScriptUnsupported))
}

/// Makes the changes of a run. Returns the run whose reply counts; `None` if it has to start over.
async fn commit(
    attempt: &mut Arc<Attempt>,
    mut ran: Arc<RunResult>,
    steps: &mut Steps<'_>,
) -> Result<Option<Arc<RunResult>>, Error> {
    let (writes, mut further) = (ran.writes.len(), Vec::new());
    if let Some(&(position, _)) = ran.writes.first() {
        match write_first(attempt, &ran, steps).await? {
            Verdict::Conflict => return Ok(None),
            Verdict::RanAgain(again, item) => {
                ran = again.into();
                if ran.changes_unread_keys() {
                    Arc::make_mut(attempt).known.keys[position].item = item;
                }
            }
            Verdict::Unchanged if writes == 1 => {}
            Verdict::Unchanged => {
                let if_changed = match writes <= RERUNS_MAX {
                    true => IfChanged::RunBeside,
                    false => IfChanged::Conflict,
                };
                // The deletes are due even if a write fails: another may have dropped their tag.
                let written = write_all(attempt, &ran, 1, if_changed, &mut further, steps).await;
                if let Err(error) = written {
                    further.extend(ran.deleted());
                    attempt
                        .known
                        .delete(&further, &ran.replacements, steps)
                        .await
                        .map_err(Error::of_some_keys)?;
                    return Err(error);
                }
            }
        }
    }
    let has_assumed = attempt.sent.is_none() && !ran.effects.index_updates.is_empty();
    let updated = match has_assumed {
        true => Arc::make_mut(attempt).update_indexes(&ran, steps).await,
        false => Ok(()),
    };
    let deleted = [ran.deleted(), further].concat();
    let existed = attempt
        .known
        .delete(&deleted, &ran.replacements, steps)
        .await
        .map_err(Error::of_some_keys)?;
    updated?;
    if !has_assumed
        && ran
            .effects
            .deletes
            .values()
            .zip(&existed)
            .all(|(told, was)| told == was)
    {
        return Ok(Some(ran));
    }
    // Of two scripts that delete one key, only one may reply that it did.
    let attempt = Arc::make_mut(attempt);
    for (name, existed) in ran.effects.deletes.keys().zip(existed) {
        attempt.known.note_existence(name, Some(existed));
    }
    let again = attempt.run(attempt.drafts(), ran.effects.time, Purpose::Commit);
    if again.has_changes_of(&ran) {
        return Ok(Some(Arc::new(again)));
    }
    Err(match again.reply {
        Err(error) if has_assumed => error,
        _ if has_assumed => partial(
            "it acted on the reply of a DEL or an index update, but another client changed that key",
        ),
        _ => partial(
            "it acted on the reply of a DEL, but another client changed that key; its writes were committed",
        ),
    })
}

async fn write_first(
    attempt: &Arc<Attempt>,
    ran: &Arc<RunResult>,
    steps: &mut Steps<'_>,
) -> Result<Verdict, Error> {
    let (position, is_alone) = (ran.writes[0].0, ran.writes.len() == 1);
    let if_changed = if is_alone {
        IfChanged::RunAlone
    } else {
        IfChanged::Conflict
    };
    let write = Write::new(attempt, ran, position, if_changed);
    let asked = write.ask(steps.fanout());
    steps.run(IfOverBudget::Retry).await;
    match steps.outcome(asked) {
        Outcome::Unknown if !is_alone || ran.changes_unread_keys() => {
            let first = attempt.label(position);
            Err(Error::coded(
                "UNKNOWN",
                format!(
                    "the script's result may be partial: {first} may have been written, and its other keys were not"
                ),
            ))
        }
        outcome => Error::of(&outcome, false)
            .map_or_else(|| Ok(std::mem::take(&mut *write.verdict.get())), Err),
    }
}

/// Makes the writes of a run from number `from` on, at once. Adds the keys that only a repeated run
/// deletes to `further`.
///
/// # Errors
///
/// If any of them is not made.
pub async fn write_all(
    attempt: &Arc<Attempt>,
    ran: &Arc<RunResult>,
    from: usize,
    if_changed: IfChanged,
    further: &mut Vec<Name>,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let fanout = steps.fanout();
    let ask = |&(position, _): &(usize, _)| {
        let write = Write::new(attempt, ran, position, if_changed);
        (write.ask(fanout), write)
    };
    let asked: Vec<_> = ran.writes[from..].iter().map(ask).collect();
    steps.run(IfOverBudget::Retry).await;
    let failure = |(asked, write): (_, Arc<Write>)| {
        let why = match (steps.outcome(asked), &*write.verdict.get()) {
            (Outcome::Unknown, _) => "may not have been written",
            (failed, _) if Error::of(&failed, false).is_some() => "could not be written",
            (_, Verdict::Conflict) => "was not written because another client changed it",
            (_, Verdict::Unchanged) => return None,
            (_, Verdict::RanAgain(again, _)) => {
                let deletes = again.effects.deletes.keys();
                further.extend(
                    deletes
                        .filter(|it| !ran.effects.deletes.contains_key(*it))
                        .cloned(),
                );
                return None;
            }
        };
        Some(format!("{} {why}", attempt.label(write.position)))
    };
    let failures = asked
        .into_iter()
        .filter_map(failure)
        .collect::<Vec<_>>()
        .join(", ");
    match failures.is_empty() {
        true => Ok(()),
        false => Err(partial(&format!(
            "{failures}; its other writes were committed"
        ))),
    }
}
