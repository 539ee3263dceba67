//! The groups of one segment of a transaction, and their replies in the order of the requests.
//!
//! Each run of requests on the same groups becomes a job on their keys, which
//! commits the groups and replies. For a segment that is too large for that, or after WATCH, the connection
//! waits for a [`Commit`] of many groups at once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::commit::{CalledScript, Commit};
use super::group::{Common, Group, Part};
use super::waiting::{LastWaiting, SHARED_BYTES_MAX, Waiting};
use crate::budget::{ConnectionBudget, CoreBudget};
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::redis::execution::combined::Combined;
use crate::clients::redis::execution::command::Run;
use crate::clients::redis::execution::script;
use crate::clients::redis::execution::{Job, Steps};
use crate::clients::redis::reply::{Error, Resp};
use crate::cluster::pubsub::Messages;
use crate::commands::schedule::{self, Footprint, Order};
use crate::commands::{Schedule, Transact};
use crate::server::Responses;
use crate::telemetry::latency::Operation;

/// How many groups run at once.
const GROUPS_AT_ONCE: usize = 256;

/// The heaviest group on several keys that later requests may overlap.
const OVERLAPPED_BYTES_MAX: usize = GROUPS_AT_ONCE * ITEM_BYTES;
/// How many values one job may return. Its response is written only as a whole.
pub(super) const VALUES_MAX: usize = 16;

/// A segment that has groups.
#[derive(Debug)]
pub(super) struct Segment {
    common: Arc<Common>,
    /// In the order of their first requests.
    pub(super) groups: Vec<Arc<Group>>,
    /// The parts that are not answered yet, in order, each with its group.
    parts: VecDeque<(Part, usize)>,
    /// The scripts to store or fetch before the first group runs.
    scripts: Vec<CalledScript>,
    /// The groups that the last job took.
    last_run: Range<usize>,
    /// What the keys of the next request have replied so far, if it has several.
    combined: Option<Combined>,
    weight: usize,
    /// Set if its requests become jobs. Pays for the replies that wait in groups between those.
    waiting: Option<Rc<RefCell<ConnectionBudget>>>,
}

/// The state of the connection, which the requests of a transaction can change.
pub struct Client<'a> {
    pub resp: Resp,
    pub is_tracked: bool,
    /// Whether requests wait before the transaction, with which it may share a commit.
    pub may_share: bool,
    /// See [`View::has_older_member`](crate::cluster::View::has_older_member).
    pub has_older_peer: bool,
    pub schedule: &'a Schedule,
    pub last_waiting: &'a mut LastWaiting,
}

/// How far the reply to a request has come.
pub(super) enum Step {
    /// It is written. If it is a script's, that may have messages to send.
    Replied(Option<Messages>),
    /// These groups have to run first.
    Run(Commit),
}

impl Segment {
    pub(super) fn new(
        common: Arc<Common>,
        groups: Vec<Arc<Group>>,
        parts: VecDeque<(Part, usize)>,
        scripts: Vec<CalledScript>,
        weight: usize,
    ) -> Self {
        Self {
            common,
            groups,
            parts,
            scripts,
            last_run: 0..0,
            combined: None,
            weight,
            waiting: None,
        }
    }

    /// The segment that consists of one group without scripts.
    pub(super) fn of(group: &Arc<Group>) -> Self {
        let parts = group.parts.iter().map(|&part| (part, 0)).collect();
        Self::new(
            Arc::clone(&group.common),
            vec![Arc::clone(group)],
            parts,
            Vec::new(),
            0,
        )
    }

    /// Memory use in bytes.
    pub(super) fn held(&self) -> usize {
        match self.waiting {
            Some(_) => self.weight,
            None => self.weight + self.common.waiting_bytes.load(Relaxed),
        }
    }

    /// Whether commands may have run whose replies are not due yet.
    pub(super) fn has_run_ahead(&self) -> bool {
        !self.last_run.is_empty() && !self.parts.is_empty()
    }

    /// The group of the next part, if that belongs to `request`.
    pub(super) fn due(&self, request: usize) -> Option<usize> {
        let (part, group) = self.parts.front()?;
        (part.request == request).then_some(*group)
    }

