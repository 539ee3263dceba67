//! Batches of commands sent between the cores of a node.
//!
//! A [`Batch`] carries the commands of one pipeline or client batch to another core, with keys and
//! values copied into one arena. That takes one message, one wake-up and no allocation per command.
//! The owning core fills in the outcomes asynchronously and sends the same box back once all are
//! set. A [`Fanout`] is the sender's side: it groups commands into batches and looks up each
//! outcome by [`CommandId`].
//!
//! Everything here is plain data; `node` sends the boxes. Bounds: a batch holds at most
//! [`COMMANDS_PER_BATCH`] commands, and copies values out only as far as its [`CopyGrant`] goes. What
//! does not fit is answered with [`Outcome::OverRequestLimit`] or [`Outcome::OverBudget`].

use std::ops::Range;
use std::sync::Arc;

use super::{Action, Command, Consistency, KeyAction, LeaseAsk, LeaseToken, Outcome, Via};
use super::{AnswerQuery, Found};
use crate::budget::{Budget, CopyBudget, CopyGrant, OverBudget};
use crate::hash::{CoreCount, CoreId, KeyHash, RoughCores};
use crate::store::{CopyPermit, ValueIn, ValueView};
use crate::trace_context::Context;

/// Maximum commands per batch: few enough not to stall the owner's event loop, and enough to
/// amortise a wake-up.
pub const COMMANDS_PER_BATCH: usize = 256;

/// Arenas larger than this are given back to the allocator between uses.
const ARENA_BYTES_KEPT: usize = 64 << 10;

/// The memory limit for all of a fanout's spare batches, regardless of the core count.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// A batch of up to so many commands and bytes is small.
const SMALL_COMMANDS_MAX: usize = 8;
const SMALL_ARENA_BYTES_MAX: usize = 4 << 10;

fn key_bit(hash: KeyHash) -> u64 {
    1 << (hash.for_table() % 64)
}

/// Keys and values: small ones copied, large ones by reference.
#[derive(Debug, Default)]
struct Arena {
    bytes: Vec<u8>,
    shared: Vec<Arc<[u8]>>,
}

#[derive(Clone, Copy, Debug)]
enum Value {
    Copied(Span),
    Shared(usize),
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    end: usize,
}

impl Arena {
    fn copy(&mut self, bytes: &[u8]) -> Span {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        let end = self.bytes.len();
        Span { start, end }
    }

    /// Copies a small value, and shares a large one.
    fn add(&mut self, value: &ValueIn<'_>) -> Value {
        match value {
            ValueIn::Bytes(bytes) => Value::Copied(self.copy(bytes)),
            ValueIn::Shared(bytes) => self.refer(Arc::clone(bytes)),
        }
    }

    fn refer(&mut self, value: Arc<[u8]>) -> Value {
        self.shared.push(value);
        Value::Shared(self.shared.len() - 1)
    }

    fn bytes(&self, Span { start, end }: Span) -> &[u8] {
        &self.bytes[start..end]
    }

    fn value(&self, value: Value) -> ValueView<'_> {
        match value {
            Value::Copied(span) => ValueView::Bytes(self.bytes(span)),
            Value::Shared(index) => ValueView::Shared(&self.shared[index]),
        }
    }

    fn value_in(&self, value: Value) -> ValueIn<'_> {
        match value {
            Value::Copied(span) => ValueIn::Bytes(self.bytes(span)),
            Value::Shared(index) => ValueIn::Shared(Arc::clone(&self.shared[index])),
        }
    }

    /// Goes back to earlier [`Arena::lengths`].
    fn truncate(&mut self, (bytes, shared): (usize, usize)) {
        self.bytes.truncate(bytes);
        self.shared.truncate(shared);
    }

    fn lengths(&self) -> (usize, usize) {
        (self.bytes.len(), self.shared.len())
    }
}

#[derive(Debug)]
struct StoredCommand {
    hash: KeyHash,
    key: Span,
    action: KeyAction<Value>,
    consistency: Consistency,
    /// Whether other nodes were asked.
    forwarded: bool,
    outcome: Option<Outcome<Value>>,
}

impl StoredCommand {
    fn is_plain_read(&self) -> bool {
        matches!(self.action, KeyAction::Get | KeyAction::Query(_))
    }
}

