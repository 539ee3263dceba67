//! The default runtime: [io_uring](super::monoio) where it is granted, else [epoll].

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::os::fd::{BorrowedFd, RawFd};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::driver::{DriverChoice, DriverKind, DriverReport};
use super::epoll::{self, Executor};
use super::monoio::{self, VECTORED_PARTS_MAX};
use super::pending::RunningCore;
use super::segment::{Cursor, Segment};
use super::sleep::Sleeping;
pub(super) use super::sleep::sleep;
use super::sockets::Steering;

/// Runs `main` to its end on this thread. See the parent module.
pub(super) fn run_core<F, Fut>(choice: DriverChoice, main: F) -> io::Result<Fut::Output>
where
    F: FnOnce(DriverReport) -> Fut,
    Fut: Future,
{
    let core = async |report| {
        let sleeping = Sleeping::begin()?;
        let running = RunningCore::enter();
        // Boxed: copies of this large future would make the stack deeper than the profiler reads.
        let output = Box::pin(main(report)).await;
        drop(running);
        sleeping.end().await;
        Ok(output)
    };
    let fallback_reason = match (choice != DriverChoice::Epoll).then(monoio::build) {
        Some(Ok((runtime, report))) => return monoio::block_on(runtime, core(report))?,
        Some(Err(refusal)) if choice == DriverChoice::IoUring => return Err(refusal),
        Some(Err(refusal)) => Some(refusal.to_string()),
        None => None,
    };
    Executor::new()?.block_on(core(DriverReport {
        kind: DriverKind::Epoll,
        fallback_reason,
    }))?
}

pub(super) fn spawn(future: impl Future<Output = ()> + 'static) {
    // One type for both drivers, or the code of each task would be inlined into both.
    let future: Pin<Box<dyn Future<Output = ()>>> = Box::pin(future);
    match Executor::current() {
        Some(executor) => executor.spawn(future),
        None => monoio::spawn(future),
    }
}

pub(super) async fn yield_to_io() {
    match Executor::current() {
        Some(executor) => executor.yield_to_io().await,
        None => monoio::yield_to_io().await,
    }
}

pub(super) enum RawListener {
    Epoll(epoll::Socket),
    IoUring(monoio::RawListener),
}

impl RawListener {
    pub(super) fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        match Executor::current() {
            Some(it) => epoll::Socket::new(listener.into(), it.reactor()).map(Self::Epoll),
            None => monoio::RawListener::from_std(listener).map(Self::IoUring),
        }
    }

    pub(super) fn fd(&self) -> RawFd {
        match self {
            Self::Epoll(it) => it.fd(),
            Self::IoUring(it) => it.fd(),
        }
    }

    pub(super) async fn accept(&self) -> io::Result<(RawStream, SocketAddr)> {
        match self {
            Self::Epoll(it) => it
                .accept()
                .await
                .map(|(stream, peer)| (RawStream::Epoll(stream), peer)),
            Self::IoUring(it) => it
                .accept()
                .await
                .map(|(stream, peer)| (RawStream::IoUring(stream), peer)),
        }
    }
}

pub(super) enum RawStream {
    Epoll(epoll::Socket),
    IoUring(monoio::RawStream),
}

impl RawStream {
    pub(super) fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        match Executor::current() {
            Some(it) => epoll::Socket::new(stream.into(), it.reactor()).map(Self::Epoll),
            None => monoio::RawStream::from_std(stream).map(Self::IoUring),
        }
    }

    #[inline]
    pub(super) fn fd(&self) -> RawFd {
        match self {
            Self::Epoll(it) => it.fd(),
            Self::IoUring(it) => it.fd(),
        }
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Epoll(it) => it.readable().await,
            Self::IoUring(it) => it.readable().await,
        }
    }

    /// Tells the driver that this stream will only be written.
    pub(super) fn ignore_input(&self) -> io::Result<()> {
        match self {
            Self::Epoll(it) => it.ignore_input(),
            Self::IoUring(_) => Ok(()),
        }
    }

    /// Whether [`RawStream::poll_readable`] works.
    #[inline]
    pub(super) fn can_poll(&self) -> bool {
        matches!(self, Self::Epoll(_))
    }

    /// Like [`RawStream::readable`], but it may be given up.
    #[inline]
    pub(super) fn poll_readable(&self, context: &Context<'_>) -> Poll<()> {
        match self {
            Self::Epoll(it) => it.poll_readable(context),
            Self::IoUring(_) => Poll::Ready(()),
        }
    }

    async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Epoll(it) => it.writable().await,
            Self::IoUring(it) => it.writable().await,
        }
    }

    #[inline]
    pub(super) async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        match self {
            Self::Epoll(it) => (it.read(&mut buf).await, buf),
            Self::IoUring(it) => it.read(buf).await,
        }
    }

    #[inline]
    pub(super) async fn write(
        &mut self,
        buf: Vec<u8>,
        range: Range<usize>,
    ) -> (io::Result<usize>, Vec<u8>) {
        match self {
            Self::Epoll(it) => (it.write(&buf[range]).await, buf),
            Self::IoUring(it) => it.write(buf, range).await,
        }
    }

    pub(super) async fn write_vectored(
        &mut self,
        parts: Vec<Segment>,
        from: Cursor,
        bytes: usize,
    ) -> (io::Result<usize>, Vec<Segment>) {
        match self {
            Self::Epoll(it) => {
                let views = Vec::from_iter(
                    from.peek(&parts, bytes)
                        .take(VECTORED_PARTS_MAX)
                        .map(IoSlice::new),
                );
                (it.write_vectored(&views).await, parts)
            }
            Self::IoUring(it) => it.write_vectored(parts, from, bytes).await,
        }
    }
}

