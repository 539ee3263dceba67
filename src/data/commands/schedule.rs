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
//! A write that overtakes requests on other keys gets a [waypoint](super::waypoints). A few kinds of request wait
//! for those instead ([`fronts`]).
//!
//! A job also learns when it has its *turn*, because all earlier entries have ended. It can wait for
//! that. An entry only ever waits for earlier ones, so no two wait for each other.

mod chains;
mod checks;
mod fronts;
mod late_claims;
mod lone;

pub use super::claims::{Access, EntryId};
pub use fronts::Order;
pub use lone::Packed;

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::batch::Postponed;
use super::chunks::Chunk;
use super::claims::{Claim, Claims};
use super::waypoints::{Progress, Waypoint};
use super::{Action, Batch, BatchPool, Command, CommandId, Fanout, Outcome, Via};
use crate::hash::{CoreCount, CoreId, KeyHash, RoughCores};
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;
use crate::trace_context::Context;
use fronts::{Front, Fronts};

/// An idle schedule keeps room for so many entries.
const ENTRIES_KEPT: usize = 64;
/// At most so many jobs run as one. They hold a core together.
const SHARED_JOBS_MAX: usize = 128;

impl Batch {
    /// For a batch of a schedule.
    #[inline]
    pub fn entry(&self) -> EntryId {
        EntryId(self.slot)
    }
}