/// The connection that waits for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyTo {
    /// The core that serves the connection.
    pub core: CoreId,
    /// The connection's number on that core.
    pub reply: usize,
    /// The core that the batch was sent to.
    pub served_by: CoreId,
}

/// Commands for one core, and afterwards their outcomes.
#[derive(Debug)]
pub struct Batch {
    target: CoreId,
    slot: u32,
    arena: Arena,
    commands: Vec<StoredCommand>,
    /// The arena's lengths before any outcome was added.
    asked: (usize, usize),
    grant: CopyGrant,
    /// The keys whose reads can be repeated after a wait for memory, as bits of [`key_bit`].
    repeatable: u64,
    /// Which commands belong to traced requests.
    contexts: Vec<(Range<usize>, Context)>,
    /// The reads for which the sender requests a copy permit.
    copies_wanted: Vec<usize>,
    /// The permits granted, by command index.
    permits: Vec<(usize, CopyPermit)>,
    /// For measuring only: how long another core has worked on it.
    pub worked_ns: u64,
}

impl Batch {
    /// The core that owns the keys.
    pub fn target(&self) -> CoreId {
        self.target
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether it adds little to a peer's outbox.
    pub fn is_small(&self) -> bool {
        let shared = self.arena.shared.iter().map(|value| value.len());
        self.len() <= SMALL_COMMANDS_MAX
            && self.asked.0 + shared.sum::<usize>() <= SMALL_ARENA_BYTES_MAX
    }

    /// The command at `index`, which must be below [`Batch::len`].
    pub fn command(&self, index: usize) -> Command<'_> {
        let command = &self.commands[index];
        Command {
            hash: command.hash,
            key: self.arena.bytes(command.key),
            action: command.action.map(|value| self.arena.value_in(*value)),
            consistency: command.consistency,
        }
    }

    /// Fills `into` with key hashes, starting at `index`. Returns the number copied.
    pub fn hashes_from(&self, index: usize, into: &mut [KeyHash]) -> usize {
        let copied = into.iter_mut().zip(&self.commands[index..]);
        copied.map(|(hash, command)| *hash = command.hash).count()
    }

    /// The traced request that a command belongs to.
    #[inline]
    pub fn context(&self, index: usize) -> Option<Context> {
        let mut contexts = self.contexts.iter();
        let found = contexts.find(|(commands, _)| commands.contains(&index));
        found.map(|(_, context)| *context)
    }

    #[cold]
    fn set_context(&mut self, index: usize, context: Context) {
        match self.contexts.last_mut() {
            Some((commands, last)) if commands.end == index && *last == context => {
                commands.end += 1;
            }
            _ => self.contexts.push((index..index + 1, context)),
        }
    }

    /// Whether the sender requests a copy permit for this read.
    #[inline]
    pub fn wants_copy(&self, index: usize) -> bool {
        !self.copies_wanted.is_empty() && self.copies_wanted.contains(&index)
    }

    /// Attaches a copy permit to this read's outcome.
    pub fn lend(&mut self, index: usize, permit: CopyPermit) {
        self.permits.push((index, permit));
    }

    /// Notes that a command has to wait for other nodes.
    pub fn forwarded(&mut self, index: usize) {
        self.commands[index].forwarded = true;
    }

    /// [`Batch::finish`] for an outcome that may have a rope. That stays on its core, so a query is
    /// answered here.
    #[inline]
    pub fn finish_read(
        &mut self,
        index: usize,
        outcome: Outcome<ValueView<'_>>,
        answer: AnswerQuery,
    ) {
        match outcome {
            Outcome::Found(found) if found.value.rope().is_some() => {
                self.finish_with_rope(index, found, answer)
            }
            _ => self.finish(index, outcome),
        }
    }

    #[inline(never)]
    fn finish_with_rope(&mut self, index: usize, found: Found<ValueView<'_>>, answer: AnswerQuery) {
        let command = self.command(index);
        let KeyAction::Query(request) = &command.action else {
            return self.finish(index, Outcome::Found(found));
        };
        match answer(request.bytes(), command.key, found) {
            Some(reply) => {
                let value = ValueView::Bytes(&reply);
                self.finish(index, Outcome::Computed(Found { value, ..found }));
            }
            None => {
                let flat = found.value.flat(usize::MAX);
                let value = ValueView::Bytes(&flat);
                self.finish(index, Outcome::Found(Found { value, ..found }));
            }
        }
    }

