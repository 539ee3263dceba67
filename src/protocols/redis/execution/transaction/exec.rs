//! Finds the segments of a transaction and their groups, and says what its connection does next.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::Requests;
use super::commit::{CalledScript, Commit};
use super::flushes::Flushed;
use super::group::{Aborted, Access, Common, Group, Part};
use super::one_key::{self, OneKey};
use super::segment::{Client, Segment, Step};
use super::slot::{self, WatchedVersion};
use crate::budget::{ConnectionBudget, CoreBudget, OverBudget};
use crate::commands::Consistency;
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys;
use crate::namespace;
use crate::redis::execution::command::{Combine, Run};
use crate::redis::execution::hash_tag;
use crate::redis::execution::listing::Sample;
use crate::redis::execution::script::{self, HASH_DIGITS, Source};
use crate::redis::execution::{Command, Job, Table};
use crate::redis::messaging::channels::Publisher;
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::parser::Args;
use crate::redis::reply::{Error, Resp, push_array, push_no_array};
use crate::redis::time::Moment;
use crate::server::Responses;
use crate::settings::Multi;
use crate::telemetry::protocols;

use crate::cluster::pubsub::Messages;
use crate::namespace::Namespace;

/// A transaction that is running.
#[derive(Debug)]
pub struct Exec {
    pub requests: Arc<Requests>,
    /// The time of the EXEC.
    pub moment: Moment,
    /// Where its scripts may publish.
    pub publisher: Publisher,
    pub reads: ScriptReads,
    pub read_level: Consistency,
    pub sample: Option<Sample>,
    table: &'static Table,
    /// The watched keys, until their group is made.
    watched: Vec<WatchedVersion>,
    span: Span,
    stage: Stage,
    /// The request that is answered next.
    next: usize,
    /// The end of the segment that has been grouped.
    end: usize,
    /// Up to here, the requests have that span.
    span_end: usize,
    segment: Option<Segment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The watched key's group has yet to run. Nothing is written.
    Watching,
    /// It has run, and decides between replies and none.
    Checking,
    Replying,
    /// The node has no memory for this segment's group, so none of its requests runs.
    Refusing(OverBudget),
}

/// Which keys of a segment commit together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Span {
    /// It has at most one key.
    OneKey,
    /// It is one group on several keys.
    AllKeys,
    /// It is a batch that is sent as a pipeline.
    Pipeline,
}

/// What the connection does next for a transaction.
pub enum Turn {
    /// Authorize these requests, and call [`Exec::group`].
    Group(Range<usize>),
    /// Run this request as if it had just arrived, then call [`Exec::advance`].
    Request(usize),
    /// Run this group as a barrier.
    Run(Commit),
    /// This job answers these requests.
    Job(Job, Range<usize>),
    /// A reply was written. If it is a script's, that may have messages to send.
    Replied(Option<Messages>),
    Done,
}

/// The keys of a request that can be part of a group; none for other requests.
fn keys_of<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let count = match command.run {
        Run::Handler(_) => 0,
        Run::Script(_) if command.is_script_without_keys(args) => 0,
        Run::OnEachKey(..) => command.key_count(args).unwrap_or(0),
        Run::Across(_) => command.has_one_key(args).into(),
        Run::OnKey(_) | Run::ReadModifyWrite(_) | Run::Query(_) | Run::Script(_) => 1,
    };
    (0..count).map(move |index| match command.run {
        Run::OnEachKey(..) => command.for_key(args, index).get(1),
        _ => command.key(args),
    })
}

impl Exec {
    /// Begins a transaction and its reply.
    pub fn new(
        requests: Requests,
        watched: Vec<WatchedVersion>,
        table: &'static Table,
        moment: Moment,
        out: &mut Vec<u8>,
    ) -> Self {
        let stage = match watched.is_empty() {
            false => Stage::Watching,
            true => {
                push_array(out, requests.count());
                Stage::Replying
            }
        };
        Self {
            requests: Arc::new(requests),
            moment: Moment {
                has_looked: !watched.is_empty(),
                ..moment
            },
            publisher: Publisher::default(),
            reads: ScriptReads::default(),
            read_level: Consistency::One,
            sample: None,
            table,
            watched,
            span: Span::OneKey,
            stage,
            next: 0,
            end: 0,
            span_end: 0,
            segment: None,
        }
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.requests.held() + self.segment.as_ref().map_or(0, Segment::held)
    }

