//! Waits until a stream has input, in a way that may be given up.
//!
//! A connection that must write while its client is silent cannot wait in a read, because a pending
//! read is never dropped. So a task waits on a duplicate of its descriptor. That wait stays in place
//! across any number of writes, and ends when the socket is shut down.

use std::cell::Cell;
use std::io;
use std::os::fd::BorrowedFd;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::{Alarm, backend};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Resting,
    /// The task waits. Holds how many bytes the stream had received when it began.
    Waiting(u64),
    /// There was input after that many bytes.
    Readable(u64),
    Closed,
}

#[derive(Default)]
struct Shared {
    state: Cell<State>,
    /// Wakes the task.
    alarm: Alarm,
    reader: Cell<Option<Waker>>,
}

/// The stream's side. Shut the socket down before dropping it.
pub(super) struct Readable(Rc<Shared>);

impl Readable {
    pub(super) fn new(socket: BorrowedFd<'_>) -> io::Result<Self> {
        let duplicate = backend::RawStream::from_std(socket.try_clone_to_owned()?.into())?;
        let shared = Rc::<Shared>::default();
        super::spawn(watch(duplicate, Rc::clone(&shared)));
        Ok(Self(shared))
    }

    /// Ready if a read would not wait. The stream has `received` bytes so far.
    pub(super) fn poll(&self, received: u64, context: &Context<'_>) -> Poll<()> {
        let shared = &self.0;
        match shared.state.get() {
            // If the stream has received more since, that may have been all of the input.
            State::Readable(then) if then == received => return Poll::Ready(()),
            State::Waiting(_) => {}
            _ => {
                shared.state.set(State::Waiting(received));
                shared.alarm.ring();
            }
        }
        shared.reader.set(Some(context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Readable {
    fn drop(&mut self) {
        self.0.state.set(State::Closed);
        self.0.alarm.ring();
    }
}

async fn watch(socket: backend::RawStream, shared: Rc<Shared>) {
    while shared.state.get() != State::Closed {
        if !matches!(shared.state.get(), State::Waiting(_)) {
            shared.alarm.rung().await;
            continue;
        }
        // After an error, a read does not wait either.
        let _ = socket.readable().await;
        if let State::Waiting(received) = shared.state.get() {
            shared.state.set(State::Readable(received));
            shared.reader.take().into_iter().for_each(Waker::wake);
        }
    }
}