    /// Sets the outcome of a command. A small value is copied, a large one shared.
    pub fn finish(&mut self, index: usize, outcome: Outcome<ValueView<'_>>) {
        let (arena, grant) = (&mut self.arena, &mut self.grant);
        let command = &self.commands[index];
        let can_wait = || command.is_plain_read() && self.repeatable & key_bit(command.hash) != 0;
        let outcome = outcome.try_map(|value| match value {
            ValueView::Shared(bytes) => Ok(arena.refer(Arc::clone(bytes))),
            value if can_wait() && grant.is_crowded_for(value.bytes().len()) => {
                Err(OverBudget::Node)
            }
            value => {
                grant.ask(value.bytes().len())?;
                Ok(Value::Copied(arena.copy(value.bytes())))
            }
        });
        self.commands[index].outcome = Some(outcome.unwrap_or_else(|over| match over {
            OverBudget::Request => Outcome::OverRequestLimit,
            OverBudget::Node => Outcome::OverBudget,
        }));
    }

    /// The next plain write of a command's key that is not too large.
    pub fn next_plain_write(&self, index: usize) -> Option<usize> {
        let first = &self.commands[index];
        (index + 1..self.len()).find(|&next| {
            let next = &self.commands[next];
            next.hash == first.hash
                && matches!(next.action, KeyAction::Put { .. } | KeyAction::Delete)
                && !matches!(next.outcome, Some(Outcome::TooLarge(_)))
                && self.arena.bytes(next.key) == self.arena.bytes(first.key)
        })
    }

    /// Gives a plain write the outcome of one that takes effect just before the plain write `next`.
    pub fn finish_before(&mut self, index: usize, next: usize) {
        self.commands[index].outcome = match self.commands[next].outcome {
            Some(Outcome::Stored(version) | Outcome::Deleted(version)) => {
                Some(match self.commands[index].action {
                    KeyAction::Delete => Outcome::Deleted(version.previous()),
                    _ => Outcome::Stored(version.previous()),
                })
            }
            // An owner may have this write, even if none has the next.
            Some(Outcome::TooFewOwners { reached, needed }) => {
                let reached = reached.max(1);
                Some(Outcome::TooFewOwners { reached, needed })
            }
            failure => failure,
        };
    }

    /// The command's lease request, if any.
    #[inline]
    pub fn lease_ask(&self, index: usize) -> Option<LeaseAsk> {
        match self.commands[index].action {
            KeyAction::Lease(ask) => Some(ask),
            _ => None,
        }
    }

    /// Marks this read's value, found or missing, as due for recomputation. `lease` is set if this
    /// client won the lease.
    pub fn set_due(&mut self, index: usize, lease: Option<LeaseToken>) {
        let outcome = &mut self.commands[index].outcome;
        *outcome = match *outcome {
            Some(Outcome::Missing) => Some(Outcome::Due { lease, found: None }),
            Some(Outcome::Found(found)) => {
                let found = Some(found);
                Some(Outcome::Due { lease, found })
            }
            outcome => outcome,
        };
    }

    /// How far a command went from the core that sent it.
    fn via(&self, forwarded: bool, from: CoreId) -> Via {
        match forwarded {
            true => Via::Forwarded,
            false if self.target != from => Via::Remote,
            false => Via::Local,
        }
    }

    fn forget_outcomes(&mut self) {
        self.arena.truncate(self.asked);
        self.arena.bytes.shrink_to_fit();
        self.grant.release();
        self.permits.clear();
        for command in &mut self.commands {
            command.outcome = None;
        }
    }

    fn clear(&mut self) {
        self.commands.clear();
        self.contexts.clear();
        self.copies_wanted.clear();
        self.permits.clear();
        self.arena.truncate((0, 0));
        self.grant.release();
    }

    /// The batch's memory use, excluding bytes charged to its grant.
    fn held(&self) -> usize {
        self.arena
            .bytes
            .capacity()
            .saturating_sub(self.grant.taken())
            + self.commands.capacity() * size_of::<StoredCommand>()
            + self.contexts.capacity() * size_of::<(Range<usize>, Context)>()
    }
}

/// Names a command, to find its outcome in the [`Fanout`].
#[derive(Clone, Copy, Debug)]
pub struct CommandId {
    slot: u32,
    index: u32,
}

