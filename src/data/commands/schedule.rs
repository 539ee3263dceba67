//! Decides when each request of a connection may start.
//!
//! A request names its keys, and waits only for the earlier requests that use one of them. Reads do not
//! wait for reads. So a pipeline takes as long as its longest chain on one key.
//!
//! What starts and ends as a whole is an *entry*: a [`Batch`] of commands for one core, or a job. A
//! command joins the batch of the command before it on its key, because the coordinator keeps the order of
//! the two. If that batch has left, it joins a batch that follows that one, with others that wait for the same.
//!
//! ```text
//!  INCR a   INCR b   PTTL a   DEL a b   GET c   GET a
//!
//!  batch: INCR a, INCR b, PTTL a, GET c ──► job: DEL a b ──► batch: GET a
//! ```
//!
//! A write also waits for its *leaders*: the earlier entries of a lower [rank](super::order). Every
//! deletion waits for plain writes too, within [a limit](deletions). A read waits for attempts to take [locks].
//!
//! A job also learns when it has its *turn*, because all earlier entries have ended. It can wait for
//! that. An entry only ever waits for earlier ones, so no two wait for each other.

mod chains;
mod checks;
mod deletions;
mod leaders;
mod locks;
mod lone;

pub use lone::Packed;

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::batch::Postponed;
use super::chunks::Chunk;
use super::claims::{Claim, Claims};
use super::order::{Order, Rank, Ranks};
use super::{Batch, BatchPool, Command, CommandId, Fanout, Outcome, Via};
use crate::hash::{CoreCount, CoreId, KeyHash, RoughCores};
use crate::store::ValueView;
use crate::trace_context::Context;
use deletions::Deletions;
use leaders::{Leader, Leaders};
use locks::AWAITED_BY_READS;

/// An idle schedule keeps room for so many entries.
const ENTRIES_KEPT: usize = 64;
/// At most so many jobs run as one. They hold a core together.
const SHARED_JOBS_MAX: usize = 128;

/// The number of an entry. Later ones have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(u64);

impl CommandId {
    /// For a command of a schedule: its batch, or its [link](chains).
    #[inline]
    pub fn entry(self) -> EntryId {
        EntryId(self.slot)
    }
}

/// How a request uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It does not wait for other reads.
    Read,

    Write,
}

/// What a job names, so that other requests can overlap it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Footprint {
    Keys(Vec<KeyHash>, Access),
    /// It may write these keys in its turn, or an earlier job of this kind does that for it. See [`Schedule::company`].
    Shared(Vec<KeyHash>),
    /// It may use any key in its turn, so all later requests wait for it. It may be shared in the same way.
    AnyKey {
        is_shared: bool,
    },
    /// It publishes, after all earlier requests but those that do the same.
    Message,
    /// It does a chore for the request before it, and holds up no other.
    Chore,
}

impl Footprint {
    /// Whether all its keys belong to one core.
    pub fn is_on(&self, core: CoreId, cores: CoreCount) -> bool {
        match self {
            Self::Keys(keys, _) | Self::Shared(keys) => {
                keys.iter().all(|it| it.partition().core(cores) == core)
            }
            Self::AnyKey { .. } | Self::Message | Self::Chore => cores == CoreCount::ONE,
        }
    }
}

