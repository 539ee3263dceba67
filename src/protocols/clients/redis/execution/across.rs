//! Commands that carry data from some keys to others, such as RENAME and SUNIONSTORE.
//!
//! Such a command is a series of reads and changes. Each is atomic, but the series is not. Its
//! function is `async` only so that it can be written from top to bottom: no runtime sees it. A job
//! resumes it after each step on the cluster, and a script runs it to its end on [`Drafts`].

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

use super::draft::Draft;
use super::{Call, Called, Decision, Job, Lookup, script};
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::keyspace::keys;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, over_budget};
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::service::Step;
use crate::clients::update::Shared;
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{
    Action, Change, Command, CommandId, Condition, Consistency, Fanout, Outcome,
};
use crate::namespace::Namespace;
use crate::server::Pipeline;
use crate::store::Attributes;
use crate::telemetry::latency::Operation;

/// The function of such a command.
pub type Procedure = fn(Keys) -> Running;

/// A [`Procedure`] that has begun. It returns the reply.
pub type Running = Pin<Box<dyn Future<Output = Result<Vec<u8>, Error>>>>;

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
    value: Arc<[u8]>,
    attributes: Box<[u8]>,
    expires_at: Option<UnixMs>,
}

impl Item {
    pub fn of(present: Present<'_>) -> Self {
        Self {
            value: present.value.into(),
            attributes: present.attributes.for_another_value().get().bytes().into(),
            expires_at: present.expires_at,
        }
    }

    pub fn present(&self) -> Present<'_> {
        Present {
            // A placeholder: no reply includes the version.
            version: Version::ZERO,
            value: &self.value,
            attributes: Attributes::of(&self.attributes),
            expires_at: self.expires_at,
        }
    }

    /// The write that stores the item.
    pub fn made(&self) -> Made<'static> {
        Made {
            value: Some(self.value.to_vec().into()),
            attributes: self.attributes.to_vec().into(),
            expires_at: self.expires_at,
            number: None,
        }
    }
}

enum Request {
    /// The keys in these arguments.
    Read(Vec<usize>),
    Change(Key, Arc<dyn Decide>),
}

/// The items that were read, or none for a change.
type Response = Result<Vec<Option<Item>>, Error>;

#[derive(Default)]
struct Exchange {
    request: Cell<Option<Request>>,
    response: Cell<Option<Response>>,
}

/// A [`Procedure`]'s request, and its access to the keys.
pub struct Keys {
    args: Arc<OwnedArgs>,
    pub moment: Moment,
    pub resp: Resp,
    /// The selected database. A script does not know it, and cannot reach another.
    pub database: Option<Namespace>,
    exchange: Rc<Exchange>,
}

impl Keys {
    pub fn args(&self) -> Args<'_> {
        self.args.get()
    }

    /// Reads the keys in these arguments, each on its own.
    pub async fn read(
        &self,
        arguments: impl IntoIterator<Item = usize>,
    ) -> Result<Vec<Option<Item>>, Error> {
        self.ask(Request::Read(Vec::from_iter(arguments))).await
    }

    /// Changes one key atomically. `decide` may run several times, and its last result counts.
    pub async fn change<T: Send + 'static>(
        &self,
        key: impl Into<Key>,
        decide: impl Fn(&Lookup<'_>) -> Result<(Decision<'static>, T), Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let change = Arc::new(OneChange {
            decide,
            args: Arc::clone(&self.args),
            moment: self.moment,
            resp: self.resp,
            result: Shared::default(),
        });
        let request = Request::Change(key.into(), Arc::clone(&change) as Arc<dyn Decide>);
        self.ask(request).await?;
        let result = change.result.get().take();
        result.unwrap_or_else(|| Err(Error::new("the change was not decided")))
    }

    /// Ends a move whose second step has failed, once `undo` has returned the data to its source.
    /// After an unknown outcome that could duplicate the data, so it is not tried.
    pub async fn undo<T>(
        &self,
        error: Error,
        undo: impl Future<Output = Result<T, Error>>,
    ) -> Error {
        match error.is_unknown() || undo.await.is_err() {
            true => error.of_some_keys(),
            false => error,
        }
    }

    async fn ask(&self, request: Request) -> Response {
        self.exchange.request.set(Some(request));
        let response = || self.exchange.response.take();
        std::future::poll_fn(|_| response().map_or(Poll::Pending, Poll::Ready)).await
    }
}

