//! Runs a cluster-wide clear or invalidation.
//!
//! ```text
//!  request ─► each core clears up to a version ─► the highest is sent to all nodes ─┐
//!        response ◄─ the other nodes' cores apply it ◄─ this node's cores apply it ◄┘
//! ```
//!
//! A core picks the version and applies it without yielding. Otherwise a conditional write could
//! read a cleared value in between and outlive the clear.
//!
//! One round runs at a time. Requests that arrive meanwhile are batched into the next, so each node
//! gets one message per round trip. A node acknowledges marks only after its cores have applied
//! them, so it serves no invalidated item after the response. If its [`Confirmation`] shows a write
//! above the version, the requests go through one more round before they are answered.
//!
//! Tags for which their namespace has no room go to the [`tag_log`] in the same rounds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Control, encoded, tag_log};
use crate::clock::Version;
use crate::cluster::membership::{Confirmation, Message as Gossip, Tags};
use crate::commands::{NotCleared, Room};
use crate::namespace::Namespace;
use crate::node::messages::CoreMessage;
use crate::runtime::oneshot::{self, Receiver, Sender};
use crate::runtime::{self, Alarm, boot_ms};
use crate::store::{Name, TagMarks};

#[derive(Debug)]
pub struct Clear {
    /// That of all names.
    pub namespace: Namespace,
    /// `None` for everything.
    pub names: Option<Vec<Name>>,
    /// Gets the result.
    pub done: Sender<Result<Cleared, NotCleared>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleared {
    pub version: Version,
    /// Whether every node has acknowledged it.
    pub everywhere: bool,
}

/// A request on its way through one or two rounds.
struct Request {
    clear: Clear,
    /// The result of its first round, if that is being repeated.
    first: Option<Cleared>,
    /// Whether its tags go to the log.
    is_logged: bool,
}

/// Another node's message with a clear or marks, and where the reply goes.
type Heard = (Gossip, Sender<Vec<u8>>);

/// How far clearing is.
#[derive(Default)]
pub(super) struct Clearing {
    /// For the next round.
    asked: RefCell<Vec<Request>>,
    heard: RefCell<Vec<Heard>>,
    /// Whether this node has said goodbye, and so can tell the others nothing more.
    pub(super) has_left: Cell<bool>,
    /// Whether a task runs rounds.
    is_running: Cell<bool>,
    /// Of the latest round.
    pub(super) broadcast: RefCell<Rc<Broadcast>>,
    /// Whether other nodes have yet to acknowledge it.
    is_broadcasting: Cell<bool>,
    /// Whether they have, and the next round waits for [`tag_log::ROUND_REST`].
    is_resting: Cell<bool>,
    rested: Alarm,
    /// What the cores were last given. This thread holds it longest, so no core frees its memory.
    tag_marks: RefCell<TagMarks>,
    busy: RefCell<tag_log::BusyNamespaces>,
}

/// The messages that tell the other nodes, in flight and failed.
#[derive(Default)]
pub(super) struct Broadcast {
    in_flight: Cell<usize>,
    failed: Cell<bool>,
    ended: Alarm,
}

impl Broadcast {
    pub(super) fn begin(&self) {
        self.in_flight.set(self.in_flight.get() + 1);
    }

    pub(super) fn end(&self, is_acknowledged: bool) {
        self.in_flight.set(self.in_flight.get() - 1);
        if !is_acknowledged {
            self.fail();
        }
        self.ended.ring();
    }

    pub(super) fn fail(&self) {
        self.failed.set(true);
    }

    /// Waits until all are answered, but no longer than `within`. False if any was not.
    async fn is_acknowledged(&self, within: Duration) -> bool {
        let begun = Instant::now();
        while self.in_flight.get() > 0 {
            let left = within.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return false;
            }
            self.ended.pause(left).await;
        }
        !self.failed.get()
    }
}

impl Control {
    /// Clears everything, or one namespace. Returns once all nodes know, or took too long.
    pub async fn clear(
        self: &Rc<Self>,
        namespace: Option<Namespace>,
    ) -> Result<Cleared, NotCleared> {
        if self.node.draining.load(Ordering::Relaxed) {
            return Err(NotCleared::Draining);
        }
        let (done, answer) = oneshot::channel();
        let names = namespace.map(|namespace| vec![Name::namespace(&namespace)]);
        let namespace = namespace.unwrap_or(Namespace::DEFAULT);
        self.clear_soon(Clear {
            namespace,
            names,
            done,
        });
        answer.await.unwrap_or(Err(NotCleared::Busy))
    }

    /// Queues the requests of the cores. Only the first one during a rest wakes this thread.
    pub async fn take_clears(self: Rc<Self>, mut inbox: runtime::Receiver<Clear>) {
        let mut clears = Vec::new();
        while inbox.recv_many(&mut clears).await > 0 {
            while self.clearing.is_resting.get() {
                self.clearing.rested.rung().await;
            }
            while inbox.try_drain(&mut clears) == runtime::RECEIVE_BATCH_MAX {}
            clears.drain(..).for_each(|clear| self.clear_soon(clear));
        }
    }