/// What may begin.
#[derive(Debug)]
pub enum Start {
    /// To be sent to its core, and [put back](Schedule::put_back).
    Batch(Box<Batch>),
    /// To be run, and [ended](Schedule::end_job). A [link](chains) has returned, and may just be [ended](Schedule::end_link).
    Job(EntryId),
    /// All requests before a link have ended, except those on its key.
    KeyTurn(EntryId),
    /// A [check](checks) is due. It is [ended](Schedule::end_job) like a job.
    Check(EntryId),
    /// A job that has started has its turn.
    Turn(EntryId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Started,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Batch,
    Job,
    Message,
    /// See [`checks`].
    Check,
    /// It ends as soon as some leaders have, so that each write after them waits for one entry.
    Gate,
}

#[derive(Debug)]
struct Entry {
    kind: Kind,
    link: Option<chains::Link>,
    /// The ranks of its requests that others wait for.
    ranks: Ranks,
    /// The key of those requests, if they all have the same.
    leading_key: Option<KeyHash>,
    /// Whether it has a deletion of one key that waits for plain writes.
    has_deletion: bool,
    /// Whether it is a job that may be [shared](Footprint::Shared).
    is_shared: bool,
    stage: Stage,
    /// How many entries it still waits for.
    blockers: usize,
    /// The entries that wait for it.
    dependents: Vec<EntryId>,
    /// `None` while it is away, and once all its commands are answered.
    batch: Option<Box<Batch>>,
    /// How many of its commands still lack their response.
    unanswered: usize,
    /// Its part of [`Schedule::batch_bytes`] and of [`Schedule::value_bytes`].
    batch_bytes: usize,
    value_bytes: usize,
}

/// The requests of one connection that have not been answered yet. See the [module](self).
#[derive(Debug)]
pub struct Schedule {
    /// The order of the commands that are added next.
    pub order: Order,
    /// Whether other writes overtake their leaders.
    pub only_deletions_wait: bool,
    leaders: Leaders,
    deletions: Deletions,
    /// See [`locks`].
    waiting_locks: Vec<EntryId>,
    pool: Rc<BatchPool>,
    entries: VecDeque<Entry>,
    /// The number of the first of `entries`.
    first: u64,
    claims: Claims,
    /// The keys of [`checks`] that have no claims yet.
    unclaimed: VecDeque<(EntryId, KeyHash)>,
    /// The last job with a [`Footprint::AnyKey`], until it has ended.
    on_any_key: Option<EntryId>,
    /// For each core, the batch that takes the commands which wait for nothing.
    open: Vec<Option<EntryId>>,
    /// The entries that wait for nothing, and have not started.
    ready: VecDeque<EntryId>,
    /// The entries before this have ended.
    oldest: u64,
    /// The entries before this have been told of their turn, or need not be.
    next_turn: u64,
    /// The same for the claims before this, and their key's turn.
    next_key_turn: u64,
    links: usize,
    /// The entries before this have ended, or are messages.
    oldest_but_messages: u64,
    /// The entries that the request being added waits for.
    blockers: Vec<EntryId>,
    unanswered: usize,
    postponed: usize,
    batch_bytes: usize,
    value_bytes: usize,
    /// The cores that will most likely get commands: a guess, for speed.
    expected: RoughCores,
}

impl Schedule {
    /// An empty schedule with the cores and the pool of `fanout`.
    pub fn like(fanout: &Fanout) -> Self {
        Self {
            order: Order::default(),
            only_deletions_wait: false,
            leaders: Leaders::default(),
            deletions: Deletions::default(),
            waiting_locks: Vec::new(),
            pool: Rc::clone(&fanout.pool),
            entries: VecDeque::new(),
            first: 0,
            claims: Claims::default(),
            unclaimed: VecDeque::new(),
            on_any_key: None,
            open: vec![None; fanout.cores.get()],
            ready: VecDeque::new(),
            oldest: 0,
            next_turn: 0,
            next_key_turn: 0,
            links: 0,
            oldest_but_messages: 0,
            blockers: Vec::new(),

            unanswered: 0,
            postponed: 0,
            batch_bytes: 0,
            value_bytes: 0,
            expected: RoughCores::default(),
        }
    }

    /// Whether a request on this key has to go through the schedule, so as not to overtake another.
    /// That holds for two reads too: the later one must not return an older value from a copy.
    #[inline]
    pub fn uses(&self, hash: KeyHash) -> bool {
        !self.claims.is_empty() && self.is_claimed(hash)
    }

    /// Like [`Schedule::uses`], for a command that may write.
    #[inline]
    pub fn holds_up(&self, command: &Command<'_>) -> bool {
        let writes = || !command.action.reads();
        !self.claims.is_empty()
            && (self.is_claimed(command.hash)
                || writes() && self.has_leaders(self.awaited(self.order.of(command))))
            || !self.unclaimed.is_empty() && writes()
    }

    /// Whether two entries on a key have yet to end, and the last of them writes.
    pub fn is_busy_writing(&self, hash: KeyHash) -> bool {
        let mut open = self
            .claims
            .on(hash)
            .take_while(|it| !self.has_ended(it.1.entry));
        open.next().is_some_and(|it| it.1.access == Access::Write) && open.next().is_some()
    }