struct OneChange<F, T> {
    decide: F,
    args: Arc<OwnedArgs>,
    moment: Moment,
    resp: Resp,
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
        decision.ok_or(Unchanged::Unmet)
    }
}

/// A [`Procedure`] between two steps.
struct Coroutine {
    running: Running,
    args: Arc<OwnedArgs>,
    exchange: Rc<Exchange>,
    read_bytes_max: usize,
}

enum Yielded {
    Request(Request),
    Reply(Vec<u8>),
}

impl Coroutine {
    fn new(
        procedure: Procedure,
        args: Args<'_>,
        moment: Moment,
        resp: Resp,
        database: Option<Namespace>,
    ) -> Self {
        let (args, exchange) = (Arc::new(OwnedArgs::new(args)), Rc::<Exchange>::default());
        let keys = Keys {
            args: Arc::clone(&args),
            moment,
            resp,
            database,
            exchange: Rc::clone(&exchange),
        };
        Self {
            running: procedure(keys),
            args,
            exchange,
            read_bytes_max: moment.work_bytes_max(),
        }
    }

    fn resume(&mut self, response: Option<Response>) -> Result<Yielded, Error> {
        self.exchange.response.set(response);
        let mut context = task::Context::from_waker(Waker::noop());
        match self.running.as_mut().poll(&mut context) {
            Poll::Ready(reply) => reply.map(Yielded::Reply),
            Poll::Pending => (self.exchange.request.take().map(Yielded::Request))
                .ok_or_else(|| Error::new("the command waits for nothing")),
        }
    }
}

/// The keys that a script or a transaction has at hand.
pub trait Drafts<'a> {
    /// # Errors
    ///
    /// If the key is not among them.
    fn draft(&mut self, key: &[u8]) -> Result<&mut Draft<'a>, Error>;
}

/// For a request that names no other key.
impl<'a> Drafts<'a> for Draft<'a> {
    fn draft(&mut self, _: &[u8]) -> Result<&mut Self, Error> {
        Ok(self)
    }
}

/// Runs a command on drafts, and returns its reply.
///
/// # Errors
///
/// The command's.
pub fn run_on<'a>(
    drafts: &mut impl Drafts<'a>,
    procedure: Procedure,
    args: Args<'_>,
    moment: Moment,
    resp: Resp,
) -> Result<Vec<u8>, Error> {
    let mut coroutine = Coroutine::new(procedure, args, moment, resp, None);
    let mut response = None;
    loop {
        response = Some(match coroutine.resume(response)? {
            Yielded::Reply(reply) => return Ok(reply),
            Yielded::Request(Request::Read(arguments)) => arguments
                .into_iter()
                .map(|argument| drafts.draft(args.get(argument))?.copy())
                .collect(),
            Yielded::Request(Request::Change(key, change)) => drafts
                .draft(args.get(key.argument))
                .and_then(|draft| draft.change(&*change))
                .map(|()| Vec::new()),
        });
    }
}

/// Runs a command on the cluster.
pub fn begin(call: &Call<'_, '_>, procedure: Procedure) -> Called {
    let keys = call.command.concerns(call.args).count();
    call.check_keys(keys)?;
    let (database, resp) = (call.session.database, call.session.resp);
    let writes = call.command.writes();
    Ok(Some(Job::Across(Work {
        coroutine: Coroutine::new(procedure, call.args, call.moment(), resp, Some(database)),
        database,
        writes,
        // What is stored must not be made from outdated values.
        level: match writes {
            true => Consistency::Linearizable,
            false => call.read_level(),
        },
        asked: Asked::Nothing,
        weight: call.args.held() + keys * ITEM_BYTES,
        collected: 0,
    })))
}

