//! The io_uring driver, on monoio.
//!
//! What this file knows of monoio 0.2.4, and works around:
//! - Its probe of io_uring uses a tiny ring, so the real one can still fail. Here each ring is built for real.
//! - With `DEFER_TASKRUN`, completions are reaped only when the core parks. A task that
//!   yields by waking itself keeps the core from parking, and so starves all I/O and with it all
//!   timers: see [`yield_to_io`].
//! - With its timers each wait of a core has an end, for which the kernel starts and stops a timer:
//!   see [`sleep`](super::sleep()).
//! - A dropped operation loses bytes: see the parent module's `pending`.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;

use monoio::buf::{IoVecBuf, Slice, SliceMut};
use monoio::io::{AsyncReadRent, AsyncWriteRent};
use monoio::net::{TcpListener, TcpStream, UnixStream};
use monoio::{IoUringDriver, RuntimeBuilder};
use socket2::SockRef;

use super::driver::{DriverKind, DriverReport};
use super::segment::{Cursor, Segment};

/// Submission entries of a core's ring (the completion side has twice as many). More gained nothing when measured.
const RING_ENTRIES: u32 = 256;

/// The most bytes one operation is asked to move; io_uring counts them in 32 bits.
const OPERATION_BYTES_MAX: usize = 1 << 30;

/// The most parts one vectored write takes (`IOV_MAX`).
pub(super) const VECTORED_PARTS_MAX: usize = 1024;

pub(super) type Runtime = monoio::Runtime<IoUringDriver>;

thread_local! {
    /// Readable at any time on a core that runs io_uring: see [`yield_to_io`].
    static ALWAYS_READABLE: RefCell<Option<Rc<UnixStream>>> = const { RefCell::new(None) };
}

/// Runs `main` to its end on this thread.
pub(super) fn block_on<F: Future>(mut runtime: Runtime, main: F) -> io::Result<F::Output> {
    runtime.block_on(async {
        ALWAYS_READABLE.set(Some(Rc::new(always_readable()?)));
        let output = main.await;
        ALWAYS_READABLE.take();
        Ok(output)
    })
}

/// A socket whose other end is closed, so that it is always readable.
fn always_readable() -> io::Result<UnixStream> {
    let (kept, closed) = std::os::unix::net::UnixStream::pair()?;
    drop(closed);
    UnixStream::from_std(kept)
}

/// Builds the best ring that the machine grants.
pub(super) fn build() -> io::Result<(Runtime, DriverReport)> {
    let report = |kind, fallback_reason| DriverReport {
        kind,
        fallback_reason,
    };
    let mut tuned = io_uring::IoUring::builder();
    tuned.setup_single_issuer().setup_defer_taskrun();
    let refusal = match build_io_uring(tuned) {
        Ok(runtime) => return Ok((runtime, report(DriverKind::IoUringTuned, None))),
        Err(error) => {
            format!("io_uring with SINGLE_ISSUER and DEFER_TASKRUN refused: {error}")
        }
    };
    let plain = probe().and_then(|()| build_io_uring(io_uring::IoUring::builder()));
    let runtime = plain
        .map_err(|error| io::Error::new(error.kind(), format!("io_uring refused: {error}")))?;
    Ok((runtime, report(DriverKind::IoUring, Some(refusal))))
}

fn build_io_uring(flags: io_uring::Builder) -> io::Result<Runtime> {
    RuntimeBuilder::<IoUringDriver>::new()
        .with_entries(RING_ENTRIES)
        .uring_builder(flags)
        .build()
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
/// This waits for a poll of a descriptor that is always readable: the task
/// is not runnable meanwhile, so the core parks, and parking returns at once.
pub(super) async fn yield_to_io() {
    if let Some(readable) = ALWAYS_READABLE.with_borrow(Clone::clone) {
        // Even with an error, the core has had a turn.
        let _ = readable.readable(true).await;
    }
}

/// With io_uring, operations on a non-blocking socket fail instead of waiting.
fn prepare(socket: SockRef<'_>) -> io::Result<()> {
    socket.set_nonblocking(false)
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

    pub(super) async fn writable(&self) -> io::Result<()> {
        self.0.writable(false).await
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
// allocations of `parts` (a `Vec` or an `Arc`), which nothing changes until the
// operation gives `self` back: all stay put when `self` moves.
unsafe impl IoVecBuf for Gather {
    fn read_iovec_ptr(&self) -> *const libc::iovec {
        self.views.as_ptr()
    }

    fn read_iovec_len(&self) -> usize {
        self.views.len()
    }
}