    /// The ranks that a write waits for.
    #[inline]
    fn awaited(&self, order: Order) -> Ranks {
        match order.rank {
            _ if self.only_deletions_wait && !order.deletes => Ranks::NONE,
            Rank::CompoundDeletion | Rank::DeletionInTransaction => {
                self.awaited_by_compound(order.rank)
            }
            rank => Ranks::below(rank),
        }
    }

    #[inline]
    fn has_leaders(&self, ranks: Ranks) -> bool {
        self.leaders.ranks().overlaps(ranks)
    }

    #[inline(never)]
    fn is_claimed(&self, hash: KeyHash) -> bool {
        let mut claims = self.claims.on(hash).map(|(_, claim)| claim.entry);
        self.on_any_key.is_some()
            || self.has_leaders(AWAITED_BY_READS)
            || claims.any(|id| !self.has_ended(id))
    }

    /// Sets the cores that are likely to get commands.
    #[inline]
    pub fn expect(&mut self, cores: RoughCores) {
        self.expected = cores;
    }

    /// Whether `core` gets commands anyway, so that one more is cheap.
    #[inline]
    pub fn asks(&self, core: CoreId) -> bool {
        self.expected.may_have(core) || matches!(self.open.get(core.index()), Some(Some(_)))
    }

    /// How many commands lack their response, or keys are claimed if those are more.
    #[inline]
    pub fn load(&self) -> usize {
        self.unanswered.max(self.claims.len())
    }

    /// Whether a read waits for memory. No request may be added before it is answered: its second
    /// attempt would see a later write.
    #[inline]
    pub fn has_postponed(&self) -> bool {
        self.postponed > 0
    }

    /// Its memory use, without bytes charged to grants and without [`Schedule::value_bytes`].
    #[inline]
    pub fn held(&self) -> usize {
        self.batch_bytes + self.claims.held()
    }

    /// The size of its commands.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.batch_bytes + self.value_bytes
    }

    /// The size of the large values that wait to be written.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Adds a command for `core`. One that `is_tentative` begins a [chain](chains), unless it joins one.
    pub fn add(
        &mut self,
        core: CoreId,
        command: &Command<'_>,
        context: Option<Context>,
        is_tentative: bool,
    ) -> CommandId {
        let (order, writes) = (self.order.of(command), !command.action.reads());
        if writes || is_tentative {
            self.claim_for_checks();
        }
        if writes && order.rank == Rank::Plain {
            self.precede_write(command.hash);
        }
        let awaited = match writes {
            true => self.awaited(order),
            false => AWAITED_BY_READS,
        };
        self.add_ranked(core, command, context, is_tentative, (order.rank, awaited))
    }

    #[inline(always)]
    fn add_ranked(
        &mut self,
        core: CoreId,
        command: &Command<'_>,
        context: Option<Context>,
        is_tentative: bool,
        (rank, awaited): (Rank, Ranks),
    ) -> CommandId {
        let reads = command.action.reads();
        let mut claim = Claim::of(command);
        self.blockers.clear();
        let newest = self.claims.on(claim.hash).next().map(|(at, it)| (at, *it));
        if newest.is_some() {
            self.find_blockers(claim.hash, claim.access);
        }
        let before = newest
            .map(|it| it.1.entry)
            .filter(|&it| self.blockers == [it]);
        let follows_leaders = self.has_leaders(awaited);
        let joined = before
            .map(|it| self.linked(it).map_or(it, CommandId::entry))
            .filter(|&batch| {
                self.takes_commands(batch)
                    && Some(batch) > self.on_any_key
                    && (!follows_leaders || self.is_behind_leaders(batch, claim.hash, awaited))
            });
        if follows_leaders && joined.is_none() {
            self.follow_leaders(awaited);
        }
        self.blockers.extend(self.on_any_key);
        claim.entry = match joined {
            Some(batch) => batch,
            None if self.blockers.is_empty() => self.open_batch(core),
            None => self.blocked_batch(core),
        };
        let before = joined.and(before).unwrap_or(claim.entry);
        // As a link, a leader on a busy key can share its batch with the writes that have to follow it. Those wait only
        // for the last link, so a read that may overtake other reads cannot be one.
        let follows_reads =
            |last: Claim| !reads || joined.is_some() || last.access == Access::Write;
        let leads = newest.is_some_and(|it| follows_reads(it.1)) && rank < Rank::Plain;
        let is_link = is_tentative || leads || before != claim.entry;
        let asked = self.push_command(claim.entry, command, context, is_link);
        self.count_compound(claim.entry, rank, awaited);
        if command.action.is_only_if_absent() {
            self.note_lock(claim.entry, claim.hash);
        }
        if follows_leaders && rank == Rank::Deletion && awaited.contains(Rank::Plain) {
            self.note_deletion(claim.entry);
        }
        if is_link {
            let link = self.push_link(claim.hash, asked, before);
            self.lead(link.entry(), rank, claim.access, Some(claim.hash));
            return link;
        }
        match newest.filter(|(_, newest)| newest.entry == claim.entry) {
            None => self.claims.push(claim),
            Some((position, _)) => {
                let merged = self.claims.at(position);
                merged.access = if reads { merged.access } else { Access::Write };
            }
        }
        self.lead(claim.entry, rank, claim.access, Some(claim.hash));
        asked
    }

