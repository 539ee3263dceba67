//! Commands that carry data from some keys to others, such as RENAME and SUNIONSTORE.
//!
//! Such a command is a series of reads and changes. Each is atomic, but the series is not. Its
//! function runs as a job on the cluster, or on the [`Drafts`] of a script, where it never waits.

mod sources;

use std::collections::HashMap;
use std::fmt;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

use super::command::Command as Row;
use super::draft::Draft;
use super::plan::{Plan, Work};
use super::{Call, Called, Decision, Lookup, Steps, job, query};
use crate::budget::ConnectionBudget;
use crate::clients::job::{Boxed, IfOverBudget};
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::parser::ArgsBuffer;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::over_budget;
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::update::{self, Shared};
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{Action, Command, Consistency, Event, Outcome};
use crate::namespace::Namespace;
use crate::store::{Attributes, ValueIn, ValueView};
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;
use sources::{GuardedChange, Source};

/// How often a command starts over because its sources were invalidated.
const ATTEMPTS_MAX: usize = 16;

/// The function of such a command.
pub type Procedure = fn(Keys<'_>) -> Running<'_>;

/// A [`Procedure`] that has begun. It returns the reply.
pub type Running<'a> = Boxed<'a, Result<Vec<u8>, Error>>;

/// A key of the request.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub argument: usize,
    /// `None` for the selected database.
    pub database: Option<Namespace>,
}

impl From<usize> for Key {
    fn from(argument: usize) -> Self {
        let database = None;
        Self { argument, database }
    }
}

/// A copy of what a key holds.
#[derive(Clone, Debug)]
pub struct Item {
    version: Version,
    value: Arc<[u8]>,
    attributes: Box<[u8]>,
    expires_at: Option<UnixMs>,
}

impl Item {
    pub fn of(present: Present<'_>) -> Self {
        Self {
            version: present.version,
            value: present
                .rope
                .map_or_else(|| present.value.into(), |rope| rope.flatten().into()),
            attributes: present.attributes.bytes().into(),
            expires_at: present.expires_at,
        }
    }

    /// [`Item::of`] for an item that is to be stored again.
    ///
    /// # Errors
    ///
    /// If it exceeds `bytes_max`, or its elements are not here.
    pub fn within(present: Present<'_>, bytes_max: usize) -> Result<Self, Error> {
        match present.size() {
        _ if present.is_stub() => Err(elsewhere()),
        bytes if bytes > bytes_max => Err(Error::new(format!(
            "the key holds {bytes} bytes, and a command on several keys copies at most {bytes_max}; nothing was changed"
        )).refused(Refusal::WorkLimit)),
        _ => Ok(Self::of(present)),
    }
    }

    /// What a read has found.
    ///
    /// # Errors
    ///
    /// If it has failed.
    pub fn read(outcome: Outcome<ValueView<'_>>) -> Result<Option<Self>, Error> {
        match outcome {
            Outcome::Found(found) => Ok(Some(Self::of(found.present()))),
            other => Error::of(&other, false).map_or(Ok(None), Err),
        }
    }

    pub fn present(&self) -> Present<'_> {
        Present {
            version: self.version,
            value: &self.value,
            rope: None,
            base: None,
            attributes: Attributes::of(&self.attributes),
            expires_at: self.expires_at,
        }
    }

    /// The write that stores the item.
    pub fn made(&self) -> Made<'static> {
        let attributes = Attributes::of(&self.attributes).for_another_value();
        Made {
            value: Some(self.value.to_vec().into()),
            attributes: attributes.get().bytes().to_vec().into(),
            expires_at: self.expires_at,
            ..Made::default()
        }
    }
}

/// The error for a stub where the elements are needed. An owner should have been asked.
#[cold]
pub fn elsewhere() -> Error {
    Error::new("the collection is on another node")
}

type Items = Result<Vec<Option<Item>>, Error>;

