//! The commands that a transaction has for one key, as one conditional write.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Requests;
use super::flushes::Flushed;
use super::slot::Slot;
use super::staged;
use crate::clock::{UnixMs, Version};
use crate::cluster::pubsub::Messages;
use crate::commands::Consistency;
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commands::schedule::Order;
use crate::commit_order::Ticket;
use crate::hash::{KeyHash, splitmix64};
use crate::lookups::Lookups;
use crate::redis::execution::command::Run;
use crate::redis::execution::dispatch;
use crate::redis::execution::draft::Draft;
use crate::redis::execution::listing::Sample;
use crate::redis::execution::order;
use crate::redis::execution::script::{self, Source};
use crate::redis::execution::{Steps, Table};
use crate::redis::lua;
use crate::redis::messaging::channels::{self, Publisher};
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::reply::{Error, Resp, push_integer};
use crate::redis::time::Moment;
use crate::reply_memory::{NoRoom, ReplyMemory};
use crate::update::Shared;

/// Scripts that expect no common commit hold a core together for at most about so long.
const SHARED_CPU_MAX: Duration = Duration::from_millis(10);

/// The requests of a group, and what they run with.
#[derive(Debug)]
pub struct Common {
    pub requests: Arc<Requests>,
    pub table: &'static Table,
    pub moment: Moment,
    pub resp: Resp,
    /// The scripts that the group calls by SHA-1, in lowercase.
    pub scripts: Shared<Scripts>,
    /// For the random numbers of those scripts.
    pub seed: u64,
    pub publisher: Publisher,
    pub reads: ScriptReads,
    /// What the transaction flushes after this segment.
    pub flushed: Flushed,
    /// Sizes the listings of those scripts.
    pub sample: Option<Sample>,
    /// The size of the replies that wait for their turn.
    pub waiting_bytes: AtomicUsize,
}

impl Common {
    pub fn new(
        requests: Arc<Requests>,
        table: &'static Table,
        moment: Moment,
        resp: Resp,
        publisher: Publisher,
    ) -> Self {
        Self {
            requests,
            table,
            moment,
            resp,
            scripts: Default::default(),
            seed: script::fresh_seed(),
            publisher,
            reads: ScriptReads::default(),
            flushed: Flushed::default(),
            sample: None,
            waiting_bytes: 0.into(),
        }
    }
}

/// The text of each script, or why it is not known.
pub type Scripts = HashMap<Vec<u8>, Result<Arc<[u8]>, Error>>;

/// A request, or its share for one of its keys.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    pub request: usize,
    /// Which key of the request.
    pub key: usize,
}

/// How a group reaches its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The key cannot exist, and the commands only read or delete it.
    None,
    /// One ordinary read of each key serves all commands.
    Read,
    Change,
    /// A change that requires this version, or a missing key.
    Watched(Option<Version>),
}

/// All commands of a segment on one key.
#[derive(Debug)]
pub struct Group {
    /// In stored form.
    pub key: Box<[u8]>,
    pub parts: Vec<Part>,
    pub access: Access,
    /// If it sends the segment's messages itself: its key as the client names it.
    pub publishes_for: Option<Box<[u8]>>,
    /// Set if it is on several keys. `key` is then that of their record.
    pub slot: Option<Shared<Slot>>,
    /// The key of a larger transaction's verdict, if it is a part of one.
    pub(super) part_of: Option<Arc<[u8]>>,
    /// Whether its requests expect no common commit.
    pub(super) may_split: bool,
    /// Whether it has a transaction on several keys of one slot. Under slot placement, its reads are linearizable.
    pub(super) is_linearizable: bool,
    /// Whether plain reads have counted its hits and misses already.
    pub(super) is_counted: bool,
    /// Set if it only reads, and waits in its key's queue.
    pub(super) read_level: Option<Consistency>,
    pub(super) works_on_parts: OnceLock<bool>,
    pub(super) common: Arc<Common>,
    pub(super) progress: Shared<Progress>,
}

