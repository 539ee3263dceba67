//! The runtime module on monoio: io_uring where it is granted, else epoll.
//!
//! What this file knows of monoio 0.2.4, and works around:
//! - Its own fallback to epoll probes with a tiny ring, so the real one can still fail.
//!   Here each driver is built for real, and any failure moves on to the next.
//! - With `DEFER_TASKRUN`, completions are reaped only when the core parks. A task that
//!   yields by waking itself keeps the core from parking, and so starves all I/O and with it all
//!   timers: see [`yield_to_io`].
//! - With its timers each wait of a core has an end, for which the kernel starts and stops a timer:
//!   see [`sleep`](super::sleep()).
//! - A dropped operation loses bytes: see the parent module's `pending`.

use std::cell::RefCell;
use std::fs::File;
use std::future::{Future, poll_fn};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use monoio::buf::{IoVecBuf, Slice, SliceMut};
use monoio::io::{AsyncReadRent, AsyncWriteRent};
use monoio::net::{TcpListener, TcpStream, UnixStream};
use monoio::time::TimeDriver;
use monoio::{IoUringDriver, LegacyDriver, RuntimeBuilder};
use rustix::event::{EventfdFlags, eventfd};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::driver::{DriverChoice, DriverKind, DriverReport};
use super::pending::RunningCore;
use super::segment::{Cursor, Segment};
use super::sleep::Sleeping;
pub(super) use super::sleep::sleep;
use super::sockets::Steering;

/// Submission entries of a core's ring (the completion side has twice as many) and
/// events taken per epoll wait. More gained nothing when measured.
const RING_ENTRIES: u32 = 256;

/// The most bytes one operation is asked to move; io_uring counts them in 32 bits.
const OPERATION_BYTES_MAX: usize = 1 << 30;

/// The most parts one vectored write takes (`IOV_MAX`).
const VECTORED_PARTS_MAX: usize = 1024;

enum Runtime {
    IoUring(monoio::Runtime<IoUringDriver>),
    Epoll(monoio::Runtime<TimeDriver<LegacyDriver>>),
}

thread_local! {
    /// Readable at any time on a core that runs io_uring: see [`yield_to_io`].
    static ALWAYS_READABLE: RefCell<Option<Rc<UnixStream>>> = const { RefCell::new(None) };
}

/// Runs `main` to its end on this thread. See the parent module.
pub(super) fn run_core<F, Fut>(choice: DriverChoice, main: F) -> io::Result<Fut::Output>
where
    F: FnOnce(DriverReport) -> Fut,
    Fut: Future,
{
    let (runtime, report) = build(choice)?;
    let uses_io_uring = matches!(runtime, Runtime::IoUring(_));
    let core = async move {
        let sleeping = Sleeping::begin()?;
        if uses_io_uring {
            ALWAYS_READABLE.set(Some(Rc::new(always_readable()?)));
        }
        let running = RunningCore::enter();
        let output = main(report).await;
        drop(running);
        sleeping.end().await;
        ALWAYS_READABLE.take();
        Ok(output)
    };
    match runtime {
        Runtime::IoUring(mut runtime) => runtime.block_on(core),
        Runtime::Epoll(mut runtime) => runtime.block_on(core),
    }
}

/// A socket whose other end is closed, so that it is always readable.
fn always_readable() -> io::Result<UnixStream> {
    let (kept, closed) = std::os::unix::net::UnixStream::pair()?;
    drop(closed);
    UnixStream::from_std(kept)
}

/// Builds the best driver that `choice` allows and the machine grants.
fn build(choice: DriverChoice) -> io::Result<(Runtime, DriverReport)> {
    let report = |kind, fallback_reason| DriverReport {
        kind,
        fallback_reason,
    };
    if choice == DriverChoice::Epoll {
        return Ok((build_epoll()?, report(DriverKind::Epoll, None)));
    }
    let mut tuned = io_uring::IoUring::builder();
    tuned.setup_single_issuer().setup_defer_taskrun();
    let refusal = match build_io_uring(tuned) {
        Ok(runtime) => return Ok((runtime, report(DriverKind::IoUringTuned, None))),
        Err(error) => {
            format!("io_uring with SINGLE_ISSUER and DEFER_TASKRUN refused: {error}")
        }
    };
    let plain = probe().and_then(|()| build_io_uring(io_uring::IoUring::builder()));
    let error = match plain {
        Ok(runtime) => return Ok((runtime, report(DriverKind::IoUring, Some(refusal)))),
        Err(error) => error,
    };
    let refusal = format!("io_uring refused: {error}");
    if choice == DriverChoice::IoUring {
        return Err(io::Error::new(error.kind(), refusal));
    }
    Ok((build_epoll()?, report(DriverKind::Epoll, Some(refusal))))
}