    fn clear_soon(self: &Rc<Self>, clear: Clear) {
        let request = Request {
            clear,
            first: None,
            is_logged: false,
        };
        self.clearing.asked.borrow_mut().push(request);
        self.begin_rounds();
    }

    /// Receives a message with a clear or marks, and replies once the cores have applied them.
    pub(super) fn receive_with_cores(self: &Rc<Self>, message: Gossip, reply: Sender<Vec<u8>>) {
        self.clearing.heard.borrow_mut().push((message, reply));
        self.begin_rounds();
    }

    pub(super) fn has_untold_tag_marks(&self) -> bool {
        let told = self.clearing.tag_marks.borrow();
        self.tag_marks().has_changed_since(&told)
    }

    pub(super) fn begin_rounds(self: &Rc<Self>) {
        if !self.clearing.is_running.replace(true) {
            runtime::spawn(Rc::clone(self).run_rounds());
        }
    }

    async fn run_rounds(self: Rc<Self>) {
        loop {
            let asked = match self.clearing.is_broadcasting.get() {
                // The next round begins once the last one was broadcast.
                true => Vec::new(),
                false => self.clearing.asked.take(),
            };
            let heard = self.clearing.heard.take();
            // New marks replace the whole table. Hold the old one, or a core would have to free it.
            let _replaced = self.view();
            if asked.is_empty() && heard.is_empty() {
                if !self.has_untold_tag_marks() {
                    return self.clearing.is_running.set(false);
                }
                self.update_cores().await;
            }
            if !heard.is_empty() {
                self.apply_heard(heard).await;
            }
            let accepted = self.accept(asked);
            if !accepted.is_empty() {
                self.run_round(accepted).await;
            }
        }
    }

    async fn apply_heard(self: &Rc<Self>, heard: Vec<Heard>) {
        // Once a core has a mark, all that it writes is newer than the mark. So it is asked before it
        // gets a view. The tag log comes with the question, which saves a trip.
        let is_logged =
            |(message, _): &Heard| !message.batches.is_empty() && message.marks.is_empty();
        let before = match heard.iter().all(is_logged) {
            true => None,
            false => self.wait_for_cores().await,
        };
        let mut replies = Vec::with_capacity(heard.len());
        for (message, reply) in heard {
            let wants_confirmation = message.wants_confirmation;
            replies.push((reply, encoded(self.receive(message)), wants_confirmation));
        }
        let meanwhile = self.update_cores().await;
        let newest = before.or(meanwhile).unwrap_or_default();
        for (reply, mut body, wants_confirmation) in replies {
            if wants_confirmation && body.is_empty() {
                Confirmation { newest }.encode(&mut body);
            }
            let _ = reply.send(body);
        }
    }

    /// Answers the requests that are refused, and returns the others.
    fn accept(&self, asked: Vec<Request>) -> Vec<Request> {
        if asked.is_empty() {
            return asked;
        }
        let marks = Arc::clone(self.membership.borrow().marks());
        let mut room = Room::of(&marks, self.node.settings.marks);
        let mut accepted = Vec::new();
        for request in asked {
            let checked = match request.first {
                Some(_) => Ok(request.is_logged),
                None => self.check(&request.clear, &mut room),
            };
            match checked {
                Ok(is_logged) => accepted.push(Request {
                    is_logged,
                    ..request
                }),
                Err(refused) => drop(request.clear.done.send(Err(refused))),
            }
        }
        accepted
    }

    /// Clears on this node what was asked for, and tells the others.
    async fn run_round(self: &Rc<Self>, requests: Vec<Request>) {
        let clears = |is_logged| {
            let some = requests.iter().filter(move |it| it.is_logged == is_logged);
            some.map(|request| &request.clear)
        };
        let names = |is_logged| {
            let names = clears(is_logged).flat_map(|clear| clear.names.iter().flatten());
            Vec::from_iter(BTreeSet::from_iter(names.cloned()))
        };
        let everything = clears(false).any(|clear| clear.names.is_none());
        let is_busy = requests.iter().filter(|it| it.clear.is_of_tags()).count() > 1;
        let broadcast: Rc<Broadcast> = Rc::default();
        self.clearing.broadcast.replace(Rc::clone(&broadcast));
        let marked = names(false);
        let all = [&marked[..], &names(true)].concat();
        let version = self.forget_on_cores(everything, all).await;
        self.announce(everything, marked, tag_log::batches(clears(true)), version);
        self.update_cores().await;
        self.clearing.is_broadcasting.set(true);
        let control = Rc::clone(self);
        // Not awaited here: two nodes that clear at the same time would wait for each other.
        runtime::spawn(async move {
            let everywhere = broadcast.is_acknowledged(control.answer_within()).await;
            let cleared = Cleared {
                version,
                everywhere,
            };
            control.end_round(requests, cleared);
            if is_busy {
                control.clearing.is_resting.set(true);
                runtime::sleep(tag_log::ROUND_REST).await;
                control.clearing.is_resting.set(false);
                control.clearing.rested.ring();
            }
            control.clearing.is_broadcasting.set(false);
            control.begin_rounds();
        });
    }