/// Where a [`Procedure`] finds its keys.
trait Keyspace {
    /// Unless `is_whole`, a rope comes as its stub.
    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, is_whole: bool) -> Boxed<'a, Items>;

    /// Runs a command on one key, and returns its reply.
    fn run<'a>(
        &'a mut self,
        command: &'static Row,
        args: Args<'a>,
        moment: Moment,
        resp: Resp,
    ) -> Running<'a>;

    /// `database` is `None` for the selected one.
    fn change<'a>(
        &'a mut self,
        key: &'a [u8],
        database: Option<Namespace>,
        change: Arc<dyn Decide>,
    ) -> Boxed<'a, Result<(), Error>>;
}

/// A [`Procedure`]'s request, and its access to the keys.
pub struct Keys<'a> {
    args: &'a Arc<OwnedArgs>,
    pub moment: Moment,
    pub resp: Resp,
    /// The selected database. A script does not know it, and cannot reach another.
    pub database: Option<Namespace>,
    /// That of the command's row.
    event: Option<Event>,
    keyspace: &'a mut dyn Keyspace,
}

impl<'a> Keys<'a> {
    pub fn args(&self) -> Args<'a> {
        self.args.get()
    }

    /// Reads the keys in these arguments, each on its own.
    pub async fn read(&mut self, arguments: impl IntoIterator<Item = usize>) -> Items {
        let args = self.args();
        let keys = arguments.into_iter().map(|argument| args.get(argument));
        self.keyspace.read(keys.collect(), true).await
    }

    /// Like [`Keys::read`], for their types only.
    pub async fn look_at(&mut self, arguments: Range<usize>) -> Items {
        let keys = self.args().first(arguments.end).from(arguments.start);
        self.keyspace.read(keys.collect(), false).await
    }

    /// Runs another command on one key atomically, and returns its reply. Unlike a [change](Keys::change),
    /// an owner can do that for a node that lacks a large collection.
    pub async fn run(
        &mut self,
        find: fn(&[u8]) -> Result<&'static Row, Error>,
        words: impl IntoIterator<Item = &[u8]>,
    ) -> Result<Vec<u8>, Error> {
        let mut args = ArgsBuffer::default();
        words.into_iter().for_each(|word| args.push(word));
        let command = find(args.get().get(0))?;
        self.keyspace
            .run(command, args.get(), self.moment, self.resp)
            .await
    }

    /// Changes one key atomically. `decide` may run several times, and its last result counts.
    pub async fn change<T: Send + 'static>(
        &mut self,
        key: impl Into<Key>,
        decide: impl Fn(&Lookup<'_>) -> Result<(Decision<'static>, T), Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let change = Arc::new(OneChange {
            decide,
            args: Arc::clone(self.args),
            moment: self.moment,
            resp: self.resp,
            event: self.event,
            result: Shared::default(),
        });
        let Key { argument, database } = key.into();
        let (key, decides) = (self.args().get(argument), Arc::clone(&change));
        self.keyspace.change(key, database, decides).await?;
        let result = change.result.get().take();
        result.unwrap_or_else(|| Err(Error::new("the change was not decided")))
    }
}

/// Ends a move whose second step has failed, once `restore` has returned the data to its source.
/// After an unknown outcome that could duplicate the data, so it is not tried.
pub async fn undo<T>(error: Error, restore: impl Future<Output = Result<T, Error>>) -> Error {
    match error.is_unknown() || restore.await.is_err() {
        true => error.of_some_keys(),
        false => error,
    }
}

struct OneChange<F, T> {
    decide: F,
    args: Arc<OwnedArgs>,
    moment: Moment,
    resp: Resp,
    event: Option<Event>,
    result: Shared<Option<Result<T, Error>>>,
}

impl<F, T> fmt::Debug for OneChange<F, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OneChange").finish_non_exhaustive()
    }
}

impl<F, T> Decide for OneChange<F, T>
where
    F: Fn(&Lookup<'_>) -> Result<(Decision<'static>, T), Error> + Send + Sync,
    T: Send,
{
    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let lookup = Lookup {
            args: self.args.get(),
            present,
            moment: self.moment,
            resp: self.resp,
            seed: self.moment.now.0,
        };
        let (decision, result) = match (self.decide)(&lookup) {
            Ok((decision, result)) => (decision, Ok(result)),
            Err(error) => (None, Err(error)),
        };
        *self.result.get() = Some(result);
        let made = decision.ok_or(Unchanged::Unmet)?;
        Ok(made.or_announcing(self.event, self.moment.now))
    }
}