fn build_io_uring(flags: io_uring::Builder) -> io::Result<Runtime> {
    RuntimeBuilder::<IoUringDriver>::new()
        .with_entries(RING_ENTRIES)
        .uring_builder(flags)
        .build()
        .map(Runtime::IoUring)
}

fn build_epoll() -> io::Result<Runtime> {
    RuntimeBuilder::<LegacyDriver>::new()
        .with_entries(RING_ENTRIES)
        .enable_timer()
        .build()
        .map(Runtime::Epoll)
}

/// Whether this kernel's io_uring has the operations we use. Kernels that accept the
/// tuned flags have them all.
fn probe() -> io::Result<()> {
    use io_uring::opcode::{Accept, Close, PollAdd, Read, Recv, Send, Writev};
    let ring = io_uring::IoUring::new(8)?;
    let mut probe = io_uring::Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    let sockets = [Accept::CODE, Recv::CODE, Send::CODE, Writev::CODE];
    let others = [Close::CODE, PollAdd::CODE, Read::CODE];
    let mut used = sockets.into_iter().chain(others);
    if used.all(|code| probe.is_supported(code)) {
        return Ok(());
    }
    let why = "this kernel's io_uring lacks operations";
    Err(io::Error::new(io::ErrorKind::Unsupported, why))
}

pub(super) fn spawn(future: impl Future<Output = ()> + 'static) {
    drop(monoio::spawn(future));
}

/// Lets the core do one whole turn: reap completions, fire timers, take wake-ups from
/// other cores, and run the tasks these made ready.
///
/// On io_uring this waits for a poll of a descriptor that is always readable: the task
/// is not runnable meanwhile, so the core parks, and parking returns at once. On epoll that
/// does not make it wait; so it waits for a timer of the runtime's that is due already, which
/// makes the core park without waiting.
pub(super) async fn yield_to_io() {
    if let Some(readable) = ALWAYS_READABLE.with_borrow(Clone::clone) {
        // Even with an error, the core has had a turn.
        let _ = readable.readable(true).await;
        return;
    }
    // Timer ticks are whole milliseconds, rounded up; this is the tick that began last.
    let now = Instant::now();
    let due = now
        .checked_sub(Duration::from_nanos(999_999))
        .unwrap_or(now);
    monoio::time::sleep_until(due.into()).await;
    // If the timer did not make it wait, this does.
    yield_once().await;
}

async fn yield_once() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Keeps a core from sleeping.
pub struct Poller {
    /// With epoll: an eventfd, and the same descriptor to wait for. A task that wakes itself goes to
    /// the front of the queue, so one that calls [`yield_to_io`] again and again lets others run
    /// only once in a millisecond.
    event: Option<(File, UnixStream)>,
}

impl Poller {
    /// Must be called on a core.
    pub fn new() -> io::Result<Self> {
        if !monoio::utils::is_legacy() {
            return Ok(Self { event: None });
        }
        let fd = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let readable = UnixStream::from_std(fd.try_clone()?.into())?;
        let event = Some((fd.into(), readable));
        Ok(Self { event })
    }

    /// Has the core look for I/O without waiting, and run the tasks that are ready.
    pub async fn turn(&self) {
        let Some((event, readable)) = self.event.as_ref().filter(|_| RunningCore::here()) else {
            return super::yield_to_io().await;
        };
        let mut event: &File = event;
        let (mut readable, mut is_set) = (pin!(readable.readable(false)), false);
        // The event is set once this task waits for it, so only the next epoll_wait can wake it.
        poll_fn(|context| {
            if is_set || readable.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            // Adding one to an eventfd that is at 0 cannot fail.
            let _ = event.write_all(&1_u64.to_ne_bytes());
            is_set = true;
            Poll::Pending
        })
        .await;
        let _ = event.read_exact(&mut [0; 8]);
    }
}

/// Sets the mode that the driver wants: with io_uring, operations on a non-blocking socket fail
/// instead of waiting; epoll needs it.
fn prepare(socket: SockRef<'_>) -> io::Result<()> {
    socket.set_nonblocking(monoio::utils::is_legacy())
}