/// Connects without blocking and waits until the socket is writable.
pub(super) async fn connect(
    addr: SocketAddr,
    timeout: Duration,
    steering: Option<Steering>,
) -> io::Result<RawStream> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    if let Some(steering) = steering {
        steer_source(&socket, addr, steering)?;
    }
    match socket.connect(&addr.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    let stream = RawStream::from_std(socket.into())?;
    // SAFETY: `stream` owns the descriptor and lives until the end of this function.
    let fd = unsafe { BorrowedFd::borrow_raw(stream.fd()) };
    let socket = SockRef::from(&fd);
    wait_until_writable(&stream, &socket, timeout).await?;
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    Ok(stream)
}

async fn wait_until_writable(
    stream: &RawStream,
    socket: &Socket,
    timeout: Duration,
) -> io::Result<()> {
    let mut writable = pin!(stream.writable());
    if let Some(connected) = super::timeout(timeout, &mut writable).await {
        return connected;
    }
    // A pending operation must not be dropped; this ends it.
    let _ = socket.shutdown(Shutdown::Both);
    let _ = writable.await;
    Err(io::ErrorKind::TimedOut.into())
}

/// Binds a socket to a source port that leads to the wanted listener. If none is free among some
/// tries, the kernel chooses, and the connection reaches any listener.
fn steer_source(socket: &Socket, addr: SocketAddr, steering: Steering) -> io::Result<()> {
    // Where Linux gives out ports for outgoing connections by default.
    const FIRST: u32 = 32_768;
    const COUNT: u32 = 28_000;
    const TRIES: u32 = 32;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let listeners = u32::from(steering.listeners.max(1));
    if listeners == 1 {
        // The kernel can give one port to connections with several peers.
        return Ok(());
    }
    let unspecified: SocketAddr = match addr {
        SocketAddr::V4(_) => (std::net::Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    for _ in 0..TRIES {
        // Spread over the range, so that neighbours do not try the same ports.
        let step = NEXT
            .fetch_add(1, Ordering::Relaxed)
            .wrapping_mul(2_654_435_761)
            .wrapping_add(std::process::id())
            % (COUNT / listeners);
        let first = FIRST.next_multiple_of(listeners) + u32::from(steering.listener);
        let port = (first + step * listeners) as u16;
        let source = SocketAddr::new(unspecified.ip(), port);
        match socket.bind(&source.into()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Write;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::rc::Rc;

    use super::*;

    #[test]
    fn polling_finds_input_within_two_turns() {
        for choice in [DriverChoice::Epoll, DriverChoice::Auto] {
            let core = run_core(choice, |_| async {
                let reads = Rc::new(Cell::new(0));
                let counted = Rc::clone(&reads);
                let (mut here, there) = UnixStream::pair().unwrap();
                let mut there = RawStream::from_std(OwnedFd::from(there).into()).unwrap();
                spawn(async move {
                    while there.read(Vec::with_capacity(8)).await.0.unwrap() > 0 {
                        counted.set(counted.get() + 1);
                    }
                });
                for sent in 1..100 {
                    yield_to_io().await;
                    here.write_all(b"x").unwrap();
                    yield_to_io().await;
                    yield_to_io().await;
                    assert_eq!(reads.get(), sent, "{choice:?}");
                }
                drop(here);
                while Rc::strong_count(&reads) > 1 {
                    yield_to_io().await;
                }
            });
            core.unwrap();
        }
    }
}