    /// Has later writes of higher ranks wait for the entry of a request. `key` is that of a command.
    #[inline]
    fn lead(&mut self, id: EntryId, rank: Rank, access: Access, key: Option<KeyHash>) {
        match (rank, access) {
            (Rank::Deletion, _) | (Rank::Plain, Access::Read) => return,
            (Rank::Plain, Access::Write) => self.deletions.note_write(),
            _ => {}
        }
        let entry = self.entry_mut(id);
        if entry.leading_key != key {
            entry.leading_key = key.filter(|_| entry.ranks == Ranks::NONE);
        }
        if !entry.ranks.contains(rank) {
            entry.ranks = entry.ranks.with(rank);
            self.leaders.push(Leader::Ranked(rank), id);
        }
    }

    /// Adds the leaders of a write to its blockers, as one entry.
    #[inline(never)]
    fn follow_leaders(&mut self, ranks: Ranks) {
        let on_keys = std::mem::take(&mut self.blockers);
        for (leader, id) in self.leaders.newest_first() {
            let open = (!self.has_ended(id)).then_some(id);
            match leader {
                Leader::Ranked(its) if ranks.contains(its) => self.blockers.extend(open),
                Leader::GateFor(its) if its == ranks => {
                    self.blockers.extend(open);
                    break;
                }
                _ => {}
            }
        }
        let mut awaited = self.blockers.first().copied();
        if self.blockers.len() > 1 {
            let gate = self.push_entry(Kind::Gate, None);
            self.leaders.push(Leader::GateFor(ranks), gate);
            awaited = Some(gate);
        }
        awaited.take_if(|leader| on_keys.iter().any(|&it| self.waits_for(it, *leader)));
        self.blockers = on_keys;
        self.blockers.extend(awaited);
    }

    fn waits_for(&self, id: EntryId, blocker: EntryId) -> bool {
        (self.entry(blocker)).is_some_and(|it| it.dependents.binary_search(&id).is_ok())
    }

    fn takes_commands(&self, id: EntryId) -> bool {
        self.entry(id).is_some_and(|entry| {
            let has_room = entry.batch.as_ref().is_some_and(|batch| !batch.is_full());
            entry.stage == Stage::Waiting && has_room
        })
    }

    /// A batch for `core` that waits for nothing.
    #[inline(always)]
    fn open_batch(&mut self, core: CoreId) -> EntryId {
        if let Some(open) = self.open[core.index()].filter(|&id| self.takes_commands(id)) {
            return open;
        }
        let id = self.push_batch(core);
        self.open[core.index()] = Some(id);
        id
    }

    /// A batch for `core` that waits for the blockers.
    fn blocked_batch(&mut self, core: CoreId) -> EntryId {
        self.blockers.dedup();
        let waits_for_no_other = |&id: &EntryId| {
            let is_for_core = |it: &Entry| it.batch.as_ref().is_some_and(|it| it.target() == core);
            let entry = self
                .entry(id)
                .filter(|it| it.blockers == self.blockers.len());
            entry.is_some_and(is_for_core)
                && self.takes_commands(id)
                && self.blockers[1..].iter().all(|&it| self.waits_for(id, it))
        };
        let shared = self
            .entry(self.blockers[0])
            .map_or(&[][..], |it| &it.dependents);
        let shared = shared.iter().copied().rfind(waits_for_no_other);
        shared.unwrap_or_else(|| self.push_batch(core))
    }

    fn push_batch(&mut self, core: CoreId) -> EntryId {
        let batch = self.pool.take(core, self.end());
        self.push_entry(Kind::Batch, Some(batch))
    }

