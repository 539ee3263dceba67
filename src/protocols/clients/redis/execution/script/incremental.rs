//! Runs a script that lists or deletes more keys than a transaction may have. It pauses whenever it needs the cluster, so
//! neither its memory nor the time for which it holds the core grows with the keys.
//!
//! ```text
//!  run a step ─► commit it ─► list or read what the script waits for ─┐
//!      ▲                                                              │
//!      └──────────────────────────────────────────────────────────────┘
//! ```
//!
//! It runs only once. As in Redis, what it did before an error remains.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::attempt::{Attempt, RunResult, preview, write_all};
use super::host::{Effects, Reach, lists_keys};
use super::index;
use super::invocation::{Invocation, fresh_seed};
use super::questions::{PAGE_KEYS, is_scan, listing_options};
use super::read_set::{KEYS_MAX, Name, ReadSet};
use super::{Place, publish};
use crate::budget::ConnectionBudget;
use crate::clients::job::IfOverBudget;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::redis::execution::Steps;
use crate::clients::redis::execution::draft::Drafts;
use crate::clients::redis::execution::listing::{Listing, push_page};
use crate::clients::redis::lua::{Coroutine, Progress};
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::{Error, push_array, push_bulk, push_reply};
use crate::clients::redis::time::Moment;
use crate::namespace::Namespace;
use crate::telemetry::refusals::Refusal;

/// The longest reply to KEYS. Its table takes several times as much of the script's memory.
const KEYS_BYTES_MAX: usize = 16 << 20;

/// How many listed keys it remembers from earlier listings. DEL has to look for the others.
const LISTED_MAX: usize = 100_000;

/// How many bytes of keys that it has read it remembers.
const READ_BYTES_MAX: usize = 16 << 20;

/// It may take so many times the CPU time of a run, by the wall clock: two minutes by default.
const DURATION_FACTOR: u32 = 3000;