    /// Answers the requests of a round, or queues them for their repeat.
    fn end_round(&self, requests: Vec<Request>, cleared: Cleared) {
        let is_overtaken = self.membership.borrow().is_overtaken(cleared.version);
        for request in requests {
            let first = request.first;
            if is_overtaken && first.is_none() {
                let first = Some(cleared);
                let repeat = Request { first, ..request };
                self.clearing.asked.borrow_mut().push(repeat);
                continue;
            }
            // A node that missed the first round may have had a write that neither round covers.
            let everywhere = cleared.everywhere && first.is_none_or(|first| first.everywhere);
            let _ = request.clear.done.send(Ok(Cleared {
                everywhere,
                ..cleared
            }));
        }
    }

    /// Has all cores forget something. Returns the newest version up to which a
    /// core did. A core that cannot be asked learns of it from the next view.
    async fn forget_on_cores(&self, everything: bool, names: Vec<Name>) -> Version {
        let what = self.drive(|members, now, _| members.to_forget(now, everything, names));
        let what = Arc::new(what);
        let mut version = what.mark.version;
        for answer in self.ask_cores(|reply| CoreMessage::Forget(Arc::clone(&what), reply)) {
            version = version.max(answer.await.unwrap_or_default());
        }
        version
    }

    /// Has membership tell the other nodes what the cores have forgotten.
    fn announce(&self, everything: bool, names: Vec<Name>, logged: Vec<Tags>, version: Version) {
        let mut membership = self.membership.borrow_mut();
        if everything {
            membership.clear(boot_ms(), version);
            tracing::warn!(
                version = version.get(),
                "clear requested: flushing all items in the cluster"
            );
        } else {
            self.clearing.busy.borrow_mut().note(&logged);
            membership.mark_and_log(boot_ms(), names, logged, version);
        }
    }

    /// Takes room for a request, unless it must be refused. Returns whether it goes to the tag log.
    fn check(&self, clear: &Clear, room: &mut Room<'_>) -> Result<bool, NotCleared> {
        let view = self.view();
        if !view.joined() {
            return Err(NotCleared::Joining);
        }
        if self.clearing.has_left.get() {
            return Err(NotCleared::Draining);
        }
        let Some(names) = &clear.names else {
            return Ok(false);
        };
        let may_log = self.may_log(clear);
        let is_busy = self.clearing.busy.borrow().contains(&clear.namespace);
        if may_log && (is_busy || room.is_tight_for(names)) {
            return Ok(true);
        }
        match room.take(names) {
            Ok(()) => Ok(false),
            Err(_) if may_log => Ok(true),
            Err(refused) => {
                self.membership.borrow_mut().count_marks_refused();
                Err(refused)
            }
        }
    }

    /// Sends every core a message. The answer of one whose mailbox refuses it is an error.
    fn ask_cores<T>(&self, message: impl Fn(Sender<T>) -> CoreMessage) -> Vec<Receiver<T>> {
        let answers = self.node.mailboxes.iter().map(|mailbox| {
            let (reply, answer) = oneshot::channel();
            let _ = mailbox.try_send(message(reply));
            answer
        });
        answers.collect()
    }

    /// Waits until the cores have taken in all that was sent to them, and the tag log. Returns the newest version on
    /// any of them before they took in the log; `None` if one has ended.
    async fn wait_for_cores(&self) -> Option<Version> {
        let mut newest = Some(Version::ZERO);
        let tag_marks = self.tag_marks();
        let message = |reply| CoreMessage::Reached(Box::new(tag_marks.clone()), reply);
        for reached in self.ask_cores(message) {
            newest = newest.zip(reached.await.ok()).map(|(a, b)| a.max(b));
        }
        self.clearing.tag_marks.replace(tag_marks);
        newest
    }

    /// Makes a view of what membership knows, and waits until all cores have it. Returns what
    /// [`Control::wait_for_cores`] does.
    async fn update_cores(self: &Rc<Self>) -> Option<Version> {
        self.follow_membership();
        if self.view().version() != self.membership.borrow().version() {
            self.renew_view();
        }
        loop {
            self.follow_membership();
            let is_told = self.cores.borrow().is_told();
            // A core answers once it has taken in the view that was sent before.
            let newest = self.wait_for_cores().await;
            if newest.is_none() || is_told {
                return newest;
            }
        }
    }
}
