//! The group of one segment of a transaction, and its replies in the order of the requests.
//!
//! Each run of its requests becomes a job on its keys, which commits the group and replies. For a segment
//! that is too large for that, or after WATCH, the connection waits for a [`Commit`].

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::commit::{CalledScript, Commit};
use super::group::{Group, Part};
use super::waiting::{LastWaiting, SHARED_BYTES_MAX, Waiting};
use crate::budget::{ConnectionBudget, CoreBudget};
use crate::cluster::pubsub::Messages;
use crate::commands::schedule::{self, Footprint, Order};
use crate::commands::{Schedule, Transact};
use crate::keyspace::batch::ITEM_BYTES;
use crate::redis::execution::combined::Combined;
use crate::redis::execution::command::Run;
use crate::redis::execution::script;
use crate::redis::execution::{Job, Steps};
use crate::redis::reply::{Error, Resp};
use crate::server::Responses;
use crate::telemetry::latency::Operation;

/// The heaviest group on several keys that later requests may overlap.
const OVERLAPPED_BYTES_MAX: usize = 256 * ITEM_BYTES;
/// The most parts of a group whose requests become jobs. Each job looks at all of them.
const OVERLAPPED_PARTS_MAX: usize = 4096;
/// How many values one job may return. Its response is written only as a whole.
pub(super) const VALUES_MAX: usize = 16;

/// A segment that has a group.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) group: Arc<Group>,
    /// The group's parts that are not answered yet.
    parts: Range<usize>,
    /// The scripts to store or fetch before the group runs.
    scripts: Vec<CalledScript>,
    /// Whether a job has taken the group.
    has_begun: bool,
    /// What the keys of the next request have replied so far, if it has several.
    combined: Option<Combined>,
    weight: usize,
    /// Set if its requests become jobs. Pays for the replies that wait in the group between those.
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
    /// The group has to run first.
    Run(Commit),
}

impl Segment {
    pub(super) fn new(group: Arc<Group>, scripts: Vec<CalledScript>, weight: usize) -> Self {
        Self {
            parts: 0..group.parts.len(),
            group,
            scripts,
            has_begun: false,
            combined: None,
            weight,
            waiting: None,
        }
    }

    /// The segment of a group without scripts.
    pub(super) fn of(group: &Arc<Group>) -> Self {
        Self::new(Arc::clone(group), Vec::new(), 0)
    }

    /// Memory use in bytes.
    pub(super) fn held(&self) -> usize {
        match self.waiting {
            Some(_) => self.weight,
            None => self.weight + self.group.common.waiting_bytes.load(Relaxed),
        }
    }

    /// Whether commands may have run whose replies are not due yet.
    pub(super) fn has_run_ahead(&self) -> bool {
        self.has_begun && !self.parts.is_empty()
    }

    fn unanswered(&self) -> &[Part] {
        &self.group.parts[self.parts.clone()]
    }

    /// Whether the next part belongs to `request`.
    pub(super) fn is_due(&self, request: usize) -> bool {
        (self.unanswered().first()).is_some_and(|part| part.request == request)
    }

