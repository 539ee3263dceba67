//! Commits a step of an [incremental](super::incremental) script, each key on its own. No update is lost, but other
//! clients can see one key's write without the others. If a key has changed since it was read, the result is partial.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::declared_keys;
use super::host::{Effects, Reach};
use super::invocation::Invocation;
use super::read_set::{Key, Name, ReadSet};
use crate::budget::ConnectionBudget;
use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::Steps;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::procedure::Item;
use crate::clients::redis::lua;
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::update;
use crate::clock::UnixMs;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{CommandId, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::namespace::{Namespace, split};
use crate::store::Attributes;
use crate::telemetry::refusals::Refusal;

/// A preview reads up to so many keys, in order to get further.
const PREVIEW_READS_MAX: usize = 128;

/// Whether a script cannot tell two states of a key apart. Versions are not compared: repairs change
/// them, and changes that are committed together have none yet.
fn is_same<'a>(one: Option<Present<'a>>, other: Option<Present<'a>>) -> bool {
    let described = |known: Present<'_>| {
        known
            .attributes
            .for_another_value()
            .get()
            .with_protection(Attributes::NONE)
    };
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
}

/// What a run wants.
#[derive(Debug)]
pub struct RunResult {
    pub reply: Result<Vec<u8>, Error>,
    pub effects: Effects,
    /// Each with the position of its key.
    pub writes: Vec<(usize, Made<'static>)>,
}

impl RunResult {
    pub fn new(reply: Result<Vec<u8>, Error>, effects: Effects, drafts: Vec<Draft<'_>>) -> Self {
        let drafts = drafts.into_iter().enumerate();
        let writes = drafts.filter_map(|(position, draft)| Some((position, draft.finish()?)));
        Self {
            reply,
            effects,
            writes: writes.collect(),
        }
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        let written = self
            .writes
            .iter()
            .map(|(_, made)| made)
            .filter_map(|made| made.value.as_deref());
        let deleted = self
            .effects
            .deletes
            .iter()
            .map(|name| ITEM_BYTES + name.len());
        written.map(<[u8]>::len).chain(deleted).sum::<usize>()
            + self.reply.as_ref().map_or(0, Vec::len)
    }

    pub fn deleted(&self) -> Vec<Name> {
        self.effects.deletes.iter().cloned().collect()
    }

    fn write_of(&self, position: usize) -> Result<Made<'static>, Unchanged> {
        let write = self.writes.iter().find(|(other, _)| *other == position);
        write.map(|(_, made)| made.clone()).ok_or(Unchanged::Unmet)
    }
}

impl Attempt {
    pub fn new(invocation: Arc<Invocation>, steps: &mut Steps<'_>) -> Arc<Self> {
        Arc::new(Self {
            seed: invocation.request.seed,
            invocation,
            known: ReadSet::default(),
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
        let (database, name) = split(&key.name);
        let bad_key = keys::check(&Namespace::of_stored(database).unwrap_or_default(), name).err();
        Draft::new(present, self.moment.in_script(), Resp::V2)
            .with_bad_key(bad_key.map(Error::from))
            .with_seed(self.seed ^ KeyHash::of(&key.name).0)
    }

    /// Runs the script only to see which keys it uses.
    fn guess_keys(&self) -> Effects {
        let (request, args) = (&self.invocation.request, self.invocation.args.get());
        let (reach, mut effects) = (Reach::Preview(&self.known), Effects::default());
        // The real run meets any error again.
        let _ = request.run_on(
            args,
            reach,
            &mut self.drafts(),
            &mut effects,
            &mut Vec::new(),
        );
        effects
    }

    /// How an error names the key at a position.
    fn label(&self, position: usize) -> String {
        let name = split(&self.known.keys[position].name).1;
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
    has_conflict: AtomicBool,
}

impl Decide for Write {
    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let read = self.attempt.known.keys[self.position].item.as_ref();
        let has_conflict = !is_same(present, read.map(Item::present));
        self.has_conflict.store(has_conflict, Relaxed);
        match has_conflict {
            true => Err(Unchanged::Unmet),
            false => self.ran.write_of(self.position),
        }
    }
}

impl Write {
    fn ask(self: &Arc<Self>, fanout: &mut Fanout) -> Option<CommandId> {
        let key = &self.attempt.known.keys[self.position].name;
        // The draft of a key that cannot exist has no write.
        keys::is_valid(key).then(|| fanout.ask(update::command(key, Arc::clone(self) as _)))
    }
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
    let mut effects = attempt.guess_keys();
    if (1..=PREVIEW_READS_MAX).contains(&effects.to_read.len()) && !lua::exceeded_limit() {
        attempt.known.read(effects.to_read, memory, steps).await?;
        effects = attempt.guess_keys();
        attempt.known.forget(|_| true);
    }
    attempt.known.look_for(&effects.to_look_for, steps).await
}

/// Makes the writes of a step, at once.
///
/// # Errors
///
/// If any of them is not made.
pub async fn write_all(
    attempt: &Arc<Attempt>,
    ran: &Arc<RunResult>,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let fanout = steps.fanout();
    let ask = |&(position, _): &(usize, _)| {
        let write = Arc::new(Write {
            attempt: Arc::clone(attempt),
            ran: Arc::clone(ran),
            position,
            has_conflict: AtomicBool::new(true),
        });
        (write.ask(fanout), write)
    };
    let asked: Vec<_> = ran.writes.iter().map(ask).collect();
    steps.run(IfOverBudget::Retry).await;
    let failure = |(asked, write): (_, Arc<Write>)| {
        let why = match steps.outcome(asked) {
            Outcome::Unknown => "may not have been written",
            failed if Error::of(&failed, false).is_some() => "could not be written",
            _ if write.has_conflict.load(Relaxed) => {
                "was not written because another client changed it"
            }
            _ => return None,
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
