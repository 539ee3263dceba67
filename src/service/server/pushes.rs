//! What a connection has to send without being asked.
//!
//! Other tasks of the core queue complete frames here, which wakes the connection. Its protocol takes
//! them between two requests, so a push never interrupts or overtakes a response.
//!
//! **Memory.** Pushes are charged to the node's budget. A client whose backlog is too long is
//! disconnected, and the limit shrinks as the budget runs out, so that slow clients cannot take the
//! memory that requests need. Within that limit a client may pause for any time, unless half of the
//! budget is in use: then the write timeout applies.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::Responses;
use crate::budget::{Budget, ConnectionBudget, CoreBudget, SMALL_BYTES_MAX};
use crate::runtime::{Aborter, Transport};
use crate::store::ValueView;

/// One client's backlog may take 1/N of the node's budget.
const BACKLOG_SHARE: usize = 8;

/// The limit while more than half of the budget is in use.
const TIGHT_BACKLOG_BYTES: usize = 1 << 20;

/// The buffer that an empty queue keeps.
const BYTES_KEPT: usize = 16 << 10;

/// A large payload that the queues of one core share. It is charged once.
pub struct SharedPayload {
    bytes: Arc<[u8]>,
    _budget: ConnectionBudget,
}

impl SharedPayload {
    pub fn new(bytes: Arc<[u8]>, budget: &Rc<CoreBudget>) -> Rc<Self> {
        let mut budget = ConnectionBudget::new(Rc::clone(budget));
        budget.hold(bytes.len());
        Rc::new(Self {
            bytes,
            _budget: budget,
        })
    }
}

/// Why a push was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotQueued {
    /// The backlog was too long, and the client has been disconnected for it.
    TooSlow,
    /// It was disconnected before.
    Closed,
}

/// A position in the sequence of a connection's pushes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(u64);

struct Queue {
    bytes: Vec<u8>,
    /// Each with its place in `bytes`.
    shared: Vec<(usize, Rc<SharedPayload>)>,
    /// Those that are being written, which stay charged. Each with the end of what was taken with it.
    writing: Vec<(Position, Rc<SharedPayload>)>,
    budget: ConnectionBudget,
}

/// The pushes of one connection.
pub struct Pushes {
    queue: RefCell<Queue>,
    /// How many bytes have been queued, taken by the protocol, and written.
    queued: Cell<u64>,
    taken: Cell<u64>,
    written: Cell<u64>,
    is_sending: Cell<bool>,
    is_closed: Cell<bool>,
    is_notified: Cell<bool>,
    socket: Aborter,
    waker: Cell<Option<Waker>>,
}

impl Pushes {
    pub fn new(socket: Aborter, budget: &Rc<CoreBudget>) -> Self {
        Self {
            queue: RefCell::new(Queue {
                bytes: Vec::new(),
                shared: Vec::new(),
                writing: Vec::new(),
                budget: ConnectionBudget::new(Rc::clone(budget)),
            }),
            queued: Cell::new(0),
            taken: Cell::new(0),
            written: Cell::new(0),
            is_sending: Cell::new(false),
            is_closed: Cell::new(false),
            is_notified: Cell::new(false),
            socket,
            waker: Cell::new(None),
        }
    }