/// The commands one connection has for other cores, sorted into batches.
///
/// Usage: add commands, take and send the batches one [`Fanout::round`] at a time, put each back
/// when it returns, read the outcomes, then reset.
#[derive(Debug)]
pub struct Fanout {
    cores: CoreCount,
    /// For each core, the batch that takes its next command.
    open: Vec<Option<u32>>,
    batches: Vec<Option<Box<Batch>>>,
    #[allow(clippy::vec_box, reason = "the boxes travel between cores as they are")]
    spare: Vec<Box<Batch>>,
    /// The memory held by `spare`. Cached: every request reads it, and `spare` grows with cores.
    spare_bytes: usize,
    budget: Arc<CopyBudget>,
    /// The current request's own budget, if it has one.
    own_budget: Option<Arc<CopyBudget>>,
    /// The traced request that commands are added for.
    pub context: Option<Context>,
    /// The keys that the pipeline writes, since the last reset.
    written: Vec<KeyHash>,
    /// The keys written conditionally in the current round.
    changing: Vec<KeyHash>,
    /// The keys that the current round may read from other nodes.
    reading: Vec<KeyHash>,
    /// The first slot of each round but the first.
    rounds: Vec<usize>,
    /// The cores that will most likely get commands: a guess, for speed.
    expected: RoughCores,
    /// A superset of the cores that got commands since the last reset.
    asked: RoughCores,
    /// See [`Batch::repeatable`].
    repeatable: u64,
    /// The slot of the last read that was repeated.
    repeated: Option<usize>,
}

impl Fanout {
    /// Creates a fanout without a memory limit.
    pub fn new(cores: CoreCount) -> Self {
        Self::within(cores, CopyBudget::of(Budget::unlimited()))
    }

    /// Creates a fanout whose batches charge copied values to `budget`.
    pub fn within(cores: CoreCount, budget: Arc<CopyBudget>) -> Self {
        Self {
            cores,
            open: vec![None; cores.get()],
            batches: Vec::new(),
            spare: Vec::new(),
            spare_bytes: 0,
            budget,
            own_budget: None,
            context: None,
            written: Vec::new(),
            changing: Vec::new(),
            reading: Vec::new(),
            rounds: Vec::new(),
            expected: RoughCores::default(),
            asked: RoughCores::default(),
            repeatable: 0,
            repeated: None,
        }
    }

    /// Allows only `bytes` of values to be copied until the next reset.
    pub fn limit_copies(&mut self, bytes: usize) {
        let budget = Arc::clone(self.budget.budget());
        self.own_budget = Some(CopyBudget::new(budget, bytes));
    }

