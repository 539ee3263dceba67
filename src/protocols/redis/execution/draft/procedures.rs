//! Runs a [`Procedure`] on drafts.

use super::{Draft, REQUEST_BYTES};
use crate::commands::change::Decide;
use crate::job::Boxed;
use crate::namespace::Namespace;
use crate::redis::execution::command::Command as Row;
use crate::redis::execution::procedure::{
    Extent, Item, Items, Keys, Keyspace, Procedure, Running, Visit, excerpt,
};
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use std::future::ready;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

/// Reading bytes in place takes no memory, and costs 1/N of copying them.
const READS_PER_COPY: usize = 16;

/// Finding a member of a rope costs about as much as copying so many bytes.
const LOOKUP_BYTES: usize = 256;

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

    /// The database of the keys that are asked for next. `None` if it cannot be another.
    fn database(&self) -> Option<Namespace> {
        None
    }

    /// Changes that database.
    fn select(&mut self, _: Namespace) {}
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

    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, extent: Extent<'a>) -> Boxed<'a, Items> {
        let copy = |key| copy_to(extent, self.draft(key)?);
        Box::pin(ready(keys.into_iter().map(copy).collect()))
    }

    fn read_each<'a>(
        &'a mut self,
        keys: Vec<&'a [u8]>,
        visit: Visit<'a>,
    ) -> Boxed<'a, Result<(), Error>> {
        let read = |key| {
            let draft = self.draft(key)?;
            draft.catch_up();
            draft.charge(
                REQUEST_BYTES + draft.present().map_or(0, |it| it.size()) / READS_PER_COPY,
            )?;
            let flat = draft.flat_string()?;
            visit(key, draft.present_or(flat.as_ref()))
        };
        Box::pin(ready(keys.into_iter().try_for_each(read)))
    }

    fn change<'a>(
        &'a mut self,
        key: &'a [u8],
        database: Option<Namespace>,
        change: Arc<dyn Decide>,
    ) -> Boxed<'a, Result<(), Error>> {
        let selected = database.and(self.database());
        database.into_iter().for_each(|it| self.select(it));
        let changed = self.draft(key).and_then(|it| it.change(&*change));
        selected.into_iter().for_each(|it| self.select(it));
        Box::pin(ready(changed))
    }
}

/// Copies what a draft holds. A stub and the read after it are charged no more than one whole copy.
fn copy_to(extent: Extent<'_>, draft: &mut Draft<'_>) -> Result<Option<Item>, Error> {
    draft.catch_up();
    if let Some(present) = draft.present()
        && let Some(rope) = present.rope
    {
        if extent == Extent::Stub {
            return Ok(Some(Item::partial(present, rope.stub(), 0)));
        }
        if let Extent::Members(names) = extent
            && let Some((value, omitted)) = excerpt(rope, names.iter().copied())
        {
            let item = Item::partial(present, &value, omitted);
            let bytes = rope.size().min(value.len() + names.len() * LOOKUP_BYTES);
            return draft.charge(REQUEST_BYTES + bytes).map(|()| Some(item));
        }
    }
    draft.copy(extent != Extent::Type)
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
        database: drafts.database(),
        copied_bytes_max: moment.work_bytes_max(),
        event: command.event,
        keyspace: &mut drafts,
    });
    match (running.as_mut()).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => reply,
        Poll::Pending => Err(Error::new("the command waits for nothing")),
    }
}
