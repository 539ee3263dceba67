//! Mailboxes: bounded queues into one core, from any thread.
//!
//! Guarantees:
//!
//! - Each sender's messages arrive in order, and an accepted message is delivered while the
//!   receiver exists.
//! - No wake-up is lost. The receiver is woken at most once per turn and only while it waits,
//!   because waking a parked core is most of the cost of a hop.
//! - A busy receiver still yields to I/O between batches.
//! - The queue takes no locks, never exceeds its capacity and drops nothing under pressure.
//!
//! When the mailbox is full, `try_send` returns the message and `send` retries. The sender stops
//! reading its own input meanwhile, which provides backpressure. Dropping the receiver discards the
//! queue, and later sends fail with [`TrySendError::Disconnected`]. After all senders are dropped,
//! the receiver drains the queue and then gets zero.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll};
use std::time::Duration;

use atomic_waker::AtomicWaker;
pub use crossbeam_channel::TrySendError;
use crossbeam_channel::{self as channel, TryRecvError};

/// The most messages one [`Receiver::recv_many`] takes. More stay queued for the next
/// turn, so that a flood cannot keep a core from its sockets.
pub const RECEIVE_BATCH_MAX: usize = 1024;

/// After so many batches in a row the receiver lets its core reap I/O, even though it
/// waited between them: a wake-up from another core that comes before the core parks
/// makes monoio skip the reaping, so a steady stream of them would starve its sockets.
const BATCHES_PER_IO_TURN: u32 = 16;

/// How long [`Sender::send`] waits before it tries again. Nobody wakes it: it waits only if the
/// mailbox is overloaded.
const RETRY: Duration = Duration::from_millis(1);

/// `capacity` is at least 1.
pub fn mailbox<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (into, queue) = channel::bounded(capacity.max(1));
    let shared = Arc::<Shared>::default();
    let sender = Sender {
        queue: Some(into),
        shared: Arc::clone(&shared),
    };
    let receiver = Receiver {
        queue,
        shared,
        batches: 0,
        found_at_once: false,
    };
    (sender, receiver)
}

/// Aligned so that the mailboxes of two cores share no cache line.
#[derive(Default)]
#[repr(align(128))]
struct Shared {
    receiver: AtomicWaker,
    /// Set by the receiver before it waits; the sender that clears it wakes the receiver.
    receiver_waits: AtomicBool,
}

impl Shared {
    /// Wakes the receiver if it waits. Call it after the change it waits for.
    ///
    /// The fence pairs with the one in `recv_many`: either we see that it waits, or it
    /// sees our change when it looks once more before waiting (store, fence, load on both
    /// sides). `tests/runtime/wake_model.rs` tries every order of these steps.
    #[inline]
    fn wake_receiver(&self) {
        fence(Ordering::SeqCst);
        if self.receiver_waits.load(Ordering::Relaxed)
            && self.receiver_waits.swap(false, Ordering::AcqRel)
        {
            self.receiver.wake();
        }
    }
}

/// The sending end of a mailbox, for any thread.
pub struct Sender<T> {
    /// `None` only while it is being dropped.
    queue: Option<channel::Sender<T>>,
    shared: Arc<Shared>,
}

impl<T: Send> Sender<T> {
    /// Fails if there is no room.
    #[inline]
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        let Some(queue) = &self.queue else {
            return Err(TrySendError::Disconnected(message));
        };
        queue.try_send(message)?;
        self.shared.wake_receiver();
        Ok(())
    }

    /// Waits for room. Fails only if the receiver is gone. Must be called on a core. If dropped
    /// while it waits, the message is lost.
    pub async fn send(&self, mut message: T) -> Result<(), T> {
        loop {
            message = match self.try_send(message) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Disconnected(message)) => return Err(message),
                Err(TrySendError::Full(message)) => message,
            };
            super::sleep(RETRY).await;
        }
    }

    /// How many messages wait.
    pub fn len(&self) -> usize {
        self.queue.as_ref().map_or(0, channel::Sender::len)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        // The last one disconnects the queue, and the receiver must learn of it.
        drop(self.queue.take());
        self.shared.wake_receiver();
    }
}

/// The receiving end of a mailbox, for one core.
pub struct Receiver<T> {
    queue: channel::Receiver<T>,
    shared: Arc<Shared>,
    batches: u32,
    found_at_once: bool,
}

impl<T: Send> Receiver<T> {
    /// Waits for messages, appends all that there are to `into`, at most [`RECEIVE_BATCH_MAX`], and
    /// returns how many. 0 means that all senders are gone.
    ///
    /// May be dropped while it waits: no message is lost.
    pub async fn recv_many(&mut self, into: &mut Vec<T>) -> usize {
        self.batches = self.batches.wrapping_add(1);
        if self.found_at_once || self.batches.is_multiple_of(BATCHES_PER_IO_TURN) {
            super::yield_to_io().await;
        }
        let mut waited = false;
        let taken = poll_fn(|context| {
            let taken = self.poll_recv(into, context);
            waited |= taken.is_pending();
            taken
        })
        .await;
        self.found_at_once = !waited;
        taken
    }

    fn poll_recv(&mut self, into: &mut Vec<T>, context: &mut Context<'_>) -> Poll<usize> {
        if let Some(taken) = self.drain(into) {
            return Poll::Ready(taken);
        }
        self.shared.receiver.register(context.waker());
        self.shared.receiver_waits.store(true, Ordering::Release);
        // Messages put in before their sender could see us wait: see `wake_receiver`.
        fence(Ordering::SeqCst);
        match self.drain(into) {
            Some(taken) => {
                self.shared.receiver_waits.store(false, Ordering::Relaxed);
                Poll::Ready(taken)
            }
            None => Poll::Pending,
        }
    }

    /// The same without waiting.
    pub fn try_drain(&mut self, into: &mut Vec<T>) -> usize {
        self.drain(into).unwrap_or(0)
    }

    /// `None` if there is no message yet; 0 if there never will be one.
    #[inline]
    fn drain(&self, into: &mut Vec<T>) -> Option<usize> {
        let mut taken = 0;
        while taken < RECEIVE_BATCH_MAX {
            match self.queue.try_recv() {
                Ok(message) => into.push(message),
                Err(TryRecvError::Empty) if taken == 0 => return None,
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
            }
            taken += 1;
        }
        Some(taken)
    }
}
