//! A core's TCP listeners and streams, and handles to abort their pending operations.
//!
//! A read appends to its buffer without growing it. A write sends everything or fails. Buffers are
//! always returned, and received bytes are never lost. Large writes take turns ([`super::pacing`]).
//!
//! Never cancel or drop a pending operation. To end one early, shut the socket down through its
//! [`Aborter`] and await it. Reads then return the queued bytes followed by 0, and writes and
//! accepts fail. This adds no cost per read and works on every driver.
//!
//! When the peer is slow, a write waits and takes no further memory; when it is gone,
//! reads end with 0 or an error and writes with an error. When file descriptors run out,
//! `accept` fails with the kernel's error at once: pause before accepting again.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use super::backend;
use super::pacing::Allowance;
use super::pending::PendingIo;
use super::read_ahead::ReadAhead;
use super::readable::Readable;
use super::segment::{Cursor, Segment};
use super::socket_buffers::Charges;
use super::transport::Transport;

/// Opens a listening socket that every core may open again on the same address
/// (`SO_REUSEPORT`): the kernel spreads connections over them.
///
/// `[::]` also takes IPv4 connections, and becomes `0.0.0.0` on a machine without IPv6.
/// The socket is non-blocking and closed on exec.
pub fn bind_reuseport(addr: SocketAddr, backlog: u16) -> io::Result<std::net::TcpListener> {
    bind(addr, Some(backlog))
}

/// Opens a socket on `addr` only if no other socket listens there, shared or not. Must be dropped
/// before the cores bind: it holds the address alone.
pub fn bind_alone(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    bind(addr, None)
}

/// Listens if `shared_backlog` says how many connections may wait, and then shares the address with
/// other such sockets.
fn bind(addr: SocketAddr, shared_backlog: Option<u16>) -> io::Result<std::net::TcpListener> {
    const NO_IPV6: [Option<i32>; 2] = [Some(libc::EAFNOSUPPORT), Some(libc::EADDRNOTAVAIL)];
    let every_address = addr.ip().is_unspecified();
    let bind = |addr: SocketAddr| {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        if addr.is_ipv6() {
            socket.set_only_v6(!every_address)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shared_backlog.is_some())?;
        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        if let Some(backlog) = shared_backlog {
            socket.listen(i32::from(backlog))?;
        }
        Ok(socket.into())
    };
    bind(addr).or_else(|error: io::Error| {
        if every_address && addr.is_ipv6() && NO_IPV6.contains(&error.raw_os_error()) {
            return bind((Ipv4Addr::UNSPECIFIED, addr.port()).into());
        }
        Err(error)
    })
}

/// Ends the waiting of a [`Stream`] or a [`Listener`], from elsewhere on the same core. Does
/// nothing once that is closed. The default one belongs to no socket.
#[derive(Clone, Default)]
pub struct Aborter(Rc<SharedSocket>);

/// What a socket shares with its [`Aborter`]s.
#[derive(Default)]
struct SharedSocket {
    fd: Cell<Option<RawFd>>,
    received: Cell<u64>,
    /// The bytes that the kernel has taken for sending.
    written: Cell<u64>,
    /// Made when a write first blocks.
    read_ahead: OnceCell<Rc<ReadAhead>>,
    charges: Charges,
}

impl Aborter {
    fn new(fd: RawFd) -> Self {
        let aborter = Self::default();
        aborter.0.fd.set(Some(fd));
        aborter
    }

    /// Must be called before the socket is closed.
    fn end(&self) {
        self.0.fd.set(None);
        self.0.charges.release();
    }

    pub fn is_alive(&self) -> bool {
        self.0.fd.get().is_some()
    }

    /// The pending read, and each later one, returns what is still queued and then 0. Writing goes
    /// on.
    pub fn shutdown_read(&self) {
        self.shutdown(Shutdown::Read);
    }

    /// The peer reads what was written and then the end. Reading goes on.
    pub(super) fn shutdown_write(&self) {
        self.shutdown(Shutdown::Write);
    }

