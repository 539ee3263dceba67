//! The functions of commands that carry data from some keys to others, such as RENAME and SUNIONSTORE.
//!
//! Such a function is a series of reads and changes. Each is atomic, but the series is not. It runs as a
//! job on the cluster, or on the drafts of a script, where it never waits.

use super::command::Command as Row;
use super::{Decision, Lookup};
use crate::budget::working;
use crate::clock::{UnixMs, Version};
use crate::collections::{Editor, Kind, Rope, Value, len_of};
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commands::{Event, Outcome};
use crate::job::Boxed;
use crate::namespace::Namespace;
use crate::redis::parser::ArgsBuffer;
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::store::{Attributes, ValueView};
use crate::telemetry::refusals::Refusal;
use crate::update::Shared;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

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

/// How much of a rope a read copies. Other values always come whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent<'a> {
    /// Its stub, and the command uses nothing but the type of any value.
    Type,
    /// Its stub, after which the command reads it again.
    Stub,
    /// At least the [`excerpt`] for these names.
    Members(&'a [&'a [u8]]),
    Whole,
    /// The same after [`Extent::Stub`], which has counted the hit.
    WholeAgain,
}

/// What a change does with the item that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// It looks only at the version and the size, so a large value stays with its owners.
    Stub,
    Value,
}

/// The members of a set or a sorted set that have these names, as a flat value in their own order, and how
/// many it omits. The first member is always among them, because no collection is empty.
pub fn excerpt<'n>(rope: &Rope, names: impl Iterator<Item = &'n [u8]>) -> Option<(Vec<u8>, usize)> {
    let set = matches!(rope.kind(), Kind::Set | Kind::SortedSet).then(|| rope.whole())?;
    let mut members = Vec::from_iter(names.filter_map(|name| set.find(name)).chain(set.get(0)));
    members.sort_unstable_by_key(|member| member.at.index);
    members.dedup_by_key(|member| member.at.index);
    let elements = members.iter().map(|it| (it.name, Value::Bytes(it.value)));
    Some((
        Editor::build(set.kind(), elements)?,
        set.len() - members.len(),
    ))
}

/// A copy of what a key holds.
#[derive(Clone, Debug)]
pub struct Item {
    version: Version,
    value: Arc<Vec<u8>>,
    attributes: Box<[u8]>,
    expires_at: Option<UnixMs>,
    /// How many members the value lacks, if it is an [`excerpt`].
    pub omitted: usize,
}

impl Item {
    pub fn of(present: Present<'_>) -> Self {
        Self {
            version: present.version,
            value: Arc::new(
                present
                    .rope
                    .map_or_else(|| present.value.to_vec(), Rope::flatten),
            ),
            attributes: present.attributes.bytes().into(),
            expires_at: present.expires_at,
            omitted: 0,
        }
    }

    /// An item with a stub or an [`excerpt`] in place of its value.
    pub fn partial(present: Present<'_>, value: &[u8], omitted: usize) -> Self {
        let rope = None;
        let item = Self::of(Present {
            value,
            rope,
            ..present
        });
        Self { omitted, ..item }
    }

    /// [`Item::of`] for an item that is to be stored again.
    ///
    /// # Errors
    ///
    /// If it exceeds `bytes_max`, or its elements are not here.
    pub fn within(present: Present<'_>, bytes_max: usize) -> Result<Self, Error> {
        if present.is_stub() {
            return Err(elsewhere());
        }
        Self::check_size(present.size(), bytes_max).map(|()| Self::of(present))
    }