/// The reply to a [`Part`].
pub type PartReply = Result<Applied, Error>;

/// What a [`Part`] adds to the reply to its request.
#[derive(Clone, Debug)]
pub struct Applied {
    pub reply: Vec<u8>,
    /// For a command on each of several keys: whether this one existed.
    pub existed: bool,
}

/// Why a transaction on a watched key did nothing, or may have done nothing.
#[derive(Debug)]
pub enum Aborted {
    KeyChanged,
    Failed(Error),
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// How many parts have their final reply.
    pub(super) done: usize,
    /// The final replies that are not written yet.
    replies: VecDeque<PartReply>,
    /// The replies of the last decision, which count once it is committed.
    pub(super) decided: Vec<PartReply>,
    /// The reads of the last decision, by the position of their key in the slot.
    pub(super) lookups: Vec<(usize, Lookups)>,
    /// The messages, each with its request: of the last decision, and final ones.
    pub(super) published: Vec<(usize, Messages)>,
    messages: VecDeque<(usize, Messages)>,
    /// For the messages of the last decision, if the group sends them itself.
    pub(super) ticket: Option<Ticket>,
    pub(super) aborted: Option<Aborted>,
    /// By request: the error of each script that exceeded a limit, and what its run was charged.
    /// Later decisions do not run it again.
    pub(super) stopped: HashMap<usize, (Error, usize)>,
    /// Pays for the replies of a run. An owner that decides for another node has none.
    memory: Option<ReplyMemory>,
    /// Why the last decision does not count.
    no_room: Option<NoRoom>,
}

impl Progress {
    pub(super) fn take_lookups_of(&mut self, drafts: &[Draft<'_>]) {
        let all = drafts.iter().map(Draft::lookups).enumerate();
        self.lookups.extend(all.filter(|(_, it)| !it.is_empty()));
    }

    pub(super) fn decided_bytes(&self) -> usize {
        self.decided.iter().flatten().map(|it| it.reply.len()).sum()
    }
}

fn size_of_reply(reply: &PartReply) -> usize {
    size_of::<PartReply>() + reply.as_ref().map_or(0, |it| it.reply.len())
}

impl Group {
    pub fn new(key: &[u8], access: Access, common: &Arc<Common>) -> Self {
        Self {
            key: key.into(),
            parts: Vec::new(),
            access,
            publishes_for: None,
            slot: None,
            part_of: None,
            may_split: false,
            is_linearizable: false,
            is_counted: access == Access::Read,
            read_level: None,
            works_on_parts: OnceLock::new(),
            common: Arc::clone(common),
            progress: Shared::default(),
        }
    }

    /// The time of the EXEC.
    pub fn moment(&self) -> Moment {
        self.common.moment
    }

    /// Prepares a run, which changes nothing unless `memory` admits its replies.
    pub fn begin(&self, memory: ReplyMemory) {
        self.progress.get().memory = Some(memory);
    }

    /// Stops paying for the replies of a run, which its connection counts from here on.
    ///
    /// # Errors
    ///
    /// If they had no room.
    pub fn release(&self) -> Result<(), NoRoom> {
        let progress = &mut *self.progress.get();
        progress.memory = None;
        progress.no_room.take().map_or(Ok(()), Err)
    }

    /// Whether it has a script or publishes.
    pub fn has_effects(&self) -> bool {
        self.parts.iter().any(|part| {
            let (command, _) = self.common.requests.get(part.request);
            command.publishes() || command.is_script()
        })
    }

    /// Its place among the requests on other keys. To delete a key and fill it again is no deletion.
    pub fn order(&self) -> Order {
        let mut requests = (self.parts.iter()).map(|part| self.common.requests.get(part.request));
        let last_write = requests.rfind(|(command, _)| command.writes());
        match last_write {
            _ if self.has_effects() || self.slot.as_ref().is_some_and(|it| !it.get().is_blind) => {
                Order::Exclusive
            }
            Some((command, args)) if order::deletes(command, args, &self.common.moment) => {
                Order::Deletion
            }
            _ => Order::Plain,
        }
    }

