//! The scripts that wait on one connection share a commit.
//!
//! A script runs after all earlier requests of its connection, so each would take round trips of its own. Instead, the
//! one whose turn it is runs those right behind it too, in their order, as one [`Group`]. Their jobs then only reply.
//!
//! Nobody has asked for a transaction. So if the group fails and has changed nothing, each script runs alone.

use std::cell::{Cell, RefCell};
use std::iter::successors;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Requests;
use super::commit::Commit;
use super::group::{Aborted, Access, Common, Group, Part, PartReply};
use crate::budget::ConnectionBudget;
use crate::clients::redis::execution::script::{declared_keys, names_only_declared_keys};
use crate::clients::redis::execution::{Command, Steps, Table};
use crate::clients::redis::lua::Script;
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::reply::{Resp, push_reply};
use crate::clients::redis::time::Moment;
use crate::namespace::Namespace;
use crate::telemetry::protocols;

/// Fewer scripts on different keys are as quick one after the other, and hold no keys.
const SPREAD_SCRIPTS_MIN: usize = 3;
/// A larger request runs alone.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// A connection's last script that may share a commit.
pub type LastScript = Weak<WaitingScript>;

/// A request for a script that lists no keys, and stays in its database.
#[derive(Debug)]
pub struct WaitingScript {
    script: Arc<Script>,
    command: &'static Command,
    args: OwnedArgs,
    table: &'static Table,
    moment: Moment,
    client: (Namespace, Resp),
    /// Whether a lookup has found the script. Until then the request may still get NOSCRIPT.
    is_stored: Cell<bool>,
    state: RefCell<State>,
    next: RefCell<Weak<Self>>,
}

#[derive(Debug)]
enum State {
    Waiting,
    RunsAlone,
    /// With the account that pays for the replies of its group.
    Committed(PartReply, #[expect(dead_code)] Rc<ConnectionBudget>),
}

impl WaitingScript {
    /// Whether a request for this script, on valid keys, may share a commit.
    pub fn may_share(script: &Script, args: Args<'_>) -> bool {
        args.size() <= REQUEST_BYTES_MAX
            && !script.takes_turns.load(Relaxed)
            // Its messages have to follow those of its own key.
            && !script.may_publish()
    }

    /// Puts such a request behind the connection's `last`.
    pub fn join(
        last: &mut LastScript,
        (script, is_stored): (Arc<Script>, bool),
        (command, args): (&'static Command, Args<'_>),
        (table, moment): (&'static Table, Moment),
        client: (Namespace, Resp),
    ) -> Rc<Self> {
        let waiting = Rc::new(Self {
            script,
            command,
            args: OwnedArgs::new(args),
            table,
            moment,
            client,
            is_stored: is_stored.into(),
            state: State::Waiting.into(),
            next: RefCell::default(),
        });
        if let Some(last) = std::mem::replace(last, Rc::downgrade(&waiting)).upgrade() {
            last.next.replace(Rc::downgrade(&waiting));
        }
        waiting
    }

    /// This request and the later ones.
    fn line(self: &Rc<Self>) -> impl Iterator<Item = Rc<Self>> {
        successors(Some(Rc::clone(self)), |it| it.next.borrow().upgrade())
    }

    /// Records that its script is stored, also for the later requests.
    pub fn note_stored(self: &Rc<Self>) {
        if !self.is_stored.get() {
            let same = self.line().filter(|it| it.script.hash == self.script.hash);
            same.for_each(|it| it.is_stored.set(true));
        }
    }

    /// Writes the reply if a group has run the script. Returns whether it has.
    pub fn reply(&self, steps: &mut Steps<'_>) -> bool {
        let responses = &mut steps.pipeline.responses;
        match &*self.state.borrow() {
            State::Committed(Ok(applied), _) => push_reply(responses, &applied.reply),
            State::Committed(Err(error), _) => error.answer(responses),
            State::Waiting | State::RunsAlone => return false,
        }
        true
    }

    /// Waits for its turn, and then commits it with the scripts behind it, if that is worthwhile and still to do.
    pub async fn share_commit(self: &Rc<Self>, steps: &mut Steps<'_>) {
        if steps.is_ahead() {
            protocols::count_queued_script();
        }
        steps.wait_for_turn().await;
        let company = steps.place.map_or(0, |it| it.company.get());
        let members = Vec::from_iter(self.line().take(1 + company).take_while(|it| {
            matches!(*it.state.borrow(), State::Waiting)
                && it.is_stored.get()
                && it.client == self.client
        }));
        let Some(group) = self.group_of(&members).map(Arc::new) else {
            return;
        };
        let commit = Commit {
            common: Arc::clone(&group.common),
            groups: vec![Arc::clone(&group)],
            scripts: Vec::new(),
        };
        Box::pin(commit.run(false, steps)).await;
        let has_done_nothing =
            matches!(group.take_aborted(), Some(Aborted::Failed(error)) if !error.is_unknown());
        let mut memory = steps.memory();
        memory.hold(group.common.waiting_bytes.load(Relaxed));
        let memory = Rc::new(memory);
        for member in members {
            let reply = group.take_reply().filter(|_| !has_done_nothing);
            let committed = reply.map(|reply| State::Committed(reply, Rc::clone(&memory)));
            member.state.replace(committed.unwrap_or(State::RunsAlone));
        }
    }

    fn group_of(&self, members: &[Rc<Self>]) -> Option<Group> {
        let (database, resp) = self.client;
        let key = self.command.key(self.args.get());
        let is_on_key = members.iter().all(|it| {
            declared_keys(it.args.get()).is_ok_and(|keys| keys.len() == 1 && keys.get(0) == key)
                && names_only_declared_keys(&it.script, self.table)
        });
        (members.len() >= if is_on_key { 2 } else { SPREAD_SCRIPTS_MIN }).then_some(())?;
        let mut requests = Requests::new(database);
        for member in members {
            requests.push(member.command, member.args.get());
        }
        let (requests, publisher) = (Arc::new(requests), Publisher::default());
        let common = Arc::new(Common::new(
            requests,
            self.table,
            self.moment,
            resp,
            publisher,
        ));
        for Script { hash, text, .. } in members.iter().map(|it| &*it.script) {
            let scripts = &mut *common.scripts.get();
            if !scripts.contains_key(&hash[..]) {
                scripts.insert(hash.to_vec(), Ok(text[..].into()));
            }
        }
        let all = Vec::from_iter(0..members.len());
        // A change of one key needs no holds, so it also shares its write with those of other connections.
        let mut group = match is_on_key {
            true => Group::new(&database.stored(key), Access::Change, &common),
            false => Group::in_slot(&all, Vec::new(), &common),
        };
        group.parts = Vec::from_iter(all.into_iter().map(|request| Part { request, key: 0 }));
        group.may_split = true;
        Some(group)
    }
}
