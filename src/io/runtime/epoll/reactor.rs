//! Keeps which descriptors are ready, from edge-triggered events, and wakes the tasks that wait for them.

use std::cell::RefCell;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use slab::Slab;

/// Events taken at once. More gained nothing when measured.
const EVENTS_MAX: usize = 256;

const BROKEN: EventFlags = EventFlags::HUP.union(EventFlags::ERR);

/// A read stops short of the end of the stream, an error or urgent data, and no further event tells of them.
const BOUNDARY: EventFlags = BROKEN.union(EventFlags::RDHUP).union(EventFlags::PRI);

#[derive(Clone, Copy)]
pub enum Direction {
    Read,
    Write,
}

/// The state of one direction of a descriptor.
#[derive(Default)]
struct Readiness {
    is_ready: bool,
    is_awaited: bool,
    /// Kept after a wake-up, because the same task usually waits again.
    waker: Option<Waker>,
}

impl Readiness {
    fn set(&mut self) {
        self.is_ready = true;
        if std::mem::take(&mut self.is_awaited) {
            self.waker.iter().for_each(Waker::wake_by_ref);
        }
    }
}

#[derive(Default)]
struct Source {
    directions: [Readiness; 2],
    has_boundary: bool,
}

pub struct Reactor {
    epoll: OwnedFd,
    sources: RefCell<Slab<Source>>,
}

impl Reactor {
    /// A write to the eventfd `interrupt` ends a wait.
    pub fn new(interrupt: BorrowedFd<'_>) -> io::Result<Rc<Self>> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let reactor = Self {
            epoll,
            sources: RefCell::default(),
        };
        reactor.register(interrupt)?;
        Ok(Rc::new(reactor))
    }

    /// Returns the descriptor's token. The next poll tells what it is ready for.
    pub fn register(&self, fd: BorrowedFd<'_>) -> io::Result<usize> {
        let mut sources = self.sources.borrow_mut();
        let token = EventData::new_u64(sources.vacant_key() as u64);
        epoll::add(
            &self.epoll,
            fd,
            token,
            EventFlags::IN | EventFlags::OUT | EventFlags::ET | BOUNDARY,
        )?;
        Ok(sources.insert(Source::default()))
    }

    /// Stops the events for input, which then cost nothing.
    pub fn ignore_input(&self, fd: BorrowedFd<'_>, token: usize) -> io::Result<()> {
        let (token, events) = (
            EventData::new_u64(token as u64),
            EventFlags::OUT | EventFlags::ET,
        );
        Ok(epoll::modify(&self.epoll, fd, token, events)?)
    }

    /// Closing is not enough: events go on while a duplicate of the descriptor is open.
    pub fn deregister(&self, fd: BorrowedFd<'_>, token: usize) {
        if epoll::delete(&self.epoll, fd).is_ok() {
            self.sources.borrow_mut().remove(token);
        }
    }

    pub fn poll(&self, waits: bool) -> io::Result<()> {
        let mut room = [const { MaybeUninit::uninit() }; EVENTS_MAX];
        let timeout = (!waits).then(Timespec::default);
        let (events, _) = match epoll::wait(&self.epoll, &mut room, timeout.as_ref()) {
            Err(Errno::INTR) => return Ok(()),
            polled => polled?,
        };
        let mut sources = self.sources.borrow_mut();
        for &mut epoll::Event { flags, data, .. } in events {
            let source = &mut sources[data.u64() as usize];
            source.has_boundary |= flags.intersects(BOUNDARY);
            if flags.intersects(EventFlags::IN | BOUNDARY) {
                source.directions[Direction::Read as usize].set();
            }
            if flags.intersects(EventFlags::OUT | BROKEN) {
                source.directions[Direction::Write as usize].set();
            }
        }
        Ok(())
    }

    /// Makes a system call once it would not block.
    #[inline]
    pub fn poll_io<T>(
        &self,
        token: usize,
        direction: Direction,
        context: &Context<'_>,
        call: impl FnOnce() -> Result<T, Errno>,
    ) -> Poll<io::Result<T>> {
        let readiness = &mut self.sources.borrow_mut()[token].directions[direction as usize];
        if readiness.is_ready {
            match call() {
                Err(Errno::AGAIN) => readiness.is_ready = false,
                result => return Poll::Ready(result.map_err(Into::into)),
            }
        }
        readiness.is_awaited = true;
        match &mut readiness.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// A read has left room in its buffer, so the socket is empty, and the next one waits for an event.
    #[inline]
    pub fn note_short_read(&self, token: usize) {
        let source = &mut self.sources.borrow_mut()[token];
        source.directions[Direction::Read as usize].is_ready = source.has_boundary;
    }
}