/// The keys that a script or a transaction has at hand.
pub trait Drafts<'a> {
    /// # Errors
    ///
    /// If the key is not among them.
    fn draft(&mut self, key: &[u8]) -> Result<&mut Draft<'a>, Error>;

    /// Whether each key of a request has a draft of its own.
    fn has_keys_of(&self, _: &Row, _: Args<'_>) -> bool {
        true
    }
}

/// For a request that names no other key.
impl<'a> Drafts<'a> for Draft<'a> {
    fn draft(&mut self, _: &[u8]) -> Result<&mut Self, Error> {
        Ok(self)
    }

    fn has_keys_of(&self, command: &Row, args: Args<'_>) -> bool {
        command.repeats_one_key(args)
    }
}

impl Keyspace for &mut dyn Drafts<'_> {
    fn run<'a>(
        &'a mut self,
        command: &'static Row,
        args: Args<'a>,
        _: Moment,
        resp: Resp,
    ) -> Running<'a> {
        Box::pin(async move {
            let (draft, mut reply) = (self.draft(command.key(args))?, Vec::new());
            draft.set_resp(resp);
            draft.request(command, args, &mut reply).map(|()| reply)
        })
    }

    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, is_whole: bool) -> Boxed<'a, Items> {
        let copy = |key| self.draft(key)?.copy(is_whole);
        Box::pin(ready(keys.into_iter().map(copy).collect()))
    }

    fn change<'a>(
        &'a mut self,
        key: &'a [u8],
        _: Option<Namespace>,
        change: Arc<dyn Decide>,
    ) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async move { self.draft(key)?.change(&*change) })
    }
}

/// Runs a command on drafts, and returns its reply.
///
/// # Errors
///
/// The command's.
pub fn run_on(
    mut drafts: &mut dyn Drafts<'_>,
    (command, procedure): (&Row, Procedure),
    args: Args<'_>,
    moment: Moment,
    resp: Resp,
) -> Result<Vec<u8>, Error> {
    let args = Arc::new(OwnedArgs::new(args));
    let mut running = procedure(Keys {
        args: &args,
        moment,
        resp,
        database: None,
        event: command.event,
        keyspace: &mut drafts,
    });
    match (running.as_mut()).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => reply,
        Poll::Pending => Err(Error::new("the command waits for nothing")),
    }
}

/// Runs a command on the cluster.
pub fn begin(call: &Call<'_, '_>, procedure: Procedure) -> Called {
    let keys = call.command.concerns(call.args).count();
    call.check_keys(keys)?;
    let (database, resp, moment) = (call.session.database, call.session.resp, call.moment());
    let (writes, event) = (call.command.writes(), call.command.event);
    let (operation, level) = match writes {
        // What is stored must not be made from outdated values.
        true => (Operation::BatchPut, Consistency::Linearizable),
        false => (Operation::BatchGet, call.read_level()),
    };
    let args = Arc::new(OwnedArgs::new(call.args));
    let weight = call.args.held() + keys * ITEM_BYTES;
    job(operation, weight, async move |steps| {
        let mut cluster = OnCluster {
            memory: steps.memory(),
            steps,
            database,
            level,
            read_bytes: 0,
            read_bytes_max: moment.work_bytes_max(),
            sources: Vec::new(),
            is_outdated: false,
            has_written: false,
        };
        let mut attempts = 1;
        let reply = loop {
            let keys = Keys {
                args: &args,
                moment,
                resp,
                database: Some(database),
                event,
                keyspace: &mut cluster,
            };
            let reply = procedure(keys).await;
            if !std::mem::take(&mut cluster.is_outdated) || attempts == ATTEMPTS_MAX {
                break reply?;
            }
            // The invalidation has undone the steps so far, so the command comes after it.
            attempts += 1;
            cluster.sources.clear();
            cluster.read_bytes = 0;
        };
        let responses = &mut steps.pipeline.responses;
        // The reply to a write may hold the only copy of what it removed.
        match writes || responses.has_room_for(reply.len()) {
            true => responses.bytes.extend_from_slice(&reply),
            false => over_budget(responses),
        }
        Ok(())
    })
}

