//! Runs a script on several keys, and commits each key on its own. No update is lost, but other
//! clients can see one key's write without the others.
//!
//! ```text
//!  read all keys ─► run ─► write the first written key ─► write the others ─► reply
//!        ▲                   │ it has changed                │ one has changed, or failed
//!        └───────────────────┘                               └─► a partial result: an error
//! ```
//!
//! Once a key is written the script never runs again, because that would apply it twice.

use std::sync::Arc;

use super::host::Effects;
use super::invocation::Invocation;
use crate::auth::Scope;
use crate::clients::job::IfOverBudget;
use crate::clients::redis::execution::across::Item;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::{Call, Steps};
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::update::{self, Shared};
use crate::clock::UnixMs;
use crate::cluster::pubsub::Messages;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{Action, Command, CommandId, Consistency, Fanout, Outcome};
use crate::telemetry::refusals::Refusal;

/// How many keys such a script may declare.
const KEYS_MAX: usize = 128;

/// How often it starts over before it gives up.
const ATTEMPTS_MAX: usize = 200;

/// The declared keys of a script in stored form, or why it must not access them all.
#[derive(Debug)]
pub struct Keys(Result<Arc<[Key]>, Error>);

/// A key in stored form, or why it cannot exist.
type Key = Result<Box<[u8]>, Error>;

impl Keys {
    /// Checks every key. The connection has authorized only the first, which is all that a script
    /// needs as long as it accesses no other.
    pub fn of(call: &Call<'_, '_>, keys: Args<'_>) -> Self {
        let count = keys.len();
        if count > KEYS_MAX {
            return Self(Err(Error::new(format!(
                "a script on several keys may declare {KEYS_MAX} keys, not {count}"
            ))
            .refused(Refusal::ScriptUnsupported)));
        }
        let stored = |key| {
            let database = &call.session.database;
            let may = |scope| (call.context.caller).is_some_and(|it| it.may(scope, database, key));
            match may(Scope::Read) && (may(Scope::Write) || !call.command.writes()) {
                true => Ok(call.session.stored(key).map(|key| (&*key).into())),
                false => Err(Error::coded(
                    "NOPERM",
                    "this identity may not access every key that the script declares",
                )
                .refused(Refusal::ForbiddenWrite)),
            }
        };
        Self(keys.from(0).map(stored).collect())
    }
}

/// Whether a script cannot tell two states of a key apart. Versions are not compared: repairs change
/// them, and changes that are committed together have none yet.
fn is_same(one: Option<Present<'_>>, other: Option<Present<'_>>) -> bool {
    let described =
        |known: Present<'_>| known.attributes.for_another_value().get().with_kept(false);
    one.map(|known| (known.value, known.expires_at, described(known)))
        == other.map(|known| (known.value, known.expires_at, described(known)))
}

/// One reading of the keys.
#[derive(Debug)]
struct Attempt {
    invocation: Arc<Invocation>,
    keys: Arc<[Key]>,
    /// By the position of their keys.
    items: Vec<Option<Item>>,
    moment: Moment,
}

/// What a run wants.
struct Ran {
    /// With the messages that it has published.
    reply: Result<(Vec<u8>, Messages), Error>,
    /// Each with the position of its key. The key that was written first comes first.
    writes: Vec<(usize, Made<'static>)>,
}

impl Attempt {
    fn present(&self, position: usize) -> Option<Present<'_>> {
        self.items[position].as_ref().map(Item::present)
    }

    /// Runs the script on the items that `present` gives for each position.
    fn run<'a>(&self, present: impl Fn(usize) -> Option<Present<'a>>) -> Ran {
        let draft = |position| {
            let draft = Draft::new(present(position), self.moment.in_script(), Resp::V2);
            draft.with_bad_key(self.keys[position].as_ref().err().cloned())
        };
        let mut drafts: Vec<_> = (0..self.items.len()).map(draft).collect();
        let (mut effects, mut reply) = (Effects::default(), Vec::new());
        let (request, args) = (&self.invocation.request, self.invocation.args.get());
        let ran = request.run_on(args, &mut drafts, &mut effects, &mut reply);
        let drafts = drafts.into_iter().enumerate().filter(|_| ran.is_ok());
        let writes = drafts.filter_map(|(position, draft)| Some((position, draft.finish()?)));
        let mut writes: Vec<_> = writes.collect();
        writes.sort_by_key(|(position, _)| Some(*position) != effects.first_written);
        let reply = ran.map(|()| (reply, effects.messages));
        Ran { reply, writes }
    }
}

/// Writes one key, unless it has changed since it was read.
#[derive(Debug)]
struct Write {
    attempt: Arc<Attempt>,
    position: usize,
    made: Made<'static>,
    /// Whether the script writes no other key.
    is_alone: bool,
    verdict: Shared<Verdict>,
}

#[derive(Clone, Debug)]
enum Verdict {
    Unchanged,
    /// The key had changed, and the script ran on its new value, with this reply.
    RanAgain(Result<(Vec<u8>, Messages), Error>),
    Conflict,
}

