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

use std::borrow::Cow;
use std::sync::Arc;

use super::host::Effects;
use super::invocation::Invocation;
use super::outcome;
use crate::auth::Scope;
use crate::clients::redis::execution::Call;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::parser::Args;
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::service::Step;
use crate::clients::update::Shared;
use crate::clock::{UnixMs, Version};
use crate::cluster::pubsub::Messages;
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{
    Action, Change, Command, CommandId, Condition, Consistency, Fanout, Outcome,
};
use crate::server::{Context, Pipeline};
use crate::store::Attributes;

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
            ))));
        }
        let stored = |key| {
            let database = &call.session.database;
            let may = |scope| (call.context.caller).is_some_and(|it| it.may(scope, database, key));
            match may(Scope::Read) && (may(Scope::Write) || !call.command.writes()) {
                true => Ok(call.session.stored(key).map(|key| (&*key).into())),
                false => Err(Error::coded(
                    "NOPERM",
                    "this identity may not access every key that the script declares",
                )),
            }
        };
        Self(keys.from(0).map(stored).collect())
    }
}

/// An item as it was read.
#[derive(Debug)]
struct Snapshot {
    version: Version,
    value: Box<[u8]>,
    attributes: Box<[u8]>,
    expires_at: Option<UnixMs>,
}