    /// Whether a script that runs now may access keys besides its first. It may not after WATCH, nor
    /// if later commands may have run already.
    pub fn lets_scripts_reach(&self) -> bool {
        !self.moment.has_looked && !self.segment.as_ref().is_some_and(Segment::has_run_ahead)
    }

    /// Whether all its requests are answered, or have their jobs.
    pub fn is_done(&self) -> bool {
        self.next == self.requests.count()
    }

    /// Moves on after a [`Turn::Request`].
    pub fn advance(&mut self) {
        self.next += 1;
    }

    /// The whole transaction, if it has not begun, uses one key, and fits the budget. One that only reads must also
    /// `follow_writes` of that key.
    pub fn as_one_key(
        &self,
        database: &Namespace,
        resp: Resp,
        budget: &ConnectionBudget,
        follow_writes: impl FnOnce(&[u8]) -> bool,
    ) -> Option<OneKey> {
        if self.end > 0 || self.stage != Stage::Replying {
            return None;
        }
        let (key, writes) = one_key::key_of(&self.requests)?;
        let key = keys::stored(database, key).ok()?;
        let read_level = (!writes).then_some(self.read_level);
        (writes || self.read_level != Consistency::All && follow_writes(&key)).then_some(())?;
        let weight = one_key::weight(&self.requests);
        (budget.has_room_for(weight))
            .then(|| OneKey::new(&key, read_level, self.common(resp), weight))
    }

    fn common(&self, resp: Resp) -> Common {
        let (requests, publisher) = (Arc::clone(&self.requests), self.publisher.clone());
        Common {
            reads: self.reads.clone(),
            sample: self.sample,
            ..Common::new(requests, self.table, self.moment, resp, publisher)
        }
    }

    /// Says what to do next. Replies that are ready go to `responses`.
    pub fn turn(&mut self, client: Client<'_>, responses: &mut Responses) -> Turn {
        let (count, out) = (self.requests.count(), &mut responses.bytes);
        match (self.stage, &mut self.segment) {
            (Stage::Watching, None) => {
                self.span = self.span_of(0..count);
                return Turn::Group(0..count);
            }
            (Stage::Watching, Some(segment)) => {
                self.stage = Stage::Checking;
                return Turn::Run(segment.run());
            }
            (Stage::Checking, Some(segment)) => {
                match segment.group.take_aborted() {
                    None => push_array(out, count),
                    Some(aborted) => {
                        match aborted {
                            Aborted::KeyChanged => push_no_array(out, client.resp),
                            Aborted::Failed(error) => {
                                error.write(out);
                                error.count_for("exec", responses);
                            }
                        }
                        return Turn::Done;
                    }
                }
                self.stage = Stage::Replying;
            }
            _ => {}
        }
        if self.is_done() {
            return Turn::Done;
        }
        if self.next == self.end {
            (self.segment, self.stage) = (None, Stage::Replying);
            if self.next >= self.span_end {
                self.find_span(client.may_share && client.schedule.is_deep());
            }
            let is_barrier = |index| {
                let (command, args) = self.requests.get(index);
                command.is_barrier(args)
            };
            match self.span {
                Span::AllKeys => return Turn::Group(self.next..self.span_end),
                Span::Pipeline => self.end = self.span_end,
                Span::OneKey => match (self.next..count)
                    .find(|&it| is_barrier(it))
                    .unwrap_or(count)
                {
                    end if end > self.next + 1 => return Turn::Group(self.next..end),
                    _ => self.end += 1,
                },
            }
        }
        // Later segments count on every SELECT.
        if let Stage::Refusing(over) = self.stage
            && !self.requests.get(self.next).0.selects()
        {
            let error = Error::from(over);
            error.write(out);
            self.advance();
            error.count_for(self.answered().name, responses);
            return Turn::Replied(None);
        }
        self.reply(client, responses)
    }