    /// Takes the replies that another group has decided for its commands.
    pub(super) fn end_with(&self, replies: Vec<PartReply>) {
        self.progress.get().decided = replies;
        self.end(None);
    }

    /// See [`Inputs::parts`].
    pub(super) fn has_command_on_parts(&self) -> bool {
        if let Some(slot) = &self.slot
            && let Some(request) = &slot.get().script
        {
            return request.works_on_parts();
        }
        let names_one = |text: &[u8]| script::names_command_on_parts(text, self.common.table);
        self.parts.iter().any(|part| {
            let (command, args) = self.common.requests.get(part.request);
            let Run::Script(source) = command.run else {
                return command.works_on_parts;
            };
            match source(args) {
                Source::Text(text) => names_one(text),
                Source::Hash(hash) => {
                    let scripts = self.common.scripts.get();
                    let stored = scripts.get(&hash.to_ascii_lowercase());
                    matches!(stored, Some(Ok(text)) if names_one(text))
                }
            }
        })
    }

    /// The keys that its requests name.
    pub fn hashes(&self) -> Vec<KeyHash> {
        if self.slot.is_none() {
            return vec![KeyHash::of(&self.key)];
        }
        let keys =
            (self.parts.iter()).flat_map(|part| self.common.requests.stored_keys(part.request));
        keys.map(|key| KeyHash::of(&key)).collect()
    }

    /// Sends the messages of a decision that is committed, if that is up to the group. It cannot leave
    /// them to their turn: other publishers would wait while the client reads the replies before.
    pub async fn publish(&self, steps: &mut Steps<'_>) {
        let Some(ticket) = self.progress.get().ticket.take() else {
            return;
        };
        let published = std::mem::take(&mut self.progress.get().published);
        let (mut all, mut requests) = (Messages::default(), Vec::new());
        for (request, messages) in published {
            messages.iter().for_each(|message| all.push(message));
            requests.resize(all.len(), request);
        }
        let mut memory = steps.memory();
        memory.hold(all.held());
        let counts = steps.core.publish(Arc::new(all), Some(ticket)).await;
        let progress = &mut *self.progress.get();
        let parts = &self.parts[progress.done..];
        for (request, count) in requests.into_iter().zip(counts.0) {
            let position = parts.partition_point(|part| part.request < request);
            if self.common.requests.get(request).0.publishes()
                && let Some(Ok(applied)) = progress.decided.get_mut(position)
            {
                push_integer(&mut applied.reply, count.into());
            }
        }
    }

    /// Ends a run: the last decision holds, unless the write has failed.
    pub fn end(&self, failure: Option<Error>) {
        if failure.is_none() && !self.is_counted {
            self.take_lookups(Lookups::note);
        }
        let progress = &mut *self.progress.get();
        let mut replies = std::mem::take(&mut progress.decided);
        let published = std::mem::take(&mut progress.published);
        progress.ticket = None;
        progress.no_room.take_if(|_| failure.is_some());
        if failure.is_none() {
            progress.messages.extend(published);
        }
        if let Some(error) = failure {
            // The later commands would build on a state that is not known.
            replies = vec![Err(error.clone()); self.parts.len() - progress.done];
            progress.aborted = Some(Aborted::Failed(error));
        }
        let bytes = replies.iter().map(size_of_reply).sum();
        self.common.waiting_bytes.fetch_add(bytes, Relaxed);
        progress.done += replies.len();
        match progress.replies.is_empty() {
            true => progress.replies = replies.into(),
            false => progress.replies.extend(replies),
        }
    }

