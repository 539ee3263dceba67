//! Runs a script that only cleans up, and is too large for a transaction. It pauses whenever it needs the cluster, so
//! neither its memory nor the time for which it holds the core grows with the keys.
//!
//! ```text
//!  run a step ─► make its deletes ─► list or send what the script waits for ─┐
//!      ▲                                                                     │
//!      └─────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! It runs only once. As in Redis, what it did before an error remains.

use std::sync::{Arc, Weak};
use std::time::Instant;

use super::Steps;
use super::listing::{Listing, push_page};
use super::script::deletes::{DELETES_AT_ONCE, Deletes};
use super::script::questions::{LISTED_BYTES_MAX, PAGE_KEYS, is_scan, listing_options};
use super::script::{Effects, Invocation, Name, Place, Reach, lists_keys, publish, read_ahead};
use super::transaction::slot;
use crate::budget::ConnectionBudget;
use crate::keyspace::batch::ITEM_BYTES;
use crate::namespace::{Namespace, split};
use crate::redis::lua::{Coroutine, Progress};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, Resp, push_array, push_bulk, push_reply};
use crate::redis::time::Moment;
use crate::runtime;
use crate::telemetry::refusals::Refusal;

/// It may take so many times the CPU time of a run, by the wall clock: two minutes by default.
const DURATION_FACTOR: u32 = 3000;

struct IncrementalScript {
    invocation: Arc<Invocation>,
    coroutine: Coroutine,
    deletes: Deletes,
    /// The database that it has selected last, or else its request's.
    database: Namespace,
    /// How many partitions have about [`PAGE_KEYS`] keys.
    partitions: usize,
    /// The reply to the request that the script waits for.
    awaited: Option<Vec<u8>>,
    /// The last such reply that is an array, for [`read_ahead`].
    names: Vec<u8>,
    has_changed_keys: bool,
    /// Accounts for the interpreter, and for the keys that are known.
    memory: [ConnectionBudget; 2],
}

/// Runs the script, and writes its reply.
///
/// # Errors
///
/// The script's, if it exceeds a limit, or if a step fails.
pub async fn run(
    invocation: Arc<Invocation>,
    place: Place,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let mut script = IncrementalScript {
        coroutine: Coroutine::new(Arc::clone(&invocation.request.script))?,
        invocation,
        deletes: Deletes::default(),
        database: place.database,
        partitions: place
            .sample
            .partitions_for(PAGE_KEYS, steps.core.context().view),
        awaited: None,
        names: Vec::new(),
        has_changed_keys: false,
        memory: [steps.memory(), steps.memory()],
    };
    match script.run(steps).await {
        Err(error) if script.has_changed_keys => Err(error.after_changes()),
        ended => ended,
    }
}

impl IncrementalScript {
    async fn run(&mut self, steps: &mut Steps<'_>) -> Result<(), Error> {
        let limit = self.invocation.moment().script_cpu_limit.run() * DURATION_FACTOR;
        let began = Instant::now();
        while began.elapsed() < limit {
            let (mut effects, mut reply) = (Effects::default(), Vec::new());
            let resumed = self.step(Moment::of(&steps.core.context()), &mut effects, &mut reply);
            self.memory[0].hold(self.coroutine.held() + self.names.len() + reply.len());
            self.has_changed_keys |= !effects.deletes.is_empty();
            (self
                .deletes
                .delete(std::mem::take(&mut effects.deletes), steps))
            .await?;
            if resumed == Ok(Progress::Replied) {
                self.deletes.delete_indexes(steps).await?;
            }
            publish(std::mem::take(&mut effects.messages), None, steps).await;
            if resumed? == Progress::Replied {
                push_reply(&mut steps.pipeline.responses, &reply);
                return Ok(());
            }
            self.memory[1].hold(self.deletes.held());
            self.memory[0].admit(PAGE_KEYS * ITEM_BYTES)?;
            self.fetch(effects, steps).await?;
        }
        Err(Error::new(format!(
            "the script was stopped after {limit:?}, and nothing was changed; see HYPERCACHE_SCRIPT_CPU_LIMIT"
        )).refused(Refusal::ScriptCpu))
    }