/// A command on the cluster in progress.
pub struct Work {
    coroutine: Coroutine,
    database: Namespace,
    writes: bool,
    level: Consistency,
    asked: Asked,
    /// Estimated memory use in bytes.
    pub weight: usize,
    /// The size of the values that were read.
    pub collected: usize,
}

enum Asked {
    Nothing,
    /// `None` for a key that cannot exist.
    Reads(Vec<Option<CommandId>>),
    Change(CommandId),
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").finish_non_exhaustive()
    }
}

impl Work {
    /// The label for latency metrics.
    pub fn operation(&self) -> Operation {
        match self.writes {
            true => Operation::BatchPut,
            false => Operation::BatchGet,
        }
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>) -> Result<Step, Error> {
        let fanout = &mut pipeline.fanout;
        let mut response = match std::mem::replace(&mut self.asked, Asked::Nothing) {
            Asked::Nothing => None,
            Asked::Reads(reads) => Some(self.items(&reads, fanout)),
            Asked::Change(change) => {
                Some(Error::of(&script::outcome(fanout, change), false).map_or(Ok(Vec::new()), Err))
            }
        };
        let reply = loop {
            match self.coroutine.resume(response)? {
                Yielded::Reply(reply) => break reply,
                Yielded::Request(request) => response = self.ask(request, fanout),
            }
            if response.is_none() {
                return Ok(Step::Commands);
            }
        };
        let responses = &mut pipeline.responses;
        // The reply to a write may hold the only copy of what it removed.
        match self.writes || responses.has_room_for(reply.len()) {
            true => responses.bytes.extend_from_slice(&reply),
            false => over_budget(responses),
        }
        Ok(Step::Done)
    }

    /// Adds the commands for a request, or returns its response if it needs none.
    fn ask(&mut self, request: Request, fanout: &mut Fanout) -> Option<Response> {
        let args = self.coroutine.args.get();
        fanout.reset();
        match request {
            Request::Read(arguments) => {
                // A key that is named again is fetched only once.
                let mut asked = HashMap::new();
                let read = |argument| {
                    *asked.entry(args.get(argument)).or_insert_with_key(|key| {
                        let key = keys::stored(&self.database, key).ok()?;
                        Some(fanout.ask(Command::new(&key, Action::Get, self.level)))
                    })
                };
                let reads: Vec<_> = arguments.into_iter().map(read).collect();
                if reads.iter().all(Option::is_none) {
                    return Some(Ok(vec![None; reads.len()]));
                }
                self.asked = Asked::Reads(reads);
            }
            Request::Change(key, change) => {
                let database = key.database.unwrap_or(self.database);
                let key = match keys::stored(&database, args.get(key.argument)) {
                    Ok(key) => key,
                    // A key that cannot exist is missing, and takes no value.
                    Err(error) => {
                        let stores = change
                            .decide(None, UnixMs::default())
                            .is_ok_and(|made| made.value.is_some());
                        return Some(if stores {
                            Err(error.into())
                        } else {
                            Ok(Vec::new())
                        });
                    }
                };
                let action = Action::Change(Condition::Any, Change::Decided(change));
                let command = Command::new(&key, action, Consistency::Linearizable);
                self.asked = Asked::Change(fanout.ask(command));
            }
        }
        None
    }

    fn items(&mut self, reads: &[Option<CommandId>], fanout: &Fanout) -> Response {
        let bytes_max = self.coroutine.read_bytes_max;
        let item = |read: &Option<CommandId>| match read
            .map_or(Outcome::Missing, |read| script::outcome(fanout, read))
        {
            Outcome::Found(found) => {
                self.collected += found.value.bytes().len();
                match self.collected <= bytes_max {
                    true => Ok(Some(Item::of(found.present()))),
                    false => Err(Error::new(format!(
                        "the keys hold more than {bytes_max} bytes in all; name fewer of them"
                    ))),
                }
            }
            other => Error::of(&other, false).map_or(Ok(None), Err),
        };
        reads.iter().map(item).collect()
    }
}
