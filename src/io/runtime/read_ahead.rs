//! Keeps receiving while a write is blocked.
//!
//! Many Redis and memcached clients write a whole pipeline before they read a reply. Once the
//! kernel's buffers are full in both directions, each side waits for the other. So when two sweeps of
//! the [`Deadlines`](super::Deadlines) find a write pending, a task takes what arrives out of the
//! socket until that write ends. The stream's next reads get those bytes first. They are not
//! interpreted, so this works under TLS, and costs nothing while writes do not block.
//!
//! **Memory.** The bytes are charged to the node's budget, and taken only while less than half of
//! that is in use. Beyond that the client has to wait. If it does not read either, its pipeline is
//! too long: the bytes are dropped, and so is whatever else it sends, until it gets to read the
//! error.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Aborter;
use crate::budget::{ConnectionBudget, CoreBudget};

/// How much is received at once.
const CHUNK_BYTES: usize = 64 << 10;

/// The pause when nothing can be received. It doubles up to the second, while nothing moves.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(64);

/// How long a client that has run out of memory may read nothing.
const STALL_MAX: Duration = Duration::from_secs(1);

/// The error of the one read that stands for the dropped bytes.
pub const PIPELINE_TOO_LONG: io::ErrorKind = io::ErrorKind::OutOfMemory;

/// The bytes that one connection has received ahead of its reads.
pub(super) struct ReadAhead {
    chunks: RefCell<VecDeque<Vec<u8>>>,
    /// How much of the first chunk was read.
    taken: Cell<usize>,
    budget: RefCell<ConnectionBudget>,
    /// Whether a write is pending. Only then is it certain that no read is.
    is_writing: Cell<bool>,
    has_task: Cell<bool>,
    has_overflowed: Cell<bool>,
    is_overflow_reported: Cell<bool>,
}

impl ReadAhead {
    pub(super) fn new(budget: &Rc<CoreBudget>) -> Self {
        Self {
            chunks: RefCell::default(),
            taken: Cell::new(0),
            budget: RefCell::new(ConnectionBudget::new(Rc::clone(budget))),
            is_writing: Cell::new(false),
            has_task: Cell::new(false),
            has_overflowed: Cell::new(false),
            is_overflow_reported: Cell::new(false),
        }
    }

    /// Receives from `socket` until [`ReadAhead::end`].
    pub(super) fn begin(self: &Rc<Self>, socket: &Aborter) {
        self.is_writing.set(true);
        if !self.has_task.replace(true) {
            let (this, socket) = (Rc::clone(self), socket.clone());
            super::spawn(async move {
                this.receive(&socket).await;
                this.has_task.set(false);
            });
        }
    }

    /// Must be called when the write ends, before the stream is read again.
    pub(super) fn end(&self) {
        self.is_writing.set(false);
    }

    /// Whether the next read comes from here.
    #[inline]
    pub(super) fn has_input(&self) -> bool {
        !self.chunks.borrow().is_empty()
            || self.has_overflowed.get() && !self.is_overflow_reported.get()
    }

    /// Reads into the spare room of `buf`.
    #[cold]
    pub(super) async fn read(&self, buf: &mut Vec<u8>) -> io::Result<usize> {
        if self.taken.get() == 0 {
            // These reads never wait, so the core's other tasks get a turn between chunks.
            super::yield_to_io().await;
        }
        let mut chunks = self.chunks.borrow_mut();
        let Some(chunk) = chunks.front() else {
            self.is_overflow_reported.set(true);
            return Err(PIPELINE_TOO_LONG.into());
        };
        let rest = &chunk[self.taken.get()..];
        let count = rest.len().min(buf.capacity() - buf.len());
        buf.extend_from_slice(&rest[..count]);
        self.taken.set(self.taken.get() + count);
        if count == rest.len() {
            chunks.pop_front();
            self.taken.set(0);
            self.budget.borrow_mut().hold(chunks.len() * CHUNK_BYTES);
        }
        Ok(count)
    }

    async fn receive(&self, socket: &Aborter) {
        let (mut delivered, mut delivered_at) = (socket.delivered(), Instant::now());
        let mut pause = PAUSE_MIN;
        while self.is_writing.get() && socket.is_alive() {
            let before = std::mem::replace(&mut delivered, socket.delivered());
            let received = if delivered != before {
                // The client reads, so it is not stuck.
                delivered_at = Instant::now();
                Err(io::ErrorKind::WouldBlock.into())
            } else if self.has_overflowed.get() {
                socket.receive_now(&mut Vec::with_capacity(CHUNK_BYTES))
            } else if self.has_room() {
                self.receive_chunk(socket)
            } else {
                if delivered_at.elapsed() >= STALL_MAX && socket.has_queued_input() {
                    self.overflow();
                }
                Err(io::ErrorKind::WouldBlock.into())
            };
            match received {
                Ok(1..) => {
                    pause = PAUSE_MIN;
                    super::yield_to_io().await;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    super::sleep(pause).await;
                    pause = (2 * pause).min(PAUSE_MAX);
                }
                // The stream's own read finds the end again.
                _ => return,
            }
        }
    }

    fn has_room(&self) -> bool {
        let budget = self.budget.borrow();
        let node = budget.core().budget();
        node.taken() < node.limit() / 2
    }

    fn receive_chunk(&self, socket: &Aborter) -> io::Result<usize> {
        let mut chunks = self.chunks.borrow_mut();
        let count = match chunks.back_mut().filter(|last| last.len() < CHUNK_BYTES) {
            Some(last) => socket.receive_now(last)?,
            None => {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let count = socket.receive_now(&mut chunk)?;
                chunks.extend((count > 0).then_some(chunk));
                count
            }
        };
        socket.count_received(count);
        self.budget.borrow_mut().hold(chunks.len() * CHUNK_BYTES);
        Ok(count)
    }

    fn overflow(&self) {
        let bytes = self.chunks.take().len() * CHUNK_BYTES;
        self.taken.set(0);
        self.has_overflowed.set(true);
        let mut budget = self.budget.borrow_mut();
        budget.hold(0);
        budget.core().count_refused(1);
        tracing::warn!(
            bytes,
            "a client sends a pipeline that exceeds the buffer limit, and reads no replies"
        );
    }
}
