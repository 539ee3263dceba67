//! Drives [`invalidation`]: carries its tasks to the cores, and keeps its time.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use super::Control;
use crate::clock::Version;
use crate::cluster::View;
use crate::cluster::invalidation::{self, Cleared, CoreTask, Counts, Limits, Request, RoundId};
use crate::cluster::membership::Membership;
use crate::cluster::rng::Rng;
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::node::messages::CoreMessage;
use crate::runtime::oneshot::{self, Sender};
use crate::runtime::{self, Alarm, boot_ms};
use crate::store::{MARKS_MAX, TagMarks};

/// By default the tag log may take 1/N of the memory of the process, up to [`AUTO_BYTES_MAX`].
const AUTO_SHARE: u64 = 16;
const AUTO_BYTES_MAX: u64 = 128 << 20;

type Done = Sender<Result<Cleared, NotCleared>>;
pub(super) type Invalidation = invalidation::Invalidation<Done, Sender<Vec<u8>>>;

/// A request, and where its result goes.
pub type Clear = (Request, Done);

#[derive(Default)]
pub(super) struct Clearing {
    /// The deadline that [`Control::take_clears`] waits for, and what ends its wait.
    deadline_ms: Cell<Option<u64>>,
    alarm: Alarm,
    // What the cores had last. This thread holds it longest, so no core frees its memory.
    tag_marks: RefCell<TagMarks>,
    replaced: Cell<Option<Arc<View>>>,
}

impl Control {
    /// Clears everything, or one namespace. Returns once all nodes know, or took too long.
    pub async fn clear(
        self: &Rc<Self>,
        namespace: Option<Namespace>,
    ) -> Result<Cleared, NotCleared> {
        let (done, answer) = oneshot::channel();
        self.ask([(Request::clear(namespace), done)]);
        answer.await.unwrap_or(Err(NotCleared::Busy))
    }

    pub fn invalidation_counts(&self) -> Counts {
        self.invalidation.borrow().counts()
    }

    /// Passes on the requests of the cores, and ticks at each deadline.
    pub async fn take_clears(self: Rc<Self>, mut inbox: runtime::Receiver<Clear>) {
        let mut clears = Vec::new();
        loop {
            self.wait_for_clears(&mut inbox, &mut clears).await;
            while inbox.try_drain(&mut clears) == runtime::RECEIVE_BATCH_MAX {}
            self.ask(clears.drain(..));
        }
    }

    /// Waits for a request or the deadline. During a rest, requests do not wake this thread.
    async fn wait_for_clears(&self, inbox: &mut runtime::Receiver<Clear>, into: &mut Vec<Clear>) {
        let mut deadline = pin!(self.wait_for_deadline());
        let mut received = pin!(inbox.recv_many(into));
        let is_resting = || self.invalidation.borrow().is_resting();
        poll_fn(|context| match deadline.as_mut().poll(context) {
            Poll::Pending if !is_resting() => received.as_mut().poll(context).map(drop),
            polled => polled,
        })
        .await;
    }

    async fn wait_for_deadline(&self) {
        let Clearing {
            deadline_ms, alarm, ..
        } = &self.clearing;
        loop {
            match deadline_ms.get().map(|at| at.saturating_sub(boot_ms())) {
                None => alarm.rung().await,
                Some(0) => return,
                Some(left_ms) => alarm.pause(Duration::from_millis(left_ms)).await,
            }
        }
    }

    fn ask(self: &Rc<Self>, clears: impl IntoIterator<Item = Clear>) {
        let settings = &self.node.settings;
        let auto_bytes = settings.for_retention(AUTO_BYTES_MAX);
        let tag_log_bytes = match (settings.tag_log, self.node.memory.process.get()) {
            (Some(limit), _) => settings.for_snapshots(limit.0),
            (None, 0) => auto_bytes,
            (None, process) => auto_bytes.min(settings.for_snapshots(process / AUTO_SHARE)),
        };
        let limits = Limits {
            marks: MARKS_MAX.min(settings.for_retention(settings.marks as u64) as usize),
            tag_log_bytes: tag_log_bytes.min(invalidation::TAG_LOG_BYTES_MAX as u64),
        };
        self.drive_invalidation(|invalidation, members, now, rng| {
            for (request, done) in clears {
                invalidation.ask(request, limits, done);
            }
            invalidation.tick(members, now, rng);
        });
    }