    /// The fanout's memory use, excluding batches in flight and bytes charged to grants.
    pub fn held(&self) -> usize {
        let here = self.batches.iter().flatten();
        self.spare_bytes + here.map(|batch| batch.held()).sum::<usize>()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether an earlier write of this key on the same connection still waits: a read must not
    /// overtake it.
    #[inline]
    pub fn writes(&self, hash: KeyHash) -> bool {
        !self.written.is_empty() && self.written.contains(&hash)
    }

    /// Sets the cores that are likely to get commands.
    pub fn expect(&mut self, cores: RoughCores) {
        self.expected = cores;
    }

    /// Whether `core` gets commands anyway, so that one more is cheap. Once a command is added,
    /// this stays true until the reset. Otherwise a later read, served from a copy, could return an
    /// older value than a pending read of the same key.
    #[inline]
    pub fn asks(&self, core: CoreId) -> bool {
        self.expected.may_have(core) || self.asked.may_have(core)
    }

    pub fn batch_count(&self) -> usize {
        self.batches.len()
    }

    /// Adds the next command of a pipeline. Commands on one key are carried out in their order.
    ///
    /// A conditional write consults other nodes first, so later commands in its batch could
    /// overtake it. The next command on its key therefore starts a new round, unless it is also
    /// conditional: those are already serialised. So does a write after [a read that may
    /// wait](Fanout::note_waiting_read). The coordinator keeps the order after a plain write, but only
    /// within a batch, so a round has one batch for each core.
    pub fn add_next(&mut self, core: CoreId, command: &Command<'_>) -> CommandId {
        let hash = command.hash;
        let writes = !command.action.reads();
        let changes = matches!(command.action, Action::Change(..));
        let is_full = self.open[core.index()].is_none() && self.has_full_batch();
        if !changes && self.changing.contains(&hash)
            || writes && self.reading.contains(&hash)
            || is_full && !self.written.is_empty()
        {
            self.close_batches();
            self.changing.clear();
            self.reading.clear();
            self.rounds.push(self.batches.len());
        }
        if changes {
            self.changing.push(hash);
        }
        if writes {
            self.written.push(hash);
        }
        self.copy(core, command)
    }

    fn has_full_batch(&self) -> bool {
        let first = self.rounds.last().copied().unwrap_or(0);
        let mut round = self.batches[first..].iter().flatten();
        round.any(|batch| batch.len() == COMMANDS_PER_BATCH)
    }

    /// Notes that the read just added may wait for other nodes. It would then see a later write,
    /// because it can be put off, repeated at another owner, or answered from the local item.
    #[inline]
    pub fn note_waiting_read(&mut self, hash: KeyHash) {
        self.reading.push(hash);
    }

    /// The slots of the round that begins with `first`. Its batches are sent together; those of the
    /// next round once all have returned.
    pub fn round(&self, first: usize) -> Range<usize> {
        let next = self.rounds.iter().find(|&&next| next > first);
        first..next.copied().unwrap_or(self.batches.len())
    }

    /// Adds a command for the core that owns its key.
    pub fn ask(&mut self, command: Command<'_>) -> CommandId {
        self.copy(command.hash.partition().core(self.cores), &command)
    }

    /// Adds a command for `core`.
    pub fn add(&mut self, core: CoreId, command: Command<'_>) -> CommandId {
        self.copy(core, &command)
    }

    /// Adds a command, copying its key and, if small, its value.
    fn copy(&mut self, core: CoreId, command: &Command<'_>) -> CommandId {
        self.asked.add(core);
        let slot = match self.open[core.index()] {
            Some(slot) => slot,
            None => self.open_batch(core),
        };
        let Some(batch) = &mut self.batches[slot as usize] else {
            unreachable!("an open batch has not been taken")
        };
        let key = batch.arena.copy(command.key);
        let action = command.action.map(|value| batch.arena.add(value));
        let index = batch.commands.len();
        batch.commands.push(StoredCommand {
            hash: command.hash,
            key,
            action,
            consistency: command.consistency,
            forwarded: false,
            outcome: None,
        });
        if let Some(context) = self.context {
            batch.set_context(index, context);
        }
        if batch.commands.len() == COMMANDS_PER_BATCH {
            self.open[core.index()] = None;
        }
        let index = index as u32;
        CommandId { slot, index }
    }

    /// Requests a copy permit for this read, which must be the last command added.
    #[cold]
    pub fn want_copy(&mut self, id: CommandId) {
        if let Some(batch) = &mut self.batches[id.slot as usize] {
            batch.copies_wanted.push(id.index as usize);
        }
    }

    /// Takes the permits that came back, each with its read.
    pub fn take_permits(&mut self) -> Vec<(CommandId, CopyPermit)> {
        let mut all = Vec::new();
        for (slot, batch) in self.batches.iter_mut().enumerate() {
            let Some(batch) = batch else { continue };
            for (index, permit) in batch.permits.drain(..) {
                let (slot, index) = (slot as u32, index as u32);
                all.push((CommandId { slot, index }, permit));
            }
        }
        all
    }

    fn open_batch(&mut self, core: CoreId) -> u32 {
        let slot = self.batches.len() as u32;
        let budget = self.own_budget.as_ref().unwrap_or(&self.budget);
        let batch = match self.spare.pop() {
            Some(mut batch) => {
                self.spare_bytes -= batch.held();
                batch.target = core;
                batch.slot = slot;
                batch.grant.renew(budget);
                batch
            }
            None => Box::new(Batch {
                target: core,
                slot,
                arena: Arena::default(),
                commands: Vec::new(),
                asked: (0, 0),
                grant: CopyGrant::new(Arc::clone(budget)),
                repeatable: 0,
                contexts: Vec::new(),
                copies_wanted: Vec::new(),
                permits: Vec::new(),
                worked_ns: 0,
            }),
        };
        self.batches.push(Some(batch));
        self.open[core.index()] = Some(slot);
        slot
    }

    /// Closes the current round's batches to further commands.
    fn close_batches(&mut self) {
        let first = self.rounds.last().copied().unwrap_or(0);
        for batch in self.batches[first..].iter().flatten() {
            self.open[batch.target.index()] = None;
        }
    }

    /// Takes a batch to be sent: no command can be added to it any more.
    pub fn take(&mut self, slot: usize) -> Option<Box<Batch>> {
        let mut batch = self.batches.get_mut(slot)?.take()?;
        batch.asked = batch.arena.lengths();
        batch.repeatable = self.repeatable;
        let open = &mut self.open[batch.target.index()];
        if *open == Some(slot as u32) {
            *open = None;
        }
        Some(batch)
    }

    /// Takes back a batch that has returned.
    pub fn put_back(&mut self, batch: Box<Batch>) {
        let slot = batch.slot as usize;
        if let Some(place) = self.batches.get_mut(slot) {
            *place = Some(batch);
        }
    }

    /// The key and the outcome of a command whose batch has returned.
    pub fn outcome(&self, id: CommandId) -> Option<(&[u8], Outcome<ValueView<'_>>)> {
        let batch = self.batches.get(id.slot as usize)?.as_ref()?;
        let command = batch.commands.get(id.index as usize)?;
        let outcome = command.outcome?.map(|value| batch.arena.value(value));
        Some((batch.arena.bytes(command.key), outcome))
    }

    /// How far a command went from this core.
    pub fn via(&self, id: CommandId, from: CoreId) -> Via {
        let batch = self.batches.get(id.slot as usize);
        let Some(batch) = batch.and_then(Option::as_ref) else {
            return Via::Local;
        };
        let command = batch.commands.get(id.index as usize);
        batch.via(command.is_some_and(|command| command.forwarded), from)
    }

    /// The furthest that any command went.
    pub fn furthest(&self, from: CoreId) -> Via {
        let batches = self.batches.iter().flatten();
        let furthest = batches
            .map(|batch| batch.via(batch.commands.iter().any(|one| one.forwarded), from))
            .max();
        furthest.unwrap_or(Via::Local)
    }

    /// Has large reads give way while memory is crowded, because the caller will repeat them in its turn.
    /// That excludes keys which the pipeline writes: the second read would see a later write.
    pub fn allow_repeats(&mut self) {
        self.repeatable = !self
            .written
            .iter()
            .fold(0, |bits, &hash| bits | key_bit(hash));
    }

    /// Whether a read has found no memory for its value, and can be repeated.
    #[inline]
    pub fn may_repeat(&self, id: CommandId) -> bool {
        let batch = self.batches.get(id.slot as usize).and_then(Option::as_ref);
        batch.is_some_and(|batch| {
            let command = &batch.commands[id.index as usize];
            matches!(command.outcome, Some(Outcome::OverBudget))
                && command.is_plain_read()
                && !self.writes(command.hash)
        })
    }

    /// Adds a command again, in a batch after all others. [`Fanout::drop_repeated`] frees that.
    pub fn repeat(&mut self, id: CommandId) -> CommandId {
        let Some(batch) = self.batches[id.slot as usize].take() else {
            return id;
        };
        self.repeatable = 0;
        let again = self.copy(batch.target, &batch.command(id.index as usize));
        self.repeated = Some(again.slot as usize);
        self.put_back(batch);
        again
    }

    pub fn drop_repeated(&mut self) {
        if let Some(slot) = self.repeated.take() {
            self.batches.truncate(slot);
        }
    }

    pub fn only_reads(&self) -> bool {
        let mut commands = self.batches.iter().flatten().flat_map(|it| &it.commands);
        commands.all(StoredCommand::is_plain_read)
    }

    /// The size of the values in the outcomes.
    pub fn found_bytes(&self) -> usize {
        let found = |batch: &Batch| {
            let shared = batch.arena.shared[batch.asked.1..].iter();
            batch.arena.bytes.len() - batch.asked.0 + shared.map(|it| it.len()).sum::<usize>()
        };
        self.batches.iter().flatten().map(|it| found(it)).sum()
    }

    /// Whether values were not copied because memory was over budget.
    pub fn is_over_budget(&self) -> bool {
        let batches = self.batches.iter().flatten();
        let mut commands = batches.flat_map(|batch| &batch.commands);
        commands.any(|command| matches!(command.outcome, Some(Outcome::OverBudget)))
    }

    /// Whether a write may have reached fewer owners than it needed.
    pub fn has_failed_write(&self) -> bool {
        let batches = self.batches.iter().flatten();
        batches.flat_map(|batch| &batch.commands).any(|command| {
            matches!(
                command.outcome,
                Some(Outcome::TooFewOwners { .. } | Outcome::Unknown)
            ) && !command.is_plain_read()
        })
    }

    /// Discards the outcomes and releases their budget, so that the batches can be resent.
    pub fn forget_outcomes(&mut self) {
        self.repeatable = 0;
        for batch in self.batches.iter_mut().flatten() {
            batch.forget_outcomes();
        }
    }

    /// Forgets all commands; keeps small batches for the next ones.
    pub fn reset(&mut self) {
        self.close_batches();
        self.own_budget = None;
        self.repeatable = 0;
        self.repeated = None;
        self.written.clear();
        self.changing.clear();
        self.reading.clear();
        self.rounds.clear();
        self.expected = RoughCores::default();
        self.asked = RoughCores::default();
        for mut batch in self.batches.drain(..).flatten() {
            batch.clear();
            let spare_bytes = self.spare_bytes + batch.held();
            let is_small =
                batch.arena.bytes.capacity() <= ARENA_BYTES_KEPT && spare_bytes <= SPARE_BYTES_MAX;
            if is_small && self.spare.len() < self.open.len() {
                self.spare_bytes = spare_bytes;
                self.spare.push(batch);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Change, Condition};

    /// A read from a copy could be older than an earlier read that is pending at the owner.
    #[test]
    fn a_core_once_asked_is_asked_until_the_reset_however_many_batches_that_takes() {
        let cores = CoreCount::new(2).unwrap();
        let mut fanout = Fanout::new(cores);
        let [one, other] = [0, 1].map(CoreId::new);
        let read = || Command {
            hash: KeyHash::of(b"k"),
            key: b"k",
            action: Action::Get,
            consistency: Consistency::One,
        };
        assert!(!fanout.asks(one));
        for _ in 0..COMMANDS_PER_BATCH {
            fanout.add(one, read());
            assert!(fanout.asks(one) && !fanout.asks(other));
        }
        // The batch is full, and others are expected.
        let mut expected = RoughCores::default();
        expected.add(other);
        fanout.expect(expected);
        assert!(fanout.asks(one) && fanout.asks(other));
        fanout.reset();
        assert!(!fanout.asks(one) && !fanout.asks(other));
    }

    #[test]
    fn what_follows_a_conditional_write_of_the_same_key_waits_until_that_is_done() {
        let mut fanout = Fanout::new(CoreCount::ONE);
        let add = |fanout: &mut Fanout, key: &'static [u8], action| {
            let hash = KeyHash::of(key);
            let command = Command {
                hash,
                key,
                action,
                consistency: Consistency::One,
            };
            fanout.add_next(CoreId::new(0), &command).slot
        };
        let change = || Action::Change(Condition::Any, Change::Delete);
        assert_eq!(add(&mut fanout, b"a", Action::Delete), 0);
        assert_eq!(add(&mut fanout, b"a", Action::Get), 0);
        assert_eq!(add(&mut fanout, b"a", change()), 0);
        assert_eq!(add(&mut fanout, b"a", change()), 0);
        assert_eq!(add(&mut fanout, b"b", Action::Get), 0);
        assert_eq!(add(&mut fanout, b"a", Action::Get), 1);
        assert_eq!(add(&mut fanout, b"a", Action::Get), 1);
        assert!(fanout.writes(KeyHash::of(b"a")) && !fanout.writes(KeyHash::of(b"b")));
        assert_eq!((fanout.round(0), fanout.round(1)), (0..1, 1..2));
    }

    #[test]
    fn what_is_kept_between_requests_does_not_grow_with_cores() {
        let key = [b'k'; 8 << 10];
        for cores in [2, 64, 1024].map(|count| CoreCount::new(count).unwrap()) {
            let mut fanout = Fanout::new(cores);
            // The second time, spare batches are used.
            for _ in 0..2 {
                for core in cores.cores() {
                    let read = Command {
                        hash: KeyHash(0),
                        key: &key,
                        action: Action::Get,
                        consistency: Consistency::One,
                    };
                    fanout.add(core, read);
                }
                assert_eq!(fanout.batch_count(), cores.get());
                fanout.reset();
                let kept: usize = fanout.spare.iter().map(|batch| batch.held()).sum();
                assert_eq!(fanout.held(), kept);
                assert!((1..=SPARE_BYTES_MAX).contains(&kept), "{kept}");
            }
        }
    }
}