struct IncrementalScript {
    coroutine: Coroutine,
    attempt: Arc<Attempt>,
    /// The database that it has selected last, or else its request's.
    database: Namespace,
    /// How many partitions have about [`PAGE_KEYS`] keys.
    partitions: usize,
    /// The reply to the request that the script waits for.
    awaited: Option<Vec<u8>>,
    has_changed_keys: bool,
    /// Accounts for the interpreter and the last step, and for the keys that are known.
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
        attempt: Attempt::new(invocation, steps),
        database: place.database,
        partitions: place
            .sample
            .partitions_for(PAGE_KEYS, steps.core.context().view),
        awaited: None,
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
        let limit = self.attempt.moment.script_cpu_limit.run() * DURATION_FACTOR;
        let began = Instant::now();
        preview(Arc::make_mut(&mut self.attempt), &mut self.memory[1], steps).await?;
        while began.elapsed() < limit {
            let attempt = Arc::make_mut(&mut self.attempt);
            attempt.moment = Moment::of(&steps.core.context());
            let (progress, ran) = self.step()?;
            Arc::make_mut(&mut self.attempt).seed = fresh_seed();
            let ran = Arc::new(ran);
            self.memory[0].hold(self.coroutine.held() + ran.held());
            self.commit(&ran, steps).await?;
            let reply = ran.reply.as_ref().map_err(Error::clone)?;
            if progress == Progress::Replied {
                push_reply(&mut steps.pipeline.responses, reply);
                return Ok(());
            }
            self.memory[0].admit(PAGE_KEYS * ITEM_BYTES)?;
            self.fetch(&ran.effects, steps).await?;
        }
        Err(Error::new(format!(
            "the script was stopped after {limit:?}, and nothing was changed; see HYPERCACHE_SCRIPT_CPU_LIMIT"
        )).refused(Refusal::ScriptCpu))
    }

    fn step(&mut self) -> Result<(Progress, RunResult), Error> {
        let Attempt {
            invocation, known, ..
        } = &*self.attempt;
        let (mut drafts, mut effects) = (self.attempt.drafts(), Effects::default());
        let (awaited, mut reply) = (self.awaited.take(), Vec::new());
        let (args, reach) = (
            invocation.args.get(),
            Reach::Incremental(known, awaited.as_deref()),
        );
        let (input, mut commands) =
            invocation
                .request
                .prepare(args, reach, &mut drafts, &mut effects)?;
        commands.select(self.database);
        let resumed = self.coroutine.resume(input, &mut commands, &mut reply);
        self.database = commands.database().unwrap_or(self.database);
        commands.finish();
        let progress = resumed.clone().unwrap_or(Progress::Replied);
        Ok((
            progress,
            RunResult::new(resumed.map(|_| reply), effects, drafts),
        ))
    }

    async fn commit(&mut self, ran: &Arc<RunResult>, steps: &mut Steps<'_>) -> Result<(), Error> {
        let deleted = ran.deleted();
        self.has_changed_keys |= !ran.writes.is_empty() || !deleted.is_empty();
        let mut written = Ok(());
        if !ran.writes.is_empty() {
            written = write_all(&self.attempt, ran, steps).await;
        }
        self.attempt.known.delete(&deleted, steps).await?;
        written?;
        publish(ran.effects.messages.clone(), None, steps).await;
        // The last step's writes share the attempt, which would be copied.
        steps.fanout();
        let known = &mut Arc::make_mut(&mut self.attempt).known;
        let written = ran
            .writes
            .iter()
            .map(|(at, _)| known.keys[*at].name.clone());
        let written: BTreeSet<Name> = written.collect();
        if !written.is_empty() {
            known.forget(|name| written.contains(name));
        }
        for name in written.iter().chain(&deleted) {
            known.note_existence(name, None);
        }
        Ok(())
    }

    /// Gets what the script waits for.
    async fn fetch(&mut self, effects: &Effects, steps: &mut Steps<'_>) -> Result<(), Error> {
        if let Some(request) = effects.awaited.as_ref().map(|it| it.get()) {
            let table = self.attempt.invocation.request.table;
            if lists_keys((table.find)(request.get(0))?) {
                self.awaited = Some(self.list(request, steps).await?);
                return Ok(());
            }
            self.has_changed_keys = true;
            let known = &mut Arc::make_mut(&mut self.attempt).known;
            known.note_existence(&self.database.stored(request.get(1)), None);
            self.awaited = Some(index::send(request, table, self.database, steps).await?);
            return Ok(());
        }
        if effects.to_read.is_empty() && effects.to_look_for.is_empty() {
            // An empty step lets the core serve others.
            steps.fanout();
            steps.run(IfOverBudget::Fail).await;
            return Ok(());
        }
        let Attempt {
            invocation, known, ..
        } = Arc::make_mut(&mut self.attempt);
        if known.count() + effects.to_read.len() >= KEYS_MAX || known.read_bytes() > READ_BYTES_MAX
        {
            let first = invocation.request.first_key(invocation.args.get());
            known.forget(|name| Some(name) != first.as_deref() && !effects.to_read.contains(name));
        }
        known
            .read(effects.to_read.clone(), &mut self.memory[1], steps)
            .await?;
        known.look_for(&effects.to_look_for, steps).await
    }

    /// The reply to SCAN or KEYS.
    async fn list(&mut self, request: Args<'_>, steps: &mut Steps<'_>) -> Result<Vec<u8>, Error> {
        let Attempt {
            invocation, known, ..
        } = Arc::make_mut(&mut self.attempt);
        invocation.request.check_may_list(&self.database)?;
        let options = listing_options(request, invocation.request.table);
        let begin = |options| Listing::new(self.database, &options, self.partitions);
        let mut reply = Vec::new();
        let mut listing = match options.and_then(begin) {
            Ok(listing) => listing,
            Err(mistake) => {
                mistake.write(&mut reply);
                return Ok(reply);
            }
        };
        if known.existence.len() > LISTED_MAX {
            known.existence.clear();
        }
        if is_scan(request) {
            let keys = next_keys(&mut listing, &self.database, known, steps)
                .await?
                .unwrap_or_default();
            push_page(&mut reply, listing.position(), &keys);
            self.memory[1].hold(known.held());
            return Ok(reply);
        }
        let (mut elements, mut count) = (Vec::new(), 0);
        while let Some(keys) = next_keys(&mut listing, &self.database, known, steps).await? {
            count += keys.len();
            keys.iter().for_each(|key| push_bulk(&mut elements, key));
            self.memory[1].hold(known.held() + elements.len());
            if elements.len() > KEYS_BYTES_MAX || self.memory[1].admit(elements.len()).is_err() {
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
}

/// [`Listing::next_keys`], which are then known to exist.
async fn next_keys(
    listing: &mut Listing,
    database: &Namespace,
    known: &mut ReadSet,
    steps: &mut Steps<'_>,
) -> Result<Option<Vec<Name>>, Error> {
    let keys = listing.next_keys(steps).await?;
    for key in keys.iter().flatten() {
        known.note_existence(&database.stored(key), Some(true));
    }
    Ok(keys)
}