/// The keys of a job.
struct OnCluster<'a, 's> {
    steps: &'a mut Steps<'s>,
    database: Namespace,
    level: Consistency,
    /// The size of the values that were read, which `memory` holds.
    read_bytes: usize,
    read_bytes_max: usize,
    memory: ConnectionBudget,
    sources: Vec<Arc<Source>>,
    /// Whether a change was refused because one of them has been invalidated.
    is_outdated: bool,
    has_written: bool,
}

impl Keyspace for OnCluster<'_, '_> {
    fn run<'a>(
        &'a mut self,
        command: &'static Row,
        args: Args<'a>,
        moment: Moment,
        resp: Resp,
    ) -> Running<'a> {
        Box::pin(async move {
            let plan = Arc::new(Plan::new(
                Work::Command(command, OwnedArgs::new(args)),
                moment,
                resp,
            ));
            self.change(command.key(args), None, Arc::clone(&plan) as _)
                .await?;
            let reply = plan.take_reply();
            Error::of_reply(&reply).map_or(Ok(reply), Err)
        })
    }

    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, is_whole: bool) -> Boxed<'a, Items> {
        Box::pin(async move {
            let whole = query::up_to(self.read_bytes_max);
            // A key that is named again is fetched only once.
            let (fanout, mut known) = (self.steps.fanout(), HashMap::new());
            let ask = |key| {
                *known.entry(key).or_insert_with(|| {
                    let key = keys::stored(&self.database, key).ok()?;
                    let action = if is_whole {
                        Action::Query(ValueIn::Bytes(&whole))
                    } else {
                        Action::Get
                    };
                    Some(fanout.ask(Command::new(&key, action, self.level)))
                })
            };
            let asked: Vec<_> = keys.iter().copied().map(ask).collect();
            self.steps.run(IfOverBudget::Retry).await;
            let bytes_max = self.read_bytes_max;
            let item = |(asked, key)| {
                let outcome = self.steps.outcome(asked);
                if let Outcome::Found(found) = &outcome {
                    self.read_bytes += found.value.bytes().len();
                    let Present {
                        version,
                        attributes,
                        ..
                    } = found.present();
                    let source = || Source::new(&self.database.stored(key), version, attributes);
                    self.sources.extend(is_whole.then(source));
                }
                match self.read_bytes <= bytes_max && !matches!(outcome, Outcome::Computed(_)) {
                    true => Item::read(outcome),
                    false => Err(Error::new(format!(
                        "the keys hold more than {bytes_max} bytes in all; name fewer of them"
                    ))),
                }
            };
            let items = asked.into_iter().zip(keys).map(item).collect();
            self.memory.hold(self.read_bytes);
            items
        })
    }

    fn change<'a>(
        &'a mut self,
        key: &'a [u8],
        database: Option<Namespace>,
        change: Arc<dyn Decide>,
    ) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            match keys::stored(&database.unwrap_or(self.database), key) {
                Ok(key) => {
                    let change = GuardedChange::new(change, &self.sources);
                    // Data that has left its source must not wait for other requests.
                    let asked = match self.has_written {
                        false => update::ahead::ask(&key, &change, self.steps).await,
                        true => {
                            update::ahead::ask_now(&key, Arc::clone(&change) as _, self.steps).await
                        }
                    };
                    let outcome = self.steps.outcome(asked);
                    self.has_written |= !matches!(outcome, Outcome::Unmet { .. });
                    match outcome {
                        Outcome::Stored(version) => self.sources.push(change.source(&key, version)),
                        Outcome::Unmet { .. } if change.was_outdated() => {
                            self.is_outdated = true;
                            return Err(Error::new(
                                "the source was invalidated while the command ran",
                            ));
                        }
                        _ => {}
                    }
                    Error::of(&outcome, false).map_or(Ok(()), Err)
                }
                // A key that cannot exist is missing, and takes no value.
                Err(error) => match change.decide(None, UnixMs::default()) {
                    Ok(Made { value: Some(_), .. }) => Err(error.into()),
                    _ => Ok(()),
                },
            }
        })
    }
}