impl Snapshot {
    fn present(&self) -> Present<'_> {
        Present {
            version: self.version,
            value: &self.value,
            attributes: Attributes::of(&self.attributes),
            expires_at: self.expires_at,
        }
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
    snapshots: Vec<Option<Snapshot>>,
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
        self.snapshots[position].as_ref().map(Snapshot::present)
    }

    /// Runs the script on the items that `present` gives for each position.
    fn run<'a>(&self, present: impl Fn(usize) -> Option<Present<'a>>) -> Ran {
        let draft = |position| {
            let draft = Draft::new(present(position), self.moment.in_script(), Resp::V2);
            draft.with_bad_key(self.keys[position].as_ref().err().cloned())
        };
        let mut drafts: Vec<_> = (0..self.snapshots.len()).map(draft).collect();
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

/// A script on several keys in progress.
#[derive(Debug)]
pub struct Work {
    invocation: Arc<Invocation>,
    keys: Arc<[Key]>,
    stage: Stage,
    attempts: usize,
    /// The commands in flight: one for each key that can exist, or for each write of the stage.
    asked: Vec<CommandId>,
    /// The writes of the last run, its reply and its messages.
    writes: Vec<Arc<Write>>,
    reply: Vec<u8>,
    pub messages: Messages,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Start,
    Reads,
    FirstWrite,
    OtherWrites,
}

impl Work {
    /// # Errors
    ///
    /// If the script must not access all its keys.
    pub fn new(invocation: Arc<Invocation>, keys: Keys) -> Result<Self, Error> {
        Ok(Self {
            invocation,
            keys: keys.0?,
            stage: Stage::Start,
            attempts: 0,
            asked: Vec::new(),
            writes: Vec::new(),
            reply: Vec::new(),
            messages: Messages::default(),
        })
    }

    /// The size of what it has read and is going to write.
    pub fn collected(&self) -> usize {
        let snapshots = self.writes.first().map(|write| &write.attempt.snapshots);
        let read = snapshots.into_iter().flatten().flatten();
        let written = self.writes.iter().flat_map(|write| &write.made.value);
        read.map(|snapshot| snapshot.value.len()).sum::<usize>()
            + written
                .map(|value: &Cow<'_, [u8]>| value.len())
                .sum::<usize>()
            + self.reply.len()
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) -> Result<Step, Error> {
        let (fanout, asked) = (&mut pipeline.fanout, std::mem::take(&mut self.asked));
        match self.stage {
            Stage::Start => {
                self.ask_to_read(fanout)?;
                return Ok(Step::Commands);
            }
            Stage::Reads => {
                self.run(&asked, fanout, Moment::of(context))?;
                self.ask_to_write(Stage::FirstWrite, fanout);
            }
            Stage::FirstWrite => {
                let outcome = outcome(fanout, asked[0]);
                if matches!(outcome, Outcome::Unknown) && self.writes.len() > 1 {
                    let first = self.writes[0].position + 1;
                    return Err(Error::coded(
                        "UNKNOWN",
                        format!(
                            "the script's result may be partial: KEYS[{first}] may have been written, and its other keys were not"
                        ),
                    ));
                }
                Error::of(&outcome, false).map_or(Ok(()), Err)?;
                let verdict = self.writes[0].verdict.get().clone();
                match verdict {
                    Verdict::Unchanged => self.ask_to_write(Stage::OtherWrites, fanout),
                    Verdict::RanAgain(reply) => (self.reply, self.messages) = reply?,
                    Verdict::Conflict => self.ask_to_read(fanout)?,
                }
            }
            Stage::OtherWrites => self.check_other_writes(&asked, fanout)?,
        }
        if !self.asked.is_empty() {
            return Ok(Step::Commands);
        }
        pipeline.responses.bytes.extend_from_slice(&self.reply);
        Ok(Step::Done)
    }

    fn ask_to_read(&mut self, fanout: &mut Fanout) -> Result<(), Error> {
        if self.attempts == ATTEMPTS_MAX {
            return Err(Error::coded(
                "TRYAGAIN",
                "other clients keep changing the script's keys; nothing was changed",
            ));
        }
        self.attempts += 1;
        self.stage = Stage::Reads;
        self.writes.clear();
        fanout.reset();
        let read = |key| Command::new(key, Action::Get, Consistency::Linearizable);
        let keys = self.keys.iter().flatten();
        self.asked = keys.map(|key| fanout.ask(read(key))).collect();
        Ok(())
    }

    /// Runs the script on what was read.
    fn run(&mut self, asked: &[CommandId], fanout: &Fanout, moment: Moment) -> Result<(), Error> {
        let mut outcomes = asked.iter().map(|&read| outcome(fanout, read));
        let mut outcome_of = |key: &Key| key.as_ref().ok().and_then(|_| outcomes.next());
        let snapshot = |key| match outcome_of(key).unwrap_or(Outcome::Missing) {
            Outcome::Found(found) => Ok(Some(Snapshot {
                version: found.version,
                value: found.value.bytes().into(),
                attributes: found.attributes().bytes().into(),
                expires_at: found.expires_at,
            })),
            other => Error::of(&other, false).map_or(Ok(None), Err),
        };
        let attempt = Arc::new(Attempt {
            invocation: Arc::clone(&self.invocation),
            keys: Arc::clone(&self.keys),
            snapshots: self.keys.iter().map(snapshot).collect::<Result<_, _>>()?,
            moment,
        });
        let Ran { reply, writes } = attempt.run(|position| attempt.present(position));
        let is_alone = writes.len() == 1;
        let write = |(position, made)| Write {
            attempt: Arc::clone(&attempt),
            position,
            made,
            is_alone,
            verdict: Verdict::Conflict.into(),
        };
        (self.reply, self.messages) = reply?;
        self.writes = writes.into_iter().map(write).map(Arc::new).collect();
        Ok(())
    }

    fn ask_to_write(&mut self, stage: Stage, fanout: &mut Fanout) {
        let (first, others) = self.writes.split_at(self.writes.len().min(1));
        let writes = match stage {
            Stage::FirstWrite => first,
            _ => others,
        };
        self.stage = stage;
        fanout.reset();
        for write in writes {
            let change = Change::Decided(Arc::clone(write) as Arc<dyn Decide>);
            let action = Action::Change(Condition::Any, change);
            // The draft of a key that cannot exist has no write.
            let Ok(key) = &self.keys[write.position] else {
                continue;
            };
            let command = Command::new(key, action, Consistency::Linearizable);
            self.asked.push(fanout.ask(command));
        }
    }

    fn check_other_writes(&self, asked: &[CommandId], fanout: &Fanout) -> Result<(), Error> {
        let failure = |(write, &asked): (&Arc<Write>, _)| {
            let why = match (outcome(fanout, asked), &*write.verdict.get()) {
                (Outcome::Unknown, _) => "may not have been written",
                (failed, _) if Error::of(&failed, false).is_some() => "could not be written",
                (_, Verdict::Conflict) => "was not written because another client changed it",
                _ => return None,
            };
            Some(format!("KEYS[{}] {why}", write.position + 1))
        };
        let failures = self.writes[1..].iter().zip(asked).filter_map(failure);
        let failures = failures.collect::<Vec<_>>().join(", ");
        match failures.is_empty() {
            true => Ok(()),
            false => Err(Error::new(format!(
                "the script's result is partial: {failures}; its other writes were committed"
            ))),
        }
    }
}