    /// As [`Aborter::shutdown_read`], and the pending write, and each later one, fails. A listener
    /// stops listening: accepting fails, and queued connections are reset.
    pub fn shutdown_both(&self) {
        self.shutdown(Shutdown::Both);
    }

    /// Whether something has arrived that the connection has yet to read.
    pub fn has_unread_input(&self) -> bool {
        let ahead = self.read_ahead().get();
        ahead.is_some_and(|ahead| ahead.has_input()) || self.has_queued_input()
    }

    /// Returns false if more input is waiting. Otherwise holds back the end of the next write until
    /// the stream is shut down, so that the peer gets both in one packet: a client that checks its
    /// connection before each request then never sends one in vain.
    #[cold]
    pub fn prepare_to_close(&self) -> bool {
        if self.has_unread_input() {
            return false;
        }
        let _ = self.with_socket(|socket| socket.set_tcp_cork(true));
        true
    }

    fn shutdown(&self, how: Shutdown) {
        // It fails only on a socket that is no longer connected: nothing waits there.
        let _ = self.with_socket(|socket| socket.shutdown(how));
    }

    pub(super) fn with_socket<T>(
        &self,
        act: impl FnOnce(&Socket) -> io::Result<T>,
    ) -> io::Result<T> {
        let fd = self.0.fd.get().ok_or(io::ErrorKind::NotConnected)?;
        // SAFETY: the socket's owner calls `end` before it closes the descriptor, on this
        // same thread (`Rc`), so the descriptor is open during this call.
        let fd = unsafe { BorrowedFd::borrow_raw(fd) };
        act(&SockRef::from(&fd))
    }

    pub(super) fn set_option(
        &self,
        level: libc::c_int,
        name: libc::c_int,
        value: libc::c_int,
    ) -> io::Result<()> {
        self.with_socket(|socket| {
            let (fd, length) = (socket.as_raw_fd(), size_of_val(&value) as libc::socklen_t);
            // SAFETY: the descriptor is open, and the kernel reads `length` bytes of `value`.
            match unsafe { libc::setsockopt(fd, level, name, (&raw const value).cast(), length) } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        })
    }

    #[inline]
    pub(super) fn charges(&self) -> &Charges {
        &self.0.charges
    }

    /// How many bytes the stream has received so far.
    #[inline]
    pub fn received(&self) -> u64 {
        self.0.received.get()
    }

    /// How many bytes the kernel has taken for sending so far.
    pub fn written(&self) -> u64 {
        self.0.written.get()
    }