    /// Queues a frame: what `write` appends, and then `payload`.
    ///
    /// # Errors
    ///
    /// If the client is disconnected.
    #[inline]
    pub fn push(
        &self,
        write: impl FnOnce(&mut Vec<u8>),
        payload: Option<&Rc<SharedPayload>>,
    ) -> Result<(), NotQueued> {
        if self.is_closed.get() {
            return Err(NotQueued::Closed);
        }
        let backlog = (self.queued.get() - self.taken.get()) as usize;
        if backlog > SMALL_BYTES_MAX
            && backlog > backlog_max(self.queue.borrow().budget.core().budget())
        {
            self.close();
            return Err(NotQueued::TooSlow);
        }
        let queue = &mut *self.queue.borrow_mut();
        let before = queue.bytes.len();
        write(&mut queue.bytes);
        let mut added = queue.bytes.len() - before;
        if let Some(payload) = payload {
            added += payload.bytes.len();
            queue.shared.push((queue.bytes.len(), Rc::clone(payload)));
        }
        queue.budget.hold(queue.bytes.capacity());
        self.queued.set(self.queued.get() + added as u64);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    /// Queues a push without bytes. Once that is written, so are the responses to all requests so far.
    pub fn mark(&self) -> Position {
        if !self.is_closed.get() {
            self.queued.set(self.queued.get() + 1);
            self.waker.take().into_iter().for_each(Waker::wake);
        }
        self.end()
    }

    /// Disconnects the client, and drops what is queued. Returns whether it was still connected.
    pub fn close(&self) -> bool {
        let queue = &mut *self.queue.borrow_mut();
        (queue.bytes, queue.shared) = Default::default();
        queue.budget.hold(0);
        self.taken.set(self.queued.get());
        self.socket.shutdown_both();
        !self.is_closed.replace(true)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queued.get() == self.taken.get() && !self.is_notified.get()
    }

    /// Gives the protocol a turn, as a push would.
    pub fn notify(&self) {
        self.is_notified.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Whether it was notified since the last call.
    pub fn take_notice(&self) -> bool {
        self.is_notified.take()
    }

    /// Moves what is queued behind the responses so far.
    pub fn take(&self, responses: &mut Responses) {
        let queue = &mut *self.queue.borrow_mut();
        let is_large = queue.bytes.capacity() > BYTES_KEPT;
        if is_large && queue.shared.is_empty() && responses.is_empty() {
            responses.bytes = std::mem::take(&mut queue.bytes);
        }
        let mut start = 0;
        for (at, payload) in queue.shared.drain(..) {
            responses.bytes.extend_from_slice(&queue.bytes[start..at]);
            responses.push_body(ValueView::Shared(&payload.bytes));
            queue.writing.push((self.end(), payload));
            start = at;
        }
        responses.bytes.extend_from_slice(&queue.bytes[start..]);
        match is_large {
            true => queue.bytes = Vec::new(),
            false => queue.bytes.clear(),
        }
        queue.budget.hold(queue.bytes.capacity());
        self.taken.set(self.queued.get());
    }

    /// Notes that the socket has got all that was taken.
    pub fn note_written(&self) {
        self.note_written_to(self.taken());
    }

    /// Notes that the socket has got the pushes up to `end`.
    pub(super) fn note_written_to(&self, end: Position) {
        let end = end.min(self.taken()).max(Position(self.written.get()));
        self.written.set(end.0);
        self.queue.borrow_mut().writing.retain(|it| it.0 > end);
    }

    /// The end of what the protocol has taken so far.
    pub(super) fn taken(&self) -> Position {
        Position(self.taken.get())
    }

    pub(super) fn set_sending(&self, is_sending: bool) {
        self.is_sending.set(is_sending);
    }

    /// Whether the connection waits for its client to take what it has sent.
    pub fn is_sending(&self) -> bool {
        self.is_sending.get()
    }

    /// The end of what has been queued so far.
    pub fn end(&self) -> Position {
        Position(self.queued.get())
    }

    pub fn has_written(&self, position: Position) -> bool {
        self.written.get() >= position.0
    }

    /// Waits for input or for a push, and returns whether there is input. All responses are written.
    pub(super) async fn wait(&self, stream: &mut impl Transport) -> bool {
        self.note_written();
        poll_fn(|context| {
            // Input comes first, or a stream of pushes would keep requests from being read.
            if stream.poll_input(context).is_ready() {
                return Poll::Ready(true);
            }
            if !self.is_empty() {
                return Poll::Ready(false);
            }
            self.waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await
    }
}

impl fmt::Debug for Pushes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pushes({} bytes)", self.queued.get() - self.taken.get())
    }
}

fn backlog_max(node: &Budget) -> usize {
    let (taken, limit) = (node.taken(), node.limit());
    if taken < limit / 2 {
        limit / BACKLOG_SHARE
    } else if taken < limit / 4 * 3 {
        TIGHT_BACKLOG_BYTES.min(limit / BACKLOG_SHARE)
    } else {
        SMALL_BYTES_MAX
    }
}