    /// Visits the reads of the last decision, with their stored keys.
    pub(super) fn take_lookups(&self, mut visit: impl FnMut(Lookups, &[u8])) {
        let read = std::mem::take(&mut self.progress.get().lookups);
        let slot = self.slot.as_ref().map(|it| it.get());
        for (position, lookups) in read {
            match slot.as_ref().map(|it| &it.known) {
                None => visit(lookups, &self.key),
                Some(known) => {
                    let key = known.keys.get(position).map_or(&[][..], |it| &it.name);
                    visit(lookups, key);
                }
            }
        }
    }

    /// The next reply; `None` if the group has to run first.
    pub fn take_reply(&self) -> Option<PartReply> {
        let reply = self.progress.get().replies.pop_front()?;
        self.common
            .waiting_bytes
            .fetch_sub(size_of_reply(&reply), Relaxed);
        Some(reply)
    }

    /// The messages of the script whose reply was just taken.
    pub fn take_messages(&self, request: usize) -> Option<Messages> {
        let progress = &mut *self.progress.get();
        let (_, messages) = progress.messages.pop_front_if(|(of, _)| *of == request)?;
        Some(messages)
    }

    /// After a run on a watched key: why the transaction has no replies.
    pub fn take_aborted(&self) -> Option<Aborted> {
        self.progress.get().aborted.take()
    }

    /// The request for a script of the transaction.
    pub(super) fn script(
        &self,
        request: usize,
        source: Source<'_>,
        draft: &mut Draft<'_>,
    ) -> Result<script::Request, Error> {
        let Common {
            table,
            resp,
            moment,
            ..
        } = *self.common;
        script::check_enabled(&moment)?;
        let stored;
        let text = match source {
            Source::Text(text) => text,
            Source::Hash(hash) => {
                let text = self
                    .common
                    .scripts
                    .get()
                    .get(&hash.to_ascii_lowercase())
                    .cloned();
                stored = text.ok_or_else(script::no_script)??;
                &stored
            }
        };
        draft.charge(text.len())?;
        Ok(script::Request {
            script: script::parse(text, &moment)?,
            command: self.common.requests.get(request).0,
            // An owner that decides on one key for another node is not told.
            database: (self.slot.is_some() || !self.key.is_empty())
                .then(|| *self.common.requests.database(request)),
            table,
            resp,
            publisher: self.common.publisher.clone(),
            reads: self.common.reads.clone(),
            // Seeds that are close together would begin with the same number.
            seed: splitmix64(self.common.seed.wrapping_add(request as u64)),
            may_be_put_off: false,
        })
    }

    pub(super) fn apply(
        &self,
        part: Part,
        draft: &mut Draft<'_>,
        progress: &mut Progress,
    ) -> PartReply {
        let (command, args) = self.common.requests.get(part.request);
        let (mut reply, mut existed) = (Vec::new(), false);
        match command.run {
            Run::OnEachKey(..) => {
                let args = command.for_key(args, part.key);
                draft.look_up(command, args);
                existed = draft.request_for_key(command, args, &mut reply)?;
            }
            Run::Script(source) => {
                let request = self.script(part.request, source(args), draft)?;
                if let Some((error, charged)) = progress.stopped.get(&part.request) {
                    let _ = draft.charge(*charged);
                    return Err(error.clone());
                }
                let bytes_left = draft.bytes_left();
                let messages = request.run(args, draft, &mut reply).inspect_err(|error| {
                    if lua::exceeded_limit() {
                        let stopped = (error.clone(), bytes_left - draft.bytes_left());
                        progress.stopped.insert(part.request, stopped);
                    }
                })?;
                let published = (!messages.is_empty()).then_some((part.request, messages));
                progress.published.extend(published);
            }
            // Its reply is written when the message has been sent.
            _ if command.publishes() => {
                let mut messages = Messages::default();
                messages.push(channels::message(command.name, args)?);
                progress.published.push((part.request, messages));
            }
            _ => dispatch::run(
                draft,
                self.common.table,
                (command, args),
                self.common.resp,
                &mut reply,
            )?,
        }
        Ok(Applied { reply, existed })
    }