    /// The address of the other end, and of this one.
    pub fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        let of_ip = |address: socket2::SockAddr| {
            let address = address.as_socket().map(canonical);
            address.ok_or(io::ErrorKind::InvalidData)
        };
        self.with_socket(|socket| Ok((of_ip(socket.peer_addr()?)?, of_ip(socket.local_addr()?)?)))
    }

    /// How many bytes the peer has acknowledged so far. Counting finished writes would not do: the
    /// kernel buffers megabytes, and wakes a writer only when a third of them is gone.
    pub fn delivered(&self) -> u64 {
        self.written().saturating_sub(self.unacknowledged() as u64)
    }

    /// The length of the send queue.
    pub(super) fn unacknowledged(&self) -> usize {
        let mut queued: libc::c_int = 0;
        let _ = self.with_socket(|socket| {
            // SAFETY: the descriptor is open, and the kernel writes one `int` to `queued`.
            Ok(unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) })
        });
        queued.unsigned_abs() as usize
    }

    #[inline]
    pub(super) fn read_ahead(&self) -> &OnceCell<Rc<ReadAhead>> {
        &self.0.read_ahead
    }

    /// Appends what has arrived to `buf`, without waiting. No read may be pending.
    pub(super) fn receive_now(&self, buf: &mut Vec<u8>) -> io::Result<usize> {
        self.with_socket(|socket| receive_now(socket, buf))
    }

    /// Whether the kernel holds bytes that have arrived.
    pub(super) fn has_queued_input(&self) -> bool {
        matches!(self.peek_now(), Ok(1))
    }

    /// Whether the next read would find the stream closed or broken.
    pub fn is_at_end(&self) -> bool {
        match self.peek_now() {
            Ok(count) => count == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    /// Whether the peer has stopped sending, even if something of it is still unread, such as the last alert of TLS.
    pub fn has_peer_closed(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let events = self.with_socket(|socket| {
            let mut sockets = [PollFd::new(socket, PollFlags::RDHUP)];
            Ok(poll(&mut sockets, Some(&Timespec::default())).unwrap_or(0))
        });
        !matches!(events, Ok(0))
    }

    fn peek_now(&self) -> io::Result<usize> {
        let (mut byte, flags) = (
            [std::mem::MaybeUninit::uninit()],
            libc::MSG_DONTWAIT | libc::MSG_PEEK,
        );
        self.with_socket(|socket| socket.recv_with_flags(&mut byte, flags))
    }

    #[inline]
    pub(super) fn count_received(&self, bytes: usize) {
        self.0.received.set(self.0.received.get() + bytes as u64);
        self.charge_read(bytes);
    }

    #[inline]
    fn count_written(&self, bytes: usize) {
        self.0.written.set(self.0.written.get() + bytes as u64);
    }
}

/// Appends what has arrived to `buf`, without waiting or growing it.
pub(super) fn receive_now(socket: &Socket, buf: &mut Vec<u8>) -> io::Result<usize> {
    let count = socket.recv_with_flags(buf.spare_capacity_mut(), libc::MSG_DONTWAIT)?;
    // SAFETY: the kernel has written `count` bytes to the start of the spare room.
    unsafe { buf.set_len(buf.len() + count) };
    Ok(count)
}

/// After so many connections a listener lets other tasks run: while more are queued, accepting does
/// not wait, and a storm of them would stall the core.
const ACCEPTS_PER_TURN: u32 = 16;

pub struct Listener {
    raw: backend::RawListener,
    aborter: Aborter,
    accepted: Cell<u32>,
}

impl Listener {
    /// Takes a socket of [`bind_reuseport`]. Must be called on a core.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        let raw = backend::RawListener::from_std(listener)?;
        Ok(Self {
            aborter: Aborter::new(raw.fd()),
            raw,
            accepted: Cell::new(0),
        })
    }

    /// Waits for a connection. It comes with `TCP_NODELAY` set; an IPv4 peer on a
    /// dual-stack listener has its IPv4 address.
    ///
    /// Fails when the listener was shut down through its [`Aborter`], and with the kernel's
    /// error when the connection was gone already or no descriptor is left. Must not be
    /// dropped while pending.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        self.accepted.set(self.accepted.get() + 1);
        if self.accepted.get() > ACCEPTS_PER_TURN {
            self.accepted.set(0);
            super::yield_to_io().await;
        }
        let pending = PendingIo::new("accept");
        let accepted = self.raw.accept().await;
        pending.finish();
        let (raw, peer) = accepted?;
        let stream = Stream::new(raw);
        // It fails only on a connection that is gone; the first read will tell.
        let _ = SockRef::from(&stream.fd()).set_tcp_nodelay(true);
        Ok((stream, canonical(peer)))
    }

    pub fn aborter(&self) -> Aborter {
        self.aborter.clone()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.aborter.end();
    }
}

/// Source ports by which a client chooses the core that serves it ([`Steered::Chosen`]): below
/// those that systems give out by themselves, unless they are told otherwise.
pub const CHOSEN_PORTS: RangeInclusive<u16> = 16_384..=32_767;

/// Which connections a server steers by source port ([`steer`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steered {
    /// All, by port modulo listeners.
    All,
    /// Those from [`CHOSEN_PORTS`], by half of the port, modulo listeners: systems that hand out
    /// such ports by themselves prefer even ones. The kernel spreads the others.
    Chosen,
}

/// The listener that a connection is to reach, where the server steers by source port ([`steer`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steering {
    pub listener: u16,
    pub listeners: u16,
}

