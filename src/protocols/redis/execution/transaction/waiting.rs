//! The requests that wait for their turn on one connection share a commit.
//!
//! A script or a transaction on several keys runs after all earlier requests of its connection, so each would take round trips of
//! its own. Instead, the one whose turn it is runs those right behind it too, in their order, as one [`Group`]. Their jobs then
//! only reply. In a [deep](crate::commands::Schedule::is_deep) pipeline, the commands between them join in.
//!
//! Nobody has asked for that transaction. So if it fails and has changed nothing, each request runs alone.

use std::cell::{Cell, RefCell};
use std::iter::successors;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Requests;
use super::commit::Commit;
use super::group::{Aborted, Common, Group, PartReply};
use crate::budget::ConnectionBudget;
use crate::commands::schedule::{Footprint, Order};
use crate::hash::KeyHash;
use crate::redis::execution::{Job, Steps, Table};
use crate::redis::lua::Script;
use crate::redis::messaging::channels::Publisher;
use crate::redis::reply::{Resp, push_reply};
use crate::redis::time::Moment;

/// A larger request runs alone.
pub const SHARED_BYTES_MAX: usize = 16 << 10;
/// No request joins a group that has so many keys.
const SHARED_KEYS_MAX: usize = 1_024;

/// A connection's last request that may share a commit.
pub type LastWaiting = Weak<Waiting>;

/// A command, or those of a transaction. None publishes, lists keys, or leaves its database.
#[derive(Debug)]
pub struct Waiting {
    requests: Arc<Requests>,
    /// Those of them that are its own.
    own: Vec<usize>,
    table: &'static Table,
    moment: Moment,
    resp: Resp,
    /// See [`Group::is_linearizable`].
    is_linearizable: bool,
    /// The script that it runs, and whether a lookup has found that. Until then it may still get NOSCRIPT.
    script: Option<(Arc<Script>, Cell<bool>)>,
    state: RefCell<State>,
    next: RefCell<Weak<Self>>,
}