    /// # Errors
    ///
    /// If an item of `bytes` is too large to copy.
    pub fn check_size(bytes: usize, bytes_max: usize) -> Result<(), Error> {
        if bytes > bytes_max {
            let text = format!(
                "the key holds {bytes} bytes, and a command on several keys copies at most {bytes_max}; nothing was changed"
            );
            return Err(Error::new(text).refused(Refusal::WorkLimit));
        }
        Ok(())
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
            origin: None,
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

/// The working memory for a command that copies an item.
pub fn working_bytes(item: Present<'_>) -> usize {
    working::estimate(item.size(), len_of(item.attributes, item.value))
}

/// The error for a stub where the elements are needed. An owner should have been asked.
#[cold]
pub fn elsewhere() -> Error {
    Error::new("the collection is on another node")
}

pub(super) type Items = Result<Vec<Option<Item>>, Error>;

/// Takes a key and what it holds.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], Option<Present<'_>>) -> Result<(), Error>;

/// Where a [`Procedure`] finds its keys.
pub(super) trait Keyspace {
    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, extent: Extent<'a>) -> Boxed<'a, Items>;

    /// Reads strings that need not all fit at once.
    fn read_each<'a>(
        &'a mut self,
        keys: Vec<&'a [u8]>,
        visit: Visit<'a>,
    ) -> Boxed<'a, Result<(), Error>>;

    /// Runs a command on one key, and returns its reply. Only a command that writes does.
    fn run<'a>(&'a mut self, _: &'static Row, _: Args<'a>, _: Moment, _: Resp) -> Running<'a> {
        Box::pin(async { Err(only_reads()) })
    }

    /// The same for a change of a key, in the selected database unless it names another.
    fn change<'a>(
        &'a mut self,
        _: &'a [u8],
        _: Option<Namespace>,
        _: Arc<dyn Decide>,
    ) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async { Err(only_reads()) })
    }
}

fn only_reads() -> Error {
    Error::new("this command only reads")
}

/// A [`Procedure`]'s request, and its access to the keys.
pub struct Keys<'a> {
    pub(super) args: &'a Arc<OwnedArgs>,
    pub moment: Moment,
    pub resp: Resp,
    /// The selected database. The draft of one key does not know it, and cannot reach another.
    pub database: Option<Namespace>,
    pub copied_bytes_max: usize,
    /// That of the command's row.
    pub(super) event: Option<Event>,
    pub(super) keyspace: &'a mut dyn Keyspace,
}

impl<'a> Keys<'a> {
    pub fn args(&self) -> Args<'a> {
        self.args.get()
    }

    /// Reads the keys in these arguments, each on its own.
    pub async fn read(&mut self, arguments: impl IntoIterator<Item = usize>) -> Items {
        self.read_to(Extent::Whole, arguments).await
    }

    /// Like [`Keys::read`], for perhaps only a part of each rope.
    pub async fn read_to(
        &mut self,
        extent: Extent<'_>,
        arguments: impl IntoIterator<Item = usize>,
    ) -> Items {
        let args = self.args();
        let keys = arguments.into_iter().map(|argument| args.get(argument));
        self.keyspace.read(keys.collect(), extent).await
    }

    /// Like [`Keys::read`] for the strings from an argument on, which are not kept after their visit.
    pub async fn read_each(&mut self, first: usize, visit: Visit<'_>) -> Result<(), Error> {
        let keys = self.args().from(first);
        self.keyspace.read_each(keys.collect(), visit).await
    }

    /// Like [`Keys::read`], for their types only.
    pub async fn look_at(&mut self, arguments: Range<usize>) -> Items {
        self.read_to(Extent::Type, arguments).await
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
        self.change_with(Needs::Value, key, decide).await
    }

    /// Like [`Keys::change`], for a decision that `needs` less or more.
    pub async fn change_with<T: Send + 'static>(
        &mut self,
        needs: Needs,
        key: impl Into<Key>,
        decide: impl Fn(&Lookup<'_>) -> Result<(Decision<'static>, T), Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let change = Arc::new(OneChange {
            decide,
            needs,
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
    needs: Needs,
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
    fn inputs(&self) -> Inputs {
        let takes_stub = self.needs == Needs::Stub;
        Inputs {
            elements: !takes_stub,
            parts: takes_stub,
            stub: takes_stub,
            ..Inputs::ALL
        }
    }

    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let lookup = Lookup {
            args: self.args.get(),
            present,
            moment: self.moment,
            resp: self.resp,
            seed: self.moment.now.0,
            reply_end: None,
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
