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
//! them, so it serves no invalidated item after the response.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Control;
use crate::clock::Version;
use crate::cluster::membership::knows_mark;
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::node::messages::CoreMessage;
use crate::runtime::oneshot::{self, Receiver, Sender};
use crate::runtime::{self, Alarm, boot_ms};
use crate::store::Name;

#[derive(Debug)]
pub struct Clear {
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

/// A reply to another node, held back until this node's cores know what that node told.
type HeldReply = (Sender<Vec<u8>>, Vec<u8>);

/// How far clearing is.
#[derive(Default)]
pub(super) struct Clearing {
    /// For the next round.
    asked: RefCell<Vec<Clear>>,
    held_replies: RefCell<Vec<HeldReply>>,
    /// Whether a task runs rounds.
    is_running: Cell<bool>,
    /// Of the latest round.
    pub(super) broadcast: RefCell<Rc<Broadcast>>,
    /// Whether other nodes have yet to acknowledge it.
    is_broadcasting: Cell<bool>,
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
    /// Clears everything, or one namespace. Returns once the cores of this node know.
    pub async fn clear(
        self: &Rc<Self>,
        namespace: Option<Namespace>,
    ) -> Result<Version, NotCleared> {
        let (done, answer) = oneshot::channel();
        let names = namespace.map(|namespace| vec![Name::namespace(&namespace)]);
        self.clear_soon(Clear { names, done });
        let cleared = answer.await.unwrap_or(Err(NotCleared::Busy));
        cleared.map(|cleared| cleared.version)
    }

    /// The same for a caller on another thread.
    pub(super) fn clear_soon(self: &Rc<Self>, clear: Clear) {
        self.clearing.asked.borrow_mut().push(clear);
        self.begin_rounds();
    }

    /// Sends a reply once the cores know what this node knows now.
    pub(super) fn reply_once_cores_know(self: &Rc<Self>, reply: HeldReply) {
        self.clearing.held_replies.borrow_mut().push(reply);
        self.begin_rounds();
    }

    fn begin_rounds(self: &Rc<Self>) {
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
            let replies = self.clearing.held_replies.take();
            if asked.is_empty() && replies.is_empty() {
                return self.clearing.is_running.set(false);
            }
            let broadcast: Rc<Broadcast> = Rc::default();
            let mut results = Vec::new();
            if !asked.is_empty() {
                self.clearing.broadcast.replace(Rc::clone(&broadcast));
                results = self.clear_round(&asked).await;
            }
            self.update_cores().await;
            for (reply, message) in replies {
                let _ = reply.send(message);
            }
            if asked.is_empty() {
                continue;
            }
            self.clearing.is_broadcasting.set(true);
            let control = Rc::clone(&self);
            // Not awaited here: two nodes that clear at the same time would wait for each other.
            runtime::spawn(async move {
                let everywhere = broadcast.is_acknowledged(control.answer_within()).await;
                for (clear, version) in asked.into_iter().zip(results) {
                    let cleared = version.map(|version| Cleared {
                        version,
                        everywhere,
                    });
                    let _ = clear.done.send(cleared);
                }
                control.clearing.is_broadcasting.set(false);
                control.begin_rounds();
            });
        }
    }

    /// Clears on this node what was asked for, and tells the others. Returns up to which version
    /// each is forgotten, or why not.
    async fn clear_round(&self, asked: &[Clear]) -> Vec<Result<Version, NotCleared>> {
        let (mut results, mut names) = (Vec::with_capacity(asked.len()), BTreeSet::new());
        let everything = asked.iter().any(|clear| clear.names.is_none());
        for clear in asked {
            results.push(self.check(clear, &names).map(|()| {
                names.extend(clear.names.iter().flatten().cloned());
            }));
        }
        let version = match results.iter().any(Result::is_ok) {
            true => self.forget(everything, names.into_iter().collect()).await,
            false => Version::ZERO,
        };
        let results = results.into_iter();
        results.map(|result| result.map(|()| version)).collect()
    }

    /// Has all cores, and then membership, forget something. Returns the newest version up to which a
    /// core did. A core that cannot be asked learns of it from the next view.
    async fn forget(&self, everything: bool, names: Vec<Name>) -> Version {
        let what = self.drive(|members, now, _| members.to_forget(now, everything, names.clone()));
        let what = Arc::new(what);
        let mut version = what.mark.version;
        for answer in self.ask_cores(|reply| CoreMessage::Forget(Arc::clone(&what), reply)) {
            version = version.max(answer.await.unwrap_or_default());
        }
        let mut membership = self.membership.borrow_mut();
        if everything {
            membership.clear(boot_ms(), version);
            tracing::warn!(
                version = version.get(),
                "clear requested: flushing all items in the cluster"
            );
        }
        // Does no harm where another node has marked the same later.
        membership.mark(boot_ms(), names, version);
        version
    }

    /// Whether this can be cleared together with the names of `others`.
    fn check(&self, clear: &Clear, others: &BTreeSet<Name>) -> Result<(), NotCleared> {
        let view = self.view();
        if !view.joined() {
            return Err(NotCleared::Joining);
        }
        if self.node.draining.load(Ordering::Relaxed) {
            return Err(NotCleared::Draining);
        }
        let Some(names) = &clear.names else {
            return Ok(());
        };
        if !names.iter().all(|name| knows_mark(view.protocol(), name)) {
            return Err(NotCleared::OldRelease);
        }
        let membership = self.membership.borrow();
        let is_new = |name: &&Name| membership.marks().get(name).is_none();
        let new = BTreeSet::from_iter(others.iter().chain(names).filter(is_new));
        match membership.marks().len() + new.len() <= self.node.settings.marks {
            true => Ok(()),
            false => Err(NotCleared::TooMany),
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

    /// Waits until the cores have taken in all that was sent to them; false if one has ended.
    async fn wait_for_cores(&self) -> bool {
        let mut all = true;
        for reached in self.ask_cores(CoreMessage::Reached) {
            all &= reached.await.is_ok();
        }
        all
    }

    /// Makes a view of what membership knows, and waits until all cores have it.
    async fn update_cores(self: &Rc<Self>) {
        self.follow_membership();
        if self.view().version() != self.membership.borrow().version() {
            self.renew_view();
        }
        loop {
            self.follow_membership();
            let is_told = self.cores.borrow().is_told();
            // A core answers once it has taken in the view that was sent before.
            if !self.wait_for_cores().await || is_told {
                return;
            }
        }
    }
}