/// Has the kernel choose among the listeners of an address, in the order in which they were bound,
/// by the source port of a connection. Connections whose port was rewritten on the way (NAT) reach
/// any of them. `listener` is any one of them. If the kernel does not take the filter, connections
/// are spread as before.
pub fn steer(listener: &std::net::TcpListener, listeners: u16, steered: Steered) -> io::Result<()> {
    // Offsets from here on count from the network header (linux/filter.h, SKF_NET_OFF).
    const NETWORK_HEADER: u32 = (-0x10_0000_i32).cast_unsigned();
    const IPV4_HEADER: u32 = 20;
    const IPV6_HEADER: u32 = 40;
    // Returns the accumulator; libc has no name for it.
    const BPF_A: u32 = 0x10;
    // No listener has this number: the kernel chooses as if there were no filter.
    const NONE: u32 = u32::MAX;
    const LOAD_BYTE: u32 = libc::BPF_LD | libc::BPF_B | libc::BPF_ABS;
    const LOAD_HALF: u32 = libc::BPF_LD | libc::BPF_H | libc::BPF_ABS;
    let jump = |code: u32, k: u32, jt, jf| libc::sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let op = |code, k| jump(code, k, 0, 0);
    let mut program = vec![
        // The IP version is the upper half of the first byte.
        op(LOAD_BYTE, NETWORK_HEADER),
        op(libc::BPF_ALU | libc::BPF_RSH, 4),
        jump(libc::BPF_JMP | libc::BPF_JEQ, 6, 0, 2),
        op(LOAD_HALF, NETWORK_HEADER.wrapping_add(IPV6_HEADER)),
        op(libc::BPF_JMP | libc::BPF_JA, 1),
        op(LOAD_HALF, NETWORK_HEADER.wrapping_add(IPV4_HEADER)),
    ];
    if steered == Steered::Chosen {
        let (first, last) = CHOSEN_PORTS.into_inner();
        program.extend([
            jump(libc::BPF_JMP | libc::BPF_JGE, first.into(), 0, 1),
            jump(libc::BPF_JMP | libc::BPF_JGT, last.into(), 0, 1),
            op(libc::BPF_RET, NONE),
            op(libc::BPF_ALU | libc::BPF_RSH, 1),
        ]);
    }
    program.extend([
        op(libc::BPF_ALU | libc::BPF_MOD, listeners.max(1).into()),
        op(libc::BPF_RET | BPF_A, 0),
    ]);
    let filter = libc::sock_fprog {
        len: program.len() as u16,
        filter: program.as_mut_ptr(),
    };
    // SAFETY: the kernel reads `filter` and the `len` instructions it points to during
    // this call only; both outlive it. The descriptor is open: `listener` is borrowed.
    let done = unsafe {
        libc::setsockopt(
            listener.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const filter).cast(),
            size_of::<libc::sock_fprog>() as libc::socklen_t,
        )
    };
    match done {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Connects to `addr`, and there to the listener that `steering` names. Fails with
/// [`io::ErrorKind::TimedOut`] after `timeout`. The stream has `TCP_NODELAY` set.
pub async fn connect(
    addr: SocketAddr,
    timeout: Duration,
    steering: Option<Steering>,
) -> io::Result<Stream> {
    let pending = PendingIo::new("connect");
    let connected = backend::connect(addr, timeout, steering).await;
    pending.finish();
    let stream = Stream::new(connected?);
    SockRef::from(&stream.fd()).set_tcp_nodelay(true)?;
    Ok(stream)
}

/// A TCP connection of one core. See [`Transport`] for reading and writing.
pub struct Stream {
    raw: backend::RawStream,
    allowance: Allowance,
    aborter: Aborter,
    /// Made for [`Transport::poll_input`], if the driver cannot do that itself.
    readable: Option<Readable>,
    /// Whether the last read returned without waiting, as it can with epoll or glommio. The next one
    /// then yields first, or a peer that keeps sending would hold the core.
    must_yield: bool,
}

impl Stream {
    fn new(raw: backend::RawStream) -> Self {
        Self {
            aborter: Aborter::new(raw.fd()),
            raw,
            allowance: Allowance::FULL,
            readable: None,
            must_yield: false,
        }
    }

    /// Takes a connection that another core has accepted. Must be called on the core that is to
    /// have it.
    pub fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        backend::RawStream::from_std(stream).map(Self::new)
    }

    /// Gives the connection up, for another core. No operation may be pending.
    pub fn into_std(self) -> io::Result<std::net::TcpStream> {
        // Duplicated, because the driver closes its own descriptor.
        Ok(self.fd().try_clone_to_owned()?.into())
    }

    /// A second stream on the same connection, which one task can write while another reads this one.
    pub fn duplicate(&self) -> io::Result<Self> {
        let writer = Self::from_std(self.fd().try_clone_to_owned()?.into())?;
        writer.raw.ignore_input()?;
        if let Some(party) = self.aborter.charges().party() {
            writer.aborter.bound_buffers(party);
        }
        Ok(writer)
    }

    /// Waits for the next byte and leaves it to be read; `None` at the end of the stream. Must not
    /// be dropped while pending.
    pub async fn peek(&mut self) -> io::Result<Option<u8>> {
        let pending = PendingIo::new("peek");
        let readable = self.raw.readable().await;
        pending.finish();
        readable?;
        let socket = std::net::TcpStream::from(self.fd().try_clone_to_owned()?);
        let mut byte = [0];
        Ok((socket.peek(&mut byte)? > 0).then_some(byte[0]))
    }

    /// Waits until some of `bytes` may be written, and returns how many. For callers of
    /// [`Stream::write_now`]; other writes pace themselves.
    #[inline]
    pub async fn pace(&mut self, bytes: usize) -> usize {
        let bytes = match self.allowance.take(bytes) {
            true => bytes,
            false => self.allowance.take_queued(bytes).await,
        };
        self.aborter.charge_write(bytes);
        bytes
    }

    /// Has the kernel probe the peer while the connection is idle, so that the pending read fails
    /// two minutes after the peer has vanished. Probes also keep the connection in NAT tables.
    pub fn keep_alive(&self) {
        let probes = TcpKeepalive::new()
            .with_time(Duration::from_secs(60))
            .with_interval(Duration::from_secs(10))
            .with_retries(6);
        // It fails only on a connection that is gone; the first read will tell.
        let _ = SockRef::from(&self.fd()).set_tcp_keepalive(&probes);
    }

    /// Writes as much as the socket takes without waiting.
    pub fn write_now(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let written = SockRef::from(&self.fd()).send_with_flags(bytes, flags);
        written.inspect(|&count| self.aborter.count_written(count))
    }

    /// Appends what has arrived to `buf`, without waiting or growing it. Returns 0 if only a
    /// [read](Transport::read) can go on: at the end of the stream, or after reading ahead.
    pub fn read_now(&mut self, buf: &mut Vec<u8>) -> io::Result<usize> {
        if self.has_read_ahead() {
            return Ok(0);
        }
        let read = self.aborter.receive_now(buf);
        read.inspect(|&count| self.aborter.count_received(count))
    }

    fn has_read_ahead(&self) -> bool {
        let ahead = self.aborter.read_ahead().get();
        ahead.is_some_and(|ahead| ahead.has_input())
    }

    /// Discards some of what has arrived, without waiting: closing a socket with unread bytes
    /// resets the connection.
    pub fn discard_now(&mut self) {
        let mut discarded = [std::mem::MaybeUninit::<u8>::uninit(); 4096];
        let _ = SockRef::from(&self.fd()).recv_with_flags(&mut discarded, libc::MSG_DONTWAIT);
    }

    pub fn aborter(&self) -> Aborter {
        self.aborter.clone()
    }

    /// Reading goes on.
    pub fn shutdown_write(&self) -> io::Result<()> {
        SockRef::from(&self.fd()).shutdown(Shutdown::Write)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        let local = SockRef::from(&self.fd()).local_addr()?;
        let local = local.as_socket().ok_or(io::ErrorKind::Unsupported)?;
        Ok(canonical(local))
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let peer = SockRef::from(&self.fd()).peer_addr()?;
        let peer = peer.as_socket().ok_or(io::ErrorKind::Unsupported)?;
        Ok(canonical(peer))
    }

    fn fd(&self) -> BorrowedFd<'_> {
        // SAFETY: `raw` owns the descriptor and is borrowed for as long as the answer.
        unsafe { BorrowedFd::borrow_raw(self.raw.fd()) }
    }
}