    /// Adds the last script's time. Returns whether the others are to run apart, if they [may](Self::may_split).
    pub(super) fn has_run_long(&self, cpu_time: &mut Duration) -> bool {
        self.may_split && {
            *cpu_time += lua::last_cpu_time().unwrap_or_default();
            *cpu_time > SHARED_CPU_MAX
        }
    }

    /// Applies the parts that are left, as far as the draft's budget goes.
    ///
    /// # Errors
    ///
    /// If the parts exceed that budget, unless they may go on in another write.
    fn apply_rest(&self, progress: &mut Progress, draft: &mut Draft<'_>) -> Result<(), Error> {
        let mut cpu_time = Duration::ZERO;
        for &part in &self.parts[progress.done..] {
            if !progress.decided.is_empty() && self.has_run_long(&mut cpu_time) {
                break;
            }
            match self.apply(part, draft, progress) {
                Err(error) if draft.is_exhausted() => {
                    if matches!(self.access, Access::Watched(_)) {
                        return Err(error);
                    }
                    if !self.may_split && self.access != Access::None && self.parts.len() > 1 {
                        let why = "the transaction runs too many commands on a key, or copies too much data";
                        return Err(staged::refusal(why));
                    }
                    if progress.decided.is_empty() {
                        progress.decided.push(Err(error));
                    }
                    break;
                }
                // As in Redis, a command that fails does not stop the others.
                reply => progress.decided.push(reply),
            }
        }
        Ok(())
    }
}

impl Group {
    /// Forgets the last decision.
    pub(super) fn begin_decision(&self, progress: &mut Progress) {
        progress.decided.clear();
        progress.lookups.clear();
        progress.published.clear();
        progress.ticket = None;
        progress.aborted = None;
        progress.no_room = None;
    }

    /// Ends a decision in which the parts were `applied`. Returns whether its writes are to be made.
    pub(super) fn end_decision(&self, progress: &mut Progress, applied: Result<(), Error>) -> bool {
        if let Err(error) = applied {
            progress.decided = vec![Err(error.clone()); self.parts.len() - progress.done];
            progress.aborted = Some(Aborted::Failed(error));
            progress.published.clear();
            progress.lookups.clear();
            return false;
        }
        let bytes = progress.decided_bytes();
        if let Some(Err(no_room)) = progress.memory.as_mut().map(|it| it.admit(bytes)) {
            self.begin_decision(progress);
            progress.no_room = Some(no_room);
            return false;
        }
        let key = self.publishes_for.as_deref();
        progress.ticket = key
            .filter(|_| !progress.published.is_empty())
            .map(Ticket::take);
        true
    }
}

impl Decide for Group {
    fn inputs(&self) -> Inputs {
        Inputs {
            version: matches!(self.access, Access::Watched(_)),
            read_level: self.read_level,
            ..Inputs::on_parts(
                *self
                    .works_on_parts
                    .get_or_init(|| self.has_command_on_parts()),
            )
        }
    }

    fn was_slow(&self) -> bool {
        // Without a script of its own, the last run is another request's.
        lua::last_cpu_time().is_some() && self.has_effects()
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        self.put_request(request);
        true
    }

    fn report(&self, report: &mut Vec<u8>) {
        self.put_report(report);
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        self.take_report(report)
            .then_some(())
            .ok_or(Unchanged::Unmet)
    }

    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        let progress = &mut *self.progress.get();
        self.begin_decision(progress);
        if matches!(self.access, Access::Watched(seen) if seen != present.map(|known| known.version))
        {
            progress.aborted = Some(Aborted::KeyChanged);
            return Err(Unchanged::Unmet);
        }
        let mut draft = Draft::new(present, self.common.moment.at(now), self.common.resp);
        let applied = self.apply_rest(progress, &mut draft);
        progress.take_lookups_of(std::slice::from_ref(&draft));
        let made = self.end_decision(progress, applied).then(|| draft.finish());
        made.flatten().ok_or(Unchanged::Unmet)
    }
}