    /// Adds an entry that waits for the blockers.
    fn push_entry(&mut self, kind: Kind, batch: Option<Box<Batch>>) -> EntryId {
        let id = EntryId(self.end());
        self.blockers.sort_unstable();
        self.blockers.dedup();
        for blocker in &self.blockers {
            let blocker = &mut self.entries[(blocker.0 - self.first) as usize];
            blocker.dependents.push(id);
        }
        if self.blockers.is_empty() && kind != Kind::Message {
            self.ready.push_back(id);
        }
        if matches!(kind, Kind::Job | Kind::Message | Kind::Check) {
            self.deletions.note_job(id);
        }
        self.entries.push_back(Entry {
            kind,
            link: None,
            ranks: Ranks::NONE,
            leading_key: None,
            has_deletion: false,
            is_shared: false,
            stage: Stage::Waiting,
            blockers: self.blockers.len(),
            dependents: Vec::new(),
            batch,
            unanswered: 0,
            batch_bytes: 0,
            value_bytes: 0,
        });
        id
    }

    #[inline(always)]
    fn push_command(
        &mut self,
        id: EntryId,
        command: &Command<'_>,
        context: Option<Context>,
        is_link: bool,
    ) -> CommandId {
        let entry = &mut self.entries[(id.0 - self.first) as usize];
        let Some(batch) = &mut entry.batch else {
            unreachable!("a batch that takes commands is here")
        };
        let shared = batch.shared_count();
        let asked = batch.push(command, context);
        if is_link {
            batch.link_last();
        }
        let (held, value_bytes) = (batch.held(), batch.shared_bytes(shared));
        self.batch_bytes += held - std::mem::replace(&mut entry.batch_bytes, held);
        entry.value_bytes += value_bytes;
        self.value_bytes += value_bytes;
        entry.unanswered += 1;
        self.unanswered += 1;
        asked
    }

    /// Requests a copy permit for a read that was just added.
    #[cold]
    pub fn want_copy(&mut self, id: CommandId) {
        if let Some(batch) = &mut self.entry_mut(EntryId(id.slot)).batch {
            batch.want_copy(id.index as usize);
        }
    }

    pub fn add_job(&mut self, footprint: &Footprint, order: Order) -> EntryId {
        let order = order.ranked();
        self.claim_for_checks();
        self.blockers.clear();
        let (keys, access) = match footprint {
            Footprint::Chore => return self.push_entry(Kind::Job, None),
            Footprint::Message => return self.push_claiming(Kind::Message, &[], Access::Read),
            Footprint::Keys(keys, access) => (&keys[..], *access),
            Footprint::Shared(keys) => (&keys[..], Access::Write),
            Footprint::AnyKey { .. } => (&[][..], Access::Write),
        };

        for &hash in keys {
            self.find_blockers(hash, access);
        }
        let awaited = match access {
            Access::Write => self.awaited(order),
            Access::Read => AWAITED_BY_READS,
        };
        if self.has_leaders(awaited) {
            self.follow_leaders(awaited);
        }
        self.blockers.extend(self.on_any_key);
        let entry = self.push_claiming(Kind::Job, keys, access);
        self.count_compound(entry, order.rank, awaited);
        self.lead(entry, order.rank, access, None);
        self.entry_mut(entry).is_shared = matches!(
            footprint,
            Footprint::Shared(_) | Footprint::AnyKey { is_shared: true }
        );
        if matches!(footprint, Footprint::AnyKey { .. }) {
            self.on_any_key = Some(entry);
        }
        entry
    }

    /// How many [shared](Footprint::Shared) jobs follow one that has its turn, with nothing between them that has yet to end.
    pub fn company(&self, id: EntryId) -> usize {
        let entries = self.entries.iter().skip((id.0 - self.first) as usize);
        let open = entries.filter(|it| it.stage != Stage::Ended);
        let shared = open.take_while(|it| it.is_shared).take(SHARED_JOBS_MAX);
        shared.count().saturating_sub(1)
    }

    /// An entry without keys gets a claim too, so that no later link has its key's turn before it has ended.
    fn push_claiming(&mut self, kind: Kind, keys: &[KeyHash], access: Access) -> EntryId {
        let entry = self.push_entry(kind, None);
        for &hash in if keys.is_empty() { &[KeyHash(0)] } else { keys } {
            self.claims.push(Claim {
                hash,
                entry,
                access,
            });
        }
        entry
    }

