//! The runtime module on glommio: io_uring, or nothing.
//!
//! The second implementation, kept so that the choice of runtime stays a measurement.
//! What differs from monoio, as a user of the parent module sees it:
//! - There is no epoll: where io_uring is refused, or less than 512 KiB of memory may be
//!   locked, a core fails to start and the error says so. On kernels before 5.8 glommio
//!   itself ends the process.
//! - Reads and writes wait for readiness and then make the system call, so a dropped
//!   future loses nothing; the rule against it holds all the same.
//! - glommio reads only into zeroed room, so it reads [`FIRST_READ_BYTES`] at most. A second call
//!   takes what has arrived beyond that.
//! - A listener makes three system calls per accept more, and streams have no vectored
//!   write: ours makes the call itself and waits through glommio.
//! - A core that ends leaks an eventfd (<https://github.com/DataDog/glommio/issues/448>).

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::io::{AsyncReadExt, AsyncWrite};
use glommio::net::{TcpListener, TcpStream};
use glommio::nop::NopSubmitter;
use glommio::{LocalExecutorBuilder, Placement, TaskQueueHandle};
use socket2::SockRef;

use super::driver::{DriverChoice, DriverKind, DriverReport};
use super::pending::RunningCore;
use super::segment::{Cursor, Segment};
use super::sockets::{Steering, receive_now};

/// Entries of each of the three rings glommio makes per core.
const RING_ENTRIES: usize = 256;

/// Registered buffers for file I/O, which is not done here: the least there can be.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// If glommio's preemption timer ends before a turn's first task, the core parks although tasks can
/// run. With the default of 100 ms, that happens whenever the thread gets no CPU for so long. Our
/// tasks need no preemption, because they yield through I/O.
const NO_PREEMPTION: Duration = Duration::from_secs(365 * 24 * 3600);

/// Most requests fit in so many bytes, and zeroing them costs less than a system call.
const FIRST_READ_BYTES: usize = 4 << 10;

/// The most parts one vectored write takes (`IOV_MAX`).
const VECTORED_PARTS_MAX: usize = 1024;