impl Transport for Stream {
    #[inline]
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        if buf.len() == buf.capacity() {
            return (Err(io::ErrorKind::InvalidInput.into()), buf);
        }
        self.allowance = Allowance::FULL;
        if let Some(ahead) = self
            .aborter
            .read_ahead()
            .get()
            .filter(|ahead| ahead.has_input())
        {
            // Boxed, or each idle connection would reserve memory for it.
            let read = Box::pin(ahead.read(&mut buf)).await;
            return (read, buf);
        }
        if self.must_yield {
            // Boxed for the same reason.
            Box::pin(super::yield_to_io()).await;
        }
        self.must_yield = true;
        let pending = PendingIo::new("read");
        let mut read = pin!(self.raw.read(buf));
        let done = poll_fn(|context| {
            let polled = read.as_mut().poll(context);
            self.must_yield &= polled.is_ready();
            polled
        })
        .await;
        pending.finish();
        if let Ok(count) = done.0 {
            self.aborter.count_received(count);
        }
        done
    }

    fn watch_input(&mut self, is_likely: bool) -> bool {
        if is_likely && self.readable.is_none() && !self.raw.can_poll() {
            self.readable = Readable::new(self.fd()).ok();
        }
        self.readable.is_some() || self.raw.can_poll()
    }

    fn poll_input(&mut self, context: &Context<'_>) -> Poll<()> {
        self.allowance = Allowance::FULL;
        if self.has_read_ahead() {
            return Poll::Ready(());
        }
        if self.readable.is_none() && !self.raw.can_poll() {
            let watched = Readable::new(self.fd()).inspect_err(|error| {
                tracing::warn!(%error, "closing a connection that cannot wait for pushes");
                self.aborter.shutdown_both();
            });
            self.readable = watched.ok();
        }
        let polled = match &self.readable {
            Some(readable) => readable.poll(self.aborter.received(), context),
            None => self.raw.poll_readable(context),
        };
        self.must_yield &= polled.is_ready();
        polled
    }

    #[inline]
    async fn write_all(&mut self, mut buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let pending = PendingIo::new("write");
        let mut sent = 0;
        let result = loop {
            if sent == buf.len() {
                break Ok(());
            }
            let end = sent + self.pace(buf.len() - sent).await;
            let (wrote, back) = self.raw.write(buf, sent..end).await;
            buf = back;
            match wrote {
                Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.aborter.count_written(count);
                    sent += count;
                }
                Err(error) => break Err(error),
            }
        };
        pending.finish();
        (result, buf)
    }

    async fn write_vectored_all(
        &mut self,
        mut parts: Vec<Segment>,
    ) -> (io::Result<()>, Vec<Segment>) {
        let pending = PendingIo::new("write");
        let mut cursor = Cursor::default();
        let mut left: usize = parts.iter().map(|part| part.as_ref().len()).sum();
        let result = loop {
            if left == 0 {
                break Ok(());
            }
            let bytes = self.pace(left).await;
            let (wrote, back) = self.raw.write_vectored(parts, cursor, bytes).await;
            parts = back;
            match wrote {
                Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.aborter.count_written(count);
                    cursor.advance(&parts, count);
                    left -= count;
                }
                Err(error) => break Err(error),
            }
        };
        pending.finish();
        (result, parts)
    }

    async fn shutdown_write(&mut self) -> io::Result<()> {
        Self::shutdown_write(self)
    }

    fn set_linger_zero(&self) -> io::Result<()> {
        SockRef::from(&self.fd()).set_linger(Some(Duration::ZERO))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if self.readable.is_some() {
            // Ends the wait on the duplicate descriptor, which keeps the socket open.
            self.aborter.shutdown_read();
        }
        self.aborter.end();
    }
}

/// Turns the IPv6 form of an IPv4 address back into that.
fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}
