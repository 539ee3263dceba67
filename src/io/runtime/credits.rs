//! A semaphore for the tasks of one core. Tasks get their credits in the order in which they ask.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

#[derive(Debug)]
pub struct Credits {
    available: Cell<usize>,
    /// By their tickets. A waiter leaves when it is given its credits, so one that is not polled holds up no other.
    waiting: RefCell<BTreeMap<u64, Waiter>>,
    last_ticket: Cell<u64>,
}

#[derive(Debug)]
struct Waiter {
    count: usize,
    waker: Waker,
}

/// Dropping it returns its credits, or its place in the queue.
#[derive(Debug)]
#[must_use]
pub struct Permit<'a> {
    credits: &'a Credits,
    count: usize,
    ticket: u64,
}

impl Credits {
    pub fn new(available: usize) -> Self {
        Self {
            available: Cell::new(available),
            waiting: RefCell::default(),
            last_ticket: Cell::new(0),
        }
    }

    /// Waits for `count` credits, which must be at most all that there are.
    pub async fn acquire(&self, count: usize) -> Permit<'_> {
        let ticket = self.last_ticket.get() + 1;
        self.last_ticket.set(ticket);
        let permit = Permit {
            credits: self,
            count,
            ticket,
        };
        if self.waiting.borrow().is_empty() && self.take(count) {
            return permit;
        }
        let waker = Waker::noop().clone();
        (self.waiting.borrow_mut()).insert(ticket, Waiter { count, waker });
        poll_fn(|context| match self.waiting.borrow_mut().get_mut(&ticket) {
            Some(waiter) => {
                waiter.waker.clone_from(context.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        permit
    }

    /// Returns the credits of a permit that was forgotten.
    pub fn release(&self, count: usize) {
        self.available.update(|available| available + count);
        while let Some(waiter) = self.serve_first() {
            waiter.waker.wake();
        }
    }

    fn serve_first(&self) -> Option<Waiter> {
        let mut waiting = self.waiting.borrow_mut();
        let first = waiting.first_entry()?;
        self.take(first.get().count).then(|| first.remove())
    }

    fn take(&self, count: usize) -> bool {
        let left = self.available.get().checked_sub(count);
        left.map(|left| self.available.set(left)).is_some()
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let was_waiting = self.credits.waiting.borrow_mut().remove(&self.ticket);
        // A waiter that leaves has nothing to return, but those behind it may fit now.
        self.credits.release(was_waiting.map_or(self.count, |_| 0));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    struct Task<'a> {
        count: usize,
        asking: Pin<Box<dyn Future<Output = Permit<'a>> + 'a>>,
        permit: Option<Permit<'a>>,
        woken: Arc<Woken>,
    }

    impl<'a> Task<'a> {
        fn new(credits: &'a Credits, count: usize) -> Self {
            let mut task = Self {
                count,
                asking: Box::pin(credits.acquire(count)),
                permit: None,
                woken: Arc::default(),
            };
            task.poll();
            task
        }

        /// Each poll brings a new waker.
        fn poll(&mut self) {
            if self.permit.is_some() {
                return;
            }
            self.woken = Arc::default();
            let waker = Waker::from(Arc::clone(&self.woken));
            if let Poll::Ready(permit) = self.asking.as_mut().poll(&mut Context::from_waker(&waker))
            {
                self.permit = Some(permit);
            }
        }

        fn is_served(&self) -> bool {
            self.permit.is_some() || self.woken.0.load(Ordering::Relaxed)
        }
    }

    /// Tries every short sequence of steps, of which each starts a task, or polls or drops one of the first three.
    #[test]
    fn the_oldest_tasks_that_fit_are_served_and_no_other() {
        const TOTAL: usize = 3;
        const CHOICES: usize = 9;
        const STEPS: u32 = 6;
        for sequence in 0..CHOICES.pow(STEPS) {
            let credits = Credits::new(TOTAL);
            let mut tasks: Vec<Task> = Vec::new();
            for step in 0..STEPS {
                let choice = sequence / CHOICES.pow(step) % CHOICES;
                match (choice / 3, choice % 3) {
                    (0, size) => tasks.push(Task::new(&credits, size + 1)),
                    (1, index) if index < tasks.len() => tasks[index].poll(),
                    (2, index) if index < tasks.len() => drop(tasks.remove(index)),
                    _ => break,
                }
                let mut asked = 0;
                for task in &tasks {
                    asked += task.count;
                    assert_eq!(task.is_served(), asked <= TOTAL, "{sequence}, {step}");
                }
            }
        }
    }
}
