//! Paces large writes, so that they do not hold up the small ones of their core.
//!
//! Copying or encrypting a megabyte takes up to a millisecond, and many connections may have one to
//! send at once. So after each read a connection may write [`PIECE_BYTES`] right away. Anything larger
//! goes in pieces of that size, and each piece waits in the core's queue. The queue releases one piece
//! per turn of the core's loop, first come, first served.
//!
//! **A busy core** has long turns, and one piece per turn would starve large writes. So a turn
//! releases one more piece for each [`PIECE_INTERVAL`] that the last one took.
//!
//! **A slow peer** delays nobody: a piece has left the queue before it waits for its socket. The queue
//! holds at most one entry per connection.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

const PIECE_BYTES: usize = 128 << 10;

/// Large writes get at least one piece in this time, about 130 MB/s. A piece must take far less, or
/// long turns would keep themselves long.
const PIECE_INTERVAL: Duration = Duration::from_millis(1);

/// How many bytes a connection may write before it has to queue.
pub(super) struct Allowance(usize);

impl Allowance {
    pub(super) const FULL: Self = Self(PIECE_BYTES);

    /// Takes `bytes` if there are that many.
    #[inline]
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let left = self.0.checked_sub(bytes);
        left.inspect(|&left| self.0 = left).is_some()
    }

    /// Queues for a piece, and takes up to `bytes` of it. Returns how many.
    pub(super) async fn take_queued(&mut self, bytes: usize) -> usize {
        let mut ticket = None;
        poll_fn(|context| {
            let Some(ticket) = ticket else {
                ticket = Some(enqueue(context.waker()));
                return Poll::Pending;
            };
            match QUEUE.with_borrow(|queue| ticket < queue.released) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
        let taken = bytes.min(PIECE_BYTES);
        self.0 = PIECE_BYTES - taken;
        taken
    }
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waker>,
    /// How many have left: the ticket of the first that waits.
    released: u64,
    /// Whether [`release`] is running.
    is_releasing: bool,
}

thread_local! {
    static QUEUE: RefCell<Queue> = RefCell::default();
}

/// Returns the ticket.
fn enqueue(waker: &Waker) -> u64 {
    let (ticket, was_releasing) = QUEUE.with_borrow_mut(|queue| {
        let ticket = queue.released + queue.waiting.len() as u64;
        queue.waiting.push_back(waker.clone());
        (ticket, std::mem::replace(&mut queue.is_releasing, true))
    });
    if !was_releasing {
        super::spawn(release());
    }
    ticket
}

/// Releases pieces, turn by turn, until none waits.
async fn release() {
    let mut pieces = 1;
    while QUEUE.with_borrow_mut(|queue| queue.release(pieces)) {
        let began = Instant::now();
        super::yield_to_io().await;
        pieces = 1 + began.elapsed().div_duration_f32(PIECE_INTERVAL) as usize;
    }
}

impl Queue {
    /// False if none was waiting.
    fn release(&mut self, pieces: usize) -> bool {
        let pieces = pieces.min(self.waiting.len());
        self.released += pieces as u64;
        self.waiting.drain(..pieces).for_each(Waker::wake);
        self.is_releasing = pieces > 0;
        self.is_releasing
    }
}

/// Lets go of the tasks of a core that ends.
pub(super) fn clear() {
    QUEUE.take();
}