    /// Passes on the reply to an announcement; `None` if there is none.
    pub(super) fn answered(self: &Rc<Self>, round: RoundId, reply: Option<&[u8]>) {
        self.drive_invalidation(|invalidation, members, now, rng| {
            invalidation.answered(members, now, rng, round, reply);
        });
    }

    /// Like [`Control::drive`], for both machines, and carries out what follows.
    pub(super) fn drive_invalidation<R>(
        self: &Rc<Self>,
        act: impl FnOnce(&mut Invalidation, &mut Membership, u64, &mut Rng) -> R,
    ) -> R {
        let result = self
            .drive(|members, now, rng| act(&mut self.invalidation.borrow_mut(), members, now, rng));
        let deadline_ms = self.invalidation.borrow().deadline_ms();
        if self.clearing.deadline_ms.replace(deadline_ms) != deadline_ms {
            self.clearing.alarm.ring();
        }
        self.follow_membership();
        result
    }

    pub(super) async fn run_on_cores(self: Rc<Self>, task: CoreTask) {
        let is_update = matches!(task, CoreTask::Update);
        let version = match task {
            CoreTask::Forget(what) => {
                let what = Arc::new(what);
                let asked = self.ask_cores(|reply| CoreMessage::Forget(Arc::clone(&what), reply));
                let version = asked.await.0.max(what.mark.version);
                if what.everything {
                    tracing::warn!(
                        version = version.get(),
                        "clear requested: flushing all items in the cluster"
                    );
                }
                version
            }
            CoreTask::Report => self.wait_for_cores().await.0,
            CoreTask::Update => self.update_cores().await,
        };
        // New marks follow any other task, and replace the whole table in the view.
        (self.clearing.replaced).set((!is_update).then(|| self.view()));
        self.drive_invalidation(|invalidation, members, now, rng| {
            invalidation.cores_done(members, now, rng, version);
        });
    }

    /// The tag log's marks, as cores take them.
    pub(super) fn tag_marks(&self) -> TagMarks {
        self.invalidation
            .borrow()
            .ledger()
            .tag_log()
            .marks()
            .clone()
    }

    /// Sends every core a message. Returns the highest answer, and whether all have answered. A core
    /// whose mailbox refuses it learns from the next view.
    async fn ask_cores(&self, message: impl Fn(Sender<Version>) -> CoreMessage) -> (Version, bool) {
        let answers = self.node.mailboxes.iter().map(|mailbox| {
            let (reply, answer) = oneshot::channel();
            let _ = mailbox.try_send(message(reply));
            answer
        });
        let (mut newest, mut all_answered) = (Version::ZERO, true);
        for answer in Vec::from_iter(answers) {
            match answer.await {
                Ok(version) => newest = newest.max(version),
                Err(_) => all_answered = false,
            }
        }
        (newest, all_answered)
    }

    /// Waits until the cores have taken in all that was sent to them, and the tag log. They answer
    /// with their newest version before they took in the log.
    async fn wait_for_cores(&self) -> (Version, bool) {
        let tag_marks = self.tag_marks();
        let message = |reply| CoreMessage::Reached(Box::new(tag_marks.clone()), reply);
        let answers = self.ask_cores(message).await;
        self.clearing.tag_marks.replace(tag_marks);
        answers
    }

    /// Makes a view of what membership knows, and waits until all cores have it, or one has ended.
    async fn update_cores(self: &Rc<Self>) -> Version {
        if self.view().version() != self.membership.borrow().version() {
            self.renew_view();
        }
        loop {
            self.follow_membership();
            let is_told = self.cores.borrow().is_told();
            // A core answers once it has taken in the view that was sent before.
            let (newest, all_answered) = self.wait_for_cores().await;
            if is_told || !all_answered {
                return newest;
            }
        }
    }
}