impl Decide for Write {
    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let (attempt, verdict) = (&self.attempt, &mut *self.verdict.get());
        if is_same(present, attempt.present(self.position)) {
            *verdict = Verdict::Unchanged;
            return Ok(self.made.clone());
        }
        *verdict = Verdict::Conflict;
        if !self.is_alone {
            return Err(Unchanged::Unmet);
        }
        // Nothing is written yet. If all clients of a busy counter started over instead, only one
        // of them would succeed in each round.
        let mut ran = attempt.run(|position| match position == self.position {
            true => present,
            false => attempt.present(position),
        });
        if ran.writes.iter().any(|(other, _)| *other != self.position) {
            return Err(Unchanged::Unmet);
        }
        *verdict = Verdict::RanAgain(ran.reply);
        ran.writes
            .pop()
            .map(|(_, made)| made)
            .ok_or(Unchanged::Unmet)
    }
}

/// Runs the script on all its keys, and writes its reply. Returns the messages to publish.
///
/// # Errors
///
/// The script's, if it must not access all its keys, or if a write fails.
pub async fn run(
    invocation: Arc<Invocation>,
    keys: Keys,
    steps: &mut Steps<'_>,
) -> Result<Messages, Error> {
    let keys = keys.0?;
    for _ in 0..ATTEMPTS_MAX {
        let attempt = Arc::new(Attempt {
            invocation: Arc::clone(&invocation),
            keys: Arc::clone(&keys),
            items: read(&keys, steps).await?,
            moment: Moment::of(&steps.core.context()),
        });
        let Ran { reply, writes } = attempt.run(|position| attempt.present(position));
        let (mut reply, mut messages) = reply?;
        let read = (attempt.items.iter().flatten()).map(|item| item.present().value);
        let written = writes.iter().filter_map(|(_, made)| made.value.as_deref());
        let mut memory = steps.memory();
        memory.hold(read.chain(written).map(<[u8]>::len).sum::<usize>() + reply.len());
        let is_alone = writes.len() == 1;
        let write = |(position, made)| Write {
            attempt: Arc::clone(&attempt),
            position,
            made,
            is_alone,
            verdict: Verdict::Conflict.into(),
        };
        let writes: Vec<_> = writes.into_iter().map(write).map(Arc::new).collect();
        if let [first, others @ ..] = &writes[..] {
            match write_first(first, steps).await? {
                Verdict::Unchanged if is_alone => {}
                Verdict::Unchanged => write_others(others, steps).await?,
                Verdict::RanAgain(replied) => (reply, messages) = replied?,
                Verdict::Conflict => continue,
            }
        }
        steps.pipeline.responses.bytes.extend_from_slice(&reply);
        return Ok(messages);
    }
    Err(Error::coded(
        "TRYAGAIN",
        "other clients keep changing the script's keys; nothing was changed",
    ))
}

async fn read(keys: &[Key], steps: &mut Steps<'_>) -> Result<Vec<Option<Item>>, Error> {
    let fanout = steps.fanout();
    let mut read = |key| fanout.ask(Command::new(key, Action::Get, Consistency::Linearizable));
    let keys = keys.iter().map(|key| key.as_deref().ok());
    let asked: Vec<_> = keys.map(|key| key.map(&mut read)).collect();
    steps.run(IfOverBudget::Retry).await;
    let item = |asked| Item::read(steps.outcome(asked));
    asked.into_iter().map(item).collect()
}

fn ask(write: &Arc<Write>, fanout: &mut Fanout) -> Option<CommandId> {
    // The draft of a key that cannot exist has no write.
    let key = write.attempt.keys[write.position].as_ref().ok()?;
    Some(fanout.ask(update::command(key, Arc::clone(write) as _)))
}

async fn write_first(write: &Arc<Write>, steps: &mut Steps<'_>) -> Result<Verdict, Error> {
    let asked = ask(write, steps.fanout());
    steps.run(IfOverBudget::Retry).await;
    match steps.outcome(asked) {
        Outcome::Unknown if !write.is_alone => {
            let first = write.position + 1;
            Err(Error::coded(
                "UNKNOWN",
                format!(
                    "the script's result may be partial: KEYS[{first}] may have been written, and its other keys were not"
                ),
            ))
        }
        outcome => Error::of(&outcome, false).map_or_else(|| Ok(write.verdict.get().clone()), Err),
    }
}

async fn write_others(writes: &[Arc<Write>], steps: &mut Steps<'_>) -> Result<(), Error> {
    let fanout = steps.fanout();
    let asked: Vec<_> = writes.iter().map(|write| ask(write, fanout)).collect();
    steps.run(IfOverBudget::Retry).await;
    let failure = |(write, asked): (&Arc<Write>, _)| {
        let why = match (steps.outcome(asked), &*write.verdict.get()) {
            (Outcome::Unknown, _) => "may not have been written",
            (failed, _) if Error::of(&failed, false).is_some() => "could not be written",
            (_, Verdict::Conflict) => "was not written because another client changed it",
            _ => return None,
        };
        Some(format!("KEYS[{}] {why}", write.position + 1))
    };
    let failures = writes.iter().zip(asked).filter_map(failure);
    let failures = failures.collect::<Vec<_>>().join(", ");
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Error::new(format!(
            "the script's result is partial: {failures}; its other writes were committed"
        ))),
    }
}