    /// Finds the end of the next requests that could commit together, and their span. Only a group on several
    /// keys `shares` its commit.
    fn find_span(&mut self, shares: bool) {
        let is_barrier = |&index: &usize| {
            let (command, args) = self.requests.get(index);
            !slot::may_group(command) && command.is_barrier(args)
        };
        let (next, count) = (self.next, self.requests.count());
        let end = (next..count).find(is_barrier).unwrap_or(count);
        let shares = shares && end > next && self.moment.multi == Multi::Atomic;
        // A write that is alone makes its own group.
        let is_alone = end == next || end == next + 1 && self.requests.get(next).0.writes();
        self.span_end = end;
        self.span = match is_alone {
            _ if shares || self.precedes_flush(next..end) => Span::AllKeys,
            true => Span::OneKey,
            false => self.span_of(next..end),
        };
        if self.span == Span::Pipeline {
            protocols::count_split_transaction();
        }
    }

    /// Whether a segment has writes, and ends at a flush.
    fn precedes_flush(&self, mut segment: Range<usize>) -> bool {
        self.moment.multi == Multi::Atomic
            && !Flushed::by(&self.requests, segment.end).is_empty()
            && segment.any(|index| self.requests.get(index).0.writes())
    }

    /// The span of a segment's keys and the watched ones.
    fn span_of(&self, segment: Range<usize>) -> Span {
        let (moment, is_watched) = (&self.moment, !self.watched.is_empty());
        let requests = segment.clone().map(|index| self.requests.get(index));
        let is_grouped = |&index: &usize| slot::may_group(self.requests.get(index).0);
        let grouped = segment.filter(is_grouped);
        let named = (grouped.clone()).flat_map(|index| self.requests.stored_keys(index));
        let watched = self.watched.iter().map(|(key, _)| Cow::from(&**key));
        let keys = Vec::from_iter(watched.chain(named));
        let may_find_keys = requests.clone().any(|(command, args)| match command.run {
            Run::Script(source) => !script::uses_declared_keys(source(args), moment, self.table),
            _ => false,
        });
        if keys.iter().all(|key| *key == keys[0]) && self.watched.len() < 2 && !may_find_keys {
            return Span::OneKey;
        }
        if moment.multi == Multi::Atomic || is_watched {
            return Span::AllKeys;
        }
        let has_script = requests
            .clone()
            .any(|(it, _)| matches!(it.run, Run::Script(_)));
        let is_in_slot =
            || hash_tag::common_slot(keys.iter().map(|it| namespace::split(it).1)).is_some();
        // No command depends on what another has read.
        let is_batch = slot::is_batch(grouped, &self.requests, moment)
            || HashSet::<_>::from_iter(&keys).len() == keys.len();
        match is_batch && !has_script && !is_in_slot() {
            true => Span::Pipeline,
            false => Span::AllKeys,
        }
    }

    /// Has the requests of the segment that was just grouped become jobs, if they can. After WATCH, the
    /// reply cannot begin before the group has run.
    pub fn overlap(&mut self, budget: &Rc<CoreBudget>) {
        if let (Some(segment), Stage::Replying) = (&mut self.segment, self.stage) {
            segment.overlap(budget);
        }
    }

    /// Answers the next request from the group, if it is a part of that.
    fn reply(&mut self, client: Client<'_>, responses: &mut Responses) -> Turn {
        let next = self.next;
        let Some(segment) = self.segment.as_mut().filter(|it| it.is_due(next)) else {
            return Turn::Request(next);
        };
        if let Some((job, count)) = segment.take_job(next, client) {
            self.next += count;
            return Turn::Job(job, next..self.next);
        }
        match segment.reply(next, responses) {
            Step::Run(commit) => Turn::Run(commit),
            Step::Replied(messages) => {
                self.advance();
                Turn::Replied(messages)
            }
        }
    }