    /// Adds to the blockers what a new claim has to wait for: the newest claim of another kind, and those
    /// that did not wait for each other with it.
    #[inline]
    fn find_blockers(&mut self, hash: KeyHash, access: Access) {
        let mut blockers = std::mem::take(&mut self.blockers);
        let mut awaited = None;
        for (_, claim) in self.claims.on(hash) {
            let stage = self.entry(claim.entry).map_or(Stage::Ended, |it| it.stage);
            if awaited.is_none() && claim.access == access && access != Access::Write {
                match stage {
                    Stage::Waiting => continue,
                    // It has waited for the same.
                    Stage::Started | Stage::Ended => break,
                }
            }
            if *awaited.get_or_insert(claim.access) != claim.access {
                break;
            }
            blockers.extend((stage != Stage::Ended).then_some(claim.entry));
            if claim.access == Access::Write {
                break;
            }
        }
        self.blockers = blockers;
    }

    /// The next thing that may begin. Call it until there is none, after requests were added or have ended.
    pub fn next_start(&mut self) -> Option<Start> {
        self.expected = RoughCores::default();
        self.release_messages();
        if self.links > 0
            && let Some(link) = self.next_key_turn()
        {
            return Some(Start::KeyTurn(link));
        }
        let Some(id) = self.ready.pop_front() else {
            return self.next_turn().map(Start::Turn);
        };
        let entry = self.entry_mut(id);
        let is_new = std::mem::replace(&mut entry.stage, Stage::Started) == Stage::Waiting;
        let Some(mut batch) = entry.batch.take() else {
            return Some(match entry.kind {
                Kind::Check => Start::Check(id),
                _ => Start::Job(id),
            });
        };
        if is_new {
            batch.close(true);
        }
        if let Some(open) = self.open.get_mut(batch.target().index()) {
            open.take_if(|open| *open == id);
        }
        Some(Start::Batch(batch))
    }

    #[inline]
    fn release_messages(&mut self) {
        self.oldest_but_messages = self.oldest_but_messages.max(self.first);
        while let Some(entry) = self.entry(EntryId(self.oldest_but_messages)) {
            match (entry.kind, entry.stage) {
                (Kind::Message, _) => self.ready.push_back(EntryId(self.oldest_but_messages)),
                (_, Stage::Ended) => {}
                _ => return,
            }
            self.oldest_but_messages += 1;
        }
    }

    #[inline]
    fn next_turn(&mut self) -> Option<EntryId> {
        let id = EntryId(self.oldest);
        let entry = self.entry(id).filter(|_| self.next_turn <= id.0)?;
        let is_job = matches!(entry.kind, Kind::Job | Kind::Check);
        self.next_turn = id.0 + 1;
        is_job.then_some(id)
    }

    /// Takes back a batch that has returned.
    pub fn put_back(&mut self, mut batch: Box<Batch>) {
        let id = EntryId(batch.slot);
        let postponed = batch.postpone_reads(|hash| self.may_change_later(hash, id));
        batch.trim();
        let held = batch.held();
        let entry = self.entry_mut(id);
        debug_assert!(entry.stage == Stage::Started && entry.batch.is_none());
        entry.batch = Some(batch);
        let held_before = std::mem::replace(&mut entry.batch_bytes, held);
        self.batch_bytes = self.batch_bytes + held - held_before;
        match postponed {
            Postponed::Batch => self.ready.push_back(id),
            Postponed::Reads(count) => {
                self.postponed += count;
                self.end_entry(id);
            }
        }
    }

    /// Whether a read that is repeated later could see what a later request has done, or come after
    /// the release of its lock.
    fn may_change_later(&self, hash: KeyHash, batch: EntryId) -> bool {
        let mut claims = self.claims.on(hash).map(|(_, claim)| claim);
        let mut entries = self.entries.iter().filter(|it| it.kind != Kind::Check);
        claims.any(|it| it.access != Access::Read && it.entry != batch && !self.has_ended(it.entry))
            || entries.any(|it| it.kind != Kind::Batch && it.stage != Stage::Ended)
    }

    pub fn end_job(&mut self, id: EntryId) {
        debug_assert!(self.entry(id).is_some_and(|it| it.kind != Kind::Batch));
        self.on_any_key.take_if(|it| *it == id);
        self.end_entry(id);
        self.trim();
    }