    /// Goes on with the reply to the request that is [due](Segment::due).
    pub(super) fn reply(&mut self, request: usize, responses: &mut Responses) -> Step {
        let out = &mut responses.bytes;
        let (command, args) = self.common.requests.get(request);
        let is_in_slot = self.groups[0].slot.is_some();
        if let (Run::OnEachKey(_, combine), None, false) = (command.run, &self.combined, is_in_slot)
        {
            let keys = command.key_count(args).unwrap_or(0);
            self.combined = Some(Combined::begin(combine, keys, out));
        }
        let (mut messages, mut failure) = (None, None);
        while let Some(group) = self.due(request) {
            let Some(reply) = self.groups[group].take_reply() else {
                return Step::Run(self.run(group));
            };
            self.parts.pop_front();
            messages = self.groups[group].take_messages(request);
            if let Ok(applied) = &reply {
                out.extend_from_slice(&applied.reply);
            }
            match (&mut self.combined, reply) {
                (Some(combined), Ok(applied)) => combined.add(applied.existed),
                (Some(combined), Err(error)) => combined.fail(error, out),
                (None, Ok(applied)) => failure = Error::of_reply(&applied.reply),
                (None, Err(error)) => failure.insert(error).write(out),
            }
        }
        if let Some(Err(error)) = self.combined.take().map(|it| it.end(command, args, out)) {
            failure.insert(error).write(out);
        }
        if let Some(error) = failure {
            error.count_for(command.name, responses);
        }
        Step::Replied(messages)
    }

    /// The commit of the group `due`, and of the groups after it that may run ahead.
    pub(super) fn run(&mut self, due: usize) -> Commit {
        let at_once = match self.last_run.contains(&due) && self.groups[due].is_new() {
            // The last job had no room for this group's replies, so take only as many as fitted.
            true => (due - self.last_run.start).max(1),
            false => GROUPS_AT_ONCE,
        };
        let later = self.groups[due + 1..].iter().take(at_once - 1);
        let later = later.take_while(|group| !group.is_ordered);
        self.last_run = due..due + 1 + later.clone().count();
        let later = later.filter(|group| group.is_new());
        let groups = [&self.groups[due]]
            .into_iter()
            .chain(later)
            .cloned()
            .collect();
        Commit {
            common: Arc::clone(&self.common),
            groups,
            scripts: std::mem::take(&mut self.scripts),
        }
    }

    /// Has its requests become jobs, unless it is so large that they would fill the connection's pipeline
    /// anyway, or a script may need keys that are not known.
    pub(super) fn overlap(&mut self, budget: &Rc<CoreBudget>) {
        let Common {
            requests, reads, ..
        } = &*self.common;
        let mut parts = self.parts.iter().map(|(part, _)| part);
        let is_too_much = |part: &Part| {
            let (command, args) = requests.get(part.request);
            match command.run {
                Run::Script(source) => {
                    let stays = || {
                        script::uses_declared_keys(
                            source(args),
                            &self.common.moment,
                            self.common.table,
                        )
                    };
                    reads.is_enabled() || self.groups[0].slot.is_some() && !stays()
                }
                _ => part.key >= VALUES_MAX && command.returns_values(args),
            }
        };
        let is_large = self.groups[0].slot.is_some() && self.weight > OVERLAPPED_BYTES_MAX;
        // Each job looks at all parts of its groups.
        let is_long = (self.groups.iter()).any(|it| it.parts.len() > GROUPS_AT_ONCE * VALUES_MAX);
        if self.groups.len() <= GROUPS_AT_ONCE && !is_large && !is_long && !parts.any(is_too_much) {
            let memory = ConnectionBudget::new(Rc::clone(budget));
            self.waiting = Some(Rc::new(memory.into()));
        }
    }

