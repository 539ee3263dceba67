//! Runs the tasks of one core, in the order in which they were woken.
//!
//! A *turn* takes the events of sockets and the wake-ups from other threads, runs the tasks that are
//! ready, and then those that had yielded.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll, Wake, Waker};

use crossbeam_channel::{Receiver, Sender};
use rustix::event::{EventfdFlags, eventfd};
use slab::Slab;

use super::reactor::Reactor;

/// Tasks that keep waking each other run so many times before the core looks for I/O again.
const PASSES_MAX: usize = 16;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy, PartialEq)]
struct TaskId {
    index: usize,
    /// Tells the task from earlier ones at its index, whose wakers may still exist.
    serial: u64,
}

/// The first task of an executor.
const MAIN: TaskId = TaskId {
    index: 0,
    serial: 0,
};

struct Task {
    serial: u64,
    is_queued: bool,
    /// `None` while it runs, and for the main future, which is on the stack.
    body: Option<Body>,
}

struct Body {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

/// How other threads wake a core's tasks.
struct Remote {
    woken: Sender<TaskId>,
    /// The main future reads the core's mailbox, and so gets nearly all wake-ups. A flag spares them the
    /// allocations of the queue.
    is_main_woken: AtomicBool,
    /// The thread that clears it signals the event.
    is_parked: AtomicBool,
    event: OwnedFd,
}

impl Remote {
    fn wake(&self, task: TaskId) {
        if task == MAIN {
            self.is_main_woken.swap(true, Ordering::Release);
        } else {
            // It fails only if the core has ended.
            let _ = self.woken.send(task);
        }
        // Pairs with the fence in `take_events`: the core sees the task, or this thread sees it parked.
        fence(Ordering::SeqCst);
        if self.is_parked.swap(false, Ordering::Relaxed) {
            // Each write is an edge, so the counter is never read. It cannot overflow in a lifetime.
            let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
        }
    }
}

struct TaskWaker {
    task: TaskId,
    remote: Arc<Remote>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_own = |it: &&Rc<Executor>| Arc::ptr_eq(&it.remote, &self.remote);
        let queued = CURRENT.try_with(|current| {
            current
                .borrow()
                .as_ref()
                .filter(is_own)
                .map(|it| it.queue(self.task))
        });
        if queued != Ok(Some(())) {
            self.remote.wake(self.task);
        }
    }
}

pub struct Executor {
    tasks: RefCell<Slab<Task>>,
    spawned: Cell<u64>,
    ready: RefCell<VecDeque<TaskId>>,
    yielded: RefCell<VecDeque<Waker>>,
    /// How many have left `yielded`.
    resumed: Cell<usize>,
    reactor: Rc<Reactor>,
    remote: Arc<Remote>,
    woken: Receiver<TaskId>,
}

impl Executor {
    pub fn new() -> io::Result<Rc<Self>> {
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let (sender, woken) = crossbeam_channel::unbounded();
        Ok(Rc::new(Self {
            tasks: RefCell::default(),
            spawned: Cell::default(),
            ready: RefCell::default(),
            yielded: RefCell::default(),
            resumed: Cell::default(),
            reactor: Reactor::new(event.as_fd())?,
            remote: Arc::new(Remote {
                woken: sender,
                is_main_woken: AtomicBool::new(false),
                is_parked: AtomicBool::new(false),
                event,
            }),
            woken,
        }))
    }

    /// The one that runs on this thread.
    pub fn current() -> Option<Rc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub fn reactor(&self) -> &Rc<Reactor> {
        &self.reactor
    }

    /// Runs `main` to its end, and drops the tasks that are left.
    pub fn block_on<F: Future>(self: Rc<Self>, main: F) -> io::Result<F::Output> {
        let _entered = Entered::new(&self);
        let mut main = pin!(main);
        let (_, waker) = self.add_task();
        let mut poll_main = || main.as_mut().poll(&mut Context::from_waker(&waker));
        loop {
            let yielded = self.yielded.borrow().len();
            self.take_events(yielded == 0 && self.ready.borrow().is_empty())?;
            let mut ran = self.run_ready(&mut poll_main);
            if ran.is_pending() && yielded > 0 {
                self.resumed.set(self.resumed.get() + yielded);
                self.yielded
                    .borrow_mut()
                    .drain(..yielded)
                    .for_each(Waker::wake);
                ran = self.run_ready(&mut poll_main);
            }
            if let Poll::Ready(output) = ran {
                return Ok(output);
            }
        }
    }

