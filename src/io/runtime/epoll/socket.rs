//! Operations on a non-blocking descriptor.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Context, Poll};

use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{self, RecvFlags, SendFlags, SocketFlags};

use super::reactor::{Direction, Reactor};

/// A stream, a listener, or any other descriptor that can be polled.
pub struct Socket {
    fd: OwnedFd,
    reactor: Rc<Reactor>,
    token: usize,
}

impl Socket {
    pub fn new(fd: OwnedFd, reactor: &Rc<Reactor>) -> io::Result<Self> {
        socket2::SockRef::from(&fd).set_nonblocking(true)?;
        Self::register(fd, reactor)
    }

    fn register(fd: OwnedFd, reactor: &Rc<Reactor>) -> io::Result<Self> {
        Ok(Self {
            token: reactor.register(fd.as_fd())?,
            reactor: Rc::clone(reactor),
            fd,
        })
    }

    pub fn fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }

    #[inline]
    fn when_ready<T>(
        &self,
        direction: Direction,
        mut call: impl FnMut(&OwnedFd) -> Result<T, Errno>,
    ) -> impl Future<Output = io::Result<T>> {
        poll_fn(move |context| {
            self.reactor
                .poll_io(self.token, direction, context, || call(&self.fd))
        })
    }

    pub async fn accept(&self) -> io::Result<(Self, SocketAddr)> {
        let accept =
            |fd: &OwnedFd| net::acceptfrom_with(fd, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC);
        let (fd, peer) = self.when_ready(Direction::Read, accept).await?;
        let peer = peer.ok_or(Errno::CONNABORTED)?.try_into()?;
        Ok((Self::register(fd, &self.reactor)?, peer))
    }

    pub async fn readable(&self) -> io::Result<()> {
        self.when_ready(Direction::Read, |fd| check(fd, PollFlags::IN))
            .await
    }

    /// Ready if a read would not wait, which includes that it would fail.
    #[inline]
    pub fn poll_readable(&self, context: &Context<'_>) -> Poll<()> {
        let check = || check(&self.fd, PollFlags::IN);
        let polled = (self.reactor).poll_io(self.token, Direction::Read, context, check);
        polled.map(drop)
    }

    pub fn ignore_input(&self) -> io::Result<()> {
        self.reactor.ignore_input(self.fd.as_fd(), self.token)
    }

    pub async fn writable(&self) -> io::Result<()> {
        self.when_ready(Direction::Write, |fd| check(fd, PollFlags::OUT))
            .await
    }

    /// Appends to `buf` without growing it.
    #[inline]
    pub async fn read(&self, buf: &mut Vec<u8>) -> io::Result<usize> {
        let receive = |fd: &OwnedFd| net::recv(fd, spare_capacity(buf), RecvFlags::empty());
        let (count, _) = self.when_ready(Direction::Read, receive).await?;
        if buf.len() < buf.capacity() {
            self.reactor.note_short_read(self.token);
        }
        Ok(count)
    }

    #[inline]
    pub fn write(&self, bytes: &[u8]) -> impl Future<Output = io::Result<usize>> {
        self.when_ready(Direction::Write, move |fd| {
            net::send(fd, bytes, SendFlags::NOSIGNAL)
        })
    }

    pub async fn write_vectored(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.when_ready(Direction::Write, |fd| rustix::io::writev(fd, parts))
            .await
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.reactor.deregister(self.fd.as_fd(), self.token);
    }
}

/// Asks the kernel, because what an event has told of may have been read through a duplicate.
fn check(fd: &OwnedFd, wanted: PollFlags) -> Result<(), Errno> {
    match rustix::event::poll(&mut [PollFd::new(fd, wanted)], Some(&Timespec::default())) {
        // It is interrupted only if nothing is ready.
        Ok(0) | Err(Errno::INTR) => Err(Errno::AGAIN),
        polled => polled.map(drop),
    }
}
