//! A pause that can be cut short, for tasks that have nothing to do for a while.
//!
//! One task pauses on an [`Alarm`]; another one of the same thread rings when there is something
//! to do. A ring between pauses is not lost: it ends the next one at once.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

#[derive(Debug, Default)]
pub struct Alarm {
    rung: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Alarm {
    /// Ends the pause.
    pub fn ring(&self) {
        self.rung.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Waits until it rings, for at most `longest`.
    pub async fn pause(&self, longest: Duration) {
        super::timeout(longest, self.rung()).await;
    }

    pub async fn rung(&self) {
        poll_fn(|context| {
            if self.rung.take() {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