    /// Goes on with the reply to the request that [is due](Segment::is_due).
    pub(super) fn reply(&mut self, request: usize, responses: &mut Responses) -> Step {
        let (out, group) = (&mut responses.bytes, &self.group);
        let (command, args) = group.common.requests.get(request);
        if let (Run::OnEachKey(_, combine), None, None) = (command.run, &self.combined, &group.slot)
        {
            let keys = command.key_count(args).unwrap_or(0);
            self.combined = Some(Combined::begin(combine, keys, out));
        }
        let (mut messages, mut failure) = (None, None);
        while self.is_due(request) {
            let Some(reply) = group.take_reply() else {
                return Step::Run(self.run());
            };
            self.parts.start += 1;
            messages = group.take_messages(request);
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

    /// The commit of the group.
    pub(super) fn run(&mut self) -> Commit {
        self.has_begun = true;
        Commit {
            group: Arc::clone(&self.group),
            scripts: std::mem::take(&mut self.scripts),
        }
    }

    /// Has its requests become jobs, unless it is so large that they would fill the connection's pipeline
    /// anyway, or a script may need keys that are not known.
    pub(super) fn overlap(&mut self, budget: &Rc<CoreBudget>) {
        let Group { common, parts, .. } = &*self.group;
        let has_several_keys = self.group.slot.is_some();
        let is_too_much = |part: &Part| {
            let (command, args) = common.requests.get(part.request);
            match command.run {
                Run::Script(source) => {
                    let stays =
                        || script::uses_declared_keys(source(args), &common.moment, common.table);
                    common.reads.is_enabled() || has_several_keys && !stays()
                }
                _ => part.key >= VALUES_MAX && command.returns_values(args),
            }
        };
        let is_large = has_several_keys && self.weight > OVERLAPPED_BYTES_MAX;
        if !is_large && parts.len() <= OVERLAPPED_PARTS_MAX && !parts.iter().any(is_too_much) {
            let memory = ConnectionBudget::new(Rc::clone(budget));
            self.waiting = Some(Rc::new(memory.into()));
        }
    }

    /// The job for the request that is due, and for those of the group that follow it directly. Also returns
    /// how many they are. `None` unless the segment [overlaps](Segment::overlap).
    pub(super) fn take_job(&mut self, first: usize, client: Client<'_>) -> Option<(Job, usize)> {
        let waiting = Rc::clone(self.waiting.as_ref()?);
        let (taken, end) = self.parts_of_job(first);
        let parts = self.parts.start..self.parts.start + taken;
        (self.parts.start, self.has_begun) = (parts.end, true);
        let (group, common) = (&self.group, &*self.group.common);
        let (has_effects, mut order) = (group.has_effects(), group.order());
        let has_all_parts = group.parts.len() == taken;
        // The jobs of one group take its replies in their order.
        let reads = has_all_parts && group.only_reads() && !has_effects;
        let keys = group.hashes();
        let sizes = (first..end).map(|index| common.requests.get(index).1.size());
        let bytes: usize = sizes.sum();
        let may_share = has_all_parts
            && !has_effects
            && group.slot.is_some()
            && common.flushed.is_empty()
            && bytes <= SHARED_BYTES_MAX
            && client.may_share;
        let waits = || !reads && keys.iter().any(|&it| client.schedule.holds_up_write(it));
        let shares = may_share
            && (client.schedule.is_deep() || !reads && order == Order::Exclusive || waits());
        if shares || !reads && client.has_older_peer {
            order = Order::Exclusive;
        }
        let shared = shares.then(|| {
            let own = group.parts.iter().map(|it| it.request).collect();
            let requests = (Arc::clone(&common.requests), own);
            Waiting::new(requests, (common.table, common.moment), common.resp)
                .linearizable_if(group.is_linearizable)
                .join(client.last_waiting)
        });
        let scripts = match has_effects {
            true => self.scripts.clone(),
            false => Vec::new(),
        };
        let mut own = Self::new(Arc::clone(group), scripts, 0);
        (own.parts, own.waiting) = (parts, Some(waiting));
        let (takes_turn, is_tracked) = (order == Order::Exclusive && !reads, client.is_tracked);
        let job = Job::new(
            Operation::Put,
            bytes + taken * ITEM_BYTES,
            async move |steps| {
                let mut has_run = false;
                if let Some(shared) = shared {
                    shared.share_commit(steps).await;
                    if let Some(replies) = shared.take_replies() {
                        own.group.end_with(replies);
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
    fn parts_of_job(&self, first: usize) -> (usize, usize) {
        let mut requests = (self.unanswered()).chunk_by(|one, next| one.request == next.request);
        let of_first = requests.next().unwrap_or_default();
        let values = |parts: &[Part]| {
            let (command, args) = self.group.common.requests.get(parts[0].request);
            parts.len() * usize::from(command.returns_values(args))
        };
        let (mut taken, mut end, mut returned) = (of_first.len(), first + 1, values(of_first));
        for parts in requests {
            returned += values(parts);
            if parts[0].request != end || returned > VALUES_MAX {
                break;
            }
            (taken, end) = (taken + parts.len(), end + 1);
        }
        (taken, end)
    }

    /// Returns whether the group had to run.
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
                        // The group had no room to run ahead, or needs several writes.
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
            (memory.borrow_mut()).hold(self.group.common.waiting_bytes.load(Relaxed));
        }
        has_run
    }
}
