//! A semaphore for the tasks of one core.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

#[derive(Debug)]
pub struct Credits {
    available: Cell<usize>,
    waiting: RefCell<VecDeque<Waker>>,
}

impl Credits {
    pub fn new(available: usize) -> Self {
        Self {
            available: Cell::new(available),
            waiting: RefCell::new(VecDeque::new()),
        }
    }

    pub async fn acquire(&self) {
        poll_fn(|context| match self.available.get() {
            0 => {
                self.waiting.borrow_mut().push_back(context.waker().clone());
                Poll::Pending
            }
            available => {
                self.available.set(available - 1);
                Poll::Ready(())
            }
        })
        .await;
    }

    pub fn release(&self) {
        self.available.set(self.available.get() + 1);
        if let Some(waker) = self.waiting.borrow_mut().pop_front() {
            waker.wake();
        }
    }
}