    /// Whether a request names a script by its hash.
    pub fn searches_script(&self, request: usize) -> bool {
        let (command, args) = self.requests.get(request);
        matches!(command.run, Run::Script(source) if matches!(source(args), Source::Hash(_)))
    }

    /// The command of the request that was answered last.
    pub fn answered(&self) -> &'static Command {
        self.requests.get(self.next - 1).0
    }

    /// The key of a segment that may publish, and changes that key and uses no other.
    fn publishes_for(&self, segment: Range<usize>) -> Option<&[u8]> {
        let requests = || segment.clone().map(|index| self.requests.get(index));
        let is_script = |command: &Command| matches!(command.run, Run::Script(_));
        requests().find(|(command, _)| command.publishes() || is_script(command))?;
        // A script that has no company orders its messages itself, and keeps its reach.
        let mut parts = requests().filter(|&(command, args)| {
            command.publishes() || keys_of(command, args).next().is_some()
        });
        parts.nth(usize::from(!self.moment.has_looked))?;
        let mut writes = requests().filter(|(command, _)| command.writes());
        let key = writes.find_map(|(command, args)| keys_of(command, args).next())?;
        let is_on_key =
            requests().all(|(command, args)| keys_of(command, args).all(|it| it == key));
        (is_on_key && self.may_publish_at_once(segment.clone())).then_some(key)
    }

    /// Whether one group can send all messages of a segment. They travel as one batch. A script without
    /// keys publishes in its turn, and the group must not overtake it.
    fn may_publish_at_once(&self, segment: Range<usize>) -> bool {
        let mut requests = segment.map(|index| self.requests.get(index));
        let messages = requests.clone().filter(|(command, _)| command.publishes());
        let bytes: usize = messages.map(|(_, args)| args.size()).sum();
        bytes as u64 <= self.moment.value_bytes_max
            && !requests.any(|(command, args)| command.is_script_without_keys(args))
    }

    /// The requests of a segment that must be part of its group: none if it uses its key once and
    /// [publishes nothing for it](Self::publishes_for).
    pub fn to_group(&self, segment: Range<usize>) -> Vec<usize> {
        if self.span == Span::AllKeys {
            let publishes = self.may_publish_at_once(segment.clone());
            let requests = segment.map(|index| (index, self.requests.get(index)));
            let has_keys = |command: &Command, args| {
                slot::may_group(command) && command.named_keys(args).next().is_some()
            };
            let parts = requests.filter(|&(_, (command, args))| {
                has_keys(command, args)
                    || publishes && command.publishes()
                    || matches!(command.run, Run::Script(_))
            });
            return parts.map(|(index, _)| index).collect();
        }
        let uses = |index| {
            let (command, args) = self.requests.get(index);
            keys_of(command, args).count()
        };
        let publishes = self.publishes_for(segment.clone()).is_some();
        if !publishes && !self.is_watching() && segment.clone().map(uses).sum::<usize>() < 2 {
            return Vec::new();
        }
        let is_message = |index| publishes && self.requests.get(index).0.publishes();
        (segment.filter(|&index| uses(index) > 0 || is_message(index))).collect()
    }

    /// Whether the transaction must not run at all if one of its requests is refused now.
    pub fn is_watching(&self) -> bool {
        self.stage == Stage::Watching
    }

    /// Makes the group of `segment` from those of [`Exec::to_group`] that are authorized.
    ///
    /// # Errors
    ///
    /// If a transaction on a watched key exceeds the memory budget. It has then ended.
    pub fn group(
        &mut self,
        segment: Range<usize>,
        grouped: &[usize],
        resp: Resp,
        budget: &ConnectionBudget,
    ) -> Result<(), Error> {
        self.end = segment.end;
        if grouped.is_empty() && !self.is_watching() {
            return Ok(());
        }
        let requests = grouped.iter().map(|&index| self.requests.get(index));
        let weigh = |(command, args)| {
            keys_of(command, args)
                .map(|key| key.len() + ITEM_BYTES)
                .sum::<usize>()
        };
        let weight = requests.map(weigh).sum();
        if let Err(over) = budget.admit(weight) {
            if self.is_watching() {
                return Err(over.into());
            }
            self.stage = Stage::Refusing(over);
            return Ok(());
        }
        let common = Arc::new(Common {
            flushed: Flushed::by(&self.requests, segment.end),
            ..self.common(resp)
        });
        let mut watched = std::mem::take(&mut self.watched);
        let mut group = if self.span == Span::AllKeys {
            let mut group = Group::in_slot(grouped, watched, &common);
            // One on a single key may be of this kind only to share a commit.
            if group.key_count() > 1 {
                group.is_linearizable = group.is_in_one_slot();
            } else if !group.has_effects() {
                group.prefer_ordinary_reads();
            }
            group
        } else {
            let watched = watched
                .pop()
                .map(|(key, seen)| Group::new(&key, Access::Watched(seen), &common));
            let Some(group) = group_on_key(&common, watched, grouped) else {
                return Ok(());
            };
            group
        };
        if group.slot.is_some() {
            (group.publishes_for).take_if(|_| !self.may_publish_at_once(segment.clone()));
        // Without a write that is valid and authorized, each PUBLISH runs alone.
        } else if let Some(key) = self.publishes_for(segment.clone())
            && matches!(group.access, Access::Change | Access::Watched(_))
        {
            let messages =
                (grouped.iter()).filter(|&&index| self.requests.get(index).0.publishes());
            group
                .parts
                .extend(messages.map(|&request| Part { request, key: 0 }));
            group.parts.sort_by_key(|part| part.request);
            group.publishes_for = Some(key.into());
        }
        let scripts = scripts_of(&common, segment, grouped);
        self.segment = Some(Segment::new(Arc::new(group), scripts, weight));
        Ok(())
    }
}