    /// The job for the request that is due, and for those after it that need no other group. Also returns
    /// how many they are. `None` unless the segment [overlaps](Segment::overlap).
    pub(super) fn take_job(&mut self, first: usize, client: Client<'_>) -> Option<(Job, usize)> {
        let waiting = Rc::clone(self.waiting.as_ref()?);
        let (taken, end) = self.parts_of_job(first);
        let (mut groups, mut parts) = (Vec::<Arc<Group>>::new(), VecDeque::new());
        for (part, group) in self.parts.drain(..taken) {
            let group = &self.groups[group];
            let known = groups.iter().position(|it| Arc::ptr_eq(it, group));
            parts.push_back((part, known.unwrap_or(groups.len())));
            groups.extend(known.is_none().then(|| Arc::clone(group)));
        }
        self.last_run = 0..1;
        let has_effects = groups.iter().any(|group| group.has_effects());
        let mut order = groups.iter().map(|it| it.order()).max().unwrap_or_default();
        let has_all_parts = groups.iter().map(|it| it.parts.len()).sum::<usize>() == taken;
        // The jobs of one group take its replies in their order.
        let reads = has_all_parts && groups.iter().all(|it| it.only_reads() && !has_effects);
        let keys = Vec::from_iter(groups.iter().flat_map(|group| group.hashes()));
        let sizes = (first..end).map(|index| self.common.requests.get(index).1.size());
        let bytes: usize = sizes.sum();
        let may_share = has_all_parts
            && !has_effects
            && matches!(&groups[..], [group] if group.slot.is_some())
            && self.common.flushed.is_empty()
            && bytes <= SHARED_BYTES_MAX
            && client.may_share;
        let waits = || !reads && keys.iter().any(|&it| client.schedule.holds_up_write(it));
        let shares = may_share
            && (client.schedule.is_deep() || !reads && order == Order::Exclusive || waits());
        if shares || !reads && client.has_older_peer {
            order = Order::Exclusive;
        }
        let shared = shares.then(|| {
            let Common {
                table,
                moment,
                resp,
                ..
            } = *self.common;
            let own = groups[0].parts.iter().map(|it| it.request).collect();
            let requests = (Arc::clone(&self.common.requests), own);
            Waiting::new(requests, (table, moment), resp).join(client.last_waiting)
        });
        let scripts = match has_effects {
            true => self.scripts.clone(),
            false => Vec::new(),
        };
        let mut own = Self::new(Arc::clone(&self.common), groups, parts, scripts, 0);
        own.waiting = Some(waiting);
        let (takes_turn, is_tracked) = (order == Order::Exclusive && !reads, client.is_tracked);
        let job = Job::new(
            Operation::Put,
            bytes + taken * ITEM_BYTES,
            async move |steps| {
                let mut has_run = false;
                if let Some(shared) = shared {
                    shared.share_commit(steps).await;
                    if let Some(replies) = shared.take_replies() {
                        own.groups[0].end_with(replies);
                        has_run = true;
                    }
                } else if takes_turn {
                    steps.wait_for_turn().await;
                }
                if !own.reply_to_all(first..end, is_tracked, steps).await && !has_run {
                    steps.operation = None;
                }
            },
        );
        let footprint = match (shares, reads) {
            (true, _) => Footprint::Shared(keys),
            (false, true) => Footprint::Keys(keys, schedule::Access::Read),
            (false, false) => Footprint::Keys(keys, schedule::Access::Write),
        };
        Some((job.ordered(order).naming(Some(footprint)), end - first))
    }

    /// How many parts the next job takes, and the end of its requests.
    fn parts_of_job(&mut self, first: usize) -> (usize, usize) {
        let parts = &*self.parts.make_contiguous();
        let mut requests = parts.chunk_by(|one, next| one.0.request == next.0.request);
        let of_first = requests.next().unwrap_or_default();
        let values = |parts: &[(Part, usize)]| {
            let (command, args) = self.common.requests.get(parts[0].0.request);
            parts.len() * usize::from(command.returns_values(args))
        };
        let (mut taken, mut end, mut returned) = (of_first.len(), first + 1, values(of_first));
        for parts in requests {
            let is_known = |(_, group): &(Part, usize)| of_first.iter().any(|it| it.1 == *group);
            returned += values(parts);
            if parts[0].0.request != end || returned > VALUES_MAX || !parts.iter().all(is_known) {
                break;
            }
            (taken, end) = (taken + parts.len(), end + 1);
        }
        (taken, end)
    }

    /// Returns whether a group had to run.
    pub(super) async fn reply_to_all(
        &mut self,
        requests: Range<usize>,
        is_tracked: bool,
        steps: &mut Steps<'_>,
    ) -> bool {
        let mut has_run = false;
        for request in requests {
            let messages = loop {
                match self.reply(request, &mut steps.pipeline.responses) {
                    Step::Replied(messages) => break messages,
                    Step::Run(commit) => {
                        // A group had no room to run ahead, or needs several writes.
                        if std::mem::replace(&mut has_run, true) {
                            steps.wait_for_turn().await;
                        }
                        commit.run(is_tracked, steps).await;
                    }
                }
            };
            script::publish(messages.unwrap_or_default(), None, steps).await;
        }

        if let Some(memory) = &self.waiting {
            (memory.borrow_mut()).hold(self.common.waiting_bytes.load(Relaxed));
        }
        has_run
    }
}