    fn step(
        &mut self,
        moment: Moment,
        effects: &mut Effects,
        reply: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let Invocation { request, args, .. } = &*self.invocation;
        let awaited = self.awaited.take();
        let reach = Reach::Incremental(&self.deletes, awaited.as_deref());
        effects.selected = Some(self.database).filter(|&it| Some(it) != request.database);
        let input = (args.get(), moment);
        let resumed = request.resume(&mut self.coroutine, input, reach, effects, reply);
        self.database = (effects.selected.or(request.database)).unwrap_or_default();
        resumed
    }

    /// Gets what the script waits for.
    async fn fetch(&mut self, effects: Effects, steps: &mut Steps<'_>) -> Result<(), Error> {
        let mut unseen = effects.to_look_for;
        if let Some((request, resp)) = &effects.awaited {
            self.awaited = Some(self.send(request.get(), *resp, steps).await?);
        } else if let Some(last) = unseen.last() {
            let next = read_ahead::following(split(last).1, &self.names, DELETES_AT_ONCE);
            unseen.extend(next.iter().map(|it| Name::from(self.database.stored(it))));
            self.deletes.look_for(&unseen, steps).await?;
        } else {
            runtime::yield_to_io().await;
        }
        Ok(())
    }

    /// The reply to a request that is no delete.
    async fn send(
        &mut self,
        args: Args<'_>,
        resp: Resp,
        steps: &mut Steps<'_>,
    ) -> Result<Vec<u8>, Error> {
        let (table, database) = (self.invocation.request.table, self.database);
        let command = (table.find)(args.get(0))?;
        if lists_keys(command) {
            self.deletes.delete_indexes(steps).await?;
            return self.list(args, steps).await;
        }
        let keys = || Vec::from_iter(command.stored_keys(args, &database).map(Name::from));
        self.deletes.note_use(keys(), false, steps).await?;
        self.has_changed_keys |= command.writes();
        let under = (table, Moment::of(&steps.core.context()));
        let sent = slot::run((command, args), (database, resp), under, Weak::new(), steps).await;
        if command.writes() {
            self.deletes.note_use(keys(), true, steps).await?;
        }
        let mut reply = Vec::new();
        match sent {
            Ok(sent) => reply = sent,
            Err(error) if error.is_unknown() => return Err(error),
            Err(error) => error.write(&mut reply),
        }
        if reply.starts_with(b"*") {
            self.names.clone_from(&reply);
        }
        Ok(reply)
    }

    /// The reply to SCAN or KEYS.
    async fn list(&mut self, request: Args<'_>, steps: &mut Steps<'_>) -> Result<Vec<u8>, Error> {
        self.invocation.request.check_may_list(&self.database)?;
        let options = listing_options(request, self.invocation.request.table);
        let begin = |options| Listing::new(self.database, &options, self.partitions);
        let mut reply = Vec::new();
        let mut listing = match options.and_then(begin) {
            Ok(listing) => listing,
            Err(mistake) => {
                mistake.write(&mut reply);
                return Ok(reply);
            }
        };
        self.deletes.begin_listing();
        if is_scan(request) {
            let keys = self.next_keys(&mut listing, steps).await?;
            push_page(&mut reply, listing.position(), &keys.unwrap_or_default());
            return Ok(reply);
        }
        let (mut elements, mut count) = (Vec::new(), 0);
        while let Some(keys) = self.next_keys(&mut listing, steps).await? {
            count += keys.len();
            keys.iter().for_each(|key| push_bulk(&mut elements, key));
            self.memory[1].hold(self.deletes.held() + elements.len());
            if elements.len() > LISTED_BYTES_MAX || self.memory[1].admit(elements.len()).is_err() {
                return Err(
                    Error::new("too many matching keys for KEYS in a script; use SCAN")
                        .refused(Refusal::ScriptUnsupported),
                );
            }
        }
        push_array(&mut reply, count);
        reply.append(&mut elements);
        Ok(reply)
    }

    /// [`Listing::next_keys`], which are then known to exist.
    async fn next_keys(
        &mut self,
        listing: &mut Listing,
        steps: &mut Steps<'_>,
    ) -> Result<Option<Vec<Name>>, Error> {
        let keys = listing.next_keys(steps).await?;
        for key in keys.iter().flatten() {
            self.deletes.note_listed(&self.database.stored(key));
        }
        Ok(keys)
    }
}