    pub fn spawn(&self, future: Pin<Box<dyn Future<Output = ()>>>) {
        let (index, waker) = self.add_task();
        self.tasks.borrow_mut()[index].body = Some(Body { future, waker });
    }

    /// Waits for the end of the next turn.
    pub async fn yield_to_io(self: Rc<Self>) {
        let mut ticket = None;
        poll_fn(|context| {
            let ticket = *ticket.get_or_insert_with(|| {
                let mut yielded = self.yielded.borrow_mut();
                yielded.push_back(context.waker().clone());
                self.resumed.get() + yielded.len()
            });
            if ticket <= self.resumed.get() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    fn add_task(&self) -> (usize, Waker) {
        let serial = self.spawned.replace(self.spawned.get() + 1);
        let index = self.tasks.borrow_mut().insert(Task {
            serial,
            is_queued: false,
            body: None,
        });
        let task = TaskId { index, serial };
        self.queue(task);
        let remote = Arc::clone(&self.remote);
        (index, Arc::new(TaskWaker { task, remote }).into())
    }

    fn with_task<R>(&self, id: TaskId, act: impl FnOnce(&mut Task) -> R) -> Option<R> {
        self.tasks
            .borrow_mut()
            .get_mut(id.index)
            .filter(|it| it.serial == id.serial)
            .map(act)
    }

    fn queue(&self, id: TaskId) {
        if self.with_task(id, |task| std::mem::replace(&mut task.is_queued, true)) == Some(false) {
            self.ready.borrow_mut().push_back(id);
        }
    }

    fn take_events(&self, is_idle: bool) -> io::Result<()> {
        if is_idle {
            self.remote.is_parked.store(true, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
        let is_main_woken = || self.remote.is_main_woken.load(Ordering::Relaxed);
        self.reactor
            .poll(is_idle && !is_main_woken() && self.woken.is_empty())?;
        self.remote.is_parked.store(false, Ordering::Relaxed);
        if is_main_woken() && self.remote.is_main_woken.swap(false, Ordering::Acquire) {
            self.queue(MAIN);
        }
        if !self.woken.is_empty() {
            self.woken
                .try_iter()
                .take(self.woken.len())
                .for_each(|task| self.queue(task));
        }
        Ok(())
    }

    /// Ready once the main future is.
    fn run_ready<T>(&self, poll_main: &mut impl FnMut() -> Poll<T>) -> Poll<T> {
        let runs = PASSES_MAX * self.ready.borrow().len();
        for id in std::iter::from_fn(|| self.ready.borrow_mut().pop_front()).take(runs) {
            let taken = self.with_task(id, |task| {
                task.is_queued = false;
                task.body.take()
            });
            match taken {
                Some(Some(body)) => self.run(id, body),
                Some(None) => {
                    if let Poll::Ready(output) = poll_main() {
                        return Poll::Ready(output);
                    }
                }
                None => {}
            }
        }
        Poll::Pending
    }

    fn run(&self, id: TaskId, mut body: Body) {
        match body
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&body.waker))
        {
            Poll::Pending => self.tasks.borrow_mut()[id.index].body = Some(body),
            Poll::Ready(()) => drop(self.tasks.borrow_mut().remove(id.index)),
        }
    }
}

/// Makes an executor the current one until dropped, also by a panic.
struct Entered(Rc<Executor>);

impl Entered {
    fn new(executor: &Rc<Executor>) -> Self {
        CURRENT.set(Some(Rc::clone(executor)));
        Self(Rc::clone(executor))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        // A task that is dropped may spawn another.
        while !self.0.tasks.take().is_empty() {}
        CURRENT.take();
    }
}