/// The group of `requests`, which all use one key. It goes on from that of the `watched` key.
fn group_on_key(common: &Arc<Common>, watched: Option<Group>, requests: &[usize]) -> Option<Group> {
    let mut found = watched;
    for &request in requests {
        let (command, args) = common.requests.get(request);
        let database = common.requests.database(request);
        let only_looks = matches!(
            command.run,
            Run::OnEachKey(_, Combine::Array | Combine::Count)
        );
        for (key, name) in keys_of(command, args).enumerate() {
            let access = match keys::check(database, name) {
                Ok(_) => Access::Read,
                Err(_) if only_looks => Access::None,
                // It fails or misses when it runs alone.
                Err(_) => break,
            };
            let group =
                found.get_or_insert_with(|| Group::new(&database.stored(name), access, common));
            if group.access == Access::Read && command.writes() {
                group.access = Access::Change;
            }
            group.parts.push(Part { request, key });
        }
    }
    found
}

/// The scripts that the `grouped` requests run, each once.
fn scripts_of(common: &Common, segment: Range<usize>, grouped: &[usize]) -> Vec<CalledScript> {
    let source = |index| match common.requests.get(index) {
        (
            Command {
                run: Run::Script(source),
                ..
            },
            args,
        ) => Some(source(args)),
        _ => None,
    };
    let hashes = grouped.iter().filter_map(|&index| match source(index)? {
        Source::Text(text) => Some(script::hash_of(text).to_vec()),
        Source::Hash(hash) => (hash.len() == HASH_DIGITS).then(|| hash.to_ascii_lowercase()),
    });
    let hashes: HashSet<Vec<u8>> = hashes.collect();
    if hashes.is_empty() {
        return Vec::new();
    }
    // A group may run before the request that would have stored its script.
    let texts = segment.filter_map(|index| match source(index)? {
        Source::Text(text) => Some((script::hash_of(text).to_vec(), text)),
        Source::Hash(_) => None,
    });
    let texts: HashMap<Vec<u8>, &[u8]> = texts.collect();
    let with_text = |hash: Vec<u8>| {
        let text = texts
            .get(&hash)
            .filter(|text| script::parse(text, &common.moment).is_ok());
        (hash, text.map(|&text| text.into()))
    };
    hashes.into_iter().map(with_text).collect()
}
