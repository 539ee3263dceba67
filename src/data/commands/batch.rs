//! Batches of commands sent between the cores of a node.
//!
//! A [`Batch`] carries the commands of one pipeline or client batch to another core, with keys and
//! values copied into one arena. That takes one message, one wake-up and no allocation per command.
//! The owning core fills in the outcomes asynchronously and sends the same box back once all are
//! set. The sender groups commands into batches and looks up each outcome by [`CommandId`]: a job in a
//! [`Fanout`], whose batches all leave at once, and a pipeline in a [`Schedule`](super::Schedule).
//!
//! Everything here is plain data; `node` sends the boxes. Bounds: a batch holds at most
//! [`COMMANDS_PER_BATCH`] commands, and copies values out only as far as its [`CopyGrant`] goes. What
//! does not fit is answered with [`Outcome::OverRequestLimit`] or [`Outcome::OverBudget`].

mod put_off;
mod sharing;
mod sightings;

pub use sharing::Sharing;
pub use sightings::Sighting;

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::BatchPool;
use super::chunks::{Chunk, Chunks, Slice};
use super::waypoints::{Met, RoughKeys, Waypoint};
use super::{AnswerQuery, Change, Found, Transact};
use super::{Command, Consistency, KeyAction, LeaseAsk, LeaseToken, Outcome, Via};
use crate::budget::{Budget, CopyBudget, CopyGrant, OverBudget};
use crate::clock::Version;
use crate::collections::Rope;
use crate::hash::{CoreCount, CoreId, KeyHash};
use crate::store::{Arrival, CopyPermit, ValueIn, ValueView};
use crate::trace_context::Context;

/// Maximum commands per batch: few enough not to stall the owner's event loop, and enough to
/// amortise a wake-up.
pub const COMMANDS_PER_BATCH: usize = 256;

/// A batch of up to so many commands and bytes is small.
const SMALL_COMMANDS_MAX: usize = 8;
const SMALL_ARENA_BYTES_MAX: usize = 4 << 10;

/// From this length on, a value gets an allocation of its own. The frames to other owners then refer to it, and the
/// arena stays small enough to be reused.
const REFERRED_BYTES_MIN: usize = 2 << 10;

/// Keys and values: small ones copied, large ones by reference.
#[derive(Debug, Default)]
struct Arena {
    bytes: Vec<u8>,
    shared: Vec<Arc<[u8]>>,
    /// These two are only in outcomes.
    snapshots: Vec<Rope>,
    chunks: Chunks,
}

#[derive(Clone, Copy, Debug)]
enum Value {
    Copied(Span),
    Shared(usize),
    Snapshot(usize),
    Chunked(Slice),
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    end: usize,
}

impl Arena {
    #[inline(always)]
    fn copy(&mut self, bytes: &[u8]) -> Span {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        let end = self.bytes.len();
        Span { start, end }
    }

    /// Copies the value that one of so many `commands` has found.
    #[inline(always)]
    fn copy_found(&mut self, value: &[u8], commands: usize) -> Value {
        match Chunks::suit_batch(value, &self.bytes, commands) {
            true => Value::Chunked(self.chunks.copy(value)),
            false => Value::Copied(self.copy(value)),
        }
    }

    /// Copies a small value, and shares a large one.
    #[inline]
    fn add(&mut self, value: &ValueIn<'_>) -> Value {
        match value {
            ValueIn::Bytes(bytes) if bytes.len() < REFERRED_BYTES_MIN => {
                Value::Copied(self.copy(bytes))
            }
            large => self.refer(large.to_shared()),
        }
    }

    fn refer(&mut self, value: Arc<[u8]>) -> Value {
        self.shared.push(value);
        Value::Shared(self.shared.len() - 1)
    }

    #[inline]
    fn bytes(&self, Span { start, end }: Span) -> &[u8] {
        &self.bytes[start..end]
    }