impl CommandId {
    /// For a command of a schedule: its batch, or its [link](chains).
    #[inline]
    pub fn entry(self) -> EntryId {
        EntryId(self.slot)
    }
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
    /// The fronts in which it leads, as bits.
    fronts: u8,
    /// The key of the requests that lead, if they all have the same.
    leading_key: Option<KeyHash>,
    /// Whether it waits for all earlier entries.
    follows_all: bool,
    wave: u32,
    /// The waypoint of a batch is passed once the entries before this have ended.
    covers: EntryId,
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
    fronts: Fronts,
    /// The open entry of the last wave, unless that is the first.
    deepest: Option<EntryId>,
    /// Follows `oldest_but_messages`, and counts the entries `before_adoption` too.
    progress: Arc<Progress>,
    before_adoption: u64,
    /// The key of the last command, and the first of the entries that were made for that key alone.
    same_key: Option<(KeyHash, EntryId)>,
    /// The entries from here on were made after the last write was added.
    after_last_write: EntryId,
    pool: Rc<BatchPool>,
    entries: VecDeque<Entry>,
    /// The number of the first of `entries`.
    first: u64,
    claims: Claims,
    /// The keys of reads and checks that have [no claims yet](late_claims).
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
    links: usize,
    /// The entries before this have ended, or are messages.
    oldest_but_messages: u64,
    /// The entries that the request being added waits for.
    blockers: Vec<EntryId>,
    /// The least wave of that request.
    next_wave: u32,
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
            fronts: Fronts::default(),
            deepest: None,
            progress: Arc::default(),
            before_adoption: 0,
            same_key: None,
            after_last_write: EntryId(0),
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
            links: 0,
            oldest_but_messages: 0,
            blockers: Vec::new(),
            next_wave: 0,
            unanswered: 0,
            postponed: 0,
            batch_bytes: 0,
            value_bytes: 0,
            expected: RoughCores::default(),
        }
    }

    /// Whether a request on this key has to go through the schedule, so as not to overtake another.
    /// That holds for two reads too: the later one must not return an older value from a copy. Reads count only once they have
    /// [claims](Schedule::claim_for_reads).
    #[inline]
    pub fn uses(&self, hash: KeyHash) -> bool {
        !self.claims.is_empty() && self.is_claimed(hash)
    }

    /// Whether a write of a key would have to wait.
    pub fn holds_up_write(&self, hash: KeyHash) -> bool {
        self.fronts.has(Front::Exclusive)
            || self.claims.on(hash).any(|it| !self.has_ended(it.1.entry))
    }

    /// Whether all entries have ended.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.oldest == self.end()
    }

    /// Whether [`Schedule::next_start`] has a batch or a job.
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether two entries on a key have yet to end, and the last of them writes.
    pub fn is_busy_writing(&self, hash: KeyHash) -> bool {
        let mut open = self
            .claims
            .on(hash)
            .take_while(|it| !self.has_ended(it.1.entry));
        open.next().is_some_and(|it| it.1.access == Access::Write) && open.next().is_some()
    }

    #[inline(never)]
    fn is_claimed(&self, hash: KeyHash) -> bool {
        let mut claims = self.claims.on(hash).map(|(_, claim)| claim.entry);
        self.on_any_key.is_some()
            || self.fronts.has(Front::Locks)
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
        (order, is_tentative): (Order, bool),
    ) -> CommandId {
        let mut claim = Claim::of(command);
        let Claim { hash, access, .. } = claim;
        let writes = access == Access::Write;
        let is_plain_read = command.action.is_plain_read() && !is_tentative;
        if !is_plain_read {
            self.claim_for_reads();
        }
        if self.same_key.is_none_or(|it| it.0 != hash) {
            self.same_key = Some((hash, EntryId(self.end())));
        }
        self.blockers.clear();
        if is_plain_read && self.claims.is_empty() {
            return self.add_unclaimed(core, command, context);
        }
        let newest = self.claims.on(hash).next().map(|(at, it)| (at, *it));
        if newest.is_some() {
            self.find_blockers(hash, access);
        }
        let before = newest
            .map(|it| it.1.entry)
            .filter(|&it| self.blockers == [it]);
        let (fronts, is_strict) = (
            Front::awaited_by(order, access),
            writes && self.pool.strict_keys().may_have(hash),
        );
        let joined = before
            .map(|it| self.linked(it).map_or(it, CommandId::entry))
            .filter(|&batch| {
                self.takes_commands(batch)
                    && Some(batch) > self.on_any_key
                    && match is_strict {
                        true => self.is_behind_all(batch),
                        false => fronts.iter().all(|&it| self.is_behind(batch, hash, it)),
                    }
            });
        claim.entry = joined.unwrap_or_else(|| match is_strict {
            true => self.strict_batch(core),
            false => self.batch_behind(core, fronts),
        });
        let before = joined.and(before).unwrap_or(claim.entry);
        if writes && !is_strict {
            self.cover_earlier(claim.entry);
        }
        let is_link = is_tentative || before != claim.entry;
        let mut asked = self.push_command(claim.entry, command, context, is_link);
        if command.action.is_only_if_absent() {
            self.join_front(claim.entry, Front::Locks, Some(hash));
        }
        match newest.filter(|(_, newest)| newest.entry == claim.entry) {
            _ if is_link => asked = self.push_link(hash, asked, before),
            None => self.claims.push(claim),
            Some((position, _)) if writes => self.claims.at(position).access = access,
            Some(_) => {}
        }
        self.lead(asked.entry(), order, access, Some(hash));
        if writes {
            self.after_last_write = EntryId(self.end());
        }
        asked
    }

    /// Has the waypoint of a batch cover the requests before the write that joins it, except those on its key.
    #[inline]
    fn cover_earlier(&mut self, batch: EntryId) {
        let first_on_key = self.same_key.map(|it| it.1).filter(|&it| it <= batch);
        let covers = match planted(Mutation::CoverEarlierBatchesOnly) {
            true => batch,
            false => first_on_key.unwrap_or(EntryId(self.end())),
        };
        self.entry_mut(batch).covers = covers;
    }

    /// What is passed once the entries before this one have ended. `None` if they have.
    #[inline]
    pub fn waypoint_before(&self, id: EntryId) -> Option<Waypoint> {
        (id.0 > self.oldest_but_messages)
            .then(|| self.progress.waypoint_at(self.before_adoption + id.0))
    }

    /// A batch for `core` that waits for the blockers and these fronts.
    #[inline(always)]
    fn batch_behind(&mut self, core: CoreId, fronts: &[Front]) -> EntryId {
        self.add_blockers(fronts);
        match self.blockers.is_empty() {
            true => self.open_batch(core),
            false => self.blocked_batch(core),
        }
    }

    #[inline(always)]
    fn add_blockers(&mut self, fronts: &[Front]) {
        for &front in fronts {
            if self.fronts.has(front) {
                self.follow(front);
            }
        }
        self.blockers.extend(self.on_any_key);
    }

    #[cold]
    fn strict_batch(&mut self, core: CoreId) -> EntryId {
        self.follow_all();
        let batch = self.push_batch(core);
        self.entry_mut(batch).follows_all = true;
        batch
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
        self.blockers.sort_unstable();
        self.blockers.dedup();
        let waits_for_no_other = |&id: &EntryId| {
            let is_for_core = |it: &Entry| it.batch.as_ref().is_some_and(|it| it.target() == core);
            let entry = self
                .entry(id)
                .filter(|it| it.blockers == self.blockers.len() && !it.follows_all);
            entry.is_some_and(is_for_core)
                && self.takes_commands(id)
                && self.blockers[1..].iter().all(|&it| self.waits_for(id, it))
        };
        let shared = self
            .entry(self.blockers[0])
            .map_or(&[][..], |it| &it.dependents);
        let shared = shared.iter().copied().rfind(waits_for_no_other);
        let batch = shared.unwrap_or_else(|| self.push_batch(core));
        self.next_wave = 0;
        batch
    }

    fn push_batch(&mut self, core: CoreId) -> EntryId {
        let mut batch = self.pool.take(core, self.end());
        batch.connection = self.progress.id();
        self.push_entry(Kind::Batch, Some(batch))
    }

    /// Adds an entry that waits for the blockers.
    fn push_entry(&mut self, kind: Kind, batch: Option<Box<Batch>>) -> EntryId {
        let id = EntryId(self.end());
        self.blockers.sort_unstable();
        self.blockers.dedup();
        let first_wave = self.first_wave();
        let mut wave = std::mem::take(&mut self.next_wave).max(first_wave);
        for blocker in &self.blockers {
            let blocker = &mut self.entries[(blocker.0 - self.first) as usize];
            blocker.dependents.push(id);
            let is_job = matches!(blocker.kind, Kind::Job | Kind::Check) && blocker.link.is_none();
            wave = wave.max(blocker.wave + u32::from(is_job && kind != Kind::Gate));
        }
        if wave > first_wave && wave >= self.last_wave() {
            self.deepest = Some(id);
        }
        if self.blockers.is_empty() && kind != Kind::Message {
            self.ready.push_back(id);
        }
        self.entries.push_back(Entry {
            kind,
            link: None,
            fronts: 0,
            leading_key: None,
            follows_all: false,
            wave,
            covers: EntryId(0),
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

    fn last_wave(&self) -> u32 {
        let deepest = self.deepest.and_then(|it| self.entry(it));
        deepest.map_or_else(|| self.first_wave(), |it| it.wave)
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
        self.claim_for_reads();
        self.same_key = None;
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
        let (writes, strict) = (access == Access::Write, self.pool.strict_keys());
        let awaits_turn = writes && order == Order::Exclusive;
        if awaits_turn {
            self.add_blockers(&[]);
        } else if writes && keys.iter().any(|&it| strict.may_have(it)) {
            self.follow_all();
        } else {
            self.add_blockers(Front::awaited_by(order, access));
        }
        let is_shared = matches!(
            footprint,
            Footprint::Shared(_) | Footprint::AnyKey { is_shared: true }
        );
        let has_company = is_shared && self.entries.back().is_some_and(|it| it.is_shared);
        let wave = self.last_wave() + u32::from(!has_company && !self.is_idle());
        if awaits_turn {
            self.next_wave = wave;
        }
        let entry = self.push_claiming(Kind::Job, keys, access);
        if awaits_turn {
            self.entry_mut(entry).wave = wave;
        }
        self.entry_mut(entry).is_shared = is_shared;
        self.lead(entry, order, access, None);
        if writes {
            self.after_last_write = EntryId(self.end());
        }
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

    /// An entry without keys gets a claim too, so that [`Schedule::uses`] looks further.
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
        let covers = entry.covers;
        if is_new {
            batch.close(true);
            batch.waypoint = self.waypoint_before(covers);
        }
        if let Some(open) = self.open.get_mut(batch.target().index()) {
            open.take_if(|open| *open == id);
        }
        Some(Start::Batch(batch))
    }

    #[inline]
    fn release_messages(&mut self) {
        let before = self.oldest_but_messages;
        self.oldest_but_messages = before.max(self.first);
        while let Some(entry) = self.entry(EntryId(self.oldest_but_messages)) {
            match (entry.kind, entry.stage) {
                (Kind::Message, _) => self.ready.push_back(EntryId(self.oldest_but_messages)),
                (_, Stage::Ended) => {}
                _ => break,
            }
            self.oldest_but_messages += 1;
        }
        if self.oldest_but_messages > before {
            (self.progress).advance(self.before_adoption + self.oldest_but_messages);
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
        self.trim_fronts();
        self.deepest = self.deepest.filter(|&it| !self.has_ended(it));
        self.forget_ended_reads();
    }

    /// The key and the outcome of a command that [has one](Schedule::has_outcome).
    #[inline(always)]
    pub fn outcome(&self, id: CommandId) -> Option<(&[u8], Outcome<ValueView<'_>>)> {
        self.batch(id)?.outcome(id.index as usize)
    }

    /// See [`Batch::query`].
    #[inline]
    pub fn query(&self, id: CommandId) -> &[u8] {
        self.batch(id).map_or(&[], |it| it.query(id.index as usize))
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

    /// A command whose batch is here.
    #[inline]
    pub fn command(&self, id: CommandId) -> Option<Command<'_>> {
        Some(self.batch(id)?.command(id.index as usize))
    }

    /// Adds a read once more, and forgets its first outcome. No write may have been added since.
    pub fn repeat(&mut self, read: CommandId) -> CommandId {
        let again = self.add_like(read, None);
        self.answered(read);
        again
    }

    /// Adds a read of the same key and at the same level, with another action if there is one.
    pub fn add_like(&mut self, read: CommandId, action: Option<Action<'_>>) -> CommandId {
        let Some(batch) = self.entry_mut(read.entry()).batch.take() else {
            unreachable!("a batch stays until its commands are answered")
        };
        let index = read.index as usize;
        let command = batch.command(index);
        let action = action.unwrap_or(command.action);
        let (command, order) = (Command { action, ..command }, (Order::Plain, false));
        let added = self.add(batch.target(), &command, batch.context(index), order);
        self.entry_mut(read.entry()).batch = Some(batch);
        added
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
            self.fronts.shrink();
            self.same_key = None;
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