#[derive(Debug)]
enum State {
    Waiting,
    RunsAlone,
    /// With the account that pays for the replies of its group.
    Committed(Vec<PartReply>, #[expect(dead_code)] Rc<ConnectionBudget>),
}

impl Waiting {
    pub fn new(
        (requests, own): (Arc<Requests>, Vec<usize>),
        (table, moment): (&'static Table, Moment),
        resp: Resp,
    ) -> Self {
        Self {
            requests,
            own,
            table,
            moment,
            resp,
            is_linearizable: false,
            script: None,
            state: State::Waiting.into(),
            next: RefCell::default(),
        }
    }

    /// Whether a request for this script, on valid keys, may share a commit.
    pub fn may_run(script: &Script) -> bool {
        // Its messages have to follow those of its own key.
        !script.takes_turns.load(Relaxed) && !script.may_publish()
    }

    #[must_use]
    pub fn running(self, script: Arc<Script>, is_stored: bool) -> Self {
        let script = Some((script, is_stored.into()));
        Self { script, ..self }
    }

    #[must_use]
    pub(super) fn linearizable_if(self, is_linearizable: bool) -> Self {
        Self {
            is_linearizable,
            ..self
        }
    }

    /// Puts it behind the connection's `last`.
    pub fn join(self, last: &mut LastWaiting) -> Rc<Self> {
        let waiting = Rc::new(self);
        if let Some(last) = std::mem::replace(last, Rc::downgrade(&waiting)).upgrade() {
            last.next.replace(Rc::downgrade(&waiting));
        }
        waiting
    }

    /// Turns the job of its one command into one that first tries to share a commit.
    pub fn before(self: Rc<Self>, alone: Job, keys: Vec<KeyHash>) -> Job {
        let weight = alone.weight + self.requests.held();
        let job = Job::new(alone.operation, weight, async move |steps| {
            self.share_commit(steps).await;
            if !self.reply(steps) {
                alone.run_within(steps).await;
            }
        });
        (job.naming(Some(Footprint::Shared(keys)))).ordered(Order::Exclusive)
    }

    /// This request and the later ones.
    fn line(self: &Rc<Self>) -> impl Iterator<Item = Rc<Self>> {
        successors(Some(Rc::clone(self)), |it| it.next.borrow().upgrade())
    }

    /// Records that its script is stored, also for the later requests.
    pub fn note_stored(self: &Rc<Self>) {
        let Some((own, _)) = self.script.as_ref().filter(|it| !it.1.get()) else {
            return;
        };
        for later in self.line() {
            let same = later.script.iter().filter(|it| it.0.hash == own.hash);
            same.for_each(|it| it.1.set(true));
        }
    }

    /// The reply to each of its commands, if a group has run them.
    pub fn take_replies(&self) -> Option<Vec<PartReply>> {
        match &mut *self.state.borrow_mut() {
            State::Committed(replies, _) => Some(std::mem::take(replies)),
            State::Waiting | State::RunsAlone => None,
        }
    }

    /// Writes the reply if a group has run its one command. Returns whether it has.
    pub fn reply(&self, steps: &mut Steps<'_>) -> bool {
        let responses = &mut steps.pipeline.responses;
        match self.take_replies().and_then(|mut it| it.pop()) {
            Some(Ok(applied)) => push_reply(responses, &applied.reply),
            Some(Err(error)) => error.answer(responses),
            None => return false,
        }
        true
    }

    /// Waits for its turn, and then commits it with the requests behind it, if that is still to do and there are any.
    pub async fn share_commit(self: &Rc<Self>, steps: &mut Steps<'_>) {
        if matches!(*self.state.borrow(), State::Committed(..)) {
            return;
        }
        steps.wait_for_turn().await;
        let (company, mut keys) = (steps.place.map_or(0, |it| it.company.get()), 0);
        let members = Vec::from_iter(self.line().take(1 + company).take_while(|it| {
            let named = it.own.iter().flat_map(|&at| it.requests.stored_keys(at));
            keys += named.count();
            matches!(*it.state.borrow(), State::Waiting)
                && it.script.as_ref().is_none_or(|it| it.1.get())
                && it.resp == self.resp
                && keys <= SHARED_KEYS_MAX
        }));
        if members.len() < 2 {
            return;
        }
        let group = Arc::new(self.group_of(&members));
        let commit = Commit {
            group: Arc::clone(&group),
            scripts: Vec::new(),
        };
        Box::pin(commit.run(false, steps)).await;
        let has_done_nothing =
            matches!(group.take_aborted(), Some(Aborted::Failed(error)) if !error.is_unknown());
        let mut memory = steps.memory();
        memory.hold(group.common.waiting_bytes.load(Relaxed));
        let memory = Rc::new(memory);
        for member in members {
            let replies: Option<_> = member.own.iter().map(|_| group.take_reply()).collect();
            member
                .state
                .replace(match replies.filter(|_| !has_done_nothing) {
                    Some(replies) => State::Committed(replies, Rc::clone(&memory)),
                    None => State::RunsAlone,
                });
        }
    }

    fn group_of(&self, members: &[Rc<Self>]) -> Group {
        let mut requests = Requests::new(*self.requests.database(0));
        for (member, &index) in
            (members.iter()).flat_map(|it| it.own.iter().map(move |at| (it, at)))
        {
            let (command, args) = member.requests.get(index);
            requests.select(member.requests.database(index));
            requests.push(command, args);
        }
        let all = Vec::from_iter(0..requests.count());
        let (requests, publisher) = (Arc::new(requests), Publisher::default());
        let common = Common::new(requests, self.table, self.moment, self.resp, publisher);
        for (script, _) in members.iter().filter_map(|it| it.script.as_ref()) {
            let scripts = &mut *common.scripts.get();
            if !scripts.contains_key(&script.hash[..]) {
                scripts.insert(script.hash.to_vec(), Ok(script.text[..].into()));
            }
        }
        let mut group = Group::in_slot(&all, Vec::new(), &Arc::new(common));
        group.may_split = true;
        group.is_linearizable = members.iter().any(|it| it.is_linearizable);
        group
    }
}