    #[inline]
    fn value(&self, value: Value) -> ValueView<'_> {
        match value {
            Value::Copied(span) => ValueView::Bytes(self.bytes(span)),
            Value::Shared(index) => ValueView::Shared(&self.shared[index]),
            Value::Snapshot(index) => ValueView::Rope(&self.snapshots[index]),
            Value::Chunked(slice) => ValueView::Bytes(self.chunks.bytes(slice)),
        }
    }

    #[inline]
    fn value_in(&self, value: Value) -> ValueIn<'_> {
        match value {
            Value::Copied(span) => ValueIn::Bytes(self.bytes(span)),
            Value::Shared(index) => ValueIn::Shared(Arc::clone(&self.shared[index])),
            Value::Snapshot(_) | Value::Chunked(_) => unreachable!("only outcomes have these"),
        }
    }

    /// Goes back to earlier [`Arena::lengths`].
    fn truncate(&mut self, (bytes, shared): (usize, usize)) {
        self.bytes.truncate(bytes);
        self.shared.truncate(shared);
        self.snapshots.clear();
        self.chunks.clear();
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
    /// Whether it is a read that has found no memory, and that its sender will repeat.
    is_postponed: bool,
    /// Whether it is a link, which its schedule sends again if it is put off.
    is_link: bool,
    /// Of a read.
    arrival: Arrival,
    outcome: Option<Outcome<Value>>,
}

impl StoredCommand {
    #[inline]
    fn is_plain_read(&self) -> bool {
        self.action.is_plain_read()
    }

    fn is_over_budget(&self) -> bool {
        matches!(self.outcome, Some(Outcome::OverBudget))
    }
}

/// What a command does, without its values.
#[derive(Clone, Copy, Debug)]
pub enum KeyUse<'a> {
    Read,
    PlainWrite,
    Change,
    Transaction(&'a dyn Transact),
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
    pub(super) target: CoreId,
    /// Where its sender puts it back.
    pub(super) slot: u64,
    arena: Arena,
    commands: Vec<StoredCommand>,
    /// The arena's lengths before any outcome was added.
    asked: (usize, usize),
    pub(super) grant: CopyGrant,
    /// Whether its sender repeats reads after a wait for memory, except those of the keys that it overwrites.
    is_repeated: bool,
    overwritten: RoughKeys,
    /// Which commands belong to traced requests.
    contexts: Vec<(Range<usize>, Context)>,
    /// The reads for which the sender requests a copy permit.
    copies_wanted: Vec<usize>,
    /// The permits granted, by command index.
    permits: Vec<(usize, CopyPermit)>,
    /// What its writes carry, if they overtake other requests.
    pub waypoint: Option<Waypoint>,
    /// The [connection](Waypoint::connection) whose waypoints its replies need not wait for; 0 for none.
    pub connection: usize,
    /// On its way out, waypoints that are known to be passed. On its way back, the open ones that it has met.
    pub met: Vec<Met>,
    /// On its way back, the keys that its core wants written without waypoints.
    pub strict_keys: Option<RoughKeys>,
    /// For measuring only: how long other cores and nodes have worked on it.
    pub worked_ns: u64,
    /// For measuring only: its slot in the coordinator, if it has waited for other nodes.
    pub held_in: usize,
}

impl<V> From<OverBudget> for Outcome<V> {
    fn from(over: OverBudget) -> Self {
        match over {
            OverBudget::Request => Self::OverRequestLimit,
            OverBudget::Node => Self::OverBudget,
        }
    }
}

impl Batch {
    /// An empty batch. It has room for one command, because most get no more.
    #[cold]
    pub(super) fn new(budget: &Arc<CopyBudget>) -> Box<Self> {
        Box::new(Self {
            target: CoreId::new(0),
            slot: 0,
            arena: Arena::default(),
            commands: Vec::with_capacity(1),
            asked: (0, 0),
            grant: CopyGrant::new(Arc::clone(budget)),
            is_repeated: false,
            overwritten: RoughKeys::NONE,
            contexts: Vec::new(),
            copies_wanted: Vec::new(),
            permits: Vec::new(),
            waypoint: None,
            connection: 0,
            met: Vec::new(),
            strict_keys: None,
            worked_ns: 0,
            held_in: 0,
        })
    }

    /// The core that owns the keys.
    #[inline]
    pub fn target(&self) -> CoreId {
        self.target
    }