/// Runs `main` to its end on this thread. See the parent module.
pub(super) fn run_core<F, Fut>(choice: DriverChoice, main: F) -> io::Result<Fut::Output>
where
    F: FnOnce(DriverReport) -> Fut,
    Fut: Future,
{
    if choice == DriverChoice::Epoll {
        let why = "epoll was asked for, but this build runs on glommio, which has only io_uring";
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    let refused = |error: io::Error| {
        let why = format!("io_uring refused, and glommio has no other driver: {error}");
        io::Error::new(error.kind(), why)
    };
    probe().map_err(refused)?;
    // The caller has pinned this thread already.
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .ring_depth(RING_ENTRIES)
        .io_memory(IO_MEMORY_BYTES)
        .preempt_timer(NO_PREEMPTION)
        .make()
        .map_err(|error| refused(error.into()))?;
    let report = DriverReport {
        kind: DriverKind::GlommioIoUring,
        fallback_reason: None,
    };
    Ok(executor.run(async {
        let running = RunningCore::enter();
        let output = main(report).await;
        drop(running);
        output
    }))
}

/// Whether a ring can be had at all: where it cannot, glommio panics instead of failing.
fn probe() -> io::Result<()> {
    /// `struct io_uring_params` is 120 bytes; zero asks for nothing special.
    const PARAMS_WORDS: usize = 30;
    let mut params = [0_u32; PARAMS_WORDS];
    // SAFETY: the kernel reads and writes one `io_uring_params`, for which there is room.
    let fd = unsafe { libc::syscall(libc::SYS_io_uring_setup, 4, params.as_mut_ptr()) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel just made this descriptor, and nobody else knows it.
    drop(unsafe { OwnedFd::from_raw_fd(fd as RawFd) });
    Ok(())
}

/// Queues the task, as the other drivers do. `spawn_local` would run it at once, inside its caller.
pub(super) fn spawn(future: impl Future<Output = ()> + 'static) {
    // It fails only for a queue that was removed, and the default one cannot be.
    if let Ok(task) = glommio::spawn_local_into(future, TaskQueueHandle::default()) {
        task.detach();
    }
}

pub(super) async fn sleep(duration: Duration) {
    glommio::timer::sleep(duration).await;
}

/// Waits for an operation that does nothing: the task is not runnable meanwhile, so the
/// executor goes through I/O, timers and foreign wake-ups. Its own yield only goes to
/// the back of the queue until the preemption timer fires.
pub(super) async fn yield_to_io() {
    // Even with an error, the core has had a turn.
    let _ = NopSubmitter::new().run_nop().await;
}

/// A listener and its descriptor, which glommio's does not tell.
pub(super) struct RawListener(TcpListener, RawFd);

impl RawListener {
    pub(super) fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        // io_uring fails at once on a non-blocking socket instead of waiting.
        listener.set_nonblocking(false)?;
        let fd = listener.into_raw_fd();
        // SAFETY: `fd` was owned by `listener`, which gave it up.
        Ok(Self(unsafe { TcpListener::from_raw_fd(fd) }, fd))
    }

    pub(super) fn fd(&self) -> RawFd {
        self.1
    }

    pub(super) async fn accept(&self) -> io::Result<(RawStream, SocketAddr)> {
        let stream = self.0.accept().await?;
        // A connection that was reset has no peer. That is an error of its first read, not of the
        // listener, which would pause.
        let peer = stream.peer_addr().unwrap_or(([0; 4], 0).into());
        Ok((RawStream(stream), peer))
    }
}

pub(super) struct RawStream(TcpStream);

impl RawStream {
    pub(super) fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        let fd = stream.into_raw_fd();
        // SAFETY: `fd` was owned by `stream`, which gave it up.
        Ok(Self(unsafe { TcpStream::from_raw_fd(fd) }))
    }

    pub(super) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    fn borrow_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: `self` owns the descriptor and is borrowed for as long as the answer.
        unsafe { BorrowedFd::borrow_raw(self.fd()) }
    }

    /// Only a read asks io_uring for input.
    pub(super) fn ignore_input(&self) -> io::Result<()> {
        Ok(())
    }

    /// A wait on io_uring cannot be given up.
    pub(super) fn can_poll(&self) -> bool {
        false
    }

    pub(super) fn poll_readable(&self, _: &Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.0.peek(&mut [0]).await?;
        Ok(())
    }

    #[inline]
    pub(super) async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let begin = buf.len();
        let end = buf.capacity().min(begin.saturating_add(FIRST_READ_BYTES));
        buf.resize(end, 0);
        let read = self.0.read(&mut buf[begin..]).await;
        buf.truncate(begin + read.as_ref().map_or(0, |&count| count));
        // The kernel enlarges a receive buffer only for a reader that keeps up with the sender.
        if buf.len() == end && end < buf.capacity() {
            // If the connection has broken, the next read finds its end.
            let _ = receive_now(&SockRef::from(&self.borrow_fd()), &mut buf);
        }
        (read.map(|_| buf.len() - begin), buf)
    }

    #[inline]
    pub(super) async fn write(
        &mut self,
        buf: Vec<u8>,
        range: Range<usize>,
    ) -> (io::Result<usize>, Vec<u8>) {
        let wrote = self.write_some(&buf[range]).await;
        (wrote, buf)
    }

    async fn write_some(&mut self, bytes: &[u8]) -> io::Result<usize> {
        poll_fn(|context| Pin::new(&mut self.0).poll_write(context, bytes)).await
    }

    pub(super) async fn write_vectored(
        &mut self,
        parts: Vec<Segment>,
        from: Cursor,
        bytes: usize,
    ) -> (io::Result<usize>, Vec<Segment>) {
        let wrote = match self.try_write_vectored(&parts, from, bytes) {
            Poll::Ready(wrote) => wrote,
            Poll::Pending => match from.peek(&parts, bytes).next() {
                Some(first) => self.write_some(first).await,
                None => Ok(0),
            },
        };
        (wrote, parts)
    }

    /// Writes what the socket takes without waiting.
    fn try_write_vectored(
        &self,
        parts: &[Segment],
        from: Cursor,
        bytes: usize,
    ) -> Poll<io::Result<usize>> {
        let views: Vec<IoSlice<'_>> = from
            .peek(parts, bytes)
            .take(VECTORED_PARTS_MAX)
            .map(IoSlice::new)
            .collect();
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        match SockRef::from(&self.borrow_fd()).send_vectored_with_flags(&views, flags) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            wrote => Poll::Ready(wrote),
        }
    }
}

/// glommio opens the socket itself, so the source port cannot be chosen: connections reach any
/// listener.
pub(super) async fn connect(
    addr: SocketAddr,
    timeout: Duration,
    _steering: Option<Steering>,
) -> io::Result<RawStream> {
    // glommio refuses a timeout of zero.
    let timeout = timeout.max(Duration::from_millis(1));
    Ok(RawStream(TcpStream::connect_timeout(addr, timeout).await?))
}