pub(super) struct RawListener(TcpListener);

impl RawListener {
    pub(super) fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        prepare(SockRef::from(&listener))?;
        TcpListener::from_std(listener).map(Self)
    }

    pub(super) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub(super) async fn accept(&self) -> io::Result<(RawStream, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((RawStream(stream), peer))
    }
}

pub(super) struct RawStream(TcpStream);

impl RawStream {
    pub(super) fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        prepare(SockRef::from(&stream))?;
        TcpStream::from_std(stream).map(Self)
    }

    #[inline]
    pub(super) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.0.readable(false).await
    }

    #[inline]
    pub(super) async fn read(&mut self, buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let begin = buf.len();
        let end = buf
            .capacity()
            .min(begin.saturating_add(OPERATION_BYTES_MAX));
        let (read, slice) = self.0.read(SliceMut::new(buf, begin, end)).await;
        (read, slice.into_inner())
    }

    #[inline]
    pub(super) async fn write(
        &mut self,
        buf: Vec<u8>,
        range: Range<usize>,
    ) -> (io::Result<usize>, Vec<u8>) {
        let (wrote, slice) = self.0.write(Slice::new(buf, range.start, range.end)).await;
        (wrote, slice.into_inner())
    }

    pub(super) async fn write_vectored(
        &mut self,
        parts: Vec<Segment>,
        from: Cursor,
        bytes: usize,
    ) -> (io::Result<usize>, Vec<Segment>) {
        let (wrote, gather) = self.0.writev(Gather::new(parts, from, bytes)).await;
        (wrote, gather.parts)
    }
}

/// The parts of a vectored write, and the kernel's view of them: the operation owns both until it
/// completes.
struct Gather {
    views: Vec<libc::iovec>,
    parts: Vec<Segment>,
}

impl Gather {
    fn new(parts: Vec<Segment>, from: Cursor, bytes: usize) -> Self {
        let views = from
            .peek(&parts, bytes)
            .take(VECTORED_PARTS_MAX)
            .map(|bytes| libc::iovec {
                iov_base: bytes.as_ptr().cast_mut().cast(),
                iov_len: bytes.len(),
            })
            .collect();
        Self { views, parts }
    }
}

// SAFETY: the views lie in a heap allocation, and what they point to lies in the heap
// allocations of `parts` (`Vec<u8>` or `Arc<[u8]>`), which nothing changes until the
// operation gives `self` back: all stay put when `self` moves.
unsafe impl IoVecBuf for Gather {
    fn read_iovec_ptr(&self) -> *const libc::iovec {
        self.views.as_ptr()
    }

    fn read_iovec_len(&self) -> usize {
        self.views.len()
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
    let stream = TcpStream::from_std(socket.into())?;
    // SAFETY: `stream` owns the descriptor and lives until the end of this function.
    let fd = unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) };
    let socket = SockRef::from(&fd);
    wait_until_writable(&stream, &socket, timeout).await?;
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    prepare(socket)?;
    Ok(RawStream(stream))
}

async fn wait_until_writable(
    stream: &TcpStream,
    socket: &Socket,
    timeout: Duration,
) -> io::Result<()> {
    let mut writable = pin!(stream.writable(false));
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

    use super::*;

    #[test]
    fn polling_finds_input_within_two_turns() {
        for choice in [DriverChoice::Epoll, DriverChoice::Auto] {
            let core = run_core(choice, |_| async {
                let (poller, reads) = (Poller::new().unwrap(), Rc::new(Cell::new(0)));
                let (mut here, there) = std::os::unix::net::UnixStream::pair().unwrap();
                prepare(SockRef::from(&there)).unwrap();
                let (mut there, counted) = (UnixStream::from_std(there).unwrap(), reads.clone());
                let reader = monoio::spawn(async move {
                    while there.read(vec![0; 8]).await.0.unwrap() > 0 {
                        counted.set(counted.get() + 1);
                    }
                });
                for sent in 1..100 {
                    poller.turn().await;
                    here.write_all(b"x").unwrap();
                    poller.turn().await;
                    poller.turn().await;
                    assert_eq!(reads.get(), sent, "{choice:?}");
                }
                drop(here);
                reader.await;
            });
            core.unwrap();
        }
    }
}