    fn end_entry(&mut self, id: EntryId) {
        let entry = self.entry_mut(id);
        debug_assert_eq!(entry.stage, Stage::Started);
        entry.stage = Stage::Ended;
        let mut dependents = VecDeque::from(std::mem::take(&mut entry.dependents));
        while let Some(dependent) = dependents.pop_front() {
            let entry = self.entry_mut(dependent);
            entry.blockers -= 1;
            match (entry.blockers, entry.kind) {
                (0, Kind::Gate) => {
                    entry.stage = Stage::Ended;
                    dependents.extend(std::mem::take(&mut entry.dependents));
                }
                (0, _) => self.ready.push_back(dependent),
                _ => {}
            }
        }
        while self.oldest < self.end() && self.has_ended(EntryId(self.oldest)) {
            self.oldest += 1;
        }
        let oldest = EntryId(self.oldest);
        self.claims.trim(|id| id < oldest);
        self.leaders.trim(oldest);
        self.forget_ended_checks();
    }

    /// The key and the outcome of a command that [has one](Schedule::has_outcome).
    #[inline(always)]
    pub fn outcome(&self, id: CommandId) -> Option<(&[u8], Outcome<ValueView<'_>>)> {
        self.batch(id)?.outcome(id.index as usize)
    }

    /// See [`Batch::chunked`].
    #[inline]
    pub fn chunked(&self, id: CommandId) -> Option<(&Chunk, Range<usize>)> {
        self.batch(id)?.chunked(id.index as usize)
    }

    /// How far it went from this core.
    #[inline]
    pub fn via(&self, id: CommandId, from: CoreId) -> Via {
        (self.batch(id)).map_or(Via::Forwarded, |it| it.via_of(id.index as usize, from))
    }

    /// The command, if it is a read that has found no memory for its value, and has to be repeated.
    #[inline]
    pub fn postponed(&self, id: CommandId) -> Option<Command<'_>> {
        let batch = self.batch(id).filter(|_| self.is_postponed(id))?;
        Some(batch.command(id.index as usize))
    }

    #[inline(always)]
    pub fn is_postponed(&self, id: CommandId) -> bool {
        self.has_postponed()
            && self
                .batch(id)
                .is_some_and(|it| it.is_postponed(id.index as usize))
    }

    /// Forgets a command whose response is written.
    #[inline]
    pub fn answered(&mut self, id: CommandId) {
        self.postponed -= usize::from(self.is_postponed(id));
        self.unanswered -= 1;
        let entry = &mut self.entries[(id.slot - self.first) as usize];
        entry.unanswered -= 1;
        if entry.unanswered == 0 {
            self.batch_bytes -= entry.batch_bytes;
            self.value_bytes -= entry.value_bytes;
            if let Some(batch) = entry.batch.take() {
                self.pool.keep(batch);
            }
            self.trim();
        }
    }

    fn trim(&mut self) {
        let is_over = |entry: &mut Entry| entry.stage == Stage::Ended && entry.unanswered == 0;
        while self.entries.pop_front_if(is_over).is_some() {
            self.first += 1;
        }
        if self.entries.is_empty() {
            debug_assert!(self.claims.is_empty() && self.ready.is_empty() && self.load() == 0);
            self.entries.shrink_to(ENTRIES_KEPT);
            self.unclaimed.shrink_to(ENTRIES_KEPT);
            self.deletions.clear();
            self.waiting_locks.clear();
        }
    }

    /// The number of the next entry.
    #[inline]
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    #[inline]
    fn entry(&self, id: EntryId) -> Option<&Entry> {
        self.entries.get(id.0.checked_sub(self.first)? as usize)
    }

    #[inline]
    fn entry_mut(&mut self, id: EntryId) -> &mut Entry {
        &mut self.entries[(id.0 - self.first) as usize]
    }

    /// Whether a batch has returned, or a job has ended.
    #[inline]
    pub fn has_ended(&self, id: EntryId) -> bool {
        self.entry(id).is_none_or(|it| it.stage == Stage::Ended)
    }

    #[inline]
    fn batch(&self, id: CommandId) -> Option<&Batch> {
        self.entry(EntryId(id.slot))?.batch.as_deref()
    }
}

#[cfg(test)]
mod tests;