    #[inline]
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
    #[inline(always)]
    pub fn command(&self, index: usize) -> Command<'_> {
        let command = &self.commands[index];
        Command {
            hash: command.hash,
            key: self.arena.bytes(command.key),
            action: command.action.map(|value| self.arena.value_in(*value)),
            consistency: command.consistency,
        }
    }

    #[inline]
    pub fn hash(&self, index: usize) -> KeyHash {
        self.commands[index].hash
    }

    #[inline]
    pub fn is_plain_read(&self, index: usize) -> bool {
        self.commands[index].is_plain_read()
    }

    /// The request of a query. Any other command has an empty one.
    #[inline]
    pub fn query(&self, index: usize) -> &[u8] {
        match self.commands[index].action {
            KeyAction::Query(request) => self.arena.value(request).bytes(),
            _ => &[],
        }
    }

    /// How a command uses its key.
    #[inline]
    pub fn use_of(&self, index: usize) -> KeyUse<'_> {
        match &self.commands[index].action {
            KeyAction::Get | KeyAction::Query(_) | KeyAction::Lease(_) => KeyUse::Read,
            KeyAction::Put { .. } | KeyAction::Delete => KeyUse::PlainWrite,
            KeyAction::Change(_, Change::Transaction(it)) => KeyUse::Transaction(&**it),
            KeyAction::Change(..) => KeyUse::Change,
        }
    }

    /// The highest version that a command's outcome may show.
    #[inline]
    pub fn shown_version(&self, index: usize) -> Version {
        match &self.commands[index].outcome {
            Some(Outcome::Found(found) | Outcome::Computed(found)) => found.version,
            Some(
                Outcome::Counted { version, .. }
                | Outcome::Stored(version)
                | Outcome::Deleted(version),
            ) => *version,
            _ => Version::MAX,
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
        self.commands[index].arrival = Arrival::UNKNOWN;
    }

    #[inline]
    pub fn found_version(&self, index: usize) -> Option<Version> {
        match &self.commands[index].outcome {
            Some(Outcome::Found(found) | Outcome::Computed(found)) => Some(found.version),
            _ => None,
        }
    }

    /// [`Batch::finish`] for an outcome that may have a rope. That stays on its core, so a query is
    /// answered here.
    #[inline(always)]
    pub fn finish_read(
        &mut self,
        index: usize,
        outcome: Outcome<ValueView<'_>>,
        answer: AnswerQuery,
    ) {
        match outcome {
            // The usual hit is too small for any budget.
            Outcome::Found(Found {
                value: ValueView::Bytes(bytes),
                attributes: None,
                version,
                origin,
                expires_at,
            }) if self.grant.take_free(bytes.len()) => {
                let (value, attributes) = (self.arena.copy_found(bytes, self.commands.len()), None);
                self.commands[index].outcome = Some(Outcome::Found(Found {
                    value,
                    attributes,
                    version,
                    origin,
                    expires_at,
                }));
            }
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
        let mut snapshot = None;
        match answer(
            request.bytes(),
            command.key,
            found.present(),
            Some(&mut snapshot),
        ) {
            _ if let Some(snapshot) = snapshot => self.finish_with_snapshot(index, found, snapshot),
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

    /// A snapshot counts as a copy, which it becomes if its key is overwritten.
    fn finish_with_snapshot(&mut self, index: usize, found: Found<ValueView<'_>>, snapshot: Rope) {
        let can_wait = self.is_repeated && !self.overwritten.may_have(self.commands[index].hash);
        let paid = match can_wait && self.grant.is_crowded_for(snapshot.size()) {
            true => Err(OverBudget::Node),
            false => self.grant.ask(snapshot.size()),
        };
        self.finish(
            index,
            paid.map_or_else(Outcome::from, |()| Outcome::Computed(found)),
        );
        if let Some(Outcome::Computed(found)) = &mut self.commands[index].outcome {
            found.value = Value::Snapshot(self.arena.snapshots.len());
            self.arena.snapshots.push(snapshot);
        }
    }

    /// Sets the outcome of a command. A small value is copied, a large one shared.
    pub fn finish(&mut self, index: usize, outcome: Outcome<ValueView<'_>>) {
        if matches!(outcome, Outcome::PutOff) {
            return self.put_off(index);
        }
        let (arena, grant) = (&mut self.arena, &mut self.grant);
        let (command, commands) = (&self.commands[index], self.commands.len());
        let can_wait = || {
            command.is_plain_read() && self.is_repeated && !self.overwritten.may_have(command.hash)
        };
        let outcome = outcome.try_map(
            #[inline(always)]
            |value| match value {
                ValueView::Shared(bytes) => Ok(arena.refer(Arc::clone(bytes))),
                value if can_wait() && grant.is_crowded_for(value.bytes().len()) => {
                    Err(OverBudget::Node)
                }
                value => {
                    grant.ask(value.bytes().len())?;
                    Ok(arena.copy_found(value.bytes(), commands))
                }
            },
        );
        self.commands[index].outcome = Some(outcome.unwrap_or_else(Outcome::from));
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
    /// `before` derives its version from that one's.
    pub fn finish_before(
        &mut self,
        index: usize,
        next: usize,
        before: impl FnOnce(Version) -> Version,
    ) {
        self.commands[index].outcome = match self.commands[next].outcome {
            Some(Outcome::Stored(version) | Outcome::Deleted(version)) => {
                Some(match self.commands[index].action {
                    KeyAction::Delete => Outcome::Deleted(before(version)),
                    _ => Outcome::Stored(before(version)),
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

    /// Adds a command, copying its key and, if small, its value.
    #[inline(always)]
    pub(super) fn push(&mut self, command: &Command<'_>, context: Option<Context>) -> CommandId {
        let key = self.arena.copy(command.key);
        let action = command.action.map(|value| self.arena.add(value));
        let index = self.commands.len();
        self.commands.push(StoredCommand {
            hash: command.hash,
            key,
            action,
            consistency: command.consistency,
            forwarded: false,
            is_postponed: false,
            is_link: false,
            arrival: Arrival::UNKNOWN,
            outcome: None,
        });
        if let Some(context) = context {
            self.set_context(index, context);
        }
        let (slot, index) = (self.slot, index as u32);
        CommandId { slot, index }
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.len() == COMMANDS_PER_BATCH
    }

    /// Ends the adding of commands. If its sender `repeats` reads, large ones give way while memory is
    /// crowded. That excludes keys which the batch writes after a read: the second read would see that write.
    #[inline]
    pub(super) fn close(&mut self, repeats: bool) {
        self.asked = self.arena.lengths();
        let (mut read, mut overwritten) = (RoughKeys::NONE, RoughKeys::NONE);
        for command in &self.commands {
            if command.is_plain_read() {
                read = read.with(RoughKeys::of(command.hash));
            } else if read.may_have(command.hash) {
                overwritten = overwritten.with(RoughKeys::of(command.hash));
            }
        }
        (self.is_repeated, self.overwritten) = (repeats, overwritten);
    }

    /// The size of the large values that it carries by reference, from number `first` on.
    #[inline]
    pub fn shared_bytes(&self, first: usize) -> usize {
        self.arena.shared[first..].iter().map(|it| it.len()).sum()
    }

    #[inline]
    pub(super) fn shared_count(&self) -> usize {
        self.arena.shared.len()
    }

    /// Requests a copy permit for a read.
    pub fn want_copy(&mut self, index: usize) {
        self.copies_wanted.push(index);
    }

    #[inline]
    pub fn has_permits(&self) -> bool {
        !self.permits.is_empty()
    }

    /// Takes the permits that came back, each with the index of its read.
    #[inline]
    pub fn take_permits(&mut self) -> Vec<(usize, CopyPermit)> {
        std::mem::take(&mut self.permits)
    }

    /// Whether a command has its outcome. In a batch that is sent again, it does not run again.
    #[inline]
    pub fn is_finished(&self, index: usize) -> bool {
        self.commands[index].outcome.is_some()
    }

    /// The key and the outcome of a command.
    #[inline(always)]
    pub fn outcome(&self, index: usize) -> Option<(&[u8], Outcome<ValueView<'_>>)> {
        let command = self.commands.get(index)?;
        let outcome = command.outcome?.map(|value| self.arena.value(value));
        Some((self.arena.bytes(command.key), outcome))
    }

    /// Where the value is that a read has found, if its response can refer to it.
    #[inline]
    pub(super) fn chunked(&self, index: usize) -> Option<(&Chunk, Range<usize>)> {
        match self.commands[index].outcome {
            Some(Outcome::Found(Found {
                value: Value::Chunked(slice),
                ..
            })) => Some(self.arena.chunks.get(slice)),
            _ => None,
        }
    }

    /// Whether a write may have reached fewer owners than it needed.
    #[inline]
    pub fn has_failed_write(&self) -> bool {
        self.commands.iter().any(|command| {
            command.outcome.as_ref().is_some_and(Outcome::lacks_owners) && !command.is_plain_read()
        })
    }

    /// The commands that have failed for lack of owners.
    #[inline]
    pub fn failures(&self) -> impl Iterator<Item = usize> {
        let commands = self.commands.iter().enumerate();
        commands.filter_map(|(index, it)| it.outcome.as_ref()?.lacks_owners().then_some(index))
    }

    /// Postpones the reads that have found no memory, and whose keys the batch does not write later. Those
    /// whose key `is_urgent` lose their outcomes instead, once: the batch is then to be sent again.
    pub(super) fn postpone_reads(&mut self, is_urgent: impl Fn(KeyHash) -> bool) -> Postponed {
        let commands = &mut self.commands;
        if !commands.iter().any(StoredCommand::is_over_budget) {
            return Postponed::Reads(0);
        }

        let may_repeat = |&index: &usize| {
            let read = &commands[index];
            let writes = |it: &StoredCommand| it.hash == read.hash && !it.is_plain_read();
            read.is_over_budget() && !commands[index..].iter().any(writes)
        };
        let (urgent, later): (Vec<_>, Vec<_>) = (0..commands.len())
            .filter(may_repeat)
            .partition(|&index| is_urgent(commands[index].hash));
        if !urgent.is_empty() && std::mem::take(&mut self.is_repeated) {
            for index in urgent {
                commands[index].outcome = None;
            }
            return Postponed::Batch;
        }
        for &index in &later {
            commands[index].is_postponed = true;
        }
        Postponed::Reads(later.len())
    }

    #[inline]
    pub(super) fn is_postponed(&self, index: usize) -> bool {
        self.commands[index].is_postponed
    }

    /// How far one of its commands went from the core that sent it.
    #[inline]
    pub(super) fn via_of(&self, index: usize, from: CoreId) -> Via {
        self.via(self.commands[index].forwarded, from)
    }

    #[inline]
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

    #[inline]
    pub(super) fn clear(&mut self) {
        (self.waypoint, self.connection) = (None, 0);
        self.met.clear();
        self.commands.clear();
        self.contexts.clear();
        self.copies_wanted.clear();
        self.permits.clear();
        self.arena.truncate((0, 0));
        self.grant.release();
    }

    /// Frees the room that its copies have not used, unless there is memory to spare. No grant covers that, so
    /// connections could hold all the memory that their next responses wait for.
    #[inline]
    pub(super) fn trim(&mut self) {
        let Arena { bytes, chunks, .. } = &mut self.arena;
        if self.grant.taken() > 0
            && !self
                .grant
                .budget()
                .is_roomy_with(bytes.capacity() - bytes.len() + chunks.held - chunks.len)
        {
            bytes.shrink_to_fit();
            chunks.trim();
        }
    }

    /// The batch's memory use, excluding bytes charged to its grant.
    #[inline]
    pub(super) fn held(&self) -> usize {
        (self.arena.bytes.capacity() + self.arena.chunks.held).saturating_sub(self.grant.taken())
            + self.commands.capacity() * size_of::<StoredCommand>()
            + self.contexts.capacity() * size_of::<(Range<usize>, Context)>()
    }
}

/// What has to be repeated of a batch that has returned.
pub(super) enum Postponed {
    /// So many reads, each when its response is due.
    Reads(usize),
    /// Its commands without an outcome, at once.
    Batch,
}

/// Names a command, to find its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId {
    pub(super) slot: u64,
    pub(super) index: u32,
}

/// The commands of one step of a job, sorted into batches.
///
/// Usage: add commands, take and send all batches, put each back when it returns, read the outcomes,
/// then reset.
#[derive(Debug)]
pub struct Fanout {
    pub(super) cores: CoreCount,
    /// For each core, the batch that takes its next command.
    open: Vec<Option<u32>>,
    batches: Vec<Option<Box<Batch>>>,
    pub(super) pool: Rc<BatchPool>,
    /// The current request's own budget, if it has one.
    own_budget: Option<Arc<CopyBudget>>,
    /// The traced request that commands are added for.
    pub context: Option<Context>,
    /// See [`Fanout::allow_repeats`].
    repeats: bool,
    /// What the job's writes carry.
    pub waypoint: Option<Waypoint>,
    /// The open waypoints that its steps have met.
    pub met: Vec<Met>,
    /// Those that have put off the transaction of this step, and are passed by now.
    pub passed: Vec<Met>,
}

impl Fanout {
    /// Creates a fanout without a memory limit.
    pub fn new(cores: CoreCount) -> Self {
        Self::within(cores, BatchPool::new(Budget::unlimited()))
    }

    /// Creates a fanout with the batches and the budget of `pool`.
    pub fn within(cores: CoreCount, pool: Rc<BatchPool>) -> Self {
        Self {
            cores,
            open: vec![None; cores.get()],
            batches: Vec::new(),
            pool,
            own_budget: None,
            context: None,
            repeats: false,
            waypoint: None,
            met: Vec::new(),
            passed: Vec::new(),
        }
    }

    /// Why there is no room for a response of `bytes` beside the copied values.
    pub fn refusal(&self, bytes: usize) -> OverBudget {
        let copied = self.batches.iter().flatten().map(|it| it.grant.taken());
        self.pool.budget().refusal(copied.sum::<usize>() + bytes)
    }

    /// Allows only `bytes` of values to be copied until the next reset.
    pub fn limit_copies(&mut self, bytes: usize) {
        let budget = Arc::clone(self.pool.budget());
        self.own_budget = Some(CopyBudget::new(budget, bytes));
    }

    /// The fanout's memory use, excluding batches in flight and bytes charged to grants.
    #[inline]
    pub fn held(&self) -> usize {
        let here = self.batches.iter().flatten();
        here.map(|batch| batch.held()).sum()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn batch_count(&self) -> usize {
        self.batches.len()
    }

    /// Adds a command for the core that owns its key.
    pub fn ask(&mut self, command: Command<'_>) -> CommandId {
        self.add(self.core_of(command.hash), command)
    }

    #[inline]
    pub fn core_of(&self, hash: KeyHash) -> CoreId {
        hash.partition().core(self.cores)
    }

    /// Adds a command for `core`.
    pub fn add(&mut self, core: CoreId, command: Command<'_>) -> CommandId {
        let slot = *self.open[core.index()].get_or_insert_with(|| {
            let slot = self.batches.len() as u32;
            let mut batch = self.pool.take(core, slot.into());
            if let Some(budget) = &self.own_budget {
                batch.grant.renew(budget);
            }
            self.batches.push(Some(batch));
            slot
        });
        let Some(batch) = &mut self.batches[slot as usize] else {
            unreachable!("an open batch has not been taken")
        };
        let id = batch.push(&command, self.context);
        if batch.is_full() {
            self.open[core.index()] = None;
        }
        id
    }

    /// Takes a batch to be sent: no command can be added to it any more.
    pub fn take(&mut self, slot: usize) -> Option<Box<Batch>> {
        let mut batch = self.batches.get_mut(slot)?.take()?;
        batch.close(self.repeats);
        if let Some(waypoint) = &self.waypoint {
            (batch.waypoint, batch.connection) = (Some(waypoint.clone()), waypoint.connection());
        }
        batch.met.append(&mut self.passed);
        self.open[batch.target.index()].take_if(|open| *open as usize == slot);
        Some(batch)
    }

    /// Takes back a batch that has returned.
    pub fn put_back(&mut self, mut batch: Box<Batch>) {
        self.met.append(&mut batch.met);
        let slot = batch.slot as usize;
        if let Some(place) = self.batches.get_mut(slot) {
            *place = Some(batch);
        }
    }

    /// A command whose batch is here.
    pub fn command(&self, id: CommandId) -> Option<Command<'_>> {
        let batch = self.batches.get(id.slot as usize)?.as_ref()?;
        Some(batch.command(id.index as usize))
    }

    /// The key and the outcome of a command whose batch has returned.
    pub fn outcome(&self, id: CommandId) -> Option<(&[u8], Outcome<ValueView<'_>>)> {
        let batch = self.batches.get(id.slot as usize)?.as_ref()?;
        batch.outcome(id.index as usize)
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
    pub fn allow_repeats(&mut self) {
        self.repeats = true;
    }

    fn commands(&self) -> impl Iterator<Item = &StoredCommand> {
        self.batches.iter().flatten().flat_map(|it| &it.commands)
    }

    /// The stored key of each command.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let batches = self.batches.iter().flatten();
        batches.flat_map(|batch| batch.commands.iter().map(|it| batch.arena.bytes(it.key)))
    }

    /// The key of each command.
    pub fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        self.commands().map(|command| command.hash)
    }

    pub fn only_reads(&self) -> bool {
        self.commands().all(StoredCommand::is_plain_read)
    }

    pub fn has_change(&self) -> bool {
        (self.commands()).any(|it| matches!(it.action, KeyAction::Change(..)))
    }

    /// The size of the values in the outcomes.
    pub fn found_bytes(&self) -> usize {
        let found = |batch: &Batch| {
            batch.arena.bytes.len() + batch.arena.chunks.len - batch.asked.0
                + batch.shared_bytes(batch.asked.1)
        };
        self.batches.iter().flatten().map(|it| found(it)).sum()
    }

    /// Leaves an empty fanout in its place.
    #[must_use]
    pub fn take_commands(&mut self) -> Self {
        let mut empty = Self::within(self.cores, Rc::clone(&self.pool));
        (empty.context, empty.waypoint) = (self.context, self.waypoint.clone());
        empty.met = std::mem::take(&mut self.met);
        std::mem::replace(self, empty)
    }

    /// Gives the commands other outcomes, in the order of [`Fanout::keys`].
    pub fn replace_outcomes<'a>(
        &mut self,
        mut outcomes: impl Iterator<Item = Outcome<ValueView<'a>>>,
    ) {
        for batch in self.batches.iter_mut().flatten() {
            batch.forget_outcomes();
            batch.is_repeated = false;
            for (index, outcome) in (0..batch.len()).zip(&mut outcomes) {
                batch.finish(index, outcome);
            }
        }
    }

    /// Whether values were not copied because memory was over budget.
    pub fn is_over_budget(&self) -> bool {
        self.commands().any(StoredCommand::is_over_budget)
    }

    /// Whether a write may have reached fewer owners than it needed.
    pub fn has_failed_write(&self) -> bool {
        let mut batches = self.batches.iter().flatten();
        batches.any(|batch| batch.has_failed_write())
    }

    /// Discards the outcomes and releases their budget, so that the batches can be resent.
    pub fn forget_outcomes(&mut self) {
        self.repeats = false;
        for batch in self.batches.iter_mut().flatten() {
            batch.forget_outcomes();
        }
    }

    /// Forgets all commands, and returns their batches to the pool.
    pub fn reset(&mut self) {
        self.own_budget = None;
        self.repeats = false;
        for batch in self.batches.drain(..).flatten() {
            self.open[batch.target.index()] = None;
            self.pool.keep(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_of_kilobytes_is_copied_once_and_then_shared() {
        let (mut arena, bytes) = (Arena::default(), [7; REFERRED_BYTES_MIN]);
        let [small, large] = [&bytes[1..], &bytes].map(|it| arena.add(&ValueIn::Bytes(it)));
        assert!(matches!(arena.value_in(small), ValueIn::Bytes(it) if it == &bytes[1..]));
        assert!(matches!(arena.value_in(large), ValueIn::Shared(it) if *it == bytes));
        assert_eq!(arena.bytes.len(), bytes.len() - 1);
    }
}
